"""Gives a table floats for its prices, or timestamps for its times."""

from __future__ import annotations

from typing import Any

# A time since 1970 lies between the years 2001 and 2128. Times of the day and durations are smaller.
_TIMES_NS = range(10**18, 5 * 10**18)
# The names of such times in IEX, and in the SBE schemas of the venues.
_TIME_WORDS = ("time", "_ns")


def converted(table: Any, *, floats: bool, timestamps: bool) -> Any:  # noqa: ANN401
    """Return a `pyarrow.Table` with other types for its decimals with a fraction, or for its times since 1970."""
    import pyarrow
    import pyarrow.compute

    types = pyarrow.types

    def with_kind(kind: Any, decimal: Any) -> Any:  # noqa: ANN401
        if types.is_struct(kind):
            return pyarrow.struct([field.with_type(with_kind(field.type, decimal)) for field in kind])
        if types.is_list(kind):
            return pyarrow.list_(kind.value_field.with_type(with_kind(kind.value_type, decimal)))
        return decimal if types.is_decimal(kind) and kind.scale > 0 else kind

    def is_time(name: str, column: Any) -> bool:  # noqa: ANN401
        if not (types.is_int64(column.type) and any(word in name.lower() for word in _TIME_WORDS)):
            return False
        highest = pyarrow.compute.max(column).as_py()
        return name.endswith(("_capture_ns", "_send_ns", "timestamp_ns")) if highest is None else highest in _TIMES_NS

    for place, (name, column) in enumerate(zip(table.column_names, table.columns, strict=True)):
        if floats and with_kind(column.type, pyarrow.float64()) != column.type:
            # Arrow's own cast can miss the nearest float: 6.64 would be 6.640000000000001.
            texts = column.cast(with_kind(column.type, pyarrow.string()))
            table = table.set_column(place, name, texts.cast(with_kind(column.type, pyarrow.float64())))
        elif timestamps and is_time(name, column):
            table = table.set_column(place, name, column.cast(pyarrow.timestamp("ns", "UTC")))
    return table
