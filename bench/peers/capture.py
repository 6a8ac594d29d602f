#!/usr/bin/env python3
"""Compares the capture of sluice and Debian's tools on a veth pair, in random order; and measures the stages of sluice alone.

Each frame has a sequence number, so loss is counted in the file that the tool writes. sluice takes part twice, to show the noise.
Every trial prints a line `trial {...}`; `cargo xtask bench peers` makes tables of them.
"""

import array
import json
import os
import random
import resource
import signal
import subprocess
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "nic"))
from lab import box, frames, generator, host, trial  # noqa: E402

SIZE = 128
# Every tool has a buffer of the same size.
BUFFER_MIB = 64
READY_SECONDS = 10
# Wait after the last frame. libpcap delivers a partly filled block after its read timeout, which is 1 s in tcpdump.
DRAIN_SECONDS = {"tcpdump": 1.2}
# A trial is invalid if other programs use more CPU time, in percent of one CPU. An idle system has 1 to 5.
ELSEWHERE_PERCENT_MAX = 15
DRAIN_SECONDS_ELSE = 0.3
# On a veth pair the sender also does the kernel's receive work, and may be slower than asked. The tables show its rate.
generator.PACE_KEPT = 0.75


def say(kind, value):
    """Prints one line for the caller."""
    print(kind, json.dumps(value), flush=True)


class Foreign:
    """A tool from Debian that writes a capture file."""

    def __init__(self, name, command, ready=None):
        self.name, self.make, self.ready = name, command, ready

    def start(self, setting):
        """Starts it on its CPU and waits until its packet socket exists."""
        self.path = os.path.join(setting.folder, "out.pcap")
        self.command = ["taskset", "-c", str(setting.cpu), *self.make(self.path, setting)]
        self.log = os.path.join(setting.folder, "log")
        before = packet_sockets()
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, preexec_fn=box.with_parent
            )
        deadline = time.monotonic() + READY_SECONDS
        while not (self.ready in host.text_of(self.log) if self.ready else packet_sockets() > before):
            if self.process.poll() is not None or time.monotonic() > deadline:
                self.kill()
                raise RuntimeError(f"{self.name} does not start: {host.text_of(self.log)[-400:]}")
            time.sleep(0.01)
        time.sleep(0.1)

    def stop(self):
        """Sends Ctrl-C and makes the file durable. Returns the file."""
        self.process.send_signal(signal.SIGINT)
        try:
            self.process.wait(30)
        except subprocess.TimeoutExpired:
            self.kill()
        if not os.path.exists(self.path):
            raise RuntimeError(f"{self.name} left no file: {host.text_of(self.log)[-400:]}")
        sync(self.path)
        return [self.path]

    def kill(self):
        """Kills the process."""
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()


class Ours:
    """`sluice run`, with the configuration of a stage."""

    def __init__(self, name, record="merged", feed="", idle=None):
        self.name, self.record, self.feed, self.idle = name, record, feed, idle

    def start(self, setting):
        """Starts it."""
        asked = setting.bench.asked
        text = CONFIGURATION.format(
            cpu=setting.cpu, idle=f'idle = "{self.idle}"' if self.idle else "", record=self.record,
            ring=0 if setting.scale == 1 else RING_DEFAULT * setting.scale, feed=self.feed.format(folder=setting.memory),
            group=f"{frames.group(0)}:{frames.PORT}", folder=setting.folder,
            segment_mib=max(8, 1 + (setting.plan.frames * STORED_BYTES[self.record] >> 20)),
        )
        self.capture = trial.Capture(setting.bench, text, setting.folder)
        self.command, self.folder = self.capture.command, setting.folder
        # The store reserves its first segment after the start.
        time.sleep(0.1)
        self.sluice, self.process = asked.sluice, self.capture.process

    def stop(self):
        """Sends SIGTERM: sluice writes all data and makes it durable. Returns the store."""
        code, self.report = self.capture.stop()
        if code != 0:
            raise RuntimeError(f"{self.name} ended with {code}")
        return [os.path.join(self.folder, "store0")]

    def kill(self):
        """Kills the process."""
        self.capture.kill()


RING_DEFAULT = 65536
# Bytes in the store for one frame. A segment holds one trial, so sluice reserves as much memory during the trial as it writes.
STORED_BYTES = {"merged": 96, "raw": 160, "both": 256}
# All other keys have their defaults. Like the other tools, sluice syncs only at the end.
CONFIGURATION = """
[[core]]
name = "work"
cpu = {cpu}
{idle}
[[interface]]
name = "rx0"
cores = ["work"]
ring = {ring}
[[feed]]
name = "flow0"
protocol = "moldudp64"
core = "work"
store = "store0"
record = "{record}"
{feed}
[[feed.side]]
name = "A"
interface = "rx0"
groups = ["{group}"]
[[store]]
name = "store0"
path = "{folder}/store0"
core = "work"
segment = "{segment_mib}MiB"
fsync = "seal"
[control]
listen = "127.0.0.1:0"
"""


def packet_sockets():
    """Packet sockets in this namespace."""
    return len(host.text_of("/proc/net/packet").splitlines())


def sync(path):
    """fsync, as part of the measured time."""
    file = os.open(path, os.O_RDONLY)
    os.fsync(file)
    os.close(file)


def foreigners():
    """The installed tools, tuned as their manuals recommend; and the missing ones."""
    found, lacking, capture = [], {}, ["-i", "rx0"]

    def tcpdump(path, setting):
        buffer_kib = str(BUFFER_MIB * 1024 * setting.scale)
        return [host.tool("tcpdump"), *capture, "-n", "-Z", "root", "-B", buffer_kib, "-s", "0", "-w", path]

    def dumpcap(path, setting):
        return [host.tool("dumpcap"), *capture, "-q", "-P", "-B", str(BUFFER_MIB * setting.scale), "-s", "65535", "-w", path]

    def netsniff(path, setting):
        ring = ["--ring-size", f"{BUFFER_MIB * setting.scale}MiB"]
        return [host.tool("netsniff-ng"), "--in", "rx0", "--out", path, *ring, "-b", str(setting.cpu), "--silent"]

    def xdpdump(path, _setting):
        load = ["--load-xdp-program", "--use-pcap", "--perf-wakeup", "64"]
        return [host.tool("xdpdump"), *capture, *load, "-s", "65535", "-w", path]

    ask = {
        "tcpdump": (tcpdump, "listening on"), "dumpcap": (dumpcap, "File:"), "netsniff-ng": (netsniff, None),
        "xdpdump": (xdpdump, "listening on"),
    }
    for name, (command, ready) in ask.items():
        if host.tool(name):
            found.append(Foreign(name, command, ready))
        else:
            lacking[name] = "not installed"
    return found, lacking


class Setting:
    """Settings of one trial: CPUs, directory, file system, and a factor for the ring sizes."""

    def __init__(self, bench, plan, folder, memory, swapped=False, scale=1, busy=False, calls=False):
        self.busy, self.calls = busy, calls
        self.bench, self.plan, self.folder, self.memory, self.scale = bench, plan, folder, memory, scale
        cpus = sorted(os.sched_getaffinity(0))
        self.sender, self.cpu = (cpus[-1], cpus[0]) if swapped else (cpus[0], cpus[-1])


def sequences(path, plan):
    """Number of different frames of this run in a pcap. Fast if all have the same length."""
    with open(path, "rb") as file:
        data = file.read()
    stride = frames.RECORD_HEAD_BYTES + SIZE - frames.FCS_BYTES
    body = memoryview(data)[len(frames.PCAP_HEAD) :]
    count = len(body) // stride
    whole = bytes(body[: count * stride])
    lengths = whole[8::stride].count(SIZE - frames.FCS_BYTES)
    if lengths != count or len(body) % stride:
        # The file also has a frame of the kernel (IGMP).
        found = frames.Found(plan)
        found.take(data, False)
        return found.found()
    numbers = bytearray(8 * count)
    for byte in range(8):
        numbers[7 - byte :: 8] = whole[frames.RECORD_HEAD_BYTES + frames.SEQUENCE_AT + byte :: stride]
    return len(set(array.array("Q", bytes(numbers))))


def count(bench, paths, plan):
    """Number of different frames of the plan in the files of a tool."""
    found = 0
    for path in paths:
        if not os.path.isdir(path):
            found += sequences(path, plan)
            continue
        out = os.path.join(bench.memory, "export.pcap")
        box.run(bench.asked.sluice, "store", "export", "--format", "pcap", "--out", out, path)
        found += sequences(out, plan)
        os.remove(out)
    if found > plan.frames:
        raise RuntimeError(f"{found} frames found of {plan.frames} sent")
    return found


def cpu_ns(process):
    """CPU time of all threads so far in ns, with the kernel's workers (schedstat)."""
    folder, total = f"/proc/{process.pid}/task", 0
    for thread in os.listdir(folder):
        total += int((host.text_of(f"{folder}/{thread}/schedstat") or "0").split()[0])
    return total


class Compilers:
    """Two C compilers that may use all CPUs."""

    SOURCE = "".join(f"int f{n}(int *a, int n) {{ int s = 0; while (n--) s += a[n] * {n}; return s; }}\n" for n in range(1000))

    def __init__(self, folder: str) -> None:
        with open(os.path.join(folder, "load.c"), "w", encoding="utf-8") as file:
            file.write(self.SOURCE)
        loop = "while cc -O3 -S -o /dev/null load.c; do :; done"
        self.process = subprocess.Popen(["timeout", "120", "sh", "-c", f"{loop} & {loop}"], cwd=folder, preexec_fn=box.with_parent)

    def stop(self) -> None:
        """Ends them: `timeout` passes the signal to its process group."""
        ran = self.process.poll() is None
        self.process.terminate()
        self.process.wait()
        if not ran:
            raise RuntimeError("the compilers ended before the trial")


def calls_per_second(pid: int, seconds: float) -> float:
    """System calls of all threads of a process, counted by perf."""
    command = ["perf", "stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", str(pid), "--", "sleep", str(seconds)]
    text = subprocess.run(command, capture_output=True, text=True, check=False).stderr
    calls = text.split(",")[0]
    if not calls.isdigit():
        raise RuntimeError(f"perf cannot count system calls: {text[:200]}")
    return int(calls) / seconds


def measure(tool, setting, rate):
    """One trial of one tool: its loss and its CPU time."""
    bench, plan = setting.bench, setting.plan
    bench.asked.generator_cpu = setting.sender
    sender = generator.make(bench)
    sender.plan, sender.capture = plan, setting.capture
    before = host.cpu_ticks()
    tool.start(setting)
    try:
        ready, busy, began = cpu_ns(tool.process), host.cpu_ticks(), time.monotonic()
        started = resource.getrusage(resource.RUSAGE_CHILDREN)
        sending, calls = sender.start(rate), None
        try:
            if setting.busy:
                # The sender stands for the exchange, so the compilers must not slow it.
                os.setpriority(os.PRIO_PROCESS, sending.process.pid, -20)
            if setting.calls:
                # In the middle of the trial.
                time.sleep(0.3 * plan.frames / rate)
                calls = calls_per_second(tool.process.pid, 0.5 * plan.frames / rate) / rate
        finally:
            sent = sending.end(60)
        time.sleep(DRAIN_SECONDS.get(tool.name, DRAIN_SECONDS_ELSE))
        drained, play = cpu_ns(tool.process), resource.getrusage(resource.RUSAGE_CHILDREN)
        drained_ticks, at = host.cpu_ticks(), time.monotonic()
        load_seconds = at - began
        paths = tool.stop()
        stop_seconds = time.monotonic() - at
    finally:
        tool.kill()
    after = host.cpu_ticks()
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    # The tool has ended, so this is its complete CPU time minus the time of its start.
    whole_ns = 1e9 * ((ended.ru_utime + ended.ru_stime) - (play.ru_utime + play.ru_stime)) - ready
    player_ns = 1e9 * ((play.ru_utime + play.ru_stime) - (started.ru_utime + started.ru_stime))
    # The rest is CPU time of other programs. It includes the softirq time of the frames, which the kernel adds to any program.
    elsewhere = (drained_ticks[1] - busy[1]) * 1e9 / os.sysconf("SC_CLK_TCK") - (drained - ready) - player_ns
    elsewhere_percent = 100 * elsewhere / (1e9 * load_seconds)
    found, steal = count(bench, paths, plan), host.steal_percent(before, after)
    tick = os.sysconf("SC_CLK_TCK")
    # With compilers every complete trial counts: leaving out the disturbed ones would hide losses.
    reasons = [] if sent["valid"] or (setting.busy and sent["sent"] == plan.frames) else [sent["why"]]
    if steal > box.STEAL_PERCENT_MAX and not setting.busy:
        reasons.append(f"steal {steal:.2f} %")
    if elsewhere_percent > ELSEWHERE_PERCENT_MAX and not setting.busy:
        reasons.append(f"other programs took {elsewhere_percent:.0f} % of a CPU")
    return {
        "tool": tool.name, "rate": rate, "sent": sent["sent"], "reached": sent.get("frames_per_second", 0), "found": found,
        "lost_ppm": 1e6 * (plan.frames - found) / plan.frames, "cpu_us_per_frame": (drained - ready) / 1e3 / plan.frames,
        "cpu_with_stop_us_per_frame": whole_ns / 1e3 / plan.frames, "busy_seconds": (after[1] - busy[1]) / tick,
        "calls_per_1000_frames": calls and 1000 * calls, "stop_seconds": stop_seconds, "elsewhere_percent": elsewhere_percent,
        "steal_percent": steal, "veth_dropped": sent.get("dropped"),
        "valid": not reasons, "why": "; ".join(reasons), "command": tool.command,
    }


def one(bench, tool, plan, capture, rate, labels, place=None, **how):
    """One trial in a new directory. If the tool fails, the trial is invalid and has the reason."""
    folder = os.path.join(place or bench.memory, "trial")
    os.makedirs(folder)
    try:
        setting = Setting(bench, plan, folder, bench.memory, **how)
        setting.capture = capture
        compilers = Compilers(folder) if setting.busy else None
        try:
            out = measure(tool, setting, rate)
        finally:
            if compilers:
                compilers.stop()
    except (RuntimeError, OSError) as error:
        out = {"tool": tool.name, "rate": rate, "valid": False, "why": str(error)}
    finally:
        subprocess.run(["rm", "-rf", folder], check=False)
    say("trial", {**labels, **out, "command": " ".join(out.get("command", []))})


def captures(bench, rates, seconds):
    """Writes one capture file for each rate."""
    out = {}
    for rate in rates:
        plan = frames.Plan([SIZE], 1, bench.seed, frames=int(rate * seconds))
        path = os.path.join(bench.memory, f"feed-{rate}.pcap")
        plan.write(path)
        out[rate] = (plan, path)
    return out


def raw(bench, asked, shuffled):
    """Table (a): all tools. sluice takes part twice, to show the noise."""
    tools, lacking = foreigners()
    tools += [Ours("sluice"), Ours("sluice again"), Ours("sluice, spin", idle="spin")]
    say("about", {"lacking": lacking, "versions": {tool.name: version(bench, tool.name) for tool in tools}})
    played = captures(bench, asked.rates, asked.seconds)
    jobs = [(tool, rate, number) for number in range(asked.rounds) for rate in asked.rates for tool in tools]
    # Random order within each round, so that slow changes of the host affect all tools.
    jobs.sort(key=lambda job: (job[2], shuffled.random()))
    for tool, rate, number in jobs:
        one(bench, tool, *played[rate], rate, {"table": "raw", "case": "base", "round": number})
    highest = asked.rates[-1]
    few = [tool for tool in tools if tool.name in ("sluice", "tcpdump", "dumpcap")]
    cases = [("swapped CPUs", {"swapped": True}), ("doubled buffers", {"scale": 2}), ("disk", {"place": bench.scratch})]
    again = [(case, tool, number) for number in range(asked.refutations) for case in cases for tool in few]
    busy_rounds = asked.rounds if asked.refutations else 0
    again += [(("two compilers", {"busy": True}), tool, number) for number in range(busy_rounds) for tool in few]
    again.sort(key=lambda job: (job[2], shuffled.random()))
    for (case, how), tool, number in again:
        one(bench, tool, *played[highest], highest, {"table": "raw", "case": case, "round": number}, **how)


def version(bench, name):
    """The version that a tool prints."""
    path = bench.asked.sluice if name.startswith("sluice") else host.tool(name)
    return (host.told(path, "--version").splitlines() or [""])[0]


STAGES = [
    Ours("raw frames", "raw"),
    Ours("arbiter and index", "merged"),
    Ours("arbiter, index, published ring", "merged", feed='publish = "{folder}/ring"\n'),
    Ours("raw frames and merged", "both"),
    Ours("arbiter and index, park", idle="park"),
]


def stages(bench, asked, shuffled):
    """Table (b): only sluice, and the cost of each stage."""
    rate = asked.rates[-1] // 2
    if asked.veth:
        # perf needs it, and this namespace has its own /sys.
        subprocess.run(["mount", "-t", "tracefs", "none", "/sys/kernel/tracing"], check=False)
    plan, capture = captures(bench, [rate], asked.seconds)[rate]
    for number in range(asked.rounds):
        for stage in shuffled.sample(STAGES, len(STAGES)):
            one(bench, stage, plan, capture, rate, {"table": "stages", "case": "base", "round": number}, calls=bool(host.tool("perf")))


def main():
    parser = box.arguments(__doc__.split("\n", maxsplit=1)[0])
    parser.add_argument("--rates", type=box.numbers, default=[100000, 400000], help="frames/s")
    # The CPU time includes the idle time before and after the frames. So a trial must be much longer than that.
    parser.add_argument("--seconds", type=float, default=3.0, help="sending time of each trial")
    parser.add_argument("--rounds", type=int, default=10, help="repeats of each measurement")
    parser.add_argument("--refutations", type=int, default=2, help="repeats of each cross-check")
    parser.add_argument("--tables", default="raw,stages", help="the tables: raw, stages")
    asked = box.enter(parser)
    with box.Box(asked, "peers-capture") as bench:
        plan = frames.Plan([SIZE], 1, bench.seed, frames=int(asked.rates[-1] * asked.seconds))
        top, _ = generator.ceiling(bench, plan)
        kept = [rate for rate in asked.rates if generator.PACE_KEPT * rate <= top]
        say("about", {"ceiling": top, "left_out_rates": [rate for rate in asked.rates if rate not in kept], "seed": bench.seed})
        asked.rates = kept
        if not kept:
            raise RuntimeError(f"all rates are above the generator's highest rate of {top:.0f} frames/s")
        shuffled = random.Random(bench.seed)
        for table in asked.tables.split(","):
            {"raw": raw, "stages": stages}[table](bench, asked, shuffled)
    return 0


if __name__ == "__main__":
    sys.exit(main())
