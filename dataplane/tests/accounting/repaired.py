"""The promise of a repair: afterwards each reader gets the same as from a store that never lacked anything.

A story names a protocol, a loss, the way in which the store gets its messages back, and the number of days.
"""

import datetime as dt
import json
import shutil
import signal
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from itertools import cycle, groupby, product
from pathlib import Path
from random import Random
from typing import NamedTuple

import same_tables
from answer import Breach
from capture import STORE, UPLOAD, Capture, section
from deliveries import LABEL
from exchange import group
from fast_capture import FastCapture, fast_settings
from feeds import FEEDS
from harm import blocks_within
from host import Host
from readers import CODES
from same_answers import Asker
from sandbox import wait
from schedules import MONDAY, TUESDAY, WEDNESDAY
from traffic import Packet, capture_file, traffic
from trial import FAILURES, Faults
from venues import SECOND, VENUES
from week import HOUR

WHOLE = "disk/whole"
CHANNELS = 0, 1, 2
# This channel stays whole, unless the capture crashes.
HEALTHY = 1


class Loss(NamedTuple):
    """Times of Tuesday in New York: the outage, and the begin of an hour inside it."""

    begin: str
    end: str
    inside: str


LOSSES = {
    "morning": Loss("00:00", "13:00", "11:00"),
    "noon": Loss("10:30", "13:00", "11:00"),
    "evening": Loss("12:00", "23:59", "13:00"),
    "day": Loss("00:00", "23:59", "11:00"),
    "crash": Loss("10:30", "13:00", "11:00"),
}
# The store gets all packets, and its disk then loses the blocks of this time.
DAMAGE = {f"damaged-{name}": LOSSES[name] for name in ("morning", "noon", "evening", "day")}
# "imported" repairs with `feed arbitrate --out`, which stores a morning as the releases up to 0.6.0 did.
# "live" captures through AF_XDP, repairs that running store, and also asks the restored upload.
WAYS = "stopped", "imported", "running", "parts", "live"
# With a session id, with a daily restart, with a start message, and with a weekly restart.
KINDS_OF_NUMBERING = "moldudp64", "cboe-pitch", "opra", "cme-mdp3"
# These stand in for a protocol: MoldUDP64 with the same session name on each day, and the test of tables.
SAME_NAME, TABLES = "same-name", "tables"


class Story(NamedTuple):
    """One repaired store."""

    protocol: str
    loss: str
    way: str
    days: int

    def __str__(self) -> str:
        return ":".join(map(str, self))


def default_stories(protocols: Sequence[str]) -> list[Story]:
    """Give one story for each protocol. Together they have each loss in each way."""
    stories = []
    for at, protocol in enumerate(VENUES):
        loss = [*LOSSES][at % len(LOSSES)]
        way = WAYS[(at + at // len(LOSSES)) % len(WAYS)]
        if protocol in protocols:
            stories.append(Story(protocol, loss, way, 1 if at % 2 and loss != "day" else 3))

    for protocol, loss, way in zip(KINDS_OF_NUMBERING, DAMAGE, ("running", "live", "parts", "stopped"), strict=True):
        stories += [Story(protocol, loss, way, 3)] * (protocol in protocols)
    if "moldudp64" in protocols:
        stories += Story(SAME_NAME, "day", "running", 3), Story("moldudp64", "morning", "imported", 1)
        stories.append(Story("moldudp64", "noon", "whole", 1))
    if "cboe-pitch" in protocols:
        stories += Story("cboe-pitch", "morning", "live", 1), Story("cboe-pitch", "crash", "live", 1)
    if "iex-tp" in protocols:
        stories += Story(TABLES, "morning", "stopped", 2), Story(TABLES, "day", "imported", 2)
    return stories


def all_stories() -> list[Story]:
    """Give the default stories, and each combination for each kind of numbering."""
    stories = default_stories(list(VENUES))
    stories += (Story(*own) for own in product(KINDS_OF_NUMBERING, LOSSES, WAYS, (1, 3)))
    stories += (Story(*own, 3) for own in product(KINDS_OF_NUMBERING, DAMAGE, WAYS) if "imported" not in own)
    stories += (Story(protocol, "damaged-day", "running", 3) for protocol in VENUES)
    stories += (Story(protocol, "noon", "whole", days) for protocol in KINDS_OF_NUMBERING for days in (1, 3))
    stories += (Story(SAME_NAME, loss, way, 3) for loss in LOSSES for way in ("running", "live"))
    stories += (Story(TABLES, loss, way, 2) for loss in same_tables.LOSSES for way in WAYS[:3])
    # A repair adds no channel to a store.
    return [story for story in dict.fromkeys(stories) if (story.loss, story.days) != ("day", 1)]


class Site:
    """The two stores of a story."""

    def __init__(self, host: Host, story: Story) -> None:
        self._host = host
        self._story = story
        self._feed = feed = FEEDS["moldudp64" if story.protocol == SAME_NAME else story.protocol]
        self._days = (MONDAY, TUESDAY, WEDNESDAY) if story.days == 3 else (TUESDAY,)
        self._night_ns = feed.at(self._days[-1], "23:00")
        # The capture and each import take the next format.
        self._formats = cycle(Random(str(story)).choice(([1], [2], [1, 2], [2, 1])))
        settings = fast_settings(feed.venue.name, CHANNELS, feed.hours())
        self._settings = replace(settings, store_format=next(self._formats))

        self._sent = traffic(feed, self._days, [0] * len(CHANNELS))
        if story.protocol == SAME_NAME:
            self._sent = [replace(own, payload=b"%010d" % own.channel + own.payload[10:]) for own in self._sent]
        begin_ns, end_ns, self._inside_ns = (feed.at(TUESDAY, clock) for clock in (LOSSES | DAMAGE)[story.loss])
        self._outage = range(begin_ns, end_ns)
        self._kept = [packet for packet in self._sent if not self._is_lost(packet)]

    def play(self) -> Iterator[Breach]:
        """Make both stores, repair, and ask."""
        (self._host.folder / "hours.toml").write_text(section("[feed.hours]", **self._feed.hours()._asdict()))
        self._import(WHOLE, self._sent)
        if self._story.way == "live":
            yield from self._play_live()
            return

        self._import_kept()
        if self._story.way == "running":
            self._host.clock.set(self._night_ns)
            Capture(self._host, self._settings)

            # Without an end mark, only the trading hours show that an evening is over.
            now_ns = self._host.clock.now_ns()
            question = STORE, "--time", f"{now_ns}..{now_ns}"
            wait("the store knows its hours", lambda: b"Closed" in self._host.run(*question, codes=(0, 1, 3)).stdout)

        if self._story.way == "imported":
            self._import(STORE, self._sent)
        else:
            self._repair()
        yield from self._ask(STORE)

    def _repair(self) -> None:
        if self._story.loss not in DAMAGE:
            self._host.run("store", "repair", STORE, WHOLE)
            return

        for block in blocks_within(self._host.folder / STORE, self._outage):
            block.erase()
        flags = "--day", self._feed.date(TUESDAY), "--hours", "hours.toml", "--check"
        self._host.run("store", "repair", STORE, WHOLE, *flags)

    def _is_lost(self, packet: Packet) -> bool:
        is_hit = packet.channel != HEALTHY or self._story.loss == "crash"
        return is_hit and packet.minute_ns in self._outage and self._story.way != "whole" and self._story.loss in LOSSES

    def _import(self, store: str, packets: Sequence[Packet]) -> None:
        (self._host.folder / "in.pcap").write_bytes(capture_file(packets))
        pairs = (f"--pair={group(channel, 'A')},{group(channel, 'B')}" for channel in CHANNELS)
        flags = "--protocol", self._feed.venue.name, *pairs, "--store-format", next(self._formats)
        self._host.run("feed", "arbitrate", "in.pcap", *flags, "--out", store, codes=CODES)

    def _import_kept(self) -> None:
        # A capture on two cores leaves an empty store with parts, and its channels are divided among them.
        if self._story.way == "parts":
            now_ns = self._host.clock.now_ns()
            self._host.clock.set(self._sent[0].minute_ns - HOUR)
            Capture(self._host, replace(self._settings, cores=2)).end(signal.SIGTERM, (0,))
            self._host.clock.set(now_ns)

        if self._story.loss == "crash":
            self._import(STORE, [packet for packet in self._kept if packet.minute_ns < self._outage.start])
            self._import(STORE, [packet for packet in self._kept if packet.minute_ns >= self._outage.start])
        elif self._story.loss in DAMAGE:
            for _, packets in groupby(self._kept, lambda packet: packet.minute_ns in self._outage):
                self._import(STORE, list(packets))
        else:
            self._import(STORE, self._kept)

    def _play_live(self) -> Iterator[Breach]:
        host = self._host
        capture = FastCapture(host, replace(self._settings, uploads=True), self._kept, self._sent[0].minute_ns - HOUR)
        if self._story.loss == "crash":
            capture.play_until(self._outage.start)
            capture.stop(signal.SIGKILL)
            seen = self._read_ahead("ahead.cursor")
            capture.play_until(self._outage.stop)
            capture.start()

        capture.play_until(self._night_ns)
        self._repair()
        yield from self._ask(STORE)
        if self._story.loss == "crash":
            yield from self._asker(STORE).cursor_ahead("ahead.cursor", seen)

        # The next start delivers the last segment.
        capture.stop()
        sealed = {file.name for file in (host.folder / STORE).glob("*.tri")}
        capture.start()
        wait("the upload", lambda: sealed <= {file.name for file in (host.folder / UPLOAD).rglob("*.tri")})
        capture.stop()
        host.run("store", "restore", f"file://{host.folder / UPLOAD}", "--out", "disk/restored")
        restored = self._asker("disk/restored")
        yield from ((f"restored: {name}", example) for name, example in restored.everything(STORE))

    def _read_ahead(self, cursor: str) -> list[int]:
        """Make the cursor of a reader that has got one more packet of each channel than the store. Give its labels."""
        host = self._host
        shutil.copytree(host.folder / STORE, host.folder / "disk/crashed")
        words = "ring", "tail", "no-ring", "--store", "disk/crashed", "--from", "oldest", "--cursor", cursor, "--json"
        lines = host.run(*words, codes=CODES).stdout.decode()
        keys = {
            int(bytes.fromhex(own)): json.loads(line)["stream"]
            for line in lines.splitlines()
            for own in LABEL.findall(line)
        }

        # docs/formats/cursor.md. A reader in the ring knows no arrival index.
        position = json.loads((host.folder / cursor).read_text())
        position.pop("arrival", None)
        position.pop("digest", None)
        seen = list(keys)
        for packet in [own for own in self._sent if own.minute_ns in self._outage][: len(CHANNELS)]:
            key = keys[packet.labels[0] - 1]
            next(stream for stream in position["streams"] if stream["key"] == key)["next"] = packet.numbers.stop
            position.update(stream=key, sequence=packet.numbers[-1], capture_ns=packet.minute_ns + 5 * SECOND)
            seen += packet.labels
        (host.folder / cursor).write_text(json.dumps(position))
        return seen

    def _asker(self, store: str) -> Asker:
        # The first packet of a run waits for the second one, so it comes late in a whole store too.
        begin_ns = max(self._outage.start, self._feed.times(TUESDAY).first_ns + 1)
        return Asker(self._host, store, self._sent, range(begin_ns, self._outage.stop))

    def _ask(self, store: str) -> Iterator[Breach]:
        asker, inside_ns = self._asker(store), self._inside_ns

        # The moved clock is up to a second behind the whole store's, and a merge allows half of that at a run's start.
        yield from asker.everything(store if self._story.way == "live" else WHOLE)

        yield from asker.by_time("inside the loss", range(inside_ns, inside_ns + HOUR))
        yield from asker.by_time("into the loss", range(inside_ns - 30 * HOUR, inside_ns))
        yield from asker.by_time("out of the loss", range(inside_ns, inside_ns + 30 * HOUR))
        for ns in inside_ns, self._feed.at(self._days[-1], "14:00"):
            yield from asker.from_time(ns, dt.datetime.fromtimestamp(ns // SECOND, dt.UTC).isoformat())

        yield from asker.by_day(TUESDAY, "--day", str(self._feed.date(TUESDAY)), "--hours", "hours.toml")

        if self._story.days == 1 or self._feed.venue.continues:
            yield from asker.by_number(range(inside_ns, inside_ns + 3 * HOUR))
        if self._feed.venue.name == "moldudp64":
            # A client of a running store means today's numbers.
            yield from asker.requests(self._days[-1] if self._story.protocol == SAME_NAME else TUESDAY)


def play_story(keep: Path | None, story: Story) -> Faults:
    """Give each reader that breaks the promise."""
    faults: Faults = {}
    with ExitStack() as cleanup:
        host = Host(str(story), cleanup, keep)
        is_of_tables = story.protocol == TABLES
        try:
            breaches = (
                same_tables.compare_tables(host, story.loss, story.way) if is_of_tables else Site(host, story).play()
            )
            for reader, example in breaches:
                faults[reader] = {"repaired": example}
        except FAILURES as error:
            faults["the program fails"] = {"host": str(error)}
    return faults
