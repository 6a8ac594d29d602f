"""A live capture whose disk fails. After the nightly job it has each message once, or proves nothing."""

import os
import shutil
import signal
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

from blocks import SECTOR_BYTES
from capture import PORT, STORE, UPLOAD, section
from exchange import LABEL, group
from fast_capture import FastCapture, fast_settings
from feeds import FEEDS
from harm import BadSector, Block, blocks_within, overwrite
from host import Host
from job import BODY
from readers import CODES
from repairs import SMALL_MEMORY
from same_answers import Asker
from sandbox import DISK_BYTES, ProgramError, get, require, wait
from schedules import MONDAY, TUESDAY
from traffic import Packet, Sender, capture_file, traffic
from trial import FAILURES, Faults
from twins import Days, import_as
from venues import BEAT, DATA, END
from week import HOUR

WHOLE = "disk/whole"
# The first channel sends all day. The second has three sessions, and the third has messages only for a moment.
CHANNELS = STEADY, SESSIONS, QUIET = 0, 1, 2
# In the first time, only the short session sends. The second also has a run's end, a restart, a late fill and QUIET.
SHORT_RUN, ALL_TRAPS = ("11:23", "11:28"), ("11:10", "11:35")
# The clock times of a session's packets. The last one is its end mark.
SESSION_TIMES = ("07:00 07:01 10:57 11:03 11:12 11:22", "11:24 11:25 11:26 11:27", "11:29 11:30 11:37 15:00 17:00")
STEADY_TIMES = "07:00 07:01 09:00 10:00 10:57 11:01 11:02 11:03 11:11 11:32 11:38 11:39 12:30 14:00 15:30 16:59 17:00"


class _Sessions(Sender):
    def send_session(self, clocks: str, data: str | None = None) -> None:
        """Send a packet at each time. With `data`, the packets of other times are heartbeats."""
        self._begin(self._venue.first)
        *others, last = clocks.split()
        for clock in others:
            self._send(self._schedule.at(TUESDAY, clock), DATA if clock in (data or clocks) else BEAT)
        self._send(self._schedule.at(TUESDAY, last), END)


class Site:
    """A capture at 11:04, whose open segment has begun at 11:01. `WHOLE` is the other host's store."""

    def __init__(self, host: Host, protocol: str, *, late_until: str = "11:11", **changes: Any) -> None:  # noqa: ANN401
        self.host = host
        self.store = host.folder / STORE
        self.feed = FEEDS[protocol]
        self.at = partial(self.feed.at, TUESDAY)
        self.day = "--day", self.feed.date(TUESDAY)
        self.sent = sorted(self._packets(), key=lambda packet: packet.minute_ns)
        self.bad_sector = BadSector(host)
        self.make_store(WHOLE, self.sent)

        late, arrival_ns = self.at("11:02"), self.at(late_until)
        arriving = (replace(own, minute_ns=arrival_ns) if own.minute_ns == late else own for own in self.sent)
        settings = replace(fast_settings(protocol, CHANNELS, self.feed.hours()), **changes)
        begin_ns = self.sent[0].minute_ns - HOUR
        self.capture = FastCapture(host, settings, sorted(arriving, key=lambda own: own.minute_ns), begin_ns)
        self.until("11:00")
        self.restart()
        self.until("11:04")

    def _packets(self) -> Iterator[Packet]:
        labels = count()
        senders = [_Sessions(self.feed, channel, HOUR, labels) for channel in CHANNELS]
        senders[STEADY].send_session(STEADY_TIMES)
        senders[QUIET].send_session(STEADY_TIMES.replace("11:02 ", ""), data="11:11 11:32")
        for clocks in SESSION_TIMES:
            senders[SESSIONS].send_session(clocks)
        return (packet for sender in senders for packet in sender.packets)

    def make_store(self, store: str, packets: Sequence[Packet]) -> None:
        """Import packets."""
        (self.host.folder / "in.pcap").write_bytes(capture_file(packets))
        pairs = (f"--pair={group(channel, 'A')},{group(channel, 'B')}" for channel in CHANNELS)
        flags = "--protocol", self.feed.venue.name, *pairs, *SMALL_MEMORY
        self.host.run("feed", "arbitrate", "in.pcap", *flags, "--out", store, codes=CODES)

    def until(self, clock: str) -> None:
        """Let the time pass."""
        self.capture.play_until(self.at(clock))

    def restart(self) -> None:
        """Seal the open segment."""
        self.capture.stop()
        self.capture.start()

    def blocks(self, begin: str, end: str) -> list[Block]:
        """Give the blocks of a time."""
        return blocks_within(self.store, range(self.at(begin), self.at(end)))

    def job(self, code: int = 0, source: str = WHOLE) -> str:
        """Run the nightly job, and give what it has printed."""
        done = self.host.run("store", "repair", STORE, source, *self.day, codes=(0, 1, 3, 4))
        printed = (done.stderr + done.stdout).decode()
        require(done.returncode == code, f"the job gives {done.returncode}, not {code}: {printed}")
        return printed

    def labels(self, store: str = STORE, codes: tuple[int, ...] = (0,)) -> Counter[int]:
        """Give the messages of a query."""
        bodies = BODY.findall(self.host.run("store", "query", store, "--format", "jsonl", codes=codes).stdout.decode())
        return Counter(map(int, LABEL.findall(bytes.fromhex("".join(bodies)))))

    def require_whole(self, store: str = STORE) -> None:
        """Hold a query and `store verify` against the sent messages."""
        stored, sent = self.labels(store), Counter(label for own in self.sent for label in own.labels)
        require(stored == sent, f"{store} lacks {[*sent - stored]}, and has {[*stored - sent]} twice")
        self.host.run("store", "verify", store)

    def require_whole_archive(self) -> None:
        """Stop the capture, and ask its upload."""
        self.restart()
        self.capture.stop()
        url = (self.host.folder / UPLOAD).as_uri()
        self.host.run(url, *self.day)
        self.host.run("store", "restore", url, *self.day, "--out", "disk/restored")
        self.host.run("disk/restored", *self.day)
        self.host.run("store", "verify", "disk/restored")
        require(self.labels("disk/restored") == self.labels(), "the restore has other messages")


def _each_kind(host: Host, protocol: str, **changes: Any) -> None:  # noqa: ANN401
    site = Site(host, protocol, **changes)
    site.until("23:00")
    site.capture.stop()
    shutil.copytree(site.store, host.disk / "good")

    block = site.blocks("11:32", "11:33")[0]
    path, size = block.path, block.path.stat().st_size
    kinds: dict[str, Callable[[], None]] = {
        "a bit": block.flip_bit,
        "a zeroed page": block.erase,
        "a zeroed first page": lambda: overwrite(path, 0, bytes(SECTOR_BYTES)),
        "a zeroed last page": lambda: overwrite(path, size - SECTOR_BYTES, bytes(SECTOR_BYTES)),
        "only zeros": lambda: overwrite(path, 0, bytes(size)),
        "a cut": lambda: os.truncate(path, block.offset + 100),
        "no bytes": lambda: os.truncate(path, 0),
        "no file": path.unlink,
        "an unreadable block": lambda: site.bad_sector.move_to(path, block.offset),
        "an unreadable header": lambda: site.bad_sector.move_to(path, 0),
        "an unreadable footer": lambda: site.bad_sector.move_to(path, size - 1),
    }
    for kind, harm in kinds.items():
        shutil.rmtree(site.store)
        shutil.copytree(host.disk / "good", site.store)
        harm()
        try:
            site.job()
            site.require_whole()
        except ProgramError as error:
            raise ProgramError(f"{kind}: {error}") from None


def _absent_blocks(host: Host, protocol: str, times: tuple[str, str], *, is_named: bool) -> None:
    """Lose blocks after their seal, or in a power cut that keeps a later one."""
    site = Site(host, protocol, uploads=True)
    site.until(times[0])
    synced = {path: path.read_bytes() for path in (site.store / "segments.manifest", site.store / "segments.spans")}
    site.until("11:40")
    site.capture.stop(signal.SIGTERM if is_named else signal.SIGKILL)
    for block in site.blocks(*times):
        block.erase()
    for path, data in () if is_named else synced.items():
        path.write_bytes(data)
    site.capture.start()
    site.until("23:00")

    outage = range(site.at("11:12"), site.at("11:30"))
    site.make_store("disk/holed", [packet for packet in site.sent if packet.minute_ns not in outage])
    site.job(1, "disk/holed")
    site.labels(codes=(3,))

    site.job()
    site.require_whole()
    for reader, example in Asker(host, STORE, site.sent, range(0)).everything(STORE):
        raise ProgramError(f"{reader}: {example}")
    site.require_whole_archive()


def _upload(host: Host, *, is_unreadable: bool) -> None:
    """Damage one segment before its upload, and the day's first and last blocks after theirs."""
    site = Site(host, "moldudp64", uploads=True, zstd=int(is_unreadable))
    site.until("11:40")
    block = site.blocks("11:32", "11:33")[0]
    if is_unreadable:
        site.bad_sector.move_to(block.path, block.offset)
    else:
        block.flip_bit()
    site.until("23:00")

    archive = host.folder / UPLOAD
    wait("the upload", lambda: all((archive / path.name).exists() for path in site.store.glob("*.tri")))
    require(b"store_failing" in get(PORT, "/status")[1], "damage raises no alert")
    host.run(STORE, *site.day, codes=(1,))

    uploaded = {path: path.read_bytes() for path in archive.glob("*.tri")}
    for block in *site.blocks("07:00", "07:02"), *site.blocks("16:59", "17:01"):
        block.erase()
    site.job()
    site.require_whole()

    # Each segment is sent again.
    site.capture.stop()
    (site.store / "segments.delivered").unlink()
    site.capture.start()
    site.require_whole_archive()
    require(all(path.read_bytes() == data for path, data in uploaded.items()), "a copy has replaced an object")


def _only_ends(host: Host) -> None:
    """Lose a segment without a message, which a stop in a quiet time writes."""
    site = Site(host, "moldudp64")
    site.until("16:30")
    site.restart()
    site.restart()
    quiet = max(site.store.glob("*.tri"))
    site.until("23:00")
    site.capture.stop()
    shutil.copytree(site.store, host.disk / "good")

    for harm in Path.unlink, partial(os.truncate, length=0):
        shutil.rmtree(site.store)
        shutil.copytree(host.disk / "good", site.store)
        harm(quiet)
        site.job()
        site.require_whole()


class _SiteWithoutEndMarks(Site):
    def _packets(self) -> Iterator[Packet]:
        return iter(traffic(self.feed, (MONDAY, TUESDAY), [0] * len(CHANNELS), HOUR))


def _newest_day(host: Host) -> None:
    """Lose a day and all later segments. No record ends that damage, but the hours must show that the day is over."""
    site = _SiteWithoutEndMarks(host, "b3-umdf", late_until="11:02")
    site.until("23:00")
    site.capture.stop()

    first = site.blocks("00:00", "23:00")[0].path
    for path in site.store.glob("*.tri"):
        if path >= first:
            os.truncate(path, 0)
    site.capture.start()

    site.job()
    site.require_whole()


def _no_room(host: Host) -> None:
    """Leave no room for the copy: neither the job nor the upload may change the segment, or wait for it."""
    site = Site(host, "moldudp64")
    site.until("23:00")
    site.capture.stop()
    block = site.blocks("11:32", "11:33")[0]
    block.flip_bit()
    damaged = block.path.read_bytes()

    host.resize_disk(shutil.disk_usage(host.disk).used + len(damaged) - SECTOR_BYTES)
    require("stays damaged" in site.job(4), "the job does not name the segment")
    site.capture.settings = replace(site.capture.settings, uploads=True)
    site.capture.start()
    wait("the later segments", (host.folder / UPLOAD / max(site.store.glob("*.tri")).name).exists)
    require(not (host.folder / UPLOAD / block.path.name).exists(), "the damage is uploaded")
    require([path.read_bytes() for path in site.store.glob(f"{block.path.name}*")] == [damaged], "files have changed")

    host.resize_disk(DISK_BYTES)
    site.job()
    site.require_whole_archive()


def _lost_frames(host: Host, record: str, code: int, reason: str = "misfit") -> None:
    """Drop messages together with raw frames or unplaced packets, and stop before the disk has room again."""
    # No packet is late. As the first one after the restart, it would begin a new run, whose loss alone gives 1.
    site = Site(host, "moldudp64", late_until="11:02", record=record)
    site.capture.stop()
    host.fill_disk()
    site.capture.start()
    for packet in (own for own in site.sent if site.at("11:04") < own.minute_ns < site.at("11:40") and own.labels):
        odd = packet.payload.replace(b"<", b"[") if reason == "differs" else packet.payload[:-1]
        site.capture.add(replace(packet, payload=odd))
    site.capture.send_until(site.at("11:40"))
    site.capture.stop(codes=(0, 3))
    host.free_disk()
    site.capture.start()
    site.until("23:00")

    printed = site.job(code)
    if code == 0:
        require("no repair brings back" in printed, f"no warning: {printed}")
        site.require_whole()
        if record == "both":
            host.run("store", "query", STORE, "--raw", codes=(3,))
        host.run("store", "query", STORE, "--unplaced", codes=(3,))
        host.run("ring", "tail", "no-ring", "--store", STORE, "--from", "oldest")


def _doubt(host: Host) -> None:
    """Repair from a host whose lines differ in one packet. Only a store that takes this packet gets the doubt."""
    site = Site(host, "moldudp64")
    site.capture.stop()
    site.until("11:13")
    site.capture.start()
    site.until("23:00")
    shutil.copytree(site.store, host.disk / "stopped")

    for name, clock in ("elsewhere", "14:00"), ("inside", "11:12"):
        at, packet = next((at, own) for at, own in enumerate(site.sent) if own.minute_ns == site.at(clock))
        odd = replace(packet, payload=packet.payload.replace(b"<", b"["))
        site.make_store(f"disk/{name}", [*site.sent[: at + 1], odd, *site.sent[at + 1 :]])

    host.run("store", "repair", "disk/stopped", "disk/elsewhere", *site.day)
    site.job(3, "disk/inside")
    host.run("feed", "arbitrate", STORE, *SMALL_MEMORY, "--out", "disk/merged")
    require(b"kept packet" in host.run("disk/merged", "--json", codes=(3,)).stdout, "a merge drops the doubt")


def _small_files(host: Host) -> None:
    """Start beside an unreadable list of channels, and beside what rsync and a killed repair have left."""
    site = Site(host, "moldudp64")
    site.until("11:40")
    partial_segment = site.blocks("11:01", "11:02")[0].path
    earlier = partial_segment.read_bytes()
    site.capture.stop()
    partial_segment.write_bytes(earlier)
    site.bad_sector.move_to(site.store / "streams.channels", 0)

    site.capture.start()
    site.until("23:00")
    require("delete the .partial file" in (host.folder / "log").read_text(), "the log names the wrong file")
    site.job()

    (site.store / ".sluice.missing").mkdir()
    require("nothing was fetched" in site.job(), "the second job fetches messages")
    require(not (site.store / ".sluice.missing").exists(), "the temporary folder stays")


def _lost_marks(host: Host) -> None:
    """Keep the messages of an earlier day without their end marks, as a power cut can."""
    days = Days(host, "moldudp64")
    import_as(host, "moldudp64", WHOLE, days.sent)
    import_as(host, "moldudp64", STORE, [packet for packet in days.sent if packet.day <= TUESDAY])
    (host.folder / STORE / "segments.spans").unlink()
    import_as(host, "moldudp64", STORE, [packet for packet in days.sent if packet.day > TUESDAY])

    (host.folder / "hours.toml").write_text(section("[feed.hours]", **days.scenario.hours()._asdict()))
    host.clock.set(days.feed.at(TUESDAY + 1, "23:00"))
    host.run("store", "repair", STORE, WHOLE, "--hours=hours.toml", "--day=last")
    days.require_verdicts(STORE, flags=["--hours=hours.toml"])


DISK_CASES: dict[str, Callable[[Host], None]] = {
    "kinds:plain": partial(_each_kind, protocol="moldudp64"),
    "kinds:zstd": partial(_each_kind, protocol="cboe-pitch", zstd=1),
    **{
        f"{cause}:{protocol}:{name}": partial(_absent_blocks, protocol=protocol, times=times, is_named=cause == "rot")
        for cause in ("rot", "hole")
        for protocol in ("moldudp64", "cboe-pitch")
        for name, times in (("short-run", SHORT_RUN), ("all-traps", ALL_TRAPS))
    },
    "upload:bit": partial(_upload, is_unreadable=False),
    "upload:sector": partial(_upload, is_unreadable=True),
    "only-ends": _only_ends,
    "newest-day": _newest_day,
    "no-room": _no_room,
    "frames:both": partial(_lost_frames, record="both", code=0),
    "frames:unplaced": partial(_lost_frames, record="merged", code=0),
    "frames:differs": partial(_lost_frames, record="merged", code=1, reason="differs"),
    "frames:raw": partial(_lost_frames, record="raw", code=1),
    "doubt": _doubt,
    "lost-marks": _lost_marks,
    "small-files": _small_files,
}


def play_disk(keep: Path | None, case: str) -> Faults:
    """Play one case in new namespaces."""
    with ExitStack() as cleanup:
        try:
            DISK_CASES[case](Host(case, cleanup, keep))
        except FAILURES as error:
            return {"the program fails": {"host": str(error)}}
    return {}
