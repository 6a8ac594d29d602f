"""Time and memory for the best bid and offer of a day file, or its trades, in turns with PyPI's itch-book.

    python3 bench/programs/book.py PROGRAM DAYFILE [--runs N] [--table trades]

`itch2parquet` must be in the PATH: `pip install 'itch-book[cli]'`. Both programs write Parquet, and must write as many rows.
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

PEER_TABLES = {"book": "bbo", "trades": "trades"}
UNITS = {"elapsed": "s", "cpu": "s", "memory": "MiB"}


def measure(words: list[str]) -> tuple[dict[str, float], int]:
    """Return the figures of one run, and the rows that the program reports first."""
    with tempfile.TemporaryFile("w+") as output:
        began = time.perf_counter()
        child = subprocess.Popen(words, stdout=output, stderr=output)
        _, status, usage = os.wait4(child.pid, 0)
        elapsed = time.perf_counter() - began
        output.seek(0)
        text = output.read()
    rows = re.search(r"([\d,]+) rows", text)
    if status or not rows:
        raise SystemExit(f"{words} has failed:\n{text}")
    figures = {"elapsed": elapsed, "cpu": usage.ru_utime + usage.ru_stime, "memory": usage.ru_maxrss / 1024}
    return figures, int(rows[1].replace(",", ""))


def figure(name: str, unit: str, samples: list[float]) -> None:
    """Print a figure."""
    median = round(statistics.median(samples), 2)
    rounded = [round(sample, 2) for sample in samples]
    print("figure", json.dumps({"name": name, "unit": unit, "median": median, "samples": rounded}))


def main() -> None:
    """Measure in a temporary folder. The first turn fills the page cache, and does not count."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("day_file")
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument("--table", choices=PEER_TABLES, default="book")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        out = str(Path(folder, "book.parquet"))
        commands = {
            "sluice": [args.program, "store", "export", args.day_file, "--table", args.table, "--force", "--out", out],
            "itch_book": ["itch2parquet", "convert", "--tables", PEER_TABLES[args.table], args.day_file, folder],
        }
        runs: dict[str, list[dict[str, float]]] = {name: [] for name in commands}
        for turn in range(args.runs + 1):
            rows = {}
            for name in sorted(commands, reverse=turn % 2 == 1):
                figures, rows[name] = measure(commands[name])
                runs[name].append(figures)
            if rows["sluice"] != rows["itch_book"]:
                raise SystemExit(f"the programs have written different numbers of rows: {rows}")
    for kind, unit in UNITS.items():
        own = [run[kind] for run in runs["sluice"][1:]]
        other = [run[kind] for run in runs["itch_book"][1:]]
        figure(f"{args.table}/sluice/{kind}", unit, own)
        figure(f"{args.table}/itch_book/{kind}", unit, other)
        figure(f"{args.table}/ratio/{kind}", "x", [a / b for a, b in zip(own, other, strict=True)])


if __name__ == "__main__":
    main()
