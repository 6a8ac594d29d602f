#!/usr/bin/env python3
"""Writes framed ledgers to descriptor 3 as a node does, until the reader closes it. ledger.py uses it.

Arguments: a file of ledger bodies, the bytes of each, the window in seconds, the interval in seconds.
The file "writes" gets the ms that each ledger took.
"""

import contextlib
import itertools
import os
import struct
import sys
import time
from pathlib import Path
from typing import TextIO

PIECE_BYTES = 256 * 1024
LAST_FRAGMENT = 1 << 31
# The words of a LedgerCloseMeta of version 0 that come before its sequence number.
HEADER = [0, *[7] * 27, 0, 0, *[8] * 16]
# The first ledger begins this long after ledger.py has made the file "go", when its request is over.
START_SECONDS = 0.01


def write(bodies: Path, size: int, window: float, interval: float, took: TextIO) -> None:
    """Writes the bodies in turn, each with a new header. A late piece is written at once."""
    mark = struct.pack(">I", LAST_FRAGMENT | size)
    with bodies.open("rb") as file:
        records = [memoryview(bytearray(mark) + body) for body in iter(lambda: file.read(size), b"")]
    while not Path("go").exists():
        time.sleep(START_SECONDS)
    start = time.monotonic() + START_SECONDS
    for index, record in enumerate(itertools.cycle(records)):
        struct.pack_into(f">{len(HEADER) + 1}I", record, len(mark), *HEADER, index + 1)
        time.sleep(max(0, start + index * interval - time.monotonic()))
        # The window begins now, so that a late wake-up does not shorten it.
        begin = time.monotonic()
        for at in range(0, len(record), PIECE_BYTES):
            if (left := begin + window * at / len(record) - time.monotonic()) > 0:
                time.sleep(left)
            piece = record[at : at + PIECE_BYTES]
            while piece:
                piece = piece[os.write(3, piece) :]
        took.write(f"{(time.monotonic() - begin) * 1e3}\n")


if __name__ == "__main__":
    Path("writer.pid").write_text(str(os.getpid()))
    with contextlib.suppress(BrokenPipeError), Path("writes").open("w", buffering=1) as writes:
        write(Path(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]), float(sys.argv[4]), writes)
