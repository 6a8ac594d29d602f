"""The stand-in card of card.c, its frames, and the digest that compares a program's files with them."""

import contextlib
import ctypes
import functools
import mmap
import os
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path

from . import capture
from .traffic import RECORD_HEAD, Lap
from .wire import PCAP_HEADER_BYTES, SENDER_CPU, Ports, Wire, build, call, pointer

# As the port of a side: it sends nothing. As a side: both of them.
SILENT = 2
BOTH_SIDES = 2
CONTROL = capture.FOLDER / "card"
# `enum protocol` of digest.c.
DIGEST_PROTOCOLS = ("iex-tp", "moldudp64", "opra", "cboe-pitch", "miax-mach")


def words(*names: str) -> tuple[tuple[str, type[ctypes.c_uint64]], ...]:
    """Return the fields of a C struct that has only numbers of 64 bits."""
    return tuple((name, ctypes.c_uint64) for name in names)


class Request(ctypes.Structure):
    """`struct request` of card.c."""

    _fields_ = words("offset", "end", "rate", "port_of_a", "port_of_b", "writes_metadata", "cpu", "core_thread")


class Reply(ctypes.Structure):
    """`struct reply` of card.c."""

    _fields_ = words("delivered", "dropped", "elapsed_ns", "cpu_ns", "backlog_ns")


class Digest(ctypes.Structure):
    """`struct digest` of digest.c."""

    _fields_ = words("protocol", "messages", "sum_of_hashes")


@functools.cache
def digests() -> ctypes.CDLL:
    """Load digest.c."""
    return ctypes.CDLL(str(build("digest", "-shared", "-fPIC")))


def digest_of(path: Path, protocol: int) -> Digest:
    """Return the digest of a pcap or pcapng file."""
    digest = Digest(protocol)
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0, mmap.MAP_SHARED | mmap.MAP_POPULATE) as data:
        if path.suffix == ".pcapng":
            call(digests(), "add_pcapng", ctypes.byref(digest), pointer(data), len(data))
        else:
            records = pointer(data, PCAP_HEADER_BYTES)
            call(digests(), "add_records", ctypes.byref(digest), records, len(data) - PCAP_HEADER_BYTES, BOTH_SIDES)
    return digest


class Frames:
    """Some laps of a feed, in a file in memory that a card can map."""

    def __init__(self, wire: Wire, lap: Lap, laps: int) -> None:
        self.lap_packets = len(lap.packets.payloads)
        self.lap_frames = lap.frames
        self.lap_bytes = len(lap.records)
        self.protocol = DIGEST_PROTOCOLS.index(lap.feed.protocol)
        self.lap_messages = lap.packets.messages
        self.frame_bytes = self.lap_bytes / lap.frames - RECORD_HEAD.size

        descriptor = os.memfd_create("frames")
        os.ftruncate(descriptor, laps * self.lap_bytes)
        self.path = f"/proc/{os.getpid()}/fd/{descriptor}"
        self.records = mmap.mmap(descriptor, 0, mmap.MAP_SHARED | mmap.MAP_POPULATE)
        wire.repeat(lap, laps, self.records)

    def add_to(self, digest: Digest, laps: range, side: int) -> None:
        """Add the packets of a side in these laps to a digest."""
        first = pointer(self.records, laps.start * self.lap_bytes)
        call(digests(), "add_records", ctypes.byref(digest), first, len(laps) * self.lap_bytes, side)


class Card:
    """The card inside a running program."""

    def __init__(self, process: capture.Process, control: socket.socket, frames: Frames, is_sluice: bool) -> None:
        self.process = process
        self.control = control
        self.frames = frames
        self.is_sluice = is_sluice
        # The folder of the program's files, if the time until they are on a disk counts.
        self.folder_on_disk: Path | None = None
        self.core_thread = process.core_thread() if is_sluice else process.child.pid

    def receive(self, laps: range, ports: Ports, rate: float) -> Reply:
        """Give these laps to the program, `rate` frames in a second or in backlogs."""
        span = (lap * self.frames.lap_bytes for lap in (laps.start, laps.stop))
        try:
            self.control.send(Request(*span, round(rate), *ports, self.is_sluice, SENDER_CPU, self.core_thread))
            return Reply.from_buffer_copy(self.control.recv(ctypes.sizeof(Reply)))
        except (OSError, ValueError) as error:
            raise self.process.failure("has ended, or takes no frames") from error


@contextlib.contextmanager
def started(command: Sequence[str | Path], frames: Frames, is_sluice: bool) -> Iterator[Card]:
    """Start a program with a card."""
    # Without the flag for this CPU, the compiler would claim a line only for reading.
    library = build("card", "-shared", "-fPIC", "-pthread", "-march=native")
    variables = {"LD_PRELOAD": str(library), "CARD_RECORDS": frames.path, "CARD_CONTROL": str(CONTROL)}
    ready = capture.SLUICE_READY if is_sluice else "listening on"
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(str(CONTROL))
        listener.listen()
        listener.setblocking(False)
        with capture.started(command, ready, on_both_cpus=is_sluice, variables=variables) as process:
            try:
                control, _ = listener.accept()
            except BlockingIOError as error:
                raise process.failure("has not loaded the card: is it linked statically?") from error
            with control:
                control.settimeout(capture.PATIENCE_SECONDS)
                yield Card(process, control, frames, is_sluice)
