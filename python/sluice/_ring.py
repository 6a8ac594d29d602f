"""Readers of rings that are not of a feed."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from sluice import _layout, _native
from sluice._reader import Reader, check_size, deadline
from sluice._reports import loss
from sluice._values import Path, Start

# Longest time between two checks for signals, and for `close` in another thread.
_PART = 0.05
# Records that are compared with the dtype when a ring is opened.
_PROBED = 64


class _Plain(Reader):
    """Reads the records of a ring as bytes, and reports each loss."""

    dtype: np.dtype[Any]
    next: int
    """The sequence that is read next."""
    lapped = 0
    """Records that this reader did not get, because it was too slow."""

    def __init__(
        self, path: Path, dtype: npt.DTypeLike | None, start: Start, follow: bool, name: str | None, has_bodies: bool
    ) -> None:
        _native.check_local(path)
        self._path, self.dtype = os.fspath(path), _layout.record_type(dtype)
        self._pid, self._is_read = os.getpid(), False
        # A signal handler can call `close` while its thread reads.
        self._lock = threading.RLock()
        # The records behind a loss. They wait here during the warning, because that can be an exception.
        self._held: tuple[npt.NDArray[np.uint8], int, int] | None = None
        ring = self._ring = _native.Records(path, start, follow)
        self.next, self._record_bytes = ring.next, ring.record_bytes
        try:
            self._check_kind(has_bodies)
            self._zero_from = _layout.check_fit(self._path, self.dtype, name, ring)
            if self._zero_from < self._record_bytes and not has_bodies:
                probed = _native.Records(path, "oldest", False).read(_PROBED, 0)
                self._check_end(np.empty(0, np.uint8) if probed is None else probed[0])
        except BaseException:
            ring.close()
            raise

    @property
    def stopped(self) -> bool:
        """Whether no more records come: the producer has stopped and all its records were read, or it is closed."""
        return self.closed or (self._is_read and self._held is None)

    def close(self) -> None:
        """End each loop over this ring, also one that waits in another thread, and close its file."""
        self.closed = True
        self._wake()
        self._bell = None
        if self._pid == os.getpid():
            with self._lock:
                self._ring.close()

    def _check_kind(self, has_bodies: bool) -> None:
        if self._ring.is_feed:
            raise ValueError(f"ring {self._path} holds a feed: open it with sluice.feed()")
        if self._ring.has_bodies != has_bodies:
            has, call = ("has", "bodies") if self._ring.has_bodies else ("has no", "ring")
            raise ValueError(f"ring {self._path} {has} bodies: open it with sluice.{call}()")

    def _check_end(self, records: npt.NDArray[np.uint8]) -> None:
        """Refuse records that have data behind the fields of the dtype."""
        if self._zero_from < self._record_bytes and records.reshape(-1, self._record_bytes)[:, self._zero_from :].any():
            size = self.dtype.itemsize
            raise ValueError(f"ring {self._path}: records of {self._record_bytes} bytes, but the dtype has {size}")

    def _take(self, size: int, timeout: float | None) -> tuple[npt.NDArray[np.uint8], int, int] | None:
        """Wait for records. Returns their bytes, and the flags and the sequence of the last one."""
        check_size(size)
        until, part = deadline(timeout), 0.0
        while not self.stopped:
            if self._lock.acquire(timeout=_PART):
                try:
                    got, lost = self._take_once(size, part)
                finally:
                    self._lock.release()
                if lost:
                    loss(f"the reader was too slow for {lost} records of the ring {self._path}")
                    continue
                if got is not None:
                    return got
            elif self._pid != os.getpid():
                raise RuntimeError("the ring was in use when this process was forked: open it again in the child")
            part = min(_PART, until - time.monotonic())
            if part <= 0:
                break
        return None

    def _take_once(self, size: int, part: float) -> tuple[tuple[npt.NDArray[np.uint8], int, int] | None, int]:
        """Return records, or the number of those that were lost before them."""
        if self._held is None:
            ring = self._ring
            got = ring.read(size, part)
            lost, self.lapped, self.next, self._is_read = (
                ring.lapped - self.lapped,
                ring.lapped,
                ring.next,
                ring.stopped,
            )
            self._held = None if got is None else (*got, self.next - 1)
            if lost:
                return None, lost
        held, self._held = self._held, None
        return held, 0


class Ring(_Plain):
    """A reader of a ring of plain records. Iterate over it to get batches."""

    size: int

    def __init__(
        self,
        path: Path,
        dtype: npt.DTypeLike,
        *,
        start: Start = "oldest",
        follow: bool = False,
        size: int = 8192,
        name: str | None = None,
    ) -> None:
        super().__init__(path, np.dtype(dtype), start, follow, name, has_bodies=False)
        self.size = size

    def __iter__(self) -> Iterator[npt.NDArray[Any]]:
        while (records := self._read(None)) is not None:
            yield records

    def __aiter__(self) -> Ring:
        return self

    async def __anext__(self) -> npt.NDArray[Any]:
        if (records := await self.aread()) is None:
            raise StopAsyncIteration
        return records

    def read(self, timeout: float | None = None) -> npt.NDArray[Any] | None:
        """Wait for records, at most `timeout` seconds, and return all that are there: at most `size`.

        Returns None when nothing came, or when the ring has `stopped`. A batch has no gap inside: the last record has
        the sequence `next - 1`.
        """
        return self._polled(self._read, timeout)

    async def aread(self, timeout: float | None = None) -> npt.NDArray[Any] | None:
        """Do the same as `read` in an event loop. A call that is cancelled has taken no record."""
        return await self._await(self._read, timeout)

    def read_batch(self, size: int, timeout: float | None = None) -> npt.NDArray[np.uint8] | None:
        """Do the same as `read`, but return at most `size` records as bytes."""
        return self._polled(partial(self._read_bytes, size), timeout)

    def _read(self, timeout: float | None) -> npt.NDArray[Any] | None:
        records = self._read_bytes(self.size, timeout)
        return None if records is None else _layout.view(records, self.dtype)

    def _read_bytes(self, size: int, timeout: float | None) -> npt.NDArray[np.uint8] | None:
        if (got := self._take(size, timeout)) is None:
            return None
        self._check_end(got[0])
        return np.ascontiguousarray(got[0].reshape(-1, self._record_bytes)[:, : self.dtype.itemsize]).reshape(-1)


class Record(NamedTuple):
    """A record of a ring with bodies."""

    sequence: int
    fields: Any
    """The fixed part, of the reader's dtype. None without a dtype."""
    flags: int
    """The flags that the writer gave."""
    body: bytes


class Bodies(_Plain):
    """A reader of a ring whose records have bodies of any length. Iterate over it to get each `Record`."""

    def __init__(
        self,
        path: Path,
        dtype: npt.DTypeLike | None = None,
        *,
        start: Start = "oldest",
        follow: bool = False,
        name: str | None = None,
    ) -> None:
        super().__init__(path, dtype, start, follow, name, has_bodies=True)

    def __iter__(self) -> Iterator[Record]:
        while (record := self._read(None)) is not None:
            yield record

    def __aiter__(self) -> Bodies:
        return self

    async def __anext__(self) -> Record:
        if (record := await self.aread()) is None:
            raise StopAsyncIteration
        return record

    def read(self, timeout: float | None = None) -> Record | None:
        """Wait for the next record, at most `timeout` seconds. None: nothing came, or the ring has `stopped`."""
        return self._polled(self._read, timeout)

    async def aread(self, timeout: float | None = None) -> Record | None:
        """Do the same as `read` in an event loop. A call that is cancelled has taken no record."""
        return await self._await(self._read, timeout)

    def _read(self, timeout: float | None) -> Record | None:
        if (got := self._take(1, timeout)) is None:
            return None
        record, flags, sequence = got
        self._check_end(record[: self._record_bytes])
        fields = _layout.view(record[: self.dtype.itemsize], self.dtype)[0] if self.dtype.itemsize else None
        return Record(sequence, fields, flags, record[self._record_bytes :].tobytes())


def ring(
    path: Path,
    dtype: npt.DTypeLike,
    *,
    start: Start = "oldest",
    follow: bool = False,
    size: int = 8192,
    name: str | None = None,
) -> Ring:
    """Read a ring of plain records in batches: NumPy arrays of `dtype`, with at most `size` records each.

    start: "oldest" record, "latest", "new" (the next one that is published), or a sequence of the ring.
    follow: wait for a ring that does not exist yet, and continue when its producer is restarted.
    name: the name of the producer's record type. A ring of another type or another exact size is then refused.

    A ring knows the size of its records, but not their fields. A dtype of another size is a `ValueError`, and so is a
    record with data after the dtype's end. So is a packed dtype whose fields also fit with C's padding: add
    `align=True`, or give `name` if the records are packed.

    Lost records are a `LossWarning`. A lossless producer waits for this reader.
    """
    return Ring(path, dtype, start=start, follow=follow, size=size, name=name)


def bodies(
    path: Path,
    dtype: npt.DTypeLike | None = None,
    *,
    start: Start = "oldest",
    follow: bool = False,
    name: str | None = None,
) -> Bodies:
    """Read a ring whose records have bodies. `dtype` is their fixed part, if they have one. See `sluice.ring`."""
    return Bodies(path, dtype, start=start, follow=follow, name=name)
