"""Stores and their queries. Both are plain values: each reading opens the files again."""

from __future__ import annotations

import itertools
import os
import threading
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, replace
from typing import TYPE_CHECKING, Literal, NamedTuple

from sluice import _native, _values
from sluice._columns import Prices, Times
from sluice._coverage import Coverage, coverage
from sluice._native import Message
from sluice._reports import DamageError, loss, new_losses
from sluice._table import Files, SchemaFiles, TableStream, schemas_of
from sluice._values import Day, Numbers, Path, Selection, Time

if TYPE_CHECKING:
    import pyarrow
    from typing_extensions import CapsuleType

# The keys of unplaced packets begin with this.
_UNPLACED = "unplaced/"


@dataclass(frozen=True)
class Stream:
    """A stream of a store."""

    key: str
    messages: int
    """The number of its messages."""
    first: int | None
    """Its lowest sequence."""
    last: int | None
    """Its highest sequence."""

    def __repr__(self) -> str:
        return f"<sluice.Stream '{self.key}' messages={self.messages} first={self.first} last={self.last}>"


class Lost(NamedTuple):
    """Sequences that a stream can have lost."""

    stream: str
    first: int
    last: int | None
    """None if no later sequence is known."""


@dataclass(frozen=True)
class Damage:
    """A part of a store that a query cannot read, or all messages that it lacks for one cause."""

    text: str
    """The file and the cause, as the commands print them."""
    file: str
    records: int | None
    """The records of this part, if their number is known."""
    lost: tuple[Lost, ...]

    def __str__(self) -> str:
        return self.text


def _can_hold(selection: Selection, lost: Lost, times: tuple[int, int]) -> bool:
    """Whether these sequences, which were captured in these times, can be selected ones."""
    sequences = (lost.first, _values.LATEST if lost.last is None else lost.last)
    stream = selection.stream or ""
    return (
        lost.stream.startswith(_UNPLACED) == (selection.unplaced or stream.startswith(_UNPLACED))
        # A group has a port, and is no part of a key. Each stream can then be a selected one.
        and (stream in lost.stream or ":" in stream)
        and _meets(selection.sequence, sequences)
        and _meets(selection.time, times)
    )


def _meets(selected: tuple[int, int] | None, other: tuple[int, int]) -> bool:
    return selected is None or (selected[0] <= other[1] and selected[1] >= other[0])


class Query:
    """The result of `Store.query`: an Arrow stream, and a loop over messages. Each use reads the store again."""

    def __init__(self, path: str, selection: Selection, partial: bool, events: bool, as_export: bool) -> None:
        self._path, self._selection = path, selection
        self._partial, self._events, self._as_export = partial, events, as_export
        reading = _native.Reading(path, asdict(selection))
        self._losses = new_losses(reading.warnings, [])
        self._selected_times = reading.selected_times
        # The store's content now. Records that are pruned before the program reads them are missing.
        self._times = reading.times
        self._sequences = {key: sequences for key, _, sequences in reading.streams if sequences is not None}
        self._known: list[Damage] = []
        self._reading: _native.Reading | None = None

    @property
    def damage(self) -> list[Damage]:
        """The parts that the last reading could not read, at most 10,000. Complete when the reading has ended."""
        found = self._reading.damage if self._reading is not None else []
        return self._known + [
            Damage(text, os.fspath(file), records, tuple(Lost(*each) for each in lost))
            for text, file, records, lost in found
        ]

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> CapsuleType:
        """Return the result for programs that read Arrow's PyCapsule interface. It lets us keep our types."""
        is_main_thread = threading.get_ident() == threading.main_thread().ident
        return self._begin().arrow(self._partial, self._as_export, is_main_thread)

    def __iter__(self) -> Iterator[Message]:
        return self._begin().messages(self._partial, {"events": self._events, "warn": loss, "error": DamageError})

    def __getstate__(self) -> dict[str, object]:
        return {**self.__dict__, "_known": self.damage, "_reading": None}

    def __repr__(self) -> str:
        return f"<sluice.Query '{self._path}' stream={self._selection.stream!r}>"

    def _begin(self) -> _native.Reading:
        reading = _native.Reading(self._path, asdict(self._selection))
        self._known, self._reading = self._pruned(reading), None
        if self._known and not self._partial:
            raise DamageError(f"{self._known[0]}; a new query, or partial=True, reads the rest")
        if reading.times != self._times:
            self._losses = new_losses(reading.warnings, self._losses)
        self._reading = reading
        return reading

    def _pruned(self, now: _native.Reading) -> list[Damage]:
        """Return the selected records that were deleted since the query was made."""
        if self._times is None:
            return []
        oldest = self._times[1] if now.times is None else now.times[0]
        firsts = {key: sequences[0] for key, _, sequences in now.streams if sequences is not None}
        gone = (Lost(key, first, firsts.get(key, last + 1) - 1) for key, (first, last) in self._sequences.items())
        gone = (each for each in gone if each.last is not None and each.last >= each.first)
        selection = replace(self._selection, time=self._selected_times)
        lost = tuple(each for each in gone if _can_hold(selection, each, (self._times[0], oldest)))
        if not lost:
            return []
        listed = "; ".join(f"{each.stream} {each.first}..={each.last}" for each in lost[:10])
        return [
            Damage(f"{self._path}: records were deleted after the query was made: {listed}", self._path, None, lost)
        ]


def _has_capture_name(path: str) -> bool:
    """Whether a file, or one of the first files below a folder, is named like a capture."""
    below = (name for _, _, names in os.walk(path) for name in names)
    names = [os.path.basename(path)] if os.path.isfile(path) else itertools.islice(below, 1000)
    return any(".pcap" in name for name in names)


class Store:
    """A store: the folder that a capture writes, or one `.tri` file."""

    def __init__(self, path: Path, schemas: SchemaFiles = None, *, definitions: Files = None) -> None:
        self._schemas = schemas_of(schemas, definitions)
        self._shown = os.fspath(path)
        # A copy in another process, or a later query, can have another working directory.
        self._path = _values.absolute("path", path)
        try:
            reading = _native.Reading(self._path, asdict(Selection()))
        except (OSError, ValueError) as error:
            is_no_store = os.path.isfile(self._path) or isinstance(error, FileNotFoundError)
            if not (is_no_store and _has_capture_name(self._path)):
                raise
            command = f"sluice feed arbitrate {self._shown} --out DIR"
            advice = f'"{command}" makes a store of it, and sluice.coverage(path) checks it'
            kind = "a folder of captures" if os.path.isdir(self._path) else "a capture"
            raise type(error)(f"{self._shown} is {kind}: {advice}") from error
        self._times = reading.times
        self._streams = [
            Stream(key, messages, *(sequences or (None, None)))
            for key, messages, sequences in reading.streams
            if not key.startswith(_UNPLACED)
        ]

    @property
    def streams(self) -> list[Stream]:
        """The streams that the store held when it was opened, without those of unplaced packets."""
        return list(self._streams)

    @property
    def times(self) -> tuple[int, int] | None:
        """The first and the last capture time that the store held when it was opened, in ns since 1970."""
        return self._times

    def coverage(
        self,
        start: Time | None = None,
        end: Time | None = None,
        *,
        time: Time | None = None,
        day: Day | None = None,
        hours: Path | None = None,
        without: str | Iterable[str] = (),
        quiet_group: str | Iterable[str] = (),
    ) -> Coverage:
        """Judge whether the store is complete, as `sluice store coverage` does. It tests no checksums.

        start, end, time, day, hours: as in `Store.query`. Without a time, each session must be whole.
        without: names or groups of the channels to leave out.
        quiet_group: groups that are quiet by design. Their gaps count, but their silence does not.
        """
        return coverage(
            self._path, start, end, time=time, day=day, hours=hours, without=without, quiet_group=quiet_group
        )

    def query(
        self,
        stream: str | None = None,
        start: Time | None = None,
        end: Time | None = None,
        *,
        time: Time | None = None,
        day: Day | None = None,
        hours: Path | None = None,
        sequence: Numbers | None = None,
        sequences: Numbers | None = None,
        arrival: Numbers | None = None,
        partial: bool = False,
        skip_damage: bool = False,
        unplaced: bool = False,
        events: bool = False,
        columns: Literal["compact", "export"] = "compact",
    ) -> Query:
        """Select records by stream, by capture time or by sequence.

        stream: key of the stream, or a part that only one key contains. A multicast group, such as
            "239.1.1.1:30001", selects all runs of its channel. None: all streams.
        time, sequence, arrival: as the flags of `sluice store query`, for example "1710509400..1710509460" or "100..".
            Sequences and arrival indexes can also be a number, a `range`, or a pair of the first and the last.
        start, end: first and last capture time; both belong to the result. A text or a float is one end of `time`. A
            date is the complete day. A datetime without a zone is UTC. A whole number is nanoseconds since 1970.
        day: a trading day in place of a time, as `--day`: a date, or "last". Each channel gets its own range for it.
        hours: a TOML file whose `[feed.hours]` replace the stored trading hours, as `--hours`.
        sequences: the same as `sequence`.
        partial: give what there is, and list the rest in `Query.damage`. Without it, the reading fails if the verdict
            for the selection is "Incomplete", or if a record is damaged.
        skip_damage: the same as `partial`.
        unplaced: select the unplaced packets instead of the messages. Their body is the whole frame.
        events: a loop also yields gaps and other events, as `sluice.feed` does. A table always has them.
        columns: "export" gives the order and the types of `sluice store export` and `sluice store serve`. With
            "compact", `stream`, `kind` and `side` are dictionaries, and `flags` is uint16. Its column `filled` is true
            for a gap whose messages are all in the store by now.

        The result is an Arrow stream: pass it to `pyarrow.table`, `polars.DataFrame`, `pandas.DataFrame.from_arrow` or
        DuckDB. Each of them reads it from the store again, batch by batch. A loop over it yields each `Message`. A
        recovered message comes where it arrived, after its gap, with `late` set.

        A `LossWarning` at this call names each cause of a loss, and each time that is not proved.

        Records that are pruned after this call count as missing. After Ctrl-C, a table ends with its library's
        exception, and `KeyboardInterrupt` follows.
        """
        if columns not in ("compact", "export"):
            raise ValueError(f'columns = {columns!r}, but it is "compact" or "export"')
        if sequence is not None and sequences is not None:
            raise ValueError("give either sequence, or sequences")
        asked = sequences if sequence is None else sequence
        selection = _values.selection(
            start=start,
            end=end,
            time=time,
            day=day,
            hours=hours,
            stream=stream,
            sequence=asked,
            arrival=arrival,
            unplaced=unplaced,
        )
        return Query(self._path, selection, partial or skip_damage, events, columns == "export")

    @property
    def tables(self) -> list[str]:
        """The names of the tables that its messages can have."""
        return _native.TableReading(self._path, asdict(Selection()), self._schemas, "other", []).tables

    def table(
        self,
        name: str,
        symbol: str | Iterable[str] | None = None,
        start: Time | None = None,
        end: Time | None = None,
        *,
        time: Time | None = None,
        day: Day | None = None,
        hours: Path | None = None,
        stream: str | None = None,
        partial: bool = False,
        skip_damage: bool = False,
        prices: Prices = "decimal",
        times: Times = "ns",
        levels: int | None = None,
        sequence: Numbers | None = None,
    ) -> pyarrow.Table:
        """Return the trades, the order book, or the messages of one type as a `pyarrow.Table`.

        name: "trades" or "book", for IEX, Nasdaq ITCH, CME, Cboe's US equities and NYSE's Integrated Feed.
            Or a type of message from `Store.tables`, such as "quote".
        symbol: one symbol, "AAPL,MSFT", or a list. None: all.
            A number of an instrument gets its symbol from the definitions.
            A symbol without a row gives an `AmbiguousWarning`, and one that the store does not know a `ValueError`.
        levels: for the name "book": the price levels of each side, from 1 (the default) to 50.
            Stale rows give a `LossWarning`.
        start, end, time, day, hours, stream, sequence, partial, skip_damage: as in `Store.query`.
        prices: "float" gives floats in place of exact decimals, also in groups.
        times: "timestamp" gives timestamps in UTC for the columns with nanoseconds since 1970, except in groups.

        Losses give a `LossWarning` as in `Store.query`. So do messages that no schema describes.
        """
        selection = _values.selection(
            start=start,
            end=end,
            time=time,
            day=day,
            hours=hours,
            stream=stream,
            sequence=sequence,
            is_book=name.lower() == "book",
        )
        return self._rows(name, symbol, selection, partial or skip_damage, levels).read_all(prices=prices, times=times)

    def scan(
        self,
        name: str,
        symbol: str | Iterable[str] | None = None,
        start: Time | None = None,
        end: Time | None = None,
        *,
        time: Time | None = None,
        day: Day | None = None,
        hours: Path | None = None,
        stream: str | None = None,
        partial: bool = False,
        skip_damage: bool = False,
        prices: Prices = "decimal",
        times: Times = "ns",
        levels: int | None = None,
        sequence: Numbers | None = None,
    ) -> TableStream:
        """Return the rows of `Store.table` as an Arrow stream. It needs no memory for all rows.

        Only `prices` and `times` need pyarrow. The first rows decide which columns are times.
        It warns of losses, but not of skipped damage: read its `damage` afterwards.
        """
        selection = _values.selection(
            start=start,
            end=end,
            time=time,
            day=day,
            hours=hours,
            stream=stream,
            sequence=sequence,
            is_book=name.lower() == "book",
        )
        return self._rows(name, symbol, selection, partial or skip_damage, levels)._for_scan(prices, times)

    def _rows(
        self, name: str, symbol: str | Iterable[str] | None, selection: Selection, partial: bool, levels: int | None
    ) -> TableStream:
        symbols = [] if symbol is None else _values.texts("symbol", symbol)
        if symbol is not None and not (symbols and all(symbols)):
            raise ValueError(f"symbol = {symbol!r} is empty: give None for all symbols")
        if levels is not None and not 1 <= levels <= 50:
            raise ValueError(f"levels = {levels!r}, but a book has 1 to 50 levels")
        return TableStream(self._path, asdict(selection), self._schemas, name, symbols, partial, levels)

    def __repr__(self) -> str:
        return f"<sluice.Store '{self._shown}'>"


def store(path: Path, schemas: SchemaFiles = None, *, definitions: Files = None) -> Store:
    """Open a store to read it. A capture can write to it at the same time.

    schemas: the SBE files of the feed, for `Store.table`. IEX and ITCH 5.0 need none.
        If the store has several protocols, write "PROTOCOL=FILE".
    definitions: CME's `secdef.dat` or NYSE's symbol mapping, if the store lacks the feed's own definitions.
        They give symbols and quoted prices to the tables "trades" and "book".

    Python knows only the built-in protocols. Messages of your own `[[protocol]]` are in the table "other".
    """
    return Store(path, schemas, definitions=definitions)
