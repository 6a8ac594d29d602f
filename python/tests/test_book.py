"""The table `book`."""

from __future__ import annotations

import bisect
import csv
import gzip
import itertools
import lzma
import os
import pickle
import re
import struct
import subprocess
import sys
from collections.abc import Iterator, Sequence
from decimal import Decimal
from pathlib import Path

import duckdb
import pyarrow
import pyarrow.parquet
from support import PROGRAM, ROOT, Case, run, whole
from test_tables import DATA, needs_data

import sluice

REAL = DATA / "../cases/trades/data"
DAY = "07172025.NASDAQ_ITCH50.gz"
SECOND = 10**9
ES = 37699
Quote = tuple[Decimal | None, ...]


def blocks(heading: str) -> list[str]:
    """Return the code blocks of a section of the manual."""
    manual = (ROOT / "docs/book.md").read_text() + (ROOT / "docs/reference/book.md").read_text()
    section = manual.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)


def published(column: str) -> list[tuple[int, Quote]]:
    """Return a column of ARL's published book, with the best bid and ask."""
    with gzip.open(REAL / "arl.book.csv.gz", "rt") as file:
        return [
            (int(row[column]), tuple(Decimal(row[name]) if row[name] else None for name in ("bid_px_00", "ask_px_00")))
            for row in csv.DictReader(file)
        ]


def standing(quotes: list[tuple[int, Quote]], at: int) -> Quote:
    """Return the last quote up to a time or a sequence."""
    return quotes[bisect.bisect_right(quotes, at, key=lambda quote: quote[0]) - 1][1]


def cme_entries(capture: bytes) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield the packet, template, time and bytes of each book entry (46) and trade (48), by CME's schema 9."""
    at = 24
    while at < len(capture):
        frame = capture[at + 16 : at + 16 + struct.unpack_from("<I", capture, at + 8)[0]]
        at += 16 + len(frame)
        rest = frame[54 : 34 + int.from_bytes(frame[38:40], "big")]
        while rest:
            size, _, template = struct.unpack_from("<3H", rest)
            if template in (46, 48):
                time_ns, length, count = struct.unpack_from("<Q3xHB", rest, 10)
                yield from ((at, template, time_ns, rest[24 + length * nth :]) for nth in range(count))
            rest = rest[size:]


def es_trades(capture: bytes) -> Iterator[tuple[int, Decimal, int, Quote]]:
    """Yield each trade of ES with the best prices before the first entry of its packet and time, without sluice."""
    sides: dict[bytes, list[Decimal | None]] = {b"0": [None] * 10, b"1": [None] * 10}
    before: dict[tuple[int, int], Quote] = {}
    for packet, template, time_ns, entry in cme_entries(capture):
        quote = before.setdefault((packet, time_ns), (sides[b"0"][0], sides[b"1"][0]))
        units, size, instrument, level, action, side = struct.unpack_from("<qii8xBBc", entry)
        price = Decimal(units).scaleb(-9)
        if instrument == ES and template == 48:
            yield time_ns, price, size, quote
        elif instrument == ES and side in sides:
            old = sides[side]
            new, change, delete = [price, *old[level - 1 : -1]], [price, *old[level:]], [*old[level:], None]
            sides[side] = old[: level - 1] + (new, change, delete)[action]


def with_definition(capture: bytes) -> bytes:
    """Put a packet first that defines ES, with the display factor 0.01 and the depth 10."""
    block = bytearray(216)
    struct.pack_into("<20si", block, 35, b"ESU9", ES)
    struct.pack_into("<qB", block, 99, SECOND // 100, 255)
    body = block + struct.pack("<HBHB3sbHBHB", 9, 0, 4, 1, b"GBX", 10, 4, 0, 5, 0)
    frame = bytearray(capture[40:94]) + struct.pack("<5H", 10 + len(body), len(block), 54, 1, 9) + body
    struct.pack_into(">H", frame, 16, len(frame) - 14)
    struct.pack_into(">HH", frame, 38, len(frame) - 34, 0)
    struct.pack_into("<I", frame, 42, struct.unpack_from("<I", frame, 42)[0] - 1)
    return capture[:32] + struct.pack("<II", len(frame), len(frame)) + frame + capture[24:]


class Book(Case):
    """`Store.table("book")`."""

    def test_the_rows_are_those_of_the_command(self) -> None:
        store = sluice.store(whole())
        symbol = store.table("trade")["symbol"][0].as_py()
        file = self.folder / "book.parquet"
        run("store", "export", whole(), "--table", "book", "--symbol", symbol, "--levels", "3", "--out", file)
        rows = pickle.loads(pickle.dumps(store.scan("book", symbol, levels=3)))
        self.assertEqual(pyarrow.table(rows), pyarrow.parquet.read_table(file))
        self.assertRaisesRegex(ValueError, "1 to 50 levels", store.table, "book", levels=-1)
        self.assertRaisesRegex(ValueError, "book has levels", store.table, "trade", levels=2)
        self.assertRaisesRegex(ValueError, "no message of NONE", store.table, "book", "NONE")


@needs_data
class Manual(Case):
    """The recipes of docs/book.md."""

    def setUp(self) -> None:
        """Give the real files the names that the manual uses."""
        super().setUp()
        self.capture = lzma.decompress((DATA / "../cases/trading-day/data/cme-310-a.pcap.xz").read_bytes())
        (self.folder / "es.pcap").write_bytes(self.capture)
        (self.folder / "cme.xml").symlink_to((DATA / "sbe/schemas/cme-mdp3-v9.xml").resolve())
        (self.folder / DAY).write_bytes((REAL / DAY).read_bytes())

    def execute(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the folder."""
        path = f"{Path(PROGRAM).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "MPLBACKEND": "Agg", "MPLCONFIGDIR": str(self.folder)}
        ended = subprocess.run(words, cwd=self.folder, env=environment, capture_output=True, text=True)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        return ended

    def check(self, shell: str, query: str, want: Sequence[tuple[object, ...]]) -> None:
        """Run the commands, and compare the rows of the query."""
        self.execute("sh", "-ec", shell)
        with duckdb.connect() as engine:
            engine.execute(f"set file_search_path = '{self.folder}'")
            for row, right in zip(engine.sql(query).fetchall(), want, strict=True):
                self.assertEqual(row, right)

    def test_an_instant_has_the_published_quote(self) -> None:
        shell, shown = blocks("The book at an instant")
        lines = self.execute("sh", "-ec", shell).stdout.splitlines()
        self.assertEqual(["…," + line.split(",", 6)[6] for line in lines], shown.splitlines())
        (row,) = csv.DictReader(lines)
        opening = standing(published("time_ns"), 1_752_759_000 * SECOND)
        self.assertEqual((Decimal(row["bid_px_00"]), Decimal(row["ask_px_00"])), opening)

    def test_samples_have_the_published_quotes(self) -> None:
        quotes = published("time_ns")
        last_change = max(new[0] for old, new in itertools.pairwise(quotes) if old[1] != new[1])
        seconds = range((quotes[0][0] // SECOND + 1) * SECOND, last_change, SECOND)
        shell, query, _ = blocks("Samples")
        self.check(shell, query, [("ARL", ns, *standing(quotes, ns), "complete") for ns in seconds])

    def test_a_sample_has_the_last_row_of_its_nanosecond(self) -> None:
        """Each second has 50 bids with one time, and each bid is a dollar higher than the one before."""

        def message(kind: bytes, second: int, rest: bytes) -> bytes:
            return struct.pack(">HcHH", 11 + len(rest), kind, 1, 0) + (second * SECOND).to_bytes(6, "big") + rest

        orders = (struct.pack(">QcI8sI", price, b"B", 1, b"ARL     ", price * 10_000) for price in range(1, 5001))
        adds = b"".join(message(b"A", nth // 50 + 1, order) for nth, order in enumerate(orders))
        (self.folder / DAY).write_bytes(gzip.compress(message(b"S", 0, b"O") + adds + message(b"S", 101, b"C")))
        shell, query, _ = blocks("Samples")
        midnight = 1_752_724_800
        self.check(shell, query, [("ARL", (midnight + n) * SECOND, 50 * n, None, "complete") for n in range(1, 101)])

    def test_trades_of_itch_have_the_published_quotes(self) -> None:
        quotes = published("sequence")
        _, *trades = csv.reader((REAL / "arl.trades.csv").read_text().splitlines())
        want = [
            ("ARL", int(time_ns), Decimal(price), int(size), *standing(quotes, int(sequence) - 1), "complete")
            for sequence, time_ns, price, size, _ in trades
        ]
        shell, query = blocks("Trades with their quotes")
        self.check(shell, query, want)

    def test_trades_of_cme_have_the_quotes_of_another_decoder(self) -> None:
        (self.folder / "es.pcap").write_bytes(with_definition(self.capture))
        shell, query = blocks("Trades with their quotes")
        want = [
            ("ESU9", time_ns, price / 100, size, *(side and side / 100 for side in quote), "complete")
            for time_ns, price, size, quote in es_trades(self.capture)
        ]
        self.assertGreater(len(want), 800)
        self.check(shell.replace(DAY, "es.pcap --schema cme.xml"), f"from ({query}) where name = 'ESU9'", want)

    def test_a_capture_leads_to_a_plot(self) -> None:
        shell, plot = blocks("From a file to a plot")
        self.execute("sh", "-ec", shell)
        ended = self.execute(sys.executable, "-P", "-c", plot + blocks("Samples")[-1])
        self.assertRegex(ended.stderr, "LossWarning: the book has .* first cause: lost on every side")
        self.assertRegex(ended.stdout, r"stale +3[01]\n")
        self.assertGreater((self.folder / "book.png").stat().st_size, 10_000)
