"""The test of the ledger server's promise: feeds the real program, lets events happen, and reads each ledger back.

It needs root. SLUICE_PROGRAM names the program.
"""

import argparse
import os
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random

import node_events  # noqa: F401 (it adds its events to the list)
import seeded
from events import ACTIONS
from host import Host
from sandbox import ProgramError
from trial import Trial

MORE_EVENTS_MAX = 3
# Seeds with an event that has shown a fault. They run besides one seed for each event.
REGRESSIONS = {16: "burst:416", 27: "new_disk:789", 72: "full_disk_with_reader:725"}


def _choose(seed: int) -> list[str]:
    """Choose events as NAME:SEED. The first seeds have one event each."""
    random, every = Random(f"events {seed}"), list(ACTIONS)
    more = random.choices(every, k=random.randint(1, MORE_EVENTS_MAX)) if seed >= len(every) else []
    return [f"{name}:{random.randrange(1000)}" for name in (every[seed % len(every)], *more)]


def _play(program: str, keep: Path | None, seed: int, events: list[str]) -> str | None:
    """Play a trial in new namespaces. Give its first failure, with the flags that repeat it."""
    begun = []
    with ExitStack() as cleanup:
        host = Host(program, cleanup, keep / str(seed) if keep else None)
        try:
            trial = Trial(host, Random(seed))
            for event in events:
                begun.append(event)
                name, _, event_seed = event.partition(":")
                ACTIONS[name](trial, Random(event_seed))
                trial.check()
            trial.stop()
        except (ProgramError, OSError) as error:
            return f"FAILED: --seed {seed} --events {' '.join(begun)}\n  {error}"
    return None


def _event(text: str) -> str:
    if text.partition(":")[0] not in ACTIONS:
        raise argparse.ArgumentTypeError(f"{text} is not one of {', '.join(ACTIONS)}")
    return text


def _main() -> int:
    arguments = seeded.parse(argparse.ArgumentParser(prog="promise", description=__doc__), _event)
    program = os.environ["SLUICE_PROGRAM"]
    seeds = arguments.seed or list(range(arguments.seeds or len(ACTIONS)))
    events = [_choose(seed) if arguments.events is None else arguments.events for seed in seeds]
    if not (arguments.seed or arguments.seeds or arguments.events):
        seeds[:0] = REGRESSIONS
        events[:0] = (text.split() for text in REGRESSIONS.values())
    failed = 0
    with ProcessPoolExecutor(arguments.jobs) as pool:
        for trial in pool.map(partial(seeded.observe, _play, program, arguments.keep), seeds, events):
            if trial.result:
                print(trial.result, trial.report, sep="\n", flush=True)
                failed += 1
    print(f"promise: {len(seeds) - failed} of {len(seeds)} seeds pass")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(_main())
