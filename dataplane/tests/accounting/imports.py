"""What can happen to an import of capture files. Each event has a store of its own."""

from contextlib import suppress
from random import Random

from day import Day
from events import Action
from exchange import FIRST_CHANNELS, LABEL, SIDES, Cause, Exchange, Packet, excuse, group
from sandbox import wait
from wire import frame, write_pcap

# 2024-03-15 at 13:30 UTC.
OPENING_NS = 1_710_509_400 * 10**9
PACKET_NS, SIDE_NS = 1_000_000, 20_000


def capture_file(packets: list[Packet], sides: str) -> bytes:
    """Make a file with these sides of the packets."""
    frames = (
        (packet.time_ns + at * SIDE_NS, frame(group(packet.run.channel, side), packet.payload))
        for packet in packets
        for at, side in enumerate(sides)
    )
    return write_pcap(sorted(frames, key=lambda timed: timed[0]))


class _Archive:
    """The packets of an earlier day, and the store for them."""

    def __init__(self, day: Day, random: Random, channels: tuple[int, ...], *, large: bool = False) -> None:
        self.host = day.host
        self.store = f"archive-{len(day.stores)}"
        self.exchange = day.stores[self.store] = Exchange(day.exchange.protocol, random)
        times = range(OPENING_NS, OPENING_NS + len(channels) * PACKET_NS, PACKET_NS)
        self.packets = [self.exchange.packet(*pair, large=large) for pair in zip(channels, times, strict=True)]
        self.exchange.rests_ns.append(random.choice(times) - SIDE_NS)
        self._files = 0

    def command(self, packets: list[Packet]) -> list[str]:
        """Write a file with both sides of these packets, and give the command that imports it."""
        self._files += 1
        name = f"{self.store}-{self._files}.pcap"
        (self.host.folder / name).write_bytes(capture_file(packets, SIDES))
        flags = "--protocol", self.exchange.protocol.name
        return ["feed", "arbitrate", name, *flags, "--out", self.store]

    def has_messages(self) -> bool:
        """Tell whether a first block is written."""
        for path in (self.host.folder / self.store).glob("*.tri*"):
            with suppress(FileNotFoundError), path.open("rb") as file:
                if LABEL.search(file.read(8192)):
                    return True
        return False


def repeated_import(day: Day, random: Random) -> None:
    """Import a file with losses. Then import one that repeats or overlaps it, and fills some of its gaps."""
    # In the long day, one channel has more numbers than a start compares: 1,024.
    channels = FIRST_CHANNELS * 20 + (0,) * random.choice((0, 1300)) + FIRST_CHANNELS * 20
    archive = _Archive(day, random, channels)
    packets = archive.packets
    lost = random.sample(packets[12:-42], 8)
    first = [packet for packet in packets[: random.choice((-30, None))] if packet not in lost]
    second = [packet for packet in packets[random.choice((0, 0, 31)) :] if packet not in lost[:4]]
    excuse(set(packets) - set(first) - set(second), Cause.LOST_ON_ALL_SIDES)
    for file in (first, second, first)[: random.randint(2, 3)]:
        day.host.run(*archive.command(file))


def killed_import(day: Day, random: Random) -> None:
    """Kill an import after its first block, and perhaps run it again. On a busy host it can end before the signal."""
    archive = _Archive(day, random, FIRST_CHANNELS * 300, large=True)
    command = archive.command(archive.packets)
    process = day.host.start(*command)
    wait("the import writes", lambda: archive.has_messages() or process.poll() is not None, 0.0002)
    process.kill()
    if process.wait() > 0:
        raise day.host.ended(process)
    if random.random() < 0.5:
        day.host.run(*command)
    elif process.returncode:
        archive.exchange.harm |= Cause.IMPORT_NOT_ENDED
        excuse(archive.packets, Cause.IMPORT_NOT_ENDED)


IMPORTS: dict[str, Action] = {action.__name__: action for action in (repeated_import, killed_import)}
