"""Instructions of the live core for a frame, counted by callgrind. Needs root, two CPUs, valgrind and real data.

The frames come over two tap devices into real AF_XDP rings. The program is paused while they arrive, so its batches are full.
The count has only the core's thread, without the start, the stop and idle turns. It repeats also on a busy host.
"""

import argparse
import json
import math
import re
import shutil
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "peers"))
from tap import capture, generated, traffic
from tap.capture import FIRST_FRAMES
from tap.generated import Stretch
from tap.wire import MEMORY, Wire, enter_namespaces, run

# One lap of TOPS has 115,000 frames. A case with shorter laps repeats them.
FRAMES_MIN = 100_000
# Longer than a nap.
REST_SECONDS = 0.05
IDLE_SECONDS = 1
# No frame takes fewer instructions. Under callgrind, a program sometimes seems to rest before it has read its frames.
INSTRUCTIONS_MIN = 100
ATTEMPTS = 4
# The cases of a protocol: the messages in a datagram, and the datagrams of one side.
STRETCHES = (Stretch(datagrams=8192, fill=1), Stretch(datagrams=4096, fill=8))
TEST_DATAGRAMS = 100
REFERENCE = "moldudp64"
GROUPS = {"feeds": tuple(capture.CASES), "protocols": generated.PROTOCOLS}
PROFILES = capture.FOLDER / "callgrind"
VGDB = f"--vgdb-prefix={MEMORY}/vgdb"
CALLGRIND = ["valgrind", "--tool=callgrind", "--instr-atstart=no", "--separate-threads=yes", "--dump-instr=yes", VGDB]


class Count(NamedTuple):
    """The core's instructions for a frame, without those of idle turns."""

    instructions: float
    idle_instructions: float
    frames: int
    profile: Path


class Dump(NamedTuple):
    """The instructions and the profile of each thread, and the time that they cover."""

    instructions: dict[str, int]
    profiles: dict[str, Path]
    seconds: float


def dump(process: capture.Process, number: int, began: float) -> Dump:
    """Return the counts since the last dump, which was at the time `began`."""
    run("vgdb", VGDB, f"--pid={process.child.pid}", "dump")
    found = Dump({}, {}, time.monotonic() - began)
    for path in capture.FOLDER.glob(f"{PROFILES.name}.{number}-*"):
        thread = path.name.rpartition("-")[2]
        total = re.search(r"^totals: (\d+)", path.read_text(errors="replace"), re.MULTILINE)
        found.instructions[thread] = int(total[1]) if total else 0
        found.profiles[thread] = path
    return found


def without_idle_turns(busy: Dump, idle: Dump, frames: int) -> Count:
    """Return the count of the busiest thread, which is the core."""
    core = max(busy.instructions, key=lambda thread: busy.instructions[thread])
    idle_count = idle.instructions.get(core, 0) * busy.seconds / idle.seconds
    return Count((busy.instructions[core] - idle_count) / frames, idle_count / frames, frames, busy.profiles[core])


def measure(program: Path, wire: Wire, case: capture.Case, steps: list[int]) -> list[Count]:
    """Send the loaded frames to one capture. After `FIRST_FRAMES`, each step has so many frames, and its own count."""
    capture.new_folder()
    # callgrind is 50 times slower: long naps keep idle turns rare, and no side must seem silent.
    case = replace(case, core='idle = "nap"\nnap = "10ms"', feed_keys='side_timeout = "1m"')
    command = [*CALLGRIND, f"--callgrind-out-file={PROFILES}", *capture.sluice_command(program, case)]

    with capture.started(command, capture.SLUICE_READY) as process:
        capture.send_full_rings(wire, process, FIRST_FRAMES, REST_SECONDS)
        run("vgdb", VGDB, f"--pid={process.child.pid}", "instrumentation", "on")

        dumps = []
        for number, frames in enumerate(steps, 1):
            began = time.monotonic()
            capture.send_full_rings(wire, process, frames, REST_SECONDS)
            dumps.append(dump(process, number, began))

        began = time.monotonic()
        time.sleep(IDLE_SECONDS)
        idle = dump(process, len(steps) + 1, began)
        capture.require_complete(program, wire, process)

    return [without_idle_turns(busy, idle, frames) for busy, frames in zip(dumps, steps, strict=True)]


def measure_feed(program: Path, wire: Wire, name: str) -> dict[str, Count]:
    """Count a case with real packets."""
    case = capture.CASES[name]
    lap = traffic.lap_of(case.feed)
    wire.load(lap, math.ceil(FRAMES_MIN / lap.frames))
    (count,) = measure(program, wire, case, [wire.unsent() - FIRST_FRAMES])
    return {name: count}


def stretches_of(protocol: str) -> tuple[Stretch, ...]:
    """Return the cases that a protocol allows."""
    return STRETCHES[:1] if protocol in generated.ONE_MESSAGE_ONLY else STRETCHES


def measure_protocol(program: Path, wire: Wire, protocol: str) -> dict[str, Count]:
    """Count the cases PROTOCOL.1 and PROTOCOL.8. They share a capture, because its start takes most of the time."""
    stretches = stretches_of(protocol)
    lap = generated.even_lap(protocol, [Stretch(FIRST_FRAMES // 2, 1), *stretches])
    wire.load(lap, 1)
    counts = measure(program, wire, capture.Case(lap.feed), [2 * stretch.datagrams for stretch in stretches])
    return {f"{protocol}.{stretch.fill}": count for stretch, count in zip(stretches, counts, strict=True)}


def measure_case(program: Path, wire: Wire, name: str) -> dict[str, Count]:
    """Count a feed or a protocol. Repeat a trial in which a count has ended before the core's work."""
    trial = measure_feed if name in capture.CASES else measure_protocol
    for _ in range(ATTEMPTS):
        counts = trial(program, wire, name)
        if all(count.instructions >= INSTRUCTIONS_MIN for count in counts.values()):
            return counts
    raise RuntimeError(f"{name}: in {ATTEMPTS} trials, the core has not read its frames in time")


def prove_protocol(program: Path, wire: Wire, protocol: str) -> None:
    """Send a few packets of a protocol's cases to a capture without callgrind. It must store each message."""
    lap = generated.even_lap(protocol, [Stretch(TEST_DATAGRAMS, stretch.fill) for stretch in stretches_of(protocol)])
    wire.load(lap, 1)
    capture.new_folder()
    with capture.started(capture.sluice_command(program, capture.Case(lap.feed)), capture.SLUICE_READY) as process:
        capture.send_full_rings(wire, process, lap.frames, REST_SECONDS)
        capture.require_complete(program, wire, process)


def report(name: str, counts: dict[str, Count]) -> None:
    """Print a sentence for the user, and a figure for `bench ab`."""
    count = counts[name]
    text = f"{name}: {count.instructions:.0f} instructions a frame"
    if reference := counts.get(f"{REFERENCE}.{name.partition('.')[2]}"):
        text += f", {count.instructions / reference.instructions:.2f} times those of {REFERENCE}"
    print(f"{text} ({count.frames} frames; idle turns took {count.idle_instructions:.1f} more)", file=sys.stderr)

    figure = {"name": f"instructions/{name}", "unit": "instructions", "samples": [round(count.instructions, 1)]}
    print("figure", json.dumps(figure), flush=True)


def main() -> None:
    """Print a line for each case."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("cases", nargs="?", default=",".join(GROUPS), help="with commas; default: %(default)s")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the core's profile as FOLDER/CASE.callgrind")
    parser.add_argument("--without-counting", action="store_true", help="only test the packets of the named protocols")
    args = parser.parse_args()

    names = [name for word in args.cases.split(",") for name in GROUPS.get(word, (word,))]
    known = [*GROUPS, *capture.CASES, *generated.PROTOCOLS]
    if unknown := set(names) - set(known):
        parser.error(f"unknown case {', '.join(unknown)}: the cases are {', '.join(known)}")
    if set(names) & set(generated.PROTOCOLS):
        names.insert(0, REFERENCE)
    if not args.without_counting and not shutil.which("valgrind"):
        sys.exit("valgrind is missing: apt-get install valgrind")

    enter_namespaces()
    wire = Wire()
    if args.without_counting:
        for protocol in sorted(set(names) & set(generated.PROTOCOLS)):
            prove_protocol(args.program.resolve(), wire, protocol)
        return

    counts: dict[str, Count] = {}
    for name in dict.fromkeys(names):
        for case, count in measure_case(args.program.resolve(), wire, name).items():
            counts[case] = count
            report(case, counts)
            if args.keep:
                args.keep.mkdir(parents=True, exist_ok=True)
                shutil.copy(count.profile, args.keep / f"{case}.callgrind")


if __name__ == "__main__":
    main()
