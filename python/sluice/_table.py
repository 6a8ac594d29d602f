"""The messages of one type, with a column for each field."""

from __future__ import annotations

import itertools
import os
import threading
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, cast

from sluice import _columns, _native
from sluice._columns import Prices, Times
from sluice._native import Schemas
from sluice._reports import DamageError, ambiguous, loss, new_losses
from sluice._values import Path

if TYPE_CHECKING:
    import pyarrow
    from typing_extensions import CapsuleType

Files = Path | Iterable[Path] | None
SchemaFiles = Schemas | Files


def schemas_of(given: SchemaFiles, definitions: Files = None) -> Schemas:
    """Return the schemas of an argument: one file, several, or schemas that are read."""
    if not isinstance(given, Schemas):
        return Schemas(*_paths(given), definitions=_paths(definitions))
    if definitions is None:
        return given
    return Schemas(*given.paths, definitions=[*given.definitions, *_paths(definitions)])


def _paths(files: Files) -> list[Path]:
    return [files] if isinstance(files, str | os.PathLike) else list(files or ())


class TableStream:
    """The result of `Store.scan`: an Arrow stream. Each use reads the store again, batch by batch."""

    def __init__(
        self,
        path: str,
        asked: Mapping[str, object],
        schemas: Schemas,
        name: str,
        symbols: list[str],
        partial: bool,
        levels: int | None = None,
    ) -> None:
        self._arguments = (path, asked, schemas, name, symbols, levels)
        self._partial = partial
        reading = _native.TableReading(*self._arguments)
        self._reading: _native.TableReading | None = reading
        self._losses = new_losses(reading.warnings, [])
        self._warned = new_losses(reading.schema_warnings, [])
        self._prices: Prices = "decimal"
        self._times: Times = "ns"
        self._symbol_warning: str | None = None

    def _for_scan(self, prices: Prices, times: Times) -> TableStream:
        _columns.check(prices, times)
        self._prices = prices
        self._times = times
        # Another library reads the stream, so no later moment can warn.
        if self._arguments[4]:
            self._judge_symbols(*_native.TableReading(*self._arguments).foresee_absent_symbols())
        return self

    def _judge_symbols(self, warning: str | None, refusal: str | None) -> None:
        if refusal is not None:
            raise ValueError(refusal)
        if warning is not None and warning != self._symbol_warning:
            self._symbol_warning = warning
            ambiguous(warning)

    @property
    def damage(self) -> list[str]:
        """What the last reading could not read or decode. Complete when the reading has ended."""
        return [text for text, *_ in self._reading.damage] if self._reading is not None else []

    @property
    def lost(self) -> int:
        """How many sequence numbers the selection lacked at the last reading. They can belong to any table."""
        return self._reading.lost if self._reading is not None else 0

    @property
    def warnings(self) -> list[str]:
        """The doubts of the last reading: messages without a table, a schema that may be wrong, and stale rows."""
        return self._reading.schema_warnings if self._reading is not None else []

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> CapsuleType:
        """Return the rows for programs that read Arrow's PyCapsule interface."""
        if (self._prices, self._times) == ("decimal", "ns"):
            return self._begin()
        arrow = _columns.arrow()
        batches = arrow.RecordBatchReader.from_stream(_Unconverted(self))
        tables = (arrow.Table.from_batches([batch]) for batch in batches if batch.num_rows)
        first = next(tables, batches.schema.empty_table())
        schema = _columns.schema_of(first, self._prices, self._times)
        converted = (_columns.converted(table, schema) for table in itertools.chain([first], tables))
        reader = arrow.RecordBatchReader.from_batches(
            schema, (batch for table in converted for batch in table.to_batches())
        )
        return cast("CapsuleType", reader.__arrow_c_stream__())

    def _begin(self) -> CapsuleType:
        self._reading = _native.TableReading(*self._arguments)
        self._losses = new_losses(self._reading.warnings, self._losses)
        return self._reading.arrow(self._partial, threading.get_ident() == threading.main_thread().ident)

    def __getstate__(self) -> dict[str, object]:
        return {**self.__dict__, "_reading": None}

    def __repr__(self) -> str:
        return f"<sluice.TableStream '{self._arguments[0]}' table={self._arguments[3]!r}>"

    def read_all(self, *, prices: Prices | None = None, times: Times | None = None) -> pyarrow.Table:
        """Return all rows as a `pyarrow.Table`. Unknown messages and skipped damage give a `LossWarning`.

        prices, times: as in `Store.table`. None: as given to `Store.scan`.
        """
        prices = self._prices if prices is None else prices
        times = self._times if times is None else times
        _columns.check(prices, times)
        arrow = _columns.arrow()
        try:
            table = arrow.table(_Unconverted(self))
        except arrow.ArrowException as error:
            if self.damage and not self._partial:
                raise DamageError(f"{self.damage[0]}; partial=True reads the rest") from error
            raise
        unnamed = [text for text in self.damage if not text.endswith(tuple(self._losses))]
        if unnamed:
            loss(f"the table is incomplete: {unnamed[0]}")
        new_losses(self.warnings, self._warned)
        if self._reading is not None:
            self._judge_symbols(*self._reading.absent_symbols)
        if table.num_rows == 0 and self._arguments[3].lower() == "book" and not self._arguments[4]:
            ambiguous("the book has no row of any symbol in the selection")
        return _columns.converted(table, _columns.schema_of(table, prices, times))


class _Unconverted:
    """The rows of a stream with decimals and ns."""

    def __init__(self, rows: TableStream) -> None:
        self._rows = rows

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> CapsuleType:
        return self._rows._begin()
