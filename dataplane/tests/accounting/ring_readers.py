"""The readers of a ring in each language, and what they have returned."""

import json
import signal
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

from exchange import LABEL
from lan import Lan, Program
from ring_sources import FIXED_BYTES, META_BYTES

PROGRAMS = Path(__file__).resolve().parents[1] / "ring_clients"
HEADERS = PROGRAMS.parents[2] / "include"
# Before a blob, `ring tail` prints its descriptor, and `ring record` stores its flags.
DESCRIPTOR_BYTES, FLAGS_BYTES = 16, 4


@cache
def _c_program() -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder, "reader")
        flags = "-std=c11", "-Wall", "-Wextra", "-Werror", f"-I{HEADERS}"
        subprocess.run(["cc", *flags, "-o", program, PROGRAMS / "reader.c"], check=True)
        return program.read_bytes()


def index_of(record: bytes) -> int:
    """Give the index in the label of a record, or -1."""
    label = LABEL.search(record)
    return int(label[1]) if label else -1


def _without(record: bytes, count: int) -> bytes:
    """Remove the bytes between the meta and the blob."""
    return record[:META_BYTES] + record[META_BYTES + count :]


@dataclass
class Step:
    """A record that a reader has returned, and its reports since the record before."""

    record: bytes = b""
    index: int = -1
    # The stream and the number of a feed's message, if the reader prints them.
    stream: str | None = None
    sequence: int | None = None
    counted: int = 0
    # The other records of a feed, except gaps: a reader also makes gaps that the ring does not have.
    events: int = 0
    has_new_ring: bool = False
    is_after_kill: bool = False


@dataclass
class Returned:
    """All that a reader has returned."""

    steps: list[Step] = field(default_factory=list)
    # The reports behind the last record.
    coming: Step = field(default_factory=Step)
    indexes: set[int] = field(default_factory=set)
    # The stream and the numbers of each gap record.
    gaps: list[tuple[str, range]] = field(default_factory=list)

    def add(self, line: dict[str, Any]) -> None:
        """Take a line of `ring tail --json`."""
        step = self.coming
        if marker := line.get("marker"):
            if marker == "records were missed":
                step.counted += line["details"].get("lapped") or line["details"]["skipped"]
            step.has_new_ring |= marker == "another ring is at this path"
        elif line.get("kind") == "gap":
            self.gaps.append((line["stream"], range(line["sequence"], line["last"] + 1)))
        elif line.get("kind", "message") != "message":
            step.events += 1
        else:
            step.record = bytes.fromhex(line.get("body") or line["bytes"])
            if "bytes" in line and len(step.record) > FIXED_BYTES:
                step.record = _without(step.record, DESCRIPTOR_BYTES)
            step.index, step.stream, step.sequence = index_of(step.record), line.get("stream"), line.get("sequence")
            self.steps.append(step)
            self.indexes.add(step.index)
            self.coming = Step()


class Reader(Program):
    """A program that prints a ring as `ring tail --json` does."""

    def __init__(self, lan: Lan, host: str, name: str, *words: object) -> None:
        super().__init__(lan, host, name, *words)
        self._returned = Returned()
        self._lines = lan.cleanup.enter_context(self._out.open("rb"))
        self._partial = b""

    def returned(self) -> Returned:
        """Read the new lines."""
        *lines, self._partial = (self._partial + self._lines.read()).split(b"\n")
        for line in lines:
            self._returned.add(json.loads(line))
        return self._returned

    def has(self, index: int) -> bool:
        """Tell whether it has returned a record."""
        return index in self.returned().indexes

    def stop(self, how: signal.Signals) -> None:
        """Send a signal, and wait for the end. A kill can leave half a line."""
        super().stop(how)
        self.returned().coming.is_after_kill |= how is signal.SIGKILL
        self._partial = b""


def tail(lan: Lan, host: str, name: str, *flags: object) -> Reader:
    """Start `ring tail`."""
    return Reader(lan, host, name, lan.program, "ring", "tail", lan.ring(host), "--from=oldest", "--json", *flags)


def in_c(lan: Lan, host: str, kind: str) -> Reader:
    """Start the reader in C."""
    program = lan.folder / f"{host}-reader"
    program.write_bytes(_c_program())
    program.chmod(0o755)
    return Reader(lan, host, "c", program, kind, lan.ring(host))


def in_python(lan: Lan, host: str, kind: str, *flags: str) -> Reader:
    """Start the reader in Python. It fails if this interpreter lacks the package."""
    # The threads of NumPy's BLAS would spin for a while.
    python = "env", "OPENBLAS_NUM_THREADS=1", sys.executable
    return Reader(lan, host, "python", *python, PROGRAMS / "reader.py", kind, lan.ring(host), *flags)


class Recorder(Program):
    """`ring record`, and its store."""

    def __init__(self, lan: Lan, host: str, *flags: str) -> None:
        self.store = lan.folder / "recorder" / "store"
        # On tmpfs, each start would take seconds of CPU to allocate 512 MiB. ramfs has no fallocate.
        lan.mount("ramfs", self.store.parent)
        words = "ring", "record", lan.ring(host), "--out", self.store, "--flush=50ms", *flags
        super().__init__(lan, host, "record", lan.program, *words)

    def stored(self) -> list[bytes]:
        """Give the records of the store. There are none before the recorder has made it."""
        rows = self._lan.run("store", "query", self.store, "--json", "--partial", codes=(0, 1, 2, 3, 4, 6)).stdout
        records = []
        for row in map(json.loads, rows.splitlines()):
            body = bytes.fromhex(row["body"])
            if row["kind"] in ("message", "raw"):
                records.append(_without(body, FLAGS_BYTES) if f"/{META_BYTES}+/" in row["stream"] else body)
        return records

    def incomplete_sessions(self) -> set[str]:
        """Give the sessions of a feed in which the store's verdict names a loss."""
        channels = json.loads(self._lan.run(self.store, "--json", codes=(0, 1, 3)).stdout)["channels"]
        losses = (span for channel in channels for span in channel["spans"] if span["cause"] != "complete")
        return {loss["stream"].split("/")[1] for loss in losses if loss["stream"]}
