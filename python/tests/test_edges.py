"""Readers lose nothing at their beginning and at their end."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import numpy as np
from support import ALL, PATIENCE, Case, caught, run, shared, store_of, wait_until, whole
from test_parts import by_stream, channel

import sluice


class EdgeCase(Case):
    """A test with rings that stand still."""

    def played(self, store: Path, *words: str, name: str = "played") -> Path:
        """Return the ring of a producer that has published the store and has ended."""
        source = self.folder / "source"
        player = self.start("ring", "play", store, source, "--arena", "1MiB", "--rate", "1M", "--readers", "1", *words)
        wait_until(source.exists)
        os.link(source, self.folder / name)
        with sluice.feed(source, follow=True):
            player.wait(PATIENCE)
        return self.folder / name


def set_state(ring: Path, state: int) -> None:
    """Write the flags at byte 40, as docs/formats/ring.md lists them."""
    with ring.open("r+b") as file:
        file.seek(40)
        file.write(bytes([state]))


class StateTests(EdgeCase):
    """What the writer states about its ring decides how a reader ends."""

    LIVE, ENDED, COUNTED = 1, 2, 4

    def test_only_a_reader_of_a_live_capture_outlasts_its_producer_by_default(self) -> None:
        ring = self.played(store_of("1..100"))
        table = [(0, None, True), (self.LIVE, False, True), (self.LIVE, None, False), (0, True, False)]
        for state, follow, ends in table:
            set_state(ring, state)
            with self.subTest(state=state, follow=follow), sluice.feed(ring, follow=follow, events=True) as feed:
                before_stop = itertools.takewhile(lambda record: record.kind != "stopped", feed)
                self.assertEqual(sum(record.kind == "message" for record in before_stop), 100)
                self.assertEqual(feed.stopped, ends)

    def test_a_loop_that_ends_with_an_unproved_copy_warns(self) -> None:
        feed, records = self.played(store_of("1..100")), self.folder / "records"
        with sluice.writer(self.folder / "source", "u8") as writer:
            writer.write(np.arange(5, dtype="u8"))
            os.link(self.folder / "source", records)

        for state, lapped in (self.COUNTED, 1), (self.COUNTED | self.ENDED, 0):
            set_state(feed, state)
            set_state(records, state)
            with caught() as found, sluice.feed(feed) as messages, sluice.feed(feed) as batches:
                self.assertEqual(len(list(messages)), 100)
                self.assertEqual(len(found), lapped)
                self.assertTrue(list(batches.batches()))
                self.assertEqual((messages.lapped, batches.lapped), (lapped, lapped))
            with caught() as found, sluice.ring(records, "u8") as ring:
                self.assertEqual((len(np.concatenate(list(ring))), ring.lapped, len(found)), (5, lapped, lapped))


class CursorTests(EdgeCase):
    """The beginning is in the file before the first record."""

    def rest(self, store: Path) -> list[int]:
        """Return the sequences that the next start gets."""
        with sluice.feed(store=store, cursor=self.cursor, start="new") as feed:
            return [message.sequence for message in feed]

    def test_200_kills_for_each_start_lose_and_repeat_nothing(self) -> None:
        run("feed", "generate", "--protocol", "deep", "--messages", "30k", "--out", self.folder / "day.pcap")
        store = self.folder / "day"
        run("feed", "arbitrate", self.folder / "day.pcap", "--out", store)
        for kind in ("new", "latest", "oldest", "time", "sequence", "ring_sequence"):
            player = self.play(store, "--rate", "300")
            with self.subTest(kind):
                words = [sys.executable, "-P", Path(__file__).with_name("crashes.py"), self.ring, store, kind, 200]
                ended = subprocess.run(list(map(str, words)), capture_output=True, text=True)
                self.assertEqual((ended.returncode, ended.stderr), (0, ""))
            player.kill()
            player.wait()
            self.ring.unlink()

    def test_the_next_start_begins_at_the_same_message(self) -> None:
        ring = self.played(whole(), "--sequence", "1..150")
        for record in (1, 2, 3, 4, 50, 120):
            with sluice.feed(ring, store=store_of("1..100"), cursor=self.cursor, ring_sequence=record) as feed:
                first = next(feed).sequence
            self.assertEqual(self.rest(whole()), ALL[first - 1 :], record)
            self.cursor.unlink()

    def test_a_store_that_is_behind_the_ring_gives_no_earlier_message(self) -> None:
        ring = self.played(whole(), "--sequence", "1..150")
        sluice.feed(ring, store=store_of("1..100"), cursor=self.cursor, start="new").close()
        self.assertEqual(list(sluice.feed(ring, store=store_of("1..100"), cursor=self.cursor)), [])
        self.assertEqual(self.rest(whole()), ALL[150:])

    def test_without_a_ring_the_end_of_the_store_is_kept(self) -> None:
        store_of("1..100", "101..200")
        for start, first in ("new", 101), ("latest", 100):
            store = self.copy(store_of("1..100"), start)
            sluice.feed(store=store, cursor=self.cursor, start=start, autosave=False).close()
            run("feed", "arbitrate", shared() / "101..200.pcap", "--out", store)
            self.assertEqual(self.rest(store), ALL[first - 1 : 200])
            self.cursor.unlink()

    def test_a_reader_that_waits_for_a_played_ring_keeps_its_first_message(self) -> None:
        self.expect_no_ring()
        with sluice.feed(self.ring, store=whole(), cursor=self.cursor, start="new", follow=True) as feed:
            self.play(whole(), "--flat-out")
            self.assertEqual(next(feed).sequence, 1)
        self.assertEqual(self.rest(whole()), ALL)

    def test_each_part_keeps_its_beginning(self) -> None:
        (self.folder / "rings").mkdir()
        store = self.folder / "store"
        for part, last in enumerate((100, 200)):
            self.played(channel(part), "--sequence", f"1..{last}", name=f"rings/part-{part}-of-2")
            for name, sequences in ("early", "1..50"), ("late", "51..300"):
                capture = self.folder / f"{name}-{part}.pcap"
                run("store", "export", channel(part), "--sequence", sequences, "--out", capture)
            run("feed", "arbitrate", self.folder / f"early-{part}.pcap", "--out", self.folder / f"own-{part}")
            self.copy(self.folder / f"own-{part}", f"store/part-{part}")
        sluice.feed(self.folder / "rings", store=store, cursor=self.cursor, start="new").close()
        for part in range(2):
            run("feed", "arbitrate", self.folder / f"late-{part}.pcap", "--out", self.folder / f"own-{part}")
            self.copy(self.folder / f"own-{part}", f"grown/part-{part}")
        with sluice.feed(store=self.folder / "grown", cursor=self.cursor, start="new") as feed:
            self.assertEqual(sorted(by_stream(feed)), [ALL[100:300], ALL[200:300]])

    def test_stop_in_a_signal_handler_repeats_nothing(self) -> None:
        self.addCleanup(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, lambda *_: feed.stop()))
        seen = []
        for _ in range(2):
            with sluice.feed(store=whole(), cursor=self.cursor) as feed:
                for message in feed:
                    seen.append(message.sequence)
                    signal.raise_signal(signal.SIGTERM)
            with sluice.feed(store=whole(), cursor=self.cursor) as feed:
                for batch in feed.batches(10):
                    seen += batch.records["sequence"].tolist()
                    signal.raise_signal(signal.SIGTERM)
        self.assertEqual(seen, ALL[:22])

    def test_relative_paths_keep_their_meaning(self) -> None:
        self.addCleanup(os.chdir, os.getcwd())
        self.copy(whole())
        os.chdir(self.folder)
        os.mkdir("other")
        with sluice.feed(store="store", cursor="cursor") as feed:
            os.chdir("other")
            self.assertEqual([message.sequence for message in feed], ALL)
        self.assertEqual((os.listdir(), json.loads(self.cursor.read_text())["sequence"]), ([], ALL[-1]))


class WaitTests(EdgeCase):
    """A reader that is there before its ring."""

    def overwritten(self) -> Path:
        """Return a ring that has the last 64 of 100 records."""
        with sluice.writer(self.folder / "full", "u8", capacity=64, keep=True) as writer:
            writer.write(np.arange(100, dtype="u8"))
        return self.folder / "full"

    def test_it_counts_from_the_first_record(self) -> None:
        starts: list[Any] = ["oldest", "latest", "new"]
        for start in starts:
            path = self.folder / start
            threading.Timer(0.3, self.overwritten().rename, [path]).start()
            with sluice.ring(path, "u8", follow=True, start=start) as ring:
                with self.assertRaisesRegex(sluice.LossWarning, "36 records"):
                    ring.read(1)
                self.assertEqual((next(iter(ring))[0], ring.lapped), (36, 36))

    def test_a_feed_counts_from_the_first_record(self) -> None:
        path = self.folder / "late"
        threading.Timer(0.3, self.played(whole(), "--capacity", "256").rename, [path]).start()
        with sluice.feed(path, follow=True) as feed, self.assertRaisesRegex(sluice.LossWarning, r"4\d\d\d records"):
            next(feed)

    def test_commands_count_from_the_first_record(self) -> None:
        for ring in self.overwritten(), self.played(whole(), "--capacity", "256"):
            path = ring.with_suffix(".late")
            tail = self.start("ring", "tail", path, "--follow", "--limit", "1")
            recorder = self.start("ring", "record", path, "--follow", "--out", ring.with_suffix(".store"))
            for process in tail, recorder:
                assert process.stdout is not None
                self.assertIn("waiting for a writer", process.stdout.readline())
            ring.rename(path)
            wait_until(ring.with_suffix(".store").exists)
            recorder.send_signal(signal.SIGINT)
            self.assertEqual((tail.wait(PATIENCE), recorder.wait(PATIENCE)), (3, 3))

    def test_other_tasks_run_meanwhile(self) -> None:
        async def read() -> None:
            ring = sluice.ring(self.folder / "late", "u8", follow=True)
            feeds = [sluice.feed(self.ring, follow=True)]
            feeds.append(sluice.feed(store=self.folder / "store", follow=True, start="new", cursor=self.cursor))
            closed = sluice.feed(self.folder / "never", follow=True)
            readers: list[Any] = [ring, closed, *feeds]
            for reader in readers:
                with self.assertRaises(asyncio.TimeoutError):
                    await asyncio.wait_for(reader.aread(), 0.02)
                self.assertIsNone(reader.read(0.01))
            asyncio.get_running_loop().call_soon(closed.close)
            self.assertIsNone(await closed.aread())
            self.overwritten().rename(self.folder / "late")
            self.play(whole(), "--flat-out")
            self.copy(whole())
            with caught():
                self.assertEqual((len(await anext(ring)), ring.lapped), (64, 36))
            for feed in feeds:
                async with feed:
                    self.assertEqual((await anext(feed)).sequence, 1)

        asyncio.run(read())

    def test_a_lossless_writer_waits_for_its_readers(self) -> None:
        def read() -> list[int]:
            with sluice.ring(self.ring, "u8") as ring:
                return list(itertools.chain.from_iterable(ring))

        with ThreadPoolExecutor() as threads, sluice.writer(self.ring, "u8", capacity=256, lossless=True) as writer:
            with self.assertRaisesRegex(TimeoutError, "0 of 1"):
                writer.wait_for_readers(timeout=0.01)
            with self.assertRaisesRegex(ValueError, "count = 33"):
                writer.wait_for_readers(33)
            results = [threads.submit(read) for _ in range(2)]
            self.assertEqual(writer.wait_for_readers(2, PATIENCE), 2)
            writer.write(np.array(ALL, "u8"))
        self.assertEqual([result.result() for result in results], [ALL, ALL])
        with sluice.writer(self.ring, "u8") as writer, self.assertRaisesRegex(ValueError, "lossless = True"):
            writer.wait_for_readers()

    def test_a_ring_counts_its_producers(self) -> None:
        with sluice.writer(self.ring, "u8") as first, sluice.ring(self.ring, "u8", follow=True) as ring:
            first.write(np.array([1], "u8"))
            with sluice.writer(self.ring, "u8") as second:
                second.write(np.array([2], "u8"))
                got = [(batch.tolist(), ring.restarts) for batch in itertools.islice(ring, 2)]
        self.assertEqual(got, [([1], 0), ([2], 1)])
