"""A day of one site: the steps from which events are made."""

import shutil
import signal
from collections.abc import Iterable
from pathlib import Path

from archive import Archive
from capture import STORE, Capture, Settings
from exchange import SIDES, Cause, Exchange, Packet, excuse, group
from host import Host
from races import RACES, Copy, Race
from rule import Verdict
from sandbox import wait
from wire import FRAME_HEADER_BYTES, frame

# Packets of each channel in a burst. A restart of the numbering needs two.
ROUNDS = 4


class Day:
    """The exchange, the host and its capture."""

    def __init__(self, host: Host, exchange: Exchange, settings: Settings) -> None:
        self.host = host
        self.exchange = exchange
        self.settings = settings
        # The format of each start in turn.
        # Each store, with what was sent to it.
        self.stores: dict[str, Exchange] = {}
        # One for each disk. They have files only if the capture uploads.
        self.archives = [Archive(host, exchange, 1)]
        self.restores = False
        # The packets for this disk, also the lost ones. The dictionary is a set with an order.
        self.sent: dict[Packet, None] = {}
        self.verdicts: list[Verdict] = []
        # A channel sends from the first start that lists it.
        self.sending: set[int] = set()
        # No packet of this channel reaches the host.
        self.dead: int | None = None
        # The interface of this side does not exist.
        self.lost_side: str | None = None
        # The payloads that the store must keep as unplaced.
        self.unplaced: list[bytes] = []
        # The result of each call of `race`.
        self.races: list[list[Race]] = []
        self._capture: Capture | None = None
        self._sent_before_start = 0

    def now_ns(self) -> int:
        """Give the time of the host, which is that of the exchange too."""
        return self.host.clock.now_ns()

    def running(self) -> Capture:
        """Give the capture. If none runs, start one: it misses one burst, and gets the next."""
        if not self._capture:
            self._miss(self.packets())
            for channel in self.settings.channels:
                self.exchange.unwatched.pop(channel, None)
            self.stores[STORE] = self.exchange
            self.sending |= set(self.settings.channels)
            self._sent_before_start = len(self.exchange.messages)
            self._capture = Capture(self.host, self.settings)
            self.burst()
        return self._capture

    def _miss(self, packets: list[Packet]) -> None:
        excuse(packets, Cause.NOT_RUNNING)
        for packet in packets:
            self.sent[packet] = None
            self.exchange.unwatched.setdefault(packet.run.channel, []).append(packet)

    def packets(self, rounds: int = ROUNDS, *, large: bool = False) -> list[Packet]:
        """Make the next packets of all channels."""
        channels = sorted(self.sending) * rounds
        return [self.exchange.packet(channel, self.now_ns(), large=large) for channel in channels]

    def send(self, packets: Iterable[Packet], sides: str = SIDES) -> None:
        """Let packets arrive on these sides, and excuse those that the capture cannot get."""
        capture = self.running()
        heard = [side for side in sides if side in capture.settings.sides and side != self.lost_side]
        for packet in packets:
            self.sent[packet] = None
            if packet.run.channel not in capture.settings.channels:
                self._miss([packet])
            elif packet.run.channel == self.dead:
                excuse([packet], Cause.SILENT)
            elif not heard:
                excuse([packet], Cause.LOST_ON_ALL_SIDES)
            else:
                for side in heard:
                    capture.send(side, frame(group(packet.run.channel, side), packet.payload))

    def send_refused(self, side: str, data: bytes, reason: str) -> None:
        """Let a frame arrive that must become unplaced."""
        capture = self.running()
        capture.send(side, data)
        capture.refused[reason] += 1
        self.unplaced.append(data[FRAME_HEADER_BYTES:])

    def race(self) -> None:
        """Let both copies of some packets wait for the capture, if it has two sides."""
        if self.running().settings.sides == SIDES:
            self.races.append([self._race() for _ in range(RACES)])

    def _race(self) -> Race:
        race: Race = {}
        with self.running().paused():
            for early, late in ("BA", "AB", "BA"):
                packets = [self.exchange.packet(channel, self.now_ns()) for channel in self.settings.channels]
                copy = Copy(early, self._deliver(packets, early))
                self._deliver(packets, late)
                race |= {message.body: copy for packet in packets for message in packet.messages}
        self.settle()
        return race

    def _deliver(self, packets: list[Packet], side: str) -> int:
        """Send packets, and give a time after their arrival. A busy kernel can receive them after the call."""
        expected = self.host.arrived(side) + len(packets)
        self.send(packets, side)
        wait("the frames have arrived", lambda: self.host.arrived(side) >= expected)
        return self.now_ns()

    def settle(self) -> None:
        """Wait until the capture has written what it got."""
        wait("the capture has written all", self.running().has_written_all, 0.02)

    def burst(self) -> None:
        """Send some packets and heartbeats without a loss, and wait for them."""
        self.send(self.packets())
        self.send(self.exchange.controls(self.sending, self.now_ns()))
        self.rest()

    def rest(self) -> None:
        """Wait for all packets, and note a time at which a question can begin or end."""
        self.settle()
        self.exchange.rests_ns.append(self.now_ns())

    def stop(self, codes: tuple[int, ...] = (0,), faulty: tuple[str, ...] = ()) -> None:
        """Note the live verdict, which must name all that is `faulty`. Stop the capture if it runs."""
        if capture := self._capture:
            wait("the capture gives its verdict", capture.look)
            messages = self.exchange.messages[self._sent_before_start :]
            excuses = {message: message.excuse | message.repaired for message in messages}
            restarted = self._sent_before_start > 0
            self.verdicts.append(Verdict(capture.status, excuses, restarted, faulty, capture.refused))
            capture.end(signal.SIGTERM, codes)
            self._capture = None

    def kill(self) -> None:
        """End the capture at once."""
        self.running().end(signal.SIGKILL, (-signal.SIGKILL,))
        self._capture = None

    def replace_disk(self) -> None:
        """Stop the capture, and delete its store. Only the archive must still have its messages."""
        self.stop()
        shutil.rmtree(self.host.folder / STORE)
        self.exchange = self.exchange.continued()
        self.archives[-1].close()
        self.archives.append(Archive(self.host, self.exchange, len(self.archives) + 1))
        for notes in self.sent, self.verdicts, self.sending, self.unplaced, self.races:
            notes.clear()

    def segments(self) -> list[Path]:
        """Give the sealed segments of all parts, oldest first."""
        return sorted((self.host.folder / STORE).rglob("*.tri"), key=lambda path: (path.stat().st_mtime_ns, path))
