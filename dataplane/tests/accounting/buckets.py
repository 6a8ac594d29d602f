"""An archive that loses objects, refuses requests or has several stores. The host must not believe more than it has."""

import re
import shutil
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from pathlib import Path

from capture import PORT, RING_FRAMES, STORE, Capture, Settings, section
from exchange import group
from host import Host, cpus
from s3 import NAME, Answer, Bucket, Request, refusal
from sandbox import control, get, require, wait
from trial import FAILURES, Faults
from venues import SECOND
from week import DAY
from wire import PROTOCOLS, Header, frame, write_pcap

URL = f"s3://{NAME}/feed"
MOLD = PROTOCOLS["moldudp64"]
# 2024-03-01T08:00 UTC.
FIRST_OPEN_NS = 1_709_280_000 * SECOND
MESSAGE_BYTES = 1200
# A short day has one segment of 512 KiB, and a long day three.
SHORT, LONG = 10, 1000
# The lowest limit. A long day exceeds it, so retention deletes each earlier segment that it may.
RETAIN_MIN = "1MiB"


def _frame(day: int, number: int, channel: int = 0) -> bytes:
    message = MOLD.message(bytes(MESSAGE_BYTES))
    return frame(group(channel, "A"), MOLD.payload(Header(day, number, 0, False, 0), [message]))


def _require_in(text: str, *parts: str) -> None:
    for part in parts:
        require(part in text, f"{part!r} is not in {text[-1500:]!r}")


def _write_only(request: Request) -> Answer | None:
    return refusal(403, "AccessDenied") if request.action in {"get", "list"} else None


@dataclass
class Site:
    """A store that imports days of March 2024, and its upload."""

    host: Host
    upload: str = URL
    store: str = STORE
    keys: dict[str, object] = field(default_factory=dict)

    def says(self, *words: object, code: int = 0) -> str:
        """Give both outputs of a command."""
        done = self.host.run(*words, codes=(code,))
        return (done.stdout + done.stderr).decode()

    def load(self, day: int, numbers: int | Iterable[int] = SHORT, code: int = 0, **keys: object) -> str:
        """Import the messages of a day, one in a second. A count gives a whole session, with its end mark."""
        open_ns = FIRST_OPEN_NS + (day - 1) * DAY
        sent = range(1, numbers + 1) if isinstance(numbers, int) else numbers
        frames = [(open_ns + number * SECOND, _frame(day, number)) for number in sent]
        if isinstance(numbers, int):
            end = MOLD.end(Header(day, numbers + 1, 0, False, 0))
            frames.append((open_ns + (numbers + 1) * SECOND, frame(group(0, "A"), end)))
        (self.host.folder / "day.pcap").write_bytes(write_pcap(frames))

        sizes = {"segment": "512KiB", "block": "128KiB", "blocks_in_flight": 8}
        store = {"upload": self.upload} | sizes | self.keys | keys
        text = control(PORT) + section("[process]", lock_memory=False) + section("[[core]]", name="c", cpu=cpus()[0])
        text += section("[[store]]", name="main", path=self.store, core="c", **store)
        text += section("[[feed]]", name="feed", protocol=MOLD.name, core="c", store="main", fingerprints=65536)
        text += section("[[feed.side]]", name="A", source="file", file="day.pcap", core="c")
        (self.host.folder / "load.toml").write_text(text)
        return self.says("run", "load.toml", code=code)

    def load_all(self, *days: int, **keys: object) -> str:
        """Import short days."""
        return "".join(self.load(day, SHORT, 0, **keys) for day in days)

    def check(self, day: int, code: int = 0, folder: str = "") -> str:
        """Ask the archive for the verdict of a day."""
        return self.says(self.upload + folder, "--day", f"2024-03-{day:02}", code=code)

    def restore(self, day: int, code: int = 0, folder: str = "") -> str:
        """Restore a day into a new copy."""
        shutil.rmtree(self.host.disk / "copy", ignore_errors=True)
        flags = "--day", f"2024-03-{day:02}", "--out", "disk/copy"
        return self.says("store", "restore", self.upload + folder, *flags, code=code)

    def segments(self) -> list[Path]:
        """Give the sealed segments of the store."""
        return sorted((self.host.folder / self.store).rglob("*.tri"))

    def forget_deliveries(self) -> None:
        """Let the next start send each segment again."""
        for name in "segments.delivered", "segments.handed-over":
            (self.host.folder / self.store / name).unlink()


class Live:
    """A capture of several channels that uploads to the bucket."""

    def __init__(self, host: Host, cores: int, **keys: object) -> None:
        class Own(Settings):
            def toml(self) -> str:
                return super().toml().replace("[[store]]\n", section("[[store]]", upload=URL, **keys))

        self.channels = tuple(range(4))
        settings = Own(MOLD.name, cores, False, False, self.channels, sides="A", retains_all=True, nap="1ms")
        self.capture = Capture(host, settings)
        self.number = 0

    def seal(self, segments: int) -> None:
        """Send until so many segments are sealed. No buffer overflows, unless the writer has no segment."""
        while self.capture.store("sealed_segments") < segments:
            for _ in range(RING_FRAMES // 2 // len(self.channels)):
                self.number += 1
                for channel in self.channels:
                    self.capture.send("A", _frame(channel + 1, self.number, channel))
            wait("the store has the messages", self.capture.has_written_all, 0.001)

    def upload(self, key: str) -> int:
        """Give a number of the upload's status."""
        wait("the status", self.capture.look)
        upload = self.capture.status["stores"][0]["destinations"][0]
        require(key in upload, f"the status has no {key}")
        return int(upload[key])


def _lost(host: Host, harm: str) -> None:
    """Take objects away between two starts. Retention wants their segments at the second one."""
    bucket, site = Bucket(host), Site(host)
    site.load_all(1)
    snapshot = dict(bucket.objects)
    site.load_all(2, 3)
    keys = bucket.segments()

    if harm == "hole":
        del bucket.objects[keys[1]]
        advice = site.check(2, 1)
        require("repeat all deliveries" in advice and "store verify" not in advice, f"the advice is {advice!r}")
    else:
        bucket.objects = snapshot if harm == "snapshot" else {}
    lost = [key for key in keys if key not in bucket.objects]

    told = site.load(4, LONG, retain=RETAIN_MIN)
    for day in 1, 2, 3, 4:
        site.restore(day)
    _require_in(told, f"{len(lost)} lost by the archive", *(Path(key).name for key in lost))
    again = [key for key, times in Counter(bucket.keys_of("complete")).items() if times > 1]
    require(again == lost, f"{again} were sent again")
    require(not {f"feed/{path.name}" for path in site.segments()} & set(keys), "retention still waits")


def _lost_in_parts(host: Host) -> None:
    """Empty the bucket under a running capture, twice."""
    bucket, site = Bucket(host), Site(host)
    live = Live(host, 2)

    def seal_one_more() -> None:
        """Let each part that has a segment deliver another one."""
        before = Counter(path.parent for path in site.segments())
        while not all(Counter(path.parent for path in site.segments())[part] > own for part, own in before.items()):
            live.seal(live.capture.store("sealed_segments") + 1)
        last = {max(part.glob("*.tri")).relative_to(host.folder / STORE) for part in before}
        wait("the upload", lambda: {f"feed/{key}" for key in last} <= set(bucket.segments()))
        wait("no segment waits", lambda: not live.upload("waiting_segments"))

    def empty_bucket() -> int:
        """Wait for a moment in which the newest request of each part has ended an update."""
        while True:
            wait("no segment waits", lambda: not live.upload("waiting_segments"))
            with live.capture.paused(), bucket.lock:
                newest = {request.key.split("/")[1]: request for request in bucket.requests if "/part-" in request.key}
                # A host with one CPU has no parts.
                of_parts = [*newest.values()] or bucket.requests[-1:]
                if all(request.action == "put" and request.key.endswith("days/manifest") for request in of_parts):
                    lost = sum(key.endswith(".tri") for key in bucket.objects)
                    bucket.objects.clear()
                    return lost
            seal_one_more()

    def require_losses(lost: int) -> None:
        seal_one_more()
        wait("the status has the losses", lambda: live.upload("lost_segments") >= lost)
        require(live.upload("lost_segments") == lost, f"{lost} are lost, but: {live.capture.status['stores']}")

    live.seal(4)
    wait("the upload", lambda: len(bucket.segments()) >= len(site.segments()))
    lost = empty_bucket()
    require_losses(lost)
    wait("the archive has all", lambda: len(bucket.segments()) == len(site.segments()))
    _require_in(get(PORT, "/metrics")[1].decode(), f'lost_segments_total{{store="main",destination="upload"}} {lost}')
    _require_in(host.run("stat", "sluice.toml", codes=(0, 1)).stdout.decode(), f"{lost} lost by the archive")

    lost += empty_bucket()
    require_losses(lost)
    _require_in(get(PORT, "/metrics")[1].decode(), 'resending_stopped{store="main",destination="upload"} 1')
    _require_in(host.run("stat", "sluice.toml", codes=(0, 1)).stdout.decode(), "some of them twice")
    require(max(Counter(bucket.keys_of("complete")).values()) == 2, "the uploads do not end")
    live.capture.end(signal.SIGTERM, (0,))


def _lost_at_the_limit(host: Host) -> None:
    """Put a snapshot back under a full store. The next seal lets retention delete a segment that the archive lacks."""
    bucket, site = Bucket(host), Site(host)
    live = Live(host, 1, retain="2MiB")

    def stored() -> set[str]:
        return {f"feed/{path.name}" for path in site.segments()}

    def seal_one_more() -> None:
        live.seal(live.capture.store("sealed_segments") + 1)
        wait("the upload", lambda: stored() <= set(bucket.segments()) and not live.upload("waiting_segments"))

    def is_idle() -> bool:
        return bucket.requests[-1].action == "put" and bucket.requests[-1].key.endswith("days/manifest")

    seal_one_more()
    with bucket.lock:
        snapshot = dict(bucket.objects)

    while True:
        seal_one_more()
        # For a second after an upload, retention does not wait for the next one.
        time.sleep(1.2)
        with live.capture.paused(), bucket.lock:
            lost = stored()
            if is_idle() and not lost & snapshot.keys():
                bucket.objects = snapshot
                break

    seal_one_more()
    wait("retention deletes", lambda: not lost <= stored())
    require(lost <= set(bucket.segments()), f"{sorted(lost - set(bucket.segments()))} are gone for good")
    live.capture.end(signal.SIGTERM, (0,))


def _oldest_go(host: Host, kept: int) -> None:
    """Remove all segments but the newest ones after each start, as a spool or an expiry rule does."""
    bucket, site = Bucket(host), Site(host)
    told = ""
    for day in 1, 2, 3:
        told += site.load(day, LONG)
        for key in bucket.segments()[: -kept or None]:
            del bucket.objects[key]

    require(len(bucket.keys_of("complete")) == len(site.segments()), f"it sent {bucket.keys_of('complete')}")
    require("lost by the archive" not in told, f"it reports a loss: {told!r}")


def _expiry_after_a_loss(host: Host) -> None:
    """Let objects expire in the order of their uploads. The one that was sent again outlives its neighbours."""
    bucket, site = Bucket(host), Site(host)
    site.load_all(1, 2, 3, 4, 5)
    first, lost, *others = bucket.segments()
    del bucket.objects[lost]
    site.load_all(6)

    for key in first, *others[:2]:
        del bucket.objects[key]
    told = site.load_all(7, 8)
    require("lost by the archive" not in told, f"it reports a loss: {told!r}")

    later = bucket.segments()[-2]
    del bucket.objects[later]
    site.load_all(9)
    del bucket.objects[later]
    _require_in(site.load_all(10), "some of them twice")
    sent = Counter(bucket.keys_of("complete"))
    require({key: times for key, times in sent.items() if times > 1} == {lost: 2, later: 2}, f"it sent {sent}")


def _expiry_before_the_manifest(host: Host) -> None:
    """Add the manifest to an upload of bare segments, whose oldest one has expired."""
    bucket, site = Bucket(host), Site(host)
    site.load_all(1, 2, upload_manifest=False)
    del bucket.objects[bucket.segments()[0]]

    told = site.load_all(3, 4)
    require(len(bucket.keys_of("complete")) == 4 and "lost by the archive" not in told, f"it reports {told!r}")
    site.check(2)


def _missing_mount(host: Host) -> None:
    site = Site(host, str(host.folder / "mount/archive"))
    site.load_all(1)
    (delivered,) = site.segments()
    (host.folder / "mount").rename(host.folder / "server")

    _require_in(site.load(2, LONG, code=3, retain=RETAIN_MIN), "mount it, or create it for a new archive")
    require(not (host.folder / "mount").exists(), "the archive is created below the mount point")
    require(delivered.exists(), "retention does not wait for the comparison")

    Path(site.upload).mkdir(parents=True)
    site.load_all(3, retain=RETAIN_MIN)
    for day in 1, 2, 3:
        site.check(day)


def _large_archive(host: Host) -> None:
    """Start with an archive whose listing has three pages. Only a comparison may read them all."""
    bucket, site = Bucket(host), Site(host)
    site.load_all(1)
    bucket.objects |= {f"feed/{number:010}-00000000.tri": b"" for number in range(100, 2100)}
    bucket.requests.clear()
    site.load_all(2)

    # Two requests find the store's folder. The first comparison follows them, before any write.
    first = takewhile(lambda request: request.action in {"get", "list"}, bucket.requests)
    listings = sum(request.action == "list" for request in first)
    require(listings >= 2 + 3 and (listings - 2) % 3 == 0, f"the start takes {listings} requests for listings")


def _write_once(host: Host, status: int, code: str) -> None:
    """Send a segment twice to a bucket that allows no replacement, as after a crash."""
    bucket, site = Bucket(host), Site(host, keys={"upload_manifest": False})
    bucket.rule = lambda request: refusal(status, code) if request.replaces else None
    site.load_all(1)
    site.forget_deliveries()
    site.load_all(2)
    require(len(bucket.segments()) == 2, f"the bucket has {bucket.segments()}")

    # Without a listing, the first two stay undelivered.
    site.forget_deliveries()
    bucket.rule = lambda request: refusal(status, code) if request.replaces else _write_only(request)
    site.load(3, code=3)
    require(len(bucket.segments()) == 3, f"the bucket has {bucket.segments()}")


def _refused_manifest(host: Host) -> None:
    bucket, site = Bucket(host), Site(host)
    site.load_all(1)
    bucket.rule = lambda request: refusal(409, "BlobImmutableDueToPolicy") if request.replaces else None
    _require_in(site.load(2, code=3), "BlobImmutableDueToPolicy")


def _busy(host: Host) -> None:
    """Let the first write of each user meet a busy bucket, for a while and then for ever."""
    bucket, site = Bucket(host), Site(host)
    answers: list[Answer] = []
    bucket.rule = lambda request: answers.pop() if answers and request.action == "put" else None

    def passes(*words: object) -> None:
        answers[:] = [refusal(409, "OperationAborted"), *[refusal(503, "SlowDown")] * 3]
        site.says(*words)
        require(not answers, f"{words} writes nothing")

    site.load_all(1)
    site.says("feed", "generate", "--protocol=deep", "--messages=100", "--out=deep.pcapng")
    site.says("feed", "arbitrate", "deep.pcapng", "--out=disk/deep")
    tables = "store", "tables", "disk/deep", "--feed=deep", "--box=one", "--out"
    passes(*tables, f"s3://{NAME}/tables")

    answers[:] = [refusal(409, "OperationAborted")]
    site.load_all(2)
    site.check(2)

    host.environment["AWS_READ_TIMEOUT"] = "300ms"
    bucket.rule = lambda request: refusal(409, "OperationAborted") if request.action == "put" else None
    site.says(*tables, f"s3://{NAME}/other", code=4)


def _object_lock(host: Host) -> None:
    bucket, site = Bucket(host), Site(host)
    site.says("feed", "generate", "--protocol=deep", "--messages=100", "--out=deep.pcapng")
    site.says("feed", "arbitrate", "deep.pcapng", "--out=disk/deep")
    bucket.rule = lambda request: refusal(400, "InvalidRequest") if request.action == "put" else None
    told = site.says("store", "tables", "disk/deep", "--feed=deep", "--box=one", "--out", URL, code=4)
    _require_in(told, "AWS_CHECKSUM_ALGORITHM=sha256")


def _full_disk(host: Host, cores: int) -> None:
    """Refuse each segment, on a disk that has room for few. The capture must not wait for retention."""
    bucket = Bucket(host)
    bucket.rule = lambda request: refusal(400, "Refused") if request.action == "begin" else None
    host.resize_disk(cores * 4 << 20)
    live = Live(host, cores, free_min=f"{cores * 1536}KiB")
    live.seal(24 * cores)

    store = live.capture.status["stores"][0]
    require(store["lost"] == 0 and store["missed_segments"] > 0, f"the store has lost messages: {store}")
    log = (host.folder / "log").read_text()
    require("No space left" not in log, f"the writer had no room: {log[-600:]!r}")


def _cut_by_retention(host: Host, *, may_read: bool) -> None:
    """Let retention cut the second day, before the archive has facts of it."""
    bucket, site = Bucket(host), Site(host, keys={"retain": "2MiB"})
    if may_read:
        site.upload = "elsewhere"
    else:
        bucket.rule = _write_only
    for day in 1, 2, 3:
        site.load(day, LONG)
    site.upload = URL
    site.load_all(4)
    bucket.rule = lambda _: None

    if may_read:
        _require_in(site.restore(2, 3), "lacks the beginning of this day")
    else:
        for day in 1, 2:
            _require_in(site.restore(day, 2), "--time")
    site.check(4)
    site.restore(4)


def _write_only_check(host: Host) -> None:
    """Ask for the day behind a session that retention has cut."""
    bucket, site = Bucket(host), Site(host, keys={"retain": "2MiB"})
    bucket.rule = _write_only
    for day in 1, 2, 3:
        site.load(day, LONG)
    bucket.rule = lambda _: None

    site.says(f"./{STORE}", "--day=2024-03-03")
    site.check(3)
    _require_in(site.restore(3), "Complete")


def _day_in_two_stores(host: Host) -> None:
    """Replace the disk at noon. A gap of the feed, and a day that is not over, are no fault of a restore."""
    _, site = Bucket(host), Site(host)
    site.load(1, [1, 2, 5])
    site.load(2, range(1, 6))
    site.restore(2)

    shutil.rmtree(host.folder / STORE)
    site.load(2, range(6, 11))
    site.load(3, range(1, 6))
    _require_in(site.restore(2, 3), f"restore {URL}/store-2 too")
    _require_in(site.restore(2, 3, "/store-2"), f"restore {URL} too")
    site.restore(1)
    site.restore(3, folder="/store-2")


def _second_disk(host: Host) -> None:
    """Give two hosts one store, let their numbers drift apart, and copy the store back."""
    bucket = Bucket(host)
    one, two = Site(host, store="disk/one"), Site(host, f"s3://{NAME}/two", "disk/two", {"retain": RETAIN_MIN})
    one.load_all(1)
    shutil.copytree(host.disk / "one", host.disk / "two")
    one.load_all(2)
    for day in 2, 3:
        two.load(day, LONG)
    before = {key: data for key, data in bucket.objects.items() if key.startswith("feed/")}

    shutil.rmtree(host.disk / "one")
    shutil.copytree(host.disk / "two", host.disk / "one")
    _require_in(one.load(4), f"is uploaded to {URL}/store-2")
    require(before.items() <= bucket.objects.items(), "the first store has changed")
    one.check(4, folder="/store-2")


def _long_outage(host: Host) -> None:
    """Let retention pass the archive's newest segment. The store must keep its folder."""
    bucket, site = Bucket(host), Site(host)
    site.load_all(1)
    site.load(2, 2 * LONG, upload="elsewhere", retain=RETAIN_MIN)
    site.load_all(3)
    require(not any("store-2" in key for key in bucket.objects), "the store has left its folder")
    site.check(3)


def _cold(host: Host) -> None:
    bucket, site = Bucket(host), Site(host)
    site.load(1, LONG)
    cold = set(bucket.segments()[::2])
    bucket.rule = lambda request: refusal(403, "InvalidObjectState") if request.key in cold else None

    named = set(re.findall(rf"(?m)^s3://{NAME}/(\S+)$", site.restore(1, 4)))
    require(named == cold, f"it names {named} of {cold}")
    cold.clear()
    site.restore(1)


BUCKET_CASES: dict[str, Callable[[Host], None]] = {
    **{f"lost:{harm}": partial(_lost, harm=harm) for harm in ("hole", "snapshot", "all")},
    "lost:parts": _lost_in_parts,
    "lost:at-the-limit": _lost_at_the_limit,
    "spool": partial(_oldest_go, kept=0),
    "early-expiry": partial(_oldest_go, kept=2),
    "expiry:after-a-loss": _expiry_after_a_loss,
    "expiry:before-the-manifest": _expiry_before_the_manifest,
    "missing-mount": _missing_mount,
    "large-archive": _large_archive,
    "write-once:azure": partial(_write_once, status=409, code="BlobImmutableDueToPolicy"),
    "write-once:google": partial(_write_once, status=403, code="RetentionPolicyNotMet"),
    "refused-manifest": _refused_manifest,
    "busy": _busy,
    "object-lock": _object_lock,
    "full-disk": partial(_full_disk, cores=1),
    "full-disk:parts": partial(_full_disk, cores=2),
    "write-only-check": _write_only_check,
    "cut-day:write-only": partial(_cut_by_retention, may_read=False),
    "cut-day:late-upload": partial(_cut_by_retention, may_read=True),
    "cut-day:two-stores": _day_in_two_stores,
    "second-disk": _second_disk,
    "long-outage": _long_outage,
    "cold": _cold,
}


def play_bucket(keep: Path | None, case: str) -> Faults:
    """Play one case in new namespaces."""
    with ExitStack() as cleanup:
        try:
            BUCKET_CASES[case](Host(case, cleanup, keep))
        except FAILURES as error:
            return {"the program fails": {"host": str(error)}}
    return {}
