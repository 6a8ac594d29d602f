"""An argument of a query or a table means what a person meant, warns, or is refused."""

from __future__ import annotations

import contextlib
import pickle
import re
import struct
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections import defaultdict
from datetime import datetime
from typing import Any

import duckdb
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
from support import PROGRAM, Case, caught, run, segments, whole
from test_book import blocks
from test_tables import DATA, needs_data

import sluice

EASY: dict[str, Any] = {"prices": "float", "times": "timestamp"}


class Arguments(Case):
    """Times, lists and paths."""

    def setUp(self) -> None:
        """Choose two symbols."""
        super().setUp()
        self.store = sluice.store(whole())
        self.symbols = sorted(set(self.store.table("trade")["symbol"].to_pylist()))[:2]

    def test_an_instant_in_place_of_a_day_warns(self) -> None:
        days = [pd.Timestamp("2024-03-15"), datetime(2024, 3, 15), np.datetime64("2024-03-15", "ns")]
        for day in *days, pd.Timestamp("2024-03-15", tz="America/New_York"):
            self.assertWarnsRegex(sluice.AmbiguousWarning, "one nanosecond", self.store.table, "trade", time=day)
            self.assertWarnsRegex(sluice.AmbiguousWarning, "end = '2024-03-15'", self.store.query, end=day)
        minute = pd.Timestamp("2024-03-15 13:30")
        self.assertWarnsRegex(sluice.AmbiguousWarning, "one nanosecond", self.store.query, time=minute)
        self.assertGreater(self.store.table("book", time=minute).num_rows, 0)
        sluice.feed(store=whole(), time=minute).close()

    def test_a_range_as_the_beginning_of_a_reader_warns(self) -> None:
        with self.assertWarnsRegex(sluice.AmbiguousWarning, "does not stop at its end"):
            sluice.feed(store=whole(), time="2024-03-15T13:30..2024-03-15T13:31").close()

    def test_each_symbol_is_trimmed_and_checked(self) -> None:
        one, two = self.symbols
        for name in "trade", "book":
            want = self.store.table(name, self.symbols)
            for given in f"{one}, {two}", [one, f"{two} "], pa.array(self.symbols), pd.Series(self.symbols):
                self.assertEqual(self.store.table(name, given), want)
            for call in self.store.table, self.store.scan:
                self.assertRaisesRegex(ValueError, f"did you mean {two}", call, name, [one, two.lower()])
                self.assertRaisesRegex(ValueError, "no message of NOSUCH", call, name, [one, "NOSUCH"])
        first = self.store.table("trade", one)["_sequence"][0].as_py()
        for call in self.store.table, self.store.scan:
            with caught() as found:
                call("trade", self.symbols, sequence=(first, first))
            named = [each.category for each in found if f"no row of {two}" in str(each.message)]
            self.assertEqual(named, [sluice.AmbiguousWarning])
        self.assertRaisesRegex(ValueError, "is empty", self.store.table, "trade", f"{one}, ")
        self.assertRaisesRegex(TypeError, "one column", self.store.table, "trade", pd.DataFrame({"S": [one]}))
        with self.assertWarnsRegex(sluice.AmbiguousWarning, "one name"), self.assertRaises(ValueError):
            self.store.table("trade", [f"{one},{two}"])

    def test_the_library_trims_symbols_for_each_caller(self) -> None:
        for name in "trade", "book":
            path, asked, schemas, *_ = self.store.scan(name)._arguments
            rows = sluice.TableStream(path, asked, schemas, name, [f" {each}" for each in self.symbols], False)
            self.assertEqual(rows.read_all(), self.store.table(name, self.symbols))

    def test_the_command_and_http_trim_and_check_symbols(self) -> None:
        one, two = self.symbols
        output = self.start("store", "serve", whole(), "--listen", "127.0.0.1:0").stdout
        assert output is not None
        address = re.findall(r"127\.0\.0\.1:\d+", output.readline())[0]

        def by_http(symbols: str) -> tuple[str, str]:
            query = urllib.parse.urlencode({"table": "trade", "symbol": symbols})
            try:
                with urllib.request.urlopen(f"http://{address}/records?{query}") as answer:
                    return answer.read().decode(), ""
            except urllib.error.HTTPError as refusal:
                with refusal:
                    return "", refusal.read().decode()

        def by_command(symbols: str) -> tuple[str, str]:
            words = [PROGRAM, "store", "query", str(whole()), "--table", "trade", "--symbol", symbols]
            ended = subprocess.run(words, check=False, capture_output=True, text=True)
            return ended.stdout, ended.stderr

        for ask in by_http, by_command:
            with self.subTest(ask.__name__):
                self.assertEqual(ask(f"{one}, {two}")[0].count("\n"), 1 + len(self.store.table("trade", [one, two])))
                self.assertIn(f"did you mean {two}?", ask(f"{one},{two.lower()}")[1])

    def test_a_list_of_sequences_is_no_range(self) -> None:
        two: Any = [5, 9]
        self.assertWarnsRegex(sluice.AmbiguousWarning, "all numbers between", self.store.query, sequence=two)
        self.assertRaisesRegex(ValueError, "one range", self.store.query, sequence=[5, 7, 9])
        self.assertRaisesRegex(TypeError, "no number", self.store.query, sequence=True)

    def test_a_path_means_what_it_means_to_the_shell(self) -> None:
        for path in self.folder, self.folder / "absent":
            self.assertRaises(FileNotFoundError, sluice.store, path)
        self.assertRaisesRegex(ValueError, "path is empty", sluice.store, "")
        (self.folder / "link").symlink_to(whole())
        self.assertEqual(sluice.store(self.folder / "link/../whole").streams, self.store.streams)

    def test_scan_and_table_take_the_same_arguments(self) -> None:
        want = self.store.table("trade", sequence=(1000, 3000), **EASY)
        every = self.store.table("trade")["_sequence"].to_pylist()
        self.assertEqual(want["_sequence"].to_pylist(), [each for each in every if 1000 <= each <= 3000])
        rows = pickle.loads(pickle.dumps(self.store.scan("trade", sequence=(1000, 3000), **EASY)))
        self.assertEqual((pa.table(rows), rows.read_all()), (want, want))
        self.assertEqual(pl.DataFrame(rows)["price"].to_list(), want["price"].to_pylist())
        with duckdb.connect() as engine:
            prices = engine.execute("select price from rows").fetchall()
        self.assertEqual([price for (price,) in prices], want["price"].to_pylist())
        (segment,) = segments(self.copy(whole()))
        damaged = bytearray(segment.read_bytes())
        damaged[100_000] ^= 1
        segment.write_bytes(damaged)
        self.assertRaises(pa.ArrowInvalid, pa.table, sluice.store(segment.parent).scan("trade", **EASY))

    def test_an_empty_book_has_the_types_of_a_filled_one(self) -> None:
        with caught():
            empty = self.store.table("book", sequence=1, **EASY)
        self.assertEqual(empty.num_rows, 0)
        self.assertEqual(empty.schema, self.store.table("book", **EASY).schema)
        self.assertEqual(pa.table(self.store.scan("book", sequence=1, **EASY)), empty)


def quoted_trades(store: sluice.Store, key_of_run: str) -> list[tuple[int, ...]]:
    """Return the sequence, id, bid and ask of each trade, from the bytes of TOPS 1.6 or DEEP 1.0. Absent is -1."""
    quotes: dict[object, tuple[int, int]] = {}
    books: dict[object, dict[bytes, set[int]]] = defaultdict(lambda: {b"8": set(), b"5": set()})
    trades: list[tuple[int, ...]] = []
    for stream, sequence, body in pl.DataFrame(store.query(key_of_run)).select("stream", "sequence", "body").rows():
        key = (stream, body[10:18])
        kind = body[:1]
        if kind == b"T":
            trades.append((sequence, *struct.unpack_from("<q", body, 30), *quotes.get(key, (-1, -1))))
        elif kind == b"B":
            trades = [trade for trade in trades if trade[1:2] != struct.unpack_from("<q", body, 30)]
        elif kind == b"Q":
            bid, ask = struct.unpack_from("<qq", body, 22)
            quotes[key] = (bid or -1, ask or -1)
        elif kind in (b"8", b"5"):
            size, price = struct.unpack_from("<Iq", body, 18)
            book = books[key]
            (book[kind].add if size else book[kind].discard)(price)
            if body[1]:
                quotes[key] = (max(book[b"8"], default=-1), min(book[b"5"], default=-1))
    return sorted(trades)


@needs_data
class Recipe(Case):
    """The manual's join for IEX."""

    def test_each_trade_gets_the_quote_before_it(self) -> None:
        query = blocks("Trades with their quotes")[1]
        for name, capture in ("tops", "20180127_IEXTP1_TOPS1.6.pcap.gz"), ("deep", "DEEP10.first-7884.pcap.gz"):
            store = self.folder / name
            run("feed", "arbitrate", DATA / "iex" / capture, "--out", store)
            last_run = sluice.store(store).streams[-1].key
            for table in "trades", "book":
                flags = "--stream", last_run, "--partial", "--force", "--out", self.folder / f"{table}.parquet"
                run("store", "export", store, "--table", table, *flags)

            with contextlib.chdir(self.folder), duckdb.connect() as engine, caught():
                rows = engine.sql(query).select("coalesce(bid_px_00 * 10000, -1), coalesce(ask_px_00 * 10000, -1)")
                want = [trade[2:] for trade in quoted_trades(sluice.store(store), last_run)]
                self.assertEqual(rows.fetchall(), want)
            self.assertTrue(any(bid > 0 for bid, _ in want))
