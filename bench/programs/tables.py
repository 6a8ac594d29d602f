"""Speed, memory and size of `store tables`, and the time for one symbol and one minute.

    python3 bench/programs/tables.py PROGRAM [ONLY] [--old PROGRAM] [--runs N] [--small FOLDER]

The stores have the real TOPS sample many times, renumbered and pressed into one day: 10 and 100 million messages in one segment.
With --old, that program exports the smaller store in turns with the conversions. The query in DuckDB needs `import duckdb`.
The first run makes the stores. They stay in target/bench-programs, and take 8 GB.
"""

import argparse
import json
import os
import shutil
import statistics
import struct
import subprocess
import sys
import time
from pathlib import Path

from commands import (
    IEX_AT,
    IEX_NUMBERS,
    NANOS,
    PCAP_HEADER,
    PCAP_RECORD,
    ROOT,
    SAMPLE,
    SMALL_PACKETS,
    cache,
    run,
    sample,
)

PASSES = {"ten": 100, "hundred": 1000}
# 2018-01-27T13:30:00Z. A thousand passes then fill a session of 6.5 hours.
OPEN_NS, PASS_NS = 1517059800 * NANOS, 23_400 * NANOS // 1000
MINUTE = "2018-01-27T16:02"
MINUTE_NS = 1517068920 * NANOS
# The peak memory of a child begins at that of its parent. So a small process starts the program.
MEASURE = """import os, sys, time
began = time.perf_counter()
_, status, usage = os.wait4(os.posix_spawn(sys.argv[1], sys.argv[1:], os.environ), 0)
print(time.perf_counter() - began, usage.ru_utime + usage.ru_stime, usage.ru_maxrss)
sys.exit(status != 0)"""


def pressed(packets, passes):
    """The packets several times, as one session. All times run faster, also those in the messages."""
    first_ns, sequence, offset = packets[0][0], 1, 0
    speed = (packets[-1][0] - first_ns) // PASS_NS + 1
    plans = []
    for capture_ns, frame in packets:
        size, count, _, _, send_ns = IEX_NUMBERS.unpack_from(frame, IEX_AT)
        at, times = IEX_AT + IEX_NUMBERS.size, []
        for _ in range(count):
            times.append((at + 4, (struct.unpack_from("<q", frame, at + 4)[0] - first_ns) // speed))
            at += 2 + struct.unpack_from("<H", frame, at)[0]
        # The sample's capture times have microseconds.
        plans.append(
            ((capture_ns - first_ns) // speed // 1000 * 1000, frame, size, count, (send_ns - first_ns) // speed, times)
        )
    for begin_ns in range(OPEN_NS, OPEN_NS + passes * PASS_NS, PASS_NS):
        out = bytearray()
        for later_ns, frame, size, count, send_ns, times in plans:
            IEX_NUMBERS.pack_into(frame, IEX_AT, size, count, offset, sequence, begin_ns + send_ns)
            for at, own_ns in times:
                struct.pack_into("<q", frame, at, begin_ns + own_ns)
            sequence, offset = sequence + count, offset + size
            out += PCAP_RECORD.pack(*divmod(begin_ns + later_ns, NANOS), len(frame), len(frame)) + frame
        yield out


def make_store(program, folder, name, is_small):
    if (folder / f"{name}.complete").exists():
        return
    path = Path(os.environ.get("SLUICE_DATA", ROOT / "../shared/data")) / SAMPLE
    if not path.is_file():
        sys.exit(f"{path} is not there: set SLUICE_DATA")
    folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(path, folder / "sample.pcap.gz")
    packets = list(sample(path))
    if is_small:
        packets = [packet for packet in packets if b"AWP " in packet[1]][:SMALL_PACKETS]
    with (folder / "day.pcap").open("wb") as file:
        file.write(PCAP_HEADER)
        file.writelines(pressed([(ns, bytearray(frame)) for ns, frame in packets], 10 if is_small else PASSES[name]))
    (folder / f"{name}.tri").unlink(missing_ok=True)
    run(program, folder, f"feed arbitrate day.pcap --out {name}.tri")
    (folder / "day.pcap").unlink()
    (folder / f"{name}.complete").touch()


def timed(words, folder):
    """Elapsed seconds, CPU seconds, the most memory in MiB, and the output."""
    done = subprocess.run(
        [sys.executable, "-S", "-c", MEASURE, *words], cwd=folder, stdout=subprocess.PIPE, text=True, check=True
    )
    output, usage = done.stdout.rstrip().rsplit("\n", 1)
    seconds, cpu, kib = map(float, usage.split())
    return seconds, cpu, kib / 1024, output


def convert(program, folder, store, *flags):
    shutil.rmtree(folder / "lake", ignore_errors=True)
    words = f"store tables {store}.tri --out lake --feed iex --box a --partial --json".split()
    seconds, cpu, memory, report = timed([program, *words, *flags], folder)
    report = json.loads(report)
    return seconds, cpu, memory, sum(report["rows"].values()) - report["rows"]["ranges"], report["bytes"]


def export(old, folder, store):
    seconds, *_ = timed([old, "store", "export", f"{store}.tri", "--out", "export.parquet", "--force"], folder)
    return seconds, (folder / "export.parquet").stat().st_size


def conversions(args, folder):
    make_store(args.program, folder, "ten", args.small is not None)
    cache(folder / "ten.tri")
    for _ in range(args.runs):
        seconds, cpu, memory, messages, size = convert(args.program, folder, "ten")
        yield "convert/for each CPU", "messages/s", messages / cpu
        yield "convert/all CPUs", "messages/s", messages / seconds
        yield "convert/5 TB a day", "CPUs", 5e12 / 86_400 * cpu / (folder / "ten.tri").stat().st_size
        yield "convert/memory, 10 million", "MiB", memory
        if args.old:
            old_seconds, old_size = export(args.old, folder, "ten")
            yield "convert/speed against the old export", "times", old_seconds / seconds
            yield "convert/size against the old export", "%", 100 * size / old_size
    if args.old:
        (folder / "sample.tri").unlink(missing_ok=True)
        run(args.program, folder, "feed arbitrate sample.pcap.gz --out sample.tri")
        size, (_, old_size) = convert(args.program, folder, "sample")[4], export(args.old, folder, "sample")
        yield "convert/size against the old export, real sample", "%", 100 * size / old_size


def queries(args, folder):
    make_store(args.program, folder, "hundred", args.small is not None)
    cache(folder / "hundred.tri")
    yield "day/memory, 100 million, 12 threads", "MiB", convert(args.program, folder, "hundred", "--threads", "12")[2]
    yield "day/memory, 100 million", "MiB", convert(args.program, folder, "hundred")[2]
    for _ in range(args.runs):
        command = f"store query hundred.tri --table trade --symbol AWP --partial --time {MINUTE}"
        seconds, rows = run(args.program, folder, command, subprocess.PIPE)
        yield "day/one minute from the store", "ms", seconds * 1000
    try:
        import duckdb
    except ImportError:
        return
    database = duckdb.connect()
    database.execute(run(args.program, folder, "store sql lake --feed iex", subprocess.PIPE)[1].decode())
    minute = f"symbol = 'AWP' and timestamp_ns between {MINUTE_NS} and {MINUTE_NS + 60 * NANOS - 1}"
    for view in ["trade_boxes", "trade"] * args.runs:
        began = time.perf_counter()
        [(count, _)] = database.execute(
            f"select count(*), sum(price * size) / sum(size) from iex.{view} where {minute}"
        ).fetchall()
        yield f"day/one minute in DuckDB, {view}", "ms", (time.perf_counter() - began) * 1000
        # The store selects by capture time, so the ends of the minute differ a little.
        assert abs(count - rows.count(b"\n")) < count / 10, count


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    program = lambda text: Path(text).resolve()
    parser.add_argument("program", type=program, help="the sluice to measure")
    parser.add_argument("only", nargs="?", choices=["convert", "day"], help="measure only these figures")
    parser.add_argument("--old", type=program, metavar="PROGRAM", help="the sluice whose export is compared")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--small", type=Path, metavar="FOLDER", help="a test with a few packets, in this folder")
    args = parser.parse_args()
    folder = args.small or ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "bench-programs"
    folder = folder / "tables"
    figures = {}
    for part, measure in {"convert": conversions, "day": queries}.items():
        for name, unit, value in measure(args, folder) if args.only in (None, part) else ():
            figures.setdefault((name, unit), []).append(round(value, 2))
    for (name, unit), samples in figures.items():
        print(
            "figure",
            json.dumps(
                {"name": f"tables/{name}", "unit": unit, "median": statistics.median(samples), "samples": samples}
            ),
        )
    shutil.rmtree(folder / "lake")


if __name__ == "__main__":
    main()
