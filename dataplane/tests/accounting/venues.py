"""The data, heartbeats and marks of each built-in protocol. `sluice feed protocols` names the specifications.

Headers, lengths and control messages follow them. A message with data has only a text in place of its fields.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from functools import reduce
from operator import xor
from struct import pack

from wire import PROTOCOLS, Header

SECOND = 10**9


class Kind(Enum):
    """The purpose of a packet."""

    START = auto()
    DATA = auto()
    BEAT = auto()
    END = auto()


START, DATA, BEAT, END = Kind


@dataclass
class Fields:
    """The contents of a packet. Each protocol takes the fields that it has."""

    kind: Kind
    # Both count from 1.
    unit: int
    session: int
    # The first number that no earlier packet has used.
    number: int
    # Only data has texts, one for each message.
    texts: list[bytes]
    ns: int
    # The bytes of the session's earlier messages, each with a length of two bytes.
    offset: int
    # How often the numbers have restarted since the day's first packet.
    restarts: int = 0

    @property
    def day_ms(self) -> int:
        """The milliseconds since midnight."""
        return self.ns // 10**6 % 86_400_000


def _sized(form: str, added: int, bodies: list[bytes], *after_size: int) -> bytes:
    """Join messages. Each begins with its length plus `added`."""
    return b"".join(pack(form, len(body) + added, *after_size) + body for body in bodies)


def _sbe(template: int, body: bytes) -> bytes:
    return pack("<4H", len(body), template, 1, 1) + body


def _header(p: Fields) -> Header:
    return Header(p.session * 10 + p.unit, p.number, p.ns, restarted=p.number == 1, product=588 + p.unit)


def _iex(p: Fields) -> bytes:
    messages = [b"SC" + pack("<q", p.ns)] if p.kind is END else p.texts
    body = _sized("<H", 0, messages)
    return pack("<BxHIIHHqqq", 1, 0x8003, p.unit, p.session, len(body), len(messages), p.offset, p.number, p.ns) + body


def _mold(p: Fields) -> bytes:
    mold = PROTOCOLS["moldudp64"]
    return mold.end(_header(p)) if p.kind is END else mold.payload(_header(p), p.texts)


def _aspen(p: Fields) -> bytes:
    return pack("<9sBQH", b"%09d" % p.session, 64 + p.unit, p.number, len(p.texts)) + _sized("<H", 0, p.texts)


def _cme(p: Fields) -> bytes:
    cme = PROTOCOLS["cme-mdp3"]
    return cme.payload(_header(p), list(map(cme.message, p.texts)) or [pack("<5H", 10, 0, 12, 1, 13)])


def _unit(p: Fields, count: int, body: bytes) -> bytes:
    return pack("<HBBI", 8 + len(body), count, p.unit, p.number) + body


def _cboe(p: Fields) -> bytes:
    return _unit(p, 1, pack("<BBI", 6, 0x2D, p.ns % SECOND)) if p.kind is END else _mitch(p)


def _mitch(p: Fields) -> bytes:
    return _unit(p, len(p.texts), _sized("<B", 1, p.texts))


def _gtp(p: Fields) -> bytes:
    return _unit(p, len(p.texts), _sized("<H", 2, p.texts))


def _pillar(p: Fields) -> bytes:
    time = divmod(p.ns, SECOND)
    messages = [pack("<HIIBB", 1, *time, 11, p.unit)] if p.kind is START else [b"d\0" + text for text in p.texts]
    body = _sized("<H", 2, messages)
    flag = {START: 12, DATA: 11, BEAT: 1}[p.kind]
    return pack("<HBBIII", 16 + len(body), flag, len(messages), p.number, *time) + body


def _pdp(p: Fields) -> bytes:
    messages = [pack(">I", 2)] if p.kind is START else p.texts
    body = b"".join(messages)
    kind = {START: 1, DATA: 230, BEAT: 2}[p.kind]
    return pack(">HHIIBBBx", 14 + len(body), kind, p.number, p.day_ms, 12, 1, len(messages)) + body


def _block(p: Fields, version: int, indicators: bytes, body: bytes) -> bytes:
    """Make a block of CTA or OPRA. Its length is even, and its header ends with the sum of all other bytes."""
    size = 18 + len(indicators) + len(body)
    head = pack(">BH", version, size + size % 2) + indicators
    head += pack(">IBII", p.number - (p.kind is BEAT), len(p.texts) or 1, *divmod(p.ns, SECOND))
    return head + pack(">H", sum(head + body) & 0xFFFF) + body + bytes(size % 2)


def _cta(p: Fields) -> bytes:
    kind = {START: b"CA", DATA: b"QQ", BEAT: b"CT", END: b"CZ"}[p.kind]
    head = pack(">2scII13x", kind, b"S", *divmod(p.ns, SECOND))
    return _block(p, 0, b"QO", _sized(">H", 2, [head + text for text in p.texts or [b""]]))


def _opra(p: Fields) -> bytes:
    head = b"O" + {START: b"HC", DATA: b"q ", BEAT: b"HN", END: b"HJ"}[p.kind] + b" " + bytes(8)
    return _block(p, 6, b"O \0", b"".join(head + text.ljust(17) for text in p.texts) or head)


def _miax(p: Fields) -> bytes:
    if p.kind is not DATA:
        return pack("<QHBB", p.number - 1, 12, {BEAT: 0, START: 1, END: 2}[p.kind], p.session)
    return b"".join(pack("<QHBB", at, 12 + len(text), 3, p.session) + text for at, text in enumerate(p.texts, p.number))


def _memoir(p: Fields) -> bytes:
    session = p.session * 10 + p.unit
    if p.kind is not DATA:
        return pack(">BBQQ", p.kind is END, 18, session, p.number - 1)
    return pack(">BBQQH", 2, 18, session, p.number, len(p.texts)) + _sized(">H", 0, p.texts)


def _optiq(p: Fields) -> bytes:
    messages = [_sbe(1001, text) for text in p.texts] or [_sbe(1103, pack("<8xQ", p.ns))]
    flags = p.restarts << 1 | (0 if p.texts else 1 << 9)
    return pack("<QIHH", p.ns, p.number, flags, p.unit) + _sized("<H", 2, messages)


def _eobi(p: Fields) -> bytes:
    eobi = PROTOCOLS["eobi"]
    # The heartbeat has the number of the product's last message. It differs between the products.
    heartbeat = pack("<HHII4x", 16, 13001, 0xFFFFFFFF, p.offset + p.unit)
    return eobi.payload(_header(p), list(map(eobi.message, p.texts)) or [heartbeat])


def _hkex(p: Fields) -> bytes:
    body = _sized("<HH", 4, p.texts, 330)
    if p.kind is START:
        return pack("<HBxIQHHI", 24, 1, 1, p.ns, 8, 100, 1)
    return pack("<HBxIQ", 16 + len(body), len(p.texts), p.number - (p.kind is BEAT), p.ns) + body


def _b3(p: Fields) -> bytes:
    messages = [_sbe(50, text) for text in p.texts] or [_sbe(2, pack("<I", p.number))]
    return pack("<BxHIQ", p.unit, p.session, p.number if p.texts else 0, p.ns) + _sized("<HH", 4, messages, 0xEB50)


def _simba(p: Fields) -> bytes:
    body = pack("<QI", p.ns, p.session) + (b"".join(_sbe(15, text) for text in p.texts) or _sbe(1, b""))
    return pack("<IHHQ", p.number, 16 + len(body), 9, p.ns) + body


def _ice(p: Fields) -> bytes:
    body = b"".join(pack(">cH", b"E", len(text)) + text for text in p.texts)
    return pack(">HIHQ", p.session * 10 + p.unit, p.number, len(p.texts), p.ns // 10**6) + body


def _coinbase(p: Fields) -> bytes:
    body = _sized("<H", 2, [_sbe(21, text) + bytes(-(10 + len(text)) % 8) for text in p.texts])
    return pack("<QQHBB4x", p.ns, p.number, p.unit, 1, len(p.texts)) + body


def _deribit(p: Fields) -> bytes:
    body = b"".join(pack("<4H4x", len(text), 1008, 1, 2) + text for text in p.texts)
    return pack("<HHI", len(body), p.unit, p.number) + body


def _otc(p: Fields) -> bytes:
    body = _sized(">HB", 3, p.texts, 2)
    return pack(">HIBBI", 12 + len(body), p.number, p.kind is BEAT, len(p.texts), p.day_ms) + body


def _nse(p: Fields) -> bytes:
    body = b"N" + b"".join(p.texts) if p.texts else b"Z" + pack("<I", p.number - 1)
    return pack("<HHI", 8 + len(body), p.unit, p.number if p.texts else 0) + body


def _aquis(p: Fields) -> bytes:
    body = b"".join(pack("<BBI", 3, 6 + len(text), at) + text for at, text in enumerate(p.texts, p.number))
    return bytes([len(p.texts) or 1]) + (body or pack("<BBI", 1, 6, p.number))


def _tmx(p: Fields) -> bytes:
    messages = [pack("<cBcHxI", b"A", 1, b"Q", p.unit, at) + text for at, text in enumerate(p.texts, p.number)]
    body = _sized("<H", 2, messages)
    return pack("<3sHIcB", b"\x02X1", 6 + len(body), p.session, b"0", len(messages)) + body


def _twse(p: Fields) -> bytes:
    body = b"".join(p.texts)
    record = bytes.fromhex(f"{13 + len(body):04} 01 {(6, 17, 23)[(p.unit - 1) % 3]:02} 04 {p.number:08}") + body
    return b"\x1b" + record + bytes([reduce(xor, record)]) + b"\r\n"


def _fast(p: Fields) -> bytes:
    head = bytes([0xC0, 0x80 | 61, 0x81, 0x80 | p.unit]) + pack(">BIBQB4x", 0x84, p.number, 0x88, p.ns, 0x84)
    return head + b"\xc0\xf8" + b"".join(p.texts)


def _sola(p: Fields) -> bytes:
    return b"".join(b"\2%09dF %s\3" % pair for pair in enumerate(p.texts, p.number)) or b"\2%09dV \3" % (p.number - 1)


@dataclass(frozen=True)
class Venue:
    """A protocol, and the habits of its senders."""

    name: str
    payload: Callable[[Fields], bytes]
    # The control packets that it has, each with the count of numbers that it uses.
    controls: dict[Kind, int]
    numbers_packets: bool = False
    names_sessions: bool = False
    first: int = 1
    # The numbers continue on the next day.
    continues: bool = False
    # The longest time between two heartbeats.
    beat_seconds: int = 2


_ALL = (
    Venue("iex-tp", _iex, {BEAT: 0, END: 1}, names_sessions=True),
    Venue("moldudp64", _mold, {BEAT: 0, END: 0}, names_sessions=True),
    Venue("cme-mdp3", _cme, {BEAT: 1}, numbers_packets=True, continues=True, beat_seconds=30),
    Venue("cboe-pitch", _cboe, {BEAT: 0, END: 1}),
    Venue("opra", _opra, {START: 1, BEAT: 0, END: 1}, first=0, beat_seconds=10),
    Venue("cta", _cta, {START: 1, BEAT: 0, END: 1}, first=0, beat_seconds=10),
    Venue("miax-mach", _miax, {START: 0, BEAT: 0, END: 0}, names_sessions=True),
    Venue("memoir", _memoir, {BEAT: 0, END: 0}, names_sessions=True),
    Venue("aspen", _aspen, {BEAT: 0}, names_sessions=True),
    Venue("mitch", _mitch, {BEAT: 0}),
    Venue("lseg-gtp", _gtp, {BEAT: 0}),
    Venue("nyse-pillar", _pillar, {START: 1, BEAT: 0}),
    Venue("nyse-pdp", _pdp, {START: 1, BEAT: 0}, numbers_packets=True),
    Venue("optiq", _optiq, {BEAT: 1}, numbers_packets=True),
    Venue("eobi", _eobi, {BEAT: 1}, numbers_packets=True, beat_seconds=30),
    Venue("hkex-omd", _hkex, {START: 1, BEAT: 0}, first=0),
    Venue("b3-umdf", _b3, {BEAT: 0}, numbers_packets=True, names_sessions=True),
    Venue("moex-simba", _simba, {BEAT: 1}, numbers_packets=True, beat_seconds=30),
    Venue("ice-impact", _ice, {BEAT: 0}, names_sessions=True),
    Venue("coinbase-derivatives", _coinbase, {BEAT: 0}, continues=True, beat_seconds=5),
    Venue("deribit", _deribit, {}, numbers_packets=True, first=0, continues=True, beat_seconds=30),
    Venue("otc-link", _otc, {BEAT: 0}, numbers_packets=True),
    Venue("nse-mtbt", _nse, {BEAT: 0}, numbers_packets=True, beat_seconds=30),
    Venue("aquis", _aquis, {BEAT: 0}),
    Venue("tmx-xmt", _tmx, {}, beat_seconds=30),
    Venue("twse", _twse, {}, numbers_packets=True, beat_seconds=30),
    Venue("t7-fast", _fast, {}, numbers_packets=True, beat_seconds=30),
    Venue("sola", _sola, {BEAT: 0}, beat_seconds=60),
)
VENUES = {venue.name: venue for venue in _ALL}
