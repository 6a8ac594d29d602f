"""Makes the inputs of jobs.py. The first program that needs one makes it, so two versions read the same bytes."""

import itertools
import random
import re
import string
import struct
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import commands
import night_stores
import stellar

DAY = "01302020.NASDAQ_ITCH50"
MIDNIGHT_NS = 1_580_360_400 * commands.NANOS
PASSPHRASE = f"--network-passphrase '{stellar.PUBLIC}'"
STOCKS = 8_000
MESSAGES_PER_PACKET = 3
MESSAGES_PER_LEDGER = 25_000
# The settings that `sluice init` writes.
PACKED = "--store-format 2 --zstd 1"
RUN = """control.listen = "127.0.0.1:0"
core = [{{ name = "all" }}]
store = [{{ name = "main", core = "all", path = "{store}", segment = "512KiB", block = "128KiB"{keys} }}]
[[feed]]
name = "f"
protocol = "{protocol}"
core = "all"
store = "main"
side = [{{ name = "A", source = "file", core = "all", file = "{file}" }}]
"""


def itch(count: int) -> Iterator[bytes]:
    """Yield an invented day of TotalView-ITCH 5.0. Few stocks have most orders, and most orders are soon deleted."""
    rng = random.Random(1)
    names = itertools.product(string.ascii_uppercase, repeat=3)
    symbols = ["".join(name).ljust(8).encode() for name in itertools.islice(names, min(STOCKS, count // 10))]
    times = itertools.count(34_200 * commands.NANOS, 23_400 * commands.NANOS // count)

    def message(kind: bytes, locate: int, rest: bytes) -> bytes:
        return kind + struct.pack(">HH", locate, 0) + next(times).to_bytes(6, "big") + rest

    yield message(b"S", 0, b"O")
    for locate, symbol in enumerate(symbols, 1):
        yield message(b"R", locate, symbol + b"QN" + struct.pack(">I", 100) + b"NCZ PNN1N" + bytes(4) + b"N")

    orders: list[tuple[int, int]] = []
    for number in range(1, count - len(symbols) - 1):
        luck = rng.random()
        if luck < 0.51 or not orders:
            locate = 1 + int(len(symbols) * rng.random() ** 4)
            side, distance = rng.choice(((b"B", -100), (b"S", 100)))
            price = 200_000 + 100 * locate + distance * (1 + int(rng.expovariate(0.15)))
            orders.append((number, locate))
            fields = struct.pack(">QcI8sI", number, side, 100 * rng.randint(1, 9), symbols[locate - 1], price)
            yield message(b"A", locate, fields)
            continue

        order, locate = orders.pop(-1 - min(len(orders) - 1, int(rng.expovariate(0.001))))
        if luck < 0.54:
            yield message(b"E", locate, struct.pack(">QIQ", order, 100, number))
        else:
            yield message(b"D", locate, struct.pack(">Q", order))
    yield message(b"S", 0, b"C")


def packets(day: Path, lost: int | None) -> Iterator[tuple[int, bytes]]:
    """Yield the messages of a day file as frames of MoldUDP64, and then the end of the session."""
    data, at, sequence, time_ns = day.read_bytes(), 0, 1, 0

    def frame(count: int, messages: bytes) -> bytes:
        udp = struct.pack(">4H10sQH", 1, 30_001, 28 + len(messages), 0, b"SESSION001", sequence, count) + messages
        ip = struct.pack(">BBHIBBH8B", 0x45, 0, 20 + len(udp), 0, 1, 17, 0, 10, 0, 0, 1, 239, 192, 0, 1)
        checksum = -sum(struct.unpack(">10H", ip)) % 0xFFFF
        return bytes.fromhex("01005e4000010200000000010800") + ip[:10] + checksum.to_bytes(2, "big") + ip[12:] + udp

    while at < len(data):
        begin, count = at, 0
        while count < MESSAGES_PER_PACKET and at < len(data):
            time_ns = MIDNIGHT_NS + int.from_bytes(data[at + 7 : at + 13], "big")
            at += 2 + int.from_bytes(data[at : at + 2], "big")
            count += 1
        if sequence // MESSAGES_PER_PACKET != lost:
            yield time_ns, frame(count, data[begin:at])
        sequence += count
    yield time_ns + 1, frame(0xFFFF, b"")


def has_ledgers() -> bool:
    """Return whether the real ledgers are there."""
    return (stellar.DATA / "../cases/ledger/data/ledgers").is_dir()


class Inputs:
    """The files in one folder. Each is made when a command first names it."""

    def __init__(self, program: Path, folder: Path, messages: int, environment: dict[str, str]) -> None:
        self.program, self.folder, self.messages, self.environment = program, folder, messages, environment
        folder.mkdir(parents=True, exist_ok=True)
        ring = f"--capacity {1 << messages.bit_length()} --arena {64 << messages.bit_length()}"
        self.recipes: dict[str, str | Callable[[Path], object]] = {
            DAY: lambda path: path.write_bytes(b"".join(struct.pack(">H", len(own)) + own for own in itch(messages))),
            "itch.pcap": lambda path: self.write_capture(path, None),
            "lossy.pcap": lambda path: self.write_capture(path, messages // MESSAGES_PER_PACKET // 2),
            "itch.pcap.gz": "gzip -3 < itch.pcap > itch.pcap.gz",
            "itch": f"$S feed arbitrate itch.pcap --out itch {PACKED}",
            "lossy": f"$S feed arbitrate lossy.pcap --out lossy {PACKED}",
            "tops.pcap": f"$S feed generate --protocol tops --messages {messages} --out tops.pcap",
            "tops": f"$S feed arbitrate tops.pcap --out tops {PACKED}",
            "opra": self.write_parts,
            # The player deletes its ring at the end, and the descriptor keeps it.
            "full.ring": f"$S ring play itch $R --flat-out {ring} & until $S ring stat $R; do sleep 0.1; done; "
            "exec 3< $R; $S ring tail $R --from oldest --limit 1; wait; cp --sparse=always /dev/fd/3 full.ring",
            "segments.toml": lambda path: self.write_run(path, "segments", "itch.pcap", ""),
            "segments": "$S run segments.toml",
            "few.pcap": "$S feed generate --protocol moldudp64 --messages 100 --out few.pcap",
            "upload.toml": lambda path: self.write_run(path, "out/store", "few.pcap", ', upload = "out/archive"'),
            "meta.xdr": self.write_ledgers,
            "ledgers": f"$S ledger import meta.xdr --data-dir ledgers {PASSPHRASE}",
        }
        self.begun: set[str] = set()

    def run(self, command: str) -> None:
        """Run a command of the shell in the folder."""
        subprocess.run(
            ["bash", "-c", command],
            cwd=self.folder,
            env=self.environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            check=True,
        )

    def make_for(self, command: str) -> None:
        """Make the inputs that a command names, and those that they need."""
        for name in re.findall(r"(?<![^ \"])[\w.]+", command):
            done = self.folder / f"{name}.complete"
            if name not in self.recipes or name in self.begun or done.exists():
                continue
            self.begun.add(name)
            self.run(f"rm -rf {name}")
            recipe = self.recipes[name]
            if isinstance(recipe, str):
                self.make_for(recipe)
                self.run(recipe)
            else:
                recipe(self.folder / name)
            done.touch()

    def write_capture(self, path: Path, lost: int | None) -> None:
        """Write the day as a capture, without the packet of this number."""
        self.make_for(DAY)
        commands.write_pcap(path, packets(self.folder / DAY, lost))

    def write_run(self, path: Path, store: str, file: str, keys: str) -> None:
        """Write a configuration that stores a capture in the smallest segments."""
        self.make_for(file)
        path.write_text(RUN.format(store=store, keys=keys, protocol="moldudp64", file=file))

    def write_parts(self, path: Path) -> None:
        """Write a store of 96 channels in 8 parts."""
        count = self.messages * len(night_stores.FILLS) // sum(night_stores.FILLS)
        feed = night_stores.Feed(channels=96, parts=8, packets=count)
        night_stores.make_pair(self.program, path, feed, lambda _: False)

    def write_ledgers(self, path: Path) -> None:
        """Write a chain of real ledgers as a metadata stream."""
        with tempfile.TemporaryDirectory() as home, path.open("wb") as file:
            chain = stellar.Chain(self.program, Path(home))
            for _ in range(max(2, self.messages // MESSAGES_PER_LEDGER)):
                file.write(chain.next()[0])
