"""The tables and the book of a repaired store must be those of the whole one. They need messages with real fields."""

import csv
from collections.abc import Iterator, Sequence
from contextlib import ExitStack

import duckdb

from answer import Breach
from capture import Capture, Settings
from host import Host
from judgement import repair
from readers import CODES
from wire import frame, read_pcap, write_pcap

# The lost share of two days' packets, in percent.
LOSSES = {"morning": range(20), "noon": range(20, 30), "evening": range(30, 50), "day": range(50)}
# A repair may change these columns.
OF_STORING = {"_run", "_side"}


def _table(host: Host, store: str, table: str) -> Iterator[dict[str, str]]:
    return csv.DictReader(host.run("store", "query", store, "--table", table).stdout.decode().splitlines())


def _rows(host: Host, store: str, table: str) -> list[list[str]]:
    return [[value for name, value in row.items() if name not in OF_STORING] for row in _table(host, store, table)]


def _lake(host: Host, store: str) -> list[tuple[object, ...]]:
    host.run("store", "tables", store, "--out", f"{store}-tables", "--feed", "deep", "--box", "one")
    with duckdb.connect(config={"threads": 1, "autoinstall_known_extensions": False}) as engine:
        engine.execute(
            host.run(
                "store", "sql", host.folder / f"{store}-tables", "--feed", "deep", "--engine", "duckdb"
            ).stdout.decode()
        )
        return engine.execute("select _sequence, symbol, size from deep.trade order by all").fetchall()


def _runs_of_book(host: Host, store: str) -> int:
    return len({row["_run"] for row in _table(host, store, "book")})


def compare_tables(host: Host, loss: str, way: str) -> Iterator[Breach]:
    """Repair a generated feed of IEX DEEP whose numbers restart in its middle."""
    host.run("feed", "generate", "--protocol", "deep", "--messages", 2_000, "--restarts", 1, "--out", "made.pcap")
    frames = [(ns, frame(to, payload)) for ns, to, payload in read_pcap((host.folder / "made.pcap").read_bytes())]
    kept = [own for at, own in enumerate(frames) if at * 100 // len(frames) not in LOSSES[loss]]
    whole, store = "disk/whole", "disk/store"
    for name, own in (whole, frames), (store, kept):
        (host.folder / f"{name}.pcap").write_bytes(write_pcap(own))
        host.run("feed", "arbitrate", f"{name}.pcap", "--out", name, codes=CODES)

    with ExitStack() as running:
        if way == "running":
            capture = Capture(host, Settings("iex-tp", cores=1, rotates=False, uploads=False, retains_all=True))
            running.callback(capture.process.wait)
            running.callback(capture.process.terminate)
        if way == "imported":
            host.run("feed", "arbitrate", whole, "--out", store)
        else:
            repair(host, store, whole)

    answers: dict[str, list[Sequence[object]]] = {
        "book": [_rows(host, own, "book") for own in (whole, store)],
        "table": [sorted(_rows(host, own, "trade")) for own in (whole, store)],
        "store tables": [_lake(host, own) for own in (whole, store)],
    }
    for name, (expected, got) in answers.items():
        if not expected or got != expected:
            yield name, f"{len(got)} rows that differ from the {len(expected)} of the whole store"

    # An audit asks which rows this host has received.
    sides = {row["_side"] for row in _table(host, store, "trade")}
    if way != "imported" and sides != {"A", ""}:
        yield "table", f"captured and repaired rows have the sides {sides}"

    # Users join trades and quotes by the run.
    if way != "imported" and _runs_of_book(host, store) != _runs_of_book(host, whole):
        yield "book", "the repair has split a run"
