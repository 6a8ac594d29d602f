"""A network's history: ledgers whose headers form a chain of hashes, as in Stellar-ledger.x."""

import hashlib
import struct
import time
from collections.abc import Iterable, Iterator
from random import Random

FIRST = 2
PROTOCOL = 19
# From a LedgerHeader's sequence to its end: coins, fees, limits, the skip list and an empty extension.
HEADER_TAIL_BYTES = 172
LAST_FRAGMENT = 1 << 31


class Network:
    """Closes ledgers on request. Each is a LedgerCloseMeta of version 0, with random bytes for its transactions."""

    def __init__(self, random: Random, close_time: int = 1_700_000_000) -> None:
        self._random = random
        self._hash = random.randbytes(32)
        self._records: list[bytes] = []
        self.close_time = close_time
        self.is_live = False

    @property
    def tip(self) -> int:
        """The latest ledger."""
        return FIRST + len(self._records) - 1

    def close(self, count: int, size: int = 2000) -> range:
        """Close ledgers of about `size` bytes, and give their numbers."""
        numbers = range(self.tip + 1, self.tip + 1 + count)
        for number in numbers:
            self.close_time = max(self.close_time, int(time.time())) if self.is_live else self.close_time + 5
            previous = self._hash
            header = struct.pack(f">I32s32xQ72xI{HEADER_TAIL_BYTES}x", PROTOCOL, previous, self.close_time, number)
            self._hash = hashlib.sha256(header).digest()
            meta = bytes(4) + self._hash + header + bytes(4) + previous + bytes(16)
            meta += self._random.randbytes(max(0, size - len(meta)) // 4 * 4)
            self._records.append(struct.pack(">I", LAST_FRAGMENT | len(meta)) + meta)
        return numbers

    def stream(self, first: int, last: int) -> bytes:
        """Give these ledgers as a meta stream."""
        return b"".join(self._records[first - FIRST : last + 1 - FIRST])


def span(first: int, last: int) -> set[int]:
    """Give the ledgers from `first` to `last`."""
    return set(range(max(first, FIRST), last + 1))


def spans(ledgers: Iterable[int]) -> Iterator[tuple[int, int]]:
    """Give the first and the last ledger of each unbroken range."""
    every = set(ledgers)
    firsts, lasts = (sorted(number for number in every if number + step not in every) for step in (-1, 1))
    return zip(firsts, lasts, strict=True)
