"""Asks each reader of a store, as a user does."""

import json
import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property
from http.client import IncompleteRead
from random import Random
from subprocess import CompletedProcess
from typing import Any

import duckdb

import notes
from answer import ALL, Answer, Row, Span
from exchange import CHANNEL_OF_GROUP, DAMAGE, GAP, INCOMPLETE, UNSEEN, Cause, Exchange, group
from host import Host
from judgement import STATES, time_flag
from sandbox import ProgramError, require
from wire import frame, read_pcap, write_pcap

LATER_NS = 3_000
# The exit codes of a reader.
CODES = WHOLE, PARTIAL, NO_RECORDS = 0, 3, 6
# Flags of a record.
LATE_FILL, NOT_HELD = 1, 4
# A line about damage that has none of these words is about a damaged or deleted file.
WORDS = {
    "this host": Cause.LOST_ON_THIS_HOST,
    "import": Cause.IMPORT_NOT_ENDED,
    "prune": Cause.PRUNED,
    "retention": Cause.PRUNED,
    "silent": Cause.SILENT,
}
WARNINGS = Cause.PRUNED | Cause.SILENT


def _cause(line: str) -> Cause:
    return next((cause for word, cause in WORDS.items() if word in line), Cause.DAMAGED)


def _damage(line: str) -> Iterator[Span]:
    """Read a line such as `segment 3 is missing; 6 records; eobi/r0 10..=12; eobi/g2/r0 from 7`."""
    named = re.findall(r"; (\S+/r\d+) (?:from )?(\d+)(?:\.\.=(\d+))?", line)
    for stream, first, last in named:
        yield Span(_cause(line), stream, range(int(first), int(last) + 1 if last else ALL.stop))
    if not named or "more stream" in line:
        yield Span(_cause(line))


def _ending(done: CompletedProcess[bytes]) -> Answer:
    """Read the exit code and the standard error of a command."""
    answer = Answer(done.returncode == 3)
    for line in done.stderr.decode().splitlines():
        if line.startswith("damage: "):
            answer.spans += _damage(line)
        elif losses := list(notes.named(line)):
            answer.spans += losses
        elif _cause(line) in WARNINGS:
            answer.spans.append(Span(_cause(line)))
    return answer


def _without(span: Span, stream: str, number: int) -> list[Span]:
    """Take a late fill out of the record of a gap or a loss."""
    if span.stream != stream or number not in span.numbers:
        return [span]
    pieces = range(span.numbers.start, number), range(number + 1, span.numbers.stop)
    return [span._replace(numbers=piece) for piece in pieces if piece]


def _coverage_span(span: dict[str, Any], channel: int | None) -> Span:
    def between(first: int | None, last: int | None) -> range:
        return range(first or 0, ALL.stop if last is None else last + 1)

    cause = Cause.NONE if span["cause"] == "complete" else Cause[span["cause"].upper()]
    numbers, times_ns = between(span["first"], span["last"]), between(span["from_ns"], span["to_ns"])
    return Span(cause, span["stream"], numbers, times_ns, channel)


def _reopened(span: Span, end_ns: int) -> Span:
    """`coverage` prints an unknown end as the end of the store."""
    is_open = span.cause in DAMAGE and span.times_ns.stop == end_ns
    return span._replace(times_ns=range(span.times_ns.start, ALL.stop)) if is_open else span


class Readers:
    """The readers of one store."""

    def __init__(self, host: Host, store: str, exchange: Exchange, random: Random) -> None:
        self._host = host
        self._store = store
        self._exchange = exchange
        self._random = random

    def all(self) -> dict[str, Callable[[], Answer]]:
        """Give each reader with its name."""
        return {
            "query": lambda: self.query,
            "query --time": lambda: self.query_of(self.some_times()),
            "export": self.export,
            "http": self._http,
            "cursor": self._cursor,
            "tables": self._tables,
            "verify": self._verify,
            "coverage": self.coverage,
            "coverage --time": lambda: self.coverage(self.some_times()),
        }

    def _command(self, verb: str, *flags: object) -> CompletedProcess[bytes]:
        return self._host.run("store", verb, self._store, *flags, codes=CODES)

    def _add_records(self, answer: Answer, lines: bytes) -> Answer:
        fills: dict[tuple[str, int], list[bytes]] = {}
        gaps: list[Span] = []
        first_numbers: dict[str, int] = {}
        for record in map(json.loads, lines.splitlines()):
            kind, stream, number = record.get("kind"), record.get("stream"), record.get("sequence")
            if kind == "message":
                bodies = list(self._exchange.protocol.split(bytes.fromhex(record["body"])))
                answer.rows += (Row(stream, number, body, record["capture_ns"], side=record["side"]) for body in bodies)
                if record["flags"] & LATE_FILL:
                    fills[stream, number] = bodies
                else:
                    # Retention can have taken the record of the beginning.
                    first_numbers.setdefault(stream, number)
            elif kind == "gap" and record["flags"] & NOT_HELD:
                causes = DAMAGE | Cause.PRUNED | Cause.LATE_START
                answer.spans.append(Span(causes, stream, range(number, record["last"] + 1)))
            elif kind == "gap":
                gaps.append(Span(GAP, stream, range(number, record["last"] + 1)))
            elif kind == "lost":
                last = int.from_bytes(bytes.fromhex(record["body"])[:8], "little")
                gaps.append(Span(Cause.LOST_ON_THIS_HOST, stream, range(number, last + 1)))
            elif record.get("marker") == "records are missing":
                cause = record["details"]["cause"]
                answer.spans += [*notes.named(cause)] or _damage(cause)
            elif kind == "stream_begin":
                first_numbers.setdefault(stream, number)
            elif kind not in ("stream_end", None):
                raise ProgramError(f"a record that nobody sent: {record}")
        # A fill from another part can come before its gap.
        for (stream, number), bodies in fills.items():
            rest = [piece for gap in gaps for piece in _without(gap, stream, number)]
            if rest == gaps or number < first_numbers.get(stream, 0):
                answer.fills_without_gap.update(bodies)
            gaps = rest
        answer.spans += gaps
        return answer

    @cached_property
    def query(self) -> Answer:
        """The answer of `store query`. It also gives the rows for the readers that only judge."""
        done = self._command("query", "--format", "jsonl")
        return self._add_records(_ending(done), done.stdout)

    def some_times(self) -> range:
        """Choose a range from one rest to a later one, or without an end."""
        rests_ns = self._exchange.rests_ns
        from_ns = self._random.choice(rests_ns[:-1] or rests_ns)
        return range(from_ns, self._random.choice([*(ns for ns in rests_ns if ns > from_ns), ALL.stop]))

    def query_of(self, times: range) -> Answer:
        """Ask `store query` for a time."""
        done = self._command("query", "--format", "jsonl", *time_flag(times))
        answer = replace(_ending(done), times_ns=times, alarming=INCOMPLETE | Cause.PRUNED)
        return self._add_records(answer, done.stdout)

    def export(self, times: range = ALL) -> Answer:
        """Read the export as a capture file."""
        done = self._command("export", "--format", "pcap", "--out", "-", *time_flag(times))
        rows = [
            Row(None, number, body, capture_ns, CHANNEL_OF_GROUP.get(group, -1), payload)
            for capture_ns, group, payload in read_pcap(done.stdout)
            for number, body in self._exchange.protocol.parse(payload)
        ]
        return replace(_ending(done), rows=rows, times_ns=times)

    def unplaced(self) -> list[bytes]:
        """Give the payloads of the unplaced packets."""
        done = self._command("export", "--unplaced", "--format", "pcap", "--out", "-")
        return [payload for _, _, payload in read_pcap(done.stdout)]

    def _http(self) -> Answer:
        with notes.served(self._host, self._store):
            try:
                status, note, body = notes.records()
            except (IncompleteRead, ConnectionError):
                status, body = 500, b""
            answer = Answer(status == 500, mute=Cause.PRUNED)
            if answer.incomplete:
                # The note has no damage, and the error has only the first cause.
                is_damaged = self._exchange.harm & DAMAGE or any(own.excuse & DAMAGE for own in self._exchange.messages)
                if is_damaged or not any(notes.named(body.decode())):
                    answer.spans.append(Span(DAMAGE))
                status, note, body = notes.records("&partial=1")
        if status != 200:
            raise ProgramError(f"status {status}: {body[:600]!r}")
        answer.spans += notes.named(note)
        return self._add_records(answer, body)

    def _cursor(self) -> Answer:
        """Read some records, and let a second process continue."""
        # A cursor that has passed a gap does not get its fills. It can report them with exit code 3.
        passed = self.query.fills_without_gap
        answer = Answer(incomplete=False, mute=Cause.PRUNED, passed=passed)
        if passed:
            answer.alarming |= Cause.PRUNED
        words = "ring", "tail", "no-ring", "--store", self._store, "--from", "oldest", "--json"
        count = self._random.randint(1, 1 + len(self.query.rows) // 3)
        for limit in ("--count", count), ():
            done = self._host.run(*words, "--cursor", f"{self._store}.cursor", *limit, codes=CODES)
            answer.incomplete |= done.returncode == 3
            answer.spans += notes.named(done.stderr.decode())
            self._add_records(answer, done.stdout)
        return answer

    def _tables(self) -> Answer:
        """Read the views of two boxes with DuckDB. The messages have no schema, so they are in the table `other`."""
        lake = f"{self._store}.lake"
        answer = _ending(self._command("tables", "--out", lake, "--feed", "feed", "--box", "box", "--threads", 1))
        self._second_box(lake)
        views = self._host.run("store", "sql", lake, "--feed", "feed", "--engine", "duckdb").stdout.decode()
        with duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False}) as engine:
            engine.execute(views)
            rows = engine.execute("select _stream || '/r' || _run, _sequence, body, _capture_ns from feed.other")
            answer.rows += (Row(*row) for row in rows.fetchall())
            # The view names no run. The range that follows the gap does.
            gaps = engine.execute(
                """
                select g._stream || '/r' || r._run, g._first, g._last from feed.gaps g join feed.ranges r
                on r._stream = g._stream and r._first = g._last + 1 and r.box = 'box'
                and g._before_ns - r._first_ns in (0, ?)""",
                [LATER_NS],
            )
            answer.spans += (Span(GAP, stream, range(first, last + 1)) for stream, first, last in gaps.fetchall())
        return replace(answer, mute=Cause.PRUNED)

    def _second_box(self, lake: str) -> None:
        """Add a box with a later clock, and only side B. It lacks the first channel, so its positions differ."""
        packets = read_pcap(self._command("export", "--format", "pcap", "--out", "-").stdout)
        sent = ((time_ns + LATER_NS, CHANNEL_OF_GROUP.get(to, 0), payload) for time_ns, to, payload in packets)
        if frames := [(time_ns, frame(group(channel, "B"), payload)) for time_ns, channel, payload in sent if channel]:
            (self._host.folder / f"{lake}.pcap").write_bytes(write_pcap(frames))
            flags = "--out", lake, "--feed", "feed", "--box", "second", "--protocol", self._exchange.protocol.name
            self._host.run("store", "tables", f"{lake}.pcap", *flags, "--threads", 1, codes=CODES)

    def _verify(self) -> Answer:
        incomplete = self._command("verify").returncode == 3
        spans = [Span(DAMAGE)] if incomplete else []
        return Answer(incomplete, self.query.rows, spans, alarming=DAMAGE, mute=GAP | WARNINGS)

    def coverage(self, times: range = ALL) -> Answer:
        """Ask `store coverage`."""
        done = self._host.run("store", "coverage", self._store, "--json", *time_flag(times), codes=tuple(STATES))
        report = json.loads(done.stdout)
        require(report["state"] == STATES[done.returncode], f"{report['state']} has exit code {done.returncode}")
        spans = [_coverage_span(span, None) for span in report["spans"]]
        for channel in report["channels"]:
            named = {CHANNEL_OF_GROUP.get(side[2:], -1) for side in channel["groups"].split()}
            if len(named) != 1:
                raise ProgramError(f"{channel['channel']} has the groups {channel['groups']!r}")
            spans += (_coverage_span(span, min(named)) for span in channel["spans"])
        end_ns = max((span.times_ns.stop for span in spans if not span.cause & UNSEEN), default=0)
        lacking = [_reopened(span, end_ns) for span in spans if span.cause]
        lacking += (Span(Cause.PRUNED) for line in report["warnings"] if _cause(line) == Cause.PRUNED)
        return Answer(
            incomplete=not report["complete"],
            rows=[row for row in self.query.rows if row.capture_ns in times],
            spans=lacking,
            times_ns=times,
            alarming=~Cause.PRUNED if times == ALL else ~Cause.NONE,
            mute=self._exchange.hidden,
            proved=[span for span in spans if not span.cause],
            fills_without_gap=self.query.fills_without_gap,
        )
