"""The habits of a strategy: a backtest on a repaired store, a deadline, and the question whether it is live."""

from __future__ import annotations

from support import Case, caught, lossy, run, store_of, wait_until

import sluice

ALL = list(range(1, 301))


class Strategy(Case):
    """One reader for the backtest and for production."""

    def test_only_the_order_of_arrival_warns_of_a_repair(self) -> None:
        """A history reader has the repaired messages in their place."""
        store = self.copy(lossy())
        run("store", "repair", store, store_of("1..300"), code=1)  # The session lacks its end.
        self.assertEqual([message.sequence for message in sluice.feed(store=store, start="oldest")], ALL)

        with caught() as found:
            arrived = [message.sequence for message in sluice.store(store).query()]
        self.assertEqual(sorted(arrived), ALL)
        self.assertEqual([warning.category for warning in found], [sluice.AmbiguousWarning])
        self.assertIn("message 101 has come after later ones", str(found[0].message))

    def test_a_live_reader_warns_of_a_repair_behind_it(self) -> None:
        """The reader stays in its ring, so it does not get the repaired beginning."""
        store = self.copy(store_of("101..300"))
        self.play(store_of("101..300"), "--rate", "5")

        with sluice.feed(self.ring, store=store, start="oldest") as feed, caught() as found:
            wait_until(lambda: feed.read(timeout=0.05) is None and feed.is_live)
            run("store", "repair", store, store_of("1..300"), code=1)  # The session lacks its end.
            wait_until(lambda: feed.read(timeout=0.05) is None and found)
        self.assertEqual([warning.category for warning in found], [sluice.LossWarning])
        self.assertIn("such as 1 to 100 of", str(found[0].message))

    def test_a_reader_without_its_ring_says_so_and_is_not_live(self) -> None:
        """A deadline that has passed does not wait."""
        with self.assertWarnsRegex(sluice.AmbiguousWarning, self.ring.name):
            feed = sluice.feed(self.ring, store=store_of("1..300"), start="oldest")
        with feed:
            self.assertFalse(feed.is_live)
            self.assertGreaterEqual(feed.lag, len(ALL))

        self.play(store_of("1..300"), "--rate", "10")
        with sluice.feed(self.ring, start="oldest") as feed:
            self.assertTrue(feed.is_live)
            wait_until(lambda: feed.read(timeout=-0.5) is None)
