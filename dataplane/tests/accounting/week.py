"""Some trading days of one venue: each packet that it sends, and the sides on which the packet arrives."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import count, pairwise
from random import Random

from exchange import FIRST_CHANNELS, SIDES, group
from venues import BEAT, DATA, END, SECOND, START, Fields, Kind, Venue
from wire import frame, write_pcap

MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR
# 2024-03-12, a Tuesday.
TUESDAY_NS = 19_794 * DAY
# Times of the day in UTC.
OPEN = 13 * HOUR + 30 * MINUTE
NOON = 16 * HOUR
CLOSE = 20 * HOUR
# A capture begins a new file at each multiple of this time.
FILE_NS = 3 * HOUR
# Each channel sends a packet shortly before each tick, and one shortly after it. So each file has one near its edges.
TICKS = range(OPEN - 45 * MINUTE, CLOSE + HOUR, 15 * MINUTE)
NEAR_NS = 300_000_000
CHANNEL_NS = 1_000_000
SIDE_NS = 20_000


def clock(ns: int) -> str:
    """Give the time of the day in UTC, as a configuration has it."""
    return f"{ns % DAY // HOUR:02}:{ns % HOUR // MINUTE:02}"


def weekday(ns: int) -> str:
    """Give the day of the week in UTC, as a configuration has it."""
    # 1970-01-01 was a Thursday.
    return ("Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed")[ns // DAY % 7]


@dataclass(eq=False)
class Sent:
    """A packet of the venue."""

    fields: Fields
    day: int
    # The time of the day. A live day is sent faster than this.
    planned_ns: int
    numbers: range
    sides: str = SIDES

    @property
    def ns(self) -> int:
        """The time at which it was sent."""
        return self.fields.ns

    @property
    def channel(self) -> int:
        """The index of its groups."""
        return self.fields.unit - 1

    def __str__(self) -> str:
        return f"channel {self.channel} day {self.day} {self.fields.kind.name} {self.numbers.start} at {self.ns}"


class Week:
    """The packets of consecutive days. At first, each arrives on both sides."""

    def __init__(self, venue: Venue, random: Random, days: int) -> None:
        self.venue = venue
        self.dates = [range(ns, ns + DAY) for ns in range(TUESDAY_NS, TUESDAY_NS + days * DAY, DAY)]
        self.hours = [range(date.start + OPEN, date.start + CLOSE) for date in self.dates]
        # The day that a running capture gets, and the times of that day at which no packet was on its way.
        self.live_day: int | None = None
        self.rests_ns: list[int] = []
        # The trading hours that the capture of the live day has stored. They hold for the imported days too.
        self.stored_hours: list[range] | None = None
        # After all questions, a file with each packet repairs the store.
        self.has_late_file = False
        self._random = random
        self._labels = count()
        spells = [range(days)] if venue.continues else [range(day, day + 1) for day in range(days)]
        # The packets of each numbering of each channel.
        self.sessions = [self._session(channel, spell) for channel in FIRST_CHANNELS for spell in spells]
        self.packets = sorted((packet for session in self.sessions for packet in session), key=lambda packet: packet.ns)

    def _kinds(self) -> list[Kind]:
        """Plan a day of a channel. It can be so quiet at the open or the close that only heartbeats prove these."""
        controls = self.venue.controls
        idle = BEAT if BEAT in controls else DATA
        opening = [START if START in controls else idle, *[idle] * self._random.choice((0, 2, 9)), DATA, DATA]
        closing = [DATA, *[idle] * self._random.choice((0, 2, 9))]
        if END in controls:
            closing += END, BEAT if controls[END] else END
        middle = self._random.choices((DATA, DATA, DATA, idle), k=2 * len(TICKS) - len(opening) - len(closing))
        return opening + middle + closing

    def _session(self, channel: int, days: range) -> list[Sent]:
        venue = self.venue
        number = self._random.randrange(9_000_000) if venue.continues else venue.first
        times = [tick + near + channel * CHANNEL_NS for tick in TICKS for near in (-NEAR_NS, NEAR_NS)]
        offset = 0
        packets = []
        for day in days:
            for kind, ns in zip(self._kinds(), times, strict=True):
                messages = self._random.randint(1, 3) if kind is DATA else 0
                texts = [b"<message %06d>" % next(self._labels) for _ in range(messages)]
                used = venue.controls.get(kind, 1 if venue.numbers_packets else messages)
                fields = Fields(kind, channel + 1, days.start + 1, number, texts, self.dates[day].start + ns, offset)
                packets.append(Sent(fields, day, ns, range(number, number + used)))
                number += used
                offset += 12 if kind is END else sum(2 + len(text) for text in texts)
        return packets

    def lose(self, is_lost: Callable[[Sent], bool], sides: str = SIDES) -> None:
        """Let these packets not arrive on these sides."""
        for packet in filter(is_lost, self.packets):
            packet.sides = "".join(side for side in packet.sides if side not in sides)

    def is_closed(self, ns: int) -> bool:
        """Tell whether the stored hours excuse a silence at this time."""
        return self.stored_hours is not None and all(ns not in session for session in self.stored_hours)

    def frames(self, packet: Sent) -> dict[str, bytes]:
        """Give the frame of each side that has this packet."""
        payload = self.venue.payload(packet.fields)
        return {side: frame(group(packet.channel, side), payload) for side in packet.sides}

    def pcap(self, packets: Iterable[Sent]) -> bytes:
        """Make a capture file with both sides."""
        return write_pcap(
            (packet.ns + SIDES.index(side) * SIDE_NS, data)
            for packet in packets
            for side, data in self.frames(packet).items()
        )

    def restarts(self, sides: str = SIDES) -> list[tuple[list[Sent], list[Sent]]]:
        """Give the arrived packets of each two consecutive sessions that only their numbers can tell apart."""
        arrived = ([packet for packet in session if set(packet.sides) & set(sides)] for session in self.sessions)
        pairs = [] if self.venue.names_sessions else pairwise(filter(None, arrived))
        return [(old, new) for old, new in pairs if old[0].channel == new[0].channel]

    def break_seams(self) -> None:
        """Lengthen each outage from a number of one day to the same number of another. No number could show it."""
        for old, new in self.restarts():
            for packet in new if any(packet.fields.texts for packet in old) else ():
                if packet.numbers.start != old[-1].numbers.stop:
                    break
                packet.sides = ""

    def is_plain(self) -> bool:
        """Tell whether each side shows each restart. Otherwise nobody can know how many messages are missing."""
        return all(
            new[0].numbers.start == self.venue.first and old[-1].numbers.stop > 8 and new[-1].numbers.stop > 8
            for side in SIDES
            for old, new in self.restarts(side)
        )
