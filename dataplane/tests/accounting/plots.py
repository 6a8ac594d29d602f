"""The plots of the stories with several faults. Each fault hits Tuesday, and repaired.py plays them."""

from enum import Enum, auto
from random import Random
from typing import NamedTuple

from harm import Harm

# Places among the segments with messages of Tuesday, in the order of their writing.
FIRST, LAST = 0, -1
# The seeds that `cargo xtask deep repairs` plays.
SEEDS = range(400)


class Mishap(Enum):
    """What can happen to a store as a whole."""

    # One of the files `segments.*` is deleted, or comes back from a backup of the morning.
    NO_METADATA = auto()
    OLD_METADATA = auto()
    # Retention takes Monday.
    PRUNED = auto()
    # The job is killed at one of its syncs or renames, and runs again. This needs strace.
    KILLED_JOB = auto()
    # After the job, the folder of the evening is copied over the store, or only its segments that are gone.
    BACKUP = auto()
    SEGMENTS_BACK = auto()


class Night(NamedTuple):
    """The faults before one run of the job."""

    # Each with the place of its segment.
    harms: tuple[tuple[Harm, int], ...] = ()
    mishaps: tuple[Mishap, ...] = ()

    def __str__(self) -> str:
        harms = (f"{harm.name} of segment {place}" for harm, place in self.harms)
        return ", ".join((*harms, *(mishap.name for mishap in self.mishaps))) or "no fault"


class Plot(NamedTuple):
    """What the capture misses, and what happens afterwards. Times are those of Tuesday in New York."""

    nights: tuple[Night, ...]
    # The capture stops at these times, so a new segment begins.
    stops: tuple[str, ...] = ()
    outages: tuple[tuple[str, str], ...] = ()
    # The share of the packets that both lines lose.
    drops: float = 0
    # The minutes between two packets of a channel.
    step_minutes: int = 30
    # The source's clock is so far ahead.
    source_ahead_ns: int = 0
    # Whether the capture has Wednesday before the first night's faults.
    is_noticed_late: bool = False
    # Whether a live capture is down during the faults.
    is_down_at_night: bool = False
    # Whether a live capture is killed at its stops.
    is_killed: bool = False
    # Before the first night, the job runs with a source that lacks this share of the packets.
    first_source_drops: float = 0
    # Whether the files between the stops are imported in the reverse order.
    is_imported_backwards: bool = False
    # The file that `NO_METADATA` deletes. Without a name, it is any of them.
    lost_metadata: str = ""


NAMED = {
    # The repair of a run's end follows an earlier repair of that run.
    "last-segment": Plot(
        (Night(), Night(((Harm.DELETED, -2),))), ("09:00", "15:00"), (("11:00", "12:00"),), is_noticed_late=True
    ),
    # A repair cannot compare its source with the damaged block, which has more than the 64 messages that it asks for.
    "late-start": Plot((Night(((Harm.FIRST_BLOCK, FIRST),)),), ("14:00",), (("00:00", "09:00"),), step_minutes=5),
    # The backup has the messages that the salvage has given up, and does not know their repair.
    "backup": Plot((Night(((Harm.BIT, FIRST),), (Mishap.BACKUP,)),)),
    # Two sources fill the same outages in turn, the second one after Wednesday. Retention then takes Monday.
    "rounds": Plot(
        (Night(), Night(mishaps=(Mishap.PRUNED,))),
        outages=(("00:00", "06:03"), ("10:33", "13:03")),
        drops=0.05,
        step_minutes=10,
        is_noticed_late=True,
        first_source_drops=0.3,
    ),
    # Short runs lie between the restarts, and the first source has no common message beside their gaps.
    "lossy-source": Plot(
        (Night(),), ("07:53", "08:33", "13:03"), (("00:00", "06:23"),), is_killed=True, first_source_drops=0.3
    ),
    "shuffled": Plot(
        (Night(),), ("08:03", "12:03"), (("10:33", "11:33"),), step_minutes=10, is_imported_backwards=True
    ),
    # The damage takes a gap record together with the last messages of its run.
    "one-bit": Plot((Night(((Harm.LAST_BLOCK, LAST),)),), ("15:03",), (("15:15", "15:25"),)),
    # The archive has the lost segment with its gap, and also the repair of all its messages.
    "uploaded": Plot((Night(((Harm.DELETED, LAST),)),), ("15:03",), (("15:15", "15:25"),), is_down_at_night=True),
    # A kill leaves the next segment's number unused. A start then renames the empty file, which the job must remove.
    "emptied": Plot((Night(((Harm.EMPTIED, LAST),)),), ("15:53",), is_down_at_night=True, is_killed=True),
    # Without the spans, a repair gives the messages of a lost segment to other runs. That segment then returns.
    "unlisted-day": Plot(
        (Night(((Harm.DELETED, FIRST),), (Mishap.NO_METADATA, Mishap.BACKUP)),),
        is_noticed_late=True,
        lost_metadata="segments.spans",
    ),
    "unlisted-morning": Plot(
        (Night(((Harm.DELETED, FIRST),), (Mishap.NO_METADATA, Mishap.SEGMENTS_BACK)),),
        ("09:03",),
        drops=0.2,
        step_minutes=10,
        source_ahead_ns=3_000_000,
        is_noticed_late=True,
        lost_metadata="segments.spans",
    ),
}


def _clock(random: Random) -> str:
    # No packet comes in the minutes that end with 3.
    return f"{random.randrange(3, 17):02}:{random.randrange(6)}3"


def _night(random: Random) -> Night:
    kinds = [*Harm, Harm.DELETED]
    harms = [(random.choice(kinds), random.choice((FIRST, LAST, -2, random.randrange(99)))) for _ in range(3)]
    return Night(tuple(harms[: random.randint(1, 3)]), tuple(own for own in Mishap if random.random() < 0.15))


def plot_of(name: str) -> Plot | None:
    """Give the plot with this name, or that of a name like `seed-7`."""
    if not name.startswith("seed-"):
        return NAMED.get(name)

    random = Random(name)
    begin, end = sorted((_clock(random), _clock(random)))
    outages = random.choice(((), ((begin, end),), (("00:00", begin),), ((end, "23:59"),)))
    # In a night without a fault, the job repairs only what the capture has missed.
    earlier = random.choice(((), (Night(),), (_night(random),)))
    return Plot(
        (*earlier, _night(random)),
        stops=tuple(sorted({_clock(random) for _ in range(random.randint(0, 3))})),
        outages=outages,
        drops=random.choice((0, 0.02, 0.2)),
        step_minutes=random.choice((5, 10, 30)),
        source_ahead_ns=random.choice((0, 0, 40_000, 3_000_000, -200_000_000)),
        is_noticed_late=random.random() < 0.5,
        is_down_at_night=random.random() < 0.4,
        is_killed=random.random() < 0.5,
        first_source_drops=random.choice((0, 0, 0.3)),
    )
