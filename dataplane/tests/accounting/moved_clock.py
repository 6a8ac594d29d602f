"""The clock of a host. Each process that the host starts reads it, through moved_clock.c."""

import mmap
import os
import subprocess
import tempfile
import time
from functools import cache
from pathlib import Path
from random import Random

from sandbox import Sandbox
from venues import SECOND
from week import DAY, HOUR, MINUTE

SOURCE = Path(__file__).with_suffix(".c")
# The fields of `struct shifts`, which have four bytes each.
ORIGIN, JUMPED = range(2)
# 2027 and 2028. They follow each date that a case names, so the days of its files are over.
FIRST_DATE_NS, DATES = 20_819 * DAY, 731
# A case ends long before the next full hour, so the host's speed does not decide on which side of midnight it ends.
PAST_THE_HOUR_NS = 5 * MINUTE


def begin_of(case: str) -> int:
    """Choose the date and the hour at which a case begins."""
    return FIRST_DATE_NS + Random(f"clock {case}").randrange(DATES * 24) * HOUR + PAST_THE_HOUR_NS


@cache
def _library() -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        library = Path(folder, "library")
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, SOURCE, "-ldl"], check=True)
        return library.read_bytes()


class MovedClock:
    """Runs at the usual rate between its jumps. The test's own process keeps the real time.

    The dates of files keep the first shift. So after `set` to an earlier time, new files are dated in the future.
    """

    def __init__(self, sandbox: Sandbox, now_ns: int) -> None:
        library = sandbox.folder / "moved_clock.so"
        library.write_bytes(_library())
        file = sandbox.folder / "shifts"
        file.write_bytes(bytes(8))
        with file.open("r+b") as opened:
            self._shifts = memoryview(mmap.mmap(opened.fileno(), 0)).cast("i")

        self._environment = sandbox.environment
        self.set(now_ns)
        self._files_s = self._shifts[ORIGIN]
        self._environment.update(LD_PRELOAD=str(library), MOVED_CLOCK=str(file), MOVED_CLOCK_FILES=str(self._files_s))

    def set(self, now_ns: int, *, may_jump: bool = False) -> None:
        """Begin at another time, while no process runs. For jumps, the library must take over stamps and waits."""
        self._shifts[ORIGIN] = (now_ns - time.time_ns()) // SECOND
        self._shifts[JUMPED] = 0
        if may_jump:
            self._environment["MOVED_CLOCK_JUMPS"] = "1"
        else:
            self._environment.pop("MOVED_CLOCK_JUMPS", None)

    def now_ns(self) -> int:
        """Give the time that the processes see."""
        return time.time_ns() + (self._shifts[ORIGIN] + self._shifts[JUMPED]) * SECOND

    def jump(self, seconds: int) -> None:
        """Move the wall clock and the monotonic clock forwards."""
        assert seconds > 0
        assert "MOVED_CLOCK_JUMPS" in self._environment
        self._shifts[JUMPED] += seconds

    def date_file(self, path: Path, ns: int) -> None:
        """Let the processes see this time as the last change of a file."""
        real_ns = ns - self._files_s * SECOND
        os.utime(path, ns=(real_ns, real_ns))
