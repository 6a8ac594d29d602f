"""Trading hours, as a configuration has them."""

from typing import NamedTuple


class Hours(NamedTuple):
    """The keys of the table `[feed.hours]`."""

    zone: str
    open: tuple[str, ...]
    closed: tuple[str, ...] = ()
