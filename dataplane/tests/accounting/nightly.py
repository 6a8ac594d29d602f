"""The nightly job from files: each incident for one feed, repaired from a URL, a store and a capture.

To save time, incidents share a store, in which each has its own channel. Only the last night has a job.
"""

import shutil
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from answer import Breach
from capture import section
from exchange import group
from feeds import FEEDS, Scenario
from host import Host
from incidents import INCIDENTS, JOB, RETAIN_HOURS, Cause, Incident
from job import PORT, Store, serve
from repairs import SMALL_MEMORY
from schedules import FRIDAY, MONDAY, TUESDAY, WEDNESDAY, Schedule
from traffic import Packet, capture_file
from trial import FAILURES, Faults
from week import HOUR

DAYS = (FRIDAY, MONDAY, TUESDAY, WEDNESDAY)
NOW = (WEDNESDAY + 1, JOB)
URL = f"http://127.0.0.1:{PORT}"
# The exit code of an import with unplaced packets.
UNPLACED = 3
# The store in which each day must pass, and the one with failovers, joined days and losses on both hosts.
WHOLE, DOUBTFUL = "whole", "doubtful"
TWIN, TWIN_FILE = "twin", "twin.toml"


def describe_twin(host: Host, protocol: str) -> str:
    """Save a built-in description under another name, and give its text."""
    text = host.run("feed", "protocols", protocol).stdout.decode().replace(f'"{protocol}"', f'"{TWIN}"')
    (host.folder / TWIN_FILE).write_text(text)
    return text


def _incidents_by_store() -> dict[str, list[Incident]]:
    stores = defaultdict(list)
    for incident in INCIDENTS.values():
        if incident.cause is Cause.DISK or incident.has_retention:
            # These hit all channels of a store.
            stores[incident.name].append(incident)
        elif incident.cause is Cause.UPSTREAM or incident.restart:
            stores[DOUBTFUL].append(incident)
        else:
            stores[WHOLE].append(incident)
    return stores


def _import(store: Store, packets: Sequence[Packet]) -> None:
    file = f"{store.path}.pcap"
    (store.host.folder / file).write_bytes(capture_file(packets))

    # A capture host knows the groups of each channel from its configuration.
    pairs = (f"--pair={group(channel, 'A')},{group(channel, 'B')}" for channel in store.channels)
    is_twin = (store.host.folder / TWIN_FILE).exists()
    flags = "--protocol", TWIN_FILE if is_twin else store.scenario.feed.venue.name, *pairs, *SMALL_MEMORY
    store.host.run("feed", "arbitrate", file, *flags, "--out", store.path, codes=(0, UNPLACED))


def _import_and_prune(store: Store) -> None:
    """Import the old packets into segments of their own, and let retention delete these."""
    store.kept_from_ns = store.scenario.feed.at(*NOW) - RETAIN_HOURS * HOUR
    _import(store, [packet for packet in store.received if packet.minute_ns < store.kept_from_ns])
    old_segments = list((store.host.folder / store.path).glob("*.tri"))
    _import(store, [packet for packet in store.received if packet.minute_ns >= store.kept_from_ns])

    for segment in old_segments:
        store.host.clock.date_file(segment, store.kept_from_ns - HOUR)
    store.host.run("store", "prune", store.path, "--max-age", f"{RETAIN_HOURS}h")
    assert not any(segment.exists() for segment in old_segments), "retention has kept an old segment"


def _copy(store: Store, suffix: str) -> Store:
    copy = replace(store, path=f"{store.path}-{suffix}")
    shutil.copytree(store.host.folder / store.path, store.host.folder / copy.path)
    return copy


@contextmanager
def _sources(store: Store) -> Iterator[dict[str, str]]:
    """Offer a host's messages as each kind of source."""
    server = serve(store.host, store.path)
    yield {"url": URL, "store": store.path, "capture": f"{store.path}.pcap"}
    server.kill()
    server.wait()


def _repair_victim(store: Store, source: str, name: str) -> Iterator[Breach]:
    outcome = store.repair(source)
    yield from store.check_day(WEDNESDAY, outcome)
    yield from store.check_earlier_days(WEDNESDAY, outcome)
    if "other channels" not in outcome.text:
        yield "the source's other channel is not named", str(outcome)

    if name == DOUBTFUL:
        yield from store.check_channels(TUESDAY)
        yield from store.check_channels(WEDNESDAY)
    elif source == URL:
        yield from store.check_complete_week(URL)


def _play(host: Host, feed: Schedule, name: str, incidents: Sequence[Incident]) -> Iterator[tuple[str, Breach]]:
    # Only the healthy host captures the last channel.
    scenario = Scenario(feed, DAYS, [*incidents, INCIDENTS["none"]])
    channels = scenario.channels[:-1]
    arrived = list(filter(scenario.reaches_a_host, scenario.sent))
    kept = [packet for packet in arrived if packet.channel in channels and scenario.stays_with_victim(packet)]

    (host.folder / "hours.toml").write_text(section("[feed.hours]", **scenario.hours()._asdict()))
    hours_flags = "--hours", "hours.toml"
    healthy = Store(host, f"./{name}-healthy", scenario, scenario.channels, arrived, hours_flags)
    victim = Store(host, f"./{name}-victim", scenario, channels, kept, hours_flags)
    _import(healthy, arrived)
    if incidents[0].has_retention:
        _import_and_prune(victim)
    else:
        _import(victim, kept)

    with _sources(healthy) as sources:
        for kind, source in sources.items():
            store = _copy(victim, kind)
            yield from ((store.path, breach) for breach in _repair_victim(store, source, name))

    # A run that joins two days must not harm the healthy host.
    if name == DOUBTFUL:
        with _sources(victim) as sources:
            for kind, source in sources.items():
                store = _copy(healthy, kind)
                yield from ((store.path, breach) for breach in store.check_day(WEDNESDAY, store.repair(source)))


def play_nightly(keep: Path | None, feed_name: str, *, as_twin: bool = False) -> Faults:
    """Play four days in new namespaces, and give what breaks a rule. Only the imports get the description of a twin."""
    if feed_name not in FEEDS:
        return {"the test has no sender for this protocol": {"venues.py": feed_name}}

    feed = FEEDS[feed_name]
    faults: Faults = {}
    with ExitStack() as cleanup:
        try:
            host = Host(f"nightly-{feed_name}", cleanup, keep)
            host.clock.set(feed.at(*NOW))
            if as_twin:
                describe_twin(host, feed.venue.name)
            for name, incidents in _incidents_by_store().items():
                for path, (what, example) in _play(host, feed, name, incidents):
                    faults.setdefault(what, {}).setdefault(Path(path).name, example)
        except FAILURES as error:
            faults["the program fails"] = {"host": str(error)}
    return faults
