"""Typed tables, and the fields of a message."""

from __future__ import annotations

import os
import pickle
import re
import subprocess
import sys
import unittest
from decimal import Decimal
from pathlib import Path

import duckdb
import polars
import pyarrow
import pyarrow.parquet
from support import PROGRAM, ROOT, Case, caught, lossy, run, segments, whole

import sluice

DATA = Path(os.environ.get("SLUICE_DATA", ROOT / "../shared/data"))
needs_data = unittest.skipUnless((DATA / "MANIFEST.tsv").is_file(), "needs the real data")


class Tables(Case):
    """`Store.table` and `Store.scan`."""

    @needs_data
    def test_the_manual_leads_from_a_capture_to_sql(self) -> None:
        (self.folder / "day.pcap.gz").symlink_to((DATA / "iex/20180127_IEXTP1_TOPS1.6.pcap.gz").resolve())
        path = f"{Path(PROGRAM).parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "MPLBACKEND": "Agg", "MPLCONFIGDIR": str(self.folder)}
        outputs = []
        manual = (ROOT / "docs/tables.md").read_text() + (ROOT / "docs/reference/tables.md").read_text()
        for language, text in re.findall(r"```(sh|python)\n(.*?)```", manual, re.DOTALL):
            words = ["sh", "-ec", text] if language == "sh" else [sys.executable, "-P", "-c", text]
            ended = subprocess.run(words, cwd=self.folder, env=environment, capture_output=True, text=True)
            self.assertEqual(ended.returncode, 0, ended.stderr)
            outputs.append(ended.stdout)
        self.assertRegex(outputs.pop(0), r"2018-01-27 16:02:00( +│ +6\.\d+){4} +│ +\d+")
        self.assertEqual((outputs[0].count(",AWP,"), outputs[2]), (740, "740 6.638265\n"))
        self.assertRegex(outputs[4], r" 740 \W+ 6\.63826[45]")
        self.assertGreater((self.folder / "awp.png").stat().st_size, 10_000)

    def test_prices_can_be_floats_and_times_timestamps(self) -> None:
        store = sluice.store(whole())
        exact, easy = store.table("trade"), store.table("trade", prices="float", times="timestamp")
        self.assertEqual(easy["price"].to_pylist(), [float(price) for price in exact["price"].to_pylist()])
        for name in ("timestamp_ns", "_capture_ns"):
            self.assertEqual(easy[name], exact[name].cast(pyarrow.timestamp("ns", "UTC")))
        self.assertEqual(easy["trade_id"], exact["trade_id"])
        self.assertRaisesRegex(ValueError, "prices is", store.table, "trade", prices="double")

    @needs_data
    def test_messages_of_unknown_types_give_a_warning(self) -> None:
        capture = DATA / "feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap"
        run("feed", "arbitrate", capture, "--out", self.folder / "cme")
        schemas = pickle.loads(pickle.dumps(sluice.Schemas(f"cme-mdp3={DATA}/sbe/schemas/cme-mdp3-v13.xml")))
        with self.assertWarnsRegex(sluice.LossWarning, "10070 messages with a type that no schema has"):
            sluice.store(self.folder / "cme", schemas).table("MDIncrementalRefreshTradeSummary48")
        store = sluice.store(self.folder / "cme", DATA / "sbe/schemas/cme-mdp3-v9.xml")
        table = store.table("MDIncrementalRefreshTradeSummary42", prices="float", times="timestamp")
        self.assertEqual(sum(entry["MDEntryPx"] for row in table["NoMDEntries"].to_pylist() for entry in row), 90961.75)
        self.assertEqual(table.schema.field("TransactTime").type, pyarrow.timestamp("ns", "UTC"))

    def test_a_table_is_that_of_the_parquet_files_and_of_the_sql(self) -> None:
        store, lake = sluice.store(whole()), self.folder / "lake"
        run("store", "tables", whole(), "--out", lake, "--feed", "deep", "--box", "a")
        written = {path.parts[-4]: path for path in lake.glob("deep/*/*/*/0*.parquet")}
        self.assertLessEqual({"price_level", "trade"}, written.keys() & store.tables)
        for name in written.keys() - {"ranges"}:
            file = pyarrow.parquet.ParquetFile(written[name]).read().drop_columns("_content")
            self.assertEqual(store.table(name), file, name)
        symbols = sorted(set(store.table("trade")["symbol"].to_pylist()))[:2]
        rows = pickle.loads(pickle.dumps(store.scan("trade", symbol=symbols)))
        with duckdb.connect() as database:
            database.execute(run("store", "sql", lake, "--feed", "deep"))
            query = "select _sequence, price from deep.trade where symbol in (?, ?) order by 1"
            expected = database.execute(query, symbols).fetchall()
        self.assertEqual(polars.DataFrame(rows).select("_sequence", "price").rows(), expected)
        self.assertEqual(store.table("trade", symbol=",".join(symbols)).num_rows, len(expected))
        self.assertRaisesRegex(ValueError, "did you mean NONE", store.table, "trade", symbol="none")

    @needs_data
    def test_a_day_file_needs_a_store_and_its_hidden_trades_warn(self) -> None:
        file = DATA / "../cases/trades/data/07172025.NASDAQ_ITCH50.gz"
        with self.assertRaisesRegex(ValueError, "feed arbitrate"):
            sluice.store(file).table("trade")
        run("feed", "arbitrate", file, "--out", self.folder / "day")
        store = sluice.store(self.folder / "day")
        with caught() as warnings:
            self.assertEqual(store.table("trade").num_rows, 35)
            store.scan("trade")
        self.assertEqual(['table "trades"' in str(warning.message) for warning in warnings], [True, True])

    def test_accepted_gaps_warn_and_damage_raises(self) -> None:
        with caught() as warnings:
            sluice.store(lossy()).table("trade", partial=True)
        self.assertEqual([warning.category for warning in warnings], [sluice.LossWarning])
        self.assertRegex(str(warnings[0].message), "15 messages in 2 ranges, .*; next: sluice /")
        store = self.copy(whole())
        damaged = bytearray(segments(store)[0].read_bytes())
        damaged[100_000] ^= 1
        segments(store)[0].write_bytes(damaged)
        with self.assertRaises(sluice.DamageError):
            sluice.store(store).table("price_level")
        with self.assertWarnsRegex(sluice.LossWarning, "the table is incomplete"):
            rest = sluice.store(store).table("price_level", skip_damage=True)
        self.assertTrue(0 < rest.num_rows < sluice.store(whole()).table("price_level").num_rows)

    def test_wrong_arguments_are_refused(self) -> None:
        store = sluice.store(whole())
        with self.assertRaisesRegex(ValueError, "did you mean quote"):
            store.table("quotes")
        with self.assertRaisesRegex(ValueError, "is empty"):
            store.table("trade", symbol=[])
        with self.assertRaisesRegex(ValueError, "line 1: this is not XML"):
            sluice.store(whole(), schemas=ROOT / "python/requirements.txt")


class Fields(Case):
    """The fields of single messages."""

    def test_a_live_message_has_the_fields_of_its_row(self) -> None:
        self.play(whole(), "--flat-out", "--readers", "1")
        rows = {row["_sequence"]: row for row in sluice.store(whole()).table("trade").to_pylist()}
        with sluice.feed(self.ring, start="oldest") as feed:
            trade = next(message for message in feed if message.table == "trade")
        row = {name: value for name, value in rows[trade.sequence].items() if not name.startswith("_")}
        self.assertEqual(trade.fields, row)
        self.assertEqual((trade.symbol, trade.price), (row["symbol"], row["price"]))
        self.assertIsInstance(trade.price, Decimal)
        with self.assertRaisesRegex(AttributeError, 'no field "bid_price": its table is trade'):
            trade.bid_price  # noqa: B018

    @needs_data
    def test_itch_needs_no_schema_and_cme_needs_one(self) -> None:
        itch = DATA / "feeds/Nasdaq.Nasdaq.Equities.TotalView.Itch.v5.0.Multiple.Packets.pcap"
        # Its packets do not follow each other, so most are unplaced.
        subprocess.run([PROGRAM, "feed", "arbitrate", itch, "--out", self.folder / "itch"], capture_output=True)
        self.assertEqual(next(iter(sluice.store(self.folder / "itch").query())).order_id, 23485802)

        cme = DATA / "feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap"
        run("feed", "arbitrate", cme, "--out", self.folder / "cme")
        schemas = sluice.Schemas(DATA / "sbe/schemas/cme-mdp3-v9.xml")
        store = sluice.store(self.folder / "cme", schemas)
        name = "MDIncrementalRefreshTradeSummary42"
        entries = [
            fields["NoMDEntries"] for each in store.query() for table, fields in schemas.decode(each) if table == name
        ]
        self.assertEqual(sum(entry["MDEntrySize"] for group in entries for entry in group), 1085)
        self.assertEqual(store.table(name)["NoMDEntries"].to_pylist(), entries)
        with self.assertRaisesRegex(ValueError, "Schemas"):
            next(iter(store.query())).fields  # noqa: B018
