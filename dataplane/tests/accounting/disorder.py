"""One line brings packets late or twice, and the other one is perfect. That is no restart, but a real one still is."""

import csv
import signal
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from answer import Breach
from capture import RING_FRAMES, Capture, Settings
from deliveries import LABEL
from exchange import SIDES, group
from host import Host
from readers import CODES
from sandbox import wait
from trial import FAILURES, Faults
from venues import DATA, VENUES, Fields, Venue
from week import NOON, TUESDAY_NS
from wire import frame, write_pcap

BEGIN_NS = TUESDAY_NS + NOON
STEP_NS = 5_000
# So many messages fill a datagram of the protocol with the longest headers.
FULL = 32
# Both sides of a burst are down after half of this silence.
SILENCE_NS = 200_000_000
# The datagrams of a burst.
BURST = 24
# Three of the feeds without send times, where only numbers and contents show a restart. They are also captured live.
WITHOUT_TIMES = "cboe-pitch", "miax-mach", "tmx-xmt"


class Datagram(NamedTuple):
    """A payload, and the labels of its messages."""

    payload: bytes
    labels: range


def _datagrams(venue: Venue, first: int, count: int, size: int, added: int = 0, ns: int = BEGIN_NS) -> list[Datagram]:
    """Make datagrams of `size` messages from the number `first` on. Another value of `added` gives other contents."""
    datagrams = []
    for at in range(count):
        labels = range(added + first + at * size, added + first + (at + 1) * size)
        texts = [b"<message %06d>" % label for label in labels]
        number = first + at * (1 if venue.numbers_packets else size)
        offset = at * sum(2 + len(text) for text in texts)
        fields = Fields(DATA, 1, 1, number, texts, ns + at * STEP_NS, offset)
        datagrams.append(Datagram(venue.payload(fields), labels))
    return datagrams


def _labels(datagrams: Sequence[Datagram]) -> list[int]:
    return [label for datagram in datagrams for label in datagram.labels]


def _arrivals(lines: Sequence[Sequence[Datagram]]) -> list[tuple[int, str, bytes]]:
    """Give the time, the side and the frame of each datagram."""
    return sorted(
        (BEGIN_NS + at * STEP_NS, side, frame(group(0, side), datagram.payload))
        for side, line in zip(SIDES, lines, strict=False)
        for at, datagram in enumerate(line)
    )


def _import(host: Host, venue: Venue, store: str, *lines: Sequence[Datagram]) -> None:
    arrivals = _arrivals(lines)
    files = {side: host.folder / f"{store}-{side}.pcap" for side in SIDES[: len(lines)]}
    for side, file in files.items():
        file.write_bytes(write_pcap((ns, data) for ns, own, data in arrivals if own == side))

    host.run("feed", "arbitrate", *files.values(), "--protocol", venue.name, "--out", store, codes=CODES)


def _settings(venue: Venue, store: str) -> Settings:
    return Settings(venue.name, 1, rotates=False, uploads=False, channels=(0,), store=store, has_default_sizes=True)


def _capture(host: Host, venue: Venue, store: str, *lines: Sequence[Datagram]) -> None:
    assert all(len(line) < RING_FRAMES for line in lines)
    arrivals = _arrivals(lines)

    capture = Capture(host, _settings(venue, store))
    for _, side, data in arrivals:
        capture.send(side, data)

    wait("the capture has read all", capture.has_read_all)
    capture.end(signal.SIGTERM, (0,))


def _runs(host: Host, store: str) -> list[list[int]]:
    """Give the sorted labels of each run."""
    runs: dict[str, list[int]] = defaultdict(list)
    for row in csv.DictReader(host.run("store", "query", store, codes=CODES).stdout.decode().splitlines()):
        runs[row["stream"]] += (int(bytes.fromhex(digits)) for digits in LABEL.findall(row["body"]))
    return [sorted(labels) for labels in runs.values()]


def _disorders(host: Host, venue: Venue) -> Iterator[Breach]:
    """Let 4 full datagrams, or 40 with one message, come behind their successor or twice."""
    for size, moved in (FULL, 4), (1, 40):
        sent = _datagrams(venue, 5_000, 4 * moved, size)
        before, middle, after = sent[:moved], sent[moved : 2 * moved], sent[2 * moved :]
        lines = {"late": before + after[:1] + middle + after[1:], "twice": before + middle + middle + after}

        for name, line in lines.items():
            for record in (_import, _capture) if venue.name in WITHOUT_TIMES else (_import,):
                store = f"disk/{name}-{size}{record.__name__}"
                record(host, venue, store, line, sent)
                if (runs := _runs(host, store)) != [_labels(sent)]:
                    yield store, f"runs of {[len(run) for run in runs]} messages, not one of {size * len(sent)}"


def _burst(host: Host, venue: Venue) -> Iterator[Breach]:
    """Send full datagrams on both lines after a silence. They have more messages than the feed has copy frames."""
    store = "disk/burst"
    before = _datagrams(venue, 5_000, BURST, FULL)
    following = 5_000 + BURST * (1 if venue.numbers_packets else FULL)
    burst = _datagrams(venue, following, BURST, FULL, added=BURST * FULL, ns=BEGIN_NS + SILENCE_NS)
    capture = Capture(host, replace(_settings(venue, store), side_timeout="100ms"))

    def send(datagrams: Sequence[Datagram]) -> None:
        with capture.paused():
            for datagram in datagrams:
                for side in SIDES:
                    capture.send(side, frame(group(0, side), datagram.payload))
        wait("the capture has taken all", capture.has_taken_all)

    send(before)
    time.sleep(SILENCE_NS / 1e9)
    send(burst)
    capture.end(signal.SIGTERM, (0,))

    if (runs := _runs(host, store)) != [sent := _labels(before + burst)]:
        yield store, f"runs of {[len(run) for run in runs]} messages, not one of {len(sent)}"


def _restarts(host: Host, venue: Venue) -> Iterator[Breach]:
    """Restart without a pause, where contents cannot decide. Only a long row of old numbers then shows it."""

    def numbers(first: int, last: int, added: int = 0) -> list[Datagram]:
        return _datagrams(venue, first, last + 1 - first, 1, added)

    # The old run, the new run, and how many of the new one's first messages come before the restart is seen.
    other = 100_000
    stories = {
        "repeats-and-goes-on": (numbers(1, 600), numbers(1, 900), 0),
        "inside-a-hole": (numbers(1, 40) + numbers(2_001, 2_600), numbers(41, 2_000, other), 33),
        "lacks-its-first": (numbers(1, 900), numbers(2, 600) + numbers(601, 900, other), 33),
        "below-the-capture": (numbers(73_001, 74_000), numbers(5_001, 7_500, other), 33),
    }
    for name, (old, new, unseen) in stories.items():
        store = f"disk/{name}"
        _import(host, venue, store, old + new)
        runs = _runs(host, store)
        if runs[1:] != [_labels(new[unseen:])] or not set(runs[0]).issuperset(_labels(old)):
            yield store, f"runs of {[len(run) for run in runs]} messages, not of {len(old)} and {len(new) - unseen}"


def play_disorder(keep: Path | None, protocol: str) -> Faults:
    """Give what breaks a rule."""
    venue = VENUES[protocol]
    with ExitStack() as cleanup:
        host = Host(f"disorder-{protocol}", cleanup, keep)
        try:
            faults = {"a disordered line does harm": dict(_disorders(host, venue))}
            faults["a burst is not stored"] = dict(_burst(host, venue))
            if protocol in WITHOUT_TIMES:
                faults["a restart is missed"] = dict(_restarts(host, venue))
        except FAILURES as error:
            return {"the program fails": {"host": str(error)}}
    return {what: examples for what, examples in faults.items() if examples}
