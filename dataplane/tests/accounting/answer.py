"""What a reader says, in one form for all readers."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from exchange import INCOMPLETE, Cause

ALL = range(1 << 64)
# What is wrong, and an example.
Breach = tuple[str, str]
Check = Callable[[], Iterator[Breach]]


class Row(NamedTuple):
    """A message that came back. Only a capture file has its channel and its datagram, and it has no stream."""

    stream: str | None
    sequence: int
    body: bytes
    capture_ns: int
    channel: int | None = None
    payload: bytes | None = None
    side: str | None = None


class Span(NamedTuple):
    """Messages that a reader reports as missing, for one of the causes. What it does not name is not limited."""

    cause: Cause
    stream: str | None = None
    numbers: range = ALL
    times_ns: range = ALL
    channel: int | None = None
    # It stands for many losses, and has messages between them.
    is_total: bool = False

    def __repr__(self) -> str:
        limits = (f"{limit.start}..={limit.stop - 1}" for limit in (self.numbers, self.times_ns) if limit != ALL)
        return " ".join(filter(None, (self.cause.name, self.stream, *limits)))


@dataclass
class Answer:
    """The answer of one reader."""

    # Exit code 3, or the like.
    incomplete: bool
    rows: list[Row] = field(default_factory=list)
    spans: list[Span] = field(default_factory=list)
    # The times that the question named.
    times_ns: range = ALL
    # The causes that make this answer incomplete.
    alarming: Cause = INCOMPLETE
    # The causes for which this reader has no words.
    mute: Cause = Cause.NONE
    # The late fills among the rows whose gap record is deleted, or that lie below the beginning of their stream.
    fills_without_gap: set[bytes] = field(default_factory=set)
    # Only the answer of a copy with some of the segments has these: all messages of that copy.
    copied: set[bytes] | None = None
    # Only a cursor has these: the stored messages that it loses with their gap record.
    passed: set[bytes] = field(default_factory=set)
    # Only `coverage` has these: the spans that it calls complete.
    proved: list[Span] | None = None
