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

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "peers"))
from tap import capture, traffic
from tap.capture import FIRST_FRAMES
from tap.wire import MEMORY, Wire, enter_namespaces, run

# One lap of TOPS has 115,000 frames. A case with shorter laps repeats them.
FRAMES_MIN = 100_000
# Longer than a nap.
REST_SECONDS = 0.05
PROFILES = capture.FOLDER / "callgrind"
VGDB = f"--vgdb-prefix={MEMORY}/vgdb"
CALLGRIND = ["valgrind", "--tool=callgrind", "--instr-atstart=no", "--separate-threads=yes", "--dump-instr=yes", VGDB]


def dump(process: capture.Process, number: int) -> dict[str, tuple[int, Path]]:
    """Return the instructions of each thread since the last dump, and its profile."""
    run("vgdb", VGDB, f"--pid={process.child.pid}", "dump")
    found = {}
    for path in capture.FOLDER.glob(f"{PROFILES.name}.{number}-*"):
        total = re.search(r"^totals: (\d+)", path.read_text(errors="replace"), re.MULTILINE)
        found[path.name.rpartition("-")[2]] = (int(total[1]) if total else 0, path)
    return found


def measure(program: Path, wire: Wire, case: capture.Case) -> tuple[float, float, Path]:
    """Return the instructions for a frame, those of idle turns that were subtracted, and the core's profile."""
    lap = traffic.lap_of(case.feed)
    wire.load(lap, math.ceil(FRAMES_MIN / lap.frames))
    frames = wire.laps * lap.frames - FIRST_FRAMES
    capture.new_folder()
    # callgrind is 50 times slower: long naps keep idle turns rare, and no side must seem silent.
    case = replace(case, core='idle = "nap"\nnap = "10ms"', feed_keys='side_timeout = "1m"')
    command = [*CALLGRIND, f"--callgrind-out-file={PROFILES}", *capture.sluice_command(program, case)]
    with capture.started(command, capture.SLUICE_READY) as process:
        capture.send_full_rings(wire, process, FIRST_FRAMES, REST_SECONDS)
        run("vgdb", VGDB, f"--pid={process.child.pid}", "instrumentation", "on")
        began = time.monotonic()
        capture.send_full_rings(wire, process, frames, REST_SECONDS)
        busy = dump(process, 1)
        ended = time.monotonic()
        time.sleep(1)
        idle = dump(process, 2)
        idle_share = (ended - began) / (time.monotonic() - ended)
        capture.require_complete(program, wire, process)
    core = max(busy, key=lambda thread: busy[thread])
    idle_count = idle[core][0] * idle_share if core in idle else 0
    return (busy[core][0] - idle_count) / frames, idle_count / frames, busy[core][1]


def main() -> None:
    """Print a line for each case."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("cases", nargs="?", default=",".join(capture.CASES), help="with commas; default: %(default)s")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the core's profile as FOLDER/CASE.callgrind")
    args = parser.parse_args()
    if unknown := set(args.cases.split(",")) - set(capture.CASES):
        parser.error(f"unknown case {', '.join(unknown)}: the cases are {', '.join(capture.CASES)}")
    if not shutil.which("valgrind"):
        sys.exit("valgrind is missing: apt-get install valgrind")
    enter_namespaces()
    wire = Wire()
    for name in args.cases.split(","):
        count, idle, profile = measure(args.program.resolve(), wire, capture.CASES[name])
        if args.keep:
            args.keep.mkdir(parents=True, exist_ok=True)
            shutil.copy(profile, args.keep / f"{name}.callgrind")
        frames = wire.sent - FIRST_FRAMES
        print(f"{name}: {count:.0f} instructions a frame ({frames} frames; idle turns took {idle:.1f} more)", file=sys.stderr)
        figure = {"name": f"instructions/{name}", "unit": "instructions", "samples": [round(count, 1)]}
        print("figure", json.dumps(figure), flush=True)


if __name__ == "__main__":
    main()
