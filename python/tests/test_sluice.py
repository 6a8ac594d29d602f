"""Tests of the package against the program itself: it publishes and stores a generated session, and Python reads both.

SLUICE names the program. `cargo xtask python` sets it.
"""

from __future__ import annotations

import csv
import io
import itertools
import json
import os
import re
import shutil
import signal
import struct
import subprocess
import sys
import tempfile
import threading
import time
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timezone
from pathlib import Path

import duckdb
import numpy as np
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
from support import PATIENCE, PROGRAM, run

import sluice

MANUAL = Path(__file__).parents[2] / "docs/python.md"
MESSAGES = 50_000
"""All of them fit into the ring: a slow reader loses none."""


def setUpModule() -> None:
    """Hide the warnings of the session's gaps: test_objects.py checks them."""
    warnings.simplefilter("ignore", sluice.LossWarning)


class Session:
    """A session whose two sides lose packets, published in a ring and written to a store."""

    def __init__(self, folder: Path, capacity: int = 65_536) -> None:
        self.folder = folder
        self.ring = Path("/dev/shm") / f"sluice-python-{os.getpid()}"
        run("feed", "generate", "--protocol", "deep", "--messages", str(MESSAGES), "--out", folder / "session.pcapng")
        run(
            "feed",
            "split",
            folder / "session.pcapng",
            "--out-dir",
            folder,
            *["--loss-a", "0.1", "--loss-b", "0.1", "--delay-b", "30us"],
        )
        sides = "".join(
            f'[[feed.side]]\nname = "{side}"\nsource = "file"\nfile = "{folder}/{side.lower()}.pcap"\ncore = "all"\n'
            for side in "AB"
        )
        (folder / "run.toml").write_text(
            '[control]\nlisten = "127.0.0.1:0"\ndrain = "1h"\nstall = "1h"\n'
            f'[[core]]\nname = "all"\ncpu = {min(os.sched_getaffinity(0))}\n'
            f'[[feed]]\nname = "deep"\nprotocol = "iex-tp"\ncore = "all"\nstore = "main"\npublish = "{self.ring}"\n'
            f"publish_capacity = {capacity}\n"
            f'{sides}[[store]]\nname = "main"\npath = "{folder}/store"\ncore = "all"\n'
        )
        self.process = subprocess.Popen(
            [PROGRAM, "run", str(folder / "run.toml")], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        until = time.monotonic() + PATIENCE
        while not self.is_ready():
            assert time.monotonic() < until and self.process.poll() is None, "the program does not publish"
            time.sleep(0.001)
        # It replays the files at once and then removes its ring, so the readers are started first.
        self.process.send_signal(signal.SIGSTOP)

    def is_ready(self) -> bool:
        """Whether the ring is complete: its first word is written last."""
        try:
            with self.ring.open("rb") as file:
                return any(file.read(8))
        except FileNotFoundError:
            return False

    def publish(self) -> None:
        """Let the program continue, now that the readers are there."""
        self.process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        """Stop the program as Ctrl-C does."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGINT)
            self.process.send_signal(signal.SIGCONT)
            self.process.wait(PATIENCE)


class Tests(unittest.TestCase):
    """One session for all tests."""

    folder: tempfile.TemporaryDirectory[str]
    session: Session
    seen: list[sluice.Message]
    batches: list[sluice.Batch]
    names: dict[int, str]

    @classmethod
    def setUpClass(cls) -> None:
        """Read the feed in two ways while it is published, then stop the program."""
        cls.folder = tempfile.TemporaryDirectory()
        cls.session = Session(Path(cls.folder.name))
        feed, batched = (sluice.feed(cls.session.ring, events=events) for events in (True, False))
        cls.batches, cls.seen = [], []
        cls.session.publish()
        reader = threading.Thread(target=lambda: cls.batches.extend(batched.batches(500)))
        reader.start()
        while (message := feed.read(timeout=2.0)) is not None:
            cls.seen.append(message)
        cls.session.stop()
        cls.seen.extend(feed)
        reader.join(PATIENCE)
        assert not reader.is_alive(), "a loop over batches ends with the producer"
        cls.names = batched.streams

    @classmethod
    def tearDownClass(cls) -> None:
        """Remove all files."""
        cls.session.stop()
        cls.folder.cleanup()

    def stored(self, *words: str) -> list[dict[str, str]]:
        """Return the rows that the program's own export has."""
        out = Path(self.folder.name) / f"{self.id()}.csv"
        run("store", "export", self.session.folder / "store", "--partial", "--format", "csv", "--out", out, *words)
        return list(csv.DictReader(io.StringIO(out.read_text())))

    def test_a_feed_is_what_the_store_holds(self) -> None:
        messages = [m for m in self.seen if m.kind == "message"]
        rows = [row for row in self.stored() if row["kind"] == "message"]
        self.assertGreater(len(messages), MESSAGES // 2)
        self.assertEqual(
            [(m.stream, m.sequence, m.side, m.capture_ns, m.body.hex()) for m in messages],
            [(r["stream"], int(r["sequence"]), r["side"], int(r["capture_ns"]), r["body"]) for r in rows],
        )
        gaps = [(m.sequence, m.last) for m in self.seen if m.kind == "gap"]
        self.assertGreater(len(gaps), 10, "both sides lost packets")
        self.assertEqual(self.seen[-1].kind, "stopped")
        self.assertIn("message stream='iex-tp/", repr(messages[0]))

    def test_batches_hold_the_same(self) -> None:
        expected = [m for m in self.seen if m.kind not in ("lapped", "stopped", "restarted")]
        records = np.concatenate([batch.records for batch in self.batches])
        self.assertEqual(records["sequence"].tolist(), [m.sequence for m in expected])
        self.assertEqual(records["last"].tolist(), [m.last for m in expected])
        self.assertEqual(records["capture_ns"].astype(np.int64).tolist(), [m.capture_ns for m in expected])
        self.assertEqual([self.names[index] for index in records["stream_index"]], [m.stream for m in expected])
        bodies = [batch.body(row).tobytes() for batch in self.batches for row in range(len(batch))]
        self.assertEqual(bodies, [m.body for m in expected])
        # A quick reader's first batch can have only event records, which have no body.
        batch = next(batch for batch in self.batches if (batch.records["end"] > 0).any())
        first = int(np.argmax(batch.records["end"] > 0))
        self.assertTrue(np.shares_memory(batch.body(first), batch.bodies))
        is_message = records["kind"] == sluice.Kind.MESSAGE
        self.assertTrue((records["capture_ns"] >= records["send_ns"])[is_message].all())

    def test_a_query_is_a_table_for_pyarrow_pandas_polars_and_duckdb(self) -> None:
        store = sluice.store(self.session.folder / "store")
        rows = self.stored()
        table = pa.table(store.query(partial=True))
        self.assertEqual(table.num_rows, len(rows))
        self.assertEqual(table["kind"].to_pylist(), [row["kind"] for row in rows])
        self.assertEqual(table["sequence"].to_pylist(), [int(row["sequence"]) for row in rows])
        for frame in table.to_pandas(), pl.DataFrame(store.query(partial=True)):
            self.assertEqual(frame["sequence"].to_numpy().tolist(), table["sequence"].to_pylist())
        self.assertEqual(str(table.schema.field("capture_ns").type), "timestamp[ns, tz=UTC]")
        stream = store.streams[0]
        selected = store.query(stream=stream.key, sequences=(100, 199), partial=True)  # noqa: F841 - for DuckDB
        found = duckdb.execute(
            "select count(*), min(sequence), max(octet_length(body)) from selected where kind = 'message'"
        )
        of_stream = [r for r in rows if r["stream"] == stream.key and r["kind"] == "message"]
        of_stream = [r for r in of_stream if 100 <= int(r["sequence"]) <= 199]
        expected = (len(of_stream), int(of_stream[0]["sequence"]), max(int(r["bytes"]) for r in of_stream))
        self.assertEqual(found.fetchone(), expected)

    def test_times_select_as_the_command_line_does(self) -> None:
        store = sluice.store(self.session.folder / "store")
        times = sorted(int(row["capture_ns"]) for row in self.stored())
        # Python's datetime has microseconds.
        middle = times[len(times) // 2] // 1000 * 1000
        expected = sum(time >= middle for time in times)
        moment = datetime.fromtimestamp(middle // 10**9, timezone.utc).replace(microsecond=middle // 1000 % 10**6)
        for start in (middle, moment, moment.replace(tzinfo=None), moment.isoformat(), np.datetime64(middle, "ns")):
            self.assertEqual(pa.table(store.query(start=start, partial=True)).num_rows, expected, start)
        self.assertEqual(pa.table(store.query(end=middle - 1, partial=True)).num_rows, len(times) - expected)

    def test_the_manual_leads_from_a_capture_to_a_plot(self) -> None:
        fences = re.findall(r"```(\w*)\n(.*?)```", MANUAL.read_text(), re.DOTALL)
        commands = next(text for _, text in fences if text.startswith("sluice feed arbitrate"))
        plot, difference = [text for language, text in fences if language == "python"][:2]
        folder = Path(self.folder.name)
        path = f"{Path(PROGRAM).parent}:{os.environ['PATH']}"
        environment = {**os.environ, "PATH": path, "MPLBACKEND": "Agg", "MPLCONFIGDIR": str(folder)}
        for words in (
            ["sh", "-ec", commands],
            [sys.executable, "-P", "-c", plot],
            [sys.executable, "-P", "-c", difference],
        ):
            ended = subprocess.run(words, cwd=folder, env=environment, capture_output=True, text=True)
            self.assertEqual(ended.returncode, 0, ended.stderr)
        self.assertGreater((folder / "delay.png").stat().st_size, 10_000)
        self.assertIn("30000.0", ended.stdout, "B is 30 µs later")

    def test_wrong_questions_are_refused(self) -> None:
        store = sluice.store(self.session.folder / "store")
        with self.assertRaisesRegex(ValueError, "nothing-like-it"):
            store.query("nothing-like-it")
        with self.assertRaisesRegex(ValueError, "yesterday"):
            store.query(start="yesterday")
        with self.assertRaisesRegex(ValueError, "give either"):
            store.query(sequences=(1, 2), start="2024-03-15")
        with self.assertRaisesRegex(OSError, "none"):
            sluice.feed("/dev/shm/none")
        with self.assertRaisesRegex(ValueError, "start ="):
            sluice.feed("/dev/shm/none", start="begin")
        with self.assertRaisesRegex(ValueError, "give store ="):
            sluice.feed("/dev/shm/none", cursor="position")


class HistoryTests(unittest.TestCase):
    """A process plays a store into a small ring, and Python reads both."""

    COUNT = 40_000
    SLOTS = 4096

    def setUp(self) -> None:
        """Write the store that is played."""
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.ring = Path("/dev/shm") / f"sluice-python-history-{os.getpid()}"
        session = self.folder / "session.pcapng"
        run("feed", "generate", "--protocol", "deep", "--messages", str(self.COUNT), "--out", session)
        run("feed", "arbitrate", session, session, "--out", self.folder / "played")

    def wait_for_head(self, sequence: int) -> None:
        """Wait until the ring has this record."""
        until = time.monotonic() + PATIENCE
        while time.monotonic() < until:
            stat = subprocess.run([PROGRAM, "ring", "stat", self.ring, "--json"], capture_output=True, text=True)
            if stat.returncode == 0 and json.loads(stat.stdout)["head"] >= sequence:
                return
            time.sleep(0.01)
        self.fail(f"the ring has no record {sequence}")

    def play(self, rate: str) -> Path:
        """Play the store until the end of the test."""
        store = self.folder / "played"
        words = ["ring", "play", str(store), str(self.ring), "--capacity", str(self.SLOTS), "--rate", rate]
        process = subprocess.Popen([PROGRAM, *words], stdout=subprocess.DEVNULL)

        def stop() -> None:
            process.terminate()
            process.wait(PATIENCE)

        self.addCleanup(stop)
        self.wait_for_head(0)
        return store

    def read_messages(self, store: Path) -> list[int]:
        """Read the feed in three parts with one cursor, and stop for 2 s in the last one."""
        cursor, sequences = self.folder / "cursor", list[int]()
        feed = sluice.feed(self.ring, store=store, cursor=cursor)
        sequences += [message.sequence for message in itertools.islice(feed, 1000)]
        del feed
        # The last message did not count as processed: it comes again.
        self.assertEqual(sequences.pop(), 1000)
        feed = sluice.feed(self.ring, store=store, cursor=cursor, start="new")
        sequences += [message.sequence for message in itertools.islice(feed, 1000)]
        feed.save()
        del feed
        feed = sluice.feed(self.ring, store=store, cursor=cursor, start="new", events=True)
        for message in feed:
            if message.kind == "message":
                sequences.append(message.sequence)
                if message.sequence == 6000:
                    time.sleep(2.0)
            self.assertNotIn(message.kind, ("gap", "lapped"))
        self.assertTrue(feed.stopped)
        return sequences

    def read_batches(self, store: Path, start: datetime) -> list[int]:
        """Read the feed in batches, and stop for 2 s after the first one."""
        feed, sequences = sluice.feed(self.ring, store=store, start=start), list[int]()
        for batch in feed.batches(1000):
            is_message = batch.records["kind"] == sluice.Kind.MESSAGE
            if not sequences:
                time.sleep(2.0)
            sequences += batch.records["sequence"][is_message].tolist()
            if is_message.any():
                self.assertGreater(len(batch.body(int(np.argmax(is_message)))), 0)
        self.assertEqual(feed.lapped, 0)
        return sequences

    def test_every_message_comes_once_from_the_past_into_the_live_stream(self) -> None:
        rows = pa.table(sluice.store(self.folder / "played").query()).filter(pc.field("kind") == "message")
        # Python's datetime has microseconds.
        start = rows["capture_ns"][3000].value // 1000 * 1000
        later = [s for s, at in zip(rows["sequence"], rows["capture_ns"], strict=True) if at.value >= start]
        store = self.play("5k")
        # The ring has lost the first messages.
        self.wait_for_head(2 * self.SLOTS)
        moment = datetime.fromtimestamp(start // 10**9, timezone.utc).replace(microsecond=start // 1000 % 10**6)
        with ThreadPoolExecutor() as threads:
            messages = threads.submit(self.read_messages, store)
            batches = threads.submit(self.read_batches, store, moment)
            self.assertEqual(messages.result(), list(range(1, self.COUNT + 1)))
            self.assertEqual(batches.result(), [sequence.as_py() for sequence in later])

    def test_the_messages_during_a_restart_of_the_capture_are_a_gap(self) -> None:
        store = self.folder / "played"
        parts = {self.folder / "before.pcap": "1..100", self.folder / "after.pcap": "301..400"}
        for part, sequences in parts.items():
            run("store", "export", store, "--sequence", sequences, "--out", part)
        shutil.rmtree(store)
        for part in parts:
            run("feed", "arbitrate", part, part, "--out", store)
        gaps = pa.table(sluice.store(store).query(partial=True)).filter(pc.field("kind") == "gap")
        self.assertEqual((gaps["sequence"].to_pylist(), gaps["last"].to_pylist()), ([101], [300]))
        self.assertEqual(pa.table(sluice.store(store).query(unplaced=True)).num_rows, 0)
        feed = sluice.feed(self.ring, store=self.play("100"), events=True)
        read = [(m.kind, m.sequence, m.last) for m in feed if m.kind in ("message", "gap")]
        self.assertEqual(read[99:102], [("message", 100, 100), ("gap", 101, 300), ("message", 301, 301)])
        self.assertEqual(len(read), 201)

    def test_a_slow_reader_gets_the_rest_from_a_store_that_is_being_written(self) -> None:
        session = Session(self.folder, capacity=self.SLOTS)
        self.addCleanup(session.stop)
        feed = sluice.feed(session.ring, store=session.folder / "store")
        session.publish()
        read = [next(feed)]
        time.sleep(2.0)
        while (message := feed.read(timeout=2.0)) is not None:
            read.append(message)
        session.stop()
        read += feed
        table = pa.table(sluice.store(session.folder / "store").query(partial=True))
        stored = table.filter(pc.field("kind") == "message")
        self.assertGreater(len(read), self.SLOTS)
        self.assertEqual([m.sequence for m in read], stored["sequence"].to_pylist())
        self.assertEqual([m.body for m in read], stored["body"].to_pylist())
        self.assertEqual(feed.lapped, 0)

    def test_a_wait_with_a_store_ends_with_ctrl_c_and_lets_other_threads_run(self) -> None:
        store = self.play("1")
        program = (
            "import sys, threading, time, sluice\n"
            "turns = 0\n"
            "def count():\n"
            "    global turns\n"
            "    while True: turns += 1; time.sleep(0.001)\n"
            "threading.Thread(target=count, daemon=True).start()\n"
            "feed = sluice.feed(sys.argv[1], store=sys.argv[2], start='new', follow=True)\n"
            "print('waits', flush=True)\n"
            "try:\n"
            "    for message in feed: pass\n"
            "except KeyboardInterrupt: print('stopped', turns > 50)\n"
        )
        process = subprocess.Popen(
            [sys.executable, "-P", "-c", program, str(self.ring), str(store)], stdout=subprocess.PIPE, text=True
        )
        assert process.stdout is not None
        self.assertEqual(process.stdout.readline(), "waits\n")
        time.sleep(1.0)
        process.send_signal(signal.SIGINT)
        self.assertEqual(process.communicate(timeout=PATIENCE)[0], "stopped True\n")


TICK = np.dtype([("sequence", "<u8"), ("price", "<f8", 2), ("size", "<u4")])
SLOTS = 64


def write_ring(path: Path, count: int) -> None:
    """Write a ring as docs/formats/ring.md describes it: `count` ticks of 28 bytes in slots of 40."""
    layout = "<QIIQQQQIIIIQQQQIIQ"
    header = struct.pack(layout, 0x52494E4746495245, 2, 40, SLOTS, SLOTS - 1, count, 0, 0x11, *[0] * 9, 128)
    slots = bytearray(40 * SLOTS)
    for sequence in range(max(1, count - SLOTS + 1), count + 1):
        at = sequence % SLOTS * 40
        struct.pack_into("<QQddI", slots, at, sequence, sequence, sequence / 2, sequence / 4, sequence % 100)
    path.write_bytes(header.ljust(128, b"\0") + slots)


class RingTests(unittest.TestCase):
    """Rings of plain records, and how a wait ends."""

    def setUp(self) -> None:
        """Write a ring."""
        self.path = Path("/dev/shm") / f"sluice-python-ring-{os.getpid()}"
        write_ring(self.path, 100)
        self.addCleanup(self.path.unlink, missing_ok=True)

    def test_records_come_as_arrays_of_their_type(self) -> None:
        ring = sluice.ring(self.path, TICK, start=1, size=40)
        ticks = np.concatenate(list(ring))
        self.assertEqual(ticks["sequence"].tolist(), list(range(37, 101)))
        self.assertEqual(ticks["price"][-1].tolist(), [50.0, 25.0])
        self.assertEqual((ring.lapped, ring.next, ring.stopped), (36, 101, True))
        words = next(iter(sluice.ring(self.path, np.dtype(("<u4", 7)), start=90)))
        self.assertEqual((words.shape, words[:, 0].tolist()), ((11, 7), list(range(90, 101))))
        with self.assertRaisesRegex(ValueError, "size = 0"):
            next(iter(sluice.ring(self.path, TICK, size=0)))
        with self.assertRaisesRegex(ValueError, "records of 32 bytes, but the dtype has 8"):
            sluice.ring(self.path, np.uint64)

    def test_a_wait_ends_with_ctrl_c_and_lets_other_threads_run(self) -> None:
        program = (
            "import sys, threading, time, fcntl, sluice\n"
            "held = open(sys.argv[1]); fcntl.flock(held, fcntl.LOCK_EX)\n"  # The ring has a producer.
            "turns = 0\n"
            "def count():\n"
            "    global turns\n"
            "    while True: turns += 1; time.sleep(0.001)\n"
            "threading.Thread(target=count, daemon=True).start()\n"
            "ring = sluice.ring(sys.argv[1], 'V28', start='new')\n"
            "print('waits', flush=True)\n"
            "try: next(iter(ring))\n"
            "except KeyboardInterrupt: print('stopped', turns > 50)\n"
        )
        process = subprocess.Popen(
            [sys.executable, "-P", "-c", program, str(self.path)], stdout=subprocess.PIPE, text=True
        )
        assert process.stdout is not None
        self.assertEqual(process.stdout.readline(), "waits\n")
        time.sleep(1.0)
        process.send_signal(signal.SIGINT)
        self.assertEqual(process.communicate(timeout=PATIENCE)[0], "stopped True\n")


if __name__ == "__main__":
    warnings.simplefilter("error")
    unittest.main()
