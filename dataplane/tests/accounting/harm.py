"""Damages segments as a disk does: the file keeps its size and its date."""

import os
import shlex
import struct
import subprocess
from collections.abc import Iterator
from enum import Enum, auto
from pathlib import Path
from random import Random
from typing import NamedTuple

from blocks import SECTOR_BYTES, decompressed
from exchange import LABEL
from sandbox import Sandbox

# docs/formats/tri.md: magic, kind, the bytes of the records and of the index, and the earliest and the latest time.
HEADER = struct.Struct("<8s18xB45xI4xI24xqq4x")
RECORDS = 2
BAD_SECTOR = struct.Struct("3Q")


def overwrite(path: Path, offset: int, data: bytes) -> None:
    """Replace some bytes."""
    before = path.stat()
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), data, offset)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


class Block(NamedTuple):
    """A block of records in its file."""

    path: Path
    offset: int
    records_bytes: int
    index_bytes: int
    times: range

    def flip_bit(self, share: float = 0.5) -> None:
        """Change one bit, behind this share of the records."""
        at = self.offset + HEADER.size + int(self.records_bytes * share)
        overwrite(self.path, at, bytes([self.path.read_bytes()[at] ^ 4]))

    def erase(self) -> None:
        """Make it look as if its write had never reached the disk."""
        overwrite(self.path, self.offset, bytes(HEADER.size + self.records_bytes + self.index_bytes))


def blocks_of(path: Path) -> Iterator[Block]:
    """Give the blocks of a segment."""
    data = path.read_bytes()
    for offset in range(0, len(data) - HEADER.size, SECTOR_BYTES):
        magic, kind, records_bytes, index_bytes, first_ns, last_ns = HEADER.unpack_from(data, offset)
        if (magic, kind) == (b"TRIBLOCK", RECORDS):
            yield Block(path, offset, records_bytes, index_bytes, range(first_ns, last_ns + 1))


def blocks_within(store: Path, times: range) -> list[Block]:
    """Give the blocks of all parts that reach into a time. Open segments count too."""
    paths = sorted((*store.rglob("*.tri"), *store.rglob("*.tri.partial")))
    blocks = (block for path in paths for block in blocks_of(path))
    return [block for block in blocks if block.times.start < times.stop and times.start < block.times.stop]


class Harm(Enum):
    """What can happen to a sealed segment."""

    SECTOR = auto()
    BIT = auto()
    FIRST_BLOCK = auto()
    LAST_BLOCK = auto()
    HEADER = auto()
    FOOTER = auto()
    CUT = auto()
    EMPTIED = auto()
    DELETED = auto()

    def hit(self, path: Path, random: Random) -> None:
        """Damage a segment."""
        sectors = range(0, path.stat().st_size, SECTOR_BYTES)
        blocks = list(blocks_of(path))
        match self:
            case Harm.SECTOR:
                overwrite(path, random.choice(sectors), bytes(SECTOR_BYTES))
            case Harm.BIT:
                random.choice(blocks).flip_bit(random.random())
            case Harm.FIRST_BLOCK:
                blocks[0].erase()
            case Harm.LAST_BLOCK:
                # Behind its last messages, a capture writes blocks that have only marks.
                data = path.read_bytes()
                ends = (block.offset + HEADER.size + block.records_bytes for block in blocks)
                pieces = (data[block.offset : end + 1] for block, end in zip(blocks, ends, strict=True))
                filled = [own for own, piece in zip(blocks, pieces, strict=True) if LABEL.search(decompressed(piece))]
                filled[-1].flip_bit(0.9)
            case Harm.HEADER:
                overwrite(path, sectors[0], bytes(SECTOR_BYTES))
            case Harm.FOOTER:
                overwrite(path, sectors[-1], bytes(SECTOR_BYTES))
            case Harm.CUT:
                os.truncate(path, random.choice(sectors))
            case Harm.EMPTIED:
                os.truncate(path, 0)
            case Harm.DELETED:
                path.unlink()


class BadSector:
    """A sector that no process can read which the sandbox starts afterwards."""

    def __init__(self, sandbox: Sandbox) -> None:
        library = sandbox.folder / "bad_sector.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("bad_sector.c")], check=True)
        self._file = sandbox.folder / "bad_sector"
        self._file.write_bytes(bytes(BAD_SECTOR.size))

        script = sandbox.folder / "with_bad_sector"
        variables = f'LD_PRELOAD="$LD_PRELOAD {library}" BAD_SECTOR={self._file}'
        script.write_text(f'#!/bin/sh\n{variables} exec {shlex.quote(sandbox.program)} "$@"\n')
        script.chmod(0o700)
        sandbox.program = str(script)

    def move_to(self, path: Path, offset: int) -> None:
        """Break the sector with this byte. The one before is readable again."""
        file = path.stat()
        overwrite(self._file, 0, BAD_SECTOR.pack(file.st_dev, file.st_ino, offset - offset % SECTOR_BYTES))
