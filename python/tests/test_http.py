"""Real clients read `sluice store serve` with the lines of the manual."""

from __future__ import annotations

import http.client
import json
import os
import re
import urllib.request
from pathlib import Path

import duckdb
import pandas
import polars
import pyarrow
import pyarrow.ipc
from support import ROOT, Case, duckdb_1, lossy, lossy_query, python, segmented, segments

COLUMNS = ("sequence", "capture_unix_ns", "send_unix_ns")
Columns = list[list[int]]


def lines_of(*programs: str) -> list[str]:
    """Return the manual's lines for these programs."""
    section = (ROOT / "docs/store.md").read_text().split("## Over HTTP")[1].split("\n## ")[0]
    found = [re.findall(rf"`({program}\.[^`]*URL[^`]*)`", section) for program in programs]
    assert all(found), "the manual has a line for each program"
    return [line for lines in found for line in lines]


def read(line: str, url: str) -> Columns:
    """Run a line of the manual."""
    modules = {module.__name__: module for module in (duckdb, pandas, polars, pyarrow, urllib)}
    result = eval(line, {**modules, "URL": url})
    if isinstance(result, pandas.DataFrame | polars.DataFrame):
        return [result[name].to_list() for name in COLUMNS]
    return columns_of(result)


def columns_of(result: object) -> Columns:
    """Read an Arrow stream."""
    table = pyarrow.table(result)
    return [table[name].to_pylist() for name in COLUMNS]


class HttpTests(Case):
    """Each line gives the complete table, an empty one, or an exception."""

    def serve(self, store: Path) -> str:
        """Start a server, and return the address of its records."""
        output = self.start("store", "serve", store, "--listen", "127.0.0.1:0").stdout
        assert output is not None
        address = re.search(r"127\.0\.0\.1:\d+", output.readline())
        assert address is not None
        return f"http://{address[0]}/records?"

    def check(self, lines: list[str], *, with_errors: bool = True) -> None:
        """Read a store with gaps, and stores with damage."""
        expected = columns_of(lossy_query())
        early, late = self.copy(segmented(), "early"), self.copy(segmented(), "late")
        segments(early)[2].unlink()
        # Only the checksum of these records shows the damage, so the server finds it during the transfer.
        with segments(late)[-1].open("r+b") as file:
            file.seek(segments(late)[-1].stat().st_size // 2)
            file.write(b"\xff" * 64)
        url, known, breaks = (self.serve(store) for store in (lossy(), early, late))
        with urllib.request.urlopen(breaks + "format=csv") as answer:
            self.assertEqual(answer.status, 200)
            self.assertRaises(http.client.IncompleteRead, answer.read)
        with urllib.request.urlopen(breaks + "format=csv") as answer:
            self.assertRaises(http.client.IncompleteRead, answer.readlines)
        for line in lines:
            with self.subTest(line, case="each nanosecond, also beside gaps"):
                self.assertEqual(read(line, url + "time=2024-03-15&partial=1&format="), expected)
            with self.subTest(line, case="an empty range"):
                self.assertEqual(read(line, url + "time=2024-03-16&partial=1&format="), [[], [], []])
            with self.subTest(line, case="what there is"):
                self.assertEqual(max(read(line, known + "partial=1&format=")[0]), 5000)
            if not with_errors:
                continue
            for case, damaged in (("a gap", url), ("a missing segment", known), ("a transfer that breaks off", breaks)):
                errors = (OSError, http.client.IncompleteRead, polars.exceptions.ComputeError, duckdb.Error)
                with self.subTest(line, case=case), self.assertRaises(errors):
                    read(line, damaged + "format=")

    def test_pandas_and_pyarrow(self) -> None:
        self.check(lines_of("pandas", "pyarrow"))

    def test_polars(self) -> None:
        # Polars repeats each request ten times after status 500, so these cases take a minute.
        self.check(lines_of("polars"), with_errors="SLUICE_SLOW" in os.environ)

    def test_duckdb(self) -> None:
        self.check(lines_of("duckdb")[:1])

    def test_duckdb_with_httpfs(self) -> None:
        try:
            duckdb.execute("set autoinstall_known_extensions = false; load httpfs")
        except duckdb.Error:
            self.skipTest("DuckDB's extension httpfs is not installed, and its wheel does not have it")
        self.check(lines_of("duckdb")[1:])

    def test_duckdb_1_keeps_each_nanosecond_of_a_saved_answer(self) -> None:
        url, files = self.serve(lossy()), [self.folder / "answer.parquet", self.folder / "answer.csv"]
        for file in files:
            urllib.request.urlretrieve(f"{url}partial=1&format={file.suffix[1:]}", file)
        code = (
            "import sys, duckdb\n"
            "for file in sys.argv[2:]:\n"
            "    print([list(column) for column in zip(*duckdb.sql(f'select {sys.argv[1]} from {file!r}').fetchall())])"
        )
        printed = python(code, ", ".join(COLUMNS), *files, environment=duckdb_1())
        self.assertEqual(list(map(json.loads, printed.splitlines())), [columns_of(lossy_query())] * 2)
