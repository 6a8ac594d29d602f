"""Inputs on which the views can go wrong, and the answers that each engine must give. `engines.py` runs them.

The ITCH days, the DEEP+ messages and CME's definitions and corrections are made up from the specifications.
"""

import csv
import datetime
import gzip
import io
import struct
import subprocess
import sys
from decimal import Decimal
from pathlib import Path
from random import Random
from zoneinfo import ZoneInfo

from itch import messages as reference
from itch.parser import MessageParser

FEEDS = ["sides", "miax", "pair", "channels", "memx", "days", "versions", "nasdaq", "plus", "breaks", "futures"]
FEEDS += ["arl", "steps"]
SECOND = 10**9
HOUR = 3600 * SECOND
NEW_YORK, CHICAGO = ZoneInfo("America/New_York"), ZoneInfo("America/Chicago")
TRADE = "time_ns, coalesce(symbol, '?'), coalesce(price, -1), size, coalesce(aggressor, '?'), trade_id"


def ns_of(text, zone):
    """Return a local time as nanoseconds since 1970."""
    return int(datetime.datetime.fromisoformat(text).replace(tzinfo=zone).timestamp()) * SECOND


def pcap(name, packets, group=1):
    """Write payloads with their capture times."""
    with open(name, "wb") as file:
        file.write(struct.pack("<IHHiIII", 0xA1B23C4D, 2, 4, 0, 0, 65535, 1))
        for ns, payload in packets:
            addresses = bytes([10, 0, 0, 1, 239, 1, 1, group])
            ip = struct.pack("!BBHHHBBH", 0x45, 0, 28 + len(payload), 0, 0, 9, 17, 0) + addresses
            frame = bytes(12) + b"\x08\x00" + ip + struct.pack("!4H", 9000, 9000, 8 + len(payload), 0) + payload
            file.write(struct.pack("<4I", ns // SECOND, ns % SECOND, len(frame), len(frame)) + frame)
    return name


def copies(site):
    """Find the copies of a message by its channel, number and content."""
    subprocess.run([sys.executable, site.data / "../cases/tables/tables-inputs.py"], check=True)
    real, schemas = site.data / "../cases/trading-day/data", site.data / "sbe/schemas"
    for box in ("box1", "box2"):
        site.run("feed", "arbitrate", f"{box}-a.pcap", f"{box}-b.pcap", "--protocol=coinbase-derivatives", "--out", box)
        site.tables(box, "sides", box, f"--schema={schemas}/coinbase-derivatives-1.2.xml")
    yield "select count(*) from sides.Trade", [(600,)]
    for box in "ab":
        site.tables(real / "miax-three-sessions.pcap.xz", "miax", box)
        site.tables(real / f"cme-310-{box}.pcap.xz", "pair", "a", f"--schema={schemas}/cme-mdp3-v9.xml")
    yield "select count(*) from miax.other", [(10_361,)]
    yield "select count(*) from pair.MDIncrementalRefreshTradeSummary48", [(846,)]
    for number in (1, 2):
        site.tables(f"channel{number}.pcap", "channels", f"b{number}", "--protocol=cme-mdp3", "--schema=v2.xml")
    yield "select missing, cause from channels.gaps", [(10, "lost_on_all_sides")]
    yield "select count(*) from channels.trade", [(190,)]
    yield from clock_steps(site)


def clock_steps(site):
    """List a gap once, and no stored message, if the sender's clock steps over midnight and back."""
    begin_ns = ns_of("2024-03-12T23:59:30", datetime.UTC)
    packets = []
    for number in sorted(set(range(1, 91)) - {45, 75}):
        ns = begin_ns + number * SECOND // 10
        send_ns = ns + (37 * SECOND if 30 < number <= 60 else 0)
        packets.append((ns, struct.pack("<IQ5H", number, send_ns, 10, 0, 999, 1, 9)))
    site.tables(pcap("steps.pcap", packets), "steps", "a", "--protocol=cme-mdp3")
    yield "select _first, _last from steps.gaps order by 1", [(45, 45), (75, 75)]


def columns(site):
    """Keep the symbol of a message, and the meaning of a column."""
    site.tables(
        "memx.pcap", "memx", "a", "--protocol=memoir", f"--schema={site.data}/sbe/schemas/memx-memoir-depth-1.3.xml"
    )
    prices = [("BAC", 29), ("BAC.PRL", 1_100), ("BRK.A", 540_000), ("BRK.B", 355)]
    yield "select symbol, Price from memx.Trade order by 1", prices
    yield "select full_symbol from memx.InstrumentDirectory order by 1", [row[:1] for row in prices]
    site.tables("itch-days.pcap", "days", "a", "--protocol=moldudp64")
    site.break_date("days", "order_executed", "ranges")
    dates = "date between date '2023-11-14' and date '2023-11-15'"
    yield f"select size from days.order_executed where symbol = 'AAPL' and {dates}", [(11,), (11,)]
    for version in (2, 1, 3):
        site.tables(f"v{version}.pcap", "versions", "a", "--protocol=cme-mdp3", f"--schema=v{version}.xml")
    query = "select coalesce(price, -1), coalesce(price_2, -1), count(*) from versions.trade group by 1, 2 order by 1"
    yield query, [(-1, 123_400, 2), ("12.34", -1, 4)]


def itch_day(random):
    """Return the messages of a day, from 04:00 to 20:00. Each day has the same ids, but other symbols for its numbers."""
    symbols = random.sample([b"AAPL    ", b"MSFT    ", b"BRK.A   "], 3)
    messages, orders, trades = [], {}, []

    def add(kind, stock, form, *values):
        time = (4 * HOUR + len(messages) * 55 * SECOND).to_bytes(6, "big")
        messages.append(kind + struct.pack("!HH", stock, 0) + time + struct.pack(f"!{form}", *values))

    add(b"S", 0, "c", b"O")
    for stock, symbol in enumerate(symbols, 1):
        add(b"R", stock, "8s2sI9sIc", symbol, b"QN", 100, b"NCZ PNN1N", 0, b"N")
    for number in range(1, 1040):
        kind, stock = random.choice("AAFUEEECPQB"), random.randint(1, 3)
        price, size, side = random.randint(1, 10**7), random.randint(1, 500), random.choice((b"B", b"S"))
        if kind in "UEC":
            # Some orders are older than the file.
            order = random.choice(list(orders)) if orders and number % 17 else 10**6 + number
            stock, left = orders.pop(order, (stock, 0))
            if kind != "U" and left > size:
                orders[order] = stock, left - size
            elif kind != "U" and left:
                size = left
        if kind in "AF":
            more = (b"MPID",) * (kind == "F")
            add(kind.encode(), stock, "QcI8sI" + "4s" * len(more), number, side, size, symbols[stock - 1], price, *more)
        elif kind == "U":
            add(b"U", stock, "QQII", order, number, size, price)
        elif kind == "E":
            add(b"E", stock, "QIQ", order, size, number)
        elif kind == "C":
            add(b"C", stock, "QIQcI", order, size, number, random.choice((b"Y", b"N")), price)
        elif kind == "P":
            add(b"P", stock, "QcI8sIQ", 0, b"B", size, symbols[stock - 1], price, number)
        elif kind == "Q":
            add(b"Q", stock, "Q8sIQc", size * (number % 2), symbols[stock - 1], price, number, b"O")
        elif trades:
            add(b"B", *random.choice(trades))
        if kind in "AFU":
            orders[number] = stock, size
        trades += [(stock, "Q", number)] * (kind in "ECPQ")
    add(b"S", 0, "c", b"C")
    return messages


def reference_trades(file, midnight_ns):
    """Return the trades of a day file, as the reader `itchfeed` has its messages."""
    names, orders, trades = {}, {}, {}
    for message in MessageParser().parse_file(io.BytesIO(file)):
        if isinstance(message, reference.StockDirectoryMessage):
            names[message.stock_locate] = message.stock.decode().strip()
        elif isinstance(message, reference.AddOrderMessage):
            orders[message.order_reference_number] = (
                message.price,
                {b"B": "sell", b"S": "buy"}[message.buy_sell_indicator],
            )
        elif isinstance(message, reference.OrderReplaceMessage):
            orders[message.new_order_reference_number] = message.price, "?"
        elif isinstance(message, reference.BrokenTradeMessage):
            trades.pop(message.match_number, None)
        elif hasattr(message, "match_number"):
            is_execution = hasattr(message, "executed_shares")
            price, side = orders.get(message.order_reference_number, (-10_000, "?")) if is_execution else (0, "?")
            own = (
                getattr(message, name) for name in ("execution_price", "cross_price", "price") if hasattr(message, name)
            )
            size = message.executed_shares if is_execution else message.shares
            if size and getattr(message, "printable", b"Y") == b"Y":
                time_ns, symbol = midnight_ns + message.timestamp, names[message.stock_locate]
                trades[message.match_number] = time_ns, symbol, Decimal(next(own, price)) / 10_000, size, side
    return [(*trade, number) for number, trade in trades.items()]


def itch(site):
    """Read two day files around the start of summer time. Two boxes capture a third day, which ends after midnight UTC."""
    random = Random(48)
    for date in ("2024-03-08", "2024-03-11", "2024-11-04"):
        messages, midnight_ns = itch_day(random), ns_of(date, NEW_YORK)
        file = b"".join(struct.pack("!H", len(message)) + message for message in messages)
        if date < "2024-04":
            name = Path(f"{date[5:7]}{date[8:]}{date[:4]}.NASDAQ_ITCH50.gz")
            name.write_bytes(gzip.compress(file))
            site.tables(name, "nasdaq", "files")
        for box in (1, 2) if date > "2024-04" else ():
            times = (midnight_ns + int.from_bytes(message[5:11]) + 40_000 * box for message in messages)
            packets = [
                (ns, struct.pack("!10sQHH", b"000012345B", number, 1, len(message)) + message)
                for number, (ns, message) in enumerate(zip(times, messages, strict=True), 1)
                if number % 50 != 10 * box
            ]
            site.tables(pcap("itch.pcap", packets, box), "nasdaq", f"box{box}")
        query = f"select {TRADE} from nasdaq.trades where trading_date = date '{date}' order by 1"
        yield query, reference_trades(file, midnight_ns)
    site.break_date("nasdaq", "add_order", "order_executed", "ranges", "symbols")


def iex(site):
    """Leave out the broken trades of a real sample, and add the executions of DEEP+."""
    site.tables(site.data / "iex/TOPS16.pcapng.gz", "breaks", "a")
    with gzip.open(site.data / "iex/golden/TOPS16.pcapng.messages.csv.gz", "rt") as file:
        rows = list(csv.DictReader(file))
    broken = {row["trade_id"] for row in rows if row["type"] == "B"}
    rows = [row for row in rows if row["type"] == "T" and row["trade_id"] not in broken]
    value = sum(Decimal(row["price"]) * int(row["size"]) for row in rows) / 10_000
    assert len(broken) == 3
    flags = sum(int(row["flags"]) for row in rows)
    query = "select count(*), sum(price * size), sum(flags), count(instrument) from breaks.trades"
    yield query, [(len(rows), value, flags, 0)]

    ns = ns_of("2024-12-02 10:00", NEW_YORK)
    messages = [
        struct.pack("<ccq8sqIq", b"a", b"8", ns, b"ZIEXT   ", 7, 300, 990_500),
        struct.pack("<cBq8sqIqq", b"L", 0, ns + 1, b"ZIEXT   ", 7, 100, 990_500, 1),
        struct.pack("<cBq8sqIqq", b"L", 0, ns + 2, b"ZIEXT   ", 8, 10, 990_600, 2),
        struct.pack("<cBq8sqIqq", b"L", 0, ns + 3, b"ZIEXT   ", 7, 20, 990_500, 3),
        struct.pack("<cBq8sIqq", b"T", 0, ns + 4, b"ZIEXT   ", 5, 990_550, 4),
        struct.pack("<cBq8sIqq", b"B", 0, ns + 5, b"ZIEXT   ", 20, 990_500, 3),
    ]
    block = b"".join(struct.pack("<H", len(message)) + message for message in messages)
    header = struct.pack("<BxHIIHHqqq", 1, 0x8005, 1, 9, len(block), len(messages), 0, 1, ns + 9)
    site.tables(pcap("plus.pcap", [(ns + 99, header + block)]), "plus", "a")
    trades = [(1, "99.05", 100, "sell"), (2, "99.06", 10, "?"), (4, "99.055", 5, "?")]
    yield f"select {TRADE} from plus.trades order by 1", [(ns + at, "ZIEXT", *rest, at) for at, *rest in trades]


def cme(site):
    """Apply factors, cancels and corrections, and turn the date in Chicago. The positions are those of schema 9."""
    real = "from cme.trades where trading_date = date '2016-11-14'"
    yield f"select count(*), sum(size), count(price), count(distinct instrument) {real}", [(355, 1085, 0, 34)]
    # One order trades at several prices.
    yield f"select max_by(raw_price, turn) {real} and instrument = 411873 and _sequence = 10130", [("411.75",)]

    def definition(number, symbol, factor, fraction):
        block = bytearray(216)
        struct.pack_into("<20si", block, 35, symbol, number)
        struct.pack_into("<qB", block, 99, factor, fraction)
        return 54, bytes(block) + struct.pack("<HB", 9, 0) * 4, 216

    def summary(ns, *entries):
        group = b"".join(
            struct.pack("<qiiIiBBI2x", price * SECOND, size, number, next(turns), 1, side, action, trade)
            for number, price, size, side, action, trade in entries
        )
        return 48, struct.pack("<QB2xHB", ns, 1, 32, len(entries)) + group + struct.pack("<H5xB", 16, 0), 11

    turns, new, change, delete = iter(range(1, 99)), 0, 1, 2
    times = ["07 15:59", "07 16:59", "07 17:00", "07 21:00", "08 17:30", "10 17:00"]
    times = [ns_of(f"2024-03-{time}", CHICAGO) for time in times]
    messages = [
        (times[0], definition(1, b"ESH4", 10**7, 255)),
        (times[0], definition(2, b"ZNH4", 10**7, 32)),
        (times[0], summary(times[0], (1, 515025, 3, 1, new, 1), (2, 111, 4, 2, new, 1), (3, 7, 5, 0, new, 1))),
        (times[0], summary(times[0], (1, 515050, 6, 1, new, 2), (1, 515075, 7, 1, new, 2), (1, 515000, 8, 2, new, 3))),
        (
            times[1],
            summary(times[1], (1, 515075, 7, 0, delete, 2), (1, 514975, 8, 0, change, 3), (1, 1, 9, 0, change, 4)),
        ),
        (
            times[1],
            summary(
                times[1], (2, 21, 21, 0, new, 9), (2, 22, 22, 0, new, 9), (2, 23, 23, 0, new, 9), (2, 24, 24, 0, new, 9)
            ),
        ),
        (times[1], summary(times[1], (2, 32, 22, 0, change, 9), (2, 34, 24, 0, change, 9), (2, 33, 23, 0, change, 9))),
        (times[1], summary(times[1], (2, 21, 21, 0, delete, 9), (2, 33, 23, 0, delete, 9))),
        (times[2], summary(times[2], (1, 516000, 10, 1, new, 1), (1, 516025, 11, 1, new, 2))),
        (times[3], summary(times[3], (1, 516000, 10, 0, delete, 1))),
        (times[4], summary(times[4], (1, 517000, 12, 2, new, 1))),
        (times[5], summary(times[5], (1, 518000, 13, 2, new, 2))),
    ]
    packets = [
        (ns + number, struct.pack("<IQ5H", number, ns + number, 10 + len(body), block, template, 1, 9) + body)
        for number, (ns, (template, body, block)) in enumerate(messages, 1)
    ]
    for box in (1, 2):
        flags = "--protocol=cme-mdp3", f"--schema={site.data}/sbe/schemas/cme-mdp3-v9.xml"
        site.tables(pcap("futures.pcap", packets, box), "futures", f"box{box}", *flags)
    trades = [
        ("2024-03-07", 515025, times[0], "ESH4", "5150.25", 3, "buy", 1),
        ("2024-03-07", 111, times[0], "ZNH4", 111, 4, "sell", 1),
        ("2024-03-07", 7, times[0], "?", -1, 5, "?", 1),
        ("2024-03-07", 515050, times[0], "ESH4", "5150.5", 6, "buy", 2),
        ("2024-03-07", 514975, times[0], "ESH4", "5149.75", 8, "sell", 3),
        ("2024-03-07", 1, times[1], "ESH4", "0.01", 9, "?", 4),
        ("2024-03-08", 516025, times[2], "ESH4", "5160.25", 11, "buy", 2),
        ("2024-03-11", 517000, times[4], "ESH4", 5170, 12, "sell", 1),
        ("2024-03-11", 518000, times[5], "ESH4", 5180, 13, "sell", 2),
        ("2024-03-07", 32, times[1], "ZNH4", 32, 22, "?", 9),
        ("2024-03-07", 34, times[1], "ZNH4", 34, 24, "?", 9),
    ]
    site.break_date("futures", "MDIncrementalRefreshTradeSummary48", "ranges")
    entries = "futures.MDIncrementalRefreshTradeSummary48_NoMDEntries"
    yield f"select MDEntrySize, symbol from {entries} where date = date '2024-03-10'", [(13, "ESH4")]
    yield (
        f"select trading_date, raw_price, {TRADE} from futures.trades where trading_date >= date '2024-01-01' order by size",
        trades,
    )


def published(site):
    """Give the published trades of a real day. Put a message into the day that is nearest to its capture."""
    site.tables(site.data / "../cases/trades/data/07172025.NASDAQ_ITCH50.gz", "arl", "files")
    counts = "count(price), sum(size), count(aggressor), count(distinct instrument), count(flags)"
    yield f"select {counts} from arl.trades where trading_date = date '2025-07-17'", [(46, 1341, 11, 1, 0)]

    midnight_ns = ns_of("2025-07-22", NEW_YORK)
    packets = []
    # The capture's clock is late for the first trade, and early for the second one.
    for number, ns in enumerate((-50_000, 50_000), 1):
        time = (ns % (24 * HOUR)).to_bytes(6, "big")
        message = struct.pack("!cHH6sQcI8sIQ", b"P", 1, 0, time, 0, b"B", 10, b"ARL     ", 130_000, number)
        packets.append((midnight_ns - ns, struct.pack("!10sQHH", b"000012345B", number, 1, len(message)) + message))
    site.tables(pcap("night.pcap", packets), "arl", "night", "--protocol=moldudp64")
    query = "select time_ns from arl.trades where trading_date > date '2025-07-20' order by _sequence"
    yield query, [(midnight_ns - 50_000,), (midnight_ns + 50_000,)]
