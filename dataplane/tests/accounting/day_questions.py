"""Asks for the trading days of a venue's week, and holds the answers against the rules.

`--day` gives 0 only if each message of the day came back, and it gives 0 for each good day.
Files and their store agree. Each arrived message is in the answer for its own day, once, and in no other.
"""

import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from exchange import LABEL, group
from judgement import COMPLETE, INCOMPLETE, NOT_PROVED, STATES
from readers import CODES
from sandbox import Sandbox
from trial import Faults
from venue_week import VenueWeek


@dataclass
class Score:
    """The wrong answers of one play. Each count is of one channel's days."""

    bad: int = 0
    bad_with_0: int = 0
    good: int = 0
    good_without_0: int = 0
    # These are among `good_without_0`, but break no rule.
    undecidable: int = 0
    faults: Faults = field(default_factory=dict)

    def note(self, what: str, where: str, example: str) -> None:
        """Keep the first example of a breach in one place."""
        self.faults.setdefault(what, {}).setdefault(where, example)

    def add(self, other: "Score") -> None:
        """Add the counts of another play."""
        self.bad += other.bad
        self.bad_with_0 += other.bad_with_0
        self.good += other.good
        self.good_without_0 += other.good_without_0
        self.undecidable += other.undecidable

    def __str__(self) -> str:
        bad = f"bad days with 0: {self.bad_with_0} of {self.bad}"
        good = f"good days without 0: {self.good_without_0} of {self.good}"
        return f"{bad}; {good}" + (f" ({self.undecidable} at CME's daily break)" if self.undecidable else "")


class DayVerdict(NamedTuple):
    """The answer of `sluice PATH --json` for a day."""

    code: int
    date: str
    # The spans that deny each channel its exit code 0.
    objections: dict[int, list[dict[str, Any]]]

    def failing(self) -> set[int]:
        """Give the channels that are not complete."""
        return {channel for channel, spans in self.objections.items() if spans}


class DayQuestions:
    """The questions about one week. `flags` go to each command: they can give the hours."""

    def __init__(self, sandbox: Sandbox, week: VenueWeek, score: Score, flags: Sequence[str] = ()) -> None:
        self._sandbox = sandbox
        self._week = week
        self._score = score
        self._flags = flags

    def verdict(self, subject: Sequence[str], day: object) -> DayVerdict:
        """Ask for all channels with one command."""
        done = self._sandbox.run(*subject, "--json", "--day", day, *self._flags, codes=tuple(STATES))
        answer = json.loads(done.stdout)
        coverage = answer.get("coverage", answer)
        objections = {}
        for channel in self._week.channels:
            own = (other for other in coverage["channels"] if group(channel, "A") in other["groups"])
            spans = (span for owner in (coverage, *own) for span in owner["spans"])
            objections[channel] = [span for span in spans if span["cause"] != "complete"]
        return DayVerdict(done.returncode, coverage["day"]["date"], objections)

    def judge(self, subject: Sequence[str], day: int, asked: str | None = None) -> DayVerdict:
        """Apply the two rules to each channel. `asked` is a word that must mean this day."""
        date = str(self._week.schedule.date(day))
        verdict = self.verdict(subject, asked or date)
        where = f"{subject[0]} --day {asked or date}"
        if verdict.date != date:
            self._score.note("the answer is about another day", where, f"{verdict.date}, not {date}")
            return verdict
        failing = verdict.failing()
        if (verdict.code == COMPLETE) == bool(failing):
            self._score.note("the JSON does not fit the exit code", where, f"{verdict.code} for channels {failing}")
        for channel in self._week.channels:
            self._count(channel, day, where, verdict.objections[channel])
        return verdict

    def _count(self, channel: int, day: int, where: str, objections: list[dict[str, Any]]) -> None:
        score = self._score
        week = self._week
        example = f"{week.schedule.date(day):%a %F}, {week.outages[channel].name!r} on {group(channel, 'A')}"
        is_bad = week.is_bad(channel, day)
        score.bad += is_bad
        score.good += not is_bad
        if is_bad and not objections:
            score.bad_with_0 += 1
            score.note("exit code 0, but a message is missing", f"{where} channel {channel}", example)
        if objections and not is_bad:
            score.good_without_0 += 1
            if week.is_undecidable(channel, day):
                score.undecidable += 1
            else:
                score.note("a good day does not give 0", f"{where} channel {channel}", f"{example}: {objections[0]}")

    def confirm(self, subject: Sequence[str], verdict: DayVerdict) -> None:
        """Show that the spans of a channel stand for its exit code: without the failing channels, the day gives 0."""
        failing = verdict.failing()
        if failing and failing != set(self._week.channels):
            without = (word for channel in failing for word in ("--without", group(channel, "A")))
            words = *subject, "--day", verdict.date, *self._flags, *without
            done = self._sandbox.run(*words, codes=(COMPLETE, INCOMPLETE, NOT_PROVED))
            if done.returncode != COMPLETE:
                where = f"{subject[0]} --day {verdict.date} --without"
                self._score.note("a good day does not give 0", where, done.stdout.decode()[:400])

    def compare(self, files: Sequence[str], of_store: DayVerdict) -> None:
        """Ask the files from which a store was imported."""
        of_files = self.verdict(files, of_store.date)
        causes = [
            {(channel, span["cause"]) for channel, spans in verdict.objections.items() for span in spans}
            for verdict in (of_files, of_store)
        ]
        if of_files.code != of_store.code or of_files.failing() != of_store.failing():
            example = f"{of_files.code} and {of_store.code}; only one has {sorted(causes[0] ^ causes[1])}"
            self._score.note("files and their store differ", f"--day {of_store.date}", example)

    def query(self, store: str, day: int) -> None:
        """Read a day. It must have its own arrived messages, each once."""
        date = self._week.schedule.date(day)
        done = self._sandbox.run("store", "query", store, "--format", "jsonl", "--day", date, *self._flags, codes=CODES)
        got = labels_of(done.stdout)
        due = Counter(label for packet in self._week.arrived if packet.day == day for label in packet.labels)
        for what, labels in ("a day lacks its message", due - got), ("a day has a message too many", got - due):
            if labels:
                first = min(labels)
                packet = next(packet for packet in self._week.arrived if first in packet.labels)
                name = self._week.outages[packet.channel].name
                example = f"{labels.total()} messages, such as number {packet.numbers.start} at {packet.minute_ns}"
                self._score.note(what, f"query {store} --day {date}", f"{example} of {name!r}")


def labels_of(lines: bytes) -> Counter[int]:
    """Count the labels of the messages in an answer of `store query --format jsonl`."""
    records = map(json.loads, lines.splitlines())
    bodies = (bytes.fromhex(record["body"]) for record in records if record.get("kind") == "message")
    return Counter(int(label) for body in bodies for label in LABEL.findall(body))
