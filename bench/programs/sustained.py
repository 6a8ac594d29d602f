"""The rate that one core sustains behind a stand-in card. Needs root, two CPUs, a C compiler and real data.

After each trial, the stored packets are compared with the sent ones. bench/README.md has the cases and the method.
"""

import argparse
import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "peers"))
from tap import capture
from tap.sustained import HALF_RATE_LOADS, LOADS, Figures, Sustained
from tap.wire import Wire, enter_namespaces


def report(case: str, found: Figures) -> None:
    """Print a line for each figure of a trial. A highest rate counts only if each message was stored."""
    figures = [("lost", "messages", found["lost_messages"])]
    rate = ("rate", "million/s", found["frames_per_second"] / 1e6)
    if case in HALF_RATE_LOADS:
        figures.append(rate)
    elif not found["lost_messages"]:
        figures += [rate, ("core", "ns", found["core_ns"]), ("process", "ns", found["process_ns"])]
        if LOADS[case].case.feed.fill:
            figures.append(("messages", "million/s", found["messages_per_second"] / 1e6))
    for name, unit, value in figures:
        figure = {"name": f"sustained/{case}/{name}", "unit": unit, "samples": [round(value, 2)]}
        print("figure", json.dumps(figure), flush=True)


def main() -> None:
    """Run the clean case, and then the others."""
    loads = LOADS | HALF_RATE_LOADS
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("cases", nargs="?", default=",".join(loads), help="with commas; default: %(default)s")
    parser.add_argument("--packets", type=int, help="send only so many packets in a trial, as a test")
    args = parser.parse_args()
    if unknown := set(args.cases.split(",")) - set(loads):
        parser.error(f"unknown case {', '.join(unknown)}: the cases are {', '.join(loads)}")
    enter_namespaces()
    trials = Sustained(Wire(), args.packets)
    found: dict[str, Figures] = {}
    for case in dict.fromkeys(["clean", *args.cases.split(",")]):
        capture.new_folder()
        rate = found["clean"]["frames_per_second"] / 2 if case in HALF_RATE_LOADS else 0
        found[case] = trials.sluice(args.program.resolve(), loads[case], rate)
        report(case, found[case])


if __name__ == "__main__":
    main()
