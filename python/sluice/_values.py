"""Times and sequences as arguments. Each text goes to the parser of the commands."""

from __future__ import annotations

import operator
import os
from datetime import date, datetime, timedelta, timezone
from typing import Literal, TypeAlias

import numpy as np

from sluice import _native
from sluice._reports import ambiguous

Path: TypeAlias = str | os.PathLike[str]
Start: TypeAlias = Literal["oldest", "latest", "new", "head"] | int
Time: TypeAlias = str | int | float | date | np.datetime64
Day: TypeAlias = str | date
Begin: TypeAlias = str | int | date | np.datetime64
Numbers: TypeAlias = str | int | range | tuple[int, int]

EARLIEST, LATEST = -(2**63), 2**63 - 1
PLACES = ("oldest", "latest", "new", "head")

# A sequence that is a time of these years for the commands is probably meant as one.
_PLAUSIBLE_NS = range(10**18, 4 * 10**18)


def times(start: Time | None, end: Time | None) -> tuple[int, int] | None:
    """Return the first and the last ns of `start=` and `end=`. A whole number is ns."""
    if start is None and end is None:
        return None
    if isinstance(start, str) and isinstance(end, str) and start and end:
        return _native.time_range(f"{start}..{end}")
    first = EARLIEST if start is None else _bound("start", start, is_end=False)
    last = LATEST if end is None else _bound("end", end, is_end=True)
    if first > last:
        raise ValueError(f"end = {end!r} is before start = {start!r}: give the earlier time first")
    return first, last


def time_range(time: Time) -> tuple[int, int]:
    """Return the first and the last ns of `time=`. The size of a number shows its unit, as in `--time`."""
    if isinstance(time, datetime):
        return _exact(time), _exact(time)
    return _native.time_range(str(time))


def day(value: Day | None) -> str | None:
    """Return `day=` as the text of `--day`. A datetime must be a midnight, as pandas makes it from a date."""
    if not isinstance(value, datetime):
        return None if value is None else str(value)
    if value.time() != datetime.min.time():
        raise ValueError(f"day = {value!r} has a time of day, which could belong to another trading day: give a date")
    return value.date().isoformat()


def numbers(name: str, value: Numbers) -> tuple[int, int]:
    """Return the first and the last number of a range of sequences or arrival indexes."""
    if isinstance(value, range):
        if value.step != 1:
            raise ValueError(f"{name} = {value}, but it must have the step 1")
        value = (value.start, value.stop - 1)
    if isinstance(value, tuple | list):
        first, last = map(operator.index, value)
        return _native.number_range(f"{first}..{last}")
    return _native.number_range(value if isinstance(value, str) else str(operator.index(value)))


def number(name: str, value: int | str) -> int:
    """Return one sequence."""
    first, last = numbers(name, value)
    if first != last:
        raise ValueError(f"{name} = {value!r}, but a reader begins at one sequence")
    return first


def is_number(value: object) -> bool:
    """Whether `ring tail --from` reads this as a sequence."""
    return isinstance(value, int | np.integer) or (isinstance(value, str) and value.isascii() and value.isdigit())


def looks_like_a_time(sequence: int) -> bool:
    """Whether this number is a recent time since 1970, in any unit."""
    as_time = _as_command(sequence)
    return sequence >= 10**9 and as_time is not None and as_time in _PLAUSIBLE_NS


def _bound(name: str, time: Time, *, is_end: bool) -> int:
    if isinstance(time, datetime | np.datetime64):
        if is_end and isinstance(time, np.datetime64) and np.datetime_data(time.dtype)[0] in ("Y", "M", "D"):
            ambiguous(f"end = {time!r} is the first ns of this date: write end = '{time}' for all of it")
        return _exact(time)
    if isinstance(time, str | float | date):
        return _native.time_range(f"..{time}")[1] if is_end else _native.time_range(f"{time}..")[0]
    ns = operator.index(time)
    if ns > 0 and _as_command(ns) != ns and ns < LATEST:
        ambiguous(
            f"{name} = {ns} is ns since 1970, a time before 1974: write {name} = '{ns}' to read it as the commands do, "
            f"or '{ns}ns'"
        )
    return _clamped(ns)


def _as_command(value: int) -> int | None:
    """Return the time that the commands read in this number."""
    try:
        return _native.time_range(str(value))[0]
    except ValueError:
        return None


def _exact(time: datetime | np.datetime64) -> int:
    # NaT of NumPy and of pandas differs from itself.
    if time != time:
        raise ValueError(f"{time!r} is not a time")
    if isinstance(time, np.datetime64):
        # NumPy wraps around outside the years that ns can have.
        seconds = int(time.astype("M8[s]").astype(np.int64)) * 10**9
        return int(time.astype("M8[ns]").astype(np.int64)) if abs(seconds) < LATEST - 10**9 else _clamped(seconds)
    aware = time if time.tzinfo else time.replace(tzinfo=timezone.utc)
    since = aware - datetime(1970, 1, 1, tzinfo=timezone.utc)
    # A pandas.Timestamp has nanoseconds too.
    return _clamped(since // timedelta(microseconds=1) * 1000 + int(getattr(time, "nanosecond", 0)))


def _clamped(ns: int) -> int:
    return max(EARLIEST, min(ns, LATEST))
