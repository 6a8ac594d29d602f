"""Two hosts capture the same feed, and each has other losses. Each then repairs its store from the other one.

After one command on each host, both stores are complete and have equal messages. Both captures keep running.
"""

import ctypes
import json
import os
import re
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from answer import Breach
from capture import STORE
from day_questions import labels_of
from fast_capture import FastCapture, fast_settings
from host import Host
from judgement import COMPLETE, STATES
from readers import CODES
from sandbox import CLONE_NEWNET, get, wait
from schedules import MONDAY, SCHEDULES, TUESDAY, Schedule
from traffic import Packet, traffic
from trial import FAILURES, Faults
from venue_plays import NIGHT
from week import HOUR

PORT = 8463
ADDRESSES = ("10.9.9.1", "10.9.9.2")
TOKEN = "a-token-for-the-accounting-test-0123456789"
CHANNELS = (0, 1, 2, 3)
# The last channel has no data in the two hours before its close. Only heartbeats prove that time.
QUIET_NS = (0, 0, 0, 2 * HOUR)
FETCHED = re.compile(r"fetched ([\d,]+) messages?")
NOTHING_FETCHED = "nothing was fetched"


class Pair(NamedTuple):
    """The feed of both hosts. The second host can run the last release."""

    venue: str
    has_release: bool = False

    def __str__(self) -> str:
        return f"{self.venue}{'-and-release' if self.has_release else ''}"


def pairs() -> list[Pair]:
    """Give a feed with session ids and end marks, and one with neither."""
    releases = (False, True) if "SLUICE_RELEASED_PROGRAM" in os.environ else (False,)
    return [Pair(venue, has_release) for has_release in releases for venue in ("nasdaq", "nyse")]


class Losses(NamedTuple):
    """What one host misses on Tuesday."""

    # Each has a channel, and two clock times.
    outages: tuple[tuple[int, str, str], ...]
    # The capture does not run between these clock times.
    pause: tuple[str, str] | None = None


# No two losses of different hosts overlap, so each message has reached one host.
LOSSES = (
    Losses(((0, "10:00", "10:30"), (0, "11:00", "12:00"), (1, "00:00", "09:00"), (3, "16:30", NIGHT))),
    Losses(((0, "15:00", "15:30"), (2, "00:00", "07:00"), (1, "18:00", NIGHT)), pause=("13:00", "14:00")),
)


class Site:
    """One host with its capture and its server. The thread can be in only one network, so each step enters it."""

    def __init__(self, host: Host, schedule: Schedule, sent: list[Packet], losses: Losses) -> None:
        self.host = host
        self.network = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        host.cleanup.callback(os.close, self.network)
        self._date = schedule.date(TUESDAY)

        def is_lost(packet: Packet) -> bool:
            own = (clocks for channel, *clocks in losses.outages if channel == packet.channel)
            return any(schedule.at(TUESDAY, a) <= packet.minute_ns < schedule.at(TUESDAY, b) for a, b in own)

        settings = fast_settings(schedule.venue.name, CHANNELS, schedule.hours())
        arrived = (packet for packet in sent if not is_lost(packet))
        self.capture = FastCapture(host, settings, arrived, sent[0].minute_ns - HOUR // 2)
        if losses.pause:
            self.capture.play_until(schedule.at(TUESDAY, losses.pause[0]))
            self.capture.stop()
            self.capture.play_until(schedule.at(TUESDAY, losses.pause[1]))
            self.capture.start()
        self.capture.play_until(schedule.at(TUESDAY, NIGHT))

    def enter(self) -> None:
        """Move the thread into this host's network."""
        if ctypes.CDLL(None, use_errno=True).setns(self.network, CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot enter the network of a host")

    def serve(self, address: str) -> None:
        """Serve the store on the cable to the other host."""
        self.enter()
        _ip("addr", "add", f"{address}/24", "dev", "other")
        _ip("link", "set", "other", "up")
        (self.host.folder / "token").touch(0o600)
        (self.host.folder / "token").write_text(f"{TOKEN}\n")
        flags = "--listen", f"0.0.0.0:{PORT}", "--tokens", "token", "--insecure"
        server = self.host.start("store", "serve", STORE, *flags)
        wait("the server listens", lambda: get(PORT, "/streams")[0] or server.poll() is not None)
        if server.poll() is not None:
            raise self.host.ended(server)

    def repair(self, address: str) -> tuple[int, str]:
        """Run the nightly command, and give its exit code and all that it prints."""
        self.enter()
        flags = "--token-file", "token", "--day", self._date, "--check"
        done = self.host.run("store", "repair", STORE, f"http://{address}:{PORT}", *flags, codes=tuple(STATES))
        return done.returncode, (done.stdout + done.stderr).decode()

    def check(self) -> tuple[int, str]:
        """Give the exit code and the text of the verdict."""
        done = self.host.run(STORE, "--check", "--day", self._date, codes=tuple(STATES))
        return done.returncode, done.stdout.decode()

    def records(self) -> bytes:
        """Give all records. The last release has no `--day`."""
        return self.host.run("store", "query", STORE, "--format", "jsonl", codes=CODES).stdout


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True)


def _messages(records: bytes) -> Counter[tuple[int, str]]:
    """Count the numbers and the bodies. Times and stream keys differ between hosts."""
    messages = (record for record in map(json.loads, records.splitlines()) if record.get("kind") == "message")
    return Counter((message["sequence"], message["body"]) for message in messages)


def _repair(site: Site, address: str, sent: list[Packet], *, is_from_release: bool) -> Iterator[Breach]:
    before = _messages(site.records())
    if site.check()[0] == COMPLETE:
        yield "exit code 0, but a message is missing", "before the repair"
    code, text = site.repair(address)
    records = site.records()
    due = Counter(label for packet in sent for label in packet.labels)
    if (got := labels_of(records)) != due:
        yield "the store lacks a message, or has it twice", f"-{(due - got).total()} +{(got - due).total()}: {text}"
    added = (_messages(records) - before).total()
    if not (fetched := FETCHED.search(text)) or int(fetched[1].replace(",", "")) < added:
        yield "the repair does not count its messages", f"it has added {added}: {text}"
    if (later := site.check())[0] != code:
        yield "the repair and the store have different verdicts", f"{code}: {text}; then {later}"
    if is_from_release:
        # Without the other host's marks, the lost evening can stay without a proof.
        if not any("mark" in line and "could not" in line for line in text.splitlines()):
            yield "the repair does not name the marks that it lacks", text
    elif code != COMPLETE:
        yield "a repaired day does not give 0", f"{code}: {text}"
    elif (again := site.repair(address))[0] != COMPLETE or NOTHING_FETCHED not in again[1]:
        yield "a repeated repair fetches something", str(again)


def _play(pair: Pair, cleanup: ExitStack, keep: Path | None) -> Iterator[tuple[str, Breach]]:
    schedule = SCHEDULES[pair.venue]
    sent = traffic(schedule, (MONDAY, TUESDAY), QUIET_NS)
    programs = "SLUICE_PROGRAM", "SLUICE_RELEASED_PROGRAM" if pair.has_release else "SLUICE_PROGRAM"
    sites = []
    for index, (program, losses) in enumerate(zip(programs, LOSSES, strict=True)):
        host = Host(os.environ[program], cleanup, keep / f"{pair}-{index}" if keep else None)
        sites.append(Site(host, schedule, sent, losses))
    first, second = sites
    first_network = f"/proc/{os.getpid()}/fd/{first.network}"
    _ip("link", "add", "other", "type", "veth", "peer", "name", "other", "netns", first_network)
    for site, address in zip(sites, ADDRESSES, strict=True):
        site.serve(address)

    yield from (
        ("first host", breach) for breach in _repair(first, ADDRESSES[1], sent, is_from_release=pair.has_release)
    )
    if not pair.has_release:
        yield from (("second host", breach) for breach in _repair(second, ADDRESSES[0], sent, is_from_release=False))
        ours = _messages(first.records())
        theirs = _messages(second.records())
        if ours != theirs:
            yield (
                "both hosts",
                ("the stores differ", f"only first: {ours - theirs}; only second: {theirs - ours}"[:600]),
            )
    # Only a capture that still runs ends with 0 at the signal.
    for site in sites:
        site.capture.stop()


def play_pair(keep: Path | None, pair: Pair) -> Faults:
    """Play two days on both hosts in new namespaces, and give what breaks a rule."""
    faults: Faults = {}
    with ExitStack() as cleanup:
        try:
            for host, (what, example) in _play(pair, cleanup, keep):
                faults.setdefault(what, {}).setdefault(host, example)
        except FAILURES as error:
            faults["the program fails"] = {"hosts": str(error)}
    return faults
