"""The night's work on two hosts that store 96 channels in 32 parts: repairs over loopback, `store verify` and exports.

The first run makes the stores. They stay in target/bench-programs, and take 6 GB.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import NamedTuple

import commands
from night_stores import Feed, copy, make_pair

Figures = Iterator[tuple[str, str, float]]
GAPS, SMALL_GAPS, OLD_SEGMENTS = 200, 27, 8_000


class Cost(NamedTuple):
    """The seconds of one command, and what it has printed."""

    cpu: float
    elapsed: float
    busiest_thread: float
    printed: str

    def count(self, words: str) -> int:
        """Return the number before these words."""
        return int(re.findall(rf"(\d+) {words}", self.printed)[0])


class Night:
    """The cases for one program."""

    def __init__(self, program: Path, small: Path | None) -> None:
        """With a folder in `small`, the cases are tests."""
        self.program = program
        self.is_small = small is not None
        self.folder = small or commands.ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "bench-programs/night"

    def feed(self, full: Feed) -> Feed:
        """Return the feed of a case."""
        return Feed(2_000, min(full.channels, 4), min(full.parts, 2)) if self.is_small else full

    def cost(self, folder: Path, command: str) -> Cost:
        """Run a command. The times of its threads are sampled, so they lack up to 10 ms."""
        with tempfile.TemporaryFile("w+") as log:
            began = time.perf_counter()
            out = subprocess.DEVNULL if command.endswith("--out -") else log
            child = subprocess.Popen([self.program, *command.split()], cwd=folder, stdout=out, stderr=log)
            busiest_ns = 0
            while not (ended := os.wait4(child.pid, os.WNOHANG))[0]:
                with suppress(OSError, IndexError):
                    threads = Path(f"/proc/{child.pid}/task").iterdir() if "--threads" in command else ()
                    for thread in threads:
                        busiest_ns = max(busiest_ns, int((thread / "schedstat").read_text().split()[0]))
                time.sleep(0.01)
            elapsed = time.perf_counter() - began

            _, child.returncode, usage = ended
            log.seek(0)
            if child.returncode:
                sys.exit(f"sluice {command} has failed:\n{log.read()}")
            return Cost(usage.ru_utime + usage.ru_stime, elapsed, busiest_ns / commands.NANOS, log.read())

    def repair(self, folder: Path, feed: Feed, flags: str = "") -> tuple[Cost, float]:
        """Make the store `repaired`. Return the command's cost, and the CPU seconds of the server."""
        copy(folder / "holed", folder / "repaired")
        words = [str(self.program), "store", "serve", "whole", "--listen", "127.0.0.1:0"]
        with subprocess.Popen(words, cwd=folder, stdout=subprocess.PIPE, text=True) as server:

            def server_cpu() -> float:
                ticks = Path(f"/proc/{server.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
                return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

            try:
                assert server.stdout
                url = server.stdout.readline().split()[-1]
                before = server_cpu()
                flags += f" {feed.times(0.01, 0.99)} --no-verify"
                return self.cost(folder, f"store repair repaired {url} {flags}"), server_cpu() - before
            finally:
                server.terminate()

    def scattered(self, name: str, feed: Feed, gaps: int, old_segments: int = 0) -> tuple[Cost, float]:
        """Repair single lost packets."""
        lost = set(Random(2).sample(range(feed.packets // 50, feed.packets * 49 // 50), gaps))
        return self.repair(make_pair(self.program, self.folder / name, feed, lost.__contains__, old_segments), feed)

    def opening(self) -> Figures:
        """Repair the same few gaps in a new store and in an old one."""
        feed = self.feed(Feed(100_000))
        new, new_server = self.scattered("new", feed, SMALL_GAPS)
        old, old_server = self.scattered("old", feed, SMALL_GAPS, 4 if self.is_small else OLD_SEGMENTS)
        yield "cpu_of_old_segments", "s", old.cpu + old_server - new.cpu - new_server

    def gaps(self) -> Figures:
        """Repair many gaps of one long channel."""
        repair, server_cpu = self.scattered("gaps", self.feed(Feed(20_000_000, channels=1, parts=1)), GAPS)
        yield "fetched", "messages", repair.count("messages of")
        yield "cpu", "ms/gap", (repair.cpu + server_cpu) * 1000 / GAPS

    def with_outage(self) -> tuple[Path, Feed]:
        """Return the stores in which all channels lack the middle half."""
        feed = self.feed(Feed(5_000_000))
        lost = range(feed.packets // 4, feed.packets * 3 // 4)
        return make_pair(self.program, self.folder / "outage", feed, lost.__contains__), feed

    def verify(self) -> Figures:
        """Check the whole store."""
        cost = self.cost(self.with_outage()[0], "store verify whole")
        yield "cpu", "ns/message", cost.cpu * commands.NANOS / cost.count("records")
        yield "elapsed", "ns/message", cost.elapsed * commands.NANOS / cost.count("records")

    def outage(self) -> Figures:
        """Repair the outage, and export its time."""
        folder, feed = self.with_outage()
        repair, server_cpu = self.repair(folder, feed)
        to_ns = commands.NANOS / repair.count("messages stored")
        yield "elapsed", "ns/message", repair.elapsed * to_ns
        yield "cpu", "ns/message", repair.cpu * to_ns
        yield "server_cpu", "ns/message", server_cpu * to_ns

        export = f"{feed.times(0.25, 0.75)} --format pcap --out -"
        captured, repaired = (self.cost(folder, f"store export {store} {export}") for store in ("whole", "repaired"))
        yield "export_cpu", "ns/message", captured.cpu * to_ns
        yield "repaired_export_of_captured", "x", repaired.cpu / captured.cpu

        threaded, _ = self.repair(folder, feed, "--threads 8")
        yield "busiest_of_8_threads", "x", threaded.busiest_thread / threaded.cpu


def main() -> None:
    """Print a line for each figure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("only", nargs="?", choices=["opening", "gaps", "verify", "outage"], help="only this case")
    parser.add_argument("--small", type=Path, metavar="FOLDER", help="a test with a few packets, in this folder")
    args = parser.parse_args()

    night = Night(args.program.resolve(), args.small)
    for case in (night.opening, night.gaps, night.verify, night.outage):
        for name, unit, value in case() if args.only in (None, case.__name__) else ():
            figure = {"name": f"night/{case.__name__}/{name}", "unit": unit, "samples": [value]}
            print("figure", json.dumps(figure), flush=True)


if __name__ == "__main__":
    main()
