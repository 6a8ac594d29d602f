"""A twin is a built-in description under another name. Only its capture gets the description, and all else works."""

import json
import signal
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

from capture import STORE, UPLOAD
from exchange import LABEL, group
from fast_capture import FastCapture, fast_settings
from feeds import FEEDS, Scenario
from host import Host
from incidents import INCIDENTS, JOB
from job import BODY
from nightly import TWIN, TWIN_FILE, describe_twin, play_nightly
from readers import CODES
from repairs import SMALL_MEMORY
from sandbox import exit_code, require, wait
from schedules import MONDAY, TUESDAY, WEDNESDAY
from traffic import Packet, capture_file
from trial import FAILURES, Faults
from week import HOUR

# Sessions with an end packet; channel ids with an end message; and a numbering that continues across the new name.
DEFAULT_TWINS = ("moldudp64", "cboe-pitch", "cme-mdp3")
DAYS = (MONDAY, TUESDAY, WEDNESDAY)
CHANNELS = (0, 1)


def all_twins() -> list[str]:
    """Give the feeds whose protocols have a description."""
    return [name for name, feed in FEEDS.items() if feed.venue.name not in ("t7-fast", "sola")]


def labels_in(lines: str) -> Counter[int]:
    """Count the messages in lines of JSON."""
    return Counter(map(int, LABEL.findall(bytes.fromhex("".join(BODY.findall(lines))))))


def labels_of(packets: Iterable[Packet]) -> Counter[int]:
    """Count the messages in packets."""
    return Counter(label for packet in packets for label in packet.labels)


def import_as(host: Host, protocol: str, store: str, packets: Sequence[Packet]) -> None:
    """Import both sides of both channels."""
    (host.folder / "in.pcap").write_bytes(capture_file(packets))
    pairs = (f"--pair={group(channel, 'A')},{group(channel, 'B')}" for channel in CHANNELS)
    host.run("feed", "arbitrate", "in.pcap", "--protocol", protocol, *pairs, *SMALL_MEMORY, "--out", store, codes=CODES)


class Days:
    """Three days of a live capture with two channels."""

    def __init__(self, host: Host, feed_name: str) -> None:
        self.host = host
        self.feed = FEEDS[feed_name]
        self.scenario = Scenario(self.feed, DAYS, [INCIDENTS["none"]] * len(CHANNELS))
        self.sent = self.scenario.sent
        self.description = describe_twin(host, self.feed.venue.name)

    def start(self, name: str, description: str, packets: Sequence[Packet]) -> None:
        """Start the capture."""
        settings = replace(fast_settings(name, CHANNELS, self.scenario.hours()), description=description, uploads=True)
        self.capture = FastCapture(self.host, settings, packets, self.sent[0].minute_ns - HOUR)

    def finish(self, day: int) -> None:
        """Play until the night after a day."""
        self.capture.play_until(self.feed.at(day + 1, JOB))

    def change(self, name: str, description: str) -> None:
        """Restart the capture with another protocol."""
        self.capture.stop()
        self.capture.settings = replace(self.capture.settings, protocol=name, description=description)
        self.capture.start()

    def require_verdicts(self, store: str, failing: Sequence[int] = (), flags: Sequence[str] = ()) -> None:
        """Ask for each day that was wholly sent."""
        for day in (day for day in DAYS if self.scenario.must_pass(0, day)):
            done = self.host.run(store, "--day", self.feed.date(day), *flags, codes=(0, 1, 3))
            require(bool(done.returncode) == (day in failing), f"{store} gives {done.returncode}: {done.stdout!r}")

    def require_messages(self, store: str, packets: Iterable[Packet]) -> None:
        """Hold a query against the sent messages."""
        stored = labels_in(self.host.run("store", "query", store, "--format", "jsonl", codes=CODES).stdout.decode())
        require(stored == labels_of(packets), f"{store} has other messages than were sent")


class GroupReader:
    """A reader that follows the second channel by its group."""

    def __init__(self, host: Host, store: str) -> None:
        self._path = host.folder / "read"
        flags = "--store", store, "--from", "oldest", "--stream", group(1, "A"), "--follow", "--json"
        self._path.write_bytes(b"")
        with self._path.open("ab") as out:
            self._process = host.spawn([host.program, "ring", "tail", "./no-ring", *flags], "read", out.fileno())

    def await_messages(self, packets: Iterable[Packet]) -> None:
        """Wait until it has exactly these messages of its channel."""
        wanted = labels_of(packet for packet in packets if packet.channel == 1)
        with suppress(*FAILURES):
            wait("the reader has its messages", lambda: labels_in(self._path.read_text()) >= wanted)
        got = labels_in(self._path.read_text())
        require(got == wanted, f"the reader lacks {sorted(wanted - got)}, and has too many: {sorted(got - wanted)}")

    def await_failure(self, text: str) -> None:
        """Wait for a message, after which the reader must not end with 0."""
        wait(f"the reader says {text!r}", lambda: text in self._path.read_text())
        self._process.send_signal(signal.SIGINT)
        require(exit_code(self._process) in (3,), "the reader does not end with 3")


def _same_answers(days: Days) -> None:
    """Compare a twin's store with that of the original, and with itself under the flag."""
    host = days.host
    import_as(host, days.feed.venue.name, "./original", days.sent)
    import_as(host, TWIN_FILE, "./twin", days.sent[: len(days.sent) // 2])
    import_as(host, "auto", "./twin", days.sent)

    def messages(store: str) -> list[tuple[int, int, str]]:
        rows = map(json.loads, host.run("store", "query", store, "--format", "jsonl").stdout.splitlines())
        return sorted((row["capture_ns"], row["sequence"], row["body"]) for row in rows if row["kind"] == "message")

    # A refused source gives 3, unless the store is incomplete. That of a weekly feed lacks the end of its week.
    code = host.run("./original", codes=(0, 1, 3)).returncode or 3
    refused = host.run("store", "repair", "./original", "./twin", "--protocol", TWIN_FILE, codes=(code,))
    require(b"the store has another protocol" in refused.stderr, f"the repair says {refused.stderr!r}")
    require(messages("./twin") == messages("./original"), "the twin stores other messages than its original")
    export = "store", "export", "./twin", "--format", "pcap", "--out", "-"
    require(host.run(*export).stdout == host.run(*export, "--protocol", TWIN_FILE).stdout, "the flag changes an export")


def _live(days: Days) -> None:
    """Capture two days as the twin, and the third under the built-in name."""
    host = days.host
    days.start(TWIN, days.description, days.sent)
    days.finish(MONDAY)
    reader = GroupReader(host, STORE)
    reader.await_messages(packet for packet in days.sent if packet.day == MONDAY)
    days.finish(TUESDAY)
    reader.await_messages(packet for packet in days.sent if packet.day <= TUESDAY)

    days.change(days.feed.venue.name, "")
    days.finish(WEDNESDAY)
    reader.await_failure("its protocol has changed")
    GroupReader(host, STORE).await_messages(days.sent)
    days.change(days.feed.venue.name, "")
    days.capture.stop()

    url = (host.folder / UPLOAD).as_uri()
    host.run("store", "restore", url, "--out", "disk/restored", codes=CODES)
    for store in STORE, url, "disk/restored":
        days.require_verdicts(store)
    exports = {host.run("store", "export", own, "--format=pcap", "--out=-").stdout for own in (STORE, "disk/restored")}
    require(len(exports) == 1, "the archive gives another export")

    # Each of the other hosts has kept one name. Their messages must not come a second time.
    for source in "./twin", "./original":
        host.run("store", "repair", STORE, source, "--day", "last")
    days.require_messages(STORE, days.sent)


def play_twin(keep: Path | None, feed_name: str) -> Faults:
    """Play the nightly job, and then a live capture, in new namespaces."""
    faults = play_nightly(keep, feed_name, as_twin=True)
    with ExitStack() as cleanup:
        try:
            days = Days(Host(feed_name, cleanup, keep), feed_name)
            _same_answers(days)
            _live(days)
        except FAILURES as error:
            faults["the twin fails"] = {"host": str(error)}
    return faults
