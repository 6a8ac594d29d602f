"""A clock that jumps. Each process that a sandbox starts afterwards reads it, through moved_clock.c."""

import mmap
import shlex
import subprocess
import time
from pathlib import Path

from sandbox import Sandbox
from venues import SECOND

SOURCE = Path(__file__).with_suffix(".c")
# The fields of `struct shifts`, which have four bytes each.
ORIGIN, JUMPED = range(2)


class MovedClock:
    """Runs at the usual rate between its jumps. The test's own process keeps the real time."""

    def __init__(self, sandbox: Sandbox, now_ns: int) -> None:
        library = sandbox.folder / "moved_clock.so"
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, SOURCE, "-ldl"], check=True)
        file = sandbox.folder / "shifts"
        file.write_bytes(bytes(8))
        with file.open("r+b") as opened:
            self._shifts = memoryview(mmap.mmap(opened.fileno(), 0)).cast("i")
        self._shifts[ORIGIN] = (now_ns - time.time_ns()) // SECOND
        script = sandbox.folder / "moved"
        command = shlex.join(["env", f"LD_PRELOAD={library}", f"MOVED_CLOCK={file}", sandbox.program])
        script.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        script.chmod(0o700)
        sandbox.program = str(script)

    def now_ns(self) -> int:
        """Give the time that the processes see."""
        return time.time_ns() + (self._shifts[ORIGIN] + self._shifts[JUMPED]) * SECOND

    def jump(self, seconds: int) -> None:
        """Move the wall clock and the monotonic clock forwards."""
        assert seconds > 0
        self._shifts[JUMPED] += seconds
