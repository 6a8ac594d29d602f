"""A feed that several cores write: a directory of rings, and a store with parts."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import shutil
from collections.abc import Iterable
from pathlib import Path

from support import PATIENCE, Case, caught, run, segmented, segments, shared, wait_until

import sluice

MESSAGES = 300


@functools.cache
def channel(number: int) -> Path:
    """Return a store with one stream of its own."""
    capture, store = shared() / f"channel-{number}.pcap", shared() / f"channel-{number}"
    words = ("--protocol", "moldudp64", "--messages", str(MESSAGES), "--session", str(number + 1))
    run("feed", "generate", *words, "--out", capture)
    run("feed", "arbitrate", capture, capture, "--out", store)
    return store


def by_stream(messages: Iterable[sluice.Message]) -> list[list[int]]:
    """Return the sequences of each stream."""
    streams: dict[str | None, list[int]] = {}
    for message in messages:
        streams.setdefault(message.stream, []).append(message.sequence)
    return list(streams.values())


def is_ready(ring: Path) -> bool:
    """Tell whether a ring is complete: its first word is written last."""
    with contextlib.suppress(FileNotFoundError), ring.open("rb") as file:
        return any(file.read(8))
    return False


BOTH = [list(range(1, MESSAGES + 1))] * 2


class Parts(Case):
    """The calls are those for one core."""

    def play_parts(self, *channels: int) -> Path:
        """Play a channel into each part. The players begin when a reader is there."""
        rings = self.folder / "rings"
        rings.mkdir()
        files = [rings / f"part-{part}-of-{len(channels)}" for part in range(len(channels))]
        for number, file in zip(channels, files, strict=True):
            self.start("ring", "play", channel(number), file, "--arena", "1MiB", "--flat-out")

        wait_until(lambda: all(map(is_ready, files)))
        return rings

    def capture_into(self, ring: Path) -> None:
        """Capture a channel from a file. The ring's server keeps the process running after the file's end."""
        capture, config = self.folder / "channel.pcap", self.folder / "run.toml"
        run("feed", "generate", "--protocol", "moldudp64", "--messages", str(MESSAGES), "--out", capture)
        config.write_text(
            '[control]\nlisten = "127.0.0.1:0"\ndrain = "1h"\nstall = "1h"\n[[core]]\nname = "all"\n'
            f'[[feed]]\nname = "feed"\nprotocol = "moldudp64"\ncore = "all"\npublish = "{ring}"\n'
            'publish_arena = "1MiB"\n'
            f'[[feed.side]]\nname = "A"\nsource = "file"\nfile = "{capture}"\ncore = "all"\n'
            f'[[ring.serve]]\nname = "serve"\ncore = "all"\nring = "{ring}"\nbind = "127.0.0.1:0"\n'
        )
        self.start("run", config)
        wait_until(lambda: is_ready(ring))

    def store(self) -> Path:
        """Return a store with two parts."""
        for part in range(2):
            self.copy(channel(part), f"store/part-{part}")
        (self.folder / "store/parts").write_text("2\n")
        return self.folder / "store"

    def test_batches_have_one_number_for_each_stream(self) -> None:
        """Both rings give their stream the index 0."""
        with sluice.feed(self.play_parts(0, 1)) as feed:
            indexes = {int(index) for batch in feed.batches() for index in batch.records["stream_index"]}
            self.assertEqual((indexes, len(set(feed.streams.values()))), ({0, 1}, 2))

    def test_an_event_loop_reads_all_parts(self) -> None:
        """The loop ends when both parts have ended."""

        async def read() -> list[sluice.Message]:
            with sluice.feed(self.play_parts(0, 1)) as feed:
                return [message async for message in feed]

        self.assertEqual(by_stream(asyncio.run(asyncio.wait_for(read(), PATIENCE))), BOTH)

    def test_a_stream_in_two_parts_is_a_warning(self) -> None:
        """The messages come twice, but not silently."""
        with caught() as found, sluice.feed(self.play_parts(0, 0)) as feed:
            self.assertEqual(len(list(feed)), 2 * MESSAGES)
        self.assertIn("can come twice", str(found[0].message))

    def test_a_host_that_lacks_a_part_is_a_warning(self) -> None:
        """A mirror host still has the name of a feed with one part. Only a capture states its number of parts."""
        ring, copies = self.folder / "part-0-of-2", self.folder / "copies"
        self.capture_into(ring)
        copies.mkdir()
        os.link(ring, copies / "part-0-of-1")

        with caught() as found, sluice.feed(copies) as feed:
            self.assertEqual(by_stream(next(feed) for _ in range(MESSAGES)), BOTH[:1])
        self.assertEqual(["a part is missing" in str(warning.message) for warning in found], [True])

    def test_a_time_that_only_some_parts_have_is_reported(self) -> None:
        """A start in that time is an error. Without a start it is a warning."""
        busy, store = self.copy(segmented(), "store/part-0"), self.copy(channel(0), "store/part-1").parent
        segments(busy)[0].unlink()
        opened = sluice.store(store)
        with caught() as found:
            list(opened.query())
        self.assertIn("some parts", str(found[0].message))
        assert opened.times is not None
        with caught(), self.assertRaisesRegex(sluice.DamageError, "pruned: .*partial=True"):
            list(opened.query(start=opened.times[0]))

    def test_a_cursor_continues_in_each_part(self) -> None:
        """The second reader begins after the saved message. A missing last part is damage."""
        store = self.store()
        with sluice.feed(store=store, cursor=self.cursor, autosave=False) as feed:
            first = [next(feed) for _ in range(400)][:350]
            feed.save(first[-1])
        with sluice.feed(store=store, cursor=self.cursor) as feed:
            self.assertEqual(by_stream([*first, *feed]), BOTH)
        shutil.rmtree(store / "part-1")
        with sluice.feed(store=store) as feed, self.assertRaisesRegex(sluice.DamageError, "part-1"):
            next(feed)
