"""Plays the week of a venue: as files and their import, or live."""

from contextlib import ExitStack
from enum import Enum
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

from capture import STORE, section
from day_questions import DayQuestions, Score
from fast_capture import FastCapture, fast_settings
from host import Host
from hours import Hours
from repairs import SMALL_MEMORY
from sandbox import Sandbox
from schedules import DAYS, HOLIDAY, MONDAY, SATURDAY, SCHEDULES, TUESDAY, WEDNESDAY, WEEKDAYS, Schedule
from traffic import capture_file
from trial import FAILURES
from venue_week import VenueWeek, common_outages, separate_outages
from week import DAY, HOUR, MINUTE

# The nightly job runs at this time in the venue's zone. Each feed has closed then, and the futures trade again.
NIGHT = "23:30"


class Variant(Enum):
    """The hours that the program gets, and the traffic."""

    HOURS = "hours"
    NO_HOURS = "no-hours"
    # The hours end before the traffic does.
    CORE_HOURS = "core-hours"
    # A date in `closed` has traffic.
    WRONG_HOLIDAY = "wrong-holiday"
    # Each channel has a packet in each minute, from Monday to Wednesday.
    EACH_MINUTE = "each-minute"
    # All channels have the same outages.
    ALL_DOWN = "all-down"
    ALL_DOWN_NO_HOURS = "all-down-no-hours"


# A feed needs an end mark for these: only that mark shows a loss after the hours, or the end of a day without hours.
_ONLY = dict.fromkeys((Variant.NO_HOURS, Variant.ALL_DOWN_NO_HOURS, Variant.CORE_HOURS), ("nasdaq", "bzx", "iex"))


class Play(NamedTuple):
    """One week in one mode."""

    venue: str
    is_live: bool
    variant: Variant

    @property
    def mode(self) -> str:
        """The name without the venue."""
        return f"{'live' if self.is_live else 'files'}:{self.variant.value}"

    def __str__(self) -> str:
        return f"{self.venue}:{self.mode}"


PLAYS = tuple(
    Play(venue, is_live, variant)
    for is_live in (True, False)
    for variant in Variant
    for venue in _ONLY.get(variant, SCHEDULES)
)
# The default run has each feed as files, and each variant once. A live week takes about twice the time of its files.
DEFAULT_PLAYS = (
    *(Play(venue, is_live=True, variant=Variant.HOURS) for venue in ("nasdaq", "opra", "cme")),
    Play("bzx", is_live=True, variant=Variant.NO_HOURS),
    Play("opra", is_live=False, variant=Variant.EACH_MINUTE),
    *(Play(venue, is_live=False, variant=Variant.HOURS) for venue in SCHEDULES),
    *(Play(venue, is_live=False, variant=Variant.NO_HOURS) for venue in ("nasdaq", "iex")),
    Play("nasdaq", is_live=False, variant=Variant.CORE_HOURS),
    Play("cfe", is_live=False, variant=Variant.WRONG_HOLIDAY),
    *(Play(venue, is_live=False, variant=Variant.ALL_DOWN) for venue in ("nasdaq", "nyse")),
    Play("bzx", is_live=False, variant=Variant.ALL_DOWN_NO_HOURS),
)


def _hours(schedule: Schedule, variant: Variant) -> Hours | None:
    match variant:
        case Variant.NO_HOURS | Variant.ALL_DOWN_NO_HOURS:
            return None
        case Variant.CORE_HOURS:
            return schedule.core_hours()
        case Variant.WRONG_HOLIDAY:
            return schedule.hours_with_wrong_holiday()
        case _:
            return schedule.hours()


def _week(schedule: Schedule, variant: Variant) -> VenueWeek:
    if variant is Variant.EACH_MINUTE:
        return VenueWeek(schedule, (MONDAY, TUESDAY, WEDNESDAY), separate_outages(schedule), MINUTE)
    if variant is Variant.WRONG_HOLIDAY:
        return VenueWeek(schedule, (MONDAY, TUESDAY, WEDNESDAY), separate_outages(schedule))
    outages = common_outages if variant in (Variant.ALL_DOWN, Variant.ALL_DOWN_NO_HOURS) else separate_outages
    return VenueWeek(schedule, schedule.trading_days(), outages(schedule))


def _asked_days(week: VenueWeek, hours: Hours | None) -> list[int]:
    """Give the trading days. Only hours can tell that a holiday or a Saturday is closed."""
    closed = (SATURDAY, HOLIDAY) if hours else ()
    return [day for day in DAYS if day in week.days or (day in closed and week.days[0] < day < week.days[-1])]


def _ask_store(questions: DayQuestions, days: list[int], files: list[str]) -> None:
    for day in days:
        verdict = questions.judge([STORE], day)
        questions.query(STORE, day)
        if day == TUESDAY:
            questions.confirm([STORE], verdict)
        if files:
            questions.compare(files, verdict)


def _play_files(sandbox: Sandbox, week: VenueWeek, hours: Hours | None, score: Score) -> None:
    """Write a file for each UTC date, as a capture tool does. So most trading days lie in two files."""
    files = []
    for index, packets in groupby(week.arrived, lambda packet: packet.minute_ns // DAY):
        files.append(f"disk/{index}.pcap")
        (sandbox.folder / files[-1]).write_bytes(capture_file(list(packets)))
    files += "--protocol", week.schedule.venue.name
    # An import ends with 3 if it doubts a restart of the numbers. The verdicts show whether it was right.
    sandbox.run("feed", "arbitrate", "--side-a", *files, *SMALL_MEMORY, "--out", STORE, codes=(0, 3))
    if hours:
        (sandbox.folder / "hours.toml").write_text(section("[feed.hours]", **hours._asdict()))
    questions = DayQuestions(sandbox, week, score, ("--hours", "hours.toml") if hours else ())
    _ask_store(questions, _asked_days(week, hours), files)


def _play_live(host: Host, week: VenueWeek, hours: Hours | None, score: Score, nightly: Score) -> None:
    """Capture the week with two restarts that miss no packet. Ask in each night, and again at the end."""
    schedule = week.schedule
    settings = fast_settings(schedule.venue.name, week.channels, hours)
    capture = FastCapture(host, settings, week.arrived, week.arrived[0].minute_ns - HOUR // 2)
    at_night = DayQuestions(host, week, nightly)
    noon_ns = schedule.at(WEDNESDAY, "12:00")
    pauses = {
        SATURDAY: range(schedule.at(SATURDAY, "09:00"), schedule.at(SATURDAY, "15:00")),
        WEDNESDAY: range(noon_ns + MINUTE // 2, noon_ns + MINUTE),
    }
    for day in range(week.days[0], week.days[-1] + 1):
        if pause := pauses.get(day):
            capture.play_until(pause.start)
            capture.stop()
            capture.play_until(pause.stop)
            capture.start()
        capture.play_until(schedule.at(day, NIGHT))
        if hours:
            at_night.judge([STORE], max(weekday for weekday in WEEKDAYS if weekday <= day), "last")
        elif day in week.days:
            at_night.judge([STORE], day)
    capture.stop()
    # All days are over for the questions that follow.
    capture.play_until(schedule.at(WEEKDAYS[-1], NIGHT) + DAY)
    _ask_store(DayQuestions(host, week, score), _asked_days(week, hours), [])


class Result(NamedTuple):
    """The scores of the questions after the week, and of those in its nights."""

    afterwards: Score
    nightly: Score


def play_venue(keep: Path | None, play: Play) -> Result:
    """Play a week in new namespaces."""
    schedule = SCHEDULES[play.venue]
    week = _week(schedule, play.variant)
    hours = _hours(schedule, play.variant)
    result = Result(Score(), Score())
    with ExitStack() as cleanup:
        host = Host(str(play), cleanup, keep)
        try:
            if play.is_live:
                _play_live(host, week, hours, result.afterwards, result.nightly)
            else:
                _play_files(host, week, hours, result.afterwards)
        except FAILURES as error:
            result.afterwards.note("the program fails", "week", str(error))
    return result
