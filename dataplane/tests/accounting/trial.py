"""One seed: chooses the events, plays the day and the week, asks the readers, and shrinks a failure."""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from http.client import HTTPException
from itertools import chain
from pathlib import Path
from random import Random
from typing import NamedTuple

import planted
import races
from answer import Answer, Breach, Check
from capture import STORE, Settings
from day import Day
from events import LIVE
from exchange import SIDES, Cause, Exchange
from host import Host
from imports import IMPORTS, SIDE_NS
from judgement import Judgement
from outages import OUTAGES
from questions import Questions
from readers import Readers
from repairs import REPAIRS
from rule import Account
from sandbox import ProgramError
from venues import END, SECOND, VENUES, Venue
from week import Week
from wire import PROTOCOLS

ACTIONS = LIVE | REPAIRS | IMPORTS
# The name of a live day on which nothing happens.
QUIET = "quiet_day"
NAMES = (QUIET, *ACTIONS, *OUTAGES)
# These events share a day, because the readers take most of a day's time.
NETWORK = ("interface_down", "foreign_sender", "wrong_checksum", "lost_interface")
SESSIONS = ("next_day", "lost_close")
ARCHIVE = ("new_disk", "restore")
# A day with one of these events uploads from its first start.
UPLOADS = ("upload", *ARCHIVE)
# Of the fixed seeds, only those with their themes have these events. This keeps the default run short.
COSTLY = (*SESSIONS, *ARCHIVE, *REPAIRS)
# Consecutive seeds take these in turn, so a few seeds have all events. The first is a day without events.
THEMES = (
    (),
    *((name,) for name in ACTIONS if name not in NETWORK + COSTLY),
    NETWORK,
    SESSIONS,
    ("killed_repair", "running_repair"),
    ("stopped_repair", "zeroed_segment", "restore"),
    ("loss_on_both_sides", "retention", "new_disk"),
    ("damaged_block",),
)
# The weeks of the first seeds.
WEEKS = (
    "good_days live_day",
    "outage_at_close outage_of_side live_day",
    "skipped_file outage_at_noon outage_of_side late_file",
    "outage_all_day outage_at_open",
)
# The weeks take these protocols in turn. Those with end marks, and CME, have two turns.
TURNS = (*VENUES.values(), *(venue for venue in VENUES.values() if END in venue.controls), VENUES["cme-mdp3"])
EVENTS_MAX = 4
FAILURES = (ProgramError, HTTPException, ConnectionError, TimeoutError)

# For each kind of breach: the readers that show it, each with its first example.
Faults = dict[str, dict[str, str]]


class Event(NamedTuple):
    """An event has its own seed, so it makes the same choices when others are left out."""

    name: str
    seed: int

    def __str__(self) -> str:
        return f"{self.name}:{self.seed}"


def choose(seed: int, *, only_week: bool = False) -> list[Event]:
    """Give the events of a seed. Of the fixed seeds, only the first ones have a week."""
    has_week = only_week or seed not in range(len(WEEKS), len(THEMES))
    return ([] if only_week else _choose_day(seed)) + (_choose_week(seed) if has_week else [])


def _choose_day(seed: int) -> list[Event]:
    random, theme = Random(f"events {seed}"), THEMES[seed % len(THEMES)]
    others = [name for name in ACTIONS if seed >= len(THEMES) or name not in COSTLY]
    names = [*theme, *random.choices(others, k=random.randint(0, EVENTS_MAX - len(theme)))] if theme else []
    random.shuffle(names)
    return [Event(name, random.randrange(1000)) for name in names or [QUIET]]


def _choose_week(seed: int) -> list[Event]:
    random = Random(f"outages {seed}")
    names = random.choices(list(OUTAGES), k=random.randint(1, 3)) + ["live_day"] * (random.random() < 0.2)
    names += ["late_file"] * (random.random() < 0.3)
    return [Event(name, random.randrange(1000)) for name in (WEEKS[seed].split() if seed < len(WEEKS) else names)]


def _venue(seed: int) -> Venue:
    return TURNS[seed % len(TURNS)]


def describe(seed: int, events: list[Event]) -> str:
    """Name the protocols and the first settings."""
    first = first_settings(seed, events)
    day = f"{first.protocol}, sides {first.sides}, cores {first.cores}, zstd {first.zstd}"
    return "; ".join(dict.fromkeys(f"week of {_venue(seed).name}" if name in OUTAGES else day for name, _ in events))


def first_settings(seed: int, events: list[Event]) -> Settings:
    """Give the configuration with which the day begins."""
    random = Random(f"settings {seed}")
    protocol = random.choice(list(PROTOCOLS))
    # The default is three heartbeats, and only those of MoldUDP64 are short enough for a test.
    needs_timeout = protocol != "moldudp64" and any(event.name == "dead_group" for event in events)
    return Settings(
        protocol=protocol,
        group_timeout="10s" if needs_timeout else None,
        cores=random.choice((1, 1, 2)),
        rotates=random.random() < 0.7,
        uploads=random.random() < 0.2 or any(event.name in UPLOADS for event in events),
        sides=random.choice((SIDES, SIDES, SIDES, SIDES, "A")),
        # Level 19 is slow, so its stores can have both kinds of blocks.
        zstd=random.choice((0, 0, 1, 19)),
    )


def play(seed: int, events: list[Event], keep: Path | None = None, plant: str | None = None) -> Faults:
    """Play a day and a week in new namespaces, and give what breaks the rule."""
    settings = first_settings(seed, events)
    faults: Faults = {}
    with ExitStack() as cleanup:
        host = Host(str(seed), cleanup, keep)
        exchange = Exchange(PROTOCOLS[settings.protocol], Random(seed), settings.sides)
        day = Day(host, exchange, settings)
        if plant:
            host.program = planted.wrap(host.program, plant, host.folder)
        is_quiet = not any(event.name in ACTIONS for event in events)
        try:
            _happen(day, events)
            for reader, (what, example) in chain(_ask(day, Random(seed), quiet=is_quiet), _week(host, seed, events)):
                faults.setdefault(what, {}).setdefault(reader, example)
        except FAILURES as error:
            faults["the program fails"] = {"day": str(error)}
    return faults


def _happen(day: Day, events: list[Event]) -> None:
    if events and events[0].name in REPAIRS:
        # The first start misses the morning.
        day.sending = set(day.settings.channels)
    for event in events:
        if event.name in LIVE | REPAIRS:
            day.running()
            ACTIONS[event.name](day, Random(event.seed))
    if not events or events[0].name == QUIET:
        day.running()
        day.burst()
        day.race()
        day.burst()
    day.stop()
    for event in events:
        if event.name in IMPORTS:
            IMPORTS[event.name](day, Random(event.seed))


def _week(host: Host, seed: int, events: list[Event]) -> Iterator[tuple[str, Breach]]:
    outages = [event for event in events if event.name in OUTAGES]
    if not outages:
        return
    random = Random(f"week {seed}")
    days = random.choice((1, 2, 3, 3)) if seed >= len(WEEKS) else 3
    week = Week(_venue(seed), random, days)
    for event in outages:
        OUTAGES[event.name](week, Random(event.seed))
    week.break_seams()
    for name, check in Questions(host, week, random).checks():
        yield from ((name, (f"week: {what}", example)) for what, example in _guarded(check))


def _has_repaired_edges(exchange: Exchange, judgement: Judgement) -> bool:
    """Tell whether the answer shortens the asked time only at packets from a repair. A live packet allows no edge."""
    if not (judgement.proved and judgement.times):
        return False
    edges_ns = (judgement.proved[at] for at in (0, -1) if judgement.proved[at] != judgement.times[at])
    repaired_ns = [message.packet.time_ns for message in exchange.messages if message.repaired]
    return all(any(0 <= edge_ns - ns <= SIDE_NS for ns in repaired_ns) for edge_ns in edges_ns)


def _verdicts(host: Host, store: str, exchange: Exchange, readers: Readers) -> Iterator[Breach]:
    """Ask for the verdict of the complete store, for some time, and for a good time if it has one."""
    account = Account(exchange, readers.query)
    for times in dict.fromkeys((None, readers.some_times(), account.longest_good())):
        judgement = Judgement(host, [store], times)
        is_from_file = store != STORE or _has_repaired_edges(exchange, judgement)
        edge_ns = VENUES[exchange.protocol.name].beat_seconds * SECOND if is_from_file else 0
        yield from judgement.breaches(account.lost(times), is_good=account.is_good(times), edge_ns=edge_ns)


def _ask(day: Day, random: Random, *, quiet: bool) -> Iterator[tuple[str, Breach]]:
    for store, exchange in day.stores.items():
        readers = Readers(day.host, store, exchange, random)
        for name, reader in readers.all().items():
            yield from ((name, (f"{store}: {what}", example)) for what, example in _judge(exchange, reader))
        yield from (("verdict", breach) for breach in _guarded(partial(_verdicts, day.host, store, exchange, readers)))
        if store == STORE:
            missing = Account(exchange, readers.query).missing
            for verdict in day.verdicts:
                yield from (("live verdict", breach) for breach in verdict.breaches(missing, quiet=quiet))
            for own in day.races:
                yield from (("query", breach) for breach in races.breaches(own, readers.query.rows))
            has_all_segments = not exchange.harm & (Cause.DAMAGED | Cause.PRUNED)
            if day.unplaced and has_all_segments and (lost := Counter(day.unplaced) - Counter(readers.unplaced())):
                yield "export --unplaced", ("a refused packet is not kept", f"{lost.total()} of {len(day.unplaced)}")
    if STORE in day.stores and day.settings.uploads:
        for archive in day.archives:
            for name, check in archive.checks(random, restores=day.restores):
                yield from ((name, (f"archive: {what}", example)) for what, example in _guarded(check))


def _judge(exchange: Exchange, reader: Callable[[], Answer]) -> Iterator[Breach]:
    """Hold one reader against the rule."""
    return _guarded(lambda: Account(exchange, reader()).breaches())


def _guarded(check: Check) -> Iterator[Breach]:
    """Run a check. If its reader fails, the others are still asked."""
    try:
        yield from check()
    except FAILURES as error:
        yield "the reader fails", str(error)


def shrink(seed: int, events: list[Event], faults: Faults) -> tuple[list[Event], Faults]:
    """Leave out each event without which the first fault stays."""
    first = next(iter(faults))
    for event in list(events):
        fewer = [other for other in events if other is not event]
        if first in (found := play(seed, fewer)):
            events, faults = fewer, found
    return events, faults
