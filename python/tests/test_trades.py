"""The table `trades`: the published trades of real days, and the same rows as the SQL view."""

from __future__ import annotations

import collections
import contextlib
import csv
import gzip
import importlib
import os
import pickle
import struct
import subprocess
import sys
import warnings
from collections.abc import Iterable, Sequence
from decimal import Decimal
from pathlib import Path
from unittest import mock

import duckdb
from support import PATIENCE, PROGRAM, ROOT, Case, run
from test_tables import DATA, needs_data

import sluice

CASES = (DATA / "../cases/trades/data").resolve()
CME = (DATA / "feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap").resolve()
SCHEMA = (DATA / "sbe/schemas/cme-mdp3-v9.xml").resolve()
# 2025-07-17, midnight in New York.
MIDNIGHT_NS = 1_752_724_800 * 10**9
PCAP_HEADER = struct.pack("<IHHiIII", 0xA1B23C4D, 2, 4, 0, 0, 65535, 1)


def rows(path: Path) -> list[dict[str, str]]:
    """Read a CSV file."""
    with path.open(newline="") as file:
        return list(csv.DictReader(file))


def records(capture: bytes) -> Iterable[bytes]:
    """Split a pcap file behind its header."""
    at = 24
    while at < len(capture):
        end = at + 16 + int.from_bytes(capture[at + 8 : at + 12], "little")
        yield capture[at:end]
        at = end


def as_mold(day_file: bytes) -> Iterable[bytes]:
    """Put each message of an ITCH day file into a record of a pcap file."""
    at, number = 0, 1
    while at < len(day_file):
        message = day_file[at : at + 2 + int.from_bytes(day_file[at : at + 2], "big")]
        payload = b"000012345B" + struct.pack("!QH", number, 1) + message
        ip = struct.pack("!BxH4xBB2x4B4B", 0x45, 28 + len(payload), 8, 17, 10, 0, 0, 1, 233, 54, 12, 111)
        frame = bytes(12) + b"\x08\0" + ip + struct.pack("!4H", 999, 26477, 8 + len(payload), 0) + payload
        ns = MIDNIGHT_NS + int.from_bytes(message[7:13], "big") + 50_000
        yield struct.pack("<4I", *divmod(ns, 10**9), len(frame), len(frame)) + frame
        at, number = at + len(message), number + 1


def deliver(folder: Path, header: bytes, packets: Sequence[bytes]) -> Path:
    """Cut a capture into short files in two subfolders, as a vendor does."""
    for number, first in enumerate(range(0, len(packets), 1000)):
        file = folder / str(number % 2) / f"{number}.pcap.gz"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(gzip.compress(header + b"".join(packets[first : first + 1000]), 1))
    return folder


class Site:
    """Gives each source to the tables of its host, and to one merged store of its feed."""

    def __init__(self) -> None:
        """Begin without a feed."""
        self.data = DATA.resolve()
        self.schemas: dict[str, set[str]] = collections.defaultdict(set)

    def run(self, *words: str | Path) -> str:
        """Run the program."""
        return run(*words)

    def tables(self, source: str | Path, feed: str, box: str, *flags: str) -> None:
        """Convert a source that can have trades."""
        if feed not in ("pair", "days", "nasdaq", "breaks", "plus", "futures", "arl", "deep", "vendor", "cme"):
            return
        run("store", "tables", source, "--out", "lake", "--feed", feed, "--box", box, "--partial", *flags)
        self.schemas[feed] |= {flag for flag in flags if flag.startswith("--schema")}
        protocol = [flag for flag in flags if flag.startswith("--protocol")]
        run("feed", "arbitrate", source, "--out", f"merged-{feed}", *protocol)

    def break_date(self, *_: str) -> None:
        """Leave out the damaged files, which only a query of one date can skip."""


@needs_data
class Trades(Case):
    """From a vendor's folder to its trades."""

    def trades(self, source: Path, *flags: str) -> list[dict[str, str]]:
        """Ask for the trades."""
        return list(csv.DictReader(run("store", "query", source, "--table", "trades", *flags).splitlines()))

    def deep(self) -> Path:
        """Return a folder with a real morning of DEEP."""
        capture = gzip.decompress((CASES / "20231002_DEEP.pcap.gz").read_bytes())
        return deliver(self.folder / "iex", capture[:24], list(records(capture)))

    def nasdaq(self) -> Path:
        """Return a folder with a real day of one stock."""
        day = gzip.decompress((CASES / "07172025.NASDAQ_ITCH50.gz").read_bytes())
        return deliver(self.folder / "nasdaq", PCAP_HEADER, list(as_mold(day)))

    def test_iex_has_the_published_trades(self) -> None:
        published = rows(CASES / "deep.trades.csv")
        trades = self.trades(self.deep(), "--symbol=TSLA,GOOGL", "--day=2023-10-02", "--partial")
        got = [(row["time_ns"], row["symbol"], row["trade_id"], Decimal(row["price"])) for row in trades]
        names = "Exchange Timestamp", "Symbol", "Trade ID"
        self.assertEqual(got, [(*(row[name] for name in names), Decimal(row["Price"])) for row in published])

    def test_nasdaq_has_the_published_trades(self) -> None:
        expected = [(row["time_ns"], row["size"], Decimal(row["price"])) for row in rows(CASES / "arl.trades.csv")]
        got = [(row["time_ns"], row["size"], Decimal(row["price"])) for row in self.trades(self.nasdaq())]
        self.assertEqual(got, expected)

    def test_cme_has_the_totals_of_another_decoder_and_the_names_of_a_file(self) -> None:
        trades = self.trades(CME, f"--schema={SCHEMA}")
        sums = [sum(Decimal(row[column]) for row in trades) for column in ("size", "raw_price")]
        self.assertEqual((len(trades), *sums), (355, 1085, Decimal("90961.75")))

        # The prices of a product with fractions need no factor.
        run("feed", "arbitrate", CME, "--out", self.folder / "cme")
        file = self.folder / "secdef.dat"
        for fraction, factor in ("", Decimal("0.01")), ("37702=8|", 1):
            file.write_text(f"35=d|55=MADEUP|48=411873|9787=0.010000000|{fraction}\n".replace("|", "\1"))
            store = pickle.loads(pickle.dumps(sluice.store(self.folder / "cme", SCHEMA, definitions=file)))
            with warnings.catch_warnings(action="ignore"):
                named = store.table("trades", "MADEUP").to_pylist()
            expected = [Decimal(row["raw_price"]) * factor for row in trades if row["instrument"] == "411873"]
            self.assertEqual([row["price"] for row in named], expected)
            self.assertEqual(str(named[0]["trading_date"]), "2016-11-14")

    def test_the_cases_of_five_venues_pass(self) -> None:
        variables = {**os.environ, "SLUICE": PROGRAM, "SLUICE_DATA": str(DATA.resolve())}
        variables["SLUICE_PYTHON"] = sys.executable
        variables["PATH"] = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
        for script in "venues/cases.py", "evaluate/trades_of_a_symbol.py":
            words = [sys.executable, str(CASES.parents[1] / script)]
            ended = subprocess.run(words, env=variables, capture_output=True, text=True, timeout=PATIENCE)
            self.assertEqual(ended.returncode, 0, ended.stdout + ended.stderr)

    def test_the_table_has_the_rows_of_the_view(self) -> None:
        self.enterContext(contextlib.chdir(self.folder))
        self.enterContext(mock.patch.object(sys, "path", [str(ROOT / "dataplane/tests/engines"), *sys.path]))
        self.enterContext(mock.patch.object(sys, "dont_write_bytecode", True))
        cases, site = importlib.import_module("engine_cases"), Site()
        for case in cases.copies, cases.columns, cases.itch, cases.iex, cases.cme, cases.published:
            list(case(site))
        site.tables(self.deep(), "deep", "a")
        site.tables(self.nasdaq(), "vendor", "a")
        site.tables(CME, "cme", "a", f"--schema={SCHEMA}")

        self.assertEqual(len(site.schemas), 10)
        for feed, schemas in site.schemas.items():
            with self.subTest(feed), duckdb.connect() as engine:
                flags = "--table", "trades", "--partial", "--out", f"{feed}.parquet", *schemas
                run("store", "export", f"merged-{feed}", *flags)
                engine.execute(run("store", "sql", "lake", "--feed", feed))
                self.compare(engine.sql(f"from '{feed}.parquet'"), engine.sql(f"from {feed}.trades"))

    def compare(self, table: duckdb.DuckDBPyRelation, view: duckdb.DuckDBPyRelation) -> None:
        """Allow one difference: the view lacks the aggressor of a replaced order."""
        self.assertEqual((table.columns, table.types), (view.columns, view.types))
        order = "trading_date, _stream, _sequence, instrument, turn, raw_price"
        own, right = table.order(order).fetchall(), view.order(order).fetchall()
        self.assertTrue(right)
        self.assertEqual(len(own), len(right))

        at = table.columns.index("aggressor")
        for row, wanted in zip(own, right, strict=True):
            is_itch = "moldudp64" in row[table.columns.index("_stream")]
            self.assertEqual((*row[:at], None, *row[at + 1 :]) if is_itch and wanted[at] is None else row, wanted)
