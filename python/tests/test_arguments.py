"""An argument and a column mean the same as in the commands, and nanoseconds survive."""

from __future__ import annotations

import csv
import io
import re
import warnings
from datetime import date, datetime
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
from support import MESSAGES, ROOT, Case, duckdb_1, lossy, lossy_query, python, run, shared, whole

import sluice


def printed(*words: str) -> list[int]:
    """Return the arrival indexes that `store query` prints."""
    return [int(row["arrival"]) for row in csv.DictReader(io.StringIO(run("store", "query", whole(), *words)))]


def selected(**arguments: Any) -> list[int]:  # noqa: ANN401
    """Return the arrival indexes of a query."""
    return list(pa.table(sluice.store(whole()).query(**arguments))["arrival"].to_pylist())


class QueryTests(Case):
    """Arguments of a query."""

    def test_a_url_is_no_path(self) -> None:
        calls: list[Any] = [sluice.store, sluice.feed, sluice.Writer, sluice.Schemas, lambda at: sluice.feed(store=at)]
        for call in calls:
            with self.assertRaisesRegex(ValueError, "is a URL"):
                call("s3://firm/day")

    def test_a_trading_day_and_a_group_select_what_the_command_prints(self) -> None:
        day = printed("--day", "2024-03-15")
        self.assertGreaterEqual(len(day), MESSAGES)
        for value in "2024-03-15", date(2024, 3, 15), pd.Timestamp("2024-03-15"):
            self.assertEqual(selected(day=value), day)
        self.assertEqual(selected(stream="239.192.0.1:10378"), printed())
        # These hours end on Saturday, so the session of Friday belongs to that date.
        hours = shared() / "hours.toml"
        hours.write_text("[feed.hours]\nzone = 'UTC'\nopen = ['Mon-Fri 13:30-13:00']")
        self.assertEqual(selected(day="2024-03-16", hours=hours), printed("--day", "2024-03-16", "--hours", str(hours)))
        trades = sluice.store(whole()).table("trade", day=date(2024, 3, 15))
        self.assertEqual(trades, sluice.store(whole()).table("trade"))
        wrong: list[dict[str, Any]] = [
            {"day": "last"},
            {"day": "2024-03"},
            {"day": datetime(2024, 3, 15, 1)},
            {"day": "2024-03-15", "time": "2024-03-15"},
            {"day": "2024-03-15", "hours": shared() / "absent.toml"},
        ]
        for arguments in wrong:
            with self.assertRaises(ValueError):
                selected(**arguments)

    def test_times_and_sequences_select_what_the_command_prints(self) -> None:
        table: dict[tuple[str, str], list[dict[str, Any]]] = {
            ("--time", "1710509398..1710509400"): [
                {"time": "1710509398..1710509400"},
                {"start": "1710509398", "end": "1710509400"},
                {"start": 1710509398.0, "end": 1710509400.0},
                {"start": 1710509398 * 10**9, "end": np.int64(1710509400 * 10**9)},
                {"start": "2024-03-15T09:29:58-04:00", "end": "09:30:00"},
                {"start": datetime(2024, 3, 15, 13, 29, 58), "end": pd.Timestamp("2024-03-15T13:30:00Z")},
            ],
            ("--time", "1710509398"): [{"time": 1710509398}, {"time": np.datetime64("2024-03-15T13:29:58")}],
            ("--time", "2024-03-15"): [
                {"time": date(2024, 3, 15)},
                {"start": date(2024, 3, 15), "end": date(2024, 3, 15)},
                {"start": datetime.min, "end": np.datetime64("9999-01-01T00:00")},
            ],
            ("--sequence", "100..199"): [
                {"sequence": "100..199"},
                {"sequence": range(100, 200)},
                {"sequences": (100, 199)},
                {"sequences": (100, 199), "stream": "iex-tp"},
            ],
            ("--sequence", "7"): [{"sequence": 7}],
            ("--arrival", "4000.."): [{"arrival": "4000.."}],
        }
        for words, calls in table.items():
            expected = printed(*words)
            for arguments in calls:
                with self.subTest(str(arguments)):
                    self.assertEqual(selected(**arguments), expected)

    def test_seconds_in_place_of_ns_keep_their_meaning_and_warn(self) -> None:
        warnings.simplefilter("ignore", sluice.LossWarning)
        with self.assertWarnsRegex(sluice.AmbiguousWarning, "start = 1710509398 is ns since 1970"):
            self.assertRaisesRegex(
                pa.ArrowInvalid, "not running: from 1970", selected, start=1710509398, end=1710509400
            )
        with self.assertWarnsRegex(sluice.AmbiguousWarning, "first ns of this date"):
            self.assertEqual(selected(end=np.datetime64("2024-03-15")), [])

    def test_a_range_that_cannot_be_meant_is_refused(self) -> None:
        wrong: list[tuple[dict[str, Any], str]] = [
            ({"start": "2024-03-16", "end": "2024-03-15"}, "ends before it begins"),
            ({"start": datetime(2024, 3, 16), "end": date(2024, 3, 15)}, "is before start"),
            ({"start": pd.NaT}, "not a time"),
            ({"end": np.datetime64("NaT", "ns")}, "not a time"),
            ({"sequences": (9, 5)}, "larger than the last"),
            ({"sequence": -1}, "not a range"),
            ({"sequence": 5, "start": "2024-03-15"}, "give either"),
            ({"stream": "nothing-like-it"}, "iex-tp/"),
        ]
        for arguments, text in wrong:
            with self.subTest(str(arguments)), self.assertRaisesRegex(ValueError, text):
                sluice.store(whole()).query(**arguments)


class FeedTests(Case):
    """Arguments of a feed."""

    def first(self, **arguments: Any) -> int:  # noqa: ANN401
        """Return the first sequence of the store as a feed."""
        return next(sluice.feed(store=whole(), **arguments)).sequence

    def test_a_feed_begins_at_each_kind_of_time(self) -> None:
        expected = next(iter(sluice.store(whole()).query(time="1710509399.."))).sequence
        self.assertGreater(expected, 1)
        for start in ("2024-03-15T13:29:59Z", 1710509399.0, np.datetime64("2024-03-15T13:29:59")):
            self.assertEqual((self.first(start=start), self.first(time=start)), (expected, expected), start)
        for number in (1710509399, "1710509399", 1710509399 * 10**9):
            self.assertEqual(self.first(time=number), expected, number)
        self.assertEqual(self.first(start=date(2024, 3, 15)), 1)
        self.assertEqual([self.first(start=77), self.first(start="77"), self.first(sequence=77)], [77] * 3)

    def test_an_ambiguous_start_or_stream_warns(self) -> None:
        with self.assertWarnsRegex(sluice.AmbiguousWarning, "looks like a time") as caught:
            sluice.feed(store=whole(), start=1710509400 * 10**9)
        self.assertEqual(caught.filename, __file__)
        with self.assertWarnsRegex(sluice.AmbiguousWarning, "nothing-like-it.*iex-tp/"):
            sluice.feed(store=whole(), stream="nothing-like-it")
        self.play(whole(), "--flat-out", "--readers", "2")
        with self.assertWarnsRegex(sluice.AmbiguousWarning, "records of the ring"):
            by_start = sluice.feed(self.ring, start=50)
        by_name = sluice.feed(self.ring, ring_sequence=50)
        self.assertEqual((next(by_start).sequence, next(by_name).sequence), (49, 49))
        with self.assertRaisesRegex(ValueError, "give store ="):
            sluice.feed(self.ring, sequence=50)
        with self.assertRaisesRegex(ValueError, "only one"):
            sluice.feed(store=whole(), start="new", sequence=50)

    def test_kind_and_side_can_be_compared_with_texts_and_with_numbers(self) -> None:
        records = next(sluice.feed(store=whole()).batches(100)).records
        self.assertEqual(records["kind"].dtype, np.uint8)
        for is_message in (records["kind"] == "message", records["kind"] == sluice.Kind.MESSAGE):
            self.assertEqual((type(is_message), is_message.sum()), (np.ndarray, len(records) - 1))
        self.assertEqual((records[5:]["side"] != "A").sum(), 0)
        self.assertIsInstance(records["kind"].max(), np.uint8)
        with self.assertRaisesRegex(ValueError, "write one of message"):
            records[records["kind"] == "messages"]
        kind: object = next(sluice.feed(store=whole())).kind
        self.assertTrue(kind == sluice.Kind.MESSAGE and kind != sluice.Kind.GAP)


class ColumnTests(Case):
    """Columns of a table."""

    def test_released_columns_keep_their_place_and_type(self) -> None:
        schema = pa.table(sluice.store(whole()).query()).schema
        names = "arrival stream kind side flags sequence last capture_ns send_ns body capture_unix_ns send_unix_ns"
        self.assertEqual(schema.names, [*names.split(), "filled"])
        self.assertEqual((schema.field("flags").type, schema.field("kind").type.value_type), (pa.uint16(), pa.utf8()))

    def test_the_columns_of_an_export_are_the_same(self) -> None:
        run("store", "export", lossy(), "--partial", "--out", self.folder / "export.parquet")
        table = pa.table(lossy_query(columns="export"))
        self.assertEqual(table, pq.read_table(self.folder / "export.parquet"))

    def test_pandas_keeps_each_nanosecond_also_beside_gaps(self) -> None:
        result = lossy_query(events=True)
        frame = pd.DataFrame.from_arrow(result)
        self.assertEqual(list(frame.capture_unix_ns), [m.capture_ns for m in result])
        self.assertEqual(list(frame.send_unix_ns), [m.send_ns or 0 for m in result])

    def test_the_manual_finds_300_ns_with_duckdb_1_and_2(self) -> None:
        run("feed", "split", shared() / "s.pcapng", "--out-dir", self.folder, "--delay-b", "300ns")
        for side in "ab":
            capture = self.folder / f"{side}.pcap"
            run("feed", "arbitrate", capture, capture, "--out", self.folder / side)
        self.assertEqual(sluice.store(self.folder / "b").streams[0].messages, MESSAGES)
        example = re.findall(r"```python\n(.*?)```", (ROOT / "docs/python.md").read_text(), re.DOTALL)[1]
        code = f"import os, sys; os.chdir(sys.argv[1])\n{example}\nprint(duckdb.__version__)"
        self.assertRegex(python(code, self.folder), r"(?s) 300\.0 .*\n2\.")
        self.assertRegex(python(code, self.folder, environment=duckdb_1()), r"(?s) 300\.0 .*\n1\.")
