"""A host for one trial: its own loopback, a disk that can be full, and its processes."""

import json
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from network import span, spans
from sandbox import DISK_BYTES, Process, ProgramError, Sandbox, get

Json = dict[str, Any]


def require_none(ledgers: set[int], what: str) -> None:
    """Fail if there are such ledgers, and name the first ones."""
    if ledgers:
        raise ProgramError(f"{len(ledgers)} ledgers {what}: {list(spans(ledgers))[:4]}")


def body_of(port: int, path: str) -> bytes:
    """Give the body of an answer on the loopback; nothing if the server does not listen, or ends meanwhile."""
    try:
        return get(port, path)[1]
    except ConnectionError:
        return b""


def in_gaps(report: Json) -> set[int]:
    """Give the ledgers in the gaps of a status, or of a report of `ledger gaps`."""
    return {number for gap in report["gaps"] for number in span(gap["first"], gap["last"])}


def held(report: Json) -> set[int]:
    """Give the ledgers that a report of `ledger gaps` has found."""
    return span(report["first"], report["last"]) - in_gaps(report)


def segments(data_dir: Path) -> list[Path]:
    """Give the segments of a data directory, by their numbers."""
    return sorted(data_dir.glob("ledgers/segment-*.ledgers"))


class Host(Sandbox):
    """A sandbox with the commands for ledgers."""

    FOLDER_IN_MEMORY = True

    def set_disk(self, *, full: bool) -> None:
        """Take all free space from the disk, or give it back."""
        self.resize_disk(shutil.disk_usage(self.disk).used if full else DISK_BYTES)

    def new_folder(self) -> Path:
        """Make an empty folder on the disk."""
        return Path(tempfile.mkdtemp(dir=self.disk))

    def start(self, *words: object, log: str = "others.log", stdout: int = subprocess.DEVNULL) -> Process:
        """Start a command of the program."""
        return self.spawn([self.program, *map(str, words)], log, stdout, RUST_LOG="info")

    def gaps(self, data_dir: Path, *flags: str) -> Json:
        """Give the report of `ledger gaps`."""
        words = ("ledger", "gaps", data_dir, "--json", *flags)
        text = self.run(*words, codes=(0, 1, 6)).stdout if segments(data_dir) else b""
        report: Json = json.loads(text) if text else {"first": 0, "last": 0, "gaps": [], "faults": []}
        return report

    def ledgers_of(self, *files: Path) -> set[int]:
        """Give the ledgers of some segments."""
        with tempfile.TemporaryDirectory(dir=self.folder) as folder:
            Path(folder, "ledgers").mkdir()
            for file in files:
                shutil.copy(file, Path(folder, "ledgers"))
            return held(self.gaps(Path(folder)))
