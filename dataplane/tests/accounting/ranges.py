"""Each reader of a week's store names each loss in its range, also if the range lies within the loss."""

import json
from collections import Counter
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from random import Random

import duckdb

import notes
from answer import ALL, Breach, Check, Span
from exchange import LABEL, Cause
from figures import WRONG_COUNT, WRONG_SIDE
from host import Host
from judgement import INCOMPLETE, Judgement, time_flag
from readers import CODES, PARTIAL
from truth import Truth
from week import HOUR, MINUTE, Sent


class Ranges:
    """The readers of one store."""

    def __init__(self, host: Host, store: str, truth: Truth) -> None:
        self._host = host
        self._store = store
        self._truth = truth
        self._channel_of_stream: dict[str | None, int] = {}
        self._gaps = list(truth.gaps()) if truth.week.is_plain() else []
        # Before the first message of a channel and after its last one, only the verdict can report a loss.
        stored = [packet for packet in truth.arrived if packet.fields.texts]
        first_ns = {packet.channel: packet.ns for packet in reversed(stored)}
        last_ns = {packet.channel: packet.ns for packet in stored}
        lost = (packet for packet in truth.packets if packet.numbers and not packet.sides and packet.channel in last_ns)
        between = (packet for packet in lost if first_ns[packet.channel] < packet.ns < last_ns[packet.channel])
        # Outside the trading hours, only a later number can show a loss.
        in_gaps = {packet for gap in self._gaps for packet in gap.lost}
        self._lost = [packet for packet in between if packet in in_gaps or not truth.week.is_closed(packet.ns)]

    def checks(self, random: Random) -> Iterator[tuple[str, Check]]:
        """Give each check with its name."""
        yield "query", self.rows
        yield "query --time", partial(self._command, random.choice(self._truth.week.hours), "query")
        if self._lost:
            times = [self._around(random.choice(self._lost), random) for _ in range(3)]
            yield "query --time", partial(self._command, times[0], "query")
            yield "export --time", partial(self._command, times[1], "export", "--format", "pcap", "--out", "-")
            yield "http", partial(self._http, times[2])
        if self._gaps:
            yield "sql", self._sql

    def _around(self, packet: Sent, random: Random) -> range:
        live = (range(*pair) for pair in pairwise(self._truth.week.rests_ns))
        filed = range(packet.ns - random.choice((1, MINUTE, HOUR)), packet.ns + random.choice((1, MINUTE, HOUR)))
        return next((times for times in live if packet.ns in times), filed)

    def rows(self) -> Iterator[Breach]:
        """Each arrived message comes back once, from a side that had it."""
        arrived = {text: packet for packet in self._truth.arrived for text in packet.fields.texts}
        back: Counter[bytes] = Counter()
        done = self._host.run("store", "query", self._store, "--format", "jsonl", codes=CODES)
        for row in map(json.loads, done.stdout.splitlines()):
            for label in LABEL.finditer(bytes.fromhex(row["body"]) if row["kind"] == "message" else b""):
                packet = arrived[label[0]]
                back[label[0]] += 1
                self._channel_of_stream[row["stream"]] = packet.channel
                if row["side"] not in packet.sides:
                    yield WRONG_SIDE, f"{packet} from {row['side']}"
        for text, packet in arrived.items():
            if back[text] != 1:
                yield "an arrived message does not come back once", f"{packet}: {back[text]} times"

    def _command(self, times: range, verb: str, *flags: str) -> Iterator[Breach]:
        done = self._host.run("store", verb, self._store, *flags, *time_flag(times), codes=CODES)
        yield from self._names_each(times, done.stderr.decode())
        yield from self._fits_verdict(times, is_partial=done.returncode == PARTIAL)

    def _http(self, times: range) -> Iterator[Breach]:
        with notes.served(self._host, self._store):
            status, _, _ = notes.records(f"&time={time_flag(times)[1]}")
            _, note, _ = notes.records(f"&time={time_flag(times)[1]}&partial=1")
        yield from self._names_each(times, note)
        yield from self._fits_verdict(times, is_partial=status == 500)

    def _fits_verdict(self, times: range, *, is_partial: bool) -> Iterator[Breach]:
        judgement = Judgement(self._host, [self._store], times)
        if is_partial != (judgement.code == INCOMPLETE):
            yield (
                "a reader and the verdict differ",
                f"{judgement}, and the answer is {'not ' * (not is_partial)}partial",
            )

    def _names_each(self, times: range, text: str) -> Iterator[Breach]:
        spans = list(notes.named(text))
        said = f"{' '.join(time_flag(times))} says {text[:400]!r}"
        for packet in self._lost:
            if packet.ns in times and not any(self._names(span, packet) for span in spans):
                yield "a loss in the range is not named", f"{packet}; {said}"
        if spans and self._truth.is_good(times) and self._truth.week.is_plain():
            yield "a false alarm", said

    def _names(self, span: Span, packet: Sent) -> bool:
        if self._channel_of_stream.get(span.stream, packet.channel) != packet.channel:
            return False
        is_in_gap = any(packet in gap.lost for gap in self._gaps)
        # A total has no numbers, nor has the cut at the edge of a file.
        is_cut = span.cause == Cause.NOT_PROVED and span.stream is None
        if (
            is_in_gap
            and not (span.is_total or is_cut)
            and (span.numbers == ALL or packet.numbers.start not in span.numbers)
        ):
            return False
        # A live packet gets its capture time later than it was sent.
        return packet.ns in span.times_ns or packet.day == self._truth.week.live_day

    def _sql(self) -> Iterator[Breach]:
        lake = f"{self._store}.lake"
        flags = "--out", lake, "--feed", "feed", "--box", "box", "--threads", 1
        self._host.run("store", "tables", self._store, *flags, "--partial")
        views = self._host.run("store", "sql", lake, "--feed", "feed", "--engine", "duckdb").stdout.decode()
        with duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False}) as engine:
            engine.execute(views)
            rows = engine.execute("select _first, _last, missing from feed.gaps").fetchall()
        for gap in self._gaps:
            if not any(first <= gap.numbers[0] and gap.numbers[-1] <= last for first, last, _ in rows):
                yield "a gap is not listed", f"{gap} is not in {rows}"
        if any(missing != last - first + 1 for first, last, missing in rows):
            yield WRONG_COUNT, str(rows)
