"""The rule: each ledger that the source gave can be read byte for byte.

Or a logged retention or reset removed it, or `ledger gaps` and the health name it. Each removal and gap needs a cause.
"""

import json
from collections.abc import Iterator

from host import Host, Json, body_of, held, in_gaps, require_none
from network import Network, span, spans
from sandbox import ProgramError
from server import CONTROL_PORT, URL

# A subscriber reads this many ledgers at each end of a range: its replay is slow on a busy host. An export reads all.
FOLLOWED_MAX = 200


def _deletions(log: str) -> Iterator[tuple[str, set[int]]]:
    """Give the reason and the ledgers of each deletion in a log."""
    for line in log.splitlines():
        entry = json.loads(line) if line.startswith("{") else {}
        fields = entry.get("fields", entry)
        if fields.get("message", "").startswith("deleting ledger"):
            yield fields["reason"], span(fields["first"], fields["last"])


class Account:
    """The ledgers that a data directory must have."""

    def __init__(self, host: Host, network: Network) -> None:
        self._host = host
        self._log_bytes = 0
        self._deleted_wrongly: set[int] = set()
        self.network = network
        self.data_dir = host.disk / "data"
        # Ledgers that the source gave, and that no log line has removed.
        self.owed: set[int] = set()
        # Ledgers that an event may turn into a gap.
        self.excused: set[int] = set()
        # The highest ledger that each reason may delete.
        self.deletable = {"retention": 0, "full_disk": 0, "reset": 0}

    def read_log(self) -> None:
        """Take the deletions that the server has logged since the last call."""
        new = (self._host.folder / "log").read_bytes()[self._log_bytes :].rpartition(b"\n")[0]
        self._log_bytes += len(new)
        for reason, ledgers in _deletions(new.decode()):
            self._deleted_wrongly |= {number for number in ledgers if number > self.deletable.get(reason, 0)}
            self.owed -= ledgers
            # A gap ends with the ledgers before it.
            if ledgers:
                after = max(ledgers) + 1
                while after in self.excused:
                    self.owed.discard(after)
                    after += 1
        require_none(self._deleted_wrongly, "were deleted without a cause")

    def check_directory(self) -> Json:
        """Check that no ledger is missing without a cause. Give the report of `ledger gaps`."""
        report = self._host.gaps(self.data_dir, "--verify")
        self.read_log()
        missing = self.owed - held(report) - self.excused
        require_none(missing - in_gaps(report), "are lost, and nothing names them")
        require_none(missing, "are a gap, although the disk works")
        return report

    def check_server(self, status: Json) -> None:
        """Check the complete rule on a server that has written all its ledgers."""
        report = self.check_directory()
        stored, missing = held(report), self.owed - held(report)
        served = span(status["oldest"], status["latest"]) - in_gaps(status)
        require_none(missing - in_gaps(report), "are missing, but `ledger gaps` does not name them")
        # A server finds damage when a client asks for the ledger, unless its cache still has the good bytes.
        for number in missing & served:
            if self._follow(number, number, codes=(0, 1, 3, 4, 5)) == self.network.stream(number, number):
                missing.remove(number)
        require_none(missing - in_gaps(status), "are missing, but the status does not name them")
        if missing and b"ledger_gap" not in body_of(CONTROL_PORT, "/status"):
            raise ProgramError("the health does not name the gap")
        # Retention stops serving a ledger before its segment is deleted.
        require_none((stored & self.owed) - served - span(0, self.deletable["retention"]), "are stored, but not served")
        for first, last in spans(stored):
            exported = self._host.run("ledger", "export", self.data_dir, "--out", "-", "--start", first, "--end", last)
            self._compare("an export", first, last, exported.stdout)
        middles = (span(first + FOLLOWED_MAX, last - FOLLOWED_MAX) for first, last in spans(served))
        for first, last in spans(served.difference(*middles)):
            self._compare("a subscriber", first, last, self._follow(first, last))

    def _follow(self, first: int, last: int, codes: tuple[int, ...] = (0,)) -> bytes:
        flags = "--stdout-framed", "--retry-for", "0s", "--start", first, "--end", last
        return self._host.run("ledger", "follow", URL, *flags, codes=codes).stdout

    def _compare(self, reader: str, first: int, last: int, stream: bytes) -> None:
        if stream != self.network.stream(first, last):
            raise ProgramError(f"{reader} gets other bytes for ledgers {first} to {last}")
