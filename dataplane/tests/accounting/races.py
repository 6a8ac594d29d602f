"""Both copies of a packet wait in the rings of two ports. The store must get the earlier one, with its time."""

from collections.abc import Iterator
from typing import NamedTuple

from answer import Breach, Row

# A pause can hit a core between its looks at the two ports. That is rare, so one of so many races must be right.
RACES = 3


class Copy(NamedTuple):
    """The earlier copy of a message."""

    side: str
    # It had arrived at this time, and the other copy was not sent yet.
    arrived_ns: int

    def is_in(self, row: Row) -> bool:
        """Tell whether a stored message is this copy."""
        return row.side == self.side and row.capture_ns <= self.arrived_ns


# The messages of one pause, by their bytes.
Race = dict[bytes, Copy]


def breaches(races: list[Race], rows: list[Row]) -> Iterator[Breach]:
    """Hold the stored messages against the races of one capture."""
    later = [sum(not race[row.body].is_in(row) for row in rows if row.body in race) for race in races]
    if all(later):
        yield "the later copy is stored", f"{sum(later)} of {sum(map(len, races))} messages"
