"""The gap that a restart or a crash leaves in a live capture with default sizes. Needs root, two CPUs and 3 GB of disk.

Two virtual ports each get one message a millisecond, so a message that the store lacks is a lost millisecond.
The script plays systemd: it keeps the descriptors, and starts the next process at once.
"""

import argparse
import fcntl
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import commands

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "peers"))
from tap import traffic, wire

CASES = ("default", "hung_mirror", "crash", "large_store")
PORTS = ("porta", "portb")
SERVED = "127.0.0.1:7400"
NOTIFY = wire.MEMORY / "notify"
# Session, sequence, one message, and its length.
MOLD_HEADER = struct.Struct(">10sQHH")
BODY = b"z" * 20
# `SD_LISTEN_FDS_START` of sd_listen_fds(3). The kept descriptors lie above those that a process gets.
FIRST_FD, KEPT_FD = 3, 100
# The least sizes that sluice allows, and a new segment for each few messages.
TINY_SEGMENTS = 'block = "128KiB"\nsegment = "512KiB"\nflush = "10ms"\nrotate = "10ms"'
# Only a program that hangs reaches this limit.
WAIT_SECONDS_MAX = 1800


class Sizes(NamedTuple):
    runs: int
    segments: int
    # Before and after each restart. It is no multiple of `flush`, so the crashes find different amounts of unwritten records.
    pause_ms: int
    interface: str = ""
    feed: str = ""
    store: str = ""


FULL = Sizes(runs=7, segments=21_000, pause_ms=1_570)
SMALL = Sizes(1, 3, 100, "ring = 512", 'link = 512\npublish_arena = "1MiB"', 'segment = "8MiB"')


def wait(what: str, condition: Callable[[], object], pause_seconds: float = 0.001) -> None:
    end = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > end:
            sys.exit(f"waited in vain until {what}")
        time.sleep(pause_seconds)


class Exchange(threading.Thread):
    """Sends MoldUDP64 to both ports until the script ends."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.sent = 0
        self.lines = [socket.socket(socket.AF_PACKET, socket.SOCK_RAW) for _ in PORTS]
        for port, line in zip(PORTS, self.lines, strict=True):
            wire.run("ip", "link", "add", port, "up", "type", "veth", "peer", "name", f"{port}-far")
            wire.run("ip", "link", "set", f"{port}-far", "up")
            line.bind((f"{port}-far", 0))

    def run(self) -> None:
        began = time.monotonic()
        while True:
            time.sleep(max(0, began + self.sent / 1000 - time.monotonic()))
            payload = MOLD_HEADER.pack(b"RESTART001", self.sent + 1, 1, len(BODY)) + BODY
            for side, line in enumerate(self.lines):
                try:
                    line.send(traffic.headers(side, 0, 0, len(payload))[traffic.RECORD_HEAD.size :] + payload)
                except OSError:
                    # A port refuses frames while it gets its first XDP program.
                    pass
            self.sent += 1

    def let_pass(self, messages: int) -> None:
        end = self.sent + messages
        wait("the messages are sent", lambda: self.sent >= end, 0.01)


class Service:
    """`sluice run` in the current folder, with the notifications and the store of descriptors of systemd."""

    def __init__(self, program: Path) -> None:
        self.program = str(program)
        self.pid = 0
        self.kept: list[tuple[str, int]] = []
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        NOTIFY.unlink(missing_ok=True)
        self.socket.bind(str(NOTIFY))
        self.socket.setblocking(False)

    def start(self) -> None:
        variables = os.environ | {"NOTIFY_SOCKET": str(NOTIFY), "RUNTIME_DIRECTORY": os.getcwd()}
        if self.kept:
            variables["LISTEN_FDS"] = str(len(self.kept))
            variables["LISTEN_FDNAMES"] = ":".join(name for name, _ in self.kept)

        passed = [(os.POSIX_SPAWN_DUP2, fd, number) for number, (_, fd) in enumerate(self.kept, FIRST_FD)]
        words = ["sh", "-c", 'LISTEN_PID=$$ exec "$0" run sluice.toml >>log 2>&1', self.program]
        # A shell starts a background job with SIGINT ignored, and sluice would inherit that.
        self.pid = os.posix_spawnp("sh", words, variables, file_actions=passed, setsigdef=[signal.SIGINT])
        wait("sluice is ready", self.obey)

    def obey(self) -> bool:
        """Handle the next notification. Return whether it says that the process is ready."""
        try:
            text, fds, _, _ = socket.recv_fds(self.socket, 4096, 253)
        except BlockingIOError:
            if os.waitpid(self.pid, os.WNOHANG)[0]:
                self.pid = 0
                sys.exit(f"sluice has ended:\n{Path('log').read_text()[-2000:]}")
            return False

        said = dict(line.split("=", 1) for line in text.decode().splitlines())
        if "FDSTOREREMOVE" in said:
            self.release(said["FDNAME"])
        for fd in fds:
            self.kept.append((said["FDNAME"], fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, KEPT_FD)))
            os.close(fd)
        return "READY" in said

    def release(self, only: str | None = None) -> None:
        for name, fd in list(self.kept):
            if only in (None, name):
                self.kept.remove((name, fd))
                os.close(fd)

    def end(self, how: signal.Signals) -> None:
        if self.pid:
            os.kill(self.pid, how)
            os.waitpid(self.pid, 0)
            self.pid = 0


def write_config(sizes: Sizes, store: str) -> None:
    text = f"""core = [{{ name = "all" }}]
control = {{ drain = "1h", stall = "1h" }}
ring.serve = [{{ name = "out", core = "all", ring = "/dev/shm/feed", bind = "{SERVED}" }}]
[[store]]
name = "main"
core = "all"
path = "store"
{store}
[[feed]]
name = "feed"
protocol = "moldudp64"
core = "all"
store = "main"
publish = "/dev/shm/feed"
{sizes.feed}
"""
    for side, port in enumerate(PORTS):
        group = f"{traffic.address(side, 0)}:{traffic.PORT}"
        text += f'[[feed.side]]\nname = "{"AB"[side]}"\ninterface = "{port}"\ngroups = ["{group}"]\n'
    for port in PORTS:
        text += f'[[interface]]\nname = "{port}"\ncores = ["all"]\n{sizes.interface}\n'
    Path("sluice.toml").write_text(text)


def lost(program: Path, first: int, last: int) -> int:
    """Count the messages of a range that the store lacks."""
    query = [program, "store", "query", "store", "--partial", "--format", "jsonl", "--sequence", f"{first}..{last}"]
    rows = map(json.loads, wire.run(*query, codes=(0, 3)).splitlines())
    return last + 1 - first - len({row["sequence"] for row in rows if row["kind"] == "message"})


def gaps(program: Path, exchange: Exchange, case: str, sizes: Sizes) -> list[int]:
    """Return the lost milliseconds of each restart."""
    service, ranges = Service(program), []
    with ExitStack() as cleanup:
        cleanup.callback(service.release)
        cleanup.callback(service.end, signal.SIGKILL)
        if case == "large_store":
            write_config(sizes, TINY_SEGMENTS)
            service.start()
            wait("the store is large", lambda: len(list(Path("store").glob("*.tri"))) >= sizes.segments, 0.5)
            # A stop would first make all the segments that a slow disk still owes.
            service.end(signal.SIGKILL)

        write_config(sizes, sizes.store)
        service.start()
        for run in range(sizes.runs):
            if case == "hung_mirror":
                copy = Path(f"/dev/shm/copy-{run}")
                mirror = subprocess.Popen([program, "ring", "mirror", SERVED, copy], stderr=subprocess.DEVNULL)
                cleanup.enter_context(mirror)
                cleanup.callback(mirror.kill)
                wait("the mirror has a copy", copy.exists)
                mirror.send_signal(signal.SIGSTOP)

            first = exchange.sent + 1
            exchange.let_pass(sizes.pause_ms)
            service.end(signal.SIGKILL if case == "crash" else signal.SIGINT)
            service.start()
            exchange.let_pass(sizes.pause_ms)
            ranges.append((first, exchange.sent))

        exchange.let_pass(sizes.pause_ms)
        service.end(signal.SIGTERM)
    return [lost(program, first, last) for first, last in ranges]


def main() -> None:
    """Print a line for each figure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("only", nargs="?", choices=CASES, help="only this case")
    parser.add_argument("--small", action="store_true", help="a test with small sizes")
    args = parser.parse_args()
    program, sizes = args.program.resolve(), SMALL if args.small else FULL
    folder = commands.ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "bench-programs/restart"

    wire.enter_namespaces()
    # The script reads notifications only during a start. With the default of 10, the program would block in a later one.
    Path("/proc/sys/net/unix/max_dgram_qlen").write_text("100000")
    os.sched_setaffinity(0, {wire.SENDER_CPU, wire.PROGRAM_CPU})
    exchange = Exchange()
    exchange.start()

    for case in [args.only] if args.only else CASES:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        os.chdir(folder)
        samples = gaps(program, exchange, case, sizes)
        print("figure", json.dumps({"name": f"restart/{case}", "unit": "ms", "samples": samples}), flush=True)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
