"""Trials that keep a core busy with backlogs of frames, behind the stand-in card: of sluice, DPDK and the floor."""

import contextlib
import functools
import json
import os
import resource
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from . import capture, card, disk, generated, pages, tools, traffic
from .capture import RING_FRAMES, Case
from .card import Card, Digest, Frames, Reply
from .traffic import Feed
from .wire import INTERFACES, ONE_PORT, PROGRAM_CPU, TWO_PORTS, Ports, Wire, build, run

# 1.4 million frames of TOPS. Two starts of a program differ more than two laps, so many short trials are best.
LAPS = 12
# sluice allocates the pages of two segments before a trial, and then those of one for each full segment.
# With small segments it pays during the trial for nearly all pages that it writes, like the other programs.
SEGMENT_MIB = 8
# One more lap comes first, and does not count. It is slow, because a new stream holds its messages for 20 ms.
FIRST_LAP = range(1)
FIRST_LAP_RATE = 500_000
# A busy feed has up to 20 messages in a packet, and those of the first 20 ms must fit into the window.
BUSY_FIRST_LAP_RATE = 200_000
# Longer than the default of `side_timeout`.
DOWN_SECONDS = 3.5
# The exit code of sluice here: it has received frames that its XDP program never counted.
UNBALANCED = 5
# A folder on a real file system.
DISK = Path(os.environ.get("SLUICE_BENCH_DISK", "/var/tmp"))
SIDE_A = 0
SIDE_B = 1
# Later versions have changed the arguments of the pcapng library.
DPDK_VERSION = "22.11"
# Pages of 2 MiB, for the buffer pools of both ports in dpdk.c.
DPDK_HUGE_PAGES = 512
DPDK_PACKAGES = "libdpdk-dev librte-net-af-xdp23"

Figures = dict[str, float]


@dataclass(frozen=True)
class Load:
    """What sluice gets in a trial."""

    case: Case = field(default_factory=Case)
    # Side B ends after the first lap. Side A then sends alone for so many seconds, before the trial begins.
    silent_seconds: float | None = None
    is_on_disk: bool = False


LATE = Feed(lag=2000, lacks_one_of=1000)
BUSY_FEEDS = {
    "itch": Feed("moldudp64", fill=20),
    "opra": Feed("opra", groups=6, fill=7),
    "cboe": Feed("cboe-pitch", groups=8, fill=8, has_own_borders=True),
    "miax": Feed("miax-mach", groups=8, fill=3),
    "opra_small": Feed("opra", groups=6, fill=2, packets_max=28_000),
    "opra_late": replace(LATE, protocol="opra", groups=6, fill=7),
}
# These feeds fill the default blocks of 0.8.0 in about 15 ms, and the card can keep the writing thread off its CPU for
# longer. A quarter of these blocks may wait for the compressor, and that holds a lap.
BUSY_STORE = "blocks_in_flight = 256"
SITE_FEED = replace(BUSY_FEEDS["opra_late"], groups=96, has_quotes=True)
# The late copy of a lost packet can be in the next backlog. The card's pause before it must not end the wait.
LATE_HOLD_MS = 200
# These get their frames in backlogs.
LOADS = {
    "clean": Load(),
    "late": Load(Case(LATE)),
    "lossy": Load(Case(Feed(lag=200, lacks_one_of=50))),
    "channels": Load(Case(replace(LATE, groups=48))),
    "dying": Load(Case(LATE), silent_seconds=0),
    "dead": Load(Case(LATE), silent_seconds=DOWN_SECONDS),
    "publish": Load(Case(publishes=True)),
    "late_publish": Load(Case(LATE, publishes=True)),
    **{name: Load(Case(feed, store_keys=BUSY_STORE)) for name, feed in BUSY_FEEDS.items()},
    "itch_publish": Load(Case(BUSY_FEEDS["itch"], publishes=True, store_keys=BUSY_STORE)),
    "opra_publish": Load(Case(BUSY_FEEDS["opra"], publishes=True, store_keys=BUSY_STORE)),
    # Cboe's packets name their unit, so two such feeds can share the one store of a core.
    "cboe_two_feeds": Load(Case(BUSY_FEEDS["cboe"], feeds=2, store_keys=BUSY_STORE)),
    "zstd": Load(Case(zstd=1, store_keys=BUSY_STORE)),
    "site": Load(Case(SITE_FEED, publishes=True, zstd=1, store_keys=BUSY_STORE), is_on_disk=True),
}
# The five feeds, with their files on the disk.
DISK_LOADS = {
    "tops_disk": replace(LOADS["clean"], is_on_disk=True),
    **{f"{name}_disk": replace(LOADS[name], is_on_disk=True) for name in ("itch", "opra", "cboe", "miax")},
}
LOADS |= DISK_LOADS
# These run at half of the clean rate, and the card drops a frame that finds no buffer.
# 0e89cce2 compresses only on a store's own core.
HALF_RATE_LOADS = {
    "half_clean": Load(),
    "half_late": Load(Case(LATE)),
    **{f"half_zstd{level}": Load(Case(zstd=level, apart=("store",))) for level in (9, 15)},
}


def dpdk_version() -> str | None:
    """Return the version of the installed DPDK, if dpdk.c can use it."""
    found = subprocess.run(["pkg-config", "--modversion", "libdpdk"], capture_output=True, text=True, check=False)
    return found.stdout.strip() if found.stdout.startswith(DPDK_VERSION) else None


def lost_messages(sent: Digest, path: Path) -> int:
    """Return how many sent messages a capture file lacks. 0 means that it has each sent packet, byte for byte."""
    stored = card.digest_of(path, sent.protocol)
    if stored.messages >= sent.messages and bytes(stored) != bytes(sent):
        raise RuntimeError(
            f"{path.name} has other packets than were sent: {stored.messages} of {sent.messages} messages"
        )
    return int(sent.messages - stored.messages)


def file_system() -> str:
    """Return the type of the file system that has `DISK`."""
    return run("findmnt", "--noheadings", "--output=FSTYPE", "--target", DISK).split()[-1]


@contextlib.contextmanager
def trial_folder(is_on_disk: bool) -> Iterator[Path]:
    """Yield the folder for a program's files."""
    if not is_on_disk:
        yield capture.FOLDER
        return
    with tempfile.TemporaryDirectory(prefix="sluice-bench-", dir=DISK) as folder:
        yield Path(folder)


def uncompressed_percent() -> float:
    """Return the share of blocks that the last sluice has stored without compression."""
    (store,) = json.loads(capture.REPORT.read_text())["stores"]
    return float(100 * store["uncompressed_blocks"] / store["written_blocks"])


def zstd_ns(file: Path, packed: Path) -> float:
    """Compress a file with `zstd -1`, and return the CPU time."""
    with pages.touched():
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        run("zstd", "-1", "--single-thread", "--quiet", file, "-o", packed)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1e9 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def receive_lap_by_lap(own: Card, laps: range, ports: Ports) -> Reply:
    """Let the compressor finish after each lap. It shares the card's CPU, and sluice skips it while it is behind."""
    total = Reply()
    for lap in laps:
        reply = own.receive(range(lap, lap + 1), ports, 0)
        own.process.settle()
        total.delivered += reply.delivered
        total.cpu_ns += reply.cpu_ns
        total.backlog_ns += reply.backlog_ns
    return total


class Sustained:
    """Each public method is a trial. Its times are for one frame."""

    def __init__(self, wire: Wire, packets: int | None, tunes_host: bool = False) -> None:
        """With `packets`, a trial has only two laps of so many packets, as a test.

        With `tunes_host`, sluice's frames get huge pages. Otherwise the host's own setting decides.
        """
        self.laps = range(1, 3 if packets else 1 + LAPS)
        self.tunes_host = tunes_host

        @functools.cache
        def frames_of(feed: Feed) -> Frames:
            lap_of = generated.busy_lap if feed.fill else traffic.lap_of
            return Frames(wire, lap_of(replace(feed, packets_max=packets or feed.packets_max)), self.laps.stop)

        self.frames_of = frames_of

    def _measure(self, own: Card, laps: range, ports: Ports, rate: float, compresses: bool = False) -> Figures:
        """Measure the laps that count, and stop the program."""
        process = own.process
        with pages.touched():
            writes = disk.Writes(own.folder_on_disk) if own.folder_on_disk else None
            before_ns = process.cpu_ns()
            reply = receive_lap_by_lap(own, laps, ports) if compresses and not rate else own.receive(laps, ports, rate)
            if own.is_sluice:
                # Other threads still write files when the rings are empty.
                process.settle()
                process_ns = process.cpu_ns() - before_ns - reply.cpu_ns
            else:
                # One thread receives and writes. Between two backlogs it only polls, which must not count as work.
                process_ns = reply.backlog_ns
            disk_ns = writes.finish_ns() if writes else 0
        if (code := process.stop()) != (UNBALANCED if own.is_sluice else 0):
            raise process.failure(f"ended with exit code {code}")

        frames = reply.delivered + reply.dropped
        if rate:
            return {"frames_per_second": 1e9 * frames / reply.elapsed_ns}
        return {
            "frames_per_second": 1e9 * frames / reply.backlog_ns,
            # Each message counts once, although both sides carry it.
            "messages_per_second": 1e9 * len(laps) * own.frames.lap_messages / reply.backlog_ns,
            "frame_bytes": own.frames.frame_bytes,
            "core_ns": reply.backlog_ns / frames,
            "process_ns": process_ns / frames,
            "all_ns": (process_ns + disk_ns) / frames,
        }

    @contextlib.contextmanager
    def _started_sluice(self, program: Path, case: Case, frames: Frames) -> Iterator[Card]:
        """Start sluice. The host has its own settings again as soon as the frames are mapped."""
        with contextlib.ExitStack() as stack:
            with pages.huge_frames() if self.tunes_host else contextlib.nullcontext():
                own = stack.enter_context(card.started(capture.sluice_command(program, case), frames, is_sluice=True))
            if self.tunes_host:
                pages.require_huge_frames(own.process)
            yield own

    def sluice(self, program: Path, load: Load, rate: float = 0) -> Figures:
        """Measure sluice. The packets that an export rebuilds from its store must be those that were on a side."""
        frames = self.frames_of(load.case.feed)
        has_both_sides = load.silent_seconds is None
        ports = TWO_PORTS if has_both_sides else (0, card.SILENT)
        laps = self.laps
        export = capture.FOLDER / "export.pcap"

        case = load.case
        if not rate:
            # The card cannot wake a core that parks. The rings have the size of DPDK's.
            case = replace(case, core='idle = "nap"', interface=f"ring = {RING_FRAMES}")
            if not load.is_on_disk:
                case = replace(case, segment_mib=SEGMENT_MIB)
            if case.feed.lag and has_both_sides:
                case = replace(case, feed_keys=f'hold = "{LATE_HOLD_MS}ms"')

        with trial_folder(load.is_on_disk) as folder:
            case = replace(case, store=folder / capture.STORE.name)
            with self._started_sluice(program, case, frames) as own:
                own.folder_on_disk = case.store if load.is_on_disk else None
                own.receive(FIRST_LAP, TWO_PORTS, BUSY_FIRST_LAP_RATE if case.feed.fill else FIRST_LAP_RATE)
                time.sleep(LATE_HOLD_MS / 1000 if case.feed.lag else capture.START_SECONDS)
                if load.silent_seconds:
                    own.receive(laps[:1], ports, frames.lap_packets / load.silent_seconds)
                    laps = laps[1:]
                found = self._measure(own, laps, ports, rate, compresses=case.zstd > 0)
            run(program, "store", "export", case.store, "--partial", "--out", export)
            stored_bytes = sum(file.stat().st_size for file in case.store.iterdir())

        if case.zstd:
            found["uncompressed_percent"] = uncompressed_percent()
            found["message_bytes"] = stored_bytes / (self.laps.stop * frames.lap_messages)

        sent = Digest(frames.protocol)
        frames.add_to(sent, FIRST_LAP, SIDE_B)
        frames.add_to(sent, self.laps, SIDE_B if has_both_sides else SIDE_A)
        return found | {"lost_messages": lost_messages(sent, export)}

    def _peer(self, command: list[str | Path], file: Path, ports: Ports, feed: Feed, syncs: bool = False) -> Figures:
        frames = self.frames_of(feed)
        with card.started(command, frames, is_sluice=False) as own:
            own.folder_on_disk = file.parent if syncs else None
            own.receive(FIRST_LAP, ports, 0)
            found = self._measure(own, self.laps, ports, 0)
        sent = Digest(frames.protocol)
        frames.add_to(sent, range(self.laps.stop), card.BOTH_SIDES)
        return found | {"lost_messages": lost_messages(sent, file)}

    def floor(self) -> Figures:
        """Measure floor.c. It has one socket, so both sides come on one port."""
        file = capture.FOLDER / "floor.pcap"
        return self._peer([build("floor"), INTERFACES[0], file], file, ONE_PORT, Feed())

    def dpdk(self, feed: Feed, file: Path = capture.FOLDER / "dpdk.pcapng", syncs: bool = False) -> Figures:
        """Measure dpdk.c. With `syncs`, the time until its file is on the disk counts."""
        program = build("dpdk", "-O3", *run("pkg-config", "--cflags", "--libs", "libdpdk").split())
        # Busy polling would only add system calls, because no driver works here.
        devices = [f"--vdev=net_af_xdp_{name},iface={name},busy_budget=0" for name in INTERFACES]
        options = [f"--lcores={PROGRAM_CPU}", "--no-pci", "--in-memory", "--no-telemetry", *devices]
        try:
            with tools.huge_pages(DPDK_HUGE_PAGES):
                return self._peer([program, file, *options], file, TWO_PORTS, feed, syncs)
        finally:
            # The XDP programs of DPDK outlive its process.
            for name in INTERFACES:
                run("ip", "link", "set", name, "xdp", "off")

    def dpdk_on_disk(self, feed: Feed) -> Figures:
        """Measure dpdk.c until its file is on the disk."""
        with trial_folder(is_on_disk=True) as folder:
            return self.dpdk(feed, folder / "dpdk.pcapng", syncs=True)

    def dpdk_and_zstd(self, feed: Feed) -> Figures:
        """Measure dpdk.c on the disk, and then `zstd -1` of its file. The kernel's writeback does not count."""
        frames = self.frames_of(feed)
        with trial_folder(is_on_disk=True) as folder:
            file = folder / "dpdk.pcapng"
            packed = folder / "dpdk.pcapng.zst"
            found = self.dpdk(feed, file)

            # The file has the first lap too.
            found["process_ns"] += zstd_ns(file, packed) / (self.laps.stop * frames.lap_frames)
            found["all_ns"] = found["process_ns"]
            found["message_bytes"] = packed.stat().st_size / (self.laps.stop * frames.lap_messages)
        return found
