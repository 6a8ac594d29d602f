"""Packets, frames and capture files, written from their specifications."""

import socket
import struct
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from typing import NamedTuple

FRAME_HEADER_BYTES = 14 + 20 + 8
SENDER, FOREIGN_SENDER = "10.9.0.1", "10.9.0.66"
PCAP_HEADER = struct.pack("<IHHiIII", 0xA1B23C4D, 2, 4, 0, 0, 65535, 1)


class Header(NamedTuple):
    """What a sender puts before its messages. Each protocol takes the fields that it has."""

    session: int
    sequence: int
    send_ns: int
    restarted: bool
    product: int


class Protocol(ABC):
    """A framing. By default a packet takes one number, and each message begins with its length."""

    name: str
    numbers_messages = False

    @abstractmethod
    def message(self, text: bytes) -> bytes:
        """Make a message with this content."""

    @abstractmethod
    def payload(self, header: Header, messages: list[bytes]) -> bytes:
        """Make the payload of a datagram."""

    @abstractmethod
    def parse(self, payload: bytes) -> Iterator[tuple[int, bytes]]:
        """Give the number and the bytes of each message of a datagram."""

    def heartbeat(self, header: Header) -> bytes:
        """Make a heartbeat with the next number. It is empty if a heartbeat is a packet like all others."""
        return b""

    def end(self, header: Header) -> bytes:
        """Make the end mark of a session. It is empty if the protocol has none."""
        return b""

    def split(self, record: bytes) -> Iterator[bytes]:
        """Give the messages that share one number."""
        while record:
            length = int.from_bytes(record[:2], "little") or len(record)
            yield record[:length]
            record = record[length:]


class _Mold(Protocol):
    """MoldUDP64 Protocol Specification 1.00: session, sequence number, message count, and message blocks."""

    name = "moldudp64"
    numbers_messages = True

    def message(self, text: bytes) -> bytes:
        return b"z" + text

    def payload(self, header: Header, messages: list[bytes]) -> bytes:
        blocks = b"".join(struct.pack(">H", len(message)) + message for message in messages)
        return struct.pack(">10sQH", b"DAY%-7d" % header.session, header.sequence, len(messages)) + blocks

    def heartbeat(self, header: Header) -> bytes:
        return self.payload(header, [])

    def end(self, header: Header) -> bytes:
        return self.heartbeat(header)[:-2] + b"\xff\xff"

    def parse(self, payload: bytes) -> Iterator[tuple[int, bytes]]:
        first, count = struct.unpack_from(">QH", payload, 10)
        rest = payload[20:]
        # The count of an end mark is 0xFFFF.
        for sequence in range(first, first + count % 0xFFFF):
            end = 2 + int.from_bytes(rest[:2], "big")
            yield sequence, rest[2:end]
            rest = rest[end:]

    def split(self, record: bytes) -> Iterator[bytes]:
        yield record


class _Cme(Protocol):
    """CME MDP 3.0: MsgSeqNum and SendingTime. Each message has MsgSize and an SBE header."""

    name = "cme-mdp3"

    def message(self, text: bytes) -> bytes:
        template, schema, version = 46, 1, 13
        return struct.pack("<5H", 10 + len(text), len(text), template, schema, version) + text

    def payload(self, header: Header, messages: list[bytes]) -> bytes:
        return struct.pack("<IQ", header.sequence, header.send_ns) + b"".join(messages)

    def parse(self, payload: bytes) -> Iterator[tuple[int, bytes]]:
        return ((int.from_bytes(payload[:4], "little"), message) for message in self.split(payload[12:]))


class _Eobi(Protocol):
    """T7 Enhanced Order Book Interface: each message has BodyLen, TemplateID and MsgSeqNum. So has the header."""

    name = "eobi"

    def message(self, text: bytes) -> bytes:
        text += bytes(-len(text) % 8)
        return struct.pack("<HHI", 8 + len(text), 13100, 1) + text

    def payload(self, header: Header, messages: list[bytes]) -> bytes:
        partition, completion = 6, len(messages) % 2
        fields = header.sequence, header.product, partition, completion, header.restarted, header.send_ns
        return struct.pack("<HHIIiBBB5xQ", 32, 13004, 0xFFFFFFFF, *fields) + b"".join(messages)

    def parse(self, payload: bytes) -> Iterator[tuple[int, bytes]]:
        return ((int.from_bytes(payload[8:12], "little"), message) for message in self.split(payload[32:]))


PROTOCOLS = {protocol.name: protocol for protocol in (_Mold(), _Cme(), _Eobi())}


def _checksum(data: bytes) -> bytes:
    return struct.pack(">H", 0xFFFF - int.from_bytes(data + bytes(len(data) % 2), "big") % 0xFFFF)


def frame(group: str, payload: bytes, sender: str = SENDER) -> bytes:
    """Make an Ethernet frame to a multicast group (RFC 768, 791 and 1112)."""
    host, port = group.split(":")
    addresses = socket.inet_aton(sender) + socket.inet_aton(host)
    ethernet = b"\x01\x00\x5e" + addresses[5:] + b"\x02\0\0\0\0\x01\x08\x00"
    ip = struct.pack(">BBHHHBB", 0x45, 0, 28 + len(payload), 0, 0, 8, 17)
    udp = struct.pack(">3H", 999, int(port), 8 + len(payload))
    pseudo = addresses + struct.pack(">HH", 17, 8 + len(payload))
    return ethernet + ip + _checksum(ip + addresses) + addresses + udp + _checksum(pseudo + udp + payload) + payload


def write_pcap(frames: Iterable[tuple[int, bytes]]) -> bytes:
    """Make a capture file from times and frames."""
    records = (struct.pack("<4I", *divmod(ns, 10**9), len(data), len(data)) + data for ns, data in frames)
    return PCAP_HEADER + b"".join(records)


def read_pcap(file: bytes) -> Iterator[tuple[int, str, bytes]]:
    """Give the time, the group and the payload of each frame."""
    at = len(PCAP_HEADER)
    while at < len(file):
        seconds, ns, length = struct.unpack_from("<3I", file, at)
        data = file[at + 16 : at + 16 + length]
        address, port, udp_bytes = struct.unpack_from(">4s2xHH", data, 30)
        yield seconds * 10**9 + ns, f"{socket.inet_ntoa(address)}:{port}", data[FRAME_HEADER_BYTES:][: udp_bytes - 8]
        at += 16 + length
