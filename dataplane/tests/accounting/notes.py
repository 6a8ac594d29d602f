"""Reads the warnings with which a reader names the losses in its range."""

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection

from answer import ALL, Span
from exchange import CHANNEL_OF_GROUP, Cause
from host import Host
from judgement import parse_time
from sandbox import WAIT_SECONDS_MAX, get, wait

PORT = 8463
CAUSES = {
    "lost on every side": Cause.LOST_ON_ALL_SIDES,
    "sluice was not running": Cause.NOT_RUNNING,
    "late start": Cause.LATE_START,
    "end missing": Cause.END_MISSING,
    "not proved": Cause.NOT_PROVED,
    "lost on this host": Cause.LOST_ON_THIS_HOST,
    "silent": Cause.SILENT,
}
# One loss, or the total of a cause if there are several.
LOSS = re.compile(
    rf"({'|'.join(CAUSES)}): (?:messages? (\d+)(?: to (\d+))? of )?"
    r"(?:(\S+), |([\w ]+ (?:ranges|channels)), )?"
    r"from (?:(\S+Z)|[a-z ]+?) to (\S+Z)?"
)
SILENCE = re.compile(r"=(\S+) was silent from (\S+Z) to (\S+Z)")


def named(text: str) -> Iterator[Span]:
    """Give the losses that a text names."""
    for cause, first, last, stream, total, begin, end in LOSS.findall(text):
        numbers = range(int(first), int(last or first) + 1) if first else ALL
        times = range(parse_time(begin) if begin else 0, parse_time(end) + 1 if end else ALL.stop)
        yield Span(CAUSES[cause], stream or None, numbers, times, is_total=bool(total))
    for group, begin, end in SILENCE.findall(text):
        yield Span(
            Cause.SILENT, times_ns=range(parse_time(begin), parse_time(end) + 1), channel=CHANNEL_OF_GROUP[group]
        )


@contextmanager
def served(host: Host, store: str) -> Iterator[None]:
    """Serve a store over HTTP."""
    server = host.start("store", "serve", store, "--listen", f"127.0.0.1:{PORT}")
    try:
        wait("the server listens", lambda: get(PORT, "/streams")[0] or server.poll() is not None)
        yield
    finally:
        server.kill()
        server.wait()


def records(parameters: str = "") -> tuple[int, str, bytes]:
    """Give the status, the warnings and the body of an answer of the served store."""
    with closing(HTTPConnection("127.0.0.1", PORT, timeout=WAIT_SECONDS_MAX)) as connection:
        connection.request("GET", f"/records?format=jsonl{parameters}")
        response = connection.getresponse()
        return response.status, response.getheader("Sluice-Note", ""), response.read()
