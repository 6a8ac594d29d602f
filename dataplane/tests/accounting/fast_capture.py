"""A live capture that gets days of packets within seconds, because its clock jumps from one packet to the next."""

import re
import signal
from bisect import insort
from collections import deque
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path

from capture import Capture, Settings
from exchange import SIDES
from host import Host
from hours import Hours
from sandbox import require, wait
from traffic import DELAY_NS, Packet
from venues import SECOND
from week import MINUTE

# A longer jump would come close to `stall` in the configuration, and the capture would take its core for stuck.
JUMP_SECONDS_MAX = 50 * 60
# One whole turn of the core lies between two naps. A frame passes the queue, the arbiter and the store.
NAPS = 4
NAP_SECONDS = 0.0003
# One save can be under way. The second takes the marks that the core has offered, and the third those that waited.
MANIFEST_SAVES = 3


def fast_settings(protocol: str, channels: tuple[int, ...], hours: Hours | None) -> Settings:
    """Give the configuration of a capture that keeps all days, and has one core."""
    return Settings(
        protocol,
        cores=1,
        rotates=False,
        uploads=False,
        channels=channels,
        hours=hours,
        retains_all=True,
        nap=f"{round(NAP_SECONDS * 1e6)}us",
    )


class FastCapture:
    """A host's capture, its clock, and the packets that are still to come."""

    def __init__(self, host: Host, settings: Settings, packets: Iterable[Packet], begin_ns: int) -> None:
        self._host = host
        self.settings = settings
        self._coming = deque(packets)
        self._clock = host.clock
        self._clock.set(begin_ns, may_jump=True)
        self._capture: Capture | None = None
        self.start()

    def start(self) -> None:
        """Start the process."""
        self._capture = Capture(self._host, self.settings)

    def stop(self, how: signal.Signals = signal.SIGTERM, codes: tuple[int, ...] = (0,)) -> None:
        """Stop the process. It misses all packets until its next start."""
        assert self._capture
        self._capture.end(how, codes if how is signal.SIGTERM else (-how,))
        self._capture = None

    def add(self, packet: Packet) -> None:
        """Let one more packet come, behind the others of its minute."""
        insort(self._coming, packet, key=lambda own: own.minute_ns)

    def send_until(self, end_ns: int) -> None:
        """Send each packet before this time in its own minute."""
        while self._coming and self._coming[0].minute_ns < end_ns:
            minute_ns = self._coming[0].minute_ns
            packets = []
            while self._coming and self._coming[0].minute_ns == minute_ns:
                packets.append(self._coming.popleft())
            self._move_to(minute_ns + DELAY_NS)
            self._deliver(packets)
            # The kernel stamps each frame, so the clock cannot stand still. It leaves 55 s for some ms of work.
            require(self._clock.now_ns() < minute_ns + MINUTE, "the test or the capture has stood still for a minute")
        self._move_to(end_ns)

    def play_until(self, end_ns: int) -> None:
        """Send the packets before this time, and wait until the capture has written them."""
        self.send_until(end_ns)
        if self._capture:
            wait("the capture has written all", self._capture.has_written_all)
            for _ in range(MANIFEST_SAVES):
                self._let_manifest_save()

    def let_pass(self, seconds: int) -> None:
        """Jump for some seconds, and let the core take what waits for it."""
        if seconds:
            self._clock.jump(seconds)
        self._let_core_turn()

    def _let_manifest_save(self) -> None:
        """Wait for the next save. A thread of its own does that once in a second, and it lags behind the jumps."""
        manifest = self._host.folder / self.settings.store / "segments.manifest"
        before_ns = manifest.stat().st_mtime_ns
        self._clock.jump(2)
        wait("the manifest is saved", lambda: manifest.stat().st_mtime_ns != before_ns)

    def _move_to(self, ns: int) -> None:
        """Jump, and let the core read the clock, which moves the stamps too."""
        while (seconds := (ns - self._clock.now_ns()) // SECOND) > 0:
            self._clock.jump(min(seconds, JUMP_SECONDS_MAX))
            self._let_core_turn()

    def _deliver(self, packets: list[Packet]) -> None:
        """Send both sides. The core must read them before the next jump, which would change their stamps."""
        if not self._capture:
            return
        host = self._host
        expected = {side: host.arrived(side) + sum(side in packet.sides for packet in packets) for side in SIDES}
        for packet in packets:
            for side in packet.sides:
                self._capture.send(side, packet.frame(side))
        wait(
            "the frames have arrived", lambda: all(host.arrived(side) >= expected[side] for side in SIDES), NAP_SECONDS
        )
        self._let_core_turn()

    def _let_core_turn(self) -> None:
        if self._capture:
            let_core_turn(self._capture)


def let_core_turn(capture: Capture) -> None:
    """Wait for some turns of the first core. The status would tell more, but it is too slow for each packet."""
    enough = _naps(capture) + NAPS
    wait("the core turns", lambda: _naps(capture) >= enough, NAPS * NAP_SECONDS)


def _naps(capture: Capture) -> int:
    try:
        status = (_core_of(capture) / "status").read_text()
    except (FileNotFoundError, ProcessLookupError, StopIteration):
        raise capture.host.ended(capture.process) from None
    return int(re.findall(r"\nvoluntary_ctxt_switches:\s+(\d+)", status)[0])


@lru_cache(maxsize=2)
def _core_of(capture: Capture) -> Path:
    threads = Path(f"/proc/{capture.process.pid}/task").iterdir()
    return next(thread for thread in threads if _name(thread) == "sluice-c0")


def _name(thread: Path) -> str:
    """Give the name of a thread. It is empty if the thread has ended meanwhile."""
    try:
        return (thread / "comm").read_text().strip()
    except (FileNotFoundError, ProcessLookupError):
        return ""
