"""Two boxes with different losses write their tables to S3. Each engine must give the same answers from the printed SQL.

`cargo xtask engines` installs the engines, and runs this script in a network namespace of its own.
"""

import argparse
import contextlib
import csv
import gzip
import io
import json
import lzma
import os
import shutil
import struct
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from decimal import Decimal, InvalidOperation
from pathlib import Path

import engine_cases as cases

S3, TRINO = "127.0.0.1:8333", 8085
VARIABLES = {
    "AWS_ENDPOINT": f"http://{S3}",
    "AWS_ALLOW_HTTP": "true",
    "AWS_REGION": "us-east-1",
    "AWS_ACCESS_KEY_ID": "dummy",
    "AWS_SECRET_ACCESS_KEY": "dummy",
    "AWS_EC2_METADATA_DISABLED": "true",
    "NO_PROXY": "*",
    "no_proxy": "*",
}
# The releases that wrote tables, with their numbers of trades.
RELEASES = {"4b3a5073": 179, "f6515726": 115}
FEEDS = ["tops", "deep", "cme", "itch", "edge", "own-feed", *cases.FEEDS]
FEEDS += [f"{kind}_{commit}" for commit in RELEASES for kind in ("released", "mixed")]
TOPS, DEEP = "20180127_IEXTP1_TOPS1.6.pcap", "DEEP10.first-7884.pcap"
SECOND = 10**9
# 2018-01-27T16:02:00Z.
MINUTE = 1517068920 * SECOND
PATIENCE = 300


class Site:
    """Makes the stores, and writes their tables to the bucket and to a directory."""

    def __init__(self, program, data, has_trino=False):
        self.program, self.data, self.has_trino = program, data, has_trino

    def run(self, *words):
        done = subprocess.run(
            [self.program, *map(str, words)],
            capture_output=True,
            text=True,
            check=False,
        )
        if done.returncode != 0:
            sys.exit(f"sluice {words}: exit code {done.returncode}\n{done.stderr}")
        return done.stdout

    def box(self, feed, box, captures, *flags):
        store = tempfile.mkdtemp(dir=".")
        for capture in captures:
            self.run(
                "feed",
                "arbitrate",
                capture,
                "--out",
                store,
                "--protocol",
                "cme-mdp3" if feed == "cme" else "auto",
            )
        self.tables(store, feed, box, *flags)

    def tables(self, store, feed, box, *flags):
        # Many sources have gaps, which the cases compare with the view `gaps`.
        flags = ("--partial", *flags)
        self.run(
            "store",
            "tables",
            store,
            "--out",
            "s3://lake/it's",
            "--feed",
            feed,
            "--box",
            box,
            *flags,
        )
        # Spark's package has no client for S3.
        if os.path.isdir("copy"):
            self.run(
                "store",
                "tables",
                store,
                "--out",
                "copy",
                "--feed",
                feed,
                "--box",
                box,
                *flags,
            )

    def copy_tables(self, folder, feed):
        for file in filter(Path.is_file, folder.rglob("*")):
            assert put(
                f"lake/it's/{feed}/{file.relative_to(folder)}", "--upload-file", file
            ), file
        if os.path.isdir("copy"):
            shutil.copytree(folder, f"copy/{feed}")

    def break_date(self, feed, *tables):
        """A query of another date must not open these files. Only DuckDB and ClickHouse promise that."""
        if os.path.isdir("copy") or self.has_trino:
            return
        folder = Path(tempfile.mkdtemp(dir="."))
        for table in tables:
            (folder / table / "date=2019-01-01/box=a").mkdir(parents=True)
            (folder / table / "date=2019-01-01/box=a/x.parquet").write_text("broken")
        self.copy_tables(folder, feed)

    def two_boxes(self, feed, capture, repeats=1):
        """Returns the run, the first and the last sequence of each gap that both boxes have."""
        self.run(
            "feed",
            "split",
            capture,
            "--out-dir",
            feed,
            "--loss-a",
            "2%",
            "--loss-b",
            "2%",
            "--seed",
            "1",
        )
        self.box(feed, "1", [f"{feed}/a.pcap"])
        # A capture that is stored again gets other numbers for its runs.
        self.box(feed, "2", [f"{feed}/b.pcap"] * repeats)
        streams = json.loads(Path(feed, "truth.json").read_text())["streams"]
        return [
            (stream["run"], first, last)
            for stream in streams
            for first, last in stream["residual"]
        ]

    def golden(self, name, gaps):
        """The rows of another decoder, without those in the gaps."""
        lost = {
            (str(run), str(sequence))
            for run, first, last in gaps
            for sequence in range(first, last + 1)
        }
        with gzip.open(
            self.data / "iex/golden" / f"{name}.messages.csv.gz", "rt"
        ) as file:
            return [
                row
                for row in csv.DictReader(file)
                if (row["run"], row["sequence"]) not in lost
            ]

    def statements(self, engine, destination="s3://lake/it's"):
        texts = [
            self.run("store", "sql", destination, "--feed", feed, "--engine", engine)
            for feed in FEEDS
        ]
        return [
            statement
            for text in texts
            for statement in text.split(";\n")
            if statement.strip()
        ]


def write_pcap(name, payloads, second):
    frames = b""
    for payload in payloads:
        ip = struct.pack(
            "!BBHHHBBH4B4B",
            0x45,
            0,
            28 + len(payload),
            0,
            0,
            9,
            17,
            0,
            10,
            0,
            0,
            1,
            239,
            1,
            1,
            1,
        )
        frame = (
            bytes(12)
            + b"\x08\x00"
            + ip
            + struct.pack("!4H", 9000, 9000, 8 + len(payload), 0)
            + payload
        )
        frames += struct.pack("<4I", second, 0, len(frame), len(frame)) + frame
    Path(name).write_bytes(
        struct.pack("<IHHiIII", 0xA1B2C3D4, 2, 4, 0, 0, 65535, 1) + frames
    )
    return name


def mold(session, bodies, second):
    packets = [
        struct.pack("!10sQHH", session, at + 1, 1, len(body)) + body
        for at, body in enumerate(bodies)
    ]
    return write_pcap(f"{session.decode().strip()}.pcap", packets, second)


def iex(site):
    gaps = site.two_boxes("tops", site.data / "iex" / f"{TOPS}.gz")
    rows = site.golden(TOPS, gaps)
    trades = [row for row in rows if row["type"] == "T" and row["symbol"] == "AWP"]
    trades = [
        row
        for row in trades
        if MINUTE <= int(row["timestamp_ns"]) < MINUTE + 60 * SECOND
    ]
    value = sum(Decimal(row["price"]) * int(row["size"]) for row in trades) / 10_000
    shares = sum(int(row["size"]) for row in trades)
    assert (len(trades), round(value / shares, 6)) == (740, Decimal("6.638265")), (
        "both boxes lack a trade of AWP"
    )
    minute = f"timestamp_ns >= {MINUTE} and timestamp_ns < {MINUTE + 60 * SECOND}"
    yield (
        f"select count(*), sum(price * size), sum(size) from tops.trade where symbol = 'AWP' and {minute}",
        [(740, value, shares)],
    )
    yield "select _first, _last from tops.gaps order by 1", [gap[1:] for gap in gaps]
    symbols = [row["symbol"] for row in rows if row["type"] == "H"]
    yield (
        "select count(*), count(distinct symbol), max(symbol) from tops.trading_status where date = date '2018-01-27'",
        [(len(symbols), len(set(symbols)), max(symbols))],
    )
    yield (
        "select box, _side, _run, _part from tops.trade_boxes group by 1, 2, 3, 4 order by 1",
        [(1, "A", 0, 0), (2, "A", 0, 0)],
    )

    gaps = site.two_boxes("deep", site.data / "iex" / f"{DEEP}.gz", repeats=2)
    rows = site.golden(DEEP, gaps)
    yield (
        "select count(*) from deep.short_sale",
        [(len({(r["run"], r["sequence"]) for r in rows if r["type"] == "P"}),)],
    )
    yield (
        "select _first, _last from deep.gaps order by 1, 2",
        sorted(gap[1:] for gap in gaps),
    )


def cme(site):
    schemas = [
        f"--schema={site.data}/sbe/schemas/cme-mdp3-{version}.xml"
        for version in ("v9", "v13")
    ]
    totals = json.loads((site.data / "sbe/cme-totals.expected.json").read_text())
    site.box("cme", "1", [site.data / totals["file"]], *schemas)
    book = totals["templates"]["MDIncrementalRefreshBook32"]
    prices = Decimal(book["sum NoMDEntries.MDEntryPx.mantissa"]) / 10**7
    yield (
        "select count(*), sum(MDEntryPx), sum(MDEntrySize) from cme.MDIncrementalRefreshBook32_NoMDEntries",
        [(book["NoMDEntries entries"], prices, book["sum NoMDEntries.MDEntrySize"])],
    )
    for box, side in (("1", "a"), ("2", "b")):
        capture = site.data / f"../cases/trading-day/data/cme-310-{side}.pcap.xz"
        Path(f"{side}.pcap").write_bytes(lzma.decompress(capture.read_bytes()))
        site.box("cme", box, [f"{side}.pcap"])
    yield "select count(*) from cme.MDIncrementalRefreshBook46", [(21_596,)]
    # The pair has no definitions. A real one from 2015 gets the number and the symbol of its future.
    real = (site.data / "framings/cme-mdp3/example.pcap").read_bytes()[24 + 16 + 46 :]
    message = real[12 : 12 + int.from_bytes(real[12:14], "little")]
    message = message.replace(b"ESM6-ESU6", b"ESU9\0\0\0\0\0").replace(
        struct.pack("<i", 10123), struct.pack("<i", 37699)
    )
    packets = [
        struct.pack("<IQ", sequence, 1567000000 * SECOND + sequence) + message
        for sequence in range(1, 30)
    ]
    site.box("cme", "1", [write_pcap("definition.pcap", packets, 1567000000)])
    entries = "cme.MDIncrementalRefreshTradeSummary48_NoMDEntries"
    yield f"select distinct SecurityID from {entries} where symbol = 'ESU9'", [(37699,)]


def made(site):
    """Numbers of instruments that change with the day, and a schema that grows."""
    for day, (session, symbols) in enumerate(
        [(b"MONDAY    ", [b"AAPL", b"MSFT"]), (b"TUESDAY   ", [b"MSFT", b"AAPL"])]
    ):
        bodies = [
            struct.pack("!cH8x8sc", b"Y", at + 1, symbol.ljust(8), b"0")
            for at, symbol in enumerate(symbols)
        ]
        bodies += [
            struct.pack("!cH8xQ", b"D", locate, 10 * day + locate)
            for locate in (1, 2, 3)
        ]
        for box in "12":
            site.box("itch", box, [mold(session, bodies, 1710460800 + 86400 * day)])
    yield (
        "select order_id, coalesce(symbol, 'none') from itch.order_delete order by 1",
        [
            (1, "AAPL"),
            (2, "MSFT"),
            (3, "none"),
            (11, "MSFT"),
            (12, "AAPL"),
            (13, "none"),
        ],
    )

    # The numbers begin again between two capture files, and the second one has a gap.
    for hour, sequences in enumerate([range(1, 10), [1, 2, 3, 7, 8, 9]]):
        packets = [
            struct.pack("!10sQHHc11x", b"AGAIN     ", sequence, 1, 12, b"S")
            for sequence in sequences
        ]
        capture = write_pcap("again.pcap", packets, 1710460800 + 3600 * hour)
        site.tables(capture, "itch", "1")
    yield "select _first, _last from itch.gaps", [(4, 6)]

    # Only the end mark shows the loss of the first box. The second box has a part of it.
    for box, last in (("1", 3), ("2", 6)):
        packets = [
            struct.pack("!10sQHHc11x", b"EDGE      ", sequence, 1, 12, b"S")
            for sequence in range(1, last + 1)
        ]
        packets.append(struct.pack("!10sQH", b"EDGE      ", 10, 0xFFFF))
        site.tables(write_pcap("edge.pcap", packets, 1710460800), "edge", box)
    yield "select _first, _last from edge.gaps", [(7, 9)]

    def composite(name, *members):
        types = "".join(
            f'<type name="{member}" primitiveType="uint8"/>' for member in members
        )
        return f'<composite name="{name}">{types}</composite>'

    types = composite(
        "messageHeader", "blockLength", "templateId", "version"
    ) + composite("Head", "instrumentId", "x")
    types += composite("groupSizeEncoding", "blockLength", "numInGroup")
    for version, more in enumerate(["", '<field name="later" type="uint64"/>']):
        fields = f'<field name="head" type="Head"/>{more}<group name="legs"><field name="SecurityID" type="uint8"/>{more}</group>'
        names = '<message id="2" name="names"><field name="instrumentId" type="uint8"/><field name="symbol" type="char"/></message>'
        messages = f'<message id="1" name="select">{fields}</message>{names}'
        Path("own.xml").write_text(
            f'<messageSchema version="{version}"><types>{types}</types>{messages}</messageSchema>'
        )
        later = b"\xff" * 8 * version
        body = (
            bytes([2 + len(later), 1, version, 7, 0])
            + later
            + bytes([1 + len(later), 1, 7])
            + later
        )
        capture = mold(
            b"OWN%d      " % version,
            [bytes([2, 2, version, 7]) + b"QR"[version:][:1], body],
            1710460800,
        )
        site.box("own-feed", "1", [capture], "--schema", "own.xml")
    query = "select symbol, coalesce(later, 0) from own_feed.select_legs order by 1"
    yield query, [("Q", 0), ("R", 2**64 - 1)]


def released(site):
    for commit, trade_count in RELEASES.items():
        yield from one_release(site, commit, trade_count)


def one_release(site, commit, trade_count):
    """The tables that a release wrote: alone, and beside new files."""
    folder = Path(shutil.copytree(site.data / "released" / commit, commit))
    alone = f"released_{commit}"
    mixed = f"mixed_{commit}"
    for feed in (alone, mixed):
        site.copy_tables(folder / "tables/deep", feed)
    # The same store again, its copy on another box, and another day.
    for box in ("one", "two"):
        site.tables(folder / "store-tables", mixed, box)
    site.box(mixed, "one", [site.data / "iex" / f"{DEEP}.gz"])

    columns = [
        "_stream",
        "_sequence",
        "_capture_ns",
        "_send_ns",
        "timestamp_ns",
        "symbol",
        "size",
        "price",
        "trade_id",
    ]
    with gzip.open(folder / "trade-rows.gz", "rt") as file:
        trades = [[row[name] for name in columns] for row in csv.DictReader(file)]
    (note,) = folder.glob("tables/deep/.sluice/done/one/*.json")
    counts = {
        name.split("/")[0]: file["rows"]
        for name, file in json.loads(note.read_text())["files"].items()
    }
    del counts["ranges"]
    day = "date = date '2024-03-15'"
    for feed in (alone, mixed):
        yield (
            f"select {', '.join(columns)} from {feed}.trade where {day} order by _sequence",
            trades,
        )
        for table, count in counts.items():
            yield f"select count(*) from {feed}.{table} where {day}", [(count,)]
    yield f"select count(*) from {alone}.gaps", [(0,)]
    yield (
        f"select box, count(*) from {mixed}.trade_boxes where {day} group by 1 order by 1",
        [("one", trade_count), ("two", trade_count)],
    )
    new = {
        (row["run"], row["sequence"])
        for row in site.golden(DEEP, [])
        if row["type"] == "P"
    }
    short_sales = counts["short_sale"] + len(new)
    yield f"select count(*) from {mixed}.short_sale", [(short_sales,)]


def plain(rows):
    """Numbers and texts, whatever types an engine has for them."""

    def value(cell):
        with contextlib.suppress(InvalidOperation):
            return Decimal(str(cell))
        return str(cell)

    return [tuple(map(value, row)) for row in rows]


@contextlib.contextmanager
def server(words, folder, url):
    """Runs a server from the time at which it answers."""
    with open(Path(folder, "log"), "w") as log:
        process = subprocess.Popen(
            words,
            cwd=folder,
            stdout=log,
            stderr=log,
            env={**os.environ, "HOME": os.getcwd()},
        )
    try:
        until = time.monotonic() + PATIENCE
        while not url():
            if process.poll() is not None or time.monotonic() > until:
                sys.exit(
                    f"{words[0]} does not start:\n{Path(folder, 'log').read_text()[-3000:]}"
                )
            time.sleep(0.3)
        yield
    finally:
        process.kill()
        process.wait()


def put(path, *flags):
    """Makes a bucket or an object. Returns whether the server has accepted it."""
    signed = ["--user", "dummy:dummy", "--aws-sigv4", "aws:amz:us-east-1:s3"]
    signed += ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--max-time", "20"]
    words = [
        "curl",
        "--disable",
        "--silent",
        "--fail",
        *signed,
        "--request",
        "PUT",
        *flags,
    ]
    url = f"http://{S3}/{urllib.parse.quote(path)}"
    return (
        subprocess.run([*words, url], capture_output=True, check=False).returncode == 0
    )


def seaweedfs(weed):
    def has_bucket():
        put("lake")
        return put("lake/x", "--data", "x")

    os.mkdir("s3")
    user = {
        "name": "test",
        "credentials": [{"accessKey": "dummy", "secretKey": "dummy"}],
        "actions": ["Admin"],
    }
    Path("s3/users.json").write_text(json.dumps({"identities": [user]}))
    flags = (
        "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none "
        "-master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=0 -filer.localSocket=filer.sock "
        "-s3 -s3.config=users.json -s3.port.iceberg=0 -s3.localSocket=s3.sock"
    )
    return server([weed, *flags.split()], "s3", has_bucket)


def duckdb(site, programs, queries):
    secret = f"type s3, key_id 'dummy', secret 'dummy', endpoint '{S3}', url_style 'path', use_ssl false"
    statements = [
        "load httpfs",
        f"create secret ({secret})",
        *site.statements("duckdb"),
    ]
    statements += [part for query in queries for part in ("select 'next'", query)]
    # conda-forge builds the extension itself, so it lacks the signature of DuckDB's own builds.
    words = [programs / "duckdb", "-unsigned", "-bail", "-csv", "-noheader"]
    out = subprocess.run(
        words,
        input=";\n".join(statements) + ";\n",
        stdout=subprocess.PIPE,
        text=True,
        check=True,
    ).stdout
    return [list(csv.reader(io.StringIO(answer))) for answer in out.split("next\n")[1:]]


def clickhouse(site, _programs, queries):
    from chdb import session

    # Without this, ClickHouse keeps the server's own keys from queries.
    keys = "<access_key_id>dummy</access_key_id><secret_access_key>dummy</secret_access_key>"
    Path("clickhouse.xml").write_text(
        f"<clickhouse><s3><lake><endpoint>http://{S3}/</endpoint>{keys}</lake></s3></clickhouse>"
    )
    database = session.Session("clickhouse?config-file=clickhouse.xml")
    for statement in site.statements("clickhouse"):
        database.query(statement)
    return [
        list(csv.reader(io.StringIO(str(database.query(query, "CSV")))))
        for query in queries
    ]


def spark(site, _programs, queries):
    import pyspark

    home = os.path.dirname(pyspark.__file__)
    os.environ.update(
        SPARK_HOME=home, SPARK_SCALA_VERSION="2.13", SPARK_LOCAL_IP="127.0.0.1"
    )
    builder = pyspark.sql.SparkSession.builder.master("local-cluster[2,1,1024]").config(
        "spark.ui.enabled", "false"
    )
    with (
        builder.config("spark.sql.shuffle.partitions", "2")
        .config("spark.log.level", "ERROR")
        .getOrCreate() as session
    ):
        for statement in site.statements("spark", "copy"):
            session.sql(statement)
        answers = [session.sql(query).collect() for query in queries]
        # The list has the driver too.
        assert len(session.sparkContext.statusTracker().getExecutorInfos()) == 3, (
            "two executors"
        )
        return answers


def trino(site, programs, queries):
    from trino import dbapi

    def is_ready():
        with (
            contextlib.suppress(OSError),
            urllib.request.urlopen(f"http://127.0.0.1:{TRINO}/v1/info") as answer,
        ):
            return not json.load(answer)["starting"]

    home, folder = programs.parent / "opt/trino-server", Path("trino").resolve()
    (folder / "etc/catalog").mkdir(parents=True)
    settings = {
        "etc/config.properties": f"node.environment=test node.internal-address=127.0.0.1 http-server.http.port={TRINO} "
        f"discovery.uri=http://127.0.0.1:{TRINO} plugin.dir={folder}/plugin",
        "etc/catalog/hive.properties": f"connector.name=hive hive.metastore=file hive.metastore.catalog.dir={folder}/names "
        f"hive.security=allow-all hive.s3.endpoint=http://{S3} hive.s3.path-style-access=true "
        "hive.s3.aws-access-key=dummy hive.s3.aws-secret-key=dummy",
    }
    for name, text in settings.items():
        (folder / name).write_text(text.replace(" ", "\n"))
    (folder / "plugin").mkdir()
    (folder / "plugin/hive").symlink_to(home / "plugin/hive")
    words = [
        shutil.which("java", path=programs),
        "-Xmx2G",
        "-Djdk.attach.allowAttachSelf=true",
        "-Dconfig=etc/config.properties",
    ]
    with server(
        [*words, "-cp", f"{home}/lib/*", "io.trino.server.TrinoServer"],
        folder,
        is_ready,
    ):
        cursor = dbapi.connect(
            host="127.0.0.1", port=TRINO, user="test", catalog="hive"
        ).cursor()
        for statement in site.statements("trino"):
            cursor.execute(statement).fetchall()
        return [cursor.execute(query).fetchall() for query in queries]


ENGINES = {engine.__name__: engine for engine in (duckdb, clickhouse, spark, trino)}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("program", "data", "weed", "programs"):
        parser.add_argument(
            f"--{name}", type=lambda text: Path(text).resolve(), required=True
        )
    parser.add_argument("engines", nargs="+", choices=ENGINES)
    args = parser.parse_args()
    os.environ.update(VARIABLES)
    site, failed = Site(args.program, args.data, "trino" in args.engines), False
    with (
        tempfile.TemporaryDirectory() as folder,
        contextlib.chdir(folder),
        seaweedfs(args.weed),
    ):
        if "spark" in args.engines:
            os.mkdir("copy")
        parts = iex, cme, made, released
        parts += cases.copies, cases.columns, cases.itch, cases.iex, cases.cme, cases.published
        queries, wanted = zip(
            *(query for part in parts for query in part(site)), strict=True
        )
        for engine in args.engines:
            answers = ENGINES[engine](site, args.programs, queries)
            wrong = [
                each
                for each in zip(queries, answers, wanted, strict=True)
                if plain(each[1]) != plain(each[2])
            ]
            for query, got, want in wrong:
                print(f"{engine}: {query}\n  gave {got}\n  not  {want}")
            trades, value, shares = plain(answers[0])[0]
            print(
                f"{engine}: {len(queries) - len(wrong)} of {len(queries)} answers are right; AWP has {trades} trades, VWAP {value / shares:.6f}"
            )
            failed |= bool(wrong)
    sys.exit(failed)


if __name__ == "__main__":
    main()
