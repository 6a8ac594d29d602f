"""Asks each reader of a store. It must give what was sent, whether the store was always whole or has been repaired."""

import json
import os
import socket
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from pathlib import Path

import notes
from answer import Breach
from deliveries import LABEL
from exchange import group
from host import Host
from readers import CODES
from sandbox import WAIT_SECONDS_MAX, ProgramError, exit_code, wait
from traffic import Packet
from week import MINUTE

ANSWER_SERVER = "127.0.0.1", 17_000
MOLD_SESSION_BYTES = 10


class Order(Enum):
    """What a reader promises."""

    ANY = auto()
    IN_CHANNEL = auto()
    # Also across the channels.
    BY_TIME = auto()


def _labels(text: str) -> list[int]:
    return [int(bytes.fromhex(digits)) for digits in LABEL.findall(text)]


def _time_flag(times: range) -> tuple[str, str]:
    return "--time", f"{times.start}..{times.stop - 1}"


class Asker:
    """Asks a store that should have all of `sent`. In the times of `outage`, an export must merge the channels."""

    def __init__(self, host: Host, store: str, sent: Sequence[Packet], outage: range) -> None:
        self._outage = outage
        self._host = host
        self._store = store
        self._sent = sent
        self._packets = {label: packet for packet in sent for label in packet.labels}

    def everything(self, other: str) -> Iterator[Breach]:
        """Read without a selection. `other` is the second store of a merge."""
        yield from self._check("export", self._export, self._sent, Order.BY_TIME)
        yield from self._check("merge", partial(self._merge, other), self._sent)
        yield from self._check("query", self._query, self._sent, Order.ANY)
        yield from self._check("ring play", self._play, self._sent)
        yield from self._check("history", partial(self._tail, "--from", "oldest"), self._sent)
        yield from self._check("cursor", partial(self._in_steps, len(self._packets) // 4, "oldest"), self._sent)

        own = [packet for packet in self._sent if packet.channel == 0]
        yield from self._check("export of a group", partial(self._export, "--stream", group(0, "A")), own)

    def by_time(self, name: str, times: range) -> Iterator[Breach]:
        """Select some full minutes."""
        inside = [packet for packet in self._sent if packet.minute_ns in times]
        flag = _time_flag(times)
        yield from self._check(f"export {name}", partial(self._export, *flag), inside, Order.BY_TIME)
        yield from self._check(f"query {name}", partial(self._query, *flag), inside, Order.ANY)
        yield from self._check(f"ring play {name}", partial(self._play, *flag), inside)

    def from_time(self, begin_ns: int, text: str) -> Iterator[Breach]:
        """Begin at a full minute, which a user writes as `text`."""
        later = [packet for packet in self._sent if packet.minute_ns >= begin_ns]
        yield from self._check("history from a time", partial(self._tail, "--from", text), later)
        yield from self._check("cursor from a time", partial(self._in_steps, 2, text), later)
        yield from self._check("/records by time", partial(self._records, f"&time={begin_ns}.."), later, Order.ANY)

    def by_day(self, day: int, *flags: str) -> Iterator[Breach]:
        """Select a trading day."""
        own = [packet for packet in self._sent if packet.day == day]
        yield from self._check("export of a day", partial(self._export, *flags), own, Order.BY_TIME)
        yield from self._check("query of a day", partial(self._query, *flags), own, Order.ANY)

    def by_number(self, times: range) -> Iterator[Breach]:
        """Select the numbers that the first channel has sent in some time. The store must have only one numbering."""
        later = [own for own in self._sent if own.channel == 0 and own.labels and own.minute_ns >= times.start]
        inside = [packet for packet in later if packet.minute_ns in times]
        first, stream = inside[0].numbers[0], group(0, "A")
        numbers = f"{first}..{inside[-1].numbers[-1]}"

        flags = "--stream", stream, "--sequence", numbers
        parameters = f"&stream={stream}&sequence={numbers}"
        yield from self._check("export by number", partial(self._export, *flags), inside)
        yield from self._check("query by number", partial(self._query, *flags), inside, Order.ANY)
        yield from self._check("/records by number", partial(self._records, parameters), inside, Order.ANY)
        yield from self._check("ring play by number", partial(self._play, *flags), inside)
        yield from self._check("cursor from a number", partial(self._in_steps, 2, first, "--stream", stream), later)

    def requests(self, day: int) -> Iterator[Breach]:
        """Ask `feed answer` for each packet of a day of MoldUDP64."""
        own = [packet for packet in self._sent if packet.day == day and packet.labels]
        yield from self._check("feed answer", partial(self._request, own), own)

    def cursor_ahead(self, cursor: str, seen: Iterable[int]) -> Iterator[Breach]:
        """Continue a reader whose last messages a crash has taken from the store."""
        yield from self._check("cursor ahead", lambda: [*seen, *self._tail("--cursor", cursor)], self._sent)

    def _check(
        self, name: str, read: Callable[[], list[int]], packets: Sequence[Packet], order: Order = Order.IN_CHANNEL
    ) -> Iterator[Breach]:
        expected = [label for packet in packets for label in packet.labels]
        assert expected, f"{name} asks for nothing"
        try:
            got = read()
        except ProgramError as error:
            yield name, str(error)
            return

        def channel(label: int) -> int:
            return self._packets[label].channel

        if sorted(got) != sorted(expected):
            missing, others = sorted({*expected} - {*got}), sorted({*got} - {*expected})
            yield name, f"{len(got)} of {len(expected)} messages; missing: {missing[:9]}; others: {others[:9]}"
        elif order is not Order.ANY and sorted(got, key=channel) != sorted(expected, key=channel):
            yield name, f"a channel is out of order: {got}"
        elif order is Order.BY_TIME:
            times = [ns for label in got if (ns := self._packets[label].minute_ns) in self._outage]
            if times != sorted(times):
                yield name, f"the time steps back: minutes {[(ns - times[0]) // MINUTE for ns in times]}"

    def _export(self, *flags: str, store: str | None = None) -> list[int]:
        words = "store", "export", store or self._store, "--format", "pcap", "--out", "-"
        return _labels(self._host.run(*words, *flags).stdout.hex())

    def _merge(self, other: str) -> list[int]:
        # A new store reserves a large segment, which takes long on a disk in memory.
        both = f"./{Path(self._store).name}-both"
        self._host.run("feed", "arbitrate", self._store, other, "--out", both)
        return self._export(store=both)

    def _query(self, *flags: str) -> list[int]:
        return _labels(self._host.run("store", "query", self._store, *flags).stdout.decode())

    def _records(self, parameters: str) -> list[int]:
        with notes.served(self._host, self._store):
            status, _, body = notes.records(parameters)
        if status != 200:
            raise ProgramError(f"status {status}: {body[:300]!r}")
        return _labels(body.decode())

    def _tail(self, *flags: object) -> list[int]:
        return self._read_ring("no-ring", "--store", self._store, *flags)

    def _read_ring(self, *words: object) -> list[int]:
        lines = self._host.run("ring", "tail", *words, "--json").stdout.decode()
        if gaps := [line for line in lines.splitlines() if json.loads(line).get("kind") == "gap"]:
            raise ProgramError(f"a false gap: {gaps[0]}")
        return _labels(lines)

    def _in_steps(self, records: int, begin: object, *flags: str) -> list[int]:
        """Let three readers take so many records each with one cursor, and a fourth one the rest."""
        words = "--from", begin, "--cursor", f"{self._store}-{begin}.cursor", *flags
        return [label for _ in range(3) for label in self._tail(*words, "--count", records)] + self._tail(*words)

    def _play(self, *flags: str) -> list[int]:
        ring = Path(f"/dev/shm/sluice-same-answers-{os.getpid()}")
        self._host.cleanup.callback(ring.unlink, missing_ok=True)
        sizes = "--capacity", 4096, "--arena", "1MiB"
        player = self._host.start("ring", "play", self._store, ring, "--flat-out", *sizes, *flags)

        def is_there() -> bool:
            return ring.exists() and self._host.run("ring", "stat", ring, codes=(*CODES, 1, 2, 4)).returncode == 0

        wait("the ring is there", lambda: player.poll() is not None or is_there())
        try:
            labels = self._read_ring(ring, "--from", "oldest") if player.poll() is None else []
        finally:
            code = exit_code(player)
        if code:
            raise self._host.ended(player)
        return labels

    def _request(self, packets: Sequence[Packet]) -> list[int]:
        server = self._host.start("feed", "answer", self._store)
        wait("the server listens", lambda: f":{ANSWER_SERVER[1]:04X} " in Path("/proc/thread-self/net/udp").read_text())

        labels = []
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client, suppress(TimeoutError):
            client.settimeout(WAIT_SECONDS_MAX)
            for packet in packets:
                numbers = struct.pack(">QH", packet.numbers.start, len(packet.numbers))
                client.sendto(packet.payload[:MOLD_SESSION_BYTES] + numbers, ANSWER_SERVER)
                labels += _labels(client.recv(1 << 16).hex())

        server.kill()
        server.wait()
        return labels
