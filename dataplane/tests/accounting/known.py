"""The known faults of the program: weeks that get a wrong verdict.

The test expects exactly that verdict, so it fails when that changes. After a fix, move the week to `REGRESSIONS`.
"""

from typing import NamedTuple

from outages import OUTAGES
from trial import Event, Faults

_GOOD_TIME = "week: a good time does not give 0"
_WEDNESDAY = "--time 1710336600000000000..1710359999999999999"


class KnownFault(NamedTuple):
    """A week, and the wrong answer that it gets."""

    name: str
    seed: int
    outages: str
    # Each reader that gives the answer, for each kind of breach.
    readers: dict[str, set[str]]
    answer: str

    def unexpected(self, faults: Faults) -> Faults:
        """Give the faults besides this one. If the answer is not exactly the known one, that is a fault too."""
        readers = {
            what: {reader for reader, example in faults.get(what, {}).items() if example.startswith(self.answer)}
            for what in self.readers
        }
        if readers != self.readers or any(faults[what].keys() != readers[what] for what in readers):
            return {f"the known fault has changed: {self.name}": {"expected": self.answer}, **faults}
        return {what: examples for what, examples in faults.items() if what not in readers}


KNOWN_FAULTS = (
    # Only the opening heartbeats of Tuesday arrive. Without session ids, those of Wednesday are taken for the same run.
    KnownFault(
        "the open after a day without data is not proved",
        138,
        "outage_all_day:6",
        {_GOOD_TIME: {"store", "files", "run over a file"}},
        f"{_WEDNESDAY} gives 3",
    ),
)


def known_fault(seed: int, events: list[Event]) -> KnownFault | None:
    """Give the known fault of the week that this seed plays with these events."""
    outages = " ".join(str(event) for event in events if event.name in OUTAGES)
    return next((known for known in KNOWN_FAULTS if (known.seed, known.outages) == (seed, outages)), None)
