"""Whether a dtype fits the records of a ring. A ring's header has their size in whole words, and no fields."""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

from sluice import _native

_WORD = 8
_LINE = 64


def record_type(dtype: npt.DTypeLike | None) -> np.dtype[Any]:
    """Return the type of a ring's records. None and `bytes` are a type without bytes."""
    kind: np.dtype[Any] = np.dtype([]) if dtype is None or dtype is bytes else np.dtype(dtype)
    if kind.hasobject:
        raise ValueError(f"the dtype {kind} has Python objects, but a ring holds only plain data")
    return kind


def view(rows: npt.NDArray[np.uint8], dtype: np.dtype[Any]) -> npt.NDArray[Any]:
    """Return bytes as an array of records."""
    # NumPy has no view of an array as a type like ("u8", 7).
    kind, shape = dtype.subdtype or (dtype, ())
    return rows.view(kind).reshape(-1, *shape)


def alignment(dtype: np.dtype[Any]) -> int:
    """Return the alignment that this type has in C and in Rust."""
    natural = _natural(dtype)
    return natural if _is_aligned(dtype) and dtype.itemsize % natural == 0 else 1


def check_unique(dtype: np.dtype[Any], record_bytes: int) -> None:
    """Refuse a packed dtype if the same fields with C's padding fit the ring too."""
    if dtype.itemsize < record_bytes and not _is_aligned(dtype) and _in_c(dtype).itemsize <= record_bytes:
        raise ValueError(
            f"the dtype is packed into {dtype.itemsize} bytes, but in C and Rust its fields have "
            f"{_in_c(dtype).itemsize}: give align=True to numpy.dtype. If the records are packed, "
            f"fill the dtype up to {record_bytes} bytes, or give name ="
        )


def check_fit(path: str, dtype: np.dtype[Any], name: str | None, ring: _native.Records) -> int:
    """Refuse a dtype that does not fit a ring. Returns the byte of a record from which all must be zero."""
    size, found = dtype.itemsize, ring.record_bytes
    words = rounded(size)
    # A producer in Rust can fill its slots up to whole cache lines. Its ring has a signature.
    line = rounded(words + _WORD, _LINE) - _WORD if ring.signature and not ring.has_bodies else words
    if found not in (words, line) or (size == 0 and not ring.has_bodies):
        raise ValueError(f"ring {path}: records of {found} bytes, but the dtype has {size}")
    if name is not None and ring.signature:
        if all(_native.signature(name, size, align) != ring.signature for align in (1, 2, 4, 8)):
            raise ValueError(f"ring {path}: its records are not a type {name} of {size} bytes")
        return found
    check_unique(dtype, found)
    # The padding at the end of a C struct can have any value.
    is_opaque = dtype.names is None and dtype.subdtype is None and dtype.kind in "VS"
    return rounded(size, _WORD if is_opaque else _natural(dtype))


def rounded(size: int, step: int = _WORD) -> int:
    """Round up to whole words, or to another step."""
    return -(-size // step) * step


def _in_c(dtype: np.dtype[Any]) -> np.dtype[Any]:
    """Return the same fields with the padding of a C compiler."""
    if dtype.subdtype is not None:
        return np.dtype((_in_c(dtype.subdtype[0]), dtype.subdtype[1]))
    if dtype.names is None:
        return dtype
    return np.dtype([(name, _in_c(dtype[name])) for name in dtype.names], align=True)


def _natural(dtype: np.dtype[Any]) -> int:
    """Return the alignment of the largest field. NumPy 1.24 gives 0 for a type without fields."""
    return max(1, min(_in_c(dtype).alignment, _WORD))


def _is_aligned(dtype: np.dtype[Any]) -> bool:
    fields = (dtype.base.fields or {}).values()
    return all(offset % _natural(kind) == 0 and _is_aligned(kind) for kind, offset, *_ in fields)
