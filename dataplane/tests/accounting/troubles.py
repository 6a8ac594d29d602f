"""Three live days with retention, retransmissions, a late side or several feeds. selections.py then asks the store.

A case names a protocol, a mix of troubles and a seed. The seed chooses the times of the troubles, and the selections.
"""

import socket
import struct
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from enum import Flag, auto
from functools import partial
from itertools import product
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import notes
from capture import HOLD_SECONDS, REQUEST_PORT, STORE
from exchange import FIRST_CHANNELS, group
from fast_capture import FastCapture, fast_settings
from feeds import FEEDS
from host import Host
from repairs import SMALL_MEMORY
from same_answers import MOLD_SESSION_BYTES
from sandbox import wait
from schedules import HALF_DAY, MONDAY, TUESDAY, WEDNESDAY
from selections import History, Selections
from traffic import Packet, capture_file, traffic
from trial import FAILURES, Faults
from venues import SECOND, VENUES
from week import DAY, HOUR, MINUTE

MOLD = "moldudp64"
DAYS = MONDAY, TUESDAY, WEDNESDAY
# The trading hours cover all data, because a loss in closed time needs no report.
OPEN, CLOSE = "03:00", "20:00"
# Each trouble has four hours of its own, which begin at one of these times.
TURNS = "04:00", "08:00", "12:00", "16:00"
# The capture gives a request up after this time: docs/reference/feeds.md.
REQUEST_SECONDS_MAX = 45
SELECTIONS = 24
SEEDS = range(4)


class Trouble(Flag):
    """What can happen to the capture."""

    NONE = 0
    # One channel lacks packets on both sides.
    GAP = auto()
    STOP = auto()
    # The capture begins in the first session, and ends in the last one.
    SHORT = auto()
    RETENTION = auto()
    LATE_SIDE = auto()
    REPAIR = auto()
    # A request server fills three outages: within `hold`, after it, and after a stop.
    RECOVER = auto()
    # Each channel is a feed. With MoldUDP64, their sessions have equal names.
    FEEDS = auto()
    # The last feed is new on Tuesday.
    NEW_FEED = auto()


MIXES = {
    "whole": Trouble.NONE,
    "outages": Trouble.GAP | Trouble.STOP | Trouble.SHORT,
    "retention": Trouble.RETENTION,
    "late": Trouble.LATE_SIDE | Trouble.REPAIR,
    "recover": Trouble.RECOVER,
    "feeds": Trouble.FEEDS | Trouble.GAP,
    "new-feed": Trouble.FEEDS | Trouble.NEW_FEED | Trouble.GAP,
    "all": ~(Trouble.NEW_FEED | Trouble.SHORT),
}


class Case(NamedTuple):
    """One store."""

    protocol: str
    mix: str
    seed: int

    def __str__(self) -> str:
        return ":".join(map(str, self))


DEFAULT_CASES = (
    Case("opra", "whole", 0),
    Case("cboe-pitch", "outages", 0),
    Case("iex-tp", "retention", 0),
    Case("cme-mdp3", "retention", 0),
    Case("nyse-pillar", "late", 0),
    Case(MOLD, "recover", 0),
    Case("cme-mdp3", "feeds", 0),
    Case(MOLD, "new-feed", 0),
    Case(MOLD, "all", 0),
)


def all_cases() -> list[Case]:
    """Give each mix for each protocol. Only MoldUDP64 has a request server."""
    cases = (Case(*own) for own in product(VENUES, MIXES, SEEDS))
    return [case for case in cases if case.protocol == MOLD or case.mix != "recover"]


class Site:
    """A capture, and the steps that its operator and the exchange take."""

    def __init__(self, host: Host, case: Case) -> None:
        self._host = host
        self._troubles = troubles = MIXES[case.mix] & ~(Trouble.NONE if case.protocol == MOLD else Trouble.RECOVER)
        self._random = Random(str(case))
        self.feed = feed = replace(FEEDS[case.protocol], open=OPEN, close=CLOSE)
        self._settings = replace(
            fast_settings(case.protocol, FIRST_CHANNELS, feed.hours()),
            has_feed_per_channel=bool(troubles & (Trouble.FEEDS | Trouble.RECOVER)),
            recovers=Trouble.RECOVER in troubles,
        )

        self._sent = traffic(feed, DAYS, [0] * len(FIRST_CHANNELS), HOUR)
        if Trouble.FEEDS in troubles and case.protocol == MOLD:
            self._sent = [
                replace(own, payload=b"%010d" % own.day + own.payload[MOLD_SESSION_BYTES:]) for own in self._sent
            ]
        if Trouble.NEW_FEED in troubles:
            self._sent = [own for own in self._sent if (own.channel, own.day) != (FIRST_CHANNELS[-1], MONDAY)]

        # The packets that do not arrive in their own minute, the copies that arrive later, and what the store lacks.
        self._missed: set[Packet] = set()
        self._copies: list[Packet] = []
        self._lost: set[Packet] = set()
        self._gap_times: dict[Packet, range] = {}
        self._times = range(self._sent[0].minute_ns - HOUR, feed.at(DAYS[-1], "23:00"))
        self._moments_ns = [self._sent[0].minute_ns, self._sent[-1].minute_ns]
        self._steps: list[tuple[int, Callable[[], object]]] = []
        self._repairs: list[range] = []
        self._turns_ns = [feed.at(day, clock) for day in DAYS for clock in TURNS]
        self._servers = {channel: self._request_server(channel) for channel in FIRST_CHANNELS}

    def _request_server(self, channel: int) -> socket.socket:
        server = self._host.cleanup.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        server.bind(("127.0.0.1", REQUEST_PORT + channel))
        server.settimeout(REQUEST_SECONDS_MAX)
        return server

    def play(self) -> History:
        """Plan the troubles, and capture all days."""
        plans = {
            Trouble.SHORT: self._plan_short_capture,
            Trouble.RETENTION: self._plan_retention,
            Trouble.GAP: self._plan_gaps,
            Trouble.STOP: lambda: self._lost.update(self._plan_stop()),
            Trouble.LATE_SIDE: self._plan_late_side,
            Trouble.REPAIR: self._plan_repair,
            Trouble.RECOVER: self._plan_answers,
            Trouble.NEW_FEED: self._plan_new_feed,
        }
        for trouble, plan in plans.items():
            if trouble in self._troubles:
                plan()

        arriving = [packet for packet in self._sent if packet not in self._missed] + self._copies
        arriving.sort(key=lambda packet: packet.minute_ns)
        self._capture = FastCapture(self._host, self._settings, arriving, self._times.start)
        for ns, step in sorted(self._steps, key=lambda timed: timed[0]):
            self._capture.send_until(ns)
            step()
        self._capture.play_until(self._times.stop)
        self._capture.stop()

        self._host.clock.set(self.feed.at(HALF_DAY, "23:00"))
        for times in self._repairs:
            self._repair(times)
        return History(self._sent, set(self._sent) - self._lost, self._gap_times, self._moments_ns)

    def _outage(self, channels: Sequence[int] = ()) -> tuple[range, list[Packet]]:
        """Choose one or two hours that no other trouble has. These channels, or one of all, miss their packets."""
        random = self._random
        begin_ns = self._turns_ns.pop(random.randrange(len(self._turns_ns))) + random.randrange(2) * HOUR
        times = range(begin_ns, begin_ns + random.randint(1, 2) * HOUR)
        self._moments_ns += times.start, times.stop

        inside = [packet for packet in self._sent if packet.minute_ns in times]
        channels = channels or [random.choice(inside).channel]
        missed = [packet for packet in inside if packet.channel in channels]
        self._missed.update(missed)
        return times, missed

    def _comes_late(self, missed: Sequence[Packet]) -> Packet:
        """Note the time of one channel's gap, and give the packet that follows it."""
        own = [packet for packet in self._sent if packet.channel == missed[0].channel]
        before, after = own[own.index(missed[0]) - 1], own[own.index(missed[-1]) + 1]
        self._gap_times |= dict.fromkeys(missed, range(before.minute_ns, after.minute_ns + 2 * MINUTE))
        return after

    def _plan_gaps(self) -> None:
        for _ in range(2):
            self._lost.update(self._outage()[1])

    def _plan_short_capture(self) -> None:
        self._times = range(self._turns_ns.pop(0) + 2 * HOUR, self._turns_ns.pop() + HOUR)
        self._moments_ns += self._times.start, self._times.stop
        self._sent = [packet for packet in self._sent if packet.minute_ns < self.feed.at(DAYS[-1], CLOSE)]
        outside = [packet for packet in self._sent if packet.minute_ns not in self._times]
        self._missed.update(outside)
        self._lost.update(outside)

    def _plan_stop(self) -> list[Packet]:
        times, missed = self._outage(FIRST_CHANNELS)
        self._steps += (times.start, partial(self._stop, times.start)), (times.stop, lambda: self._capture.start())
        return missed

    def _stop(self, now_ns: int) -> None:
        self._capture.play_until(now_ns)
        self._capture.stop()

    def _restart(self, now_ns: int, **changes: Any) -> None:  # noqa: ANN401
        self._stop(now_ns)
        self._capture.settings = replace(self._capture.settings, **changes)
        self._capture.start()

    def _plan_retention(self) -> None:
        """Let retention delete all before a time of Monday or of Tuesday's morning. The other troubles come later."""
        turn = self._random.randrange(4 if self._troubles & ~Trouble.RETENTION else 7)
        end_ns = self._turns_ns[turn] + 2 * HOUR
        del self._turns_ns[: turn + 1]
        self._moments_ns += [end_ns] * 2
        self._lost.update(packet for packet in self._sent if packet.minute_ns < end_ns)
        old: list[Path] = []

        def seal() -> None:
            self._stop(end_ns)
            old.extend((self._host.folder / STORE).glob("*.tri"))
            self._capture.start()

        def has_expired() -> bool:
            # The jumps shorten the pauses between two deletions.
            self._capture.let_pass(5)
            return not any(segment.exists() for segment in old)

        def expire() -> None:
            for segment in old:
                self._host.clock.date_file(segment, self._times.start - 60 * DAY)
            self._restart(self._times.stop - HOUR, retains_all=False, retain_seconds=30 * DAY // SECOND)
            wait("retention has deleted the old segments", has_expired, 0.002)

        self._steps += (end_ns, seal), (self._times.stop - HOUR, expire)

    def _plan_late_side(self) -> None:
        """Side A loses some packets. B brings them a minute after A has shown the gap."""
        _, missed = self._outage()
        after = self._comes_late(missed)
        self._missed.add(after)
        self._copies.append(replace(after, sides="A"))
        self._copies += (replace(own, minute_ns=after.minute_ns + MINUTE, sides="B") for own in (*missed, after))

    def _plan_repair(self) -> None:
        times, missed = self._outage()
        self._comes_late(missed)
        self._repairs.append(times)

    def _repair(self, times: range) -> None:
        """Bring the packets of a gap from a file that has only that channel's day."""
        first = next(packet for packet in self._gap_times if packet.minute_ns in times)
        day = [packet for packet in self._sent if (packet.channel, packet.day) == (first.channel, first.day)]
        (self._host.folder / "other.pcap").write_bytes(capture_file(day))
        pair = f"--pair={group(first.channel, 'A')},{group(first.channel, 'B')}"
        protocol = "--protocol", self.feed.venue.name
        self._host.run("feed", "arbitrate", "other.pcap", *protocol, pair, *SMALL_MEMORY, "--out", "other")
        self._host.run("store", "repair", STORE, "./other", f"--time={times.start}..{times.stop}", codes=(0, 1, 3))

    def _plan_answers(self) -> None:
        for missed, delay_seconds in (
            (self._outage()[1], 0),
            (self._outage()[1], 2 * HOLD_SECONDS),
            (self._plan_stop(), 0),
        ):
            for channel in sorted({packet.channel for packet in missed}):
                own = [packet for packet in missed if packet.channel == channel]
                self._steps.append((self._comes_late(own).minute_ns + 1, partial(self._answer, own, delay_seconds)))

    def _answer(self, missed: Sequence[Packet], delay_seconds: int) -> None:
        """Answer the request for these packets, and no earlier one (MoldUDP64 1.00, "Request Packet")."""
        server = self._servers[missed[0].channel]
        labels = [label for packet in missed for label in packet.labels]
        wanted = missed[0].payload[:MOLD_SESSION_BYTES] + struct.pack(">QH", missed[0].numbers.start, len(labels))
        request, client = server.recvfrom(len(wanted))
        while request != wanted:
            request, client = server.recvfrom(len(wanted))

        self._capture.let_pass(delay_seconds)
        server.sendto(wanted + b"".join(packet.payload[len(wanted) :] for packet in missed), client)
        self._capture.let_pass(0)

    def _plan_new_feed(self) -> None:
        self._settings = replace(self._settings, channels=FIRST_CHANNELS[:-1])
        night_ns = self.feed.at(TUESDAY, "01:00")
        self._moments_ns.append(night_ns)
        self._steps.append((night_ns, partial(self._restart, night_ns, channels=FIRST_CHANNELS)))


def play_selections(keep: Path | None, case: Case) -> Faults:
    """Play one case in new namespaces, and give what breaks a rule."""
    faults: Faults = {}
    with ExitStack() as cleanup:
        host = Host(str(case), cleanup, keep)
        try:
            site = Site(host, case)
            history = site.play()
            with notes.served(host, STORE):
                selections = Selections(host, STORE, site.feed, history, Random(f"selections {case}"))
                for reader, (what, example) in selections.breaches(SELECTIONS):
                    faults.setdefault(what, {}).setdefault(reader, example)
        except FAILURES as error:
            faults["the program fails"] = {"host": str(error)}
    return faults
