"""The producers of a ring. Each remembers what it has put into each of its rings, by docs/formats/ring.md."""

import fcntl
import mmap
import os
import signal
import struct
from contextlib import suppress
from dataclasses import replace
from itertools import cycle
from pathlib import Path
from random import Random
from typing import NamedTuple

from capture import Capture, Settings
from exchange import LABEL, Exchange, Packet, group
from lan import SOURCE, Lan, Service
from sandbox import wait
from wire import PROTOCOLS, frame

MAGIC, VERSION, HEADER_BYTES, SLOT_BYTES = 0x52494E4746495245, 2, 128, 64
# Indexes of 64-bit words in the header, and in the header of the arena.
CAPACITY, HEAD, ARENA_OFFSET, ARENA_SIZE, SLOTS_OFFSET, INCARNATION, RESERVED = 2, 4, 10, 11, 13, 14, 2
LATEST_WINS, ONE_PRODUCER, HAS_ARENA = 0x1, 0x10, 0x100
BEING_WRITTEN = (1 << 64) - 1
KIND_OF_MESSAGE = 1
FIXED_BYTES, META_BYTES, BLOB_BYTES_MAX = 56, 40, 2500
# The least that a feed takes. It holds about 600 blobs of a user's ring, so it wraps before 1,024 slots do.
ARENA_BYTES = 128 << 10
# Records that are written at once. The capture's queue and the smallest ring hold them.
BATCH_RECORDS = 64
CHANNELS = (0, 1)


def incarnation_of(path: Path) -> int:
    """Give the incarnation of the ring at a path, or 0 if no ring is ready there."""
    with suppress(FileNotFoundError, struct.error), path.open("rb") as file:
        words = struct.unpack("<16Q", file.read(HEADER_BYTES))
        return int(words[INCARNATION]) if words[0] == MAGIC else 0
    return 0


class Place(NamedTuple):
    """The index of a ring among all rings of its source, and a sequence number of that ring."""

    ring: int
    sequence: int


class Source(Service):
    """Each start makes a new ring. Each record has a label with its index among all that were sent."""

    def __init__(self, path: Path, capacity: int) -> None:
        super().__init__()
        self.path = path
        # Of the next ring.
        self.capacity = capacity
        self.sent: list[bytes] = []
        # By index, in the order of the rings. A message that came while the capture was down has no place.
        self.places: dict[int, Place] = {}
        # For each ring. The lengths count a feed's events too.
        self.incarnations: list[int] = []
        self.lengths: list[int] = []

    def send(self, count: int) -> None:
        """Send records. If the producer runs, they are in its ring afterwards."""
        for done in range(0, count, BATCH_RECORDS):
            self._send_batch(min(BATCH_RECORDS, count - done))

    def _send_batch(self, count: int) -> None:
        raise NotImplementedError

    def last(self) -> int:
        """Give the index of the newest record of any ring."""
        return next(reversed(self.places))


class UserRing(Source):
    """A user's producer. It sends no heartbeats and wakes no reader, as the format allows."""

    def __init__(self, path: Path, capacity: int, random: Random, *, has_blobs: bool) -> None:
        super().__init__(path, capacity)
        self._random = random
        self._has_blobs = has_blobs
        self._is_open = False
        self.start()

    def start(self) -> None:
        """Make a new ring."""
        self._arena = HEADER_BYTES + self.capacity * SLOT_BYTES
        self.path.unlink(missing_ok=True)
        with self.path.open("x+b") as file:
            # The mapping keeps the lock.
            fcntl.flock(file, fcntl.LOCK_EX)
            file.truncate(self._arena + (SLOT_BYTES + ARENA_BYTES if self._has_blobs else 0))
            self._file = mmap.mmap(file.fileno(), 0)
        self._words = memoryview(self._file).cast("Q")

        flags = LATEST_WINS | ONE_PRODUCER | (HAS_ARENA if self._has_blobs else 0)
        struct.pack_into("<2I2Q16xI", self._file, 8, VERSION, SLOT_BYTES, self.capacity, self.capacity - 1, flags)
        self._words[SLOTS_OFFSET] = HEADER_BYTES
        self._words[INCARNATION] = int.from_bytes(os.urandom(7), "little") + 1
        if self._has_blobs:
            self._words[ARENA_OFFSET], self._words[ARENA_SIZE] = self._arena, ARENA_BYTES
            struct.pack_into("<2Q", self._file, self._arena, ARENA_BYTES, ARENA_BYTES - 1)
        self._words[0] = MAGIC

        self.incarnations.append(self._words[INCARNATION])
        self.lengths.append(0)
        self._is_open = True

    def stop(self, how: signal.Signals) -> None:
        """Free the lock. A crash leaves the file."""
        if how is not signal.SIGKILL:
            self.path.unlink()
        self.close()

    def close(self) -> None:
        """Unmap the ring."""
        self._words.release()
        self._file.close()
        self._is_open = False

    def _send_batch(self, count: int) -> None:
        for _ in range(count if self._is_open else 0):
            record = b"<message %06d>" % len(self.sent)
            record += self._random.randbytes((META_BYTES if self._has_blobs else FIXED_BYTES) - len(record))
            payload = record
            if self._has_blobs:
                blob = self._random.randbytes(
                    self._random.randint(1, self._random.choice([200] * 15 + [BLOB_BYTES_MAX]))
                )
                payload += struct.pack("<QII", self._put_blob(blob), len(blob), 0)
                record += blob

            sequence = self._words[HEAD] + 1
            slot = HEADER_BYTES + sequence % self._words[CAPACITY] * SLOT_BYTES
            self._words[slot // 8] = BEING_WRITTEN
            self._file[slot + 8 : slot + SLOT_BYTES] = payload
            self._words[slot // 8] = sequence
            self._words[HEAD] = sequence

            self.places[len(self.sent)] = Place(len(self.lengths) - 1, sequence)
            self.lengths[-1] = sequence
            self.sent.append(record)

    def _put_blob(self, blob: bytes) -> int:
        """Write a blob, and give its offset."""
        reserved = self._arena // 8 + RESERVED
        offset = self._words[reserved]
        room = ARENA_BYTES - offset % ARENA_BYTES
        if len(blob) > room:
            offset += room
        self._words[reserved] = offset + len(blob) + -len(blob) % SLOT_BYTES

        begin = self._arena + SLOT_BYTES + offset % ARENA_BYTES
        self._file[begin : begin + len(blob)] = blob
        return offset


class LiveFeed(Source):
    """An exchange, and a capture that publishes its messages. `server` is a section of the configuration."""

    def __init__(self, lan: Lan, capacity: int, random: Random, server: str) -> None:
        super().__init__(lan.ring(SOURCE), capacity)
        self.exchange = Exchange(PROTOCOLS["moldudp64"], random, sides="A")
        # A store would lack the start of a session with a higher number.
        for run in self.exchange.runs:
            run.next = 1
        self._channels = cycle(CHANNELS)
        self.is_trading = True
        self._lan = lan
        self._settings = Settings(
            "moldudp64", cores=1, rotates=False, uploads=False, channels=CHANNELS, sides="A", server=server
        )
        self.start()

    def start(self) -> None:
        """Start the capture, and map its ring."""
        keys = {"publish": str(self.path), "publish_capacity": self.capacity, "publish_arena": f"{ARENA_BYTES}B"}
        self._capture = Capture(self._lan, replace(self._settings, publish=tuple(keys.items())))
        self.process = self._capture.process

        with self.path.open("rb") as file:
            self._file = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
        self._words = memoryview(self._file).cast("Q")
        self.incarnations.append(self._words[INCARNATION])
        self.lengths.append(0)

    def stop(self, how: signal.Signals) -> None:
        """End the capture, and note the last records of its ring."""
        self._capture.end(how, (0,) if how is signal.SIGTERM else (-how,))
        self.process = None
        self._note_places()
        self._words.release()
        self._file.close()

    def end_session(self) -> None:
        """Send the end marks. The next messages have another session, and begin at the number 1."""
        self._deliver(self.exchange.controls(CHANNELS, self._lan.clock.now_ns(), ends=True))
        for channel in CHANNELS:
            self.exchange.restart(channel)

    def _deliver(self, packets: list[Packet]) -> None:
        for packet in packets:
            self._lan.send("A", frame(group(packet.run.channel, "A"), packet.payload))

    def _send_batch(self, count: int) -> None:
        """Send at least `count` messages. A frozen capture gets none, because its queue would overflow."""
        if self.is_frozen or not self.is_trading:
            return
        first, packets = len(self.sent), list[Packet]()
        while len(self.sent) < first + count:
            packets.append(self.exchange.packet(next(self._channels), self._lan.clock.now_ns()))
            self.sent += (message.body for message in packets[-1].messages)
        self._deliver(packets)

        def is_published() -> bool:
            if self._capture.process.poll() is not None:
                raise self._lan.ended(self._capture.process)
            self._note_places()
            return all(index in self.places for index in range(first, len(self.sent)))

        if self.process:
            wait("the capture has published all", is_published, 0.003)

    def _note_places(self) -> None:
        """Read the new records of the ring. None is overwritten, because each batch waits for this."""
        words = self._words
        while self.lengths[-1] < words[HEAD]:
            self.lengths[-1] += 1
            slot = words[SLOTS_OFFSET] + self.lengths[-1] % words[CAPACITY] * SLOT_BYTES
            kind, offset, length = struct.unpack_from("<12xB35xQI", self._file, slot)
            if kind == KIND_OF_MESSAGE:
                begin = words[ARENA_OFFSET] + SLOT_BYTES + offset % words[ARENA_SIZE]
                (index,) = LABEL.findall(self._file[begin : begin + length])
                self.places[int(index)] = Place(len(self.lengths) - 1, self.lengths[-1])
