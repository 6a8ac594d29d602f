"""CPU time of each job that reads stored data, in ns for a message of its input.

    python3 bench/programs/jobs.py PROGRAM [ONLY] [--messages N] [--small FOLDER]

ONLY is a regular expression for the names of the jobs. `cargo xtask bench ab OLD NEW --part jobs` compares two versions.
The jobs of Python need a Python with sluice's wheel at the path PROGRAM.python, and those of ledgers need the real data.
The first run makes the inputs. They stay in target/bench-programs, and take 1 GB for each million messages.
"""

import argparse
import json
import os
import re
import resource
import shutil
import subprocess
import sys
from pathlib import Path

import commands
import jobs_inputs
from jobs_inputs import DAY, PASSPHRASE

MESSAGES = 2_000_000
SMALL_MESSAGES = 3_000
TABLES = "--out out/lake --feed f --box b"
COPY_SEGMENTS = "cp -a segments out/store; "

# The name of each job, and its command. `$S` is the program, and `$R` a free path for a ring.
JOBS = {
    "check a capture": "$S itch.pcap",
    "check a capture, gzip": "$S itch.pcap.gz",
    "decode a capture": "$S feed decode itch.pcap",
    "store a capture": "$S feed arbitrate itch.pcap --out out/store",
    "verify": "$S store verify itch",
    "repair one loss from a store": "cp -a lossy out/store; $S store repair out/store itch",
    "repair one loss from a capture": "cp -a lossy out/store; $S store repair out/store itch.pcap",
    "records as CSV": "$S store query itch",
    "records as JSON": "$S store query itch --json",
    "records as CSV, 96 channels in parts": "$S store query opra/whole",
    "export as pcap": "$S store export itch --out out/x.pcap",
    "export as pcap, gzip": "$S store export itch --out out/x.pcap.gz",
    "export as pcap, zstd": "$S store export itch --out out/x.pcap.zst",
    "export as pcap, 96 channels in parts": "$S store export opra/whole --out out/x.pcap",
    "export as Parquet": "$S store export itch --out out/x.parquet",
    "a table as CSV": "$S store query itch --table add_order",
    "a table as CSV, TOPS": "$S store query tops --table quote",
    "a table as Parquet": "$S store export itch --table add_order --out out/x.parquet",
    "a rare table": "$S store query itch --table order_executed",
    "one symbol, by its name": "$S store query itch --table add_order --symbol AAB",
    "one symbol, by its number": "$S store query itch --table order_executed --symbol AAB",
    "first 10 rows of a capture, gzip": "$S store query itch.pcap.gz --table add_order --limit 10",
    "all tables of a store": f"$S store tables itch {TABLES}",
    "all tables of a store, TOPS": f"$S store tables tops {TABLES}",
    "all tables of a day file": f"$S store tables {DAY} {TABLES}",
    "book": f"$S store export {DAY} --table book --out out/x.parquet",
    "book, 10 levels": f"$S store export {DAY} --table book --levels 10 --out out/x.parquet",
    "book, one symbol": f"$S store export {DAY} --table book --symbol AAB --out out/x.parquet",
    "ring play": "$S ring play itch $R --rate 1000m",
    "ring tail": "$S ring tail full.ring --from oldest",
    "ring tail, JSON": "$S ring tail full.ring --from oldest --json",
    "ring tail of a store": "$S ring tail $R --store itch --from oldest",
    "ring tail of a store, JSON": "$S ring tail $R --store itch --from oldest --json",
    "ring tail of a store, 96 channels in parts": "$S ring tail $R --store opra/whole --from oldest",
    "upload of small segments": COPY_SEGMENTS + "$S run upload.toml",
    "Python, each message": "$P -c 'import sluice\nfor m in sluice.feed(store=\"itch\"): m.body'",
    "Python, each message's fields": "$P -c 'import sluice\nfor m in sluice.feed(store=\"itch\"): m.fields'",
    "Python, batches": "$P -c 'import sluice\nfor b in sluice.feed(store=\"itch\").batches(): pass'",
    # A kB counts as a message.
    "ledgers, import": f"$S ledger import meta.xdr --data-dir out/ledgers {PASSPHRASE}",
    "ledgers, verify": "$S ledger gaps ledgers --verify",
    "ledgers, events": "$S ledger events ledgers",
}


def cpu_seconds() -> float:
    """Return the CPU time of all commands so far."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main() -> None:
    """Print a line for each job."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("only", nargs="?", default="")
    parser.add_argument("--messages", type=int, default=MESSAGES)
    parser.add_argument("--small", type=Path, metavar="FOLDER", help="a test with a few messages, in this folder")
    args = parser.parse_args()
    program = args.program.resolve()
    python = Path(f"{program}.python")
    messages = SMALL_MESSAGES if args.small else args.messages

    target = commands.ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    folder = (args.small or target / f"bench-programs/jobs-{messages}").resolve()
    environment = {**os.environ, "S": str(program), "P": str(python), "R": f"/dev/shm/sluice-jobs-{os.getpid()}"}
    inputs = jobs_inputs.Inputs(program, folder, messages, environment)

    for name, command in JOBS.items():
        lacks_python = "$P" in command and not python.exists()
        lacks_data = name.startswith("ledgers") and not jobs_inputs.has_ledgers()
        if not re.search(args.only, name) or lacks_python or lacks_data:
            continue
        inputs.make_for(command)
        (folder / "out").mkdir(exist_ok=True)

        before = cpu_seconds()
        try:
            inputs.run(command)
        except subprocess.CalledProcessError as error:
            sys.exit(f"{command}: exit code {error.returncode}\n{error.stderr}")
        finally:
            took = cpu_seconds() - before
            shutil.rmtree(folder / "out")

        units = (folder / "meta.xdr").stat().st_size / 1000 if name.startswith("ledgers") else messages
        figure = {"name": f"jobs/{name}", "unit": "ns", "samples": [round(took * commands.NANOS / units, 1)]}
        print("figure", json.dumps(figure), flush=True)


if __name__ == "__main__":
    main()
