"""The costs of a live capture. Needs root, two CPUs, a C compiler and real data.

Sides A and B come over two tap devices. One CPU sends, and the other one has the main core.
A core's time is that of its thread, with its system calls. Other threads write the files.
A trial of a core counts only if each frame was received, and each message is in the store.
"""

import argparse
import json
import sys
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "peers"))
from tap import capture, traffic
from tap.capture import QUEUES, Case
from tap.costs import Figures, Trials
from tap.wire import ONE_PORT, Wire, enter_namespaces

ATTEMPTS = 3
# An arbiter does not wait for a store on another core. So their link must hold all that waits in the rings.
STORE_APART = Case(apart=("store",), feed_keys="link = 32768", interface="ring = 16384", waiting_frames=16_384)
# With these blocks, the compressor is never so far behind that one stays uncompressed.
ZSTD_APART = replace(STORE_APART, zstd=1, store_keys="blocks_in_flight = 512")
CASES = {
    **{name: (Trials.full_rings, capture.CASES[name]) for name in ("groups", "mold", "cme", "publish")},
    # `--explain` subtracts this case from its two neighbours, and the host's speed changes with time.
    "tops": (Trials.napping, Case()),
    "raw": (Trials.full_rings, Case(record="both")),
    "loss_on_a": (Trials.napping, Case(traffic.Feed(lacks_one_of=50))),
    "one_port": (Trials.full_rings, Case(ports=ONE_PORT)),
    "queues_apart": (Trials.full_rings, Case(apart=QUEUES)),
    "arbiter_apart": (Trials.full_rings, replace(STORE_APART, apart=("arbiter",))),
    "store_apart": (Trials.full_rings, STORE_APART),
    "zstd_apart": (Trials.full_rings, ZSTD_APART),
    "zstd_raw_apart": (Trials.full_rings, replace(ZSTD_APART, record="both")),
    "burst": (Trials.burst, Case()),
    "xdp": (Trials.xdp, Case()),
    "later_copy": (Trials.later_copy, Case()),
    "later_copy_raw_behind_link": (Trials.later_copy, Case(apart=("arbiter", "store"), record="both")),
    "later_copy_two_queue_cores": (Trials.later_copy, Case(apart=QUEUES[1:])),
}
# All other figures are in ns for a frame.
UNITS = {"rate": "million/s", "share": "%"}


def measure(trials: Trials, name: str) -> Figures:
    """Repeat a trial that has lost frames. One long pause of the host must not end a comparison."""
    trial, case = CASES[name]
    for _ in range(ATTEMPTS - 1):
        try:
            return trial(trials, case)
        except capture.LossError as error:
            print(f"{name}: {error}", file=sys.stderr)
    return trial(trials, case)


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
    trials = Trials(args.program.resolve(), Wire(), args.packets)
    for name in names:
        for part, values in measure(trials, name).items():
            samples = [round(value, 2) for value in values]
            figure = {"name": f"capture/{name}/{part}", "unit": UNITS.get(part, "ns"), "samples": samples}
            print("figure", json.dumps(figure), flush=True)


if __name__ == "__main__":
    main()
