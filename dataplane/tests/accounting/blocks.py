"""Decompresses the blocks of a segment, as docs/formats/tri.md describes them."""

import struct
from contextlib import suppress

import pyarrow as pa  # type: ignore[import-untyped]

SECTOR_BYTES = 4096
# Magic, codec, and the stored and the uncompressed bytes of the records.
HEADER = struct.Struct("<8s19xB44xII48x")
ZSTD = 1


def decompressed(segment: bytes) -> bytes:
    """Give the segment with plain records in place of each zstd frame. A frame that a kill has cut is left out."""
    pieces = []
    done = 0
    for at in range(0, len(segment) - HEADER.size, SECTOR_BYTES):
        magic, codec, stored_bytes, plain_bytes = HEADER.unpack_from(segment, at)
        if magic == b"TRIBLOCK" and codec == ZSTD:
            begin = at + HEADER.size
            pieces.append(segment[done:begin])
            done = begin + stored_bytes
            with suppress(OSError):
                pieces.append(pa.decompress(segment[begin:done], plain_bytes, "zstd", asbytes=True))
    return b"".join([*pieces, segment[done:]])
