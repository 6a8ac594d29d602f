"""Elapsed time to check a capture file, to write it to a store, to verify that store, and to find one message in it.

The capture has 8 million generated TOPS messages, and is in the page cache. The store is read from the disk.
Both take 1.4 GB in target/bench-programs while the script runs.
"""

import argparse
import json
import os
import shutil
from pathlib import Path

import commands

MESSAGES = 8_000_000
SMALL_MESSAGES = 1_000
RUNS = 5


def evict(store: Path) -> None:
    """Remove the files of a store from the page cache."""
    for path in store.iterdir():
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def measure(program: Path, folder: Path, messages: int) -> dict[str, float]:
    """Return the milliseconds of each command."""
    shutil.rmtree(folder / "store", ignore_errors=True)
    commands.cache(folder / "day.pcapng")
    lines = {
        "check": "day.pcapng",
        "write": "feed arbitrate day.pcapng --out store",
        "verify": "store verify store",
        "query": f"store query store --sequence {messages // 2}..{messages // 2}",
    }

    times = {}
    for name, line in lines.items():
        if (folder / "store").exists():
            evict(folder / "store")
        times[name] = 1000 * commands.run(program, folder, line)[0]
    return times


def main() -> None:
    """Print a line for each figure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("--small", action="store_true", help="a test with a few messages")
    args = parser.parse_args()
    program = args.program.resolve()
    messages, runs = (SMALL_MESSAGES, 1) if args.small else (MESSAGES, RUNS)

    folder = commands.ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "bench-programs/store"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    commands.run(program, folder, f"feed generate --protocol tops --messages {messages} --out day.pcapng")
    found = [measure(program, folder, messages) for _ in range(runs)]
    shutil.rmtree(folder)

    for name in found[0]:
        figure = {"name": f"store/{name}", "unit": "ms", "samples": [round(times[name], 1) for times in found]}
        print("figure", json.dumps(figure))


if __name__ == "__main__":
    main()
