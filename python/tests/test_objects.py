"""Feeds, messages and queries behave like other Python objects, and each loss is reported."""

from __future__ import annotations

import asyncio
import copy
import itertools
import json
import pickle
import select
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np
import pyarrow as pa
from support import ALL, MESSAGES, PATIENCE, Case, caught, lossy, lossy_query, python, store_of, wait_until, whole

import sluice


class FeedCase(Case):
    """A test with a cursor."""

    def past(self, **options: bool) -> sluice.Feed:
        """Open the store as a feed with the cursor. The ring does not exist."""
        self.expect_no_ring()
        return sluice.feed(self.ring, store=whole(), cursor=self.cursor, **options)  # type: ignore[arg-type]

    def saved(self) -> int:
        """Return the sequence in the cursor file."""
        return int(json.loads(self.cursor.read_text())["sequence"])


class CloseTests(FeedCase):
    """`with`, `close`, `save`, and the owner of a cursor."""

    def test_with_writes_the_position_of_the_processed_messages(self) -> None:
        with self.past() as feed:
            self.assertEqual([m.sequence for m in itertools.islice(feed, 10)], ALL[:10])
        self.assertEqual((self.saved(), feed.closed, feed.stopped, list(feed)), (9, True, True, []))
        with self.assertRaisesRegex(ValueError, "closed"):
            feed.save()
        with self.past() as feed:
            self.assertEqual([m.sequence for m in feed], ALL[9:])
        self.assertEqual(self.saved(), MESSAGES)

    def test_another_thread_saves_and_ends_a_loop_that_waits(self) -> None:
        feed, seen = self.past(follow=True, autosave=False), list[sluice.Message]()
        with ThreadPoolExecutor() as threads, feed:
            loop = threads.submit(seen.extend, feed)
            wait_until(lambda: len(seen) == MESSAGES)
            for place in (99, 100, 2999):
                feed.save(pickle.loads(pickle.dumps(seen[place])))
                self.assertEqual((self.saved(), feed.lapped, loop.done()), (place + 1, 0, False))
            feed.save(seen[5])
            self.assertEqual(self.saved(), 3000, "the position never moves back")
            feed.close()
            loop.result(PATIENCE)
        self.assertEqual(next(self.past()).sequence, 3001)

    def test_stop_ends_the_loop_and_the_position_can_still_be_saved(self) -> None:
        with self.past(autosave=False) as feed:
            batches = list(itertools.islice(feed.batches(100), 3))
            feed.stop()
            self.assertEqual(list(feed), [])
            feed.save(batches[1])
        self.assertEqual(self.saved(), batches[1].records["sequence"][-1])

    def test_a_save_that_would_not_hold_is_refused(self) -> None:
        other = next(sluice.feed(store=whole()))
        with self.past() as feed:
            first, second = itertools.islice(feed, 2)
            with self.assertRaisesRegex(ValueError, "autosave = False"):
                feed.save(first)
            with self.assertRaisesRegex(ValueError, "another reader"):
                feed.save(other)
            feed.save(second)
            self.assertEqual(self.saved(), 2)

    def test_a_notebook_cell_that_runs_again_takes_the_cursor_from_the_old_object(self) -> None:
        old = self.past()
        list(itertools.islice(old, 344))
        with self.past() as feed:
            self.assertEqual(next(feed).sequence, 344)
            with self.assertRaisesRegex(ValueError, "has taken its cursor"):
                next(old)
            code = "import sys, sluice\ntry: sluice.feed(store=sys.argv[1], cursor=sys.argv[2])\n"
            self.assertIn("in use by process", python(code + "except OSError as e: print(e)", whole(), self.cursor))

    def test_a_forked_child_leaves_the_cursor_alone(self) -> None:
        code = """
import os, sys, sluice
wait, wake = os.pipe()
def main():
    with sluice.feed(store=sys.argv[1], cursor=sys.argv[2]) as feed:
        for message in feed:
            if message.sequence == 10 and os.fork() == 0:
                os.read(wait, 1)
                try: feed.save()
                except RuntimeError as error: print(error)
                sys.exit()
            if message.sequence == 500: break
main()
print(next(sluice.feed(store=sys.argv[1], cursor=sys.argv[2])).sequence, flush=True)
os.write(wake, b"!")
os.wait()
"""
        self.assertRegex(python(code, whole(), self.cursor), "^500\n.*forked child cannot save")
        self.assertEqual(self.saved(), 499)

    def test_the_end_of_the_program_writes_the_position_of_a_daemon_thread(self) -> None:
        code = """
import sys, threading, sluice
def loop():
    for message in sluice.feed(store=sys.argv[1], cursor=sys.argv[2]):
        if message.sequence == 50: read.set(), threading.Event().wait()
read = threading.Event()
threading.Thread(target=loop, daemon=True).start()
read.wait()
"""
        python(code, whole(), self.cursor)
        self.assertEqual(self.saved(), 49)


class AsyncTests(FeedCase):
    """Event loops and `select`."""

    def test_reads_that_time_out_or_are_cancelled_lose_no_message(self) -> None:
        self.play(whole(), "--sequence", "1..200", "--rate", "400", "--readers", "1")

        async def read() -> tuple[list[int], int]:
            sequences, timeouts = [], 0
            async with sluice.feed(self.ring) as feed:
                for turn in itertools.count():
                    try:
                        message = await asyncio.wait_for(feed.aread(), turn % 4 / 2000)
                    except asyncio.TimeoutError:
                        timeouts += 1
                        continue
                    if message is None:
                        break
                    sequences.append(message.sequence)
            return sequences, timeouts

        sequences, timeouts = asyncio.run(read())
        self.assertEqual(sequences, ALL[:200])
        self.assertGreater(timeouts, 0)

    def test_async_for_lets_other_tasks_run_and_ends_with_close_in_another_thread(self) -> None:
        async def read() -> None:
            feed, seen = self.past(follow=True), list[int]()

            async def collect() -> None:
                async for message in feed:
                    seen.append(message.sequence)

            loop, counts = asyncio.create_task(collect()), set()
            while len(seen) < MESSAGES:
                counts.add(len(seen))
                await asyncio.sleep(0)
            self.assertGreater(len(counts), 1, "the loop over a backlog gives other tasks a turn")
            self.assertIsNone(await feed.aread(0.01))
            threading.Thread(target=feed.close).start()
            await asyncio.wait_for(loop, PATIENCE)
            self.assertEqual(seen, ALL)
            batches = [batch async for batch in sluice.feed(store=whole()).abatches(1000)]
            self.assertEqual(sum(int((batch.records["kind"] == "message").sum()) for batch in batches), MESSAGES)

        asyncio.run(read())

    def test_select_waits_for_a_feed(self) -> None:
        self.play(whole(), "--sequence", "1..50", "--rate", "500", "--readers", "1")
        with sluice.feed(self.ring) as feed:
            sequences = []
            while not feed.stopped:
                self.assertEqual(select.select([feed], [], [], PATIENCE)[0], [feed])
                while (message := feed.read(0)) is not None:
                    sequences.append(message.sequence)
        self.assertEqual(sequences, ALL[:50])


class ValueTests(Case):
    """Pickles and copies, and the past without a ring."""

    def test_messages_batches_streams_stores_and_queries_can_be_pickled_and_copied(self) -> None:
        store, feed = sluice.store(whole()), sluice.feed(store=whole(), events=True)
        messages, batch, result = [next(feed), next(feed)], next(feed.batches()), store.query(sequence="5..9")
        ways: list[Callable[[Any], Any]] = [copy.copy, copy.deepcopy, lambda value: pickle.loads(pickle.dumps(value))]
        for again in ways:
            self.assertEqual([again(message) for message in messages], messages)
            self.assertEqual(len({*messages, *map(again, messages)}), 2)
            self.assertEqual(again(batch).records.tolist(), batch.records.tolist())
            self.assertEqual((again(store.streams[0]), again(store).streams), (store.streams[0], store.streams))
            self.assertEqual(pa.table(again(result)), pa.table(result))
            with self.assertRaisesRegex(TypeError, "open another one"):
                again(feed)

    def test_a_query_and_the_past_have_the_messages_of_the_live_feed(self) -> None:
        self.expect_no_ring()
        self.play(lossy(), "--flat-out")
        kinds = ("message", "gap")
        live = [m for m in sluice.feed(self.ring, events=True) if m.kind in kinds]
        self.assertEqual(len(live), 287)
        for past in (
            lossy_query(events=True),
            sluice.feed(store=lossy(), events=True),
            sluice.feed("/dev/shm/none", store=lossy(), events=True),
        ):
            self.assertEqual([m for m in past if m.kind in kinds], live)

    def test_a_reader_that_joins_late_knows_the_stream_of_each_message(self) -> None:
        self.play(whole(), "--capacity", "256", "--rate", "2k")
        with sluice.feed(self.ring, events=True) as first:
            next(m for m in first if m.sequence > 1000)
        with sluice.feed(self.ring, events=True) as feed:
            streams = {m.stream for m in itertools.islice(feed, 300) if m.kind == "message"}
        self.assertEqual(streams, {sluice.store(whole()).streams[0].key})


class LossTests(FeedCase):
    """Each loss warns, unless the program asks for events."""

    def test_gaps_of_the_feed_warn_in_each_loop_and_are_counted(self) -> None:
        self.play(lossy(), "--flat-out")
        feeds = [sluice.feed(self.ring), sluice.feed(store=lossy())]
        for feed in (*feeds, None):
            with caught() as found:
                messages: Iterable[sluice.Message] = sluice.store(lossy()).query(partial=True) if feed is None else feed
                self.assertEqual(sum(1 for _ in messages), 285)
            # A feed warns when it reaches each gap. A query knows its total in advance.
            count, text = (1, "15 messages in 2 ranges") if feed is None else (2, "101 to 110 of iex-tp/")
            places = [(each.category, each.filename) for each in found]
            self.assertEqual(places, [(sluice.LossWarning, __file__)] * count)
            self.assertIn(text, str(found[0].message))
        feeds.append(sluice.feed(store=lossy(), events=True))
        list(feeds[-1].batches())
        self.assertEqual([(feed.gaps, feed.missing, feed.lapped) for feed in feeds], [(2, 15, 0)] * 3)

    def test_a_filled_gap_is_no_loss(self) -> None:
        repaired = store_of("1..100", "111..200", "1..200")
        with caught() as found:
            for messages in (sluice.store(repaired).query(), sluice.feed(store=repaired)):
                self.assertEqual(sorted(message.sequence for message in messages), ALL[:200])
        self.assertEqual([warning.category for warning in found], [sluice.AmbiguousWarning], "of the query's order")

    def test_a_warning_that_is_an_exception_loses_no_batch(self) -> None:
        with sluice.feed(store=lossy(), cursor=self.cursor, autosave=False) as feed:
            first = next(feed.batches(50))
            with self.assertRaisesRegex(sluice.LossWarning, "101 to 110.*first of 2 gaps"):
                next(feed.batches())
            feed.save()
            self.assertEqual(self.saved(), first.records["sequence"][-1])
            records = np.concatenate([first.records, *(batch.records for batch in feed.batches())])
        self.assertEqual((records["kind"] == sluice.Kind.MESSAGE).sum(), 285)

    def test_a_slow_reader_warns_in_messages_and_in_batches(self) -> None:
        player = self.play(whole(), "--capacity", "256", "--rate", "100k", "--readers", "3")
        feeds = [sluice.feed(self.ring), sluice.feed(self.ring, events=True), sluice.feed(self.ring, events=True)]
        player.wait(PATIENCE)
        for records in (feeds[0], feeds[1].batches()):
            with self.assertWarnsRegex(sluice.LossWarning, r"too slow for 4\d\d\d records"):
                list(records)
        self.assertEqual([m.last for m in feeds[2] if m.kind == "lapped"], [feeds[0].lapped])


class InterruptTests(Case):
    """Ctrl-C ends a call that runs no Python code."""

    def test_ctrl_c_ends_a_table_and_a_list(self) -> None:
        # `map` calls both functions with no Python code between them. So the signal waits while the second one runs.
        code = """
import _thread, functools, operator, sys, pyarrow, sluice
result = sluice.store(sys.argv[1]).query()
reads = [pyarrow.RecordBatchReader.from_stream(result).read_all]
reads += [functools.partial(list, each) for each in (iter(result), sluice.feed(store=sys.argv[1]))]
for read in reads:
    done = []
    try:
        try: done.extend(map(operator.methodcaller("__call__"), [_thread.interrupt_main, read]))
        except OSError as error: str(error)
    except KeyboardInterrupt: print(done)
"""
        self.assertEqual(python(code, whole()), "[None]\n" * 3)
