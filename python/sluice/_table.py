"""The messages of one type, with a column for each field."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Literal

from sluice import _native
from sluice._columns import converted
from sluice._native import Schemas
from sluice._reports import DamageError, ambiguous, loss, new_losses
from sluice._values import Path

if TYPE_CHECKING:
    from typing_extensions import CapsuleType

Prices = Literal["decimal", "float"]
Times = Literal["ns", "timestamp"]
SchemaFiles = Schemas | Path | Iterable[Path] | None


def schemas_of(given: SchemaFiles) -> Schemas:
    """Return the schemas of an argument: one file, several, or schemas that are read."""
    if isinstance(given, Schemas):
        return given
    return Schemas(given) if isinstance(given, str | os.PathLike) else Schemas(*(given or ()))


class TableStream:
    """The result of `Store.scan`: an Arrow stream. Each use reads the store again, batch by batch."""

    def __init__(
        self,
        path: str,
        asked: Mapping[str, object],
        schemas: Schemas,
        name: str,
        symbols: list[str],
        skip_damage: bool,
        levels: int | None = None,
    ) -> None:
        self._arguments = (path, asked, schemas, name, symbols, levels)
        self._skip_damage = skip_damage
        reading = _native.TableReading(*self._arguments)
        self._reading: _native.TableReading | None = reading
        self._losses = new_losses(reading.warnings, [])
        self._warned = new_losses(reading.schema_warnings, [])

    @property
    def damage(self) -> list[str]:
        """What the last reading could not read or decode. Complete when the reading has ended."""
        return [text for text, *_ in self._reading.damage] if self._reading is not None else []

    @property
    def lost(self) -> int:
        """The sequences in the gaps that meet the selection, at the last reading. They can be of any table."""
        return self._reading.lost if self._reading is not None else 0

    @property
    def warnings(self) -> list[str]:
        """The doubts of the last reading: messages without a table, a schema that may be wrong, and stale rows."""
        return self._reading.schema_warnings if self._reading is not None else []

    def __arrow_c_stream__(self, requested_schema: object | None = None) -> CapsuleType:
        """Return the rows for programs that read Arrow's PyCapsule interface."""
        self._reading = _native.TableReading(*self._arguments)
        self._losses = new_losses(self._reading.warnings, self._losses)
        return self._reading.arrow(self._skip_damage, threading.get_ident() == threading.main_thread().ident)

    def __getstate__(self) -> dict[str, object]:
        return {**self.__dict__, "_reading": None}

    def __repr__(self) -> str:
        return f"<sluice.TableStream '{self._arguments[0]}' table={self._arguments[3]!r}>"

    def read_all(self, *, prices: Prices = "decimal", times: Times = "ns") -> Any:  # noqa: ANN401
        """Return all rows as a `pyarrow.Table`. Unknown messages and skipped damage give a `LossWarning`.

        prices, times: as in `Store.table`.
        """
        if prices not in ("decimal", "float") or times not in ("ns", "timestamp"):
            raise ValueError('prices is "decimal" or "float", and times is "ns" or "timestamp"')
        try:
            import pyarrow
        except ImportError as error:
            raise ImportError("a table needs pyarrow: install it, or pass `Store.scan` to Polars or DuckDB") from error
        try:
            table = pyarrow.table(self)
        except pyarrow.ArrowException as error:
            if self.damage and not self._skip_damage:
                raise DamageError(f"{self.damage[0]}; skip_damage=True reads the rest") from error
            raise
        if self.damage:
            loss(f"the table is incomplete: {self.damage[0]}")
        new_losses(self.warnings, self._warned)
        symbols = ",".join(self._arguments[4])
        if table.num_rows == 0 and symbols != symbols.upper():
            ambiguous(f"the table has no row of {symbols}; capital letters matter: did you mean {symbols.upper()}?")
        elif table.num_rows == 0 and self._arguments[3].lower() == "book":
            ambiguous(f"the book has no row of {symbols or 'any symbol'} in the selection")
        return converted(table, floats=prices == "float", timestamps=times == "timestamp")
