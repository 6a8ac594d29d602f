"""`--table trades` prints commands that lead to the trades as CSV. They run here as printed, with the newest DuckDB."""

from __future__ import annotations

import csv
import gzip
import os
import struct
import subprocess
import sys
from collections.abc import Iterable, Sequence
from decimal import Decimal
from pathlib import Path

from support import PATIENCE, PROGRAM, Case
from test_tables import DATA, needs_data

CASES = DATA / "../cases/trades/data"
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


@needs_data
class PrintedCommands(Case):
    """From a vendor's folder to its trades."""

    def deliver(self, header: bytes, packets: Sequence[bytes]) -> str:
        """Cut a capture into short files in two subfolders. The name of their folder needs quotes in a shell."""
        name = "vendor's files"
        for number, first in enumerate(range(0, len(packets), 1000)):
            file = self.folder / name / str(number % 2) / f"{number}.pcap.gz"
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(gzip.compress(header + b"".join(packets[first : first + 1000]), 1))
        return name

    def trades(self, source: str | Path, *flags: str, out: str = "trades.csv") -> list[dict[str, str]]:
        """Ask for the trades, and paste the answer into a shell."""
        line = [PROGRAM, "store", "query", source, "--table", "trades", *flags]
        asked = subprocess.run(line, cwd=self.folder, capture_output=True, text=True)
        commands = [text for text in asked.stderr.splitlines() if text.startswith("  ")]
        self.assertEqual((asked.returncode, asked.stdout, len(commands)), (2, "", 3), asked.stderr)

        path = os.pathsep.join([str(Path(PROGRAM).parent), str(Path(sys.executable).parent), os.environ["PATH"]])
        shell = ["sh", "-ec", "\n".join(commands)]
        variables = {**os.environ, "PATH": path}
        ran = subprocess.run(shell, cwd=self.folder, env=variables, capture_output=True, text=True, timeout=PATIENCE)
        self.assertEqual(ran.returncode, 0, ran.stderr)
        return rows(self.folder / out)

    def test_iex_has_the_published_trades(self) -> None:
        capture = gzip.decompress((CASES / "20231002_DEEP.pcap.gz").read_bytes())
        folder = self.deliver(capture[:24], list(records(capture)))
        published = rows(CASES / "deep.trades.csv")

        # That parser publishes the trades of some symbols.
        trades = self.trades(folder)
        known = [row for row in trades if row["symbol"] in {each["Symbol"] for each in published}]
        got = [(row["time_ns"], row["symbol"], row["size"], Decimal(row["price"])) for row in known]
        expected = [(row["Exchange Timestamp"], row["Symbol"], row["Size"], Decimal(row["Price"])) for row in published]
        self.assertEqual(got, expected)

        # The files of the first answer stay as they are.
        selected = self.trades(folder, "--symbol=TSLA,O'$(x)", "--day=2023-10-02", out="trades-2.csv")
        of_tesla = [row["Trade ID"] for row in published if row["Symbol"] == "TSLA"]
        self.assertEqual([row["trade_id"] for row in selected], of_tesla)
        self.assertEqual(self.trades(folder, "--time=..2023-10-03", out="trades-3.csv"), trades)

    def test_nasdaq_has_the_published_trades(self) -> None:
        day_file = CASES / "07172025.NASDAQ_ITCH50.gz"
        folder = self.deliver(PCAP_HEADER, list(as_mold(gzip.decompress(day_file.read_bytes()))))
        expected = [(row["time_ns"], row["size"], Decimal(row["price"])) for row in rows(CASES / "arl.trades.csv")]

        for source, out in (folder, "trades.csv"), (day_file.resolve(), "trades-2.csv"):
            got = [(row["time_ns"], row["size"], Decimal(row["price"])) for row in self.trades(source, out=out)]
            self.assertEqual(got, expected)

    def test_cme_has_the_totals_of_another_decoder(self) -> None:
        capture = (DATA / "feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap").read_bytes()
        folder = self.deliver(capture[:24], list(records(capture)))
        schema = (DATA / "sbe/schemas/cme-mdp3-v9.xml").resolve()
        (self.folder / "templates_FixBinary.xml").symlink_to(schema)

        for flags, out in ((), "trades.csv"), ((f"--schema={schema}",), "trades-2.csv"):
            trades = self.trades(folder, *flags, out=out)
            sums = [sum(Decimal(row[column]) for row in trades) for column in ("size", "raw_price")]
            self.assertEqual((len(trades), *sums), (355, 1085, Decimal("90961.75")))
