"""The nightly job of two live captures: an incident hits one, and each repairs its store from the other every night.

The healthy host loses a packet each day too, so both hosts serve and fetch. It can run the last release.
"""

import ctypes
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from enum import Enum, auto
from pathlib import Path
from typing import Any, NamedTuple

from answer import Breach
from capture import STORE
from fast_capture import FastCapture, fast_settings
from feeds import FEEDS, Scenario
from host import Host
from incidents import CLOSE, INCIDENTS, JOB, RETAIN_HOURS, Cause
from job import PORT, SOURCE_FAILED, Store, serve
from sandbox import CLONE_NEWNET
from traffic import Packet
from trial import FAILURES, Faults
from venues import SECOND
from week import HOUR, MINUTE

RELEASE = "SLUICE_RELEASED_PROGRAM"
# The healthy host loses the first channel's packet of this minute, if the victim has it.
SMALL_LOSS = "09:20"
# Both captures idle during the jobs, where a shorter nap only costs CPU time.
NAP = "2ms"
# After these causes, the host has neither a capture, nor a server, nor a job.
SIGNALS = {Cause.STOP: signal.SIGTERM, Cause.KILL: signal.SIGKILL, Cause.DISK: signal.SIGKILL}
# One feed for each kind of numbering.
NUMBERINGS = (
    "moldudp64-night",  # daily, with a session id; a run has parts of two trading days
    "miax-mach",  # daily, with a counter of restarts
    "cboe-pitch",  # daily, with only an end mark
    "nyse-pillar",  # daily, with only a reset mark
    "lseg-gtp",  # daily, without any sign
    "b3-umdf-weekly",  # weekly, with a session id
    "cme-mdp3",  # weekly, without any sign
)


class Pair(NamedTuple):
    """The feed of both hosts, and the incident."""

    feed: str
    incident: str
    has_release: bool = False

    def __str__(self) -> str:
        return f"{self.feed}:{self.incident}{':release' if self.has_release else ''}"


DEFAULT_PAIRS = (
    Pair("lseg-gtp", "lines-27-hours"),
    Pair("cboe-pitch", "silence-16-hours"),
    Pair("nyse-pillar", "evening"),
    Pair("miax-mach", "27-hours"),
    Pair("cme-mdp3", "overnight"),
    Pair("moldudp64-night", "weekend"),
)
RELEASE_PAIRS = (
    Pair("lseg-gtp", "lines-27-hours", has_release=True),
    Pair("nyse-pillar", "evening", has_release=True),
    Pair("cboe-pitch", "day", has_release=True),
    Pair("moldudp64", "early", has_release=True),
    Pair("cme-mdp3", "overnight", has_release=True),
)


def default_pairs() -> list[Pair]:
    """Give the cases of the default run."""
    return [*DEFAULT_PAIRS, *(RELEASE_PAIRS if RELEASE in os.environ else ())]


def pairs() -> list[Pair]:
    """Give each incident for each kind of numbering."""
    cases = (Pair(feed, incident) for feed in NUMBERINGS for incident in INCIDENTS)
    return [*cases, *(RELEASE_PAIRS if RELEASE in os.environ else ())]


class Site:
    """One host with its capture and its server. A thread can be in only one network, so each step enters it."""

    # With this time of the day, the capture saves a daily report.
    DAY_BEGINS: str | None = None

    def __init__(self, name: str, address: str, store: Store, arriving: list[Packet]) -> None:
        self.name = name
        self.address = address
        self.url = f"http://{address}:{PORT}"
        self.store = store
        self.network = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        store.host.cleanup.callback(os.close, self.network)

        scenario = store.scenario
        settings = fast_settings(scenario.feed.venue.name, tuple(store.channels), scenario.hours())
        settings = replace(settings, nap=NAP, day_begins=self.DAY_BEGINS)
        if scenario.incidents[0].has_retention:
            settings = replace(settings, retains_all=False, retain_seconds=RETAIN_HOURS * HOUR // SECOND)
        self._arriving = arriving
        self._now_ns = scenario.sent[0].minute_ns - HOUR // 2
        self._capture = FastCapture(store.host, settings, arriving, self._now_ns)
        self._server = serve(store.host, STORE)

    def enter(self) -> None:
        """Move the thread into this host's network."""
        if ctypes.CDLL(None, use_errno=True).setns(self.network, CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot enter the network of a host")

    def is_up(self) -> bool:
        """Tell whether the host runs."""
        return self._server.returncode is None

    def play_until(self, end_ns: int) -> None:
        """Let the time pass, and note what the host receives."""
        self.enter()
        self._capture.play_until(end_ns)
        self.store.received += (packet for packet in self._arriving if self._now_ns <= packet.minute_ns < end_ns)
        self._now_ns = end_ns
        if not self._capture.settings.retains_all:
            self.store.kept_from_ns = end_ns - RETAIN_HOURS * HOUR

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """End the capture and the server."""
        self._capture.stop(how)
        self._server.kill()
        self._server.wait()

    def start(self) -> None:
        """Undo `stop`."""
        self.enter()
        self._capture.start()
        self._server = serve(self.store.host, STORE)

    def restart_with(self, **changes: Any) -> None:  # noqa: ANN401
        """Restart with other settings."""
        self.stop()
        self._capture.settings = replace(self._capture.settings, **changes)
        self.start()

    def replace_disk(self) -> None:
        """Delete the store."""
        shutil.rmtree(self.store.host.folder / STORE)
        self.store.received.clear()

    def add_channel(self) -> None:
        """Restart with the feed's last channel at the top of the configuration."""
        self.store.channels = (self.store.scenario.channels[-1], *self.store.channels)
        self.restart_with(channels=tuple(self.store.channels))


class Step(Enum):
    """What interrupts the flow of packets."""

    OUTAGE_BEGINS = auto()
    OUTAGE_ENDS = auto()
    JOBS = auto()


class Hosts:
    """Both hosts, with a cable between them."""

    def __init__(self, pair: Pair, cleanup: ExitStack, keep: Path | None) -> None:
        incident = INCIDENTS[pair.incident]
        is_channel_new = incident.cause is Cause.NEW_CHANNEL
        incidents = [INCIDENTS["none"], INCIDENTS["none"], incident] if is_channel_new else [incident, incident]
        scenario = Scenario(FEEDS[pair.feed], incident.days, incidents)
        self._incident = incident
        self._scenario = scenario

        def reaches_healthy(packet: Packet) -> bool:
            is_small_loss = packet.channel == 0 and packet.minute_ns == scenario.feed.at(packet.day, SMALL_LOSS)
            return scenario.reaches_a_host(packet) and not (is_small_loss and scenario.stays_with_victim(packet))

        def site(name: str, address: str, program: str, channels: list[int], arriving: Iterator[Packet]) -> Site:
            host = Host(f"{pair}-{name}".replace(":", "-"), cleanup, keep, os.environ[program])
            return Site(name, address, Store(host, STORE, scenario, channels, []), list(arriving))

        # The hosts list their channels in opposite orders, so their stream keys differ.
        to_victim = filter(scenario.reaches_victim, scenario.sent)
        to_healthy = filter(reaches_healthy, scenario.sent)
        program = RELEASE if pair.has_release else "SLUICE_PROGRAM"
        self._victim = site("victim", "10.9.9.1", "SLUICE_PROGRAM", [0, 1], to_victim)
        self._healthy = site("healthy", "10.9.9.2", program, [1, 0], to_healthy)
        self._source_of = {self._victim: self._healthy, self._healthy: self._victim}
        self._connect()

    def play(self) -> Iterator[tuple[str, Breach]]:
        """Play the days with their jobs. Then repair each day by its date, as an operator would."""
        sites = self._victim, self._healthy
        for ns, step in self._steps():
            with ThreadPoolExecutor() as threads:
                list(threads.map(Site.play_until, sites, (ns, ns)))

            if step is Step.OUTAGE_BEGINS:
                self._begin_outage()
            elif step is Step.OUTAGE_ENDS:
                self._end_outage()
            else:
                for site in filter(Site.is_up, sites):
                    yield from ((f"{site.name} at night", breach) for breach in self._job(site, ns))

        for site in sites:
            yield from ((f"{site.name} afterwards", breach) for breach in self._review(site))
        # Only a capture that still runs ends with 0 at the signal.
        for site in sites:
            site.stop()

    def _connect(self) -> None:
        victim_network = f"/proc/{os.getpid()}/fd/{self._victim.network}"
        _ip("link", "add", "other", "type", "veth", "peer", "name", "other", "netns", victim_network)
        for site in self._victim, self._healthy:
            site.enter()
            _ip("addr", "add", f"{site.address}/24", "dev", "other")
            _ip("link", "set", "other", "up")

    def _steps(self) -> list[tuple[int, Step]]:
        scenario = self._scenario
        outage = scenario.outage(scenario.channels[-1])
        jobs_ns = [scenario.feed.at(day + 1, JOB) for day in range(scenario.days[0], scenario.days[-1] + 1)]
        if self._incident.has_only_last_job:
            del jobs_ns[:-1]
        # The timer makes up for a missed job soon after the boot.
        if self._incident.cause in SIGNALS and any(ns in outage for ns in jobs_ns):
            jobs_ns.append(outage.stop + 2 * MINUTE)

        steps = dict.fromkeys(jobs_ns, Step.JOBS)
        if outage:
            steps |= {outage.start: Step.OUTAGE_BEGINS, outage.stop: Step.OUTAGE_ENDS}
        return sorted(steps.items())

    def _begin_outage(self) -> None:
        cause = self._incident.cause
        if cause in SIGNALS:
            self._victim.stop(SIGNALS[cause])
        if cause is Cause.DISK:
            self._victim.replace_disk()
        if cause is Cause.NEW_CHANNEL:
            self._healthy.add_channel()

    def _end_outage(self) -> None:
        if self._incident.cause in SIGNALS:
            self._victim.start()
        if self._incident.cause is Cause.NEW_CHANNEL:
            self._victim.add_channel()

    def _job(self, site: Site, now_ns: int) -> Iterator[Breach]:
        source = self._source_of[site]
        day = max(day for day in self._scenario.days if self._scenario.feed.at(day, CLOSE) < now_ns)
        site.enter()
        outcome = site.store.repair(source.url)

        if source.is_up():
            yield from site.store.check_day(day, outcome)
            yield from site.store.check_earlier_days(day, outcome)
        elif outcome.code != SOURCE_FAILED:
            yield "the job does not report that its source is down", str(outcome)

    def _review(self, site: Site) -> Iterator[Breach]:
        scenario = self._scenario
        store = site.store
        url = self._source_of[site].url
        site.enter()

        is_complete = all(scenario.must_pass(0, day) for day in scenario.days[1:])
        if is_complete:
            yield from store.check_complete_week(url)

        for day in scenario.days[:-1]:
            yield from store.check_day(day, store.repair(url, day))
            yield from store.check_channels(day)
        yield from store.check_channels(scenario.days[-1])

        oldest = next(label for packet in scenario.sent for label in packet.labels)
        if self._incident.has_retention and store.messages[oldest]:
            yield "a message outlasts its retention", f"message {oldest}"


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True)


def play_pair(keep: Path | None, pair: Pair) -> Faults:
    """Play an incident in new namespaces, and give what breaks a rule."""
    faults: Faults = {}
    with ExitStack() as cleanup:
        try:
            for where, (what, example) in Hosts(pair, cleanup, keep).play():
                faults.setdefault(what, {}).setdefault(where, example)
        except FAILURES as error:
            faults["the program fails"] = {"hosts": str(error)}
    return faults
