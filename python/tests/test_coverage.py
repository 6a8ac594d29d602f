"""Python gives the verdict of the commands."""

from __future__ import annotations

import json
import os
import pickle
import re
import subprocess
from datetime import date
from pathlib import Path
from typing import Any
from unittest import mock

import pandas as pd
import polars as pl
from support import PROGRAM, ROOT, Case, caught, lossy, python, run, shared, whole
from test_tables import DATA, needs_data

import sluice


def gap_rows(store: Path, sequence: int | None = None) -> list[tuple[int, int, bool]]:
    """Return the gaps of a query."""
    with caught():
        frame = pl.DataFrame(sluice.store(store).query(sequence=sequence, partial=True))
    return frame.filter(kind="gap").select("sequence", "last", "filled").rows()


class Verdicts(Case):
    """`Store.coverage` and `sluice.coverage`."""

    def setUp(self) -> None:
        """Make two lossy sides, and the store `a`."""
        super().setUp()
        self.enterContext(mock.patch.dict(os.environ, PATH=f"{Path(PROGRAM).parent}:{os.environ['PATH']}"))
        run("feed", "split", shared() / "s.pcapng", "--out", self.folder / "sides", "--loss-a", "2%")
        self.capture = self.folder / "sides/a.pcap"
        self.store = self.folder / "a"
        run("feed", "arbitrate", self.capture, "--out", self.store)

    def test_a_folder_of_captures_can_have_subfolders(self) -> None:
        vendor = self.folder / "vendor"
        (vendor / "20240315").mkdir(parents=True)
        (vendor / "20240315/a.pcap").symlink_to(self.capture)
        self.assertEqual(sluice.coverage(vendor).missing, sluice.coverage(self.capture).missing)

        # A store beside the dates is neither read nor taken for the whole folder.
        self.store.rename(vendor / "own")
        self.assertEqual(sluice.coverage(vendor).missing, sluice.coverage(self.capture).missing)
        with self.assertRaisesRegex(FileNotFoundError, "is a folder of captures: .*feed arbitrate"):
            sluice.store(vendor)

    def test_each_question_has_the_answer_of_the_command(self) -> None:
        hours = self.folder / "hours.toml"
        hours.write_text("[feed.hours]\nzone = 'UTC'\nopen = ['Mon-Fri 13:30-13:00']")
        questions: list[dict[str, Any]] = [{}, {"day": date(2024, 3, 15)}, {"day": "2024-03-16", "hours": hours}]
        questions += [{"time": time} for time in ("2024-03-15T13:29:59", "2024-03-15T13:30..", "2025-01-01")]
        questions += [{"without": "239.192.0.1:10378"}, {"quiet_group": "239.192.0.1:10378", "time": "2024-03"}]
        verdicts = set()
        for path in whole(), self.store, self.capture, self.capture.parent:
            for question in questions:
                flags = [f"--{name.replace('_', '-')}={value}" for name, value in question.items()]
                report = json.loads(subprocess.run([PROGRAM, path, "--json", *flags], capture_output=True).stdout)
                report = report.get("coverage", report)
                got = sluice.coverage(path, **question)
                spans = [span for owner in (report, *report["channels"]) for span in owner["spans"]]
                self.assertEqual((got.verdict, bool(got)), (report["state"], report["complete"]))
                self.assertEqual([span[1:] for span in got.spans], [tuple(span.values()) for span in spans])
                self.assertEqual([each.name for each in got.channels], [each["channel"] for each in report["channels"]])
                self.assertEqual(got.to_pandas().shape, (len(got.missing), len(sluice.Span._fields)))
                verdicts.add(got.verdict)
        self.assertEqual(verdicts, {"complete", "incomplete", "not_proved"})
        self.assertTrue(sluice.coverage(self.capture.parent.glob("*.pcap")))

    def test_a_filled_gap_is_not_missing(self) -> None:
        before = sluice.store(self.store).coverage()
        gaps = [(span.first, span.last) for span in before.missing]
        self.assertEqual(pl.DataFrame(pickle.loads(pickle.dumps(before))).select("first", "last").rows(), gaps)
        self.assertEqual(gap_rows(self.store), [(*gap, False) for gap in gaps])
        run("feed", "arbitrate", shared() / "s.pcapng", "--out", self.store)
        after = sluice.store(self.store).coverage()
        self.assertEqual((before.verdict, after.verdict, after.missing), ("incomplete", "complete", []))
        self.assertEqual(gap_rows(self.store), [(*gap, True) for gap in gaps])
        pd.testing.assert_series_equal(after.to_pandas().dtypes, before.to_pandas().dtypes)

    def test_a_partly_filled_gap_is_missing(self) -> None:
        store = self.copy(lossy())
        run("store", "export", whole(), "--sequence", "90..202", "--out", self.folder / "fill.pcap")
        run("feed", "arbitrate", self.folder / "fill.pcap", "--out", store)
        self.assertEqual(gap_rows(store), [(101, 110, True), (201, 205, False)])
        self.assertEqual(gap_rows(store, 201), [(201, 205, False)])
        self.assertEqual(
            [(span.first, span.last) for span in sluice.coverage(store).missing if span.messages], [(203, 205)]
        )

    @needs_data
    def test_a_store_without_a_gap_row_can_be_incomplete(self) -> None:
        deep = self.folder / "deep"
        run("feed", "arbitrate", DATA / "iex/DEEP10.first-7884.pcap.gz", "--out", deep)
        self.assertEqual((gap_rows(deep), sluice.store(deep).coverage().verdict), ([], "incomplete"))

    def test_a_wrong_question_gives_no_verdict(self) -> None:
        self.assertRaises(FileNotFoundError, sluice.coverage, self.folder / "absent")
        self.assertRaises((OSError, ValueError), sluice.coverage, __file__)
        for path in self.store, self.capture:
            self.assertRaisesRegex(ValueError, "hours", sluice.coverage, path, day="last")
            self.assertRaisesRegex(ValueError, "give either", sluice.coverage, path, day="2024-03-15", time="2024")
        with mock.patch("shutil.which", return_value=None):
            self.assertRaisesRegex(FileNotFoundError, "needs the program", sluice.coverage, self.capture)
            self.assertTrue(sluice.coverage(whole()))

    def test_the_manual_lists_the_gaps_and_joins_only_messages(self) -> None:
        examples = re.findall(r"```python\n(.*?)```", (ROOT / "docs/python.md").read_text(), re.DOTALL)
        begin = "import os, sys, sluice; os.chdir(sys.argv[1])\n"
        listing = next(code for code in examples if ".coverage(" in code)
        self.assertRegex(python(begin + listing, self.folder), r"(?s)^incomplete \['iex-tp/.*lost_on_all_sides")
        messages = sluice.store(self.store.rename(self.folder / "b")).streams[0].messages
        self.copy(whole(), "a")
        self.assertIn(f" {messages} ", python(begin + examples[1].replace("median", "count"), self.folder))
