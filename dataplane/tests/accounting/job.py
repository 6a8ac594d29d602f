"""The nightly job of one store, and its three rules.

1. No message that a host has received is lost or doubled. One in an unplaced packet is not lost.
2. After exit code 0, a host has each message of its channels and that day. So it has all that the other host has.
3. A whole day gives 0 if the source answers, unless the venue has failed over or a silence can have joined two days.

The rules compare a store with the sent packets. They never take the program's word for what is missing.
"""

import json
import re
import subprocess
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from answer import Breach
from exchange import LABEL, group
from feeds import Scenario
from host import Host
from judgement import COMPLETE, STATES
from readers import CODES
from relay import RELAY_URL, relay_to
from sandbox import get, wait
from traffic import Packet

PORT = 8463
TOKEN = "a-token-for-the-accounting-test-0123456789"
SOURCE_FAILED = 4
# The most that a job may ask of its source in a complete week.
REQUESTS_MAX = 3
BODY = re.compile(r'"body":"(\w*)"')
FETCHED = re.compile(r"fetched ([\d,]+) messages?")


class Outcome(NamedTuple):
    """The exit code of a repair, and all that it has printed."""

    code: int
    text: str

    def fetched(self) -> int:
        """Count the messages that came from the source."""
        return sum(int(count.replace(",", "")) for count in FETCHED.findall(self.text))

    def __str__(self) -> str:
        return f"exit code {self.code}: {self.text[:900]!r}"


def serve(host: Host, store: str, port: int = PORT) -> subprocess.Popen[bytes]:
    """Serve a store in the host's network."""
    (host.folder / "token").touch(0o600)
    (host.folder / "token").write_text(f"{TOKEN}\n")
    server = host.start("store", "serve", store, "--listen", f"0.0.0.0:{port}", "--tokens", "token", "--insecure")
    wait("the server listens", lambda: get(port, "/streams")[0] or server.poll() is not None)
    if server.poll() is not None:
        raise host.ended(server)
    return server


@dataclass
class Store:
    """A store, and what the test knows about it."""

    host: Host
    path: str
    scenario: Scenario
    channels: Sequence[int]
    # The packets that the host has received since its disk was new.
    received: list[Packet]
    # An import has no trading hours of its own.
    hours_flags: tuple[str, ...] = ()
    # Retention may delete the packets before this time.
    kept_from_ns: int = 0
    # The copies of each label at the last `check_messages`.
    messages: Counter[int] = field(default_factory=Counter)

    def repair(self, source: str, day: int | None = None) -> Outcome:
        """Run the nightly command, or the same for one date."""
        date = "last" if day is None else self.scenario.feed.date(day)
        token = ("--token-file", "token") if source.startswith("http") else ()
        # The other host can be 0.8.0, which needs `--check` to exit with the verdict.
        flags = *token, *self.hours_flags, "--day", date, "--check"
        done = self.host.run("store", "repair", self.path, source, *flags, codes=(*STATES, SOURCE_FAILED))
        return Outcome(done.returncode, (done.stderr + done.stdout).decode())

    def first_day(self) -> int:
        """Give the store's first trading day. The nightly job does not go further back."""
        return self.scenario.day_of(self.received[0])

    def check_messages(self) -> Iterator[Breach]:
        """Read the store, and hold it against rule 1."""
        self.messages = self._labels()
        stored = set(self.messages)
        kept = [packet for packet in self.received if packet.minute_ns >= self.kept_from_ns]
        if not all(stored.issuperset(packet.labels) for packet in kept):
            stored.update(self._labels("--unplaced"))

        sent = self.scenario.sent
        lost = (packet for packet in kept if not stored.issuperset(packet.labels))
        doubled = (packet for packet in sent if any(self.messages[label] > 1 for label in packet.labels))
        foreign = (packet for packet in sent if packet.channel not in self.channels and stored & set(packet.labels))
        yield from self._breaches("a received message is lost", lost)
        yield from self._breaches("a message is doubled", doubled)
        yield from self._breaches("the source's other channel is stored", foreign)

    def check_day(self, day: int, outcome: Outcome) -> Iterator[Breach]:
        """Hold the store and the exit code of a repair against all rules."""
        yield from self.check_messages()
        if outcome.code == SOURCE_FAILED:
            yield "the repair fails although its source answers", str(outcome)
        yield from self._check_verdict(day, self.channels, str(outcome), passes=outcome.code == COMPLETE)

    def check_earlier_days(self, last_day: int, outcome: Outcome) -> Iterator[Breach]:
        """Hold the days before a job's last one against rules 2 and 3. A day passes unless the job names it."""
        warnings = "".join(line for line in outcome.text.splitlines() if "not complete" in line)
        for day in self.scenario.days:
            if self.first_day() <= day < last_day:
                is_named = str(self.scenario.feed.date(day)) in warnings
                yield from self._check_verdict(day, self.channels, str(outcome), passes=not is_named)

    def check_channels(self, day: int) -> Iterator[Breach]:
        """Hold each channel's verdict against rules 2 and 3. In an exit code, one failed channel hides all others."""
        flags = *self.hours_flags, "--day", self.scenario.feed.date(day), "--json"
        verdict = json.loads(self.host.run(self.path, *flags, codes=tuple(STATES)).stdout)
        for channel in self.channels:
            entries = (entry for entry in verdict["channels"] if group(channel, "A") in entry["groups"])
            spans = [*verdict["spans"], *(span for entry in entries for span in entry["spans"])]
            causes = {span["cause"] for span in spans}
            yield from self._check_verdict(day, [channel], f"the verdict has {causes}", passes=causes <= {"complete"})

    def check_complete_week(self, url: str) -> Iterator[Breach]:
        """Run the job on a store that lacks nothing."""
        with relay_to(url) as requests:
            outcome = self.repair(RELAY_URL)

        if not 1 <= len(requests) <= REQUESTS_MAX:
            yield f"a complete week does not take 1 to {REQUESTS_MAX} requests", f"{len(requests)}: {requests[:4]}"
        if outcome.code != COMPLETE or outcome.fetched():
            yield "a complete week fetches messages, or does not give 0", str(outcome)

    def _labels(self, *flags: str) -> Counter[int]:
        lines = self.host.run("store", "query", self.path, *flags, "--format", "jsonl", codes=CODES).stdout
        bodies = bytes.fromhex("".join(BODY.findall(lines.decode())))
        return Counter(map(int, LABEL.findall(bodies)))

    def _check_verdict(self, day: int, channels: Sequence[int], evidence: str, *, passes: bool) -> Iterator[Breach]:
        scenario = self.scenario
        due = [packet for packet in scenario.sent if packet.channel in channels and scenario.day_of(packet) == day]
        if any(packet.minute_ns < self.kept_from_ns for packet in due):
            return

        if passes:
            missing = (packet for packet in due if not all(self.messages[label] for label in packet.labels))
            for what, example in self._breaches("a day passes, but lacks a message", missing):
                yield what, f"{example}; {evidence}"
        elif all(scenario.must_pass(channel, day) for channel in channels):
            name = f" [{scenario.incidents[channels[0]].name}]" if len(channels) == 1 else ""
            yield f"a whole day does not pass{name}", f"{scenario.feed.date(day)}; {evidence}"

    def _breaches(self, what: str, packets: Iterable[Packet]) -> Iterator[Breach]:
        """Give one breach for each channel and day of these packets."""
        counts = Counter((packet.channel, self.scenario.day_of(packet)) for packet in packets)
        for (channel, day), count in counts.items():
            example = f"{count} packets to {group(channel, 'A')} on {self.scenario.feed.date(day)}"
            yield f"{what} [{self.scenario.incidents[channel].name}]", example
