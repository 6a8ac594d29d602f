"""The promise of a repair: afterwards each reader gets the same as from a store that never lacked anything.

A story names a protocol, a loss, the way in which the store gets its messages back, and the number of days.
In place of a loss it can name a plot of plots.py, which has several faults.
"""

import json
import re
import shutil
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from itertools import groupby, pairwise, product
from pathlib import Path
from random import Random
from typing import NamedTuple

import exchange
import same_tables
from answer import Breach
from blocks import decompressed
from capture import STORE, UPLOAD, Capture, section
from deliveries import LABEL
from exchange import group
from fast_capture import FastCapture, fast_settings
from feeds import FEEDS
from harm import Harm, blocks_within
from host import Host
from judgement import repair
from plots import SEEDS, Mishap, Night, Plot, plot_of
from readers import CODES
from repairs import SMALL_MEMORY
from same_answers import INCOMPLETE, Asker, Moment
from sandbox import exit_code, require, wait
from schedules import MONDAY, TUESDAY, WEDNESDAY
from traffic import STEP_NS, Packet, capture_file, traffic
from trial import FAILURES, Faults
from venues import END, SECOND, VENUES
from week import HOUR, MINUTE

WHOLE, LOSSY, RESTORED = "disk/whole", "disk/lossy", "disk/restored"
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
# The days of a story, by their number.
DAYS = {1: (TUESDAY,), 2: (MONDAY, TUESDAY), 3: (MONDAY, TUESDAY, WEDNESDAY)}
# These need no strace.
DEFAULT_SEEDS = 6, 25, 42, 69, 90, 207, 210, 230, 245, 308, 368, 380, 397, 399
METADATA = "segments.manifest", "segments.spans", "segments.index"
# After lost metadata and lost records, a reader names what it lacks.
NAMES_A_LOSS = re.compile(r"missing|damage|not a segment|not proved|lost on|lost all|nor in the store|other store")


class Story(NamedTuple):
    """One repaired store."""

    protocol: str
    loss: str
    way: str
    days: int

    def __str__(self) -> str:
        return ":".join(map(str, self))


NAMED_STORIES = (
    Story("moldudp64", "last-segment", "stopped", 3),
    Story("moldudp64", "late-start", "stopped", 1),
    Story("moldudp64", "backup", "stopped", 1),
    Story("moldudp64", "rounds", "stopped", 3),
    Story("cboe-pitch", "rounds", "parts", 3),
    Story("cboe-pitch", "lossy-source", "live", 2),
    Story("moldudp64", "shuffled", "stopped", 3),
    Story("moldudp64", "emptied", "live", 1),
    Story("moldudp64", "one-bit", "live", 1),
    Story("moldudp64", "uploaded", "live", 1),
    Story("cboe-pitch", "unlisted-day", "stopped", 3),
    Story("cme-mdp3", "unlisted-morning", "stopped", 3),
)


def seeded_story(seed: int) -> Story:
    """Choose the store for the plot of a seed."""
    random = Random(seed)
    protocol = random.choice(random.choice((KINDS_OF_NUMBERING, list(VENUES))))
    way = random.choice(("stopped", "stopped", "stopped", "parts", "live"))
    # Without an end mark, only the next day proves that Tuesday is over.
    venue = VENUES[protocol]
    days = random.choice((2, 3)) if END in venue.controls and not venue.continues else 3
    return Story(protocol, f"seed-{seed}", way, days)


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

    with_plots = *NAMED_STORIES, *map(seeded_story, DEFAULT_SEEDS)
    return stories + [story for story in with_plots if story.protocol in protocols]


def all_stories() -> list[Story]:
    """Give the default stories, each combination for each kind of numbering, and all seeds."""
    stories = default_stories(list(VENUES))
    stories += (Story(*own) for own in product(KINDS_OF_NUMBERING, LOSSES, WAYS, (1, 3)))
    stories += (Story(*own, 3) for own in product(KINDS_OF_NUMBERING, DAMAGE, WAYS) if "imported" not in own)
    stories += (Story(protocol, "damaged-day", "running", 3) for protocol in VENUES)
    stories += (Story(protocol, "unlisted-morning", "stopped", 3) for protocol in VENUES)
    stories += (Story(protocol, "unlisted-day", way, 3) for protocol in KINDS_OF_NUMBERING for way in ("parts", "live"))
    stories += (Story(protocol, "noon", "whole", days) for protocol in KINDS_OF_NUMBERING for days in (1, 3))
    stories += (Story(SAME_NAME, loss, way, 3) for loss in LOSSES for way in ("running", "live"))
    stories += (Story(TABLES, loss, way, 2) for loss in same_tables.LOSSES for way in WAYS[:3])
    stories += map(seeded_story, SEEDS)
    # A repair adds no channel to a store.
    return [story for story in dict.fromkeys(stories) if (story.loss, story.days) != ("day", 1)]


class Site:
    """The two stores of a story."""

    def __init__(self, host: Host, story: Story, step_ns: int = STEP_NS) -> None:
        self._host = host
        self._story = story
        self._feed = feed = FEEDS["moldudp64" if story.protocol == SAME_NAME else story.protocol]
        self._days = DAYS[story.days]
        self._night_ns = feed.at(self._days[-1], "23:00")
        # The capture and each import take the next format.
        settings = fast_settings(feed.venue.name, CHANNELS, feed.hours())
        self._settings = settings

        self._sent = traffic(feed, self._days, [0] * len(CHANNELS), step_ns)
        if story.protocol == SAME_NAME:
            self._sent = [replace(own, payload=b"%010d" % own.channel + own.payload[10:]) for own in self._sent]
        self._tuesday = "--day", str(feed.date(TUESDAY)), "--hours", "hours.toml"
        (host.folder / "hours.toml").write_text(section("[feed.hours]", **feed.hours()._asdict()))

    def _import(self, store: str, packets: Sequence[Packet], *more: object) -> None:
        (self._host.folder / "in.pcap").write_bytes(capture_file(packets))
        pairs = (f"--pair={group(channel, 'A')},{group(channel, 'B')}" for channel in CHANNELS)
        flags = "--protocol", self._feed.venue.name, *pairs
        self._host.run("feed", "arbitrate", "in.pcap", *flags, *more, "--out", store, codes=CODES)

    def _make_parts(self) -> None:
        """Let a capture on two cores leave an empty store with parts. Its channels are divided among them."""
        now_ns = self._host.clock.now_ns()
        self._host.clock.set(self._sent[0].minute_ns - HOUR)
        Capture(self._host, replace(self._settings, cores=2)).end(signal.SIGTERM, (0,))
        self._host.clock.set(now_ns)

    def _start_capture(self, packets: Sequence[Packet]) -> FastCapture:
        return FastCapture(self._host, replace(self._settings, uploads=True), packets, self._sent[0].minute_ns - HOUR)

    def _upload_all(self, capture: FastCapture) -> None:
        """Stop the capture, once it has delivered each segment. Only the next start delivers the last one."""
        capture.stop()
        sealed = {file.name for file in (self._host.folder / STORE).glob("*.tri")}
        capture.start()
        wait("the upload", lambda: sealed <= {file.name for file in (self._host.folder / UPLOAD).rglob("*.tri")})
        capture.stop()

    def _restore(self, capture: FastCapture) -> None:
        self._upload_all(capture)
        self._host.run("store", "restore", f"file://{self._host.folder / UPLOAD}", "--out", RESTORED)


class SiteWithLoss(Site):
    """Plays a story with one loss."""

    def __init__(self, host: Host, story: Story) -> None:
        super().__init__(host, story)
        feed = self._feed
        begin_ns, end_ns, self._inside_ns = (feed.at(TUESDAY, clock) for clock in (LOSSES | DAMAGE)[story.loss])
        self._outage = range(begin_ns, end_ns)
        self._kept = [packet for packet in self._sent if not self._is_lost(packet)]

    def play(self) -> Iterator[Breach]:
        """Make both stores, repair, and ask."""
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
            repair(self._host, STORE, WHOLE)
            return

        for block in blocks_within(self._host.folder / STORE, self._outage):
            block.erase()
        self._host.run("store", "repair", STORE, WHOLE, *self._tuesday)

    def _is_lost(self, packet: Packet) -> bool:
        is_hit = packet.channel != HEALTHY or self._story.loss == "crash"
        return is_hit and packet.minute_ns in self._outage and self._story.way != "whole" and self._story.loss in LOSSES

    def _import_kept(self) -> None:
        if self._story.way == "parts":
            self._make_parts()

        if self._story.loss == "crash":
            self._import(STORE, [packet for packet in self._kept if packet.minute_ns < self._outage.start])
            self._import(STORE, [packet for packet in self._kept if packet.minute_ns >= self._outage.start])
        elif self._story.loss in DAMAGE:
            for _, packets in groupby(self._kept, lambda packet: packet.minute_ns in self._outage):
                self._import(STORE, list(packets))
        else:
            self._import(STORE, self._kept)

    def _play_live(self) -> Iterator[Breach]:
        capture = self._start_capture(self._kept)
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

        self._restore(capture)
        restored = self._asker(RESTORED)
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
            yield from asker.from_time(ns)

        yield from asker.by_day(TUESDAY, *self._tuesday)

        if self._story.days == 1 or self._feed.venue.continues:
            yield from asker.by_number(range(inside_ns, inside_ns + 3 * HOUR))
        if self._feed.venue.name == "moldudp64":
            # A client of a running store means today's numbers.
            yield from asker.requests(self._days[-1] if self._story.protocol == SAME_NAME else TUESDAY)


class SiteWithPlot(Site):
    """Plays a story with several faults. After each run of the job, the store must be whole."""

    def __init__(self, host: Host, story: Story, plot: Plot) -> None:
        # A live capture takes some ms for each minute with packets.
        super().__init__(host, story, STEP_NS if story.way == "live" else plot.step_minutes * MINUTE)
        self._plot = plot
        self._random = Random(str(story))
        self._settings = replace(self._settings, zstd=self._random.randrange(2))
        self._store = host.folder / STORE
        self._capture: FastCapture | None = None
        self._captured_ns = 0
        self._has_lost_metadata = self._has_lost_records = self._counts_as_pruned = False

        outages = [range(*(self._feed.at(TUESDAY, clock) for clock in outage)) for outage in plot.outages]
        tuesday = [packet for packet in self._sent if packet.day == TUESDAY]
        lost = {packet for packet in tuesday if any(packet.minute_ns in outage for outage in outages)}
        lost.update(packet for packet in tuesday if self._random.random() < plot.drops)
        self._kept = [packet for packet in self._sent if packet not in lost]
        self._never_stored = {label for packet in lost for label in packet.labels}
        self._first_lost = frozenset(self._never_stored)
        self._has_missed_end = any(packet.kind == END for packet in lost)
        self._labels_of_tuesday = {label for packet in tuesday for label in packet.labels}

    def play(self) -> Iterator[Breach]:
        """Capture, let each night happen, and ask. The report of a failed story has its plot."""
        plot = self._plot
        print(plot._replace(nights=()), *plot.nights, sep="\n  then: ", file=sys.stderr)
        self._import(WHOLE, [replace(own, minute_ns=own.minute_ns + plot.source_ahead_ns) for own in self._sent])
        self._capture_tuesday()
        if plot.is_noticed_late or END not in self._feed.venue.controls or self._feed.venue.continues:
            self._capture_until(self._night_ns)

        if plot.first_source_drops:
            self._repair_from_lossy_source()
        for at, night in enumerate(plot.nights, 1):
            yield from ((f"night {at}: {name}", example) for name, example in self._play_night(night))
            if self._counts_as_pruned:
                return

        self._capture_until(self._night_ns)

        asker, inside_ns = self._asker(STORE), self._random.choice(self._hours_to_begin())
        yield from asker.everything(STORE)
        yield from asker.by_time("by time", range(inside_ns, inside_ns + self._random.choice((1, 30)) * HOUR))
        yield from asker.from_time(inside_ns)

        if self._capture:
            self._restore(self._capture)
            yield from ((f"restored: {name}", example) for name, example in self._asker(RESTORED).everything(RESTORED))

    def _repair_from_lossy_source(self) -> None:
        """Let the job run with a source that has losses of its own. A later round must add the rest."""
        ahead_ns, drops = self._plot.source_ahead_ns, self._plot.first_source_drops
        kept = [packet for packet in self._sent if self._random.random() >= drops]
        self._import(LOSSY, [replace(own, minute_ns=own.minute_ns + ahead_ns) for own in kept])
        self._host.run("store", "repair", STORE, LOSSY, *self._tuesday, codes=(0, 1, INCOMPLETE))

    def _hours_to_begin(self) -> list[int]:
        """Give the full hours at which a reader gets no earlier packet."""
        # The first packet after a start or an outage waits for the second one. A reader between them gets both.
        waits: list[range] = []
        starts = "00:00", *self._plot.stops, *(end for _, end in self._plot.outages)
        for start, channel in product(starts, CHANNELS):
            start_ns = self._feed.at(TUESDAY, start)
            times = [own.minute_ns for own in self._kept if own.channel == channel and own.minute_ns >= start_ns]
            waits += [range(times[0] + 1, times[1] + 1)] if len(times) > 1 else []

        hours = (self._feed.at(TUESDAY, f"{hour:02}:00") for hour in range(4, 16))
        return [ns for ns in hours if not any(ns in times for times in waits)]

    def _capture_tuesday(self) -> None:
        if self._story.way == "live":
            self._capture = self._start_capture(self._kept)
        elif self._story.way == "parts":
            self._make_parts()

        self._capture_until(self._feed.at(TUESDAY, "00:00"))
        if self._plot.is_imported_backwards:
            borders = [self._feed.at(TUESDAY, clock) for clock in ("00:00", *self._plot.stops, "23:00")]
            for begin_ns, end_ns in reversed([*pairwise(borders)]):
                self._captured_ns = begin_ns
                self._capture_until(end_ns)
            self._captured_ns = borders[-1]
            return

        for clock in self._plot.stops:
            self._capture_until(self._feed.at(TUESDAY, clock))
            if self._capture:
                self._capture.stop(signal.SIGKILL if self._plot.is_killed else signal.SIGTERM)
                self._capture.start()
            self._copy("morning")
        self._capture_until(self._feed.at(TUESDAY, "23:00"))

    def _capture_until(self, end_ns: int) -> None:
        times = range(self._captured_ns, end_ns)
        self._captured_ns = end_ns
        if self._capture and times:
            self._capture.play_until(end_ns)
        elif packets := [packet for packet in self._kept if packet.minute_ns in times]:
            self._import(STORE, packets, "--zstd", self._random.randrange(2), *SMALL_MEMORY)

    def _copy(self, name: str) -> Path:
        """Copy the store, without the segment that a capture is writing."""
        copy = self._host.disk / name
        shutil.rmtree(copy, ignore_errors=True)
        copy.mkdir()
        of_killed_job = () if self._capture else self._store.rglob("*.tri.partial")
        for file in (*self._store.rglob("*.tri"), *of_killed_job, *self._metadata(self._store)):
            target = copy / file.relative_to(self._store)
            target.parent.mkdir(exist_ok=True)
            shutil.copy2(file, target)
        return copy

    @staticmethod
    def _metadata(store: Path) -> list[Path]:
        return sorted(file for name in METADATA for file in store.rglob(name))

    def _asker(self, store: str) -> Asker:
        asker = Asker(self._host, store, [own for own in self._sent if own.minute_ns < self._captured_ns], range(0))
        asker.never_stored = self._never_stored
        asker.first_lost = self._first_lost
        if self._may_stay_incomplete():
            asker.excuse = NAMES_A_LOSS
        return asker

    def _may_stay_incomplete(self) -> bool:
        return self._has_lost_metadata and self._has_lost_records

    def _play_night(self, night: Night) -> Iterator[Breach]:
        if Mishap.PRUNED in night.mishaps:
            self._prune_monday()
        asker = self._asker(STORE)
        checks = asker.begin(Moment.BEFORE_DAMAGE) if night.harms else []

        # A running capture would write its metadata again.
        hits_metadata = bool({Mishap.NO_METADATA, Mishap.OLD_METADATA}.intersection(night.mishaps))
        down = self._capture if self._plot.is_down_at_night or hits_metadata else None
        if down:
            self._upload_all(down)
        evening = self._copy("evening")
        self._damage(night)
        if down:
            down.start()

        asker.excuse = self._asker(STORE).excuse
        checks += asker.begin(Moment.BEFORE_JOB) if night.harms else []
        if Mishap.KILLED_JOB in night.mishaps:
            self._kill_job()
        yield from self._run_job()
        if self._counts_as_pruned:
            return
        for check in checks:
            yield from check()
        self._never_stored = set()

        if {Mishap.BACKUP, Mishap.SEGMENTS_BACK}.intersection(night.mishaps):
            breaches = self._copy_back(evening, is_whole=Mishap.BACKUP in night.mishaps)
            yield from ((f"copied back: {name}", example) for name, example in breaches)

    def _prune_monday(self) -> None:
        """Delete the oldest segment, if it has exactly the runs of Monday."""
        if self._story.way == "stopped" and self._sent[0].day == MONDAY and not self._feed.venue.continues:
            segments = sorted((*self._store.glob("*.tri"), *self._store.glob("*.tri.partial")))
            sizes = [file.stat().st_blocks * 512 for file in segments]
            self._host.run("store", "prune", STORE, "--max-bytes", sum(sizes) - sizes[0] // 2, "--undelivered")
            self._sent = [packet for packet in self._sent if packet.day != MONDAY]

    def _damage(self, night: Night) -> None:
        segments = sorted(self._store.rglob("*.tri"), key=lambda file: (file.name.partition("-")[0], file.parent))
        of_tuesday = [file for file in segments if self._labels_of_tuesday.intersection(self._labels_in(file))]
        # Of two faults in one segment, the later one counts.
        harms = {of_tuesday[place % len(of_tuesday)]: harm for harm, place in night.harms if of_tuesday}
        for file, harm in harms.items():
            # Without an older segment, a deleted one counts as retention.
            if harm is not Harm.DELETED or file != min(file.parent.glob("*.tri")):
                print(f"{harm.name}: {file.relative_to(self._store)}", file=sys.stderr)
                harm.hit(file, self._random)
                self._has_lost_records = True

        morning = self._host.disk / "morning"
        if Mishap.OLD_METADATA in night.mishaps and (files := self._metadata(morning)):
            for file in self._random.sample(files, self._random.randint(1, len(files))):
                print(f"old: {file.relative_to(morning)}", file=sys.stderr)
                shutil.copy2(file, self._store / file.relative_to(morning))
            self._has_lost_metadata = True
        if Mishap.NO_METADATA in night.mishaps and (files := self._metadata(self._store)):
            file = self._random.choice([own for own in files if self._plot.lost_metadata in ("", own.name)])
            print(f"deleted: {file.relative_to(self._store)}", file=sys.stderr)
            file.unlink()
            self._has_lost_metadata = True

    @staticmethod
    def _labels_in(segment: Path) -> Iterator[int]:
        return map(int, exchange.LABEL.findall(decompressed(segment.read_bytes())))

    def _job(self, store: str) -> tuple[str, ...]:
        return "store", "repair", store, WHOLE, *self._tuesday

    def _kill_job(self) -> None:
        require(shutil.which("strace"), "this story needs strace")
        calls = self._random.choice(("/^rename", "fsync", "fdatasync"))
        kill = f"inject={calls}:signal=KILL:when={self._random.randint(1, 5)}"
        strace = "strace", "-f", "-o", "/dev/null", "-e", f"trace={calls}", "-e", kill
        exit_code(self._host.spawn([*strace, self._host.program, *self._job(STORE)], "killed.log"))

    def _run_job(self) -> Iterator[Breach]:
        done = self._host.run(*self._job(STORE), codes=(0, 1, INCOMPLETE))
        said = (done.stderr + done.stdout).decode()
        # Without its manifest, a store cannot tell lost oldest segments from retention. The job says so, and gives 1.
        self._counts_as_pruned = (
            done.returncode == 1 and self._may_stay_incomplete() and "retention has deleted" in said
        )
        if done.returncode and not (self._may_stay_incomplete() and NAMES_A_LOSS.search(said)):
            yield "the job", f"exit code {done.returncode}: {said[-900:]!r}"

    def _copy_back(self, evening: Path, *, is_whole: bool) -> Iterator[Breach]:
        """Put old files into a copy of the repaired store. Each reader must still give each message once."""
        mixed, name = self._copy("mixed"), "disk/mixed"
        for file in (file for file in evening.rglob("*") if file.is_file()):
            target = mixed / file.relative_to(evening)
            if is_whole or not target.exists():
                shutil.copy2(file, target)

        # End marks are only in the metadata. The backup lacks those that the job has brought, so it must run again.
        if is_whole and self._has_missed_end:
            self._host.run(*self._job(name), codes=(0, 1, INCOMPLETE))

        yield from self._asker(name).everything(name)


def _breaches(host: Host, story: Story) -> Iterator[Breach]:
    if story.protocol == TABLES:
        return same_tables.compare_tables(host, story.loss, story.way)
    if plot := plot_of(story.loss):
        return SiteWithPlot(host, story, plot).play()
    return SiteWithLoss(host, story).play()


def play_story(keep: Path | None, story: Story) -> Faults:
    """Give each reader that breaks the promise."""
    faults: Faults = {}
    with ExitStack() as cleanup:
        host = Host(str(story), cleanup, keep)
        try:
            for reader, example in _breaches(host, story):
                faults[reader] = {"repaired": example}
        except FAILURES as error:
            faults["the program fails"] = {"host": str(error)}
    return faults
