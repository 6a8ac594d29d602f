"""Makes the stores of night.py. Each has zstd 1, and an invented feed in the framing of OPRA."""

import os
import shutil
import struct
import sys
from collections.abc import Callable, Iterator
from itertools import cycle
from pathlib import Path
from random import Random
from typing import NamedTuple

import commands

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "peers"))
from tap import traffic

TODAY_NS = 1_796_137_200 * commands.NANOS
OLD_DAY_NS = TODAY_NS - 4 * 86_400 * commands.NANOS
# With 2.1 messages in a packet, this is the average of OPRA's planned day.
PACKET_NS = 160
FILLS = (1, 1, 1, 1, 1, 2, 2, 3, 4, 5)
# Version, size, feed, retransmission, session, sequence, messages, seconds, nanoseconds, and no checksum.
BLOCK_HEADER = struct.Struct(">BH3sIBII2x")
# The message header, symbol, expiry, strike, and the price and size of both sides.
SHORT_QUOTE = struct.Struct(">B3sI4x4s3B5H")
# More than fit into a block, so that zstd finds none twice.
BODIES = 30_011
# An old segment has the least size that sluice allows. So many large packets fill it.
OLD_SIZES = 'block = "128KiB", segment = "512KiB"'
OLD_BODY = b"Aq A".ljust(1_400)
OLD_PACKETS = 266


class Feed(NamedTuple):
    """The channels take turns, and so do the parts that store them."""

    packets: int
    channels: int = 96
    parts: int = 32

    def times(self, first: float, last: float) -> str:
        """Return the flag for the time between two fractions of the feed."""
        return "--time " + "..".join(str(TODAY_NS + int(self.packets * PACKET_NS * end)) for end in (first, last))


def quotes() -> list[tuple[int, bytes]]:
    """Return the number of messages and the body of some packets."""
    random = Random(1)
    symbols = [bytes(random.choices(b"ABCDEFGHIJKLMNOP", k=4)) for _ in range(16)]

    def quote(transaction: int) -> bytes:
        strike = random.randrange(60)
        series = (random.choice(symbols), ord("A") + random.randrange(4), 18, 27, 50 * strike)
        sides = (strike * strike, random.randrange(1, 99), strike * strike + 5, random.randrange(1, 99))
        return SHORT_QUOTE.pack(random.choice(b"ABCHIMNQ"), b"q A", transaction, *series, *sides)

    fills = enumerate(random.choices(FILLS, k=BODIES))
    return [(fill, b"".join(quote(5 * packet + nth) for nth in range(fill))) for packet, fill in fills]


def frames(
    feed: Feed, part: int, begin_ns: int, bodies: list[tuple[int, bytes]], is_lost: Callable[[int], bool]
) -> Iterator[tuple[int, bytes]]:
    """Yield the capture time and the frame of each packet that a part gets."""
    following = [1] * feed.channels
    for packet, (fill, body) in zip(range(part, feed.packets, feed.parts), cycle(bodies)):
        channel = packet % feed.channels
        first = following[channel]
        following[channel] += fill
        if is_lost(packet):
            continue

        capture_ns = begin_ns + packet * PACKET_NS
        size = BLOCK_HEADER.size + len(body)
        header = BLOCK_HEADER.pack(6, size, b"O \0", first, fill, *divmod(capture_ns, commands.NANOS))
        # Channels with equal messages would count as lines of one channel.
        own_body = body[:4] + packet.to_bytes(4, "big") + body[8:]
        yield (capture_ns, traffic.headers(0, channel, 0, size)[traffic.RECORD_HEAD.size :] + header + own_body)


def add(
    program: Path, store: Path, feed: Feed, sizes: str, of_part: Callable[[int], Iterator[tuple[int, bytes]]]
) -> None:
    """Import each part by itself. Their common list of channels gives the streams the names of a live capture."""
    groups = (f"{traffic.address(0, channel)}:{traffic.PORT}" for channel in range(feed.channels))
    channels = "".join(f"opra\t{number}\t{group}\t\topra\n" for number, group in enumerate(groups, 1))
    folder = store.parent
    (folder / "import.toml").write_text(f"""control.listen = "127.0.0.1:0"
core = [{{ name = "all" }}]
store = [{{ name = "main", core = "all", path = "part", {sizes} }}]
[[feed]]
name = "opra"
protocol = "opra"
core = "all"
store = "main"
side = [{{ name = "A", source = "file", core = "all", file = "part.pcap" }}]
""")

    for part in range(feed.parts):
        own = store / f"part-{part}"
        own.mkdir(parents=True, exist_ok=True)
        (own / "streams.channels").write_text(channels)
        commands.write_pcap(folder / "part.pcap", of_part(part))
        own.rename(folder / "part")
        commands.run(program, folder, "run import.toml")
        (folder / "part").rename(own)
        (own / "streams.channels").replace(store / "streams.channels")

    (folder / "part.pcap").unlink()
    (store / "parts").write_text(f"{feed.parts}\n")


def copy(store: Path, to: Path) -> None:
    """Replace a store with a copy of another. They share their segments, which never change."""
    shutil.rmtree(to, ignore_errors=True)
    shutil.copytree(
        store, to, copy_function=lambda old, new: (os.link if old.endswith(".tri") else shutil.copy2)(old, new)
    )


def make_pair(program: Path, folder: Path, feed: Feed, is_lost: Callable[[int], bool], old_segments: int = 0) -> Path:
    """Return a folder with the stores `whole` and `holed`. Only the first call makes them."""
    if (folder / "complete").exists():
        return folder
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)

    if old_segments:
        old = feed._replace(packets=old_segments * OLD_PACKETS)
        add(
            program,
            folder / "whole",
            old,
            OLD_SIZES,
            lambda part: frames(old, part, OLD_DAY_NS, [(1, OLD_BODY)], lambda _: False),
        )
        copy(folder / "whole", folder / "holed")

    bodies = quotes()
    sizes = 'zstd = 1, segment = "64MiB"'
    add(program, folder / "whole", feed, sizes, lambda part: frames(feed, part, TODAY_NS, bodies, lambda _: False))
    add(program, folder / "holed", feed, sizes, lambda part: frames(feed, part, TODAY_NS, bodies, is_lost))
    (folder / "complete").touch()
    return folder
