"""Holds what the readers of a ring have returned against what its source has sent."""

from collections import Counter
from collections.abc import Iterable, Iterator
from enum import Enum, auto
from itertools import pairwise

from answer import Breach
from ring_readers import Reader, Recorder, Returned, Step, index_of
from ring_sources import LiveFeed, Source

INCOMPLETE = 3
INEXACT = "a loss is reported, but the story promises an exact count or none"


class Promise(Enum):
    """What a story lets a reader count at a change of rings. Inside one ring, each count must be exact."""

    # At least 1 if it lacks a record. Without proof of a ring's end, the number is unknown.
    SOME = auto()
    # The records that it lacks.
    EXACT = auto()
    # It lacks nothing, and counts nothing.
    NOTHING = auto()


class Oracle:
    """Judges the readers of one host. `copied` has the incarnations that were seen in that host's copy."""

    def __init__(self, source: Source, promise: Promise, copied: set[int]) -> None:
        self._source = source
        self._promise = promise
        self._copied = copied
        self._indexes = list(source.places)
        self._ranks = {index: rank for rank, index in enumerate(self._indexes)}
        # The rings that a reader has missed wholly and has not counted, as the manual allows.
        self.uncounted_rings: set[int] = set()

    def of_ring_reader(self, reader: Reader) -> Iterator[Breach]:
        """Judge a reader that has only the ring. Its account begins at its first record."""
        steps = reader.returned().steps
        if wrong := [breach for step in steps for breach in self._wrong_bytes(step)]:
            yield from wrong
            return
        for before, step in pairwise(steps):
            yield from self._between(before.index, step)

    def _wrong_bytes(self, step: Step) -> Iterator[Breach]:
        if step.index not in self._ranks or step.record != self._source.sent[step.index]:
            yield "a record has wrong bytes", step.record[:80].hex()
        elif isinstance(self._source, LiveFeed) and step.sequence not in (None, self._number(step.index)[1]):
            yield "a message has a wrong number", f"{step.stream} {step.sequence} for {self._number(step.index)}"

    def _between(self, before: int, step: Step) -> Iterator[Breach]:
        old, new = self._source.places[before], self._source.places[step.index]
        lacking = self._indexes[self._ranks[before] + 1 : self._ranks[step.index]]
        example = f"{new} after {old}: it lacks {len(lacking)}, and counts {step.counted}"
        if new <= old:
            yield "a record comes again", example
            return

        is_same_ring = new.ring == old.ring
        if step.has_new_ring == is_same_ring:
            yield "the same ring is reported as new" if is_same_ring else "two rings are spliced", example

        # A count includes a feed's missed events. In a user's ring, both limits are equal.
        passed = sum(self._source.lengths[old.ring : new.ring]) + new.sequence - old.sequence - 1
        is_exact = len(lacking) <= step.counted <= passed - step.events
        if lacking and not step.counted:
            if not self._is_known_limit(lacking, {old.ring, new.ring}):
                yield "records are omitted without a count", example
        elif is_same_ring and not is_exact:
            yield "a count is wrong", example
        elif (self._promise is Promise.EXACT and not is_exact) or (self._promise is Promise.NOTHING and step.counted):
            yield INEXACT, example

    def _is_known_limit(self, lacking: list[int], read_rings: set[int]) -> bool:
        """Tell whether only whole rings are missing, of which this host may never have heard. Note them."""
        if isinstance(self._source, LiveFeed):
            return False

        rings = self._rings(lacking)
        known = read_rings | {ring for ring in rings if self._source.incarnations[ring] in self._copied}
        if self._promise is not Promise.SOME or rings & known:
            return False
        self.uncounted_rings |= rings
        return True

    def _rings(self, indexes: Iterable[int]) -> set[int]:
        return {self._source.places[index].ring for index in indexes if index in self._ranks}

    def _number(self, index: int) -> tuple[str, int]:
        """Give the session and the sequence number of a feed's message."""
        assert isinstance(self._source, LiveFeed)
        message = self._source.exchange.messages[index]
        return message.packet.payload[:10].decode().rstrip(), message.sequence

    def _lacking(self, indexes: set[int]) -> list[int]:
        """Give what is missing between the first and the last of these records."""
        ranks = [self._ranks[index] for index in indexes]
        return [index for index in self._indexes[min(ranks) : max(ranks)] if index not in indexes]

    def _of_end(self, lacking: list[int], indexes: set[int], codes: list[int], *, is_told: bool) -> Iterator[Breach]:
        """Judge the exit codes of a reader that lacks these records."""
        example = f"it lacks {len(lacking)}, such as {[self._source.places[at] for at in lacking[:1]]}; codes {codes}"
        if any(code > 0 and code != INCOMPLETE for code in codes):
            yield "a reader fails", example
        if lacking and not is_told and not self._is_known_limit(lacking, self._rings(indexes)):
            yield "records are omitted without a report", example
        elif self._promise is Promise.NOTHING and any(codes):
            yield INEXACT, example

    def of_cursor(self, reader: Reader) -> Iterator[Breach]:
        """Judge `ring tail --store --cursor` after its end. It keeps the order only within a stream."""
        returned = reader.returned()
        if wrong := [breach for step in returned.steps for breach in self._wrong_bytes(step)]:
            yield from wrong
            return

        newest: dict[str, int] = {}
        for step in returned.steps:
            if step.is_after_kill:
                newest.clear()
            session, number = self._number(step.index)
            if number <= newest.get(session, 0):
                yield "a record comes again", f"{session} {number} after {newest[session]}"
            newest[session] = number

        # A run that is killed has no exit code.
        is_told = INCOMPLETE in reader.codes or min(reader.codes) < 0
        yield from self._of_end(self._outside_gaps(returned), returned.indexes, reader.codes, is_told=is_told)

    def has_warned(self, reader: Reader) -> bool:
        """Tell whether a reader with a store has given each warning that it owes."""
        returned = reader.returned()
        lacking = self._outside_gaps(returned)
        return not lacking or "missing" in reader.log() or self._is_known_limit(lacking, self._rings(returned.indexes))

    def _outside_gaps(self, returned: Returned) -> list[int]:
        """Give the messages that a reader lacks, and for which it has printed no gap."""
        lacking = self._lacking(returned.indexes & self._ranks.keys())
        return [index for index in lacking if not self._is_in_gap(index, returned)]

    def _is_in_gap(self, index: int, returned: Returned) -> bool:
        session, number = self._number(index)
        return any(session in stream.split("/") and number in numbers for stream, numbers in returned.gaps)

    def of_recorder(self, recorder: Recorder) -> Iterator[Breach]:
        """Judge `ring record` after its end."""
        steps = [Step(record, index_of(record)) for record in recorder.stored()]
        if wrong := [breach for step in steps for breach in self._wrong_bytes(step)]:
            yield from wrong
            return

        times = Counter(step.index for step in steps)
        if len(times) < len(steps):
            yield "a record comes again", f"{len(steps) - len(times)} of {len(times)} are stored twice"

        lacking = self._lacking(set(times))
        if len(recorder.codes) > 1:
            # Only the store can tell of what was lost between two runs, and only for the sessions that it has.
            complete = {self._number(index)[0] for index in times} - recorder.incomplete_sessions()
            lacking = [index for index in lacking if self._number(index)[0] in complete]
        yield from self._of_end(lacking, set(times), recorder.codes, is_told=INCOMPLETE in recorder.codes)
