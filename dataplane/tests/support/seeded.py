"""The command line of the seeded tests, and the run of one case."""

import argparse
import os
from collections.abc import Callable
from contextlib import redirect_stderr
from dataclasses import dataclass
from io import StringIO
from pathlib import Path
from typing import Generic, TypeVar

Result = TypeVar("Result")


@dataclass(frozen=True)
class Observed(Generic[Result]):
    """The result of a case, the reports of its sandboxes, and the CPU time of the test and its programs."""

    result: Result
    report: str
    cpu_seconds: float


def _cpu_seconds() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def observe(play: Callable[..., Result], *arguments: object) -> Observed[Result]:
    """Play one case. An error that the case does not expect gets the report as a note."""
    began = _cpu_seconds()
    with redirect_stderr(StringIO()) as report:
        try:
            result = play(*arguments)
        except Exception as error:
            error.add_note(f"in the case {arguments}\n{report.getvalue()}")
            raise
    return Observed(result, report.getvalue(), _cpu_seconds() - began)


def parse(parser: argparse.ArgumentParser, event: Callable[[str], object]) -> argparse.Namespace:
    """Add the common flags, and read all flags. The paths of the programs in the environment become absolute."""
    parser.add_argument("--seeds", type=int, help="run this many, instead of the fixed seeds")
    parser.add_argument("--seed", type=int, nargs="+", help="run only these seeds")
    parser.add_argument("--events", type=event, nargs="*", metavar="NAME:SEED", help="replace the events of the seed")
    parser.add_argument("--jobs", type=int, default=3 * len(os.sched_getaffinity(0)), help="seeds at the same time")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="copy the files of each seed to this new folder")
    arguments = parser.parse_args()
    if "SLUICE_PROGRAM" not in os.environ:
        parser.error("set SLUICE_PROGRAM to the path of sluice")
    for name in {"SLUICE_PROGRAM", "SLUICE_RELEASED_PROGRAM"} & set(os.environ):
        os.environ[name] = str(Path(os.environ[name]).resolve(strict=True))
    if arguments.keep:
        arguments.keep.mkdir(parents=True)
    return arguments
