"""Generated traffic: the busy feeds, and the same messages in each protocol. The accounting tests write the packets."""

import sys
import time
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import NamedTuple

from .traffic import PACKET_NS, ROOT, Feed, Field, Lap, Packets, headers

sys.path.append(str(ROOT / "dataplane/tests/accounting"))
from venues import DATA, SECOND, VENUES, Fields

PROTOCOLS = tuple(VENUES)
# A datagram of these protocols cannot contain a second message.
ONE_MESSAGE_ONLY = ("nse-mtbt",)
SIDES = (0, 1)
SESSION = 1


class Stretch(NamedTuple):
    """Consecutive datagrams of one side, each with `fill` messages."""

    datagrams: int
    fill: int


def last_second_ns() -> int:
    """Return a first send time from which no later one is ahead of the clock."""
    return (time.time_ns() // SECOND - 1) * SECOND


def record_of(side: int, group: int, payload: bytes) -> bytes:
    """Return the pcap record of a datagram."""
    return headers(side, group, 0, len(payload)) + payload


def even_lap(protocol: str, stretches: Sequence[Stretch]) -> Lap:
    """Return one channel with equal packets on both sides. This lap cannot be repeated.

    Each message contains 24 bytes, behind the message header of its protocol.
    """
    venue = VENUES[protocol]
    began_ns = last_second_ns()
    payloads: list[bytes] = []
    number = 1
    offset = 0

    for fill in (stretch.fill for stretch in stretches for _ in range(stretch.datagrams)):
        texts = [b"z%021d%02d" % (len(payloads), place) for place in range(fill)]
        send_ns = began_ns + len(payloads) * PACKET_NS
        # The writer of TWSE makes one packet, and that holds one message.
        packets = [[text] for text in texts] if protocol == "twse" else [texts]
        payload = b""
        for own in packets:
            payload += venue.payload(Fields(DATA, 1, SESSION, number, own, send_ns, offset))
            number += 1 if venue.numbers_packets else len(own)
            offset += sum(2 + len(text) for text in own)
        payloads.append(payload)

    records = [record_of(side, 0, payload) for payload in payloads for side in SIDES]
    content = Packets(payloads, [[]], number - 1, sum(map(len, payloads)))
    return Lap(Feed(protocol), content, b"".join(records), len(records))


class MessageType(NamedTuple):
    """A message without the header that its protocol's writer adds. Random bytes follow `start`, up to `length`."""

    start: bytes
    length: int


class Market(NamedTuple):
    """The messages of a busy feed. All types are equally frequent."""

    types: tuple[MessageType, ...]
    # Packets of one side in a lap. The laps of a trial then take 95 to 140 MB.
    lap_packets: int
    # Returns the numbers that rise from lap to lap, for a channel with so many messages in a lap.
    fields: Callable[[int], list[Field]]


# The send times of a lap lie within this time, and so those of a trial within one second.
LAP_NS = 20_000_000
MIAX_PACKET_BYTES = 28
MIAX_PACKETS_MAX = 8
# The lengths are those of the most frequent messages in real captures.
MARKETS = {
    # Add, replace and delete an order.
    "moldudp64": Market(
        types=(MessageType(b"A", 36), MessageType(b"U", 35), MessageType(b"D", 19)),
        lap_packets=8_000,
        fields=lambda messages: [Field(10, 8, messages, is_big_endian=True)],
    ),
    # Short and long quotes, of 39 and 53 bytes. The block's checksum is right only in the first lap: nothing reads it.
    "opra": Market(
        types=(MessageType(b"q", 27), MessageType(b"k", 41)),
        lap_packets=14_000,
        fields=lambda messages: [Field(6, 4, messages, is_big_endian=True), Field(15, 4, LAP_NS, is_big_endian=True)],
    ),
    # Add, modify and delete an order.
    "cboe-pitch": Market(
        types=(MessageType(b"\x22", 24), MessageType(b"\x28", 17), MessageType(b"\x29", 13)),
        lap_packets=20_000,
        fields=lambda messages: [Field(4, 4, messages)],
    ),
    # Best bid and best offer. Each message is a packet with its own number.
    "miax-mach": Market(
        types=(MessageType(b"B", 16), MessageType(b"O", 16)),
        lap_packets=28_000,
        fields=lambda messages: [Field(place * MIAX_PACKET_BYTES, 8, messages) for place in range(MIAX_PACKETS_MAX)],
    ),
}


class Message(NamedTuple):
    """A message of a channel, and its time within the lap."""

    ns: int
    text: bytes


class Datagram(NamedTuple):
    """A datagram of one side. Datagrams sort in the order of the wire."""

    arrival_ns: float
    side: int
    group: int
    payload: bytes


def borders(messages: int, fill: int, random: Random) -> Iterator[slice]:
    """Divide a channel's messages into datagrams, whose counts differ from `fill` by up to a half."""
    start = 0
    while start < messages:
        stop = start + fill + random.randint(-(fill // 2), fill // 2)
        yield slice(start, stop)
        start = stop


def with_faults(datagrams: list[Datagram], feed: Feed) -> list[Datagram]:
    """Return the datagrams in the order of the wire, after the losses of side A and the delay of side B."""
    side_a, side_b = (sorted(datagram for datagram in datagrams if datagram.side == side) for side in SIDES)
    if feed.lacks_one_of:
        del side_a[feed.lacks_one_of // 2 :: feed.lacks_one_of]

    lag_ns = feed.lag * LAP_NS / len(side_b)
    return sorted(side_a + [datagram._replace(arrival_ns=datagram.arrival_ns + lag_ns) for datagram in side_b])


def busy_lap(feed: Feed) -> Lap:
    """Return a lap in which each message belongs to a random channel, and either side's datagram can be first."""
    market = MARKETS[feed.protocol]
    random = Random(feed.protocol)
    began_ns = last_second_ns()

    count = feed.fill * (feed.packets_max or market.lap_packets)
    channels: list[list[Message]] = [[] for _ in range(feed.groups)]
    for index, (start, length) in enumerate(random.choices(market.types, k=count)):
        text = start + random.randbytes(length - len(start))
        random.choice(channels).append(Message(index * LAP_NS // count, text))

    datagrams = []
    for group, messages in enumerate(channels):
        for side in SIDES:
            seed = f"{group} {side if feed.has_own_borders else 0}"
            for span in borders(len(messages), feed.fill, Random(seed)):
                texts = [message.text for message in messages[span]]
                sent_ns = messages[span][-1].ns
                fields = Fields(DATA, 1 + group, SESSION, 1 + span.start, texts, began_ns + sent_ns, 0)
                payload = VENUES[feed.protocol].payload(fields)
                datagrams.append(Datagram(sent_ns + random.random(), side, group, payload))
    datagrams = with_faults(datagrams, feed)

    content = Packets(
        payloads=[datagram.payload for datagram in datagrams if datagram.side == 0],
        fields=[market.fields(len(messages)) for messages in channels],
        messages=count,
        message_bytes=sum(len(message.text) for messages in channels for message in messages),
    )
    records = b"".join(record_of(datagram.side, datagram.group, datagram.payload) for datagram in datagrams)
    return Lap(feed, content, records, len(datagrams))
