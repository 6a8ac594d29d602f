"""A feed's week with its outages, and the truth about each of its days."""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from schedules import FRIDAY, HALF_DAY, MONDAY, NEW_YORK, TUESDAY, WEDNESDAY, Schedule
from traffic import STEP_NS, Packet, traffic
from venues import END
from week import HOUR, MINUTE


class Outage(NamedTuple):
    """The times in which both sides of a channel are down."""

    name: str
    times: tuple[range, ...]
    # The channel has only heartbeats for so long before each close.
    quiet_ns: int = 0

    def takes(self, packet: Packet) -> bool:
        """Tell whether a packet of the channel is lost."""
        return any(packet.minute_ns in times for times in self.times)


def separate_outages(schedule: Schedule) -> list[Outage]:
    """Give each channel another outage. The first channel has none, so the feed is never silent."""
    friday = schedule.times(FRIDAY)
    monday = schedule.times(MONDAY)
    tuesday = schedule.times(TUESDAY)
    noon_ns = schedule.at(TUESDAY, "12:00")

    def evening(day: int) -> range:
        """From the late afternoon until the next day's first packet."""
        is_american = schedule.zone == NEW_YORK
        begin_ns = schedule.at(day, "16:30") if is_american else schedule.times(day).close_ns - STEP_NS
        return range(begin_ns, schedule.times(day + 1).first_ns - MINUTE)

    night_ns = monday.last_ns + 2 * MINUTE
    late = evening(TUESDAY)
    outages = [
        Outage("no outage", ()),
        Outage("gap at noon", (range(noon_ns, noon_ns + STEP_NS),)),
        Outage("lost morning", (range(night_ns, noon_ns),)),
        Outage("lost afternoon", (range(noon_ns, late.stop),)),
        Outage("lost evening", (late,)),
        Outage("gap in the evening", (range(late.start, late.start + STEP_NS),)),
        Outage("lost day", (range(night_ns, late.stop),)),
        Outage("gap before Friday's close", (range(friday.close_ns - 50 * MINUTE, friday.close_ns - 20 * MINUTE),)),
        Outage("gap after Monday's open", (range(monday.open_ns, monday.open_ns + STEP_NS),)),
        Outage("gap before Monday's open", (range(monday.first_ns + MINUTE, monday.open_ns - 5 * MINUTE),)),
        Outage("two lost evenings", (evening(MONDAY), late)),
        Outage("quiet close, then a gap", (range(tuesday.open_ns, tuesday.open_ns + STEP_NS),), quiet_ns=2 * HOUR),
    ]
    if schedule.has_evening_data:
        test_ns = schedule.at(WEDNESDAY, "20:00")
        outages.append(Outage("gap in the test data", (range(test_ns, test_ns + STEP_NS),)))
    return outages


def common_outages(schedule: Schedule) -> list[Outage]:
    """Give three channels the same outages, as when the host's switch fails. A good day lies beside each."""
    friday = schedule.times(FRIDAY)
    half_day = schedule.times(HALF_DAY)
    evening = range(friday.close_ns - HOUR, friday.last_ns + 6 * HOUR)
    morning = range(schedule.times(MONDAY).last_ns + 2 * MINUTE, schedule.at(TUESDAY, "12:00"))
    day = range(half_day.first_ns - MINUTE, half_day.last_ns + 2 * MINUTE)
    return [Outage("all channels lose an evening, a morning and a day", (evening, morning, day))] * 3


class VenueWeek:
    """What was sent on some days, and what arrived. The index of an outage is its channel."""

    def __init__(self, schedule: Schedule, days: Sequence[int], outages: list[Outage], step_ns: int = STEP_NS) -> None:
        self.schedule = schedule
        self.days = days
        self.outages = outages
        self.channels = tuple(range(len(self.outages)))
        self.arrived: list[Packet] = []
        self._sent: dict[tuple[int, int], list[Packet]] = defaultdict(list)
        for packet in traffic(schedule, days, [outage.quiet_ns for outage in self.outages], step_ns):
            self._sent[packet.channel, packet.day].append(packet)
            if not self.outages[packet.channel].takes(packet):
                self.arrived.append(packet)

    def is_bad(self, channel: int, day: int) -> bool:
        """Tell whether a day lacks a message or its end mark. Nothing announces test data, so only its gaps count."""
        outage = self.outages[channel]
        sent = self._sent[channel, day]
        tests_ns = [packet.minute_ns for packet in sent if packet.is_test and not outage.takes(packet)]
        heard_test = range(tests_ns[0], tests_ns[-1]) if tests_ns else range(0)
        lost = (packet for packet in sent if outage.takes(packet) and (packet.numbers or packet.kind is END))
        return any(not packet.is_test or packet.minute_ns in heard_test for packet in lost)

    def is_undecidable(self, channel: int, day: int) -> bool:
        """Tell whether an outage reaches into a daily break beside this day, while the numbers continue.

        No mark divides the days of such a feed. So nobody can know on which side of the edge the lost messages were.
        """
        schedule = self.schedule
        if not schedule.venue.continues or day not in self.days:
            return False
        pairs = (pair for pair in ((day - 1, day), (day, day + 1)) if set(pair) <= set(self.days))
        breaks = [range(schedule.times(old).close_ns, schedule.times(new).open_ns) for old, new in pairs]
        outages = self.outages[channel].times
        return any(own.start < pause.stop and pause.start < own.stop for own in outages for pause in breaks)
