"""Stellar's SDKs read a ledger server, and `ledger events` prints the expected events. `cargo xtask stellar` runs this.

All ledgers are real. All expected values come from their files, or from `cases/ledger/data` beside the real data.
"""

import argparse
import base64
import contextlib
import csv
import hashlib
import io
import json
import os
import random
import re
import struct
import subprocess
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

import zstandard
from stellar_sdk import SorobanServer, xdr
from stellar_sdk.exceptions import SorobanRpcErrorResponse

PUBLIC = "Public Global Stellar Network ; September 2015"
STANDALONE = "Standalone Network ; February 2017"
# Ledgers 2 to 29 from stellar-core's own tests, and their network.
HISTORY, CORE = "stellar/framed/core-test-lcm-next-FrozenLedgerKeysTests-968502a58dcf1de3.xdr", "(V) (;,,;) (V)"
LOAD = "stellar/framed/rpc-load-test-ledgers-v25-80c982d.xdr.zstd"
KILLS = 20
# It equals `BOUND` in support/wait.rs.
PATIENCE = 300


def unpacked(path):
    data = path.read_bytes()
    if not data.startswith(b"\x28\xb5\x2f\xfd"):
        return data
    return zstandard.ZstdDecompressor().stream_reader(io.BytesIO(data), read_across_frames=True).read()


def records(stream):
    at = 0
    while at < len(stream):
        end = at + 4 + (struct.unpack_from(">I", stream, at)[0] & 0x7FFFFFFF)
        yield stream[at + 4 : end]
        at = end


def sha256(data):
    return hashlib.sha256(data).hexdigest()


def until(what, found):
    end = time.monotonic() + PATIENCE
    while not (result := found()):
        assert time.monotonic() < end, f"not in time: {what}"
        time.sleep(0.005)
    return result


def digest(events):
    """As `cases/ledger/data/README.md` defines it."""
    fields = ([e["id"], e["type"], e["contractId"], e["txHash"], ",".join(e["topic"]), e["value"]] for e in events)
    return sha256("".join(" ".join(line) + "\n" for line in fields).encode())[:16]


def go_call(url, method, params=None):
    """A call as the Go SDK sends it."""
    call = {"jsonrpc": "2.0", "id": 1, "method": method} | ({"params": params} if params else {})
    request = urllib.request.Request(url, json.dumps(call).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=PATIENCE) as answer:
        return json.load(answer)


class Trial:
    def __init__(self, args, home):
        self.args, self.home = args, home
        self.cases = args.data / "../cases/ledger"

    def sluice(self, *words, code=0):
        done = subprocess.run([self.args.program, "ledger", *words], check=False, capture_output=True)
        assert done.returncode == code, done.stderr.decode()
        return done.stdout

    def events(self, *words, code=0):
        return [json.loads(line) for line in self.sluice("events", *words, code=code).splitlines()]

    @contextlib.contextmanager
    def server(self, name, *words, env=None):
        """Gives the URLs of the stream and of JSON-RPC."""
        log = self.home / f"{name}.log"
        fixed = ["--listen", "127.0.0.1:0", "--rpc", "127.0.0.1:0", "--rpc-latency-max", "0s", "--spin", "never"]
        command = [self.args.program, "ledger", "serve", "--data-dir", self.home / name, *fixed, *words]
        with log.open("w") as file, subprocess.Popen(command, stderr=file, env=os.environ | (env or {})) as process:

            def url(pattern):
                assert process.poll() is None, log.read_text()
                return re.search(pattern, log.read_text())

            try:
                yield [until(kind, lambda kind=kind: url(kind + r"://[0-9.:]+"))[0] for kind in ("ws", "http")]
            finally:
                process.terminate()

    def imported(self, name, file, passphrase):
        self.sluice("import", self.args.data / file, "--data-dir", self.home / name, "--network-passphrase", passphrase)

    def read_with_both(self, url, passphrase, first, metas, latest):
        """Each SDK reads from `first` on, page by page, and must get exactly `metas`."""
        expected = {"passphrase": passphrase, "latest": sha256(latest), "end": -32602}
        expected["ledgers"] = {str(first + index): sha256(meta) for index, meta in enumerate(metas)}
        node = ["node", self.args.installed / "stellar.mjs", url, str(first)]
        found = json.loads(subprocess.run(node, check=True, stdout=subprocess.PIPE).stdout)
        assert found == expected, f"JavaScript: {found}"
        server = SorobanServer(url)
        health, network, newest = server.get_health(), server.get_network(), server.get_latest_ledger()
        header = xdr.LedgerHeader.from_xdr(newest.header_xdr)
        assert sha256(header.to_xdr_bytes()) == newest.id and newest.sequence == health.latest_ledger
        assert network.protocol_version == newest.protocol_version == header.ledger_version.uint32
        found = {"passphrase": network.passphrase, "latest": sha256(base64.b64decode(newest.metadata_xdr)), "ledgers": {}}
        try:
            page = server.get_ledgers(first, limit=2)
            while True:
                for ledger in page.ledgers:
                    entry = xdr.LedgerHeaderHistoryEntry.from_xdr(ledger.header_xdr)
                    assert entry.hash.hash.hex() == ledger.hash and entry.header.ledger_seq.uint32 == ledger.sequence
                    assert entry.header.scp_value.close_time.time_point.uint64 == int(ledger.ledger_close_time)
                    found["ledgers"][str(ledger.sequence)] = sha256(base64.b64decode(ledger.metadata_xdr))
                page = server.get_ledgers(cursor=page.cursor, limit=2)
        except SorobanRpcErrorResponse as error:
            found["end"] = error.code
        assert found == expected, f"Python: {found}"

    def sdks(self):
        metas = list(records(unpacked(self.args.data / HISTORY)))
        self.imported("history", HISTORY, CORE)
        with self.server("history", "--network-passphrase", CORE) as (_, url):
            self.read_with_both(url, CORE, 2, metas, metas[-1])
        # One ledger of each version of the meta, with gaps between them.
        files = [self.args.data / "stellar/lcm/pubnet-36154623-v0.xdr"]
        files += sorted((self.cases / "data/ledgers").glob("pubnet-*"))
        pubnet = {int(re.search(r"\d+", file.name)[0]): unpacked(file) for file in files}
        stream = self.home / "pubnet.xdr"
        stream.write_bytes(b"".join(struct.pack(">I", len(meta) | 1 << 31) + meta for meta in pubnet.values()))
        source = ["--source", "pipe", "--pipe-cmd", f"cat {stream} >&3; exec sleep 600", "--network-passphrase", PUBLIC]
        with self.server("pubnet", *source) as (_, url):
            until("all ledgers", lambda: go_call(url, "getHealth").get("result", {}).get("latestLedger") == max(pubnet))
            for sequence, meta in pubnet.items():
                self.read_with_both(url, PUBLIC, sequence, [meta], pubnet[max(pubnet)])
        print(f"stellar: the SDKs for Python and JavaScript read {len(metas) + len(pubnet)} ledgers to the same bytes")

    def go_backend(self):
        """The calls of `RPCLedgerBackend` in the Go SDK, without its sleep of 2 s. Any error would end it."""
        metas, node = dict(enumerate(records(unpacked(self.args.data / HISTORY)), 2)), self.home / "node"
        node.mkdir()
        for name, content in [("meta", unpacked(self.args.data / HISTORY)), ("lcl", b"1"), ("tip", b"14"), ("apply", b"0.05")]:
            (node / name).write_bytes(content)
        command = f"exec python3 -B {Path(__file__).resolve().parents[1] / 'node/node.py'} run"
        source = ["--source", "pipe", "--pipe-cmd", command, "--network-passphrase", CORE]
        with self.server("tip", *source, env={"NODE_DIR": str(node)}) as (_, url):
            until("the first ledgers", lambda: go_call(url, "getHealth").get("result", {}).get("latestLedger") == 14)
            buffer, waits = {}, 0
            for sequence, meta in metas.items():
                end = time.monotonic() + PATIENCE
                while sequence not in buffer:
                    assert time.monotonic() < end, f"ledger {sequence} does not come"
                    health = go_call(url, "getHealth")["result"]
                    assert isinstance(health["latestLedgerCloseTime"], str) and health["oldestLedger"] == 2
                    if sequence > health["latestLedger"]:
                        waits += 1
                        (node / "next").write_text(str(sequence))
                        (node / "next").replace(node / "tip")
                        continue
                    page = go_call(url, "getLedgers", {"startLedger": sequence, "pagination": {"limit": 10}})["result"]
                    assert isinstance(page["latestLedgerCloseTime"], int) and isinstance(page["cursor"], str)
                    assert all(isinstance(ledger["ledgerCloseTime"], str) for ledger in page["ledgers"])
                    buffer = {ledger["sequence"]: base64.b64decode(ledger["metadataXdr"]) for ledger in page["ledgers"]}
                assert buffer[sequence] == meta, f"ledger {sequence}"
        print(f"stellar: the calls of Go's backend read {len(metas)} ledgers, and waited {waits} times at the tip")

    def expected_events(self):
        data = self.cases / "data"
        rows = list(csv.DictReader((data / "digests.tsv").read_text().splitlines(), delimiter="\t"))
        for row in rows:
            file = (self.args.data if row["input"].startswith("stellar/") else data) / row["input"]
            # These files lack some ledgers between their first and their last one.
            code = 3 if file.name.startswith("load-test-") else 0
            events = self.events(file, code=code)
            transfers = self.events(file, "--type", "contract", "--topic", "transfer,**", code=code)
            found = [len(events), len(transfers), digest(events), events[0]["id"], events[-1]["id"]]
            assert [str(value) for value in found] == list(row.values())[1:], f"{row}: {found}"
        filters = [json.loads(line) for line in (data / "filters.jsonl").read_text().splitlines()]
        for row in filters:
            (file,) = (data / "ledgers").glob(row["ledger"] + ".*")
            ids = [event["id"] for event in self.events(file, "--filters", json.dumps(row["filters"]))]
            assert [len(ids), *(ids[:1] + ids[-1:] or [None, None])] == [row["events"], row["first"], row["last"]], row
        # The SDK reads the JSON form of each value back to its bytes.
        file = data / "ledgers/pubnet-63092990.xdr.zstd"
        for plain, readable in zip(self.events(file), self.events(file, "--readable"), strict=True):
            values = [xdr.SCVal.from_json_dict(value).to_xdr() for value in [*readable["topicJson"], readable["valueJson"]]]
            assert values == [*plain["topic"], plain["value"]], readable
        assert (len(rows), len(filters)) == (9, 19)
        print(f"stellar: {len(rows)} digests and {len(filters)} filters match")
        return next(row for row in rows if row["input"] == LOAD)

    def kills(self, expected):
        self.imported("load", LOAD, STANDALONE)
        first, last = (str(int(expected[key][:19]) >> 32) for key in ("first_id", "last_id"))
        with self.server("load") as (url, _):
            for kind, run in [("file", self.to_file), ("pipe", self.to_pipe)]:
                output = self.home / f"{kind}.jsonl"
                output.touch()
                words = [url, "--start", first, "--end", last, "--cursor", self.home / f"{kind}.cursor"]
                command, chance = [self.args.program, "ledger", "events", *words], random.Random(32)
                # Each kill comes at a place in the next part of the output. A line has about 400 bytes.
                for kill in range(KILLS):
                    assert run(command, output, chance.randrange(400 * int(expected["events"]) // (3 * KILLS))) == -9, kill
                assert run(command, output, None) == 0
                events = [json.loads(line) for line in output.read_bytes().splitlines()]
                # A pipe can get events again. A file gets each one once.
                once = list({event["id"]: event for event in events}.values()) if kind == "pipe" else events
                assert digest(once) == expected["digest"], f"{kind}: {len(once)} events"
                print(f"stellar: {KILLS} kills, to a {kind}: all {len(once)} events, {len(events) - len(once)} repeated")

    def to_file(self, command, output, more):
        """Kills the command when the file has grown by more than `more` bytes. Returns its exit code."""
        before = output.stat().st_size
        with output.open("ab") as file, subprocess.Popen(command, stdout=file, stderr=subprocess.DEVNULL) as process:
            if more is not None:
                until("more events", lambda: output.stat().st_size > before + more or process.poll() is not None)
                process.kill()
        if more is not None:
            # A kill rarely comes inside a write. So cut the lines after the cursor as such a kill does.
            safe = json.loads((self.home / "file.cursor").read_text())["output"]["bytes"]
            os.truncate(output, max(safe, output.stat().st_size - more % 1000))
        return process.returncode

    def to_pipe(self, command, output, more):
        with output.open("ab") as file, subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            late = threading.Timer(PATIENCE, process.terminate)
            late.start()
            if more is not None:
                file.write(process.stdout.read(more + 1))
                process.kill()
            file.write(process.stdout.read())
            late.cancel()
        return process.returncode


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("--program", "--data", "--installed"):
        parser.add_argument(name, type=lambda text: Path(text).resolve(), required=True)
    with tempfile.TemporaryDirectory() as home:
        trial = Trial(parser.parse_args(), Path(home))
        trial.sdks()
        trial.go_backend()
        trial.kills(trial.expected_events())


if __name__ == "__main__":
    main()
