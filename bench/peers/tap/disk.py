"""The CPU time that files cost outside their program, until they are on the disk."""

import contextlib
import os
import time
from pathlib import Path

# Among the flags of /proc/PID/stat (Linux, include/linux/sched.h).
PF_KTHREAD = 0x00200000
# The place of those flags after the command's name (proc_pid_stat(5)).
FLAGS_FIELD = 6


def kernel_threads_ns() -> dict[str, int]:
    """Return the CPU time of each of the kernel's own threads. They do the writeback, the journal and completions."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if int((process / "stat").read_text().rpartition(")")[2].split()[FLAGS_FIELD]) & PF_KTHREAD:
                found[process.name] = int((process / "schedstat").read_text().split()[0])
    return found


def sync_ns(folder: Path) -> int:
    """Put the data of the files in a folder on the disk, and return this thread's CPU time for that."""
    total_ns = 0
    for path in filter(Path.is_file, folder.iterdir()):
        # sluice renames a segment when it is sealed, and it has synced it then.
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            before_ns = time.thread_time_ns()
            os.fdatasync(file.fileno())
            total_ns += time.thread_time_ns() - before_ns
    return total_ns


class Writes:
    """The writes into a folder from now on."""

    def __init__(self, folder: Path) -> None:
        sync_ns(folder)
        self.folder = folder
        self.before = kernel_threads_ns()

    def finish_ns(self) -> int:
        """Put them on the disk. Return the CPU time for that, and that of the kernel's threads since the beginning."""
        own_ns = sync_ns(self.folder)
        return own_ns + sum(ns - self.before.get(thread, 0) for thread, ns in kernel_threads_ns().items())
