"""The faults that a seed chooses for rings and mirrors. Each has a beginning and an end, so that they can overlap."""

import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from random import Random
from typing import NamedTuple

from lan import ADDRESS, FAR, HOSTS, HUB, SOURCE, Service
from mirror_site import PORT, ROUTES, UPSTREAM, Setup, Site
from ring_sources import LiveFeed

# A fault runs until its `yield` at its beginning, and then to its end. It yields a text that names its choices.
Course = Iterator[str]
SIGNALS = (signal.SIGTERM, signal.SIGKILL)
COPIES = tuple(UPSTREAM)
# In ticks, around the limits of a mirror: 0.2 s for a deleted file, 1 s of silence, and 3 s for a missing record.
LENGTHS = (2, 16, 48, 100, 140)
BEGIN_MAX = 60


def _service(site: Site, random: Random) -> tuple[str, Service]:
    servers = [(f"the server of {host}", own) for host, own in site.servers.items()]
    return random.choice([*servers, *((f"the mirror of {host}", own) for host, own in site.mirrors.items())])


def _producer(site: Site, random: Random) -> Course:
    how = random.choice(SIGNALS)
    with site.source.stopped(how):
        site.source.capacity = random.choice((site.source.capacity, site.source.capacity, 128, 2048))
        yield f"{how.name}, then {site.source.capacity} slots"


def _restart(site: Site, random: Random) -> Course:
    (name, service), how = _service(site, random), random.choice(SIGNALS)
    with service.stopped(how):
        yield f"{name}, {how.name}"


def _freeze(site: Site, random: Random) -> Course:
    name, service = _service(site, random)
    with service.frozen():
        yield name


def _freeze_readers(site: Site, random: Random) -> Course:
    host = random.choice(COPIES)
    with ExitStack() as frozen:
        for reader in *site.readers, *site.cursors.values(), site.recorder:
            if reader.host == host:
                frozen.enter_context(reader.frozen())
        yield host


def _cut(site: Site, random: Random) -> Course:
    host = random.choice(HOSTS)
    with site.lan.cut(host):
        yield host


def _loss(site: Site, random: Random) -> Course:
    host, percent, protocols = random.choice(COPIES), random.choice((3, 30, 100)), random.choice(("udp", "udp, tcp"))
    with site.lan.lossy(host, percent, protocols):
        yield f"{host}, {percent} % of {protocols}"


def _burst(site: Site, _: Random) -> Course:
    site.source.send(2 * site.source.capacity)
    yield "two laps"


def _full(site: Site, random: Random) -> Course:
    host = random.choice(COPIES)
    with site.lan.full(host):
        yield host


def _delete(site: Site, random: Random) -> Course:
    host = random.choice(COPIES)
    site.lan.ring(host).unlink(missing_ok=True)
    yield host


def _copy_lost(site: Site, random: Random) -> Course:
    host, how = random.choice(COPIES), random.choice(SIGNALS)
    with site.copy_lost(host, how):
        yield f"{host}, {how.name}"


def _reboot(site: Site, _: Random) -> Course:
    site.end_readers(HUB)
    with site.servers[HUB].stopped(signal.SIGKILL), site.copy_lost(HUB, signal.SIGKILL):
        yield HUB


def _rival(site: Site, _: Random) -> Course:
    site.add_rival()
    yield "another ring in the source's group"


def _bypass(site: Site, _: Random) -> Course:
    """Let the far leaf mirror the source itself. A mirror refuses the copy of another server, so that is deleted."""
    mirror, hub = site.mirrors[FAR], f"{ADDRESS[HUB]}:{PORT}"
    with site.copy_lost(FAR):
        mirror.words = [f"{ADDRESS[SOURCE]}:{PORT}" if word == hub else word for word in mirror.words]
        yield FAR


def _restart_reader(site: Site, random: Random) -> Course:
    reader, how = random.choice([*site.cursors.values(), site.recorder]), random.choice(SIGNALS)
    with reader.stopped(how):
        yield f"{reader.name}, {how.name}"


def _session(site: Site, _: Random) -> Course:
    assert isinstance(site.source, LiveFeed)
    site.source.end_session()
    yield "a new one"


def _night(site: Site, _: Random) -> Course:
    assert isinstance(site.source, LiveFeed)
    site.source.end_session()
    site.source.is_trading = False
    with site.source.stopped():
        yield "no messages"
    site.source.is_trading = True


Kind = Callable[[Site, Random], Course]
# A kind that stands here several times is chosen more often.
OF_ALL: tuple[Kind, ...] = (
    *[_producer, _restart] * 4,
    *(_freeze, _freeze_readers, _cut, _loss, _burst, _full, _delete, _copy_lost, _reboot, _rival, _bypass),
)
OF_FEEDS: tuple[Kind, ...] = (*[_restart_reader] * 3, _session, _night)


class Edge(NamedTuple):
    """The beginning or the end of a fault."""

    tick: int
    course: Course
    name: str


def choose_setup(random: Random) -> Setup:
    """Choose the ring, the routes and the flags."""
    kind = random.choice(("fixed", "blob", "feed", "feed"))
    return Setup(
        kind,
        route=random.choice(ROUTES),
        hub_route=random.choice(ROUTES),
        serves_itself=kind == "feed" and random.random() < 0.5,
        has_key=random.random() < 0.4,
        shares_group=random.random() < 0.3,
        start=random.choice(("latest", "resume", "oldest")),
        capacity=random.choice((256, 1024)),
        asks_to_follow=kind != "feed" or random.random() < 0.5,
    )


def play_faults(site: Site, random: Random, tell: Callable[[str], None]) -> None:
    """Play two to four faults during steady traffic, and tell each beginning and end."""
    kinds = OF_ALL + OF_FEEDS if site.setup.kind == "feed" else OF_ALL
    edges: list[Edge] = []
    for kind in random.choices(kinds, k=random.choice((2, 3, 3, 4))):
        course, begin = kind(site, Random(random.random())), random.randrange(BEGIN_MAX)
        edges += (Edge(tick, course, kind.__name__[1:]) for tick in (begin, begin + random.choice(LENGTHS)))

    now = 0
    for edge in sorted(edges, key=lambda edge: edge.tick):
        site.trade(edge.tick - now)
        now = edge.tick
        tell(f"tick {now}, after {len(site.source.sent)} records, {edge.name}: {next(edge.course, 'the end')}")
