"""Meta streams, as in Stellar-ledger.x, and the folder from which the stand-in takes its network."""

import os
import struct
import time

LAST_FRAGMENT = 1 << 31
BLOCK_BYTES = 65_536


class Ledger:
    """One record of a meta stream, with the fields of its header."""

    def __init__(self, record: bytes) -> None:
        def word(at: int) -> int:
            return int.from_bytes(record[at : at + 4], "big")

        def after_bytes(at: int) -> int:
            return at + 4 + (word(at) + 3) // 4 * 4

        at = 8 if word(4) == 0 else 12 if word(8) == 0 else 24
        self.record = record
        self.hash = record[at : at + 32].hex()
        self.protocol = word(at + 32)
        self.previous = record[at + 36 : at + 68].hex()
        upgrades = word(at + 108)
        at += 112
        for _ in range(upgrades):
            at = after_bytes(at)
        # A signed value has a key and a signature. Two hashes follow.
        at = after_bytes(at + 40) if word(at) else at + 4
        self.number = word(at + 64)

    def write(self, descriptor: int) -> None:
        """Write the record in the node's blocks."""
        at = 0
        while at < len(self.record):
            at += os.write(descriptor, self.record[at : at + BLOCK_BYTES])


def ledgers_of(path: str) -> dict[int, Ledger]:
    """Give the complete ledgers of a file, by their numbers."""
    with open(path, "rb") as file:
        data = file.read()
    found = {}
    at = 0
    while at + 4 <= len(data) and (end := at + 4 + struct.unpack_from(">I", data, at)[0] - LAST_FRAGMENT) <= len(data):
        ledger = Ledger(data[at:end])
        found[ledger.number] = ledger
        at = end
    return found


def replace(path: str, text: object) -> None:
    """Replace a file in one step."""
    with open(f"{path}.new", "w") as file:
        file.write(str(text))
    os.replace(f"{path}.new", path)


class Folder:
    """A network and the orders of a test. README.md lists the files."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._version = (0, 0)
        self._ledgers: dict[int, Ledger] = {}

    def number(self, name: str, default: float = 0) -> float:
        """Give the number in a file."""
        try:
            with open(f"{self.path}/{name}") as file:
                return float(file.read())
        except (OSError, ValueError):
            return default

    def ledgers(self) -> dict[int, Ledger]:
        """Give the history, also beyond the tip."""
        status = os.stat(f"{self.path}/meta")
        if self._version != (status.st_mtime_ns, status.st_size):
            self._version = (status.st_mtime_ns, status.st_size)
            self._ledgers = ledgers_of(f"{self.path}/meta")
        return self._ledgers

    def tip(self) -> int:
        """Give the latest closed ledger."""
        return int(self.number("tip") or max(self.ledgers(), default=1))

    def after(self, number: int) -> Ledger | None:
        """Give the next ledger, if it is closed."""
        return self.ledgers().get(number + 1) if number < self.tip() else None

    def apply(self, ledger: Ledger, descriptor: int) -> None:
        """Write a ledger's meta. The commit follows."""
        replace(f"{self.path}/applying", ledger.number)
        time.sleep(self.number("apply"))
        ledger.write(descriptor)
        if self.number("crash") == ledger.number:
            os.remove(f"{self.path}/crash")
            os.abort()

    def show_commit(self, ledger: Ledger) -> None:
        """Let the test see a commit."""
        replace(f"{self.path}/lcl", ledger.number)
        os.remove(f"{self.path}/applying")
