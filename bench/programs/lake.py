"""Memory for a day file of ITCH, and the time for one date among many.

    python3 bench/programs/lake.py PROGRAM [--messages N] [--dates N]

The day file is made up: 8,000 stocks, whose orders are added, executed and deleted. The queries need `import duckdb` or `import chdb`.
"""

import argparse
import datetime
import functools
import importlib
import json
import os
import statistics
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from random import Random

STOCKS, ORDERS_OF_BLOCK, RUNS = 8_000, 100_000, 3
NAME, DATE = "01302020.NASDAQ_ITCH50", datetime.date(2020, 1, 30)
QUERIES = {
    "view": f"select count(*), sum(size) from f.add_order where date = date '{DATE}'",
    "trades": f"select count(*), sum(price * size) from f.trades where trading_date = date '{DATE}'",
}


def message(kind: bytes, stock: int, time_ns: int, body: bytes) -> bytes:
    """Return a message with its length (TotalView-ITCH 5.0)."""
    return struct.pack("!HcHH", 11 + len(body), kind, stock, 0) + time_ns.to_bytes(6, "big") + body


def write_day(path: Path, messages: int) -> None:
    """Write about so many messages. Above 200,000, they repeat."""
    random, block = Random(1), []
    for order in range(min(ORDERS_OF_BLOCK, messages // 2)):
        stock, time_ns = random.randint(1, STOCKS), 34_200 * 10**9 + order * 10**6
        add = struct.pack("!QcI8sI", order, b"B", 100, b"S%-7d" % stock, random.randrange(10**6))
        last = (b"D", struct.pack("!Q", order)) if order % 10 else (b"E", struct.pack("!QIQ", order, 100, order))
        block += [message(b"A", stock, time_ns, add), message(last[0], stock, time_ns + 1, last[1])]
    data = b"".join(block)
    with path.open("wb") as file:
        file.write(message(b"S", 0, 0, b"O"))
        file.writelines(data for _ in range(messages // len(block)))
        file.write(message(b"S", 0, 72_000 * 10**9, b"C"))


def convert(program: Path, file: Path, lake: Path) -> tuple[float, float]:
    """Return the seconds and the peak memory in MiB."""
    began = time.perf_counter()
    words = [program, "store", "tables", file, "--out", lake, "--feed", "f", "--box", "a"]
    child = subprocess.Popen(words, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(child.pid, 0)
    if status:
        raise SystemExit(f"{words} has failed")
    return time.perf_counter() - began, usage.ru_maxrss / 1024


def engines() -> dict[str, Callable[[], Callable[[str], object]]]:
    """Return the engines that are installed. Each gives a function that runs SQL."""
    starts = {
        "duckdb": ("duckdb", lambda module: module.connect().execute),
        "clickhouse": ("chdb.session", lambda module: module.Session().query),
    }
    found = {}
    for engine, (name, start) in starts.items():
        try:
            found[engine] = functools.partial(start, importlib.import_module(name))
        except ImportError:
            print(f"{engine} is not installed")
    return found


def figure(name: str, unit: str, value: float) -> None:
    """Print a figure."""
    print("figure", json.dumps({"name": f"lake/{name}", "unit": unit, "samples": [round(value, 2)]}), flush=True)


def time_queries(program: Path, lake: Path, name: str) -> None:
    """Print the median time of each query in each engine."""
    for engine, start in engines().items():
        run = start()
        sql = subprocess.check_output([program, "store", "sql", lake, "--feed", "f", "--engine", engine], text=True)
        for statement in filter(str.strip, sql.split(";\n")):
            run(statement)
        for kind, query in QUERIES.items():
            times = []
            for _ in range(RUNS):
                began = time.perf_counter()
                run(query)
                times.append(time.perf_counter() - began)
            figure(f"{name}/{engine}/{kind}", "ms", 1000 * statistics.median(times))


def main() -> None:
    """Measure in a temporary folder."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("--messages", type=int, default=50_000_000, help="of the large day file")
    parser.add_argument("--dates", type=int, default=1_000, help="each has links to the files of 5 million messages")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        file, large, lake = Path(name, NAME), Path(name, "large"), Path(name, "lake")
        write_day(file, args.messages)
        seconds, memory = convert(args.program, file, large)
        figure("day_file/time", "s", seconds)
        figure("day_file/memory", "MiB", memory)
        write_day(file, args.messages // 10)
        convert(args.program, file, lake)
        time_queries(args.program, lake, "alone")
        for first in list(lake.glob(f"f/*/date={DATE}/*/*.parquet")):
            # The definitions of a real lake are new on each date, so each date has them here too.
            for days in range(2, args.dates + 1):
                link = Path(str(first).replace(str(DATE), str(DATE + datetime.timedelta(days))))
                link.parent.mkdir(parents=True, exist_ok=True)
                link.hardlink_to(first)
        time_queries(args.program, lake, "among_many")


if __name__ == "__main__":
    main()
