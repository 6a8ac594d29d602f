"""Speed of `getLedgers`, the stream's delay beside its clients, and the delay of `ledger events`.

    python3 bench/programs/stellar.py PROGRAM [ONLY] [--runs N] [--small FOLDER]

The ledgers are the real pubnet ledgers 63092990 and 57500008 in turns. Only their headers are changed, so that they are one chain.
A delay begins before the node's last write, and the node writes 64 KiB at a time. It needs two CPUs.
"""

import argparse
import contextlib
import hashlib
import json
import os
import re
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from commands import ROOT

DATA = Path(os.environ.get("SLUICE_DATA", ROOT / "../shared/data"))
# The number of events is from digests.tsv beside the ledgers.
LEDGERS = {63092990: 636, 57500008: 501}
PUBLIC = "Public Global Stellar Network ; September 2015"
FIRST, PIECE, CLIENTS = 70_000_000, 64 << 10, 8
# LedgerHeader after ledgerSeq, with an empty extension (Stellar-ledger.x).
HEADER_TAIL = 172


class Chain:
    """Gives one ledger after the other, each with its record mark and its number of events."""

    def __init__(self, program, home):
        self.metas = []
        for number in LEDGERS:
            file, folder = DATA / f"../cases/ledger/data/ledgers/pubnet-{number}.xdr.zstd", home / str(number)
            read = ["import", file, "--data-dir", folder, "--network-passphrase", PUBLIC]
            for words in (read, ["export", folder, "--out", home / f"plain-{number}"]):
                subprocess.run([program, "ledger", *words], check=True, capture_output=True)
            self.metas.append((number, (home / f"plain-{number}/ledger-{number}.xdr").read_bytes()))
        self.sequence, self.hash = FIRST, bytes(32)

    def next(self):
        number, meta = self.metas[self.sequence % 2]
        meta = bytearray(meta)
        at = 8 if meta[7] == 0 else 20
        sequence_at = meta.index(struct.pack(">I", number), at)
        header = slice(at + 32, sequence_at + 4 + HEADER_TAIL)
        assert hashlib.sha256(meta[header]).digest() == meta[at : at + 32], "the header has another form"
        struct.pack_into(">I", meta, sequence_at, self.sequence)
        meta[at + 36 : at + 68] = self.hash
        meta[at : at + 32] = self.hash = hashlib.sha256(meta[header]).digest()
        self.sequence += 1
        return struct.pack(">I", len(meta) | 1 << 31) + meta, LEDGERS[number]


@contextlib.contextmanager
def started(command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.terminate()


class Site:
    """A server whose node is this script."""

    def __init__(self, stack, program, flags, stored):
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.program, self.chain = program, Chain(program, home)
        os.mkfifo(home / "meta")
        command = [program, "ledger", "serve", "--data-dir", home, "--listen", "127.0.0.1:0", "--rpc", "127.0.0.1:0"]
        command += ["--source", "pipe", "--pipe-cmd", f"exec cat {home / 'meta'} >&3", "--rpc-latency-max", "0s", *flags]
        self.server = stack.enter_context(started(command, stderr=stack.enter_context((home / "log").open("w"))))
        self.node = stack.enter_context((home / "meta").open("wb", buffering=0))
        self.bytes = 0
        for _ in range(stored):
            self.write()
            time.sleep(0.01)
        self.stored, self.stored_bytes = stored, self.bytes
        while not (ports := re.findall(r"(?:http|ws)://[0-9.]+:(\d+)", (home / "log").read_text()))[1:]:
            time.sleep(0.01)
        self.rpc, self.url = int(ports[0]), f"ws://127.0.0.1:{ports[1]}"
        while f'"latestLedger":{FIRST + stored - 1},'.encode() not in call(self.rpc, "getHealth", {})[1]:
            time.sleep(0.01)

    def write(self):
        """Returns the time before the last write, and the number of events."""
        record, events = self.chain.next()
        self.bytes += len(record) - 4
        for at in range(0, len(record), PIECE):
            last_ns = time.time_ns()
            self.node.write(record[at : at + PIECE])
        return last_ns, events

    def client(self, stack, *words):
        command = [self.program, "ledger", words[0], self.url, "--start", str(self.chain.sequence), *words[1:]]
        client = stack.enter_context(started(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
        time.sleep(0.3)
        return client


def call(port, method, params):
    """Reads an answer without decoding it. Returns its length and its last bytes."""
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
    head = f"POST / HTTP/1.1\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
    room, total, last = memoryview(bytearray(1 << 20)), 0, b""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall((head + body).encode())
        while count := connection.recv_into(room):
            total, last = total + count, (last + bytes(room[max(0, count - 512) : count]))[-512:]
    return total, last


def read_page(port, limit, form="base64"):
    _, last = call(port, "getLedgers", {"startLedger": FIRST, "pagination": {"limit": limit}, "xdrFormat": form})
    assert f'"cursor":"{FIRST + limit - 1}"'.encode() in last, last


def report(name, unit, samples):
    print("figure", json.dumps({"name": f"stellar/{name}", "unit": unit, "samples": samples}), flush=True)


def pages(args, stack):
    site = Site(stack, args.program, [], args.ledgers)
    for form in ("base64", "json"):
        speeds = []
        for _ in range(args.runs):
            began = time.perf_counter()
            read_page(site.rpc, site.stored, form)
            speeds.append(site.stored_bytes / (time.perf_counter() - began) / 1e6)
        report(f"get_ledgers/{form}", "MB/s", speeds)


def delays(site, client, count, lines):
    """Milliseconds for each of `count` ledgers. `lines` gives the end of a delay."""
    found = []
    for _ in range(count):
        time.sleep(0.05)
        began_ns, events = site.write()
        found.append((lines(client, events) - began_ns) / 1e6)
    return found


def stream(args, stack):
    """The server's core, the node and the subscriber share one CPU. JSON-RPC and its clients have the other."""
    cpus = sorted(os.sched_getaffinity(0))
    stack.callback(os.sched_setaffinity, 0, cpus)
    site = Site(stack, args.program, ["--core", str(cpus[0]), "--spin", "never"], args.ledgers)
    os.sched_setaffinity(0, cpus[:1])
    for child in Path(f"/proc/{site.server.pid}/task").glob("*/children"):
        for process in child.read_text().split():
            os.sched_setaffinity(int(process), cpus[:1])
    follow = site.client(stack, "follow", "--json")
    reader = ["taskset", "-c", str(cpus[-1]), sys.executable, __file__, "-", "--read", f"{site.rpc},{site.stored}"]
    medians = {0: [], CLIENTS: []}
    for run in range(args.runs):
        for clients in sorted(medians, reverse=run % 2 == 1):
            with contextlib.ExitStack() as load:
                readers = [load.enter_context(started(reader)) for _ in range(clients)]
                time.sleep(1 if args.small is None else 0)
                found = delays(site, follow, args.ledgers // 2, lambda client, _: json.loads(client.stdout.readline())["received_ns"])
                assert all(process.poll() is None for process in readers), "a client has failed"
                medians[clients].append(statistics.median(found))
    report("stream/alone", "ms", medians[0])
    report(f"stream/beside_{CLIENTS}_clients", "ms", medians[CLIENTS])
    report("stream/ratio", "x", [loaded / alone for alone, loaded in zip(*medians.values())])


def last_event(client, events):
    while events:
        events -= os.read(client.stdout.fileno(), 1 << 20).count(b"\n")
    return time.time_ns()


def events(args, stack):
    site = Site(stack, args.program, [], 2)
    for name, flags in [("base64", []), ("readable", ["--readable"])]:
        with contextlib.ExitStack() as own:
            client = site.client(own, "events", *flags)
            runs = [sorted(delays(site, client, args.ledgers // 2, last_event)) for _ in range(args.runs)]
        report(f"events/{name}/p50", "ms", [statistics.median(run) for run in runs])
        report(f"events/{name}/p99", "ms", [run[len(run) * 99 // 100] for run in runs])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("only", nargs="?", default="", help="pages, stream or events")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--small", help="only check that the script works")
    parser.add_argument("--read", help=argparse.SUPPRESS)
    args = parser.parse_args()
    while args.read:
        read_page(*map(int, args.read.split(",")))
    args.ledgers = 200 if args.small is None else 4
    for part in (pages, stream, events):
        if args.only in part.__name__:
            with contextlib.ExitStack() as stack:
                part(args, stack)


if __name__ == "__main__":
    main()
