"""The packets that a feed sends on its schedule."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count

from exchange import SIDES, group
from schedules import FRIDAY, MONDAY, TUESDAY, WEDNESDAY, Schedule
from venues import BEAT, DATA, END, SECOND, START, Fields, Kind
from week import CHANNEL_NS, MINUTE, SIDE_NS
from wire import frame, write_pcap

# The packets between a day's first and last ones come at 20 and 50 minutes past the hour, or more often.
STEP_NS = 30 * MINUTE
PHASE_NS = 20 * MINUTE
# Each packet comes so long after a full minute. No packet then lies exactly on a close, or on the edge of a day.
DELAY_NS = 5 * SECOND
# The evenings with test data, each with the first number of that data. Only the number 0 is a start message.
TESTS = {FRIDAY: 0, MONDAY: 0, TUESDAY: 0, WEDNESDAY: 500}


@dataclass(frozen=True, eq=False)
class Packet:
    """A datagram of the feed."""

    channel: int
    day: int
    # The full minute in which it is sent.
    minute_ns: int
    kind: Kind
    numbers: range
    labels: tuple[int, ...]
    payload: bytes
    is_test: bool
    sides: str = SIDES

    def frame(self, side: str) -> bytes:
        """Make the frame of one side."""
        return frame(group(self.channel, side), self.payload)


def capture_file(packets: Sequence[Packet]) -> bytes:
    """Make a file with both sides."""
    return write_pcap(
        (packet.minute_ns + DELAY_NS + packet.channel * CHANNEL_NS + at * SIDE_NS, packet.frame(side))
        for packet in packets
        for at, side in enumerate(SIDES)
        if side in packet.sides
    )


class Sender:
    """Numbers the packets of one channel."""

    def __init__(self, schedule: Schedule, channel: int, step_ns: int, labels: Iterator[int]) -> None:
        self.packets: list[Packet] = []
        self._schedule = schedule
        self._venue = schedule.venue
        self._channel = channel
        self._step_ns = step_ns
        self._labels = labels
        self._day = 0
        self._session = 0
        self._restarts = 0
        self._number = 0
        self._offset = 0
        self._is_test = False

    def send_day(self, day: int, quiet_ns: int, extra_ns: Sequence[int] = (), restart_ns: int | None = None) -> None:
        """Send a trading day. The channel has only heartbeats for `quiet_ns` before the close.

        Each time in `extra_ns` adds a packet, and the numbers restart at `restart_ns`. Times of other days do nothing.
        """
        times = self._schedule.times(day)
        opening = START if START in self._venue.controls else DATA
        self._day = day
        self._restarts = 0
        self._is_test = False

        # CME begins its numbers once in a week.
        if not self._venue.continues or day % 7 == MONDAY or not self.packets or restart_ns == times.first_ns:
            self._begin(self._venue.first)
            self._announce(times.first_ns - MINUTE)
        self._send(times.first_ns, opening)

        added = (ns for ns in (*extra_ns, restart_ns) if ns and times.first_ns < ns < times.last_ns - MINUTE)
        for ns in sorted((*self._steps(times.first_ns, times.last_ns - MINUTE), *added)):
            if ns == restart_ns:
                self._restarts += 1
                self._begin(self._venue.first)
                self._send(ns, opening)
            is_busy = ns < times.close_ns - quiet_ns or self._schedule.has_evening_data
            self._send(ns, DATA if is_busy else BEAT)

        has_end_mark = END in self._venue.controls and (not self._venue.continues or day % 7 == FRIDAY)
        self._send(times.last_ns - MINUTE, BEAT)
        self._send(times.last_ns, END if has_end_mark else BEAT)
        if has_end_mark:
            self._linger(times.last_ns + MINUTE)
        if self._schedule.has_evening_data and day in TESTS:
            self._send_test(TESTS[day])

    def _announce(self, ns: int) -> None:
        """Send the heartbeat with which a feed waits for its first message. That of Cboe has no number."""
        if self._venue.name == "cboe-pitch":
            self._send(ns, BEAT, number=0)
        elif self._venue.names_sessions or self._venue.name == "nyse-pillar":
            self._send(ns, BEAT)

    def _linger(self, ns: int) -> None:
        """Send a packet after the end mark."""
        if self._venue.name == "cboe-pitch":
            self._send(ns, BEAT, number=0)
        elif not self._venue.controls[END]:
            self._send(ns, END)

    def _send_test(self, first: int) -> None:
        """Send a run without an end mark, wholly in closed time."""
        begin_ns = self._schedule.at(self._day, "18:35")
        self._is_test = True
        self._begin(first)
        self._send(begin_ns, START if first == self._venue.first else DATA)
        for ns in self._steps(begin_ns, self._schedule.at(self._day, "22:00")):
            self._send(ns, DATA)

    def _begin(self, number: int) -> None:
        self._session += 1
        self._number = number
        self._offset = 0

    def _steps(self, after_ns: int, before_ns: int) -> range:
        return range(after_ns + self._step_ns - (after_ns - PHASE_NS) % self._step_ns, before_ns, self._step_ns)

    def _send(self, ns: int, kind: Kind, number: int | None = None) -> None:
        if kind is BEAT and BEAT not in self._venue.controls:
            kind = DATA
        # The counts differ between the days and the channels, so equal numbers do not hide a mix-up.
        messages = 1 + (len(self.packets) + self._day + self._channel) % 3 if kind is DATA else 0
        labels = tuple(next(self._labels) for _ in range(messages))
        texts = [b"<message %06d>" % label for label in labels]
        first = self._number if number is None else number
        # MIAX has the same session number each morning.
        session = 1 + self._restarts if self._venue.name == "miax-mach" else self._session
        fields = Fields(kind, self._channel + 1, session, first, texts, ns + DELAY_NS, self._offset, self._restarts)
        used = self._venue.controls.get(kind, 1 if self._venue.numbers_packets else messages)
        payload = self._venue.payload(fields)
        numbers = range(first, first + used)
        self.packets.append(Packet(self._channel, self._day, ns, kind, numbers, labels, payload, self._is_test))
        self._number += used
        self._offset += 12 if kind is END else sum(2 + len(text) for text in texts)


def traffic(schedule: Schedule, days: Sequence[int], quiet_ns: Sequence[int], step_ns: int = STEP_NS) -> list[Packet]:
    """Give all packets in the order of time. `quiet_ns` has each channel's time without data before the close."""
    labels = count()
    packets = []
    for channel, own_quiet_ns in enumerate(quiet_ns):
        sender = Sender(schedule, channel, step_ns, labels)
        for day in days:
            sender.send_day(day, own_quiet_ns)
        packets += sender.packets
    return sorted(packets, key=lambda packet: packet.minute_ns)
