"""Stores, rings and processes for the tests. SLUICE names the program."""

from __future__ import annotations

import atexit
import contextlib
import functools
import os
import shutil
import subprocess
import sys
import tempfile
import time
import unittest
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Literal

import sluice

PROGRAM = os.environ.get("SLUICE", "sluice")
ROOT = Path(__file__).parents[2]
# Only a program that hangs reaches this limit. It equals `BOUND` in dataplane/tests/support/wait.rs.
PATIENCE = 300.0
SEGMENTS, IN_SEGMENT = 5, 1000
MESSAGES = SEGMENTS * IN_SEGMENT
ALL = list(range(1, MESSAGES + 1))


def run(*words: str | Path, code: int = 0) -> str:
    """Run the program, which must end with this exit code."""
    command = [PROGRAM, *map(str, words)]
    ended = subprocess.run(command, check=False, capture_output=True, text=True, timeout=PATIENCE)
    if ended.returncode != code:
        raise subprocess.CalledProcessError(ended.returncode, command, ended.stdout, ended.stderr)
    return ended.stdout


def python(code: str, *words: str | Path, environment: dict[str, str] | None = None) -> str:
    """Run Python code in a process of its own, and return its output."""
    command = [sys.executable, "-P", "-c", code, *map(str, words)]
    variables = {**os.environ, **(environment or {})}
    ended = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, env=variables)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def duckdb_1() -> dict[str, str]:
    """Return the environment in which `import duckdb` finds DuckDB 1.x. `cargo xtask python` installs it."""
    if "SLUICE_DUCKDB_1" not in os.environ:
        raise unittest.SkipTest("SLUICE_DUCKDB_1 does not name a folder with DuckDB 1.x")
    return {"PYTHONPATH": os.environ["SLUICE_DUCKDB_1"]}


def wait_until(is_true: Callable[[], object]) -> None:
    """Wait for a condition."""
    until = time.monotonic() + PATIENCE
    while not is_true():
        assert time.monotonic() < until, "the condition did not come"
        time.sleep(0.005)


@functools.cache
def shared() -> Path:
    """Return a folder that all tests share. It has the capture `s.pcapng`, and the store `whole` made from it."""
    folder = Path(tempfile.mkdtemp())
    atexit.register(shutil.rmtree, folder)
    run("feed", "generate", "--protocol", "deep", "--messages", str(MESSAGES), "--out", folder / "s.pcapng")
    run("feed", "arbitrate", folder / "s.pcapng", folder / "s.pcapng", "--out", folder / "whole")
    return folder


def whole() -> Path:
    """Return a store with all messages in one segment."""
    return shared() / "whole"


@functools.cache
def store_of(*ranges: str) -> Path:
    """Return a store with one segment for each range of sequences. The sequences between them are gaps."""
    store = shared() / "+".join(ranges)
    for sequences in ranges:
        capture = shared() / f"{sequences}.pcap"
        if not capture.exists():
            run("store", "export", whole(), "--sequence", sequences, "--out", capture)
        run("feed", "arbitrate", capture, capture, "--out", store)
    return store


def segmented() -> Path:
    """Return a store with all messages in several segments."""
    return store_of(*(f"{first}..{first + IN_SEGMENT - 1}" for first in range(1, MESSAGES, IN_SEGMENT)))


def lossy() -> Path:
    """Return a store with the recorded gaps 101 to 110 and 201 to 205. It has 285 messages."""
    return store_of("1..100", "111..200", "206..300")


def lossy_query(*, events: bool = False, columns: Literal["compact", "export"] = "compact") -> sluice.Query:
    """Return a query of all of that store, without the warnings of its gaps."""
    with caught():
        return sluice.store(lossy()).query(partial=True, events=events, columns=columns)


def segments(store: Path) -> list[Path]:
    """Return the segments of a store, oldest first."""
    return sorted(store.glob("*.tri"))


@contextlib.contextmanager
def caught() -> Iterator[list[warnings.WarningMessage]]:
    """Collect warnings, with the filter that a program has by default."""
    with warnings.catch_warnings(record=True) as found:
        warnings.simplefilter("default")
        yield found


class Case(unittest.TestCase):
    """A test with a folder and the path of a ring. Each warning that it does not expect is an error."""

    def setUp(self) -> None:
        """Make the folder."""
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.cursor = self.folder / "cursor"
        self.ring = Path("/dev/shm") / f"sluice-python-{self.folder.name}"
        self.addCleanup(self.ring.unlink, missing_ok=True)
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        stack.enter_context(warnings.catch_warnings())
        warnings.simplefilter("error", RuntimeWarning)

    def expect_no_ring(self) -> None:
        """Allow the warning of a feed that reads a store while its ring does not exist."""
        warnings.filterwarnings("ignore", "there is no ring|waiting for a writer", sluice.AmbiguousWarning)

    def start(self, *words: str | Path) -> subprocess.Popen[str]:
        """Run the program until the end of the test."""
        pipe = subprocess.PIPE
        process = subprocess.Popen([PROGRAM, *map(str, words)], stdout=pipe, stderr=subprocess.STDOUT, text=True)
        self.addCleanup(process.communicate, timeout=PATIENCE)
        self.addCleanup(process.kill)
        return process

    def play(self, store: Path, *words: str) -> subprocess.Popen[str]:
        """Play a store into the ring, and wait until the ring is complete: its first word is written last."""
        process = self.start("ring", "play", store, self.ring, "--arena", "1MiB", *words)

        def is_ready() -> bool:
            with contextlib.suppress(FileNotFoundError), self.ring.open("rb") as file:
                return any(file.read(8))
            return False

        wait_until(is_ready)
        return process

    def copy(self, store: Path, name: str = "store") -> Path:
        """Return a copy of a store that the test may change."""
        return Path(shutil.copytree(store, self.folder / name))
