"""Asks each reader for random selections, and holds the answers against what was sent.

1. A reader that ends with 0 has given each message sent in its selection, unless it calls that time not proved.
2. A reader ends with 3 exactly if the verdict is `Incomplete`. With `--partial` it gives the same messages, and 0.
3. Each reader gives the stored messages of its selection once. Any other one has come late, into a gap in that time.
"""

import datetime as dt
import json
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from http.client import IncompleteRead
from random import Random
from typing import NamedTuple
from urllib.parse import quote

import notes
from answer import Breach
from exchange import Cause, group
from host import Host
from judgement import INCOMPLETE, STATES
from readers import CODES, NO_RECORDS, PARTIAL
from same_answers import labels_in, play_ring
from sandbox import require
from schedules import FRIDAY, HALF_DAY, Schedule
from traffic import Packet
from venues import SECOND
from week import HOUR, MINUTE

# The distances of a selection's ends from a time at which something has happened.
OFFSETS_NS = (0, 0, MINUTE, 21 * MINUTE, HOUR, 3 * HOUR, 30 * HOUR)


@dataclass(frozen=True)
class Selection:
    """What a user asks for. None leaves it open. Times are full minutes, and each range excludes its end."""

    begin_ns: int | None = None
    end_ns: int | None = None
    day: int | None = None
    channel: int | None = None
    # A group, or the name of the stream that has `numbering`.
    stream: str | None = None
    numbering: Sequence[Packet] | None = None
    first: int | None = None
    end: int | None = None

    def has_both_ends(self) -> bool:
        """Tell whether the verdict can be asked for the same time."""
        return self.day is not None or None not in (self.begin_ns, self.end_ns)

    def words(self, feed: Schedule) -> dict[str, str]:
        """Give the flags of a command, which are the parameters of a request too."""
        words = {
            "time": _range_text(self.begin_ns, self.end_ns),
            "day": None if self.day is None else str(feed.date(self.day)),
            "stream": self.stream,
            "sequence": _range_text(self.first, self.end),
        }
        return {name: value for name, value in words.items() if value}

    def has(self, packet: Packet) -> bool:
        """Tell whether a packet was sent in this selection, with its open ends at infinity."""
        return (
            self.channel in (None, packet.channel)
            and self.day in (None, packet.day)
            and _is_within(packet.minute_ns, self.begin_ns, self.end_ns)
            and (self.numbering is None or packet in self.numbering)
            and _is_within(packet.numbers.start, self.first, self.end)
        )


def _range_text(first: int | None, end: int | None) -> str | None:
    if first is None and end is None:
        return None
    return f"{'' if first is None else first}..{'' if end is None else end - 1}"


def _is_within(value: int, first: int | None, end: int | None) -> bool:
    return (first is None or first <= value) and (end is None or value < end)


class Reading(NamedTuple):
    """What one reader has given. Over HTTP, a failed answer counts as exit code 3, and has no labels."""

    code: int
    labels: list[int] | None
    warnings: str


class History(NamedTuple):
    """What has happened to a store."""

    sent: Sequence[Packet]
    # The packets that the store must have.
    kept: set[Packet]
    # For each packet that came late: the time between the packets on either side of its gap.
    gap_times: dict[Packet, range]
    # The times at which something has begun or ended.
    moments_ns: Sequence[int]


class Selections:
    """The readers of one store. `store serve` must be running."""

    def __init__(self, host: Host, store: str, feed: Schedule, history: History, random: Random) -> None:
        self._host = host
        self._store = store
        self._feed = feed
        self._history = history
        self._random = random
        self._sent = [packet for packet in history.sent if packet.labels]
        self._packets = {label: packet for packet in self._sent for label in packet.labels}
        self._channels = sorted({packet.channel for packet in self._sent})
        self._numberings = self._find_numberings()

    def _find_numberings(self) -> list[Selection]:
        """Give each numbering that is one stream of the store. Only then does a name select all of its numbers."""
        sent: dict[tuple[int, int], list[Packet]] = defaultdict(list)
        streams: dict[tuple[int, int], set[str]] = defaultdict(set)

        def key(packet: Packet) -> tuple[int, int]:
            return packet.channel, 0 if self._feed.venue.continues else packet.day

        for packet in self._sent:
            sent[key(packet)].append(packet)
        for line in self._host.run("store", "query", self._store, "--json", codes=CODES).stdout.decode().splitlines():
            for label in labels_in(line):
                streams[key(self._packets[label])].add(json.loads(line)["stream"])

        whole = ((own, min(names)) for own, names in streams.items() if len(names) == 1)
        return [Selection(channel=own[0], stream=name, numbering=sent[own]) for own, name in whole]

    def breaches(self, count: int) -> Iterator[tuple[str, Breach]]:
        """Give each breach with its reader. A query and one other reader get each selection."""
        kinds = self._times, self._times, self._day, self._open_times, self._times, self._numbers
        chosen = [Selection(), self._of_group(Selection()), *(kinds[at % len(kinds)]() for at in range(count))]
        for selection in chosen:
            readers = {"export": self._export, "http": self._http, "ring play": self._play}
            if selection.day is selection.end_ns is selection.end is None:
                readers["ring tail"] = self._tail
            others = list(readers) if selection == Selection() else [self._random.choice(list(readers))]

            is_partial = self._is_incomplete(selection) if selection.has_both_ends() else None
            for name, read in ("query", self._query), *((name, readers[name]) for name in others):
                reading = read(selection, False)
                # With an open end, the query decides for the other readers.
                is_partial = reading.code == PARTIAL if is_partial is None else is_partial
                asked = f"{' '.join(self._flags(selection)) or 'no selection'} gives {reading.code}"
                for what, example in self._judge(selection, reading, read, is_partial=is_partial):
                    yield name, (what, f"{asked}: {example}; it says {reading.warnings[-500:]!r}")

    def _moment_ns(self) -> int:
        random = self._random
        return random.choice(self._history.moments_ns) + random.choice((-1, 1)) * random.choice(OFFSETS_NS)

    def _of_group(self, selection: Selection, chance: float = 1) -> Selection:
        if self._random.random() >= chance:
            return selection
        channel = self._random.choice(self._channels)
        return replace(selection, channel=channel, stream=group(channel, self._random.choice("AB")))

    def _times(self) -> Selection:
        """Choose a time between two moments, or one that begins or ends near a moment."""
        one_ns = self._moment_ns()
        length_ns = self._random.choice((-1, 1)) * self._random.choice((25 * MINUTE, HOUR, 2 * HOUR))
        other_ns = self._moment_ns() if self._random.random() < 0.3 else one_ns + length_ns
        return self._of_group(Selection(min(one_ns, other_ns), max(one_ns, other_ns) + MINUTE), 0.3)

    def _open_times(self) -> Selection:
        ns = self._moment_ns()
        return self._of_group(self._random.choice((Selection(begin_ns=ns), Selection(end_ns=ns))), 0.3)

    def _day(self) -> Selection:
        days = sorted({packet.day for packet in self._sent})
        return self._of_group(Selection(day=self._random.choice((*days, *days, FRIDAY, HALF_DAY))), 0.3)

    def _numbers(self) -> Selection:
        """Choose whole packets of one numbering."""
        if not self._numberings:
            return self._times()
        whole = self._random.choice(self._numberings)
        first, last = sorted(self._random.choices(whole.numbering or (), k=2), key=lambda packet: packet.minute_ns)
        end = None if self._random.random() < 0.3 else last.numbers.stop
        return replace(whole, first=first.numbers.start, end=end)

    def _judge(
        self, selection: Selection, reading: Reading, read: Callable[[Selection, bool], Reading], *, is_partial: bool
    ) -> Iterator[Breach]:
        if reading.code != PARTIAL and (missing := self._unexcused(selection, reading)):
            yield "a whole answer lacks a sent message", f"{len(missing)} packets, first {self._name(missing[0])}"
        if (reading.code == PARTIAL) != is_partial:
            judge = "the verdict" if selection.has_both_ends() else "the query"
            yield f"a reader and {judge} differ", f"{judge} calls it {'in' * is_partial}complete"
        if reading.code == PARTIAL and self._history.kept.issuperset(self._history.sent) and self._is_inner(selection):
            yield "a false alarm", "the store lacks nothing"

        if reading.code == PARTIAL:
            accepted = read(selection, True)
            if accepted.code == PARTIAL:
                yield "--partial does not accept an answer", accepted.warnings[-500:]
            elif reading.labels not in (None, accepted.labels):
                yield "--partial gives other messages", f"{accepted.labels}, not {reading.labels}"
            reading = accepted
        if reading.labels is not None:
            yield from self._stored_messages(selection, reading.labels)

    def _is_inner(self, selection: Selection) -> bool:
        """Tell whether each named end lies between the first packet and the last one."""
        sent = self._history.sent
        ends_ns = (ns for ns in (selection.begin_ns, selection.end_ns) if ns is not None)
        has_day = selection.day is None or any(packet.day == selection.day for packet in sent)
        return has_day and all(sent[0].minute_ns < ns < sent[-1].minute_ns for ns in ends_ns)

    def _unexcused(self, selection: Selection, reading: Reading) -> list[Packet]:
        """Give the packets that an answer lacks. An open end is the data's own first or last packet."""
        kept = self._history.kept
        own = replace(selection, begin_ns=None, end_ns=None, first=None, end=None)
        stored_ns = [packet.minute_ns for packet in kept if own.has(packet)]
        due = [packet for packet in self._sent if selection.has(packet)]
        if selection.day is selection.begin_ns is selection.first is None:
            due = [packet for packet in due if packet.minute_ns >= min(stored_ns)]
        if selection.day is selection.end_ns is selection.end is None:
            due = [packet for packet in due if packet.minute_ns <= max(stored_ns)]

        doubts = [span.times_ns for span in notes.named(reading.warnings) if span.cause == Cause.NOT_PROVED]
        given = set(reading.labels or ())
        lacking = (packet for packet in due if not given.issuperset(packet.labels))
        return [own for own in lacking if own in kept or not any(own.minute_ns in times for times in doubts)]

    def _stored_messages(self, selection: Selection, labels: list[int]) -> Iterator[Breach]:
        counts = Counter(labels)
        for packet in self._sent:
            copies = {counts[label] for label in packet.labels}
            if max(copies) > 1:
                yield "a message comes twice", self._name(packet)
            elif selection.has(packet) and packet in self._history.kept and copies != {1}:
                yield "an answer lacks a stored message", self._name(packet)
            elif not selection.has(packet) and copies != {0} and not self._has_gap_in(selection, packet):
                yield "a message was not asked for", self._name(packet)

    def _has_gap_in(self, selection: Selection, packet: Packet) -> bool:
        times = self._history.gap_times.get(packet)
        return bool(times) and any(selection.has(replace(packet, minute_ns=ns)) for ns in (times or ())[::MINUTE])

    def _name(self, packet: Packet) -> str:
        return f"number {packet.numbers.start} to {group(packet.channel, 'A')} at {_utc(packet.minute_ns)}"

    def _flags(self, selection: Selection, is_accepted: bool = False) -> list[str]:
        flags = [f"--{name}={value}" for name, value in selection.words(self._feed).items()]
        return flags + ["--partial"] * is_accepted

    def _is_incomplete(self, selection: Selection) -> bool:
        others = (channel for channel in self._channels if selection.channel not in (None, channel))
        flags = *self._flags(replace(selection, stream=None)), *(f"--without={group(own, 'A')}" for own in others)
        done = self._host.run(self._store, *flags, "--json", codes=tuple(STATES))
        return bool(json.loads(done.stdout)["state"] == STATES[INCOMPLETE])

    def _command(self, *words: str, is_binary: bool = False) -> Reading:
        done = self._host.run(*words, codes=CODES)
        labels = labels_in(done.stdout.hex() if is_binary else done.stdout.decode())
        require(done.returncode != NO_RECORDS or not labels, f"{words} gives messages, and exit code {NO_RECORDS}")
        return Reading(done.returncode, labels, done.stderr.decode())

    def _query(self, selection: Selection, is_accepted: bool) -> Reading:
        return self._command("store", "query", self._store, *self._flags(selection, is_accepted))

    def _export(self, selection: Selection, is_accepted: bool) -> Reading:
        flags = "--format=pcap", "--out=-", *self._flags(selection, is_accepted)
        return self._command("store", "export", self._store, *flags, is_binary=True)

    def _tail(self, selection: Selection, is_accepted: bool) -> Reading:
        begin = _utc(selection.begin_ns) if selection.begin_ns else selection.first
        flags = self._flags(replace(selection, begin_ns=None, first=None), is_accepted)
        words = "ring", "tail", "no-ring", "--store", self._store, f"--from={'oldest' if begin is None else begin}"
        return self._command(*words, "--json", *flags)

    def _play(self, selection: Selection, is_accepted: bool) -> Reading:
        played = play_ring(self._host, self._store, self._flags(selection, is_accepted))
        require(played.code in CODES, f"ring play ends with {played.code}: {played.errors[-600:]!r}")
        return Reading(played.code, labels_in(played.lines), played.errors)

    def _http(self, selection: Selection, is_accepted: bool) -> Reading:
        words = selection.words(self._feed) | ({"partial": "1"} if is_accepted else {})
        try:
            status, note, body = notes.records("".join(f"&{name}={quote(value)}" for name, value in words.items()))
        except (IncompleteRead, ConnectionError) as error:
            return Reading(PARTIAL, None, repr(error))
        require(status in (200, 500), f"{words} has status {status}: {body[:600]!r}")
        return Reading(0, labels_in(body.decode()), note) if status == 200 else Reading(PARTIAL, None, body.decode())


def _utc(ns: int) -> str:
    return dt.datetime.fromtimestamp(ns // SECOND, dt.UTC).isoformat()
