"""The delay from the sender's write to a reader: through sluice and its published ring, or through a UDP socket."""

import contextlib
import ctypes
import functools
import mmap
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from . import capture
from .traffic import IEX, PORT, address
from .wire import INTERFACES, PROGRAM_CPU, Wire, build, call, pointer, run

# Frames a second of both sides, and the packets of a trial. At the lower rate a core that parks sleeps between frames.
PACKETS_BY_RATE = {5_000: 5_000, 50_000: 40_000}
# sluice allocates its first segments after its start. A core that spins does not show when that is done.
WARM_UP_SECONDS = 0.1
# Ten times as often as `sluice top`, so that a short trial has many scrapes.
SCRAPE_SECONDS = 0.1
# The first packets open the stream, and do not count.
FIRST_SHARE = 0.02
PERCENTILES = {"p50_us": 0.5, "p90_us": 0.9, "p99_us": 0.99, "p999_us": 0.999}
SO_RCVBUFFORCE = 33
SOCKET_BUFFER_BYTES = 64 << 20


@functools.cache
def library() -> ctypes.CDLL:
    """Return delay.c."""
    return ctypes.CDLL(str(build("delay", "-shared", "-fPIC", "-pthread")))


def percentiles(wire: Wire, rate: int, function: str, *arguments: object) -> dict[str, float]:
    """Send one lap with a function of delay.c. A packet's delay runs from side A's write to its last message."""
    lap = wire.lap
    flags = mmap.MAP_PRIVATE | mmap.MAP_POPULATE
    written, read = (mmap.mmap(-1, 8 * count, flags) for count in (lap.frames, lap.packets.messages + 1))
    places = (pointer(memory).value for memory in (wire.records, written, read))
    trial = struct.pack("8Q", *wire.taps, lap.frames, 10**9 // rate, lap.packets.messages, *places)
    call(library(), function, trial, *arguments)
    wire.sent = lap.frames
    written_ns, read_ns, delays = memoryview(written).cast("Q"), memoryview(read).cast("Q"), []
    for number, payload in enumerate(lap.packets.payloads):
        _, _, _, _, count, _, first, _ = IEX.unpack_from(payload)
        if count and not read_ns[first + count - 1]:
            raise RuntimeError(f"the reader did not get message {first + count - 1}")
        if count and number >= FIRST_SHARE * len(lap.packets.payloads):
            delays.append(read_ns[first + count - 1] - written_ns[2 * number])
    delays.sort()
    return {name: delays[int(share * len(delays))] / 1e3 for name, share in PERCENTILES.items()}


def through_socket(wire: Wire, rate: int, sleeps: bool = False) -> dict[str, float]:
    """Measure a socket of both sides. The kernel checks the UDP checksums, so this also tests the sender."""
    # The sender's address has no route in this namespace.
    run("sysctl", *(f"net.ipv4.conf.{name}.rp_filter=0" for name in ("all", *INTERFACES)))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as reader:
        reader.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, SOCKET_BUFFER_BYTES)
        reader.bind(("", PORT))
        for side, name in enumerate(INTERFACES):
            request = struct.pack("4s4xi", socket.inet_aton(address(side, 0)), socket.if_nametoindex(name))
            reader.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, request)
        reader.setblocking(sleeps)
        return percentiles(wire, rate, "through_socket", reader.fileno(), PROGRAM_CPU)


@contextlib.contextmanager
def scraped() -> Iterator[None]:
    """Fetch the metrics again and again. The caller's function in C does not hold Python's lock."""
    is_over = threading.Event()

    def scrape() -> None:
        while not is_over.wait(SCRAPE_SECONDS):
            with contextlib.closing(HTTPConnection(capture.CONTROL, timeout=capture.PATIENCE_SECONDS)) as server:
                server.request("GET", "/metrics")
                answer = server.getresponse()
                if answer.status != HTTPStatus.OK or not answer.read():
                    raise RuntimeError(f"a scrape has failed with status {answer.status}")

    with ThreadPoolExecutor(1) as pool:
        scraper = pool.submit(scrape)
        try:
            yield
        finally:
            is_over.set()
        scraper.result()


def through_ring(sluice: Path, case: capture.Case, wire: Wire, rate: int, scrapes: bool = False) -> dict[str, float]:
    """Measure a reader of the feed's ring. As on a real host, sluice's other threads stay off the core's CPU."""
    with capture.started(capture.sluice_command(sluice, case), capture.SLUICE_READY, on_both_cpus=True) as process:
        time.sleep(WARM_UP_SECONDS)
        with scraped() if scrapes else contextlib.nullcontext():
            found = percentiles(wire, rate, "through_ring", bytes(capture.RING))
        capture.require_complete(sluice, wire, process)
    return found


def readers(sluice: Path) -> dict[str, Callable[[Wire, int], dict[str, float]]]:
    """Return each way to a reader, by its name."""
    default = capture.CASES["publish"]
    spin = replace(default, core='idle = "spin"')
    return {
        "UDP socket, spin": through_socket,
        "UDP socket, sleep": functools.partial(through_socket, sleeps=True),
        "sluice, default keys": functools.partial(through_ring, sluice, default),
        "sluice, spin, with scrapes": functools.partial(through_ring, sluice, spin, scrapes=True),
    }
