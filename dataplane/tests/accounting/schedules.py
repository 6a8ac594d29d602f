"""The trading days of eight feeds: when each sends, and the hours that its operator would configure.

All have the same 13 days, from a Thursday to a Tuesday. Summer time begins on the first Sunday.
The second Thursday is a holiday, and the Friday after it is a half day. The times of some feeds are approximate.
"""

import datetime as dt
from dataclasses import dataclass, replace
from typing import NamedTuple
from zoneinfo import ZoneInfo

from hours import Hours
from venues import SECOND, VENUES, Venue

NEW_YORK = "America/New_York"
CHICAGO = "America/Chicago"
BERLIN = "Europe/Berlin"
# A day is its distance from the first one.
FIRST_THURSDAY, FRIDAY, SATURDAY, SUNDAY, MONDAY, TUESDAY, WEDNESDAY, HOLIDAY, HALF_DAY = range(9)
DAYS = range(13)
WEEKDAYS = tuple(day for day in DAYS if day % 7 not in (SATURDAY, SUNDAY))


class Times(NamedTuple):
    """The times of one trading day."""

    first_ns: int
    open_ns: int
    close_ns: int
    last_ns: int


@dataclass(frozen=True)
class Schedule:
    """The habits of a feed. Each time is a clock time in its zone."""

    name: str
    venue: Venue
    zone: str
    # The first message, the open, the close and the last packet of a usual day.
    first: str
    open: str
    close: str
    last: str
    # The close of the half day. The last packet follows it as on other days, unless the feed always ends at `last`.
    early_close: str | None = None
    always_ends_at_last: bool = False
    ends_after_midnight: bool = False
    # A futures market begins a day on the evening before, and Monday's first message comes at this time on Sunday.
    sunday_first: str | None = None
    # The close of the holiday. Without it, the feed sends nothing on that day.
    holiday_close: str | None = None
    # The feed sends data after its close, and test data in the evening.
    has_evening_data: bool = False
    # The dates are in the past, because a day that is not over has no verdict.
    first_date: dt.date = dt.date(2024, 3, 7)

    def date(self, day: int) -> dt.date:
        """Give the date of a day."""
        return self.first_date + dt.timedelta(days=day)

    def at(self, day: int, clock: str) -> int:
        """Give a clock time of a day in nanoseconds since the epoch."""
        local = dt.datetime.combine(self.date(day), dt.time.fromisoformat(clock), ZoneInfo(self.zone))
        return int(local.timestamp()) * SECOND

    def trading_days(self) -> tuple[int, ...]:
        """Give the days on which the feed sends."""
        return tuple(day for day in WEEKDAYS if day != HOLIDAY or self.holiday_close)

    def times(self, day: int) -> Times:
        """Give the times of a trading day."""
        close = {HOLIDAY: self.holiday_close, HALF_DAY: self.early_close}.get(day) or self.close
        close_ns = self.at(day, close)
        early_ns = 0 if self.always_ends_at_last else self.at(day, self.close) - close_ns
        eve = day - 1 if self.sunday_first else day
        first = self.sunday_first if self.sunday_first and day % 7 == MONDAY else self.first
        last_ns = self.at(day + 1 if self.ends_after_midnight else day, self.last) - early_ns
        return Times(self.at(eve, first), self.at(eve, self.open), close_ns, last_ns)

    def hours(self) -> Hours:
        """Give the hours from the open to the close."""
        closed = []
        if not self.holiday_close:
            closed.append(str(self.date(HOLIDAY)))
        for day, close in (HOLIDAY, self.holiday_close), (HALF_DAY, self.early_close):
            if close and close != self.close:
                closed.append(f"{self.date(day)} {close}-{self.close}")
        weekdays = "Sun-Thu" if self.sunday_first else "Mon-Fri"
        return Hours(self.zone, (f"{weekdays} {self.open}-{self.close}",), tuple(closed))

    def core_hours(self) -> Hours:
        """Give the hours of the core session of US equities. The feed sends for hours before and after it."""
        return replace(self, open="09:30", close="16:00", early_close="13:00").hours()

    def hours_with_wrong_holiday(self) -> Hours:
        """Give hours that call Tuesday closed, although the feed trades on it."""
        hours = self.hours()
        return hours._replace(closed=(str(self.date(TUESDAY)), *hours.closed))


def _futures(name: str, protocol: str, first: str, last: str) -> Schedule:
    schedule = Schedule(name, VENUES[protocol], CHICAGO, first, "17:00", "16:00", last, "12:15")
    return replace(schedule, always_ends_at_last=True, sunday_first="13:00", holiday_close="12:00")


_OPRA = Schedule("opra", VENUES["opra"], NEW_YORK, "01:30", "09:30", "16:15", "18:05", "13:15")
_EOBI = Schedule("eobi", VENUES["eobi"], BERLIN, "00:20", "01:10", "22:00", "22:40")
_ALL = (
    Schedule("nasdaq", VENUES["moldudp64"], NEW_YORK, "03:05", "04:00", "20:00", "20:05", "17:00"),
    Schedule("nyse", VENUES["nyse-pillar"], NEW_YORK, "02:03", "04:00", "20:00", "20:15", "17:00"),
    Schedule("bzx", VENUES["cboe-pitch"], NEW_YORK, "02:10", "04:00", "20:00", "20:10", "17:00"),
    _futures("cfe", "cboe-pitch", "16:12", "16:06"),
    replace(_OPRA, always_ends_at_last=True, has_evening_data=True),
    # Europe begins its summer time three weeks later. Eurex ignores the American holiday and half day.
    replace(_EOBI, holiday_close=_EOBI.close, first_date=dt.date(2024, 3, 28)),
    _futures("cme", "cme-mdp3", "16:31", "16:29"),
    Schedule("iex", VENUES["iex-tp"], NEW_YORK, "07:05", "08:00", "17:00", "17:05", "14:00"),
)
SCHEDULES = {schedule.name: schedule for schedule in _ALL}
