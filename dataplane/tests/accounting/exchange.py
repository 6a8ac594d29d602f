"""The sender. It remembers each message, and the causes for which a store may lack it."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import Flag, auto
from random import Random

from blocks import decompressed
from wire import Header, Protocol

SIDES = "AB"
# The first configuration has three channels. An event can add the fourth.
FIRST_CHANNELS = (0, 1, 2)
CHANNELS = (*FIRST_CHANNELS, 3)
# Each message has its index in this form, so that a search finds it in any file.
LABEL = re.compile(rb"<message (\d{6})>")


class Cause(Flag):
    """Why a store lacks a message. The names are those of `store coverage`."""

    NONE = 0
    LOST_ON_ALL_SIDES = auto()
    NOT_RUNNING = auto()
    SILENT = auto()
    PRUNED = auto()
    LOST_ON_THIS_HOST = auto()
    DAMAGED = auto()
    IMPORT_NOT_ENDED = auto()
    LATE_START = auto()
    END_MISSING = auto()
    NOT_PROVED = auto()


# A gap record stands for one of these causes.
GAP = Cause.LOST_ON_ALL_SIDES | Cause.NOT_RUNNING
# These say only that packets did not arrive, or may not have arrived.
UNSEEN = Cause.LATE_START | Cause.END_MISSING | Cause.NOT_PROVED
# The store itself is at fault.
DAMAGE = Cause.LOST_ON_THIS_HOST | Cause.DAMAGED | Cause.IMPORT_NOT_ENDED
# These causes make an answer partial. Retention does so only if the question names a time.
INCOMPLETE = DAMAGE | GAP | Cause.LATE_START | Cause.END_MISSING


def group(channel: int, side: str) -> str:
    """Give the address and the port of a channel on one side."""
    return f"239.9.{SIDES.index(side) + 1}.{channel + 1}:{30001 + channel}"


CHANNEL_OF_GROUP = {group(channel, side): channel for channel in CHANNELS for side in SIDES}


@dataclass(eq=False)
class Run:
    """One numbering of a channel."""

    channel: int
    index: int
    next: int


@dataclass(eq=False)
class Packet:
    """A datagram, which is the same on both sides."""

    run: Run
    time_ns: int
    payload: bytes
    messages: list["Message"] = field(default_factory=list)
    # It has arrived after a later packet of its channel.
    is_late: bool = False


@dataclass(eq=False)
class Message:
    """A sent message. Without an excuse it must come back."""

    packet: Packet
    sequence: int
    body: bytes
    excuse: Cause = Cause.NONE
    # The excuses that a repair has taken.
    repaired: Cause = Cause.NONE

    def __str__(self) -> str:
        return f"channel {self.packet.run.channel} run {self.packet.run.index} number {self.sequence}"


def excuse(packets: Iterable[Packet], cause: Cause) -> None:
    """Allow the store to lack these packets, if it reports this cause."""
    for packet in packets:
        for message in packet.messages:
            message.excuse |= cause


class Exchange:
    """The channels of one feed, and all that they sent to one store."""

    def __init__(self, protocol: Protocol, random: Random, sides: str = SIDES) -> None:
        self.protocol = protocol
        self.random = random
        self.runs = [Run(channel, 0, random.choice((1, 1, 500, 70_000))) for channel in CHANNELS]
        # If a new store has one side of MoldUDP64, groups with the same session count as copies of one channel.
        self.shares_session = random.random() < 0.5 and sides == SIDES
        self.clock_error_ns = 0
        self.messages: list[Message] = []
        # Readers may report these causes although no message is missing: a deleted segment can have only marks.
        self.harm = Cause.NONE
        # The causes that only the contents of the segments show, and not their names, sizes and dates.
        self.hidden = Cause.NONE
        # The packets of each channel since a capture last had it in its configuration.
        self.unwatched: dict[int, list[Packet]] = {}
        # At these times no packet was on its way.
        self.rests_ns: list[int] = []

    def continued(self) -> "Exchange":
        """Give the same sender for another store."""
        other = Exchange(self.protocol, self.random)
        # A file joins two groups of one session if the numbers of one end where those of the other begin.
        # So a channel that has not begun stays far from the others.
        used = {message.packet.run.channel for message in self.messages}
        other.runs = [run if run.channel in used else Run(run.channel, run.index, 30_000) for run in self.runs]
        other.shares_session = self.shares_session
        other.clock_error_ns = self.clock_error_ns
        return other

    def packet(self, channel: int, time_ns: int, *, large: bool = False) -> Packet:
        """Make the next packet of a channel."""
        run, random, protocol = self.runs[channel], self.random, self.protocol
        sizes = [1300] if large else [random.randrange(24) for _ in range(random.randint(1, 3))]
        texts = [b"<message %06d>" % at + random.randbytes(size) for at, size in enumerate(sizes, len(self.messages))]
        bodies = [protocol.message(text) for text in texts]
        header = self._header(run, time_ns, random.choice((589, 589, 1176)))
        packet = Packet(run, time_ns, protocol.payload(header, bodies))
        for at, body in enumerate(bodies):
            packet.messages.append(Message(packet, run.next + at * protocol.numbers_messages, body))
        run.next = packet.messages[-1].sequence + 1
        self.messages += packet.messages
        return packet

    def _header(self, run: Run, time_ns: int, product: int = 0) -> Header:
        return Header(
            session=run.index * 10 + (0 if self.shares_session else run.channel),
            sequence=run.next,
            send_ns=time_ns + self.clock_error_ns,
            restarted=run.index > 0 and run.next == 1,
            product=product,
        )

    def controls(self, channels: Iterable[int], time_ns: int, *, ends: bool = False) -> list[Packet]:
        """Make a heartbeat or an end mark for each channel, if the protocol has such packets without messages."""
        make = self.protocol.end if ends else self.protocol.heartbeat
        runs = (self.runs[channel] for channel in sorted(channels))
        return [Packet(run, time_ns, payload) for run in runs if (payload := make(self._header(run, time_ns)))]

    def restart(self, channel: int) -> None:
        """Begin the numbering of a channel again."""
        self.runs[channel] = Run(channel, self.runs[channel].index + 1, 1)

    def found_in(self, data: bytes) -> list[Message]:
        """Give the messages whose labels are in the bytes of this segment."""
        return [self.messages[int(index)] for index in LABEL.findall(decompressed(data))]

    def lose_segment(self, data: bytes, cause: Cause) -> None:
        """Excuse the messages of a segment. The proof of earlier losses can go with it."""
        self.harm |= cause
        lost_earlier = [message for message in self.messages if message.excuse & ~Cause.PRUNED]
        for message in self.found_in(data) + lost_earlier:
            message.excuse |= cause

    def restore_segments(self) -> None:
        """Undo `lose_segment`, for a copy that got each segment before its loss."""
        self.harm &= ~(Cause.DAMAGED | Cause.PRUNED)
        self.hidden = Cause.NONE
        for message in self.messages:
            message.excuse &= ~(Cause.DAMAGED | Cause.PRUNED)
