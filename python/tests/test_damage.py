"""Each way of reading a store, with each kind of damage: no cell is a silent success."""

from __future__ import annotations

import contextlib
import os
import pickle
import resource
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
from support import (
    ALL,
    IN_SEGMENT,
    Case,
    caught,
    duckdb_1,
    lossy_query,
    python,
    run,
    segmented,
    segments,
    store_of,
    whole,
)

import sluice

Read = Callable[[], list[int]]
SQL = "select sequence from result where kind = 'message' order by arrival"


def by_pyarrow(result: sluice.Query) -> list[int]:
    """Read a query with pyarrow."""
    table = pa.table(result).to_pydict()
    return [sequence for sequence, kind in zip(table["sequence"], table["kind"], strict=True) if kind == "message"]


def by_pandas(result: sluice.Query) -> list[int]:
    """Read a query with pandas."""
    return list(pd.DataFrame.from_arrow(result).query("kind == 'message'").sequence)


def by_polars(result: sluice.Query) -> list[int]:
    """Read a query with Polars."""
    return list(pl.DataFrame(result).filter(pl.col("kind") == "message")["sequence"])


def by_duckdb(result: sluice.Query) -> list[int]:
    """Read a query with DuckDB, which finds it by its name."""
    return [sequence for (sequence,) in duckdb.execute(SQL).fetchall()]


def by_loop(result: sluice.Query) -> list[int]:
    """Read a query as messages."""
    return [message.sequence for message in result]


QUERY_READERS = (by_pyarrow, by_pandas, by_polars, by_duckdb, by_loop)


def query_way(reader: Callable[[sluice.Query], list[int]]) -> Callable[[Path], Read]:
    """Return a way of reading: it makes its request at once, and reads later."""

    def request(store: Path) -> Read:
        result = sluice.store(store).query()
        return lambda: reader(result)

    return request


def feed_loop(store: Path) -> Read:
    """Read the store as a feed."""
    feed = sluice.feed(store=store)
    return lambda: [message.sequence for message in feed]


def feed_batches(store: Path) -> Read:
    """Read the store as a feed, in batches."""
    feed = sluice.feed(store=store)
    return lambda: [
        int(sequence) for b in feed.batches(300) for sequence in b.records["sequence"][b.records["kind"] == "message"]
    ]


WAYS = {reader.__name__: query_way(reader) for reader in QUERY_READERS} | {"feed": feed_loop, "batches": feed_batches}


def missing(segment: Path) -> None:
    """Delete a segment."""
    segment.unlink()


def zeroed(segment: Path) -> None:
    """Replace all bytes of a segment by zeros."""
    segment.write_bytes(bytes(segment.stat().st_size))


def zeroed_inside(segment: Path) -> None:
    """Replace one sector of a segment by zeros."""
    with segment.open("r+b") as file:
        file.seek(segment.stat().st_size // 2)
        file.write(bytes(4096))


def cut(segment: Path) -> None:
    """Remove the second half of a segment."""
    os.truncate(segment, segment.stat().st_size // 2)


def doubled(segment: Path) -> None:
    """Add a segment of another store that has some of the same messages."""
    shutil.copy(segments(store_of("1501..2500"))[0], segment.parent)


DAMAGES = (missing, zeroed, zeroed_inside, cut, doubled)


@contextlib.contextmanager
def descriptors_left(count: int) -> Iterator[None]:
    """Let this process open only this many more files."""
    limits, held = resource.getrlimit(resource.RLIMIT_NOFILE), []
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(map(int, os.listdir("/proc/self/fd"))) + 32, limits[1]))
    try:
        with contextlib.suppress(OSError):
            while True:
                held.append(os.open("/dev/null", os.O_RDONLY))
        for _ in range(count):
            os.close(held.pop())
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for descriptor in held:
            os.close(descriptor)


class DamageTests(Case):
    """The table, and what a program can learn about the damage."""

    def assert_reported(self, way: str, read: Read) -> None:
        """Expect an exception. A feed can also warn."""
        with caught() as found:
            try:
                sequences = read()
            except (OSError, pa.ArrowInvalid, pl.exceptions.PolarsError, duckdb.Error) as error:
                self.assertRegex(str(error), r"\.tri|segment|deleted")
                return
        self.assertIn(way, ("feed", "batches"), f"no exception, and {len(sequences)} messages")
        self.assertIn(sluice.LossWarning, [each.category for each in found], f"{len(sequences)} messages")

    def test_a_deleted_end_is_reported(self) -> None:
        """Only the manifest shows it."""
        store = self.copy(segmented())
        segments(store)[-1].unlink()
        for way, request in WAYS.items():
            with self.subTest(way=way):
                self.assert_reported(way, request(store))

    def test_a_deleted_end_is_read_after_its_repair(self) -> None:
        """An earlier repair follows the deleted segment, and no gap record announces its messages."""
        store = self.copy(store_of("1..100", "111..200", f"201..{ALL[-1]}"))
        end = segments(store)[-1]
        run("store", "repair", store, whole())
        end.unlink()
        run("store", "repair", store, whole())

        for request in feed_loop, feed_batches:
            with self.subTest(request.__name__), caught() as found:
                self.assertEqual(request(store)(), ALL)
                self.assertNotIn(sluice.LossWarning, [each.category for each in found])

    def test_a_complete_store_is_a_success(self) -> None:
        for way, request in WAYS.items():
            with self.subTest(way):
                self.assertEqual(request(segmented())(), ALL)

    def test_no_damage_is_a_silent_success(self) -> None:
        for damage in DAMAGES:
            # A store does not show that its first or last segment was deleted on purpose.
            for place in (2,) if damage in (missing, doubled) else (0, 2, -1):
                store = self.copy(segmented(), f"{damage.__name__}{place}")
                damage(segments(store)[place])
                for way, request in WAYS.items():
                    with self.subTest(way=way, damage=damage.__name__, segment=place):
                        self.assert_reported(way, lambda: request(store)())  # noqa: B023 - it is called at once

    def test_a_store_that_is_pruned_after_the_request_is_complete_or_reported(self) -> None:
        store = self.copy(segmented())
        reads = {way: request(store) for way, request in WAYS.items()}
        run("store", "prune", store, "--max-bytes", str(segments(store)[-1].stat().st_size * 5 // 2))
        for way, read in reads.items():
            with self.subTest(way), caught() as found:
                if way.startswith("by_"):
                    self.assert_reported(way, read)
                else:
                    # An open file stays readable.
                    with contextlib.suppress(sluice.DamageError):
                        self.assertTrue(read() == ALL or found)
        left = len(segments(store)) * IN_SEGMENT
        for way, request in WAYS.items():
            with self.subTest(way, request="after the prune"):
                self.assertEqual(request(store)(), ALL[-left:])

    def test_too_few_descriptors_give_all_or_an_os_error(self) -> None:
        for way in ("by_pyarrow", "by_loop", "feed"):
            request = WAYS[way]
            # Each library loads its modules now.
            request(segmented())()
            outcomes = set()
            for count in (0, 1, 2, 8):
                with self.subTest(way=way, descriptors=count), descriptors_left(count):
                    try:
                        self.assertEqual(request(segmented())(), ALL)
                        outcomes.add("complete")
                    except OSError as error:
                        self.assertNotIsInstance(error, sluice.DamageError)
                        self.assertIn("Too many open files", str(error))
                        outcomes.add("error")
            self.assertEqual(outcomes, {"complete", "error"}, way)

    def test_duckdb_1_raises_too(self) -> None:
        store = self.copy(segmented())
        missing(segments(store)[2])
        code = (
            "import sys, duckdb, sluice\n"
            "result = sluice.store(sys.argv[1]).query()\n"
            "try: print(duckdb.sql('select count(*) from result').fetchall())\n"
            "except duckdb.Error as error: print(duckdb.__version__, error)\n"
        )
        self.assertRegex(python(code, store, environment=duckdb_1()), r"^1\..*partial=True")

    def test_partial_gives_the_rest_and_names_what_is_missing(self) -> None:
        store = self.copy(segmented())
        missing(segments(store)[2])
        key = sluice.store(store).streams[0].key
        for reader in QUERY_READERS:
            with self.subTest(reader.__name__):
                result = sluice.store(store).query(partial=True)
                self.assertEqual(reader(result), ALL[:2000] + ALL[3000:])
                self.assertEqual([damage.lost for damage in result.damage], [((key, 2001, 3000),)])
                self.assertEqual(pickle.loads(pickle.dumps(result)).damage, result.damage)
        gaps = [m for m in sluice.store(store).query(partial=True, events=True) if m.kind == "gap"]
        self.assertEqual([(m.stream, m.sequence, m.last, m.not_held) for m in gaps], [(key, 2001, 3000, True)])

    def test_damage_outside_the_range_and_accepted_gaps_are_no_error(self) -> None:
        store = self.copy(segmented())
        missing(segments(store)[2])
        later = sluice.store(store).query(sequence="3001..")
        segments(store)[0].unlink()
        self.assertEqual((by_pyarrow(later), later.damage), (ALL[3000:], []))
        self.assertEqual(len(by_pyarrow(lossy_query())), 285)

    def test_a_loop_gives_all_before_the_damage_and_never_ends_normally(self) -> None:
        store = self.copy(segmented())
        missing(segments(store)[2])
        messages, sequences = iter(sluice.store(store).query()), list[int]()
        for _ in range(2):
            with self.assertRaises(sluice.DamageError):
                sequences.extend(message.sequence for message in messages)
        self.assertEqual(sequences, ALL[:2000])
