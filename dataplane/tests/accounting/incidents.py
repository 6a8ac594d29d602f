"""The incidents that the nightly job must cope with. nightly.py plays them from files, and two_hosts.py live.

An incident hits one of two hosts, the victim. The other one is the healthy host.
"""

from dataclasses import dataclass
from enum import Enum, auto

from schedules import FIRST_THURSDAY, FRIDAY, MONDAY, TUESDAY, WEDNESDAY

# The clock times of each day: the first packet, the trading hours, the last data and the last packet.
FIRST, OPEN, CLOSE, LAST_DATA, LAST = "03:00", "08:00", "16:00", "19:30", "20:05"
# The time of the shipped timer.
JOB = "01:15"
# At the last job, this has deleted Monday, and nothing of Wednesday.
RETAIN_HOURS = 40

# A day and a clock time.
Moment = tuple[int, str]


class Cause(Enum):
    """Why the victim misses packets."""

    STOP = auto()
    KILL = auto()
    # The capture and the job keep running without packets.
    LINES = auto()
    # The healthy host misses the same packets.
    UPSTREAM = auto()
    # The host returns with an empty store.
    DISK = auto()
    # The venue adds a channel. The healthy host captures it at once, and the victim after the outage.
    NEW_CHANNEL = auto()


@dataclass(frozen=True)
class Incident:
    """An outage of the victim, and what else happens in its week."""

    name: str
    cause: Cause | None = None
    outage: tuple[Moment, Moment] | None = None
    # The venue restarts its numbers.
    restart: Moment | None = None
    # So many more packets follow the restart, and lift the new numbers above the old ones.
    burst: int = 0
    has_only_last_job: bool = False
    has_retention: bool = False
    # A live play has only these trading days.
    days: tuple[int, ...] = (MONDAY, TUESDAY, WEDNESDAY)


def _tuesday(start: str, end: str) -> tuple[Moment, Moment]:
    return (TUESDAY, start), (TUESDAY, end)


def _overnight(start: str, end: str) -> tuple[Moment, Moment]:
    return (TUESDAY, start), (WEDNESDAY, end)


def _silence(hours: int, cause: Cause, start: str, end: str, burst: int) -> Incident:
    """Make an outage that hides a restart, also of a weekly feed. It is too short to part the days by its length."""
    return Incident(f"silence-{hours}-hours", cause, _overnight(start, end), (WEDNESDAY, FIRST), burst)


_ALL = (
    Incident("none", days=(FIRST_THURSDAY, FRIDAY, MONDAY, TUESDAY, WEDNESDAY)),
    Incident("both-lose", Cause.UPSTREAM, _tuesday("11:00", "11:02")),
    Incident("reboot", Cause.STOP, _tuesday("11:00", "11:02")),
    Incident("crash", Cause.KILL, _tuesday("11:00", "11:40")),
    Incident("evening", Cause.STOP, _overnight("16:10", "01:00")),
    Incident("early", Cause.STOP, _tuesday("02:50", "07:50")),
    Incident("overnight", Cause.KILL, _overnight("15:00", "10:00")),
    Incident("day", Cause.STOP, _overnight("02:50", "01:00")),
    Incident("27-hours", Cause.KILL, _overnight("11:00", "14:00")),
    Incident("weekend", Cause.STOP, ((FRIDAY, "16:10"), (MONDAY, "10:30")), days=(FIRST_THURSDAY, FRIDAY, MONDAY)),
    Incident("lines-19-hours", Cause.LINES, _overnight("15:00", "10:00")),
    Incident("lines-27-hours", Cause.LINES, _overnight("11:00", "14:00")),
    Incident("disk", Cause.DISK, _tuesday("11:00", "14:00")),
    Incident("late-job", Cause.STOP, ((MONDAY, "11:00"), (MONDAY, "11:40")), has_only_last_job=True),
    Incident("retention", Cause.STOP, ((WEDNESDAY, "11:00"), (WEDNESDAY, "11:40")), has_retention=True),
    Incident("failover", restart=(TUESDAY, "11:30")),
    Incident("failover-unseen", Cause.STOP, _tuesday("10:10", "15:00"), restart=(TUESDAY, "10:30")),
    Incident("restart-before-open", Cause.STOP, _tuesday("02:50", "07:40"), restart=(TUESDAY, "07:45")),
    Incident("channel", Cause.NEW_CHANNEL, _overnight("02:30", "11:00")),
    _silence(10, Cause.LINES, "19:00", "05:00", burst=45),
    _silence(13, Cause.STOP, "20:00", "09:00", burst=45),
    # A daily feed returns at a number that it has also used on Tuesday, during the outage.
    _silence(16, Cause.LINES, "13:00", "04:55", burst=12),
)
INCIDENTS = {incident.name: incident for incident in _ALL}
