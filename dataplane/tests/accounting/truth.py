"""The losses of a week, and the times that its packets prove. It uses only what was sent and what arrived."""

from collections.abc import Iterator
from itertools import groupby, pairwise
from typing import NamedTuple

from exchange import FIRST_CHANNELS, SIDES
from venues import END, START
from week import HOUR, SIDE_NS, Sent, Week

# Without a session id, equal numbers do not prove a longer pause: docs/formats/proof.md.
PAUSE_NS_MAX = 20 * HOUR


class Gap(NamedTuple):
    """Consecutive lost packets, between two arrived packets of their session."""

    before: Sent
    lost: list[Sent]
    after: Sent

    @property
    def numbers(self) -> range:
        """The missing numbers."""
        return range(self.lost[0].numbers.start, self.lost[-1].numbers.stop)

    def meets(self, times: range | None) -> bool:
        """Tell whether a lost packet was sent in this time."""
        return any(times is None or packet.ns in times for packet in self.lost)

    def __str__(self) -> str:
        return f"{len(self.numbers)} numbers from {self.lost[0]}"


class Truth:
    """The first `days` of a week."""

    def __init__(self, week: Week, days: int) -> None:
        self.week = week
        self.days = range(days)
        self.sessions = [[packet for packet in session if packet.day < days] for session in week.sessions]
        self.packets = [packet for packet in week.packets if packet.day < days]
        self.arrived = [packet for packet in self.packets if packet.sides]

    def gaps(self, sides: str = SIDES) -> Iterator[Gap]:
        """Give the gaps that all of these sides have."""
        for session in self.sessions:
            before = None
            lost: list[Sent] = []
            for packet in session:
                if set(packet.sides) & set(sides):
                    if before and lost:
                        yield Gap(before, lost, packet)
                    before = packet
                    lost = []
                elif packet.numbers:
                    lost.append(packet)

    def lost(self, times: range | None) -> dict[int, str]:
        """Give the lost messages that a question can mean. Without times, it means each session that the data has."""
        sessions = [session for session in self.sessions if times or any(packet.sides for packet in session)]
        lost = (packet for session in sessions for packet in session if packet.numbers and not packet.sides)
        first_days = {packet.channel: packet.day for packet in reversed(self.arrived)}
        filed_days = {packet.day for packet in self.arrived} - {self.week.live_day}
        # Files have no list of channels. Until its first date, a lost channel looks like one that does not exist yet.
        return {
            packet.ns: str(packet)
            for packet in lost
            if packet.day not in filed_days or packet.day >= first_days.get(packet.channel, len(self.days))
        }

    def is_good(self, times: range | None) -> bool:
        """Tell whether each channel has all packets from before this time until after it, or all of its sessions."""
        if times is None:
            return END in self.week.venue.controls and self.arrived == self.packets
        if self._meets_long_pause(times):
            return False
        proved = set()
        for session in self.sessions:
            for has_arrived, spell in groupby(session, lambda packet: bool(packet.sides)):
                packets = list(spell)
                if session[0].fields.kind is START and not session[0].sides:
                    # Until the first data, a heartbeat need not show whether the lost start is still to come.
                    packets = [packet for packet in packets if packet.numbers.stop > session[0].numbers.stop]
                # After an outage, a few heartbeats need not begin a stream.
                has_data = sum(bool(packet.fields.texts) for packet in packets) > 1
                if has_arrived and has_data and packets[0].ns + SIDE_NS <= times.start and times.stop <= packets[-1].ns:
                    proved.add(packets[0].channel)
        return proved == set(FIRST_CHANNELS)

    def _meets_long_pause(self, times: range) -> bool:
        """Tell whether this time reaches into a pause without a proof, as before a live day in the evening."""
        pauses = (range(one.ns, other.ns) for session in self.sessions for one, other in pairwise(session))
        met = (pause for pause in pauses if pause.start < times.stop and times.start < pause.stop)
        return not self.week.venue.names_sessions and any(len(pause) > PAUSE_NS_MAX for pause in met)
