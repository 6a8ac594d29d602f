"""A host for one day: its own network with two cables, its own clock, a disk that can be full, and its processes."""

import errno
import os
import shutil
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

from exchange import SIDES
from moved_clock import MovedClock, begin_of
from sandbox import DISK_BYTES, Process, Sandbox, wait

# From linux/socket.h and linux/if_packet.h.
SOL_PACKET, PACKET_QDISC_BYPASS = 263, 20


def _ip(*lines: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


class Host(Sandbox):
    """A sandbox with one cable for each side. The seed or the name of its `case` chooses the date and the hour."""

    def __init__(self, case: str, cleanup: ExitStack, keep: Path | None, program: str | None = None) -> None:
        super().__init__(program or os.environ["SLUICE_PROGRAM"], cleanup, keep / case if keep else None)
        self.clock = MovedClock(self, begin_of(case))
        self._cables = {side: self._cable(side) for side in SIDES}

    def _cable(self, side: str) -> socket.socket:
        _ip(
            f"link add rx{side} type veth peer name tx{side}",
            f"addr add 10.9.{SIDES.index(side) + 1}.2/24 dev rx{side}",
            f"link set rx{side} up",
            f"link set tx{side} up",
        )
        cable = self.cleanup.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
        # Without a queue, the kernel reports each frame that it drops.
        cable.setsockopt(SOL_PACKET, PACKET_QDISC_BYPASS, 1)
        cable.bind((f"tx{side}", 0))
        return cable

    def send(self, side: str, frame: bytes) -> None:
        """Bring a frame to the interface of a side."""

        def sent() -> bool:
            try:
                return self._cables[side].send(frame) > 0
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                return False

        wait("the cable takes a frame", sent)

    def arrived(self, side: str) -> int:
        """Count the frames of a side. veth counts one after its XDP program (`veth_xdp_rcv` in drivers/net/veth.c)."""
        return int(Path("/proc/thread-self/net/dev").read_text().partition(f"rx{side}:")[2].split()[1])

    def set_interfaces(self, sides: str, state: str) -> None:
        """Set the interfaces of these sides `up` or `down`."""
        _ip(*(f"link set rx{side} {state}" for side in sides))

    def remove_interface(self, side: str) -> None:
        """Delete the interface of a side."""
        _ip(f"link del rx{side}")

    def restore_interface(self, side: str) -> None:
        """Undo `remove_interface`."""
        self._cables[side] = self._cable(side)

    def fill_disk(self) -> None:
        """Take all free space. A seal frees some, so call this repeatedly."""
        filler = self.disk / "filler"
        if not filler.exists():
            # The margin is for segments that the capture allocates meanwhile.
            self.resize_disk(shutil.disk_usage(self.disk).used + (4 << 20))
        with filler.open("ab", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(1 << 18))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise

    def free_disk(self) -> None:
        """Undo `fill_disk`."""
        self.resize_disk(DISK_BYTES)
        (self.disk / "filler").unlink()

    def start(self, *words: object) -> Process:
        """Start a command of the program. Its errors go to the file `log`."""
        return self.spawn([self.program, *map(str, words)], "log")


def cpus() -> list[int]:
    """Give two CPUs. Processes that run at the same time get different ones."""
    allowed = sorted(os.sched_getaffinity(0))
    return [allowed[(os.getpid() + at) % len(allowed)] for at in range(min(2, len(allowed)))]
