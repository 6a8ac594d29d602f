"""One process of `sluice run`: its configuration, its status and its end."""

import json
import os
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from exchange import FIRST_CHANNELS, SIDES, group
from host import Host, cpus
from hours import Hours
from sandbox import control, exit_code, get, wait
from wire import SENDER

PORT = 9480
STORE, UPLOAD = "disk/store", "upload"
# Frames that can wait for the capture on each side.
RING_FRAMES = 256
RETAIN_SECONDS = 86_400
# The request server of the first channel, and how long a feed waits for its answer.
REQUEST_PORT, HOLD_SECONDS = 17_100, 5
SMALL_SIZES = {"window": 1024, "link": 1024, "fingerprints": 65536, "copy_frames": 64}


@dataclass(frozen=True)
class Settings:
    """What an operator can edit between two starts."""

    protocol: str
    cores: int
    rotates: bool
    uploads: bool
    channels: tuple[int, ...] = FIRST_CHANNELS
    sides: str = SIDES
    group_timeout: str | None = None
    store: str = STORE
    # With this time of the day, the capture saves a daily report.
    day_begins: str | None = None
    hours: Hours | None = None
    retains_all: bool = False
    retain_seconds: int = RETAIN_SECONDS
    nap: str = "5ms"
    zstd: int = 0
    # The feed gets the program's own sizes, and not small ones.
    has_default_sizes: bool = False
    side_timeout: str = "10s"
    record: str = "merged"
    # The section [[protocol]] of a protocol that is not built in.
    description: str = ""
    # All feeds share the store.
    has_feed_per_channel: bool = False
    recovers: bool = False
    # The keys of the feed for its ring, and the section [[ring.serve]].
    publish: tuple[tuple[str, object], ...] = ()
    server: str = ""

    def toml(self) -> str:
        """Write the configuration. Its memory is small, and its time limits suit a busy host."""
        cores = {f"c{at}": cpu for at, cpu in enumerate(cpus()[: self.cores])}
        one_core: dict[str, object] = {"core": "c0"} if len(cores) == 1 else {}
        text = control(PORT)
        text += section("[process]", lock_memory=False)
        for name, cpu in cores.items():
            text += section("[[core]]", name=name, cpu=cpu, idle="nap", nap=self.nap)
        for side in self.sides:
            text += section("[[interface]]", name=f"rx{side}", cores=list(cores), ring=RING_FRAMES)
        text += section(
            "[[store]]",
            name="main",
            path=self.store,
            segment="512KiB",
            block="128KiB",
            blocks_in_flight=8,
            flush="5ms",
            rotate="50ms" if self.rotates else "1h",
            zstd=self.zstd,
            **one_core,
            **({} if self.retains_all else {"retain_age": f"{self.retain_seconds}s"}),
            **({"upload": UPLOAD} if self.uploads else {}),
        )
        if self.has_feed_per_channel:
            text += "".join(self._feed(f"feed{channel}", (channel,), list(cores)) for channel in self.channels)
        else:
            text += self._feed("feed", self.channels, list(cores))
        if self.day_begins:
            text += section("[report]", dir="reports", day_begins=self.day_begins)
        return text + self.server + self.description

    def _feed(self, name: str, channels: tuple[int, ...], cores: list[str]) -> str:
        text = section(
            "[[feed]]",
            name=name,
            protocol=self.protocol,
            store="main",
            record=self.record,
            **dict(self.publish),
            **({} if self.has_default_sizes else SMALL_SIZES),
            streams_max=max(16, 4 * len(channels)),
            side_timeout=self.side_timeout,
            **({"group_timeout": self.group_timeout} if self.group_timeout else {}),
            **({"hold": f"{HOLD_SECONDS}s"} if self.recovers else {}),
            **({"core": cores[0]} if len(cores) == 1 else {"cores": cores}),
        )
        for side in self.sides:
            groups = [group(channel, side) for channel in channels]
            text += section("[[feed.side]]", name=side, interface=f"rx{side}", groups=groups, join_from=[SENDER])
        if self.hours:
            text += section("[feed.hours]", **self.hours._asdict())
        if self.recovers:
            text += section("[feed.recover]", server=f"127.0.0.1:{REQUEST_PORT + channels[0]}")
        return text


def section(title: str, **keys: object) -> str:
    """Write one section of a configuration."""
    return title + "\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())


class Capture:
    """A running capture."""

    def __init__(self, host: Host, settings: Settings) -> None:
        (host.folder / "sluice.toml").write_text(settings.toml())
        self.host = host
        self.settings = settings
        self.process = host.start("run", "sluice.toml")
        self.status: dict[str, Any] = {}
        # The frames that it must refuse, by reason.
        self.refused: Counter[str] = Counter()
        self._frames = 0
        wait("the capture runs", lambda: self.look() and self.status["health"]["stage"] == "running")

    def look(self) -> bool:
        """Read the status again, and tell whether the process gave one."""
        if self.process.poll() is not None:
            raise self.host.ended(self.process)
        try:
            code, body = get(PORT, "/status")
        except ConnectionError:
            # The server closes a connection whose request is late.
            return False
        if code == 200:
            self.status = json.loads(body)
        return code == 200

    def send(self, side: str, frame: bytes) -> None:
        """Send one frame."""
        self.host.send(side, frame)
        self._frames += 1

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Freeze the process, so that frames wait in its rings."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        yield
        self.process.send_signal(signal.SIGCONT)

    def has_read_all(self) -> bool:
        """Tell whether each frame has its capture time, or was dropped."""
        if not self.look():
            return False
        queues = self.status["capture"]["queues"]
        frames: int = sum(queue["received"] + queue["rx_dropped"] + queue["rx_ring_full"] for queue in queues)
        return frames >= self._frames

    def has_taken_all(self) -> bool:
        """Tell whether each frame has passed the arbiter, or was dropped before it."""
        if not self.has_read_all():
            return False
        capture = self.status["capture"]
        streams = (stream for feed in capture["feeds"] for stream in feed["report"]["streams"])
        waiting = any(stream["held"] or stream["pending"] for stream in streams)
        return not waiting and not any(sum_["residue"] for sum_ in capture["conservation"])

    def has_written_all(self) -> bool:
        """Tell whether no message is only in memory."""
        return self.has_taken_all() and self.store("in_flight") == 0

    def store(self, counter: str) -> int:
        """Give a counter of the store, from the last status."""
        return int(self.status["stores"][0][counter])

    def end(self, how: signal.Signals, codes: tuple[int, ...]) -> None:
        """Send a signal. The process must end with one of `codes`."""
        self.process.send_signal(how)
        if exit_code(self.process) not in codes:
            raise self.host.ended(self.process)
