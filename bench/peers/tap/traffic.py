"""The frames of a trial: real packets on sides A and B. One lap has each packet once, and the next lap continues it."""

import functools
import gzip
import os
import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
DATA = Path(os.environ.get("SLUICE_DATA", ROOT / "../shared/data"))
TOPS = "iex/20180127_IEXTP1_TOPS1.6.pcap.gz"
CME = "feeds/Cme.Mdp3.Sbe.v1.6.Cme.Mdp3.Sbe.v6.1.pcap"
PORT = 30001
SOURCE = bytes([198, 51, 100, 1])
# Send times rise by this much for each packet. No sender is so fast, so no send time is ahead of the clock.
PACKET_NS = 100
# Earlier packets of the TOPS sample have up to 53 messages. From here on most have one.
FIRST_SMALL_PACKET = 10_000

# A pcap record, with the side in place of the time.
RECORD_HEAD = struct.Struct("<QII")
ENHANCED_PACKET = 6
# Behind Ethernet, IPv4 and UDP.
PAYLOAD_AT = 42
# Version and protocol, channel, session, payload bytes, messages, stream offset, first sequence number, send time.
IEX = struct.Struct("<4sIIHHQQq")
# The first message's time, behind its length, type and flags.
IEX_MESSAGE_TIME_AT = IEX.size + 4
MOLD = struct.Struct(">10sQH")
MDP = struct.Struct("<IQ")


class Field(NamedTuple):
    """A number in the UDP payload that rises by `step` in each lap. A time also gets the start of the trial."""

    at: int
    size: int
    step: int
    is_big_endian: bool = False
    is_time: bool = False


class Packets(NamedTuple):
    """The UDP payloads of a lap. The groups take them in turns, and each group has its fields."""

    payloads: list[bytes]
    fields: list[list[Field]]
    messages: int
    message_bytes: int


@functools.cache
def real_payloads(name: str) -> list[bytes]:
    """Return the UDP payloads of a sample. Both samples are pcapng, in spite of their names."""
    path = DATA / name
    if not path.is_file():
        raise SystemExit(f"{path} is missing: set SLUICE_DATA")
    data = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
    at, found = 0, []
    while at < len(data):
        kind, length = struct.unpack_from("<II", data, at)
        if kind == ENHANCED_PACKET:
            payload_at = at + 28 + PAYLOAD_AT
            (udp_bytes,) = struct.unpack_from(">H", data, payload_at - 4)
            found.append(data[payload_at : payload_at + udp_bytes - 8])
        at += length
    return found


def messages_of(body: bytes) -> Iterator[bytes]:
    """Yield each message of an IEX-TP packet, with its length."""
    at = 0
    while at < len(body):
        end = at + (body[at] | body[at + 1] << 8) + 2
        yield body[at:end]
        at = end


def as_mold(iex: bytes, session: bytes, sequence: int) -> bytes:
    """Return the messages of an IEX-TP packet as a MoldUDP64 packet."""
    messages = [message[1::-1] + message[2:] for message in messages_of(iex[IEX.size :])]
    return MOLD.pack(session, sequence, len(messages)) + b"".join(messages)


@functools.cache
def iex_packets(groups: int, first: int, end: int | None) -> Packets:
    """Return real TOPS packets, with a channel for each group. Each first message keeps its age."""
    payloads, offsets, counts = [], [0] * groups, [0] * groups
    for number, real in enumerate(real_payloads(TOPS)[first:end]):
        group, send_ns = number % groups, number * PACKET_NS
        kind, _, session, size, count, _, _, real_ns = IEX.unpack_from(real)
        payload = bytearray(real)
        IEX.pack_into(payload, 0, kind, group, session, size, count, offsets[group], 1 + counts[group], send_ns)
        if count:
            (message_ns,) = struct.unpack_from("<q", real, IEX_MESSAGE_TIME_AT)
            struct.pack_into("<q", payload, IEX_MESSAGE_TIME_AT, send_ns - (real_ns - message_ns))
        payloads.append(bytes(payload))
        offsets[group] += size
        counts[group] += count
    times = [Field(at, 8, len(payloads) * PACKET_NS, is_time=True) for at in (32, IEX_MESSAGE_TIME_AT)]
    fields = [
        [Field(16, 8, offset), Field(24, 8, count), *times] for offset, count in zip(offsets, counts, strict=True)
    ]
    return Packets(payloads, fields, sum(counts), sum(offsets) - 2 * sum(counts))


def mold_packets(groups: int, first: int, end: int | None) -> Packets:
    """Return the real TOPS messages in MoldUDP64 packets, with a session for each group."""
    payloads, counts = [], [0] * groups
    for number, real in enumerate(real_payloads(TOPS)[first:end]):
        group = number % groups
        payloads.append(as_mold(real, b"BENCH%05d" % group, 1 + counts[group]))
        counts[group] += IEX.unpack_from(real)[4]
    fields = [[Field(10, 8, count, is_big_endian=True)] for count in counts]
    message_bytes = sum(len(payload) - MOLD.size for payload in payloads) - 2 * sum(counts)
    return Packets(payloads, fields, sum(counts), message_bytes)


def cme_packets(groups: int, first: int, end: int | None) -> Packets:
    """Return real MDP 3 packets. The sample has both sides, and each packet is taken once. It is one record."""
    bodies = list({MDP.unpack_from(real)[0]: real[MDP.size :] for real in real_payloads(CME)}.values())[first:end]
    payloads = [MDP.pack(1 + number // groups, number * PACKET_NS) + body for number, body in enumerate(bodies)]
    send_time = Field(4, 8, len(payloads) * PACKET_NS, is_time=True)
    fields = [[Field(0, 4, len(payloads[group::groups])), send_time] for group in range(groups)]
    return Packets(payloads, fields, len(payloads), sum(map(len, payloads)))


PROTOCOLS: dict[str, Callable[[int, int, int | None], Packets]] = {
    "iex-tp": iex_packets,
    "moldudp64": mold_packets,
    "cme-mdp3": cme_packets,
}


@dataclass(frozen=True)
class Feed:
    """The shape of the traffic."""

    protocol: str = "iex-tp"
    groups: int = 1
    # Side B is late by so many packets. With a negative number it is early.
    lag: int = 0
    vlan: int = 0
    # Side A lacks one of so many packets.
    lacks_one_of: int = 0
    # A lap can leave out the start of the sample, and have fewer packets.
    first_packet: int = 0
    packets_max: int | None = None
    # A busy feed of generated.py has so many messages in an average datagram. With 0, the packets are real.
    fill: int = 0
    # The sides of a busy feed divide the same messages into different packets.
    has_own_borders: bool = False
    # A busy feed of OPRA gets the quotes of quotes.c in place of random bytes that each lap repeats.
    has_quotes: bool = False

    @property
    def ip_at(self) -> int:
        """The place of the IPv4 header in a frame."""
        return 18 if self.vlan else 14


class Lap(NamedTuple):
    """The frames of one lap, as pcap records. They have no UDP checksums yet."""

    feed: Feed
    packets: Packets
    records: bytes
    frames: int


def address(side: int, group: int) -> str:
    """Return the multicast address of a group."""
    return f"239.192.{side}.{1 + group}"


@functools.cache
def headers(side: int, group: int, vlan: int, payload_bytes: int) -> bytes:
    """Return all bytes of a pcap record before its UDP payload."""
    target = bytes(map(int, address(side, group).split(".")))
    tag = struct.pack(">HH", 0x8100, vlan) if vlan else b""
    ethernet = bytes([1, 0, 0x5E, target[1] & 0x7F, *target[2:], 2, 0, 0, 0, 0, 1]) + tag + b"\x08\x00"
    ip = bytearray(struct.pack(">BxH2xHBB2x4s4s", 0x45, 28 + payload_bytes, 0x4000, 16, 17, SOURCE, target))
    struct.pack_into(">H", ip, 10, -int.from_bytes(ip, "big") % 0xFFFF)
    head = ethernet + ip + struct.pack(">HHH2x", PORT, PORT, 8 + payload_bytes)
    return RECORD_HEAD.pack(side, len(head) + payload_bytes, len(head) + payload_bytes) + head


@functools.cache
def lap_of(feed: Feed) -> Lap:
    """Return the frames of both sides, in the order of the wire."""
    end = feed.packets_max and feed.first_packet + feed.packets_max
    packets = PROTOCOLS[feed.protocol](feed.groups, feed.first_packet, end)
    count, records = len(packets.payloads), []
    for turn in range(min(0, feed.lag), count + max(0, feed.lag)):
        is_lacking = feed.lacks_one_of and turn % feed.lacks_one_of == feed.lacks_one_of // 2
        for side, number in enumerate((-1 if is_lacking else turn, turn - feed.lag)):
            if 0 <= number < count:
                payload = packets.payloads[number]
                records.append(headers(side, number % feed.groups, feed.vlan, len(payload)) + payload)
    return Lap(feed, packets, b"".join(records), len(records))
