"""The trials of one sluice: the time of its cores and of its XDP program, its burst rate, and the stored copy."""

import contextlib
import csv
import ctypes
import os
import platform
import re
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from . import capture, traffic
from .capture import Case, Process
from .wire import INTERFACES, ONE_PORT, Wire, build, run

# Frames of a trial. The sender's full speed is about 1 million a second.
NAPPING_FRAMES = 345_000
FULL_RING_FRAMES = 230_000
# Each burst is one lap of TOPS: 57,719 frames in the ring of each port.
BURSTS = 3
BURST_RING = 65_536
POLL_SECONDS = 50e-6
# A core that sleeps before it has used this share of its time has only waited, for example for a block.
BURST_DONE_SHARE = 0.9
# At this rate side B is 110 µs early on average, which is far less than a nap.
EARLY_B = traffic.Feed(lag=-6, first_packet=traffic.FIRST_SMALL_PACKET, packets_max=10_000)
EARLY_B_RATE = 100_000
XDP_TURNS = 100
XDP_TURN_FRAMES = 1024
# The system call bpf(2), and one of its commands.
BPF_CALL = {"x86_64": 321, "aarch64": 280}
BPF_ENABLE_STATS = 32

# The samples of each figure.
Figures = dict[str, list[float]]


@contextlib.contextmanager
def xdp_statistics() -> Iterator[None]:
    """Let the kernel time XDP programs."""
    libc = ctypes.CDLL(None, use_errno=True)
    descriptor = libc.syscall(BPF_CALL[platform.machine()], BPF_ENABLE_STATS, ctypes.byref(ctypes.c_uint32(0)), 4)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "BPF_ENABLE_STATS")
    try:
        yield
    finally:
        os.close(descriptor)


def xdp_ns(process: Process) -> int:
    """Return the time of the only XDP program of a process so far."""
    for file in Path(f"/proc/{process.child.pid}/fdinfo").iterdir():
        if found := re.search(r"run_time_ns:\s+(\d+)", file.read_text()):
            return int(found[1])
    raise process.failure("has no XDP program")


def end_of_work(process: Process, thread: Path, before_ns: int) -> float:
    """Wait for a napping core, and return when its work was done. `before_ns` is its CPU time without that."""
    deadline = time.monotonic() + capture.PATIENCE_SECONDS
    # The times at which the core slept, each with its CPU time for the work.
    sleeps: list[tuple[float, int]] = []
    while (now := time.monotonic()) < deadline:
        if (thread / "stat").read_text().rpartition(") ")[2].startswith("S"):
            spent_ns = int((thread / "schedstat").read_text().split()[0]) - before_ns
            sleeps.append((time.monotonic(), spent_ns))
            done = next(when for when, ns in sleeps if ns >= BURST_DONE_SHARE * spent_ns)
            if now - done > capture.REST_SECONDS:
                return done
        time.sleep(POLL_SECONDS)
    raise process.failure("does not come to rest")


@dataclass(frozen=True)
class Trials:
    """Each public method is a trial."""

    program: Path
    wire: Wire
    # A test sends only so many packets in a lap.
    packets: int | None = None

    def _lap(self, case: Case) -> traffic.Lap:
        return traffic.lap_of(replace(case.feed, packets_max=self.packets or case.feed.packets_max))

    def _laps(self, case: Case, frames: int) -> int:
        return 1 if self.packets else max(1, round(frames / self._lap(case).frames))

    def _started(self, case: Case, laps: int) -> contextlib.AbstractContextManager[Process]:
        self.wire.load(self._lap(case), laps)
        self.wire.rewind(case.ports)
        capture.new_folder()
        command = capture.sluice_command(self.program, replace(case, core='idle = "nap"'))
        return capture.started(command, capture.SLUICE_READY, on_both_cpus=True)

    @contextlib.contextmanager
    def _running(self, case: Case, laps: int, rate: int = 0) -> Iterator[Process]:
        """Start a capture, and open its streams. The caller sends the other frames, and all must be stored."""
        with self._started(case, laps) as process:
            self.wire.send(min(capture.FIRST_FRAMES, self.wire.lap.frames // 2), rate)
            process.settle(capture.START_SECONDS)
            yield process
            capture.require_complete(self.program, self.wire, process, case.record)

    def _rest_in_full_rings(self, case: Case, process: Process) -> Figures:
        cores = {"main_core": "main", "other_core": "other"} if case.apart else {"full_ring": "main"}
        before_ns = {core: process.core_ns(core) for core in cores.values()}
        frames = self.wire.unsent()
        capture.send_full_rings(self.wire, process, frames, waiting=case.waiting_frames)
        return {name: [(process.core_ns(core) - before_ns[core]) / frames] for name, core in cores.items()}

    def full_rings(self, case: Case) -> Figures:
        """Measure each core's time for a frame that waits already, as at the highest rate."""
        with self._running(case, self._laps(case, FULL_RING_FRAMES)) as process:
            return self._rest_in_full_rings(case, process)

    def napping(self, case: Case) -> Figures:
        """Measure the core's time at the sender's full speed, with its naps. Then measure it with full rings."""
        laps = self._laps(case, NAPPING_FRAMES)
        with self._running(case, laps + self._laps(case, FULL_RING_FRAMES)) as process:
            frames = laps * self.wire.lap.frames - self.wire.sent
            before_ns = process.core_ns()
            self.wire.send(frames)
            process.settle()
            return {"core": [(process.core_ns() - before_ns) / frames], **self._rest_in_full_rings(case, process)}

    def burst(self, case: Case) -> Figures:
        """Measure by the clock how fast the core empties its rings."""
        rates = []
        with self._running(replace(case, interface=f"ring = {BURST_RING}"), 1 + BURSTS) as process:
            frames = self.wire.lap.frames
            capture.send_full_rings(self.wire, process, frames - self.wire.sent)
            thread = Path(f"/proc/{process.child.pid}/task/{process.core_thread()}")
            for _ in range(BURSTS):
                with process.paused():
                    self.wire.send(frames)
                    before_ns = process.core_ns()
                    began = time.monotonic()
                rates.append(frames / (end_of_work(process, thread, before_ns) - began) / 1e6)
                process.settle()
        return {"rate": rates}

    def later_copy(self, case: Case) -> Figures:
        """Let side B be early, and count the stored messages of side A."""
        with self._running(replace(case, feed=EARLY_B), 1, EARLY_B_RATE) as process:
            self.wire.send(self.wire.unsent(), EARLY_B_RATE)
            process.settle()
        rows = csv.DictReader(run(self.program, "store", "query", capture.STORE).splitlines())
        sides = [row["side"] for row in rows if row["kind"] == "message"]
        assert sides.count("A") + sides.count("B") == self.wire.lap.packets.messages
        return {"share": [100 * sides.count("A") / len(sides)]}

    def _xdp_turn_ns(self, process: Process, port: int) -> float:
        before_ns = xdp_ns(process)
        self.wire.rewind((port, port))
        self.wire.send(min(XDP_TURN_FRAMES, self.wire.unsent()))
        return (xdp_ns(process) - before_ns) / self.wire.sent

    def xdp(self, case: Case) -> Figures:
        """Measure sluice's XDP program, in turns with an empty one on the other port.

        The kernel's time of a program contains its own reading of the clock. So only the difference counts.
        """
        with (
            self._started(replace(case, feed=EARLY_B, ports=ONE_PORT, interface="ring = 64"), 1) as ours,
            capture.started([build("floor"), INTERFACES[1]], "listening on") as empty,
            ours.paused(),
            xdp_statistics(),
        ):
            more_ns = [self._xdp_turn_ns(ours, 0) - self._xdp_turn_ns(empty, 1) for _ in range(XDP_TURNS)]
        return {"program": [statistics.median(more_ns)]}
