"""Whether a store or a capture is complete. The verdict comes from the same code as that of the commands."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sysconfig
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import date
from typing import Any, Literal, NamedTuple

from sluice import _native, _values
from sluice._values import Day, Path, Time

# The program's exit code for a wrong argument.
_USAGE = 2


class Span(NamedTuple):
    """A range with one cause. It is listed in full, even if only a part of it lies in the selected time."""

    channel: str | None
    """None if it can concern each channel."""
    cause: str
    """As in `sluice store coverage --json`, such as "complete", "lost_on_all_sides" or "not_proved"."""
    from_ns: int
    to_ns: int
    """Capture times in ns since 1970. An unknown end is the lowest or the highest int64."""
    stream: str | None
    first: int | None
    last: int | None
    messages: int | None
    """None if no sequence shows their number."""
    detail: str


class Channel(NamedTuple):
    """One numbering of a feed."""

    name: str
    groups: str
    """Such as "A=239.1.1.1:30001 B=239.1.1.2:30001". Empty if they are unknown."""


@dataclass(frozen=True)
class Coverage:
    """The verdict on a store or a capture. It is true only if the verdict is "complete"."""

    verdict: Literal["complete", "incomplete", "not_proved"]
    channels: list[Channel]
    spans: list[Span]
    """All spans of each channel, also the complete ones."""
    day: date | None
    """The trading day that was checked."""
    proved_ns: tuple[int, int] | None
    """The part of the asked time that the verdict covers, if the data is cut at an edge of that time."""
    warnings: list[str]

    @property
    def missing(self) -> list[Span]:
        """The spans that lack messages, or a proof. A filled gap is not among them."""
        return [span for span in self.spans if span.cause not in ("complete", "silent")]

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> object:
        """Return `missing` for programs that read Arrow's PyCapsule interface. It needs pyarrow."""
        return self._table().__arrow_c_stream__()

    def to_pandas(self) -> Any:  # noqa: ANN401
        """Return `missing` as a frame, with its columns also if it is empty. Unknown times and numbers are null."""
        import pandas
        import pyarrow

        # Without this type, pandas makes floats of a column with nulls.
        return self._table().to_pandas(types_mapper={pyarrow.uint64(): pandas.UInt64Dtype()}.get)

    def _table(self) -> Any:  # noqa: ANN401
        import pyarrow

        missing = self.missing
        columns = {}
        for name in Span._fields:
            values = [getattr(span, name) for span in missing]
            if name.endswith("_ns"):
                known = [ns if _values.EARLIEST < ns < _values.LATEST else None for ns in values]
                columns[name] = pyarrow.array(known, pyarrow.timestamp("ns", "UTC"))
            else:
                columns[name] = pyarrow.array(values, "uint64" if name in ("first", "last", "messages") else "string")
        return pyarrow.table(columns)

    def __bool__(self) -> bool:
        return self.verdict == "complete"

    def __repr__(self) -> str:
        return f"<sluice.Coverage {self.verdict} channels={len(self.channels)} missing={len(self.missing)} spans>"


def coverage(
    path: Path | Iterable[Path],
    start: Time | None = None,
    end: Time | None = None,
    *,
    time: Time | None = None,
    day: Day | None = None,
    hours: Path | None = None,
    without: str | Iterable[str] = (),
    quiet_group: str | Iterable[str] = (),
    protocol: Path | None = None,
) -> Coverage:
    """Judge a store or captures, as `sluice PATH` does. The other arguments are those of `Store.coverage`.

    path: a store, a capture, several captures of one feed, or their folder with its subfolders.
    protocol: for captures, as `--protocol`. None finds it out.

    Captures need the program `sluice`, in this Python environment or in PATH.
    """
    paths = [_values.absolute("path", each) for each in ([path] if isinstance(path, str | os.PathLike) else path)]
    if not paths:
        raise ValueError("path is an empty list: give a store or captures")
    for each in paths:
        os.stat(each)
    selection = _values.selection(start=start, end=end, time=time, day=day, hours=hours)
    left_out = _values.texts("without", without)
    quiet = _values.texts("quiet_group", quiet_group)
    if len(paths) == 1 and (os.path.isdir(paths[0]) or paths[0].endswith((".tri", ".tri.partial"))):
        try:
            return _of_report(json.loads(_native.judge(paths[0], vars(selection), left_out, quiet)), [])
        except FileNotFoundError:
            # A folder without a store can have captures.
            if not (os.path.isdir(paths[0]) and os.listdir(paths[0])):
                raise
    times = None if selection.time is None else _time_flag(*selection.time)
    flags = [("time", times), ("day", selection.day), ("hours", selection.hours), ("protocol", protocol)]
    flags += [("without", name) for name in left_out] + [("quiet-group", group) for group in quiet]
    return _of_captures(paths, [f"--{flag}={value}" for flag, value in flags if value is not None])


def _time_flag(first: int, last: int) -> str | None:
    start = "" if first == _values.EARLIEST else f"{max(first, 0)}ns"
    end = "" if last == _values.LATEST else f"{max(last, 0)}ns"
    return f"{start}..{end}" if start or end else None


def _of_captures(paths: list[str], flags: list[str]) -> Coverage:
    # A notebook's kernel often has its own environment outside PATH.
    program = shutil.which("sluice", path=sysconfig.get_path("scripts")) or shutil.which("sluice")
    if program is None:
        raise FileNotFoundError(f"{paths[0]} is no store, and a capture needs the program sluice: add it to PATH")
    command = [program, "feed", "gaps", "--json", *flags, *paths]
    ended = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", errors="replace")
    lines = [line.removeprefix("sluice: ") for line in ended.stderr.splitlines()]
    if not ended.stdout or ended.returncode < 0:
        error = ValueError if ended.returncode == _USAGE else OSError
        raise error("\n".join(lines) or f"{program} ended with the code {ended.returncode}")
    report = json.loads(ended.stdout)
    if "coverage" not in report:
        raise OSError(f"{program} is older than this package, and gives no verdict: update it")
    if not report["frames"]["matched"]:
        raise ValueError("\n".join(lines))
    return _of_report(report["coverage"], lines)


def _of_report(report: dict[str, Any], notes: list[str]) -> Coverage:
    return Coverage(
        verdict=report["state"],
        channels=[Channel(channel["channel"], channel["groups"]) for channel in report["channels"]],
        spans=[
            Span(owner.get("channel"), *(span[name] for name in Span._fields[1:]))
            for owner in (report, *report["channels"])
            for span in owner["spans"]
        ],
        day=date.fromisoformat(report["day"]["date"]) if "day" in report else None,
        proved_ns=report["proved_ns"] and tuple(report["proved_ns"]),
        warnings=report["warnings"] + notes,
    )
