"""The accounting test: sends a feed to the real program, lets events happen, and asks each reader for the messages.

It needs root. SLUICE_PROGRAM names the program. SLUICE_RELEASED_PROGRAM can name an earlier release for rollbacks.
"""

import argparse
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import seeded
from trial import ACTIONS, THEMES, Event, Faults, choose, first_settings, play, shrink

# Seeds with events that have shown a fault. They run after one seed for each event.
REGRESSIONS = {
    5: "sender_clock:1 new_numbering:3",
    47: "stop_on_full_disk:903 stop:0",
    165: "zeroed_segment:273",
    220: "deleted_last_segment:758",
}


def _event(text: str) -> Event:
    name, _, seed = text.partition(":")
    if name not in ACTIONS:
        raise argparse.ArgumentTypeError(f"{name} is not one of {', '.join(ACTIONS)}")
    return Event(name, int(seed or 0))


def _play(keep: Path | None, seed: int, events: list[Event]) -> Faults:
    return play(seed, events, keep / str(seed) if keep else None)


def _print(title: str, seed: int, events: list[Event], faults: Faults) -> None:
    first = first_settings(seed, events)
    print(f"{title} ({first.protocol}, sides {first.sides}, cores {first.cores}): --seed {seed} --events", *events)
    for what, examples in faults.items():
        print(f"  {what} ({', '.join(examples)}): {next(iter(examples.values()))}", flush=True)


def _main() -> int:
    parser = argparse.ArgumentParser(prog="accounting", description=__doc__)
    parser.add_argument("--shrink", type=int, default=1, metavar="N", help="shrink the first N failures")
    arguments = seeded.parse(parser, _event)
    seeds = arguments.seed or list(range(arguments.seeds or len(THEMES)))
    days = [choose(seed) if arguments.events is None else arguments.events for seed in seeds]
    if not (arguments.seed or arguments.seeds or arguments.events):
        seeds += list(REGRESSIONS)
        days += ([_event(text) for text in events.split()] for events in REGRESSIONS.values())
    failed = []
    with ProcessPoolExecutor(arguments.jobs) as pool:
        results = pool.map(partial(_play, arguments.keep), seeds, days)
        for seed, events, faults in zip(seeds, days, results, strict=True):
            if faults:
                _print("FAILED", seed, events, faults)
                failed.append((seed, events, faults))
        for seed, shrunk in [(failure[0], pool.submit(shrink, *failure)) for failure in failed[: arguments.shrink]]:
            _print("SHRUNK", seed, *shrunk.result())
    print(f"accounting: {len(seeds) - len(failed)} of {len(seeds)} seeds pass")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(_main())
