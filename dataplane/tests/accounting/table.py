"""Each protocol with a good day, and with a channel that dies at noon: as file and as store, for the trading hours."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import NamedTuple

from host import Host
from judgement import COMPLETE, INCOMPLETE, NOT_PROVED, time_flag
from recording import import_files
from sandbox import Sandbox
from venues import VENUES
from week import NOON, Week

TITLE = f"{'exit code':22}good file  good store  dead file  dead store"


class Line(NamedTuple):
    """The exit codes of one protocol. Each pair has that of the file, and that of its store."""

    protocol: str
    good: tuple[int, int]
    dead: tuple[int, int]

    def passes(self) -> bool:
        """Tell whether only the good day is complete, and each file agrees with its store."""
        return set(self.good) == {COMPLETE} and set(self.dead) in ({INCOMPLETE}, {NOT_PROVED})

    def __str__(self) -> str:
        text = "{:22}{:9}{:12}{:11}{:12}".format(self.protocol, *self.good, *self.dead)
        return text if self.passes() else f"{text}  FAILED"


def protocols() -> list[str]:
    """Ask the program for its protocols, so that none stays without a line."""
    text = subprocess.check_output([os.environ["SLUICE_PROGRAM"], "feed", "protocols"], text=True)
    names = [row.split()[0] for row in text.partition("\n\n")[0].splitlines()[1:]]
    assert set(names) == set(VENUES), f"venues.py and the program differ in {set(names) ^ set(VENUES)}"
    return names


def _codes(sandbox: Sandbox, week: Week, store: str) -> tuple[int, int]:
    def check(*subject: str) -> int:
        return sandbox.run(*subject, *time_flag(week.hours[0]), codes=tuple(range(7))).returncode

    file = f"{store}.pcap"
    (sandbox.folder / file).write_bytes(week.pcap(week.packets))
    import_files(sandbox, week, [file], store)
    return check(file, "--protocol", week.venue.name), check(store)


def line(keep: Path | None, protocol: str) -> Line:
    """Ask for both days of a protocol."""
    with ExitStack() as cleanup:
        sandbox = Host(protocol, cleanup, keep)
        week = Week(VENUES[protocol], Random(protocol), days=1)
        good = _codes(sandbox, week, "disk/good")
        week.lose(lambda packet: packet.channel == 1 and packet.planned_ns > NOON)
        return Line(protocol, good, _codes(sandbox, week, "disk/dead"))
