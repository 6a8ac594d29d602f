#!/usr/bin/env python3
"""CPU time of a live capture for each packet: `capture.py PROGRAM [ONLY]`, as root.

Real TOPS frames of sides A and B come over a veth pair, in a network namespace that ends with this script. One CPU sends, and the
other one is measured. All cores nap, and the store is on the disk of `target/`. A trial counts only if every message was stored.

The XDP program's time is from the kernel's statistics, and contains their own two readings of the clock.
"""

import ctypes
import gzip
import itertools
import json
import os
import platform
import struct
import sys
import tempfile
import time
import types

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
sys.path.insert(0, os.path.join(ROOT, "bench/nic"))
from lab import box, frames, generator, host, trial

DATA = os.environ.get("SLUICE_DATA", os.path.join(ROOT, "../shared/data"))
SAMPLE = os.path.join(DATA, "iex/20180127_IEXTP1_TOPS1.6.pcap.gz")
INPUTS = os.path.join(ROOT, "target/bench-inputs")
# Frames a second, of both sides together. One CPU can send so many and also do the kernel's receive work.
RATE = 300_000
FRAMES = 540_000
SAMPLE_SECONDS = 0.2
# Bytes of a frame before its IEX-TP header, and the place of the IPv4 header.
PAYLOAD_AT, IP_AT = 42, 14
# The system call bpf(2), and its command BPF_ENABLE_STATS.
BPF_CALL, BPF_ENABLE_STATS = {"x86_64": 321, "aarch64": 280}, 32

# Name: (groups of a side, every n-th packet is missing on side A, the workers on the measured core). The others run beside the sender.
TRIALS = {
    "one_core": (1, 0, "queue arbiter store"),
    "48_groups": (48, 0, "queue arbiter store"),
    "loss_on_a": (1, 50, "queue arbiter store"),
    "queue_alone": (1, 0, "queue"),
    "arbiter_alone": (1, 0, "arbiter"),
    "store_alone": (1, 0, "store"),
    "arbiter_and_store": (1, 0, "arbiter store"),
}


def real_frames():
    """The frames of the sample, which is a pcapng file."""
    with gzip.open(SAMPLE) as file:
        data = file.read()
    at, found = 0, []
    while at < len(data):
        kind, length = struct.unpack_from("<II", data, at)
        if kind == 6:
            found.append(data[at + 28 : at + 28 + struct.unpack_from("<I", data, at + 20)[0]])
        at += length
    return found


def address(side, group):
    """The multicast group of a side."""
    return f"239.192.{side}.{1 + group}"


def write_input(path, groups, missing):
    """Writes the sample again and again, with numbers and times that continue. The groups take its packets in turns."""
    streams = [(1, 0)] * groups
    with open(path + ".part", "wb") as file:
        file.write(frames.PCAP_HEAD)
        for number, real in zip(range(FRAMES // 2), itertools.cycle(real_frames())):
            frame, group = bytearray(real), number % groups
            first, offset = streams[group]
            length, count = struct.unpack_from("<HH", frame, PAYLOAD_AT + 12)
            struct.pack_into("<I", frame, PAYLOAD_AT + 4, group)
            struct.pack_into("<QQQ", frame, PAYLOAD_AT + 16, offset, first, 1_517_100_000 * 10**9 + 1000 * number)
            streams[group] = (first + count, offset + length)
            for side in (1,) if missing and number % missing == missing - 1 else (0, 1):
                frame[IP_AT + 16 : IP_AT + 20] = bytes(map(int, address(side, group).split(".")))
                struct.pack_into(">H", frame, IP_AT + 10, 0)
                struct.pack_into(">H", frame, IP_AT + 10, frames.checksum(frame[IP_AT : IP_AT + 20]))
                struct.pack_into(">HHH", frame, IP_AT + 22, frames.PORT, len(frame) - IP_AT - 20, 0)
                file.write(struct.pack("<IIII", 0, 1000 * number, len(frame), len(frame)) + frame)
    with open(path + ".messages", "w", encoding="ascii") as file:
        file.write(str(sum(first - 1 for first, _ in streams)))
    os.rename(path + ".part", path)


def configuration(groups, measured, folder):
    """Only keys that ab1974bc knows too."""
    cpus = sorted(os.sched_getaffinity(0))
    core = {worker: "measured" if worker in measured else "other" for worker in ("queue", "arbiter", "store")}
    text = "".join(
        f'[[core]]\nname = "{name}"\ncpu = {cpu}\nidle = "nap"\n'
        for name, cpu in (("measured", cpus[-1]), ("other", cpus[0]))
        if name in core.values()
    )
    text += f'[[interface]]\nname = "rx0"\ncores = ["{core["queue"]}"]\n'
    text += f'[[store]]\nname = "main"\npath = "{folder}/store"\ncore = "{core["store"]}"\nsegment = "128MiB"\n'
    text += f'[[feed]]\nname = "tops"\nprotocol = "iex-tp"\ncore = "{core["arbiter"]}"\nstore = "main"\n'
    for side, name in enumerate("AB"):
        listed = json.dumps([f"{address(side, group)}:{frames.PORT}" for group in range(groups)])
        text += f'[[feed.side]]\nname = "{name}"\ninterface = "rx0"\ngroups = {listed}\n'
    return text + '[control]\nlisten = "127.0.0.1:0"\n'


def find_counters(pid):
    """The files with the XDP program's statistics, and with the CPU time of the measured core."""
    files = (f"/proc/{pid}/fdinfo/{fd}" for fd in os.listdir(f"/proc/{pid}/fdinfo"))
    program = next(file for file in files if "run_cnt" in host.text_of(file))
    threads = (f"/proc/{pid}/task/{thread}" for thread in os.listdir(f"/proc/{pid}/task"))
    core = next(thread for thread in threads if host.text_of(f"{thread}/comm").strip() == "sluice-measured")
    return program, f"{core}/schedstat"


def read_counters(program, core):
    """Frames so far, and ns of the XDP program and of the core."""
    fields = dict(line.split(":", 1) for line in host.text_of(program).splitlines())
    return int(fields["run_cnt"]), int(fields["run_time_ns"]), int(host.text_of(core).split()[0])


def measure(program, groups, missing, measured):
    """One trial. Returns (XDP program, core) in ns a packet, for each part of the time in which the sender ran."""
    path = os.path.join(INPUTS, f"capture-{FRAMES}-{groups}-{missing}.pcap")
    if not os.path.exists(path):
        write_input(path, groups, missing)
    asked = types.SimpleNamespace(sluice=program, generator_host="", generator_cpu=min(os.sched_getaffinity(0)))
    bench = types.SimpleNamespace(asked=asked)
    sender = generator.Play(bench, "tx0")
    sender.capture = path
    with tempfile.TemporaryDirectory(dir=INPUTS) as folder:
        capture = trial.Capture(bench, configuration(groups, measured, folder), folder)
        try:
            counters, readings = find_counters(capture.process.pid), []
            sending = sender.start(RATE)
            while sending.runs():
                readings.append(read_counters(*counters))
                time.sleep(SAMPLE_SECONDS)
            sent = sending.end(10)
            code, _ = capture.stop()
        finally:
            capture.kill()
        info = json.loads(box.run(program, "store", "info", "--json", f"{folder}/store"))
    stored = sum(stream["data_records"] for stream in info["streams"])
    if code != 0 or stored != int(host.text_of(path + ".messages")):
        raise RuntimeError(f"exit code {code}, and {stored} of {host.text_of(path + '.messages')} messages: {sent}")
    if sent["frames_per_second"] < 0.9 * RATE:
        print(f"the sender reached only {sent['frames_per_second']:.0f} frames/s", file=sys.stderr)
    inside = [reading for reading in readings if 0 < reading[0] < sent["sent"]]
    return [((b[1] - a[1]) / (b[0] - a[0]), (b[2] - a[2]) / (b[0] - a[0])) for a, b in itertools.pairwise(inside)]


def prepare():
    """Makes the veth pair, and switches the kernel's statistics on until this process ends."""
    box.run("mount", "-t", "sysfs", "sluice-bench", "/sys")
    box.run("ip", "link", "set", "lo", "up")
    box.run("ip", "link", "add", "tx0", "numrxqueues", "1", "type", "veth", "peer", "name", "rx0", "numrxqueues", "1")
    for end in ("tx0", "rx0"):
        box.run("ip", "link", "set", end, "addrgenmode", "none", "up")
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.syscall(BPF_CALL[platform.machine()], BPF_ENABLE_STATS, ctypes.byref(ctypes.c_uint32(0)), 4) < 0:
        raise OSError(ctypes.get_errno(), "BPF_ENABLE_STATS")
    os.makedirs(INPUTS, exist_ok=True)


def main():
    """Prints a line for each figure whose name contains ONLY."""
    if len(sys.argv) not in (2, 3) or os.geteuid() != 0 or len(os.sched_getaffinity(0)) < 2:
        sys.exit("usage, as root and with two CPUs: capture.py PROGRAM [ONLY]")
    if not os.path.exists(SAMPLE):
        sys.exit(f"{SAMPLE} is missing: set SLUICE_DATA")
    if os.environ.get(box.INSIDE) != "1":
        os.environ[box.INSIDE] = "1"
        os.execvp("unshare", ["unshare", "--net", "--mount", "--", sys.executable, *sys.argv])
    prepare()
    program, only = os.path.abspath(sys.argv[1]), "".join(sys.argv[2:])
    for name, (groups, missing, measured) in TRIALS.items():
        figures = {"core": lambda _, core: core}
        if measured == "queue arbiter store":
            figures |= {"xdp": lambda xdp, _: xdp, "sum": lambda xdp, core: xdp + core}
        figures = {f"capture/{name}/{part}": of for part, of in figures.items() if only in f"capture/{name}/{part}"}
        samples = measure(program, groups, missing, measured) if figures else []
        for figure, of in figures.items():
            values = [round(of(*sample), 1) for sample in samples]
            print("figure", json.dumps({"name": figure, "unit": "ns", "samples": values}), flush=True)


if __name__ == "__main__":
    main()
