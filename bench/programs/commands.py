"""Elapsed time of the commands that read captures, or write text and tables.

    python3 bench/programs/commands.py PROGRAM [ONLY] [--small FOLDER]

The "day" is the real TOPS sample 80 times, renumbered: 4.6 million packets, 8.0 million messages.
Queries and the export read a tenth of it, from a store that the program has just written.
The first run makes the inputs. They stay in target/bench-programs, and take 3.5 GB.
"""

import argparse
import gzip
import json
import os
import shutil
import struct
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SAMPLE = "iex/20180127_IEXTP1_TOPS1.6.pcap.gz"
DAY_PASSES = 80
SMALL_PACKETS = 200
NANOS = 10**9

PCAP_HEADER = struct.pack("<IHHiIII", 0xA1B23C4D, 2, 4, 0, 0, 65535, 1)
PCAP_RECORD = struct.Struct("<IIII")
# A section, and an Ethernet interface with nanoseconds.
PCAPNG_HEADER = struct.pack("<IIIHHqI", 0x0A0D0D0A, 28, 0x1A2B3C4D, 1, 0, -1, 28) + struct.pack(
    "<IIHHIHHB3xII", 1, 32, 1, 0, 0, 9, 1, 9, 0, 32
)
ENHANCED_PACKET = 6
PCAPNG_PACKET = struct.Struct("<IIIIIII")
# The end of the IEX-TP header: payload bytes, messages, offset, first sequence, send time.
IEX_AT = 42 + 12
IEX_NUMBERS = struct.Struct("<HHQQq")


def sample(path):
    """The capture time and the frame of each packet. The sample is pcapng with microseconds, in spite of its name."""
    data, at = gzip.decompress(path.read_bytes()), 0
    while at < len(data):
        kind, length = struct.unpack_from("<II", data, at)
        if kind == ENHANCED_PACKET:
            _, _, _, high, low, size, _ = PCAPNG_PACKET.unpack_from(data, at)
            yield (high << 32 | low) * 1000, bytearray(data[at + PCAPNG_PACKET.size : at + PCAPNG_PACKET.size + size])
        at += length


def repeated(packets, passes):
    """The packets several times, as one session without a gap or a restart."""
    pass_ns = packets[-1][0] - packets[0][0] + NANOS // 1000
    headers = [IEX_NUMBERS.unpack_from(frame, IEX_AT) for _, frame in packets]
    sequence, offset = 1, 0
    for later_ns in range(0, passes * pass_ns, pass_ns):
        for (capture_ns, frame), (size, count, _, _, send_ns) in zip(packets, headers, strict=True):
            IEX_NUMBERS.pack_into(frame, IEX_AT, size, count, offset, sequence, send_ns + later_ns)
            sequence, offset = sequence + count, offset + size
            yield capture_ns + later_ns, frame


def write_pcap(path, packets):
    with path.open("wb", buffering=1 << 20) as file:
        file.write(PCAP_HEADER)
        for capture_ns, frame in packets:
            file.write(PCAP_RECORD.pack(*divmod(capture_ns, NANOS), len(frame), len(frame)) + frame)


def write_pcapng(path, packets):
    with path.open("wb", buffering=1 << 20) as file:
        file.write(PCAPNG_HEADER)
        for capture_ns, frame in packets:
            size, padding = len(frame), -len(frame) % 4
            head = PCAPNG_PACKET.pack(ENHANCED_PACKET, 32 + size + padding, 0, *divmod(capture_ns, 1 << 32), size, size)
            file.write(head + frame + bytes(padding) + head[4:8])


def run(program, folder, command, output=subprocess.DEVNULL, codes=(0,)):
    """Runs a command of sluice. Returns its elapsed seconds and its output."""
    began = time.perf_counter()
    done = subprocess.run([program, *command.split()], cwd=folder, stdout=output, stderr=subprocess.PIPE, check=False)
    if done.returncode not in codes:
        sys.exit(f"sluice {command}: exit code {done.returncode}\n{done.stderr.decode()}")
    return time.perf_counter() - began, done.stdout


def make_inputs(program, folder, is_small):
    if (folder / "complete").exists():
        return
    path = Path(os.environ.get("SLUICE_DATA", ROOT / "../shared/data")) / SAMPLE
    if not path.is_file():
        sys.exit(f"{path} is not there: set SLUICE_DATA")
    packets = list(sample(path))[-SMALL_PACKETS if is_small else 0 :]
    passes = 10 if is_small else DAY_PASSES
    folder.mkdir(parents=True, exist_ok=True)
    write_pcap(folder / "day.pcap", repeated(packets, passes))
    write_pcap(folder / "tenth.pcap", repeated(packets, passes // 10))
    write_pcapng(folder / "day.pcapng", repeated(packets, passes))
    with (folder / "day.pcap").open("rb") as plain, gzip.open(folder / "day.pcap.gz", "wb", 6) as packed:
        shutil.copyfileobj(plain, packed, 1 << 20)
    run(program, folder, "feed split day.pcap --out-dir sides --loss-a 2% --loss-b 2% --force")
    (folder / "complete").touch()


def cache(path):
    """Reads a file, so that no figure has the time of reading it from the disk."""
    with path.open("rb", buffering=0) as file:
        buffer = bytearray(1 << 20)
        while file.readinto(buffer):
            pass


# The name of each figure, and its command. Outputs are in the folder "out".
COMMANDS = {
    "replay": "feed replay --json day.pcap",
    "gaps/gzip": "feed gaps day.pcap.gz",
    "gaps/pcap": "feed gaps day.pcap",
    "gaps/pcapng": "feed gaps day.pcapng",
    "decode": "feed decode day.pcap",
    "arbitrate": "feed arbitrate sides/a.pcap sides/b.pcap --out out/day",
    "query/jsonl": "store query out/tenth --partial --format jsonl",
    "query/csv": "store query out/tenth --partial --format csv",
    "export/parquet": "store export out/tenth --partial --out out/tenth.parquet",
}


def measure(program, folder, name):
    """The unit and the value of a figure."""
    command = COMMANDS[name]
    for word in command.split():
        if ".pcap" in word:
            cache(folder / word)
    if "out/tenth" in command and not (folder / "out/tenth").exists():
        run(program, folder, "feed arbitrate tenth.pcap tenth.pcap --out out/tenth")
        for segment in (folder / "out/tenth").iterdir():
            cache(segment)
    if name == "replay":
        # Parse, decode and gap. The time for loading the file does not count.
        return "ns/packet", json.loads(run(program, folder, command, subprocess.PIPE)[1])["cores"][0]["ns_per_packet"]
    # The repeated packets keep their old UDP checksums, so the verdict can be "Incomplete".
    codes = (0, 1) if name.startswith("gaps/") else (0,)
    return "ms", run(program, folder, command, codes=codes)[0] * 1000


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, help="the sluice to measure")
    parser.add_argument("only", nargs="?", default="", help="measure only the figures with this in their name")
    parser.add_argument("--small", type=Path, metavar="FOLDER", help="a test with a few packets, in this folder")
    args = parser.parse_args()
    program = args.program.resolve()
    folder = args.small or ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "bench-programs/commands"
    make_inputs(program, folder, args.small is not None)
    shutil.rmtree(folder / "out", ignore_errors=True)
    (folder / "out").mkdir()
    for name in COMMANDS:
        if args.only in name:
            unit, value = measure(program, folder, name)
            print("figure", json.dumps({"name": f"commands/{name}", "unit": unit, "samples": [value]}), flush=True)
    shutil.rmtree(folder / "out")


if __name__ == "__main__":
    main()
