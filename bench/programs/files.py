"""Time for a packet of a capture file: the user time of `feed arbitrate`, and parse + gap of `feed replay`.

Each side has the real TOPS sample 40 times, with jitter: 2.3 million packets. MoldUDP64 carries the same messages.
The first run makes the inputs. They stay in target/bench-programs, and take 1.4 GB.
"""

import argparse
import functools
import json
import os
import random
import resource
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import commands

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "peers"))
from tap import traffic

PASSES, SMALL_PASSES = 40, 5
# Each side's copy of a packet is late by up to this time, so the sides take turns as the first.
JITTER_NS = 20_000
# A late line: side A lacks one of so many packets, and side B is so many packets late, at this pace.
LACKS_ONE_OF = 1000
LAG_PACKETS = 2000
PACKET_NS = 1000


def packets_of_side(protocol: str, side: int, is_small: bool) -> Iterator[tuple[int, bytes]]:
    """Yield the capture time and the frame of each packet. The jitter keeps their order."""
    path = traffic.DATA / traffic.TOPS
    if not path.is_file():
        sys.exit(f"{path} is missing: set SLUICE_DATA")
    packets = list(commands.sample(path))[-commands.SMALL_PACKETS if is_small else 0 :]
    jitter, last_ns = random.Random(side), 0
    for capture_ns, frame in commands.repeated(packets, SMALL_PASSES if is_small else PASSES):
        payload = bytes(frame[traffic.PAYLOAD_AT :])
        if protocol == "moldudp64":
            payload = traffic.as_mold(payload, b"BENCH00000", traffic.IEX.unpack_from(payload)[6])
        last_ns = max(last_ns, capture_ns + int(jitter.random() * JITTER_NS))
        yield last_ns, traffic.headers(side, 0, 0, len(payload))[traffic.RECORD_HEAD.size :] + payload


def with_late_line(packets: Iterator[tuple[int, bytes]], side: int) -> Iterator[tuple[int, bytes]]:
    """Yield the packets of a side in one long burst, in which side B brings late what side A has lost."""
    start_ns = 0
    for number, (capture_ns, frame) in enumerate(packets):
        start_ns = start_ns or capture_ns
        if side or number % LACKS_ONE_OF != LACKS_ONE_OF // 2:
            yield start_ns + (number + side * LAG_PACKETS) * PACKET_NS, frame


def side_file(folder: Path, protocol: str, side: int, is_small: bool, is_late: bool = False) -> str:
    """Return the name of a side's file, which is then in the page cache."""
    path = folder / f"{protocol}{'-late' if is_late else ''}-{'ab'[side]}.pcap"
    if not path.exists():
        packets = packets_of_side(protocol, side, is_small)
        commands.write_pcap(folder / "partial", with_late_line(packets, side) if is_late else packets)
        (folder / "partial").rename(path)
    commands.cache(path)
    return path.name


def arbitrate_ns(program: Path, folder: Path, protocol: str, is_small: bool, is_late: bool = False) -> float:
    """Return the user time for a packet of any side."""
    sides = " ".join(side_file(folder, protocol, side, is_small, is_late) for side in (0, 1))
    shutil.rmtree(folder / "store", ignore_errors=True)
    before = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime
    command = f"feed arbitrate {sides} --protocol {protocol} --out store --json"
    result = json.loads(commands.run(program, folder, command, subprocess.PIPE)[1])
    seconds = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime - before
    shutil.rmtree(folder / "store")
    packets = sum(side["segments"] for stream in result["streams"] for side in stream["sides"])
    return float(1e9 * seconds / packets)


def replay_ns(program: Path, folder: Path, protocol: str, is_small: bool) -> float:
    """Return the time to parse a packet and to find gaps, as `feed replay` reports it."""
    command = f"feed replay --json {side_file(folder, protocol, 0, is_small)}"
    core = json.loads(commands.run(program, folder, command, subprocess.PIPE)[1])["cores"][0]
    return float(sum(core["stage_ns_per_packet"][stage]["mean"] for stage in ("parse", "gap")))


FIGURES: dict[str, tuple[Callable[[Path, Path, str, bool], float], str]] = {
    "files/arbitrate/iex-tp": (arbitrate_ns, "iex-tp"),
    "files/arbitrate/moldudp64": (arbitrate_ns, "moldudp64"),
    "files/arbitrate/moldudp64_late": (functools.partial(arbitrate_ns, is_late=True), "moldudp64"),
    "files/replay/parse_gap": (replay_ns, "iex-tp"),
}


def main() -> None:
    """Print a line for each figure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("only", nargs="?", default="", help="measure only the figures with this in their name")
    parser.add_argument("--small", type=Path, metavar="FOLDER", help="a test with a few packets, in this folder")
    args = parser.parse_args()
    folder = args.small or traffic.ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "bench-programs/files"
    folder.mkdir(parents=True, exist_ok=True)
    for name, (measure, protocol) in FIGURES.items():
        if args.only in name:
            value = measure(args.program.resolve(), folder, protocol, args.small is not None)
            print("figure", json.dumps({"name": name, "unit": "ns", "samples": [round(value, 2)]}), flush=True)


if __name__ == "__main__":
    main()
