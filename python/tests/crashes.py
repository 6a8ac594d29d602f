"""Kills the manual's recipe "each message exactly once" at seeded moments.

Usage: crashes.py RING STORE KIND KILLS
It is a process of its own, because it forks: the tests have threads.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import signal
import sqlite3
import sys
import tempfile
import traceback
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import sluice

MANUAL = (Path(__file__).parents[2] / "docs/reference/python.md").read_text()
RECIPE = next(code for code in re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL) if "sqlite3" in code)
KILLS_PER_CURSOR = 5


def latest(ring: str) -> sluice.Message:
    """Return the last message of the ring, or the next one."""
    with sluice.feed(ring, start="latest", events=True) as feed:
        return next(message for message in feed if message.kind == "message")


def run(arguments: dict[str, Any], *, messages: int, saves: bool = False, seconds: float = 60) -> None:
    """Run the recipe in a child. A signal kills it after these messages or seconds, whichever comes first."""

    def loop(feed: sluice.Feed) -> Iterator[sluice.Message]:
        for count in range(messages):
            yield next(feed)
            if saves and count == messages // 2:
                feed.save()
        os.kill(os.getpid(), signal.SIGKILL)

    def open_feed(*_: object, **__: object) -> contextlib.nullcontext[Iterator[sluice.Message]]:
        return contextlib.nullcontext(loop(sluice.feed(**arguments)))

    if (child := os.fork()) == 0:
        try:
            signal.setitimer(signal.ITIMER_REAL, seconds)
            exec(RECIPE, {"sluice": SimpleNamespace(feed=open_feed)})
        finally:
            traceback.print_exc()
            os._exit(1)
    assert os.WIFSIGNALED(os.waitpid(child, 0)[1])


def check_cursor(ring: str, store: str, kind: str, seed: int) -> None:
    """Begin a new cursor in the working directory, and check the results after its kills."""
    chance = random.Random(seed)
    before = latest(ring)
    starts: dict[str, dict[str, int]] = {
        "time": {"time": before.capture_ns},
        "sequence": {"sequence": before.sequence},
        "ring_sequence": {"ring_sequence": before.sequence},
    }
    arguments = {"path": ring, "store": store, "cursor": "cursor", "autosave": chance.random() < 0.5}
    run(arguments | starts.get(kind, {"start": kind}), messages=chance.choice([0, 0, 1, 3]))
    highest = {"oldest": 1, "new": latest(ring).sequence + 1, "latest": latest(ring).sequence + 1}
    arguments["start"] = "new"
    for _ in range(KILLS_PER_CURSOR - 2):
        run(arguments, messages=chance.randrange(8), saves=chance.random() < 0.3, seconds=chance.uniform(0.001, 0.03))
    run(arguments, messages=10)
    with contextlib.closing(sqlite3.connect("results.db")) as db:
        got = [sequence for (sequence,) in db.execute("select sequence from results order by rowid")]
    lowest = {"new": before.sequence + 1, "latest": before.sequence, "sequence": before.sequence}
    assert lowest.get(kind, 1) <= got[0] <= highest.get(kind, before.sequence), (seed, before, got)
    assert got == list(range(got[0], got[0] + max(10, len(got)))), (seed, got)


if __name__ == "__main__":
    for number in range(int(sys.argv[4]) // KILLS_PER_CURSOR):
        with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
            os.chdir(folder)
            check_cursor(sys.argv[1], sys.argv[2], sys.argv[3], number)
