"""The pages that a program gets in a trial: huge ones for sluice's frames, and touched ones for all files."""

import contextlib
import mmap
import re
from collections.abc import Iterator
from pathlib import Path

from .capture import Process

TRANSPARENT = Path("/sys/kernel/mm/transparent_hugepage")
# As `sluice-tune` sets it.
SHMEM_ENABLED = "within_size"
HUGE_PAGE_KIB = 2048
# More than the files of any trial.
TOUCHED_BYTES = 350 << 20
# Linux reports only free blocks of 2 MiB or more to the host of a virtual machine (mm/page_reporting.c).
HELD_PAGE_EVERY_BYTES = 1 << 20


@contextlib.contextmanager
def chosen(name: str, value: str) -> Iterator[None]:
    """Change a setting of the host's transparent huge pages for a time."""
    path = TRANSPARENT / name
    before = path.read_text().partition("[")[2].partition("]")[0]
    try:
        path.write_text(value)
        yield
    finally:
        path.write_text(before)


@contextlib.contextmanager
def huge_frames() -> Iterator[None]:
    """Give huge pages to the frames of a sluice that starts meanwhile, also if cached files fill the memory."""
    with chosen("shmem_enabled", SHMEM_ENABLED), chosen("defrag", "always"):
        yield


def require_huge_frames(process: Process) -> None:
    """Each queue's frames are a shared mapping of /dev/zero. Only its end may have small pages."""
    mappings = Path(f"/proc/{process.child.pid}/smaps").read_text()
    found = re.findall(r"/dev/zero.*?\nSize: +(\d+).*?\nShmemPmdMapped: +(\d+)", mappings, re.DOTALL)
    if not found or any(int(size) - int(huge) >= HUGE_PAGE_KIB for size, huge in found):
        raise process.failure(f"has frames on small pages (KiB of each queue, and on huge pages: {found})")


@contextlib.contextmanager
def touched() -> Iterator[None]:
    """Meanwhile new files get pages that were written just before.

    A virtual machine returns its large free blocks to its host, and the first write to such a page can then cost
    much more. So this frees touched memory, but holds a page in each block. The pieces between these
    stay in the machine, and Linux gives out small pieces before it splits a large block.
    """
    with mmap.mmap(-1, TOUCHED_BYTES, mmap.MAP_PRIVATE) as memory:
        memory.madvise(mmap.MADV_NOHUGEPAGE)
        memory[:: mmap.PAGESIZE] = bytes(TOUCHED_BYTES // mmap.PAGESIZE)
        for held in range(0, TOUCHED_BYTES, HELD_PAGE_EVERY_BYTES):
            memory.madvise(mmap.MADV_DONTNEED, held + mmap.PAGESIZE, HELD_PAGE_EVERY_BYTES - mmap.PAGESIZE)
        yield
