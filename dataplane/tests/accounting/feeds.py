"""The feeds of the tests of the nightly job: what each sends during an incident, and what reaches each host."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import count

from hours import Hours
from incidents import CLOSE, FIRST, LAST, LAST_DATA, OPEN, Cause, Incident
from schedules import NEW_YORK, WEEKDAYS, Schedule
from traffic import Packet, Sender
from venues import VENUES
from week import HOUR, MINUTE

# A night session belongs to the next trading day, which begins in the middle of the break.
NIGHT_SESSION, NIGHT_EDGE, NIGHT_LAST = "17:00-00:30", "16:30", "00:45"


def _feed(name: str, protocol: str, *, is_weekly: bool = False, has_night: bool = False) -> Schedule:
    venue = replace(VENUES[protocol], continues=True) if is_weekly else VENUES[protocol]
    last = NIGHT_LAST if has_night else LAST
    return Schedule(name, venue, NEW_YORK, FIRST, OPEN, CLOSE, last, ends_after_midnight=has_night)


# Some venues use a protocol in another way than venues.py: ASX 24, B3 and Osaka, in this order.
_VARIANTS = (
    _feed("moldudp64-weekly", "moldudp64", is_weekly=True, has_night=True),
    _feed("b3-umdf-weekly", "b3-umdf", is_weekly=True),
    _feed("moldudp64-night", "moldudp64", has_night=True),
)
VARIANTS = {feed.name: feed for feed in _VARIANTS}
FEEDS = {protocol: _feed(protocol, protocol) for protocol in VENUES} | VARIANTS


class Scenario:
    """Some trading days of a feed. `incidents` has one incident for each channel."""

    def __init__(self, feed: Schedule, days: Sequence[int], incidents: Sequence[Incident]) -> None:
        self.feed = feed
        self.days = days
        self.incidents = incidents
        self.channels = tuple(range(len(incidents)))

        labels = count()
        packets = (packet for channel in self.channels for packet in self._send(channel, labels))
        self.sent = sorted(packets, key=lambda packet: packet.minute_ns)

    def hours(self) -> Hours:
        """Give the trading hours."""
        night = (f"Mon-Fri {NIGHT_SESSION}",) if self.feed.ends_after_midnight else ()
        return Hours(self.feed.zone, (f"Mon-Fri {OPEN}-{CLOSE}", *night))

    def day_of(self, packet: Packet) -> int:
        """Give the trading day of a packet."""
        if self.feed.ends_after_midnight and packet.minute_ns >= self.feed.at(packet.day, NIGHT_EDGE):
            return next(day for day in WEEKDAYS if day > packet.day)
        return packet.day

    def outage(self, channel: int) -> range:
        """Give the times in which the victim gets no packet of a channel."""
        moments = self.incidents[channel].outage
        return range(*(self.feed.at(*moment) for moment in moments)) if moments else range(0)

    def reaches_victim(self, packet: Packet) -> bool:
        """Tell whether the victim receives a packet."""
        return packet.minute_ns not in self.outage(packet.channel)

    def stays_with_victim(self, packet: Packet) -> bool:
        """Tell whether the victim receives a packet, and does not lose it with its disk."""
        if self.incidents[packet.channel].cause is Cause.DISK:
            return packet.minute_ns >= self.outage(packet.channel).stop
        return self.reaches_victim(packet)

    def reaches_a_host(self, packet: Packet) -> bool:
        """Tell whether at least one host receives a packet."""
        return self.incidents[packet.channel].cause is not Cause.UPSTREAM or self.reaches_victim(packet)

    def must_pass(self, channel: int, day: int) -> bool:
        """Tell whether a day is whole, has no failover, and can be told from its neighbours."""
        incident = self.incidents[channel]
        venue = self.feed.venue
        first_day = next(packet.day for packet in self.sent if packet.channel == channel)
        if self.feed.ends_after_midnight and day == first_day:
            # No host has captured the night before.
            return False
        if incident.outage and incident.cause is Cause.UPSTREAM:
            return day != incident.outage[0][0]
        if not incident.restart:
            return True

        restart_day, clock = incident.restart
        if clock != FIRST:
            return day != restart_day
        # The session number of MIAX only counts a day's restarts.
        names_days = venue.names_sessions and not venue.continues and venue.name != "miax-mach"
        return names_days or day not in (restart_day - 1, restart_day)

    def _send(self, channel: int, labels: Iterator[int]) -> list[Packet]:
        incident = self.incidents[channel]
        outage = self.outage(channel)
        restart_ns = self.feed.at(*incident.restart) if incident.restart else None
        # With these packets, each outage loses one, and the silence is only two minutes longer than the outage.
        extra_ns = [outage.start - MINUTE, outage.start + MINUTE, outage.stop + MINUTE] if outage else []
        if restart_ns:
            extra_ns += [restart_ns + MINUTE] * incident.burst

        sender = Sender(self.feed, channel, HOUR, labels)
        for day in self.days:
            times = self.feed.times(day)
            if incident.cause is not Cause.NEW_CHANNEL or times.first_ns > outage.start:
                sender.send_day(day, times.close_ns - self.feed.at(day, LAST_DATA), extra_ns, restart_ns)
        return sender.packets
