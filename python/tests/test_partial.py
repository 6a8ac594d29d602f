"""An answer is whole, or its reading fails: each reader of a store, with each way of lacking messages."""

# The readers pass their arguments on.
# ruff: noqa: ANN401

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
from support import ALL, IN_SEGMENT, Case, caught, lossy, run, segmented, segments, store_of, whole

import sluice

Reader = Callable[..., list[int]]
TABLE = "price_level"


def by_query(store: Path, **arguments: Any) -> list[int]:
    """Return the sequences of a query's messages."""
    rows = pa.table(sluice.store(store).query(**arguments)).to_pylist()
    return [row["sequence"] for row in rows if row["kind"] == "message"]


def by_loop(store: Path, **arguments: Any) -> list[int]:
    """Return the sequences of a loop over a query."""
    return [message.sequence for message in sluice.store(store).query(**arguments)]


def by_table(store: Path, **arguments: Any) -> list[int]:
    """Return the sequences of a table's rows."""
    return list(sluice.store(store).table(TABLE, **arguments)["_sequence"].to_pylist())


def by_scan(store: Path, **arguments: Any) -> list[int]:
    """Return the sequences of a scan's rows."""
    return list(pa.table(sluice.store(store).scan(TABLE, **arguments))["_sequence"].to_pylist())


READERS: dict[Reader, type[Exception]] = {
    by_query: pa.ArrowInvalid,
    by_loop: sluice.DamageError,
    by_table: sluice.DamageError,
    by_scan: pa.ArrowInvalid,
}


def session() -> dict[str, int]:
    """Return the selection from the first to the last message that was sent."""
    times = [message.capture_ns for message in sluice.store(whole()).query()]
    return {"start": times[0], "end": times[-1]}


class PartialTests(Case):
    """The verdict for the selection decides."""

    def pruned(self) -> tuple[Path, list[int]]:
        """Return a store whose first segments retention has deleted, and the sequences that it has."""
        store = self.copy(segmented())
        run("store", "prune", store, "--max-bytes", str(segments(store)[-1].stat().st_size * 5 // 2))
        kept = ALL[-len(segments(store)) * IN_SEGMENT :]
        self.assertLess(len(kept), len(ALL))
        return store, kept

    def assert_gives(self, reader: Reader, store: Path, held: list[int], **arguments: object) -> None:
        """Expect what the whole store gives for the sequences in `held`."""
        self.assertEqual(reader(store, **arguments), sorted(set(reader(whole())) & set(held)))

    def assert_partial(self, store: Path, held: list[int], cause: str, **selection: object) -> None:
        """Expect an error with the cause and the argument, and what there is with either name of that argument."""
        for reader, error in READERS.items():
            with self.subTest(reader.__name__), caught(), self.assertRaisesRegex(error, f"{cause}.*partial=True"):
                reader(store, **selection)
            for name in ("partial", "skip_damage"):
                with self.subTest(reader.__name__, argument=name), caught() as found:
                    self.assert_gives(reader, store, held, **selection, **{name: True})
                    losses = [str(each.message) for each in found if each.category is sluice.LossWarning]
                    self.assertIn(cause, "\n".join(losses))

    def test_a_gap_fails(self) -> None:
        self.assert_partial(lossy(), ALL[:100] + ALL[110:200] + ALL[205:300], "lost on every side")

    def test_a_pruned_morning_fails(self) -> None:
        store, kept = self.pruned()
        self.assert_partial(store, kept, "pruned", **session())

    def test_a_missing_end_fails(self) -> None:
        self.assert_partial(store_of("1..300"), ALL[:300], "not running", **session())

    def test_without_a_selection_the_edges_are_those_of_the_data(self) -> None:
        for store, held in (self.pruned(), (store_of("1..300"), ALL[:300])):
            for reader in READERS:
                with self.subTest(reader.__name__, store=store.name), caught() as found:
                    self.assert_gives(reader, store, held)
                    self.assertNotIn(sluice.LossWarning, [each.category for each in found])

    def test_a_feed_that_starts_in_pruned_time_warns_and_continues(self) -> None:
        store, kept = self.pruned()
        with caught() as found, sluice.feed(store=store, time=session()["start"]) as feed:
            self.assertEqual([message.sequence for message in feed], kept)
        self.assertEqual({each.category for each in found}, {sluice.LossWarning})
        self.assertIn("pruned", str(found[0].message))
        self.assertIn(f"messages 1 to {kept[0] - 1} of", str(found[-1].message))
