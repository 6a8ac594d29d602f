"""Stories of rings and mirrors: some with a name, and seeds with several faults."""

import signal
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random

from lan import FAR, HUB, NEAR, SOURCE, Lan
from mirror_faults import choose_setup, play_faults
from mirror_site import ROUTES, Setup, Site
from ring_oracle import Promise
from ring_sources import LiveFeed
from sandbox import require
from trial import FAILURES, Faults

# The hosts that a fault of the near leaf does not reach.
OTHERS = (HUB, FAR)
SEEDS = 200


def _send(site: Site, count: int, *hosts: str) -> None:
    """Send records, and wait for the readers of these hosts, or for all readers."""
    site.source.send(count)
    if hosts:
        site.settle(hosts)
    else:
        site.settle()
        site.settle_recorder()


def _restart(site: Site, how: signal.Signals = signal.SIGTERM) -> None:
    with site.source.stopped(how):
        pass


def _plain_restart(site: Site) -> Promise:
    """Restart a mirror in a quiet feed. Its arena wraps at other records than the source's, so it can hold fewer."""
    mirror = site.mirrors[NEAR]

    def has_connected_after(connections: int) -> bool:
        return mirror.log().count('"mirroring"') > connections

    for _ in range(12):
        _send(site, 150, NEAR)
        with mirror.stopped():
            connections = mirror.log().count('"mirroring"')
        site.until("the mirror connects", partial(has_connected_after, connections))
    return Promise.EXACT


def _copy_lost(site: Site) -> Promise:
    _send(site, 300)
    with site.copy_lost(NEAR), site.copy_lost(FAR):
        site.source.send(100)
    return Promise.NOTHING


def _evening(site: Site) -> Promise:
    """Cut the source's link before the close, until after the nightly restart."""
    assert isinstance(site.source, LiveFeed)
    with site.lan.cut(SOURCE):
        site.source.send(200)
        site.source.end_session()
        _restart(site)
        site.source.send(100)
    return Promise.SOME


def _old_end(site: Site) -> Promise:
    """Restart the producer and its server while no mirror runs, so that nobody knows the old ring's end."""
    with site.mirrors[NEAR].stopped(), site.mirrors[HUB].stopped():
        site.source.send(200)
        with site.servers[SOURCE].stopped():
            _restart(site)
        site.source.send(100)
    return Promise.SOME


def _new_start(site: Site) -> Promise:
    """Let a new ring lap before the mirror returns."""
    with site.mirrors[NEAR].stopped():
        _restart(site)
        _send(site, 100, *OTHERS)
        _send(site, 2 * site.setup.capacity, *OTHERS)
    return Promise.EXACT


def _ring_between(site: Site) -> Promise:
    """Restart the producer twice before the mirror returns. The other hosts show that the server has seen each ring."""
    with site.mirrors[NEAR].stopped():
        for _ in range(2):
            _restart(site, signal.SIGKILL)
            _send(site, 500, *OTHERS)
    return Promise.EXACT


def _session_in_gap(site: Site) -> Promise:
    """Let a session end and the next begin in a gap of the copy, which the recorded store then lacks too."""
    assert isinstance(site.source, LiveFeed)
    with site.mirrors[NEAR].stopped():
        site.source.send(100)
        site.source.end_session()
        site.source.send(2 * site.setup.capacity)
    site.until("the reader warns of the old session", lambda: "change to a new session" in site.cursors[NEAR].log())
    return Promise.EXACT


def _late_morning(site: Site) -> Promise:
    """End a day with proof. The next ring laps before its server returns, so the recorder lacks its start."""
    assert isinstance(site.source, LiveFeed)
    site.source.end_session()
    with ExitStack() as server_down:
        with site.source.stopped():
            server_down.enter_context(site.servers[SOURCE].stopped())
        site.source.send(2 * site.setup.capacity)
    return Promise.SOME


def _unseen_ring(site: Site) -> Promise:
    """Let a ring begin and end while its server is down, after the end of the ring before."""
    with ExitStack() as server_down:
        with site.source.stopped():
            server_down.enter_context(site.servers[SOURCE].stopped())
        site.source.send(100)
        _restart(site)
    return Promise.SOME


def _frozen_readers(site: Site) -> Promise:
    """Let a whole session pass in a ring that the readers on the capture's own host never open."""
    assert isinstance(site.source, LiveFeed)
    with ExitStack() as frozen:
        for reader in *site.readers, site.recorder:
            if reader.host == SOURCE:
                frozen.enter_context(reader.frozen())
        for count in 100, 0:
            site.source.end_session()
            _restart(site)
            site.source.send(count)
    return Promise.SOME


def _capture_crash(site: Site) -> Promise:
    _send(site, 500)
    _restart(site, signal.SIGKILL)
    _send(site, 500)
    require(len(site.recorder.stored()) == len(site.source.sent), "the recorder lacks messages")
    return Promise.EXACT


def _clean_restart(site: Site) -> Promise:
    """Restart the producer, and then the producer together with its server."""
    _send(site, 100)
    _restart(site)
    _send(site, 100)
    with site.source.stopped(), site.servers[SOURCE].stopped():
        pass
    _send(site, 100)
    return Promise.NOTHING


def _clean_restarts() -> dict[str, Setup]:
    setups = {"clean-restart:feed:udp": Setup("feed", asks_to_follow=False)}
    for route, kind in zip(ROUTES, ("fixed", "blob", "fixed"), strict=True):
        setups[f"clean-restart:{kind}:{route}"] = Setup(kind, route, route)
        setups[f"clean-restart:own-server:{route}"] = Setup(
            "feed", route, route, serves_itself=True, asks_to_follow=False
        )
    return setups


STORIES: dict[str, tuple[Setup, Callable[[Site], Promise]]] = {
    "plain-restart": (Setup("blob", "tcp", start="oldest", backlog=1000), _plain_restart),
    "copy-lost": (Setup("feed", serves_itself=True, start="resume"), _copy_lost),
    "evening": (Setup("feed", serves_itself=True), _evening),
    "old-end": (Setup("fixed"), _old_end),
    "new-start": (Setup("fixed", capacity=256), _new_start),
    "ring-between": (Setup("fixed"), _ring_between),
    "session-in-gap": (Setup("feed", capacity=256), _session_in_gap),
    "late-morning": (Setup("feed", capacity=256), _late_morning),
    "unseen-ring:feed": (Setup("feed"), _unseen_ring),
    "unseen-ring:fixed": (Setup("fixed"), _unseen_ring),
    "frozen-readers": (Setup("feed", recording=SOURCE), _frozen_readers),
    "recorder-after-a-crash": (Setup("feed", asks_to_follow=False, recording=SOURCE), _capture_crash),
    **{name: (setup, _clean_restart) for name, setup in _clean_restarts().items()},
}
# Together, these seeds have each kind of ring, each route, each `--from`, a key, and most kinds of faults.
DEFAULT_MIRRORS = (*(f"seed-{seed}" for seed in (3, 10, 21, 27)), *STORIES)


def all_mirrors() -> list[str]:
    """Give the names of all stories."""
    return [*STORIES, *(f"seed-{seed}" for seed in range(SEEDS))]


def _tell(text: object) -> None:
    """Add a line to the report of a failure."""
    print(text, file=sys.stderr)


def play_mirrors(keep: Path | None, case: str) -> Faults:
    """Play one story in new namespaces."""
    random = Random(case)
    setup, story = STORIES.get(case) or (choose_setup(random), None)
    _tell(setup)

    faults: Faults = {}
    with ExitStack() as cleanup:
        try:
            site = Site(Lan(case, cleanup, keep), setup, Random(random.random()))
            if story:
                promise = story(site)
            else:
                play_faults(site, random, _tell)
                promise = Promise.SOME
            for reader, (what, example) in site.breaches(promise):
                faults.setdefault(what, {}).setdefault(reader, example)
        except FAILURES as error:
            return faults | {"the program fails": {"host": str(error)}}

    if site.uncounted_rings:
        print(f"KNOWN LIMIT: --mirrors {case}: whole rings are not counted: {site.uncounted_rings}", flush=True)
    return faults
