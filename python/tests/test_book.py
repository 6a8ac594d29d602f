"""The table `book`."""

from __future__ import annotations

import lzma
import os
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pyarrow
import pyarrow.parquet
from support import PROGRAM, ROOT, Case, run, whole
from test_tables import DATA, needs_data

import sluice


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
        self.assertWarnsRegex(sluice.AmbiguousWarning, "no row of NONE", store.table, "book", "NONE")

    @needs_data
    def test_the_manual_leads_from_a_capture_to_a_plot(self) -> None:
        capture = DATA / "../cases/trading-day/data/cme-310-a.pcap.xz"
        (self.folder / "es.pcap").write_bytes(lzma.decompress(capture.read_bytes()))
        (self.folder / "cme.xml").symlink_to((DATA / "sbe/schemas/cme-mdp3-v9.xml").resolve())
        path = f"{Path(PROGRAM).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "MPLBACKEND": "Agg", "MPLCONFIGDIR": str(self.folder)}
        shell, plot, joins = re.findall(r"```(?:sh|python)\n(.*?)```", (ROOT / "docs/book.md").read_text(), re.DOTALL)
        for words in ["sh", "-ec", shell], [sys.executable, "-P", "-c", plot + joins]:
            ended = subprocess.run(words, cwd=self.folder, env=environment, capture_output=True, text=True)
            self.assertEqual(ended.returncode, 0, ended.stderr)
        self.assertRegex(ended.stderr, "LossWarning: the book has .* first cause: lost on all sides")
        self.assertRegex(ended.stdout, r"stale +3[01]\n")
        self.assertGreater((self.folder / "book.png").stat().st_size, 10_000)
