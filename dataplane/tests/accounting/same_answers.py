"""Asks each reader of a store. It must give what was sent, whether the store was always whole or has been repaired.

`READERS` lists them all. A new reader gets a row there, and each story then asks it.
"""

import datetime as dt
import fcntl
import json
import os
import re
import shutil
import socket
import struct
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum, Flag, auto
from functools import partial
from http.client import IncompleteRead
from itertools import accumulate, pairwise
from pathlib import Path
from select import select
from subprocess import CompletedProcess
from typing import NamedTuple

import notes
from answer import ALL, Breach, Check
from deliveries import LABEL
from exchange import group
from host import Host
from judgement import STATES, Judgement, time_flag
from readers import CODES, LATE_FILL
from sandbox import WAIT_SECONDS_MAX, ProgramError, exit_code, require, wait
from traffic import Packet
from venues import BEAT, SECOND
from week import MINUTE

ANSWER_SERVER = "127.0.0.1", 17_000
MOLD_SESSION_BYTES = 10
INCOMPLETE = 3
# The smallest pipe. A reader that has filled it waits in the middle of the store.
PIPE_BYTES = 4096
MISSED = re.compile(r"has missed messages .* such as (\d+) to (\d+) of (\S+):")


class Order(Enum):
    """What a reader promises."""

    ANY = auto()
    IN_CHANNEL = auto()
    # Also across the channels, as in an unbroken store.
    BY_TIME = auto()


class Kind(Flag):
    """The kinds of questions."""

    ALL = auto()
    GROUP = auto()
    TIMES = auto()
    DAY = auto()
    NUMBERS = auto()
    FROM_TIME = auto()
    FROM_NUMBER = auto()
    REQUESTS = auto()


class Question(NamedTuple):
    """A selection, in the words of each reader that knows its kind, and the packets of the right answer."""

    kind: Kind
    name: str
    packets: Sequence[Packet]
    flags: tuple[str, ...] = ()
    parameters: str = ""
    # Where the history reader begins.
    begin: str = "oldest"
    # The verdict calls a time of it incomplete in which nothing was sent, such as the night between two imports.
    is_partial: bool = False
    # A reader may add these labels: a repair has put them into a gap that overlaps the selected time.
    fills: frozenset[int] = frozenset()


class Moment(Enum):
    """When a reader begins that ends after the job."""

    BEFORE_DAMAGE = auto()
    BEFORE_JOB = auto()


class Reader(NamedTuple):
    """Reads a store after its repair, and gives the labels of the messages."""

    name: str
    read: Callable[["Asker", Question], list[int]]
    order: Order
    kinds: Kind


class EarlyReader(NamedTuple):
    """Begins before the repair, and gives the check that lets it finish."""

    name: str
    begin: Callable[["Asker", str], Check]
    moment: Moment


class Played(NamedTuple):
    """The exit code and the errors of `ring play`, and the reader of its ring."""

    code: int
    errors: str
    reader: CompletedProcess[bytes]

    @property
    def lines(self) -> str:
        """The records of the ring."""
        return self.reader.stdout.decode()


def play_ring(host: Host, store: str, flags: Sequence[str]) -> Played:
    """Replay a store to one reader."""
    ring = Path(f"/dev/shm/sluice-same-answers-{os.getpid()}")
    host.cleanup.callback(ring.unlink, missing_ok=True)
    sizes = "--capacity", 4096, "--arena", "1MiB"
    log = host.folder / "log"
    logged_bytes = log.stat().st_size if log.exists() else 0
    player = host.start("ring", "play", store, ring, "--flat-out", *sizes, *flags)

    def is_there() -> bool:
        return ring.exists() and host.run("ring", "stat", ring, codes=(*CODES, 1, 2, 4)).returncode == 0

    wait("the ring is there", lambda: player.poll() is not None or is_there())
    reader = CompletedProcess("no reader", 0, b"", b"")
    try:
        if player.poll() is None:
            reader = host.run("ring", "tail", ring, "--from", "oldest", "--json", codes=CODES)
    finally:
        code = exit_code(player)
    return Played(code, log.read_bytes()[logged_bytes:].decode(), reader)


def labels_in(text: str) -> list[int]:
    """Give the labels in a text that has the messages in hexadecimal."""
    return [int(bytes.fromhex(digits)) for digits in LABEL.findall(text)]


def _doubled(labels: Iterable[int]) -> list[int]:
    return [label for label, count in Counter(labels).items() if count > 1]


def _history(store: str, begin: str = "oldest") -> tuple[str, ...]:
    return "ring", "tail", "no-ring", "--store", store, "--from", begin, "--json"


class Asker:
    """Asks a store that should have all of `sent`. In the times of `outage`, no packet has waited for another."""

    def __init__(self, host: Host, store: str, sent: Sequence[Packet], outage: range) -> None:
        self._outage = outage
        self._host = host
        self._store = store
        self._other = store
        self._sent = sent
        self._packets = {label: packet for packet in sent for label in packet.labels}
        # What a reader must say if it ends with 3. Without this, it must end with 0.
        self.excuse: re.Pattern[str] | None = None
        # The messages that no host has given to the store so far. An early reader can pass their place.
        self.never_stored: Collection[int] = ()
        # The messages that the capture has missed. None of them has waited in its arbiter.
        self.first_lost: Collection[int] = ()
        self._is_excused = False
        self._is_partial = self._has_said_partial = False

    def everything(self, other: str) -> Iterator[Breach]:
        """Read without a selection. `other` is the second store of a merge."""
        self._other = other
        yield from self._ask(Question(Kind.ALL, "", self._sent))

        own = [packet for packet in self._sent if packet.channel == 0]
        yield from self._ask(Question(Kind.GROUP, "of a group", own, ("--stream", group(0, "A"))))

    def by_time(self, name: str, times: range) -> Iterator[Breach]:
        """Select some full minutes."""
        inside = [packet for packet in self._sent if packet.minute_ns in times]
        question = Question(Kind.TIMES, name, inside, time_flag(times))
        yield from self._ask(question._replace(is_partial=self._lacks_time(times), fills=self._fills_beside(times)))

    def from_time(self, begin_ns: int) -> Iterator[Breach]:
        """Begin at a full minute."""
        later = [packet for packet in self._sent if packet.minute_ns >= begin_ns]
        text = dt.datetime.fromtimestamp(begin_ns // SECOND, dt.UTC).isoformat()
        question = Question(Kind.FROM_TIME, "from a time", later, (), f"&time={begin_ns}..", text)
        last_ns = max(packet.minute_ns for packet in later if packet.labels)
        is_partial = self._lacks_time(range(begin_ns, last_ns))
        yield from self._ask(
            question._replace(is_partial=is_partial, fills=self._fills_beside(range(begin_ns, ALL.stop)))
        )

    def _fills_beside(self, times: range) -> frozenset[int]:
        """Give the repaired labels outside these times, if the times overlap those between the packets around them."""
        lines = self._host.run("store", "query", self._store, "--json", codes=CODES).stdout.decode().splitlines()
        fills = {label for line in lines for label in labels_in(line) if json.loads(line)["flags"] & LATE_FILL}
        beside = set()
        for label in fills & self._packets.keys():
            late = self._packets[label]
            own = (packet for packet in self._sent if packet.channel == late.channel)
            on_time_ns = [packet.minute_ns for packet in own if not fills.issuperset(packet.labels)]
            before_ns = max((ns for ns in on_time_ns if ns < late.minute_ns), default=0)
            after_ns = min((ns for ns in on_time_ns if ns > late.minute_ns), default=ALL.stop)
            if late.minute_ns not in times and before_ns < times.stop and times.start <= after_ns:
                beside.add(label)
        return frozenset(beside)

    def _lacks_time(self, times: range) -> bool:
        """Tell whether the verdict is `Incomplete`. Only an excuse allows that for a time with a message or a mark."""
        judgement = Judgement(self._host, [f"./{self._store}"], times)
        spans = (span for owner in (judgement.json, *judgement.json["channels"]) for span in owner["spans"])
        for span in (span for span in spans if span["cause"] not in ("complete", "not_proved", "silent")):
            # A packet comes some seconds after its full minute.
            inside = range(span["from_ns"] or 0, (span["to_ns"] or times.stop) - MINUTE)
            # These heartbeats lie outside the hours, where the job asks for nothing. Those of Cboe have no number.
            has_packet = any(packet.minute_ns in inside and packet.kind is not BEAT for packet in self._sent)
            require(self.excuse or not has_packet, f"{judgement}: a false loss: {span}")
        return STATES[judgement.code] == "incomplete"

    def by_day(self, day: int, *flags: str) -> Iterator[Breach]:
        """Select a trading day."""
        own = [packet for packet in self._sent if packet.day == day]
        yield from self._ask(Question(Kind.DAY, "of a day", own, flags))

    def by_number(self, times: range) -> Iterator[Breach]:
        """Select the numbers that the first channel has sent in some time. The store must have only one numbering."""
        later = [own for own in self._sent if own.channel == 0 and own.labels and own.minute_ns >= times.start]
        inside = [packet for packet in later if packet.minute_ns in times]
        first, stream = inside[0].numbers[0], group(0, "A")
        numbers = f"{first}..{inside[-1].numbers[-1]}"

        flags = "--stream", stream, "--sequence", numbers
        yield from self._ask(Question(Kind.NUMBERS, "by number", inside, flags, f"&stream={stream}&sequence={numbers}"))
        yield from self._ask(Question(Kind.FROM_NUMBER, "from a number", later, ("--stream", stream), begin=str(first)))

    def requests(self, day: int) -> Iterator[Breach]:
        """Ask for each packet of a day of MoldUDP64."""
        own = [packet for packet in self._sent if packet.day == day and packet.labels]
        yield from self._ask(Question(Kind.REQUESTS, "", own))

    def cursor_ahead(self, cursor: str, seen: Iterable[int]) -> Iterator[Breach]:
        """Continue a reader whose last messages a crash has taken from the store."""
        words = *_history(self._store), "--cursor", cursor
        yield from self._check("cursor ahead", lambda: [*seen, *self._read_ring(*words)], self._sent, Order.IN_CHANNEL)

    def begin(self, moment: Moment) -> list[Check]:
        """Start the readers of this moment. Call the results after the job."""
        early = (reader for reader in READERS if isinstance(reader, EarlyReader))
        return [reader.begin(self, reader.name) for reader in early if reader.moment is moment]

    def _ask(self, question: Question) -> Iterator[Breach]:
        for reader in READERS:
            if isinstance(reader, Reader) and question.kind in reader.kinds:
                name = f"{reader.name} {question.name}".strip()
                read = partial(self._read_selected, reader, question)
                yield from self._check(name, read, question.packets, reader.order, is_partial=question.is_partial)

    def _read_selected(self, reader: Reader, question: Question) -> list[int]:
        return [label for label in reader.read(self, question) if label not in question.fills]

    def _check(
        self,
        name: str,
        read: Callable[[], list[int]],
        packets: Sequence[Packet],
        order: Order,
        *,
        is_partial: bool = False,
    ) -> Iterator[Breach]:
        expected = [label for packet in packets for label in packet.labels]
        assert expected, f"{name} asks for nothing"
        self._is_excused = self._has_said_partial = False
        self._is_partial = is_partial
        try:
            got = read()
        except ProgramError as error:
            yield name, str(error)
            return
        if self._is_excused:
            return
        if is_partial and not self._has_said_partial:
            yield name, "exit code 0, but the verdict is Incomplete"

        def channel(label: int) -> int:
            return self._packets[label].channel

        if sorted(got) != sorted(expected):
            missing, others = sorted({*expected} - {*got}), sorted({*got} - {*expected})
            yield name, f"{len(got)} of {len(expected)} messages; missing: {missing[:9]}; others: {others[:9]}"
        elif order is not Order.ANY and sorted(got, key=channel) != sorted(expected, key=channel):
            steps_back = [pair for pair in pairwise(sorted(got, key=channel)) if pair[0] > pair[1]]
            yield name, f"a channel is out of order: {steps_back[:9]}"
        elif order is Order.BY_TIME:
            times = [ns for label in got if (ns := self._packets[label].minute_ns) in self._outage]
            if times != sorted(times):
                yield name, f"the time steps back: minutes {[(ns - times[0]) // MINUTE for ns in times]}"
            elif late := self._overtaken(got):
                yield name, f"{len(late)} messages come after later ones of other channels: {late[:9]}"

    def _overtaken(self, got: Sequence[int]) -> list[int]:
        """Give the labels that come too late. The arbiter may hold a packet until its channel has sent two more."""
        due_ns: dict[int, int] = {}
        for channel in {packet.channel for packet in self._sent}:
            own = [packet for packet in self._sent if packet.channel == channel and packet.labels]
            own = [packet for packet in own if packet.labels[0] not in self.first_lost]
            for packet, later in zip(own, own[2:], strict=False):
                due_ns.update(dict.fromkeys(packet.labels, later.minute_ns))

            # Under one session name, the next day's first numbers could be those of a lost morning. They wait together.
            rest = [packet for packet in own if packet.minute_ns >= self._outage.stop]
            if rest and len({packet.payload[:MOLD_SESSION_BYTES] for packet in own}) == 1:
                day, first = rest[0].day, rest[0].numbers.start
                if all(packet.minute_ns + 1 >= self._outage.start for packet in own if packet.day == day):
                    held = [packet for packet in rest if packet.day == day + 1 and packet.numbers.start < first]
                    due_ns.update({label: due_ns[held[-1].labels[0]] for packet in held for label in packet.labels})

        def due(label: int) -> int:
            return self._packets[label].minute_ns if label in self.first_lost else due_ns.get(label, ALL.stop)

        latest = accumulate((self._packets[label].minute_ns for label in got), max)
        return [label for label, latest_ns in zip(got, latest, strict=True) if latest_ns > due(label)]

    def _judge_ending(self, code: int, errors: str) -> None:
        if code == INCOMPLETE and self.excuse and self.excuse.search(errors):
            self._is_excused = True
        elif code:
            require(code == INCOMPLETE and self._is_partial, f"exit code {code}: {errors[-600:]!r}")
            self._has_said_partial = True

    def _run(self, *words: object) -> bytes:
        done = self._host.run(*words, codes=CODES)
        self._judge_ending(done.returncode, done.stderr.decode())
        return done.stdout

    def export(self, question: Question, store: str | None = None) -> list[int]:
        """Read `store export`."""
        words = "store", "export", store or self._store, "--format", "pcap", "--out", "-"
        return labels_in(self._run(*words, *question.flags).hex())

    def merge(self, question: Question) -> list[int]:
        """Merge two stores with `feed arbitrate`, and export the result."""
        # A new store reserves a large segment, which takes long on a disk in memory.
        both = f"./{Path(self._store).name}-both"
        shutil.rmtree(self._host.folder / both, ignore_errors=True)
        self._run("feed", "arbitrate", self._store, self._other, "--out", both)
        return [] if self._is_excused else self.export(question, both)

    def query(self, question: Question) -> list[int]:
        """Read `store query`."""
        return labels_in(self._run("store", "query", self._store, *question.flags).decode())

    def records(self, question: Question) -> list[int]:
        """Read `/records` of `store serve`."""
        with notes.served(self._host, self._store):
            try:
                status, _, body = notes.records(question.parameters)
            except (IncompleteRead, ConnectionError) as error:
                # A server that finds the damage after its status line can only break off.
                require(self.excuse, f"the answer breaks off: {error!r}")
                self._is_excused = True
                return []
            if status != 200:
                self._judge_ending(INCOMPLETE if status == 500 else status, body.decode())
            if self._has_said_partial:
                _, _, body = notes.records(f"{question.parameters}&partial=1")
        return labels_in(body.decode())

    def tail(self, question: Question, *flags: object) -> list[int]:
        """Read the history with `ring tail --store`."""
        return self._read_ring(*_history(self._store, question.begin), *question.flags, *flags)

    def _read_ring(self, *words: object) -> list[int]:
        return self._without_gaps(self._run(*words).decode())

    def _without_gaps(self, lines: str) -> list[int]:
        gaps = [line for line in lines.splitlines() if json.loads(line).get("kind") == "gap"]
        if gaps and not self._is_excused:
            raise ProgramError(f"a false gap: {gaps[0]}")
        return labels_in(lines)

    def _new_cursor(self, name: str) -> tuple[str, str]:
        cursor = f"{self._store}-{name}.cursor"
        (self._host.folder / cursor).unlink(missing_ok=True)
        return "--cursor", cursor

    def in_steps(self, question: Question) -> list[int]:
        """Let three readers take some records each with one cursor, and a fourth one the rest."""
        cursor = self._new_cursor("steps")
        records = len(self._packets) // 4 if question.kind is Kind.ALL else 2
        labels = [label for _ in range(3) for label in self.tail(question, *cursor, "--count", records)]
        labels += self.tail(question, *cursor)

        # A reader that continues a cursor names no time, so a time without a capture need not fail it.
        self._has_said_partial = True

        # No excuse covers this.
        require(not _doubled(labels), f"it repeats messages: {_doubled(labels)[:9]}")
        return labels

    def play(self, question: Question) -> list[int]:
        """Read the ring of `ring play`."""
        played = play_ring(self._host, self._store, question.flags)
        self._judge_ending(played.reader.returncode, played.reader.stderr.decode())
        self._judge_ending(played.code, played.errors)
        return self._without_gaps(played.lines)

    def request(self, question: Question) -> list[int]:
        """Request each packet from `feed answer`."""
        server = self._host.start("feed", "answer", self._store)
        wait("the server listens", lambda: f":{ANSWER_SERVER[1]:04X} " in Path("/proc/thread-self/net/udp").read_text())

        labels = []
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client, suppress(TimeoutError):
            client.settimeout(WAIT_SECONDS_MAX)
            for packet in question.packets:
                numbers = struct.pack(">QH", packet.numbers.start, len(packet.numbers))
                client.sendto(packet.payload[:MOLD_SESSION_BYTES] + numbers, ANSWER_SERVER)
                labels += labels_in(client.recv(1 << 16).hex())

        server.kill()
        server.wait()
        return labels

    def begin_cursor(self, name: str, share: float | None = None) -> Check:
        """Read all that the store has, or this share of all messages."""
        words = *_history(self._store), *self._new_cursor(name)
        limit = ("--count", int(len(self._packets) * share)) if share else ()
        before = self._host.run(*words, *limit, codes=CODES)

        def finish() -> Iterator[Breach]:
            after = self._host.run(*words, codes=CODES)
            lines, errors = (before.stdout + after.stdout).decode(), after.stderr.decode()
            if fault := self._fault_of_cursor(lines, after.returncode, errors):
                yield name, f"{fault}; exit code {after.returncode}: {errors[-600:]!r}"

        return finish

    def _fault_of_cursor(self, lines: str, code: int, errors: str) -> str | None:
        """Judge all that a cursor has returned, and the end of its last reader."""
        # A store without its metadata does not know what it had. The reader must then only be loud.
        if self.excuse and code == INCOMPLETE and MISSED.search(errors):
            return None

        # Its repair can store lost messages as another run. The reader then gives them again, but not silently.
        labels = labels_in(lines)
        may_repeat = self.excuse and (code == INCOMPLETE or "come after newer ones" in errors)
        if (doubled := _doubled(labels)) and not may_repeat:
            return f"it repeats {len(doubled)} messages: {doubled[:9]}"

        records = [json.loads(line) for line in lines.splitlines()]
        returned = {(own["stream"], own["sequence"]) for own in records if own.get("kind") == "message"}
        missing = self._packets.keys() - labels
        if warning := MISSED.search(errors):
            numbers = range(int(warning[1]), int(warning[2]) + 1)
            if not missing or any((warning[3], number) in returned for number in numbers):
                return "it warns of messages that it has returned"
            return None if code == INCOMPLETE else "it warns, and ends as if it were complete"

        if code:
            return None if self.excuse and self.excuse.search(errors) else "it fails on a whole store"

        # A gap that it has returned before the repair stays a gap.
        gaps = [range(own["sequence"], own["last"] + 1) for own in records if own.get("kind") == "gap"]
        in_gaps = {label for label in missing if any(self._packets[label].numbers[-1] in gap for gap in gaps)}
        silent = sorted(missing - in_gaps.intersection(self.never_stored))
        return f"it omits {len(silent)} messages: {silent[:9]}" if silent else None

    def open_history(self, name: str) -> Check:
        """Keep a history reader open."""
        return self._keep_open(name, *_history(self._store))

    def open_query(self, name: str) -> Check:
        """Keep a query open."""
        return self._keep_open(name, "store", "query", self._store)

    def _keep_open(self, name: str, *words: str) -> Check:
        """Start a reader whose output nobody takes. It has opened a damaged store, so it may end with 3."""
        log = self._host.folder / f"{name}.log"
        log.unlink(missing_ok=True)
        output, its_end = os.pipe()
        pipe = self._host.cleanup.enter_context(os.fdopen(output, "rb"))
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
        process = self._host.spawn([self._host.program, *words], log.name, its_end)
        os.close(its_end)
        wait(f"the {name} prints", lambda: select([pipe], [], [], 0)[0])

        def finish() -> Iterator[Breach]:
            printed = bytearray()
            while select([pipe], [], [], WAIT_SECONDS_MAX)[0] and (piece := os.read(output, 1 << 16)):
                printed += piece
            labels, code = labels_in(printed.decode()), exit_code(process)
            missing = sorted(self._packets.keys() - labels - {*self.never_stored})

            if doubled := _doubled(labels):
                yield name, f"exit code {code}, and it repeats {len(doubled)} messages: {doubled[:9]}"
            elif code not in (0, INCOMPLETE) or (code and not log.read_text()):
                yield name, f"exit code {code}: {log.read_text()[-600:]!r}"
            elif missing and not code:
                yield name, f"exit code 0, and it omits {len(missing)} messages: {missing[:9]}"

        return finish


SELECTIONS = Kind.ALL | Kind.TIMES | Kind.NUMBERS
READERS = (
    Reader("export", Asker.export, Order.BY_TIME, SELECTIONS | Kind.DAY | Kind.GROUP),
    Reader("merge", Asker.merge, Order.IN_CHANNEL, Kind.ALL),
    Reader("query", Asker.query, Order.ANY, SELECTIONS | Kind.DAY),
    Reader("/records", Asker.records, Order.ANY, Kind.FROM_TIME | Kind.NUMBERS),
    Reader("ring play", Asker.play, Order.BY_TIME, SELECTIONS),
    Reader("history", Asker.tail, Order.BY_TIME, Kind.ALL | Kind.FROM_TIME),
    Reader("cursor", Asker.in_steps, Order.BY_TIME, Kind.ALL | Kind.FROM_TIME | Kind.FROM_NUMBER),
    Reader("feed answer", Asker.request, Order.IN_CHANNEL, Kind.REQUESTS),
    EarlyReader("old cursor at the end", Asker.begin_cursor, Moment.BEFORE_DAMAGE),
    EarlyReader("old cursor inside", partial(Asker.begin_cursor, share=0.6), Moment.BEFORE_DAMAGE),
    EarlyReader("open history", Asker.open_history, Moment.BEFORE_JOB),
    EarlyReader("open query", Asker.open_query, Moment.BEFORE_JOB),
)
