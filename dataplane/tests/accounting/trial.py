"""One seed: chooses the events, plays the day, asks the readers, and shrinks a failure."""

import os
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http.client import HTTPException
from pathlib import Path
from random import Random
from subprocess import TimeoutExpired
from typing import NamedTuple

from answer import Answer
from capture import STORE, UPLOAD, Settings
from day import Day
from events import LIVE
from exchange import SIDES, Cause, Exchange
from host import Host
from imports import IMPORTS
from readers import Readers
from rule import Account, Breach
from sandbox import ProgramError
from wire import PROTOCOLS

ACTIONS = LIVE | IMPORTS
# These events share a day, because the readers take most of a day's time.
NETWORK = ("interface_down", "foreign_sender", "wrong_checksum", "lost_interface")
# Consecutive seeds take these in turn, so a few seeds have all events. The first is a day without events.
THEMES = ((), *((name,) for name in ACTIONS if name not in NETWORK), NETWORK)
EVENTS_MAX = 4
FAILURES = (ProgramError, TimeoutExpired, HTTPException, ConnectionError, TimeoutError)

# For each kind of breach: the readers that show it, each with its first example.
Faults = dict[str, dict[str, str]]


class Event(NamedTuple):
    """An event has its own seed, so it makes the same choices when others are left out."""

    name: str
    seed: int

    def __str__(self) -> str:
        return f"{self.name}:{self.seed}"


def choose(seed: int) -> list[Event]:
    """Give the events of a seed."""
    random, theme = Random(f"events {seed}"), THEMES[seed % len(THEMES)]
    names = [*theme, *random.choices(list(ACTIONS), k=random.randint(0, EVENTS_MAX - len(theme)))] if theme else []
    random.shuffle(names)
    return [Event(name, random.randrange(1000)) for name in names]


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
        uploads=random.random() < 0.2 or any(event.name == "upload" for event in events),
        sides=random.choice((SIDES, SIDES, SIDES, SIDES, "A")),
    )


def play(seed: int, events: list[Event], keep: Path | None = None) -> Faults:
    """Play a day in new namespaces, and give what breaks the rule."""
    settings = first_settings(seed, events)
    faults: Faults = {}
    with ExitStack() as cleanup:
        host = Host(os.environ["SLUICE_PROGRAM"], cleanup, keep)
        exchange = Exchange(PROTOCOLS[settings.protocol], Random(seed), settings.sides)
        day = Day(host, exchange, settings, os.environ.get("SLUICE_RELEASED_PROGRAM"))
        try:
            _happen(day, events)
            for reader, (what, example) in _ask(day, Random(seed), quiet=not events):
                faults.setdefault(what, {}).setdefault(reader, example)
        except FAILURES as error:
            faults["the program fails"] = {"day": str(error)}
    return faults


def _happen(day: Day, events: list[Event]) -> None:
    for event in events:
        if event.name in LIVE:
            day.running()
            LIVE[event.name](day, Random(event.seed))
    if not events:
        day.running()
        day.burst()
    day.stop()
    for event in events:
        if event.name in IMPORTS:
            IMPORTS[event.name](day, Random(event.seed))


def _ask(day: Day, random: Random, *, quiet: bool) -> Iterator[tuple[str, Breach]]:
    for store, exchange in day.stores.items():
        readers = Readers(day.host, store, exchange, random)
        for name, reader in readers.all().items():
            yield from ((name, (f"{store}: {what}", example)) for what, example in _judge(exchange, reader))
        if store == STORE:
            missing = Account(exchange, readers.query).missing
            for verdict in day.verdicts:
                yield from (("live verdict", breach) for breach in verdict.breaches(missing, quiet=quiet))
            has_all_segments = not exchange.harm & (Cause.DAMAGED | Cause.PRUNED)
            if day.unplaced and has_all_segments and (lost := Counter(day.unplaced) - Counter(readers.unplaced())):
                yield "export --unplaced", ("a refused packet is not kept", f"{lost.total()} of {len(day.unplaced)}")
    if STORE in day.stores and day.settings.uploads:
        day.exchange.restore_segments()
        copy = Readers(day.host, UPLOAD, day.exchange, random)
        yield from (("upload", breach) for breach in _judge(day.exchange, lambda: copy.query))


def _judge(exchange: Exchange, reader: Callable[[], Answer]) -> Iterator[Breach]:
    """Hold one reader against the rule. If it fails, the others are still asked."""
    try:
        yield from Account(exchange, reader()).breaches()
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
