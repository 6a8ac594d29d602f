"""Published feeds, live and from the past."""

from __future__ import annotations

import os
import traceback
from collections.abc import AsyncIterator, Iterator
from functools import partial

import numpy as np
import numpy.typing as npt

from sluice import _handle, _native, _values
from sluice._batch import FEED_DTYPE, Batch, Records
from sluice._native import Message
from sluice._reader import Reader, check_size, is_in_event_loop
from sluice._reports import DamageError, ambiguous, loss
from sluice._values import Begin, Path, Time


class Feed(_native.Feed, Reader[Message]):
    """A reader of a published feed. Iterate over it, or over `batches()`. Any thread can call each method."""

    def __new__(
        cls,
        path: Path | None = None,
        *,
        start: Begin = "oldest",
        events: bool = False,
        follow: bool | None = None,
        store: Path | None = None,
        stream: str | None = None,
        cursor: Path | None = None,
        autosave: bool = True,
        time: Time | None = None,
        sequence: int | str | None = None,
        ring_sequence: int | None = None,
    ) -> Feed:
        """Open the feed: see `sluice.feed`."""
        path, store, cursor = (None if given is None else _handle.anchored(given) for given in (path, store, cursor))
        place, time_ns, first = _begin(start, time, sequence, ring_sequence, has_store=store is not None)
        past: dict[str, object] | None = None
        if store is not None:
            past = {"store": store, "stream": stream, "cursor": cursor, "autosave": autosave}
            past |= {"time_ns": time_ns, "sequence": first}
        elif path is None:
            raise ValueError("a feed needs its ring or its store: give a path, or store =")
        else:
            needs_store = {
                "time" if time is not None else f"a time as start = {start!r}": time_ns is not None,
                "sequence": first is not None,
                "stream": stream is not None,
                "cursor": cursor is not None,
                "autosave": not autosave,
            }
            for argument, is_given in needs_store.items():
                if is_given:
                    raise ValueError(f"{argument} needs the feed's store: give store = too")
        if cursor is not None:
            _handle.take_over(cursor)
        ring = path or ""
        reports = {"events": events, "warn": loss, "error": DamageError}
        number = int.from_bytes(os.urandom(8), "little")
        made = super().__new__(cls, ring, place, follow, past, reports, number, is_in_event_loop())
        made._path = ring
        if cursor is not None:
            _handle.own(cursor, made)
        try:
            for text in made._doubts():
                ambiguous(text)
        except BaseException:
            made.close()
            raise
        return made

    def batches(self, size: int = 8192) -> Iterator[Batch]:
        """Wait for records, then yield all that are there: at most `size` in a batch, gaps and other events too.

        Records that this reader was too slow for are a `LossWarning`, also with `events`. A batch counts as processed
        when the loop asks for the next one. It can have only events, such as the beginning of a stream.
        """
        return _native.Loop(partial(self._batch, size))

    def abatches(self, size: int = 8192) -> AsyncIterator[Batch]:
        """Do the same as `batches` for `async for`."""
        return _AsyncBatches(self, size)

    def read_batch(
        self, size: int, timeout: float | None = None
    ) -> tuple[npt.NDArray[np.uint8], npt.NDArray[np.uint8]] | None:
        """Read one batch as bytes: its records, and their bodies. None: as with `read`."""
        check_size(size)
        try:
            arrays = self._polled(partial(self._read_batch, size), timeout)
        except BaseException as error:
            del self
            traceback.clear_frames(error.__traceback__)
            raise
        return None if arrays is None else arrays[:2]

    def save(self, processed: Message | Batch | None = None) -> None:
        """Write the position after this message or batch to the cursor file. Without one: after the last record.

        All records before it count as processed too. An earlier record than the last one needs `autosave=False`, and
        at most 1,048,576 records may have followed it. The message can be a copy that came back from another process.
        """
        self._save(None if processed is None else processed._ticket)

    def stop(self) -> None:
        """End each loop over this feed, also one that waits in another thread. `save` still works.

        The loop finishes its present record, so the next start with the cursor repeats nothing.
        """
        self._end(False)
        self._wake()

    def close(self) -> None:
        """End each loop, write the position if `autosave` is on, and close all files.

        A signal handler can call it. `save` no longer works afterwards. A record that the loop is still processing
        comes again at the next start: `stop` avoids that.
        """
        self.stop()
        self.closed, self._bell = True, None
        self._release()

    def _replace(self) -> None:
        self._end(True)
        self.close()

    def _batch(self, size: int, timeout: float | None) -> Batch | None:
        check_size(size)
        if (arrays := self._read_batch(size, timeout)) is None:
            return None
        return Batch(arrays[0].view(FEED_DTYPE, Records), arrays[1], arrays[2])


class _AsyncBatches:
    """A loop over batches. It is no generator, because a cancelled wait would end that."""

    def __init__(self, feed: Feed, size: int) -> None:
        self._feed, self._read = feed, partial(feed._batch, size)

    def __aiter__(self) -> _AsyncBatches:
        return self

    async def __anext__(self) -> Batch:
        try:
            batch = await self._feed._await(self._read, None)
        except BaseException as error:
            del self
            traceback.clear_frames(error.__traceback__)
            raise
        if batch is None:
            raise StopAsyncIteration
        return batch


def feed(
    path: Path | None = None,
    *,
    start: Begin = "oldest",
    events: bool = False,
    follow: bool | None = None,
    store: Path | None = None,
    stream: str | None = None,
    cursor: Path | None = None,
    autosave: bool = True,
    time: Time | None = None,
    sequence: int | str | None = None,
    ring_sequence: int | None = None,
) -> Feed:
    """Read a published feed: the file or directory that `publish` names in the configuration.

    start: "oldest" record in the ring, "latest", or "new" (the next one that is published).
    ring_sequence: begin at this record of the ring, as `sluice ring stat` counts them. Not for a feed with parts.
    events: also yield gaps, begin and end of streams, sides that go up or down, and the number of records that this
        reader was too slow for. Without it the loop yields messages only, and each loss is a `LossWarning`.
    follow: by default, the loop continues when a live capture is restarted, and ends with a replay or a run of files.
        With False it ends with any producer, and in a copy with its mirror. With True it continues after any producer,
        and waits for a feed that does not exist yet. A reader that has waited begins with the first record, also with
        "latest" and "new". In a running event loop, the first read waits in place of this call.
    store: the store of the same feed. Records that the ring no longer has come from the store. Every message comes
        once, in order. Messages that neither has are a gap with `not_held`, or without `events` a `LossWarning`.
        Without a ring, the loop yields what the store has. "oldest" is then the oldest record in the store.
        A path without a ring gives an `AmbiguousWarning`: for a backtest, leave out the path.

    These need `store`:

    time: begin at this capture time: a text or a number as `sluice store query --time` takes it, a `date`, a `datetime`
        (without a zone: UTC) or a `numpy.datetime64`. `start` also takes all of these, except numbers.
    sequence: begin at this message of the feed. With several streams it needs `stream`.
    stream: only streams whose key contains this text. If no key contains it, there is an `AmbiguousWarning`.
    cursor: file for the position. The next start continues there, whatever the other arguments are. An older feed of
        this process with the same file is closed, and its loop raises `ValueError`. If another process has the file,
        this call raises `OSError`. A new file gets the reader's beginning at once, also without `autosave`.
    autosave: write the position each second and at the end. A record counts as processed when the program asks for the
        next one, so after a crash the next start can repeat records, but misses none. With False only `Feed.save()`
        writes the position: for programs that process records later.

    A number as `start` is `sequence` with a store. Without a store it is `ring_sequence`, with an `AmbiguousWarning`.

    Two faults of a feed with parts are a `LossWarning` also with `events`: the ring of one part has ended alone, or two
    rings have the same stream. Lost records with unknown sequences, and a missing part of the store, raise
    `DamageError`.
    """
    return Feed(
        path,
        start=start,
        events=events,
        follow=follow,
        store=store,
        stream=stream,
        cursor=cursor,
        autosave=autosave,
        time=time,
        sequence=sequence,
        ring_sequence=ring_sequence,
    )


def _begin(
    start: Begin, time: Time | None, sequence: int | str | None, ring_sequence: int | None, *, has_store: bool
) -> tuple[str | int, int | None, int | None]:
    """Return where a reader begins: a place in the ring, a capture time, and a sequence of the feed."""
    is_place = isinstance(start, str) and start in _values.PLACES
    given = [not is_place or start != "oldest", time is not None, sequence is not None, ring_sequence is not None]
    if sum(given) > 1:
        raise ValueError("start, time, sequence and ring_sequence each name the beginning: give only one of them")
    for text in start, time:
        if isinstance(text, str) and text.partition("..")[2]:
            ambiguous(f"{text!r} is a range, but a reader does not stop at its end: leave the loop, or use a query")
    if time is not None:
        return "oldest", _values.time_range(time)[0], None
    if sequence is not None:
        return "oldest", None, _values.number("sequence", sequence)
    if ring_sequence is not None:
        return _values.number("ring_sequence", ring_sequence), None, None
    if is_place:
        return str(start), None, None
    if not _values.is_number(start):
        try:
            return "oldest", _values.time_range(start)[0], None
        except ValueError as error:
            places = '"oldest", "latest", "new", a sequence or a time'
            raise ValueError(f"start = {start!r}, but it is {places}: {error}") from None
    number = _values.number("start", str(start))
    if _values.looks_like_a_time(number):
        ambiguous(f"start = {number} is a sequence, but looks like a time: write time = or sequence =")
    elif not has_store:
        ambiguous(
            f"start = {number} counts the records of the ring, not the messages of the feed: "
            "write ring_sequence =, or sequence = with store ="
        )
    return ("oldest", None, number) if has_store else (number, None, None)
