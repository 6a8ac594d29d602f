"""A strategy reads three days of one protocol. Then a repair adds a morning, a noon, an evening or a day behind it."""

import json
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import NamedTuple

from answer import Breach
from deliveries import LABEL
from exchange import group
from feeds import FEEDS
from host import Host
from judgement import repair
from readers import CODES
from repairs import SMALL_MEMORY
from sandbox import Sandbox
from schedules import MONDAY, TUESDAY, WEDNESDAY, Schedule
from traffic import STEP_NS, Packet, Sender, capture_file
from trial import FAILURES, Faults

# The exit code of an incomplete answer.
INCOMPLETE = 3
# The repair of this loss is killed before it has renamed its segment.
UNSEALED = "unsealed-morning"


class Reading(NamedTuple):
    """What one run of `ring tail` has given."""

    code: int
    labels: list[int]
    has_gap: bool
    warnings: str


class Backtest:
    """The whole capture of one channel, and the stores that lack a part of it."""

    def __init__(self, sandbox: Sandbox, feed: Schedule) -> None:
        self._sandbox = sandbox
        self._feed = feed

        sender = Sender(feed, 0, STEP_NS, count())
        for day in MONDAY, TUESDAY, WEDNESDAY:
            sender.send_day(day, 0)
        self._sent = sender.packets
        self._import("whole", self._sent)

    def losses(self) -> dict[str, Callable[[Packet], bool]]:
        """Give each loss with the test for its packets."""
        ten, noon = self._feed.at(TUESDAY, "10:30"), self._feed.at(TUESDAY, "12:00")
        return {
            "first-morning": lambda packet: packet.minute_ns < self._feed.at(MONDAY, "12:00"),
            "morning": lambda packet: packet.day == TUESDAY and packet.minute_ns < noon,
            UNSEALED: lambda packet: packet.day == TUESDAY and packet.minute_ns < noon,
            "noon": lambda packet: ten < packet.minute_ns < noon,
            "evening": lambda packet: packet.day == TUESDAY and packet.minute_ns > noon,
            "day": lambda packet: packet.day == TUESDAY,
        }

    def play(self, store: str, is_lost: Callable[[Packet], bool]) -> Iterator[Breach]:
        """Read to the end with a cursor, repair, and then ask that cursor and a new reader."""
        self._import(store, [packet for packet in self._sent if not is_lost(packet)])
        cursor = "--cursor", f"{store}.cursor"
        before = self._read(store, *cursor)
        repair(self._sandbox, store, "./whole")
        if store == UNSEALED:
            newest = max((self._sandbox.folder / store).glob("*.tri"))
            newest.rename(f"{newest}.partial")

        sent = [label for packet in self._sent for label in packet.labels]
        fresh = self._read(store)
        if fresh.labels != sent:
            yield "a new reader does not get each message in its place", str(fresh)

        after = self._read(store, *cursor)
        got = Counter(before.labels + after.labels)
        if max(got.values()) > 1:
            yield "a cursor gets a message twice", str(after)
        if after.labels and "after newer ones" not in after.warnings:
            yield "a cursor gets old messages without a warning", str(after)

        has_warned = after.code == INCOMPLETE and "has missed" in after.warnings
        if len(got) < len(sent) and not (has_warned or before.has_gap):
            yield "a cursor misses repaired messages silently", str(after)
        if len(got) == len(sent) and has_warned:
            yield "a cursor warns of messages that it has got", str(after)

    def _import(self, store: str, packets: list[Packet]) -> None:
        (self._sandbox.folder / f"{store}.pcap").write_bytes(capture_file(packets))
        flags = "--protocol", self._feed.venue.name, f"--pair={group(0, 'A')},{group(0, 'B')}", *SMALL_MEMORY
        self._sandbox.run("feed", "arbitrate", f"{store}.pcap", *flags, "--out", store, codes=CODES)

    def _read(self, store: str, *flags: str) -> Reading:
        words = "ring", "tail", "no-ring", "--store", store, "--from", "oldest", "--json"
        done = self._sandbox.run(*words, *flags, codes=CODES)

        lines = done.stdout.decode()
        labels = [int(bytes.fromhex(digits)) for digits in LABEL.findall(lines)]
        has_gap = any(json.loads(line).get("kind") == "gap" for line in lines.splitlines())
        return Reading(done.returncode, labels, has_gap, done.stderr.decode())


def play_backtests(keep: Path | None, protocol: str) -> Faults:
    """Give what breaks a rule."""
    faults: Faults = {}
    with ExitStack() as cleanup:
        sandbox = Host(f"backtests-{protocol}", cleanup, keep)
        try:
            backtest = Backtest(sandbox, FEEDS[protocol])
            for name, is_lost in backtest.losses().items():
                for what, example in backtest.play(name, is_lost):
                    faults.setdefault(what, {})[name] = example
        except FAILURES as error:
            faults["the program fails"] = {"host": str(error)}
    return faults
