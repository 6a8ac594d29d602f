"""Decompresses the blocks of a segment, as docs/formats/tri.md describes them."""

import struct
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress

import pyarrow as pa  # type: ignore[import-untyped]

SECTOR_BYTES = 4096
# Magic, codec, and the stored and the uncompressed bytes of the records.
HEADER = struct.Struct("<8s19xB44xII48x")
ZSTD = 1
# The mark of records in columns, and the bytes of the heads, times, lengths and tables.
COLUMNS = struct.Struct("<4s4I")
WIDTH_MAX, ROWS_MIN = 256, 32


def _numbers(leb128: bytes) -> Iterator[int]:
    number = shift = 0
    for byte in leb128:
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            yield number
            number = shift = 0


def _pieces(stored: bytes) -> Iterator[bytes]:
    """Give the bodies and packet headers of a block in columns, in their order."""
    _, *sizes = COLUMNS.unpack_from(stored)
    sections: bytes = pa.decompress(stored[COLUMNS.size :], sum(sizes), "zstd", asbytes=True)
    tables_at = sum(sizes[:3])
    lengths = list(_numbers(sections[sum(sizes[:2]) : tables_at]))

    # The long pieces come first, and then a table for each length.
    rows: dict[int, Iterator[bytes]] = {}
    at = tables_at + sum(length for length in lengths if length > WIDTH_MAX)
    for width, count in sorted(Counter(length for length in lengths if length <= WIDTH_MAX).items()):
        table = sections[at : at + width * count]
        at += len(table)
        rows[width] = iter(
            [table[row::count] if count >= ROWS_MIN else table[row * width :][:width] for row in range(count)]
        )

    at = tables_at
    for length in lengths:
        if length > WIDTH_MAX:
            yield sections[at : at + length]
            at += length
        else:
            yield next(rows[length])


def _unpacked(stored: bytes, plain_bytes: int) -> bytes:
    if stored.startswith(b"COLS"):
        return b"\0".join(_pieces(stored))
    return bytes(pa.decompress(stored, plain_bytes, "zstd", asbytes=True))


def decompressed(segment: bytes) -> bytes:
    """Give the segment with plain messages in each compressed block. A block that a kill has cut is left out."""
    pieces = []
    done = 0
    for at in range(0, len(segment) - HEADER.size, SECTOR_BYTES):
        magic, codec, stored_bytes, plain_bytes = HEADER.unpack_from(segment, at)
        if magic == b"TRIBLOCK" and codec == ZSTD:
            begin = at + HEADER.size
            pieces.append(segment[done:begin])
            done = begin + stored_bytes
            with suppress(OSError):
                pieces.append(_unpacked(segment[begin:done], plain_bytes))
    return b"".join([*pieces, segment[done:]])
