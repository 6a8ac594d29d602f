"""The common part of readers: waits of an event loop.

No thread ever takes a record for the loop. A thread only makes a descriptor readable, and the loop then reads without
waiting. So a wait that is cancelled loses nothing.
"""

from __future__ import annotations

import contextlib
import math
import os
import sys
import threading
import time
import traceback
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, TypeVar

from sluice import _native
from sluice._handle import Handle

if TYPE_CHECKING:
    from typing_extensions import Self

_T = TypeVar("_T")
_Item = TypeVar("_Item")

# While records are there, other tasks get a turn after this many seconds.
_TURN = 0.002
# An idle thread checks this often whether its reader still exists.
_IDLE = 0.5


class Doorbell:
    """A descriptor that is readable when a reader may have a record."""

    def __init__(self, path: str) -> None:
        self.pid = os.getpid()
        self.descriptor = os.eventfd(1, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._armed = threading.Event()
        weakref.finalize(self, os.close, self.descriptor).atexit = False
        work = (weakref.ref(self), self._armed, _native.Watch(path))
        threading.Thread(target=_watch, args=work, name="sluice-doorbell", daemon=True).start()

    def ring(self) -> None:
        """Make the descriptor readable."""
        os.eventfd_write(self.descriptor, 1)

    def clear(self) -> None:
        """Make the descriptor not readable."""
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(self.descriptor)

    def arm(self) -> None:
        """Ring at the next record, and after 50 ms at the latest. The store and the producer's end give no signal."""
        self._armed.set()

    async def wait(self, timeout: float) -> None:
        """Wait until the descriptor is readable, at most `timeout` seconds."""
        # Most programs have no event loop, and should not pay for this import.
        import asyncio

        loop, rung = asyncio.get_running_loop(), asyncio.Event()
        with contextlib.ExitStack() as stack:
            # A loop has one callback for a descriptor, but two tasks can wait for one reader.
            own = os.dup(self.descriptor)
            stack.callback(os.close, own)
            loop.add_reader(own, rung.set)
            stack.callback(loop.remove_reader, own)
            if timeout < math.inf:
                stack.callback(loop.call_later(timeout, rung.set).cancel)
            await rung.wait()


def _watch(bell: weakref.ref[Doorbell], armed: threading.Event, watch: _native.Watch) -> None:
    while bell() is not None:
        if armed.wait(_IDLE):
            armed.clear()
            watch.wait()
            if (alive := bell()) is not None:
                alive.ring()
            del alive


class Reader(Handle, Generic[_Item]):
    """A reader of a ring.

    A console keeps the traceback of its last exception, with the variables of all frames. A lossless producer would
    wait for a reader that only these frames hold. So each call that waits clears its frames when it raises.
    A decorator for this would cost one more call for each record.
    """

    _path: str
    _bell: Doorbell | None = None
    _turn_ends = 0.0

    @property
    def stopped(self) -> bool:
        """Whether no more records come."""
        raise NotImplementedError

    def read(self, timeout: float | None = None) -> _Item | None:
        """Wait for the next item of the loop, at most `timeout` seconds. None: nothing came, or it has `stopped`."""
        try:
            return self._polled(self._read, timeout)
        except BaseException as error:
            del self
            traceback.clear_frames(error.__traceback__)
            raise

    async def aread(self, timeout: float | None = None) -> _Item | None:
        """Do the same as `read` in an event loop. A call that is cancelled has taken no record.

        Do not use `asyncio.to_thread(reader.read)` with a timeout: its thread continues, and takes a record.
        A feed with a store reads files and writes its cursor in the event loop.
        """
        try:
            return await self._await(self._read, timeout)
        except BaseException as error:
            del self
            traceback.clear_frames(error.__traceback__)
            raise

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> _Item:
        try:
            item = await self._await(self._read, None)
        except BaseException as error:
            del self
            traceback.clear_frames(error.__traceback__)
            raise
        if item is None:
            raise StopAsyncIteration
        return item

    def fileno(self) -> int:
        """Return a descriptor for `select`. When it is readable, call `read(0)` until that returns None.

        It can be readable without a record, and it stays readable when the reader has stopped.
        """
        if self.closed:
            raise ValueError("the reader is closed")
        return self._doorbell().descriptor

    def _read(self, timeout: float | None) -> _Item | None:
        raise NotImplementedError

    def _is_behind(self) -> bool:
        """Whether the reader searches a store. It then needs time of its own, and no signal of the ring."""
        return False

    def _doorbell(self) -> Doorbell:
        bell = self._own_bell() or Doorbell(self._path)
        self._bell = bell
        return bell

    def _own_bell(self) -> Doorbell | None:
        """Return the doorbell, unless this process has it from its parent."""
        bell = self._bell
        return bell if bell is not None and bell.pid == os.getpid() else None

    def _wake(self) -> None:
        """End the waits of event loops."""
        if (bell := self._own_bell()) is not None:
            bell.ring()

    def _polled(self, read: Callable[[float | None], _T | None], timeout: float | None) -> _T | None:
        """Read, and keep the doorbell in step."""
        got = read(timeout)
        if got is not None or (bell := self._own_bell()) is None:
            return got
        # The bell can have rung for a record that came after the read.
        bell.clear()
        is_idle = False
        try:
            is_behind = self._is_behind()
            got = read(_TURN if is_behind else 0)
            is_idle = got is None and not is_behind and not self.stopped
        finally:
            if is_idle:
                bell.arm()
            else:
                bell.ring()
        return got

    async def _await(self, read: Callable[[float | None], _T | None], timeout: float | None) -> _T | None:
        """Wait for the result of `read` in an event loop. No `await` comes between the read and the return."""
        until = deadline(timeout)
        if time.monotonic() > self._turn_ends:
            import asyncio

            await asyncio.sleep(0)
            self._turn_ends = time.monotonic() + _TURN
        while (got := self._polled(read, 0)) is None:
            if self.stopped or (left := until - time.monotonic()) <= 0:
                return read(0)
            await self._doorbell().wait(left)
        return got


def is_in_event_loop() -> bool:
    """Whether a wait of this thread would stop the tasks of asyncio."""
    try:
        sys.modules["asyncio"].get_running_loop()
    except (KeyError, RuntimeError):
        return False
    return True


def deadline(timeout: float | None) -> float:
    """Return the end of a wait on the monotonic clock."""
    if timeout is not None and math.isnan(timeout):
        raise ValueError(f"timeout = {timeout}, but a timeout is a number of seconds")
    return math.inf if timeout is None else time.monotonic() + max(timeout, 0)


def check_size(size: int) -> None:
    """Refuse a batch without room: it would seem to be the end."""
    if size < 1:
        raise ValueError(f"size = {size}, but a batch holds at least one record")
