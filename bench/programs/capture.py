"""CPU time of the live core for a frame. Needs root, two CPUs, a C compiler and real data.

Frames of sides A and B come over a tap device. One CPU sends, and the other one has the measured core.
The figure is the time of the core's thread, with its naps and system calls. Other threads write the files.
A trial counts only if each frame was received, and each message is in the store.
"""

import argparse
import ctypes
import json
import platform
import re
import sys
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "peers"))
from tap import capture, traffic
from tap.capture import WORKERS, Case, Process
from tap.wire import Wire, enter_namespaces

# One core takes the frames as fast as the other CPU can send them: about 1 million a second.
FRAMES = 460_000
# If workers run beside the sender, it must leave time for them.
SHARED_FRAMES, SHARED_RATE = 115_000, 300_000
# The system call bpf(2), and its command BPF_ENABLE_STATS.
BPF_CALL, BPF_ENABLE_STATS = {"x86_64": 321, "aarch64": 280}, 32
ATTEMPTS = 3

CASES = {
    **capture.CASES,
    "loss_on_a": Case(traffic.Feed(lacks_one_of=50)),
    # The path between cores. The other workers have a core on the sender's CPU.
    **{f"{worker}_alone": Case(measured=(worker,)) for worker in WORKERS},
    "arbiter_and_store": Case(measured=("arbiter", "store")),
}
# These cases also have the figures `xdp` and `sum`. The kernel's statistics add two readings of the clock to them.
WITH_XDP = ("tops", "groups")
# This case also has the figure `full_ring`: the core's time if it never naps.
WITH_FULL_RING = "tops"


def enable_xdp_statistics() -> None:
    """Let the kernel time XDP programs, until this process ends."""
    libc = ctypes.CDLL(None, use_errno=True)
    if libc.syscall(BPF_CALL[platform.machine()], BPF_ENABLE_STATS, ctypes.byref(ctypes.c_uint32(0)), 4) < 0:
        raise OSError(ctypes.get_errno(), "BPF_ENABLE_STATS")


def xdp_ns(process: Process) -> int:
    """Return the time of the XDP program so far."""
    for file in Path(f"/proc/{process.child.pid}/fdinfo").iterdir():
        if found := re.search(r"run_time_ns:\s+(\d+)", file.read_text()):
            return int(found[1])
    raise process.failure("has no XDP program")


def measure(program: Path, wire: Wire, name: str, packets: int | None) -> dict[str, float]:
    """Return the figures of one trial, in ns for a frame."""
    case = CASES[name]
    frames, rate = (FRAMES, 0) if case.measured == WORKERS else (SHARED_FRAMES, SHARED_RATE)
    lap = traffic.lap_of(replace(case.feed, packets_max=packets))
    laps = 1 if packets else max(1, round(frames / lap.frames))
    wire.load(lap, laps + (name == WITH_FULL_RING))
    first_frames = min(capture.FIRST_FRAMES, lap.frames // 2)
    frames = laps * lap.frames - first_frames
    capture.new_folder()
    command = capture.sluice_command(program, replace(case, core='idle = "nap"'))
    with capture.started(command, capture.SLUICE_READY, on_both_cpus=case.measured != WORKERS) as process:
        wire.send(first_frames, rate)
        process.settle(capture.START_SECONDS)
        before_ns = process.core_ns()
        xdp_before_ns = xdp_ns(process)
        wire.send(frames, rate)
        process.settle()
        found = {"core": (process.core_ns() - before_ns) / frames}
        if name in WITH_XDP:
            found["xdp"] = (xdp_ns(process) - xdp_before_ns) / frames
            found["sum"] = found["core"] + found["xdp"]
        if name == WITH_FULL_RING:
            before_ns = process.core_ns()
            capture.send_full_rings(wire, process, lap.frames)
            found["full_ring"] = (process.core_ns() - before_ns) / lap.frames
        capture.require_complete(program, wire, process)
    return found


def measure_complete(program: Path, wire: Wire, name: str, packets: int | None) -> dict[str, float]:
    """Repeat a trial that has lost frames. One long pause of the host must not end a comparison."""
    for _ in range(ATTEMPTS - 1):
        try:
            return measure(program, wire, name, packets)
        except capture.LossError as error:
            print(f"{name}: {error}", file=sys.stderr)
    return measure(program, wire, name, packets)


def main() -> None:
    """Print a line for each figure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("only", nargs="?", default="", help="words with commas: only cases with one in their name")
    parser.add_argument("--packets", type=int, help="send only so many packets in a trial, as a test")
    args = parser.parse_args()
    names = [name for name in CASES if any(word in name for word in args.only.split(","))]
    if not names:
        parser.error(f"no case has {args.only} in its name: the cases are {', '.join(CASES)}")
    enter_namespaces()
    enable_xdp_statistics()
    wire = Wire()
    for name in names:
        for part, value in measure_complete(args.program.resolve(), wire, name, args.packets).items():
            figure = {"name": f"capture/{name}/{part}", "unit": "ns", "samples": [round(value, 1)]}
            print("figure", json.dumps(figure), flush=True)


if __name__ == "__main__":
    main()
