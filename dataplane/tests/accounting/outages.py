"""What can happen to a week. All such events of a seed share one week."""

from collections.abc import Callable
from random import Random

from exchange import FIRST_CHANNELS, SIDES
from week import CLOSE, DAY, FILE_NS, HOUR, OPEN, Week

Outage = Callable[[Week, Random], None]
OUTAGES: dict[str, Outage] = {}


def _event(outage: Outage) -> Outage:
    OUTAGES[outage.__name__] = outage
    return outage


def _cut(week: Week, random: Random, times: range, sides: str = SIDES) -> None:
    """Lose this time of one day, in one channel or in all."""
    midnight_ns = random.choice([*week.dates, week.dates[-1]]).start
    channels = random.choice((FIRST_CHANNELS, (random.choice(FIRST_CHANNELS),)))
    week.lose(lambda packet: packet.channel in channels and packet.ns - midnight_ns in times, sides)


def _some_hours(random: Random) -> range:
    begin_ns = random.randrange(OPEN + HOUR, CLOSE - 3 * HOUR)
    return range(begin_ns, begin_ns + random.randrange(HOUR // 2, 2 * HOUR))


@_event
def good_days(_: Week, __: Random) -> None:
    """Lose nothing."""


@_event
def live_day(week: Week, _: Random) -> None:
    """Let a running capture get the last day. Its store has the earlier days from their files."""
    week.live_day = len(week.dates) - 1


@_event
def late_file(week: Week, _: Random) -> None:
    """Repair the store at the end, from a file without losses."""
    week.has_late_file = True


@_event
def outage_at_open(week: Week, random: Random) -> None:
    """Lose the morning, with the first number."""
    _cut(week, random, range(random.randrange(OPEN - HOUR // 2, CLOSE)))


@_event
def outage_at_noon(week: Week, random: Random) -> None:
    """Lose a time within the trading hours."""
    _cut(week, random, _some_hours(random))


@_event
def outage_at_close(week: Week, random: Random) -> None:
    """Lose the afternoon, with the end mark."""
    _cut(week, random, range(random.randrange(OPEN, CLOSE + HOUR // 2), DAY))


@_event
def outage_overnight(week: Week, random: Random) -> None:
    """Lose an afternoon and the next morning."""
    _cut(week, random, range(random.randrange(OPEN, CLOSE) - DAY, random.randrange(OPEN, CLOSE)))


@_event
def outage_all_day(week: Week, random: Random) -> None:
    """Lose a complete day. Its first heartbeats can arrive."""
    _cut(week, random, range(random.choice((0, 0, OPEN - HOUR // 2)), DAY))


@_event
def outage_of_side(week: Week, random: Random) -> None:
    """Lose some hours on one side."""
    _cut(week, random, _some_hours(random), random.choice(SIDES))


@_event
def skipped_file(week: Week, random: Random) -> None:
    """Leave out one of the rotated files."""
    file = random.choice(week.packets).ns // FILE_NS
    week.lose(lambda packet: packet.ns // FILE_NS == file)
