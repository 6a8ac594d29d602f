"""Readers of rings that are not of a feed."""

from __future__ import annotations

import contextlib
import os
import threading
import time
import traceback
from collections.abc import Iterator
from functools import partial
from typing import Any, NamedTuple, TypeVar

import numpy as np
import numpy.typing as npt

from sluice import _handle, _layout, _native
from sluice._reader import Reader, check_size, deadline, is_in_event_loop
from sluice._reports import loss
from sluice._values import Path, Start

_Item = TypeVar("_Item")

# Time between two checks for a ring that does not exist yet.
_RETRY = 0.005
# Longest time between two checks for signals, and for `close` in another thread.
_PART = 0.05
# Records that are compared with the dtype when a ring is opened.
_PROBED = 64


class _Plain(Reader[_Item]):
    """Reads the records of a ring as bytes, and reports each loss."""

    dtype: np.dtype[Any]
    next = 1
    """The sequence that is read next."""
    lapped = 0
    """Records that this reader did not get, because it was too slow or its mirror has missed them."""
    restarts = 0
    """Changes to a new producer, with `follow`. It rises with the first records of that producer."""

    def __init__(
        self, path: Path, dtype: npt.DTypeLike | None, start: Start, follow: bool, name: str | None, has_bodies: bool
    ) -> None:
        self._path = _handle.anchored(path)
        self.dtype = _layout.record_type(dtype)
        self._start = start
        self._follow = follow
        self._name = name
        self._has_bodies = has_bodies
        self._pid, self._is_read = os.getpid(), False
        # A signal handler can call `close` while its thread reads.
        self._lock = threading.RLock()
        # The records behind a loss. They wait here during the warning, because that can be an exception.
        self._held: tuple[npt.NDArray[np.uint8], int, int] | None = None
        self._ring: _native.Records | None = None
        self._attach(was_first=False)
        while self._ring is None and not is_in_event_loop():
            time.sleep(_RETRY)
            self._attach(was_first=True)

    def __iter__(self) -> Iterator[_Item]:
        return _native.Loop(self._read)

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
                if self._ring is not None:
                    self._ring.close()

    def _attach(self, *, was_first: bool) -> _native.Records | None:
        """Try once to open the ring. None: the reader follows, and the ring does not exist yet."""
        try:
            ring = _native.Records(self._path, self._start, self._follow, was_first, register=True)
        except FileNotFoundError:
            if self._follow:
                return None
            raise
        try:
            self._check(ring)
        except BaseException:
            ring.close()
            raise
        self.next = ring.next
        self._ring = ring
        if self.closed:
            ring.close()
        return ring

    def _check(self, ring: _native.Records) -> None:
        """Refuse a ring with other records."""
        self._check_kind(ring)
        self._record_bytes = ring.record_bytes
        self._zero_from = _layout.check_fit(self._path, self.dtype, self._name, ring)
        if self._zero_from < self._record_bytes and not self._has_bodies:
            # A producer that has waited for this reader can have ended already. Each read checks its records too.
            with contextlib.suppress(FileNotFoundError):
                probe = _native.Records(self._path, "oldest", follow=False, was_first=False, register=False)
                if (probed := probe.read(_PROBED, 0)) is not None:
                    self._check_end(probed[0])

    def _check_kind(self, ring: _native.Records) -> None:
        if ring.is_feed:
            raise ValueError(f"ring {self._path} holds a feed: open it with sluice.feed()")
        if ring.has_bodies != self._has_bodies:
            has, call = ("has", "bodies") if ring.has_bodies else ("has no", "ring")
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
                    loss(
                        f"the reader was too slow for {lost} records of {self._path}, or its mirror has missed them"
                        " (1 can stand for an unknown number)"
                    )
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
            if (ring := self._ring or self._attach(was_first=True)) is None:
                time.sleep(min(part, _RETRY))
                return None, 0
            got = ring.read(size, part)
            self.next = ring.next
            self.restarts = ring.restarts
            self._is_read = ring.stopped
            self._held = None if got is None else (*got, self.next - 1)
            if lost := ring.lapped - self.lapped:
                self.lapped += lost
                return None, lost
        held, self._held = self._held, None
        return held, 0


class Ring(_Plain[npt.NDArray[Any]]):
    """A reader of a ring of plain records. Iterate over it to get batches.

    A batch has all records that are there, at most `size`. They are from one producer, and have no gap between them:
    the last one has the sequence `next - 1`.
    """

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

    def read_batch(self, size: int, timeout: float | None = None) -> npt.NDArray[np.uint8] | None:
        """Do the same as `read`, but return at most `size` records as bytes."""
        try:
            return self._polled(partial(self._read_bytes, size), timeout)
        except BaseException as error:
            del self
            traceback.clear_frames(error.__traceback__)
            raise

    def _read(self, timeout: float | None) -> npt.NDArray[Any] | None:
        records = self._read_bytes(self.size, timeout)
        return None if records is None else _layout.view(records, self.dtype)

    def _read_bytes(self, size: int, timeout: float | None) -> npt.NDArray[np.uint8] | None:
        if (got := self._take(size, timeout)) is None:
            return None
        if self._record_bytes == self.dtype.itemsize:
            return got[0]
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


class Bodies(_Plain[Record]):
    """A reader of a ring whose records have bodies of varying length. Iterate over it to get each `Record`."""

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
    follow: wait for a ring that does not exist yet, and continue when its producer is restarted: `restarts` counts
        that. A reader that has waited begins with record 1, also with "latest" and "new". In a running event loop, the
        first read waits in place of this call.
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
