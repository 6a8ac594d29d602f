"""A source, its hub and two leaves, with their servers, mirrors and readers."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from random import Random

from answer import Breach
from capture import STORE, section
from lan import ADDRESS, FAR, HOSTS, HUB, NEAR, SOURCE, Lan, Program, Service
from ring_oracle import Oracle, Promise
from ring_readers import Reader, Recorder, in_c, in_python, index_of, tail
from ring_sources import LiveFeed, Source, UserRing, incarnation_of
from sandbox import wait

ROUTES = ("tcp", "udp", "multicast")
UPSTREAM = {HUB: SOURCE, NEAR: SOURCE, FAR: HUB}
PORT, RIVAL_PORT = 7400, 7500
GROUPS = ("239.255.0.1:7401", "239.255.0.2:7401")
# The steady traffic of a story: about 300 records a second.
TICK_SECONDS, TICK_RECORDS = 0.025, 8


@dataclass(frozen=True)
class Setup:
    """What an operator has chosen."""

    # fixed, blob or feed
    kind: str
    route: str = "udp"
    hub_route: str = "udp"
    # The capture serves its own ring.
    serves_itself: bool = False
    has_key: bool = False
    # The source and the hub send to the same multicast group.
    shares_group: bool = False
    start: str = "latest"
    capacity: int = 1024
    # Without it, a feed's readers are started without `--follow`, and must follow by default.
    asks_to_follow: bool = True
    # The host with the recorder. It also has a reader in each language, as both leaves do.
    recording: str = NEAR
    # The records that the ring gets before the first mirror starts.
    backlog: int = 0


class Site:
    """All programs of a story. Each reader has a record before the story begins."""

    def __init__(self, lan: Lan, setup: Setup, random: Random) -> None:
        self.lan = lan
        self.setup = setup
        self._random = random
        self._programs: list[Program] = []
        self._rivals: list[Source] = []
        self._copied: dict[str, set[int]] = {host: set() for host in HOSTS}
        # For each host, the whole rings that its readers have missed without a count.
        self.uncounted_rings: dict[str, set[int]] = {}
        self._key = lan.folder / "key"
        self._key.touch(0o600)
        self._key.write_text(os.urandom(16).hex())

        self.source = self._source()
        self.source.send(setup.backlog)
        self.servers: dict[str, Service] = {
            SOURCE: self.source if setup.serves_itself else self._serve(SOURCE, "ring", PORT, setup.route, GROUPS[0]),
            HUB: self._serve(HUB, "ring", PORT, setup.hub_route, GROUPS[0 if setup.shares_group else 1]),
        }
        self.mirrors: dict[str, Program] = {}
        for host, upstream in UPSTREAM.items():
            self.mirrors[host] = self._mirror(host, "ring", f"{ADDRESS[upstream]}:{PORT}")
            self.until(f"{host} has a copy", partial(incarnation_of, lan.ring(host)))
        self._start_readers()

    def _source(self) -> Source:
        setup = self.setup
        if setup.kind != "feed":
            ring = UserRing(self.lan.ring(SOURCE), setup.capacity, self._random, has_blobs=setup.kind == "blob")
            self.lan.cleanup.callback(ring.close)
            return ring

        keys = {"ring": str(self.lan.ring(SOURCE)), **self._server_keys(SOURCE, PORT, setup.route, GROUPS[0])}
        server = section("[[core]]", name="serve", idle="park")
        server += section("[[ring.serve]]", name="ring", core="serve", bind=f"{ADDRESS[SOURCE]}:{PORT}", **keys)
        return LiveFeed(self.lan, setup.capacity, self._random, server if setup.serves_itself else "")

    def _server_keys(self, host: str, port: int, route: str, group: str) -> dict[str, object]:
        """Give the keys of [[ring.serve]] that are flags of `ring serve` too."""
        keys: dict[str, object] = {"key_file": str(self._key)} if self.setup.has_key else {}
        if route == "udp":
            keys["udp"] = port + 3
        if route == "multicast":
            keys |= {"multicast": group, "interface": ADDRESS[host]}
        if route == "multicast" or not self.setup.has_key:
            keys["insecure"] = True
        return keys

    def _serve(self, host: str, file: str, port: int, route: str, group: str) -> Program:
        keys = self._server_keys(host, port, route, group).items()
        flags = (f"--{key.replace('_', '-')}" + ("" if value is True else f"={value}") for key, value in keys)
        words = "ring", "serve", f"{host}/{file}", f"--listen={ADDRESS[host]}:{port}", *flags
        self._programs.append(Program(self.lan, host, f"serve-{file}", self.lan.program, *words))
        return self._programs[-1]

    def _mirror(self, host: str, file: str, server: str) -> Program:
        key = [f"--key-file={self._key}"] if self.setup.has_key else []
        words = "ring", "mirror", server, f"{host}/{file}", f"--from={self.setup.start}", "--interface=lan", *key
        self._programs.append(Program(self.lan, host, f"mirror-{file}", self.lan.program, *words))
        return self._programs[-1]

    def _start_readers(self) -> None:
        lan, setup = self.lan, self.setup
        flags = ["--follow"] if setup.asks_to_follow else []
        self.readers = [tail(lan, HUB, "tail", *flags)]
        for host in sorted({NEAR, FAR, setup.recording}):
            self.readers += tail(lan, host, "tail", *flags), in_c(lan, host, setup.kind)
            self.readers.append(in_python(lan, host, setup.kind, *flags))
        self.recorder = Recorder(lan, setup.recording, *flags)
        # At a later start the ring can be missing.
        self.recorder.words += [] if flags else ["--follow"]
        self._programs += *self.readers, self.recorder

        self.cursors: dict[str, Reader] = {}
        self.source.send(TICK_RECORDS)
        self.until("the recorder has a record", self.recorder.stored)
        # A recorded store has no groups. It tells two channels from two days only if their times overlap.
        self.source.send(TICK_RECORDS)
        self.settle_recorder()
        if setup.kind == "feed":
            for host, store in (NEAR, self.recorder.store), (FAR, STORE):
                self.cursors[host] = tail(lan, host, "cursor", "--follow", "--store", store, f"--cursor={host}.cursor")
            self._programs += self.cursors.values()
        self.settle()

    def add_rival(self) -> None:
        """Let another ring, with the same labels and other bytes, use the source's multicast group."""
        if not self._rivals:
            path, has_blobs = self.lan.folder / SOURCE / "rival", self.setup.kind != "fixed"
            rival = UserRing(path, self.setup.capacity, self._random, has_blobs=has_blobs)
            self.lan.cleanup.callback(rival.close)
            self._rivals.append(rival)
            self._serve(SOURCE, "rival", RIVAL_PORT, "multicast", GROUPS[0])
            self._mirror(NEAR, "rival", f"{ADDRESS[SOURCE]}:{RIVAL_PORT}")

    @contextmanager
    def copy_lost(self, host: str, how: signal.Signals = signal.SIGTERM) -> Iterator[None]:
        """Delete a copy while its mirror is down."""
        with self.mirrors[host].stopped(how):
            self.lan.ring(host).unlink(missing_ok=True)
            yield

    def end_readers(self, host: str) -> None:
        """Kill the readers of a host for good. The oracle still judges what they have returned."""
        for reader in self.readers:
            if reader.host == host and reader.process:
                reader.stop(signal.SIGKILL)

    def _look(self) -> None:
        for program in self._programs:
            program.check()
        for host in UPSTREAM:
            self._copied[host].add(incarnation_of(self.lan.ring(host)))

    def until(self, what: str, condition: Callable[[], object]) -> None:
        """Wait for a condition, and fail at once if a program ends."""

        def holds() -> object:
            self._look()
            return condition()

        wait(what, holds)

    def trade(self, ticks: int) -> None:
        """Send the steady traffic. No verdict depends on how long that takes."""
        for _ in range(ticks):
            for source in self.source, *self._rivals:
                source.send(TICK_RECORDS)
            self._look()
            time.sleep(TICK_SECONDS)

    def _running(self, hosts: tuple[str, ...]) -> list[Reader]:
        return [reader for reader in (*self.readers, *self.cursors.values()) if reader.host in hosts and reader.process]

    def settle(self, hosts: tuple[str, ...] = HOSTS) -> None:
        """Wait until the readers of these hosts have the last record."""
        last = self.source.last()
        for reader in self._running(hosts):
            self.until(f"{reader.name} has the last record", partial(reader.has, last))

    def settle_recorder(self) -> None:
        """Wait until the recorder has stored the last record."""
        last = self.source.last()
        self.until("the recorder has the last record", lambda: last in map(index_of, self.recorder.stored()))

    def _has_new_record(self, first: int) -> bool:
        self.source.send(1)
        return all(max(reader.returned().indexes) >= first for reader in self._running(HOSTS))

    def _has_paused_server(self) -> bool:
        """Tell whether a busy host has held a server so long that a whole ring could have passed unseen."""
        return any(b'"was_paused":true' in log.read_bytes() for log in self.lan.folder.glob("*log"))

    def breaches(self, promise: Promise) -> Iterator[tuple[str, Breach]]:
        """Let each reader reach the last record, and give its name with each rule that it breaks."""
        # A new copy with `--from latest` gets only later records.
        first = len(self.source.sent)
        self.until("each reader gets new records", lambda: self._has_new_record(first))
        # Without their end marks, the verdict of the recorded store would doubt the story's sessions in any case.
        if isinstance(self.source, LiveFeed):
            self.source.end_session()
            self.source.send(TICK_RECORDS)
        self.settle()
        self.settle_recorder()

        if promise is not Promise.SOME and self._has_paused_server():
            print("PAUSED: a server stood still at a change of rings, so a reader may count 1 too many", flush=True)
            promise = Promise.SOME

        oracles = {host: Oracle(self.source, promise, self._copied[host]) for host in HOSTS}
        for reader in self.readers:
            yield from ((reader.name, breach) for breach in oracles[reader.host].of_ring_reader(reader))

        for host, cursor in self.cursors.items():
            # Some warnings need a verdict of the store, for which the reader waits some seconds.
            self.until(f"{cursor.name} reports the messages that it lacks", partial(oracles[host].has_warned, cursor))
            cursor.stop(signal.SIGTERM)
            yield from ((cursor.name, breach) for breach in oracles[host].of_cursor(cursor))

        self.recorder.stop(signal.SIGTERM)
        yield from ((self.recorder.name, breach) for breach in oracles[self.recorder.host].of_recorder(self.recorder))
        self.uncounted_rings = {host: own.uncounted_rings for host, own in oracles.items() if own.uncounted_rings}
