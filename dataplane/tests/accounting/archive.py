"""The upload of one store. It keeps its messages and its verdicts, whatever happens to the host."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

from answer import Breach, Check
from capture import UPLOAD
from exchange import Exchange
from host import Host
from judgement import COMPLETE, Judgement, time_flag
from readers import Readers
from rule import Account
from sandbox import wait


def _differences(what: str, one: Judgement, other: Judgement) -> Iterator[Breach]:
    if one.code != other.code or one.losses() != other.losses():
        yield what, f"{one}: {one.losses() - other.losses()}; {other}: {other.losses() - one.losses()}"


class Archive:
    """The files that the `nth` disk of a host has uploaded, from 1."""

    def __init__(self, host: Host, exchange: Exchange, nth: int) -> None:
        self._host = host
        self._exchange = exchange
        self._name = UPLOAD if nth == 1 else f"{UPLOAD}/store-{nth}"
        self._folder = host.folder / self._name
        # The program reads such a URL as it reads a bucket.
        self._url = self._folder.as_uri()
        self._verdicts: list[Judgement] = []
        self._final_files: dict[Path, bytes] = {}

    def segments(self) -> list[Path]:
        """Give the segments of all parts."""
        return [*self._folder.glob("*.tri"), *self._folder.glob("part-*/*.tri")]

    def note_verdict(self) -> None:
        """Ask for the time before the last burst. The end of the day must give the same answer."""
        rests_ns = self._exchange.rests_ns
        # A removed channel gets a gap for this time when it returns.
        if not self._exchange.unwatched:
            self._verdicts.append(Judgement(self._host, [self._url], range(rests_ns[0], rests_ns[-2] + 1)))

    def forget_verdicts(self) -> None:
        """Let a repair change them."""
        self._verdicts.clear()

    def close(self) -> None:
        """Note the files. No later store may change one."""
        self._final_files = {path: path.read_bytes() for path in self._folder.rglob("*") if path.is_file()}

    def checks(self, random: Random, *, restores: bool) -> Iterator[tuple[str, Check]]:
        """Give each check with its name."""
        self._exchange.restore_segments()
        readers = Readers(self._host, self._name, self._exchange, random)
        yield "query", lambda: Account(self._exchange, readers.query).breaches()
        yield "coverage", lambda: Account(self._exchange, readers.coverage()).breaches()
        yield "URL", partial(self._in_place, readers)
        yield "URL", self._unchanged
        if restores:
            yield "restore", partial(self._restore, readers.some_times(), random)

    def _in_place(self, readers: Readers) -> Iterator[Breach]:
        account = Account(self._exchange, readers.query)
        for times in dict.fromkeys((account.longest_good(), readers.some_times())):
            judgement = Judgement(self._host, [self._url], times)
            yield from judgement.breaches(account.lost(times), is_good=account.is_good(times))
        yield from _differences("URL and folder differ", judgement, Judgement(self._host, [self._name], times))

    def _unchanged(self) -> Iterator[Breach]:
        for earlier in self._verdicts:
            yield from _differences("a verdict has changed", earlier, Judgement(self._host, [self._url], earlier.times))
        for path, data in self._final_files.items():
            if not path.exists() or path.read_bytes() != data:
                yield "another store has changed a file", str(path)

    def _restore(self, times: range, random: Random) -> Iterator[Breach]:
        copy = f"disk/restored-{self._folder.name}"
        command = "store", "restore", self._url, "--out", copy, *time_flag(times)
        if random.random() < 0.5:
            process = self._host.start(*command)
            files = partial((self._host.folder / copy).rglob, "*.tri*")
            wait("the restore writes", lambda: any(files()) or process.poll() is not None, 0.0002)
            process.kill()
            process.wait()
        due = [message.packet.time_ns for message in self._exchange.messages if not message.excuse]
        # Exit code 6: the archive has no segment of this time.
        if self._host.run(*command, codes=(0,) if any(ns in times for ns in due) else (0, 6)).returncode:
            return
        readers = Readers(self._host, copy, self._exchange, random)
        copied = {row.body for row in readers.query.rows}
        for answer in readers.query_of(times), readers.export(times):
            yield from Account(self._exchange, replace(answer, copied=copied)).breaches()
        of_archive = Judgement(self._host, [self._url], times)
        yield from _differences("archive and copy differ", of_archive, Judgement(self._host, [copy], times))
        rests_ns = self._exchange.rests_ns
        if rests_ns[0] < times.start:
            outside = Judgement(self._host, [copy], range(rests_ns[0], rests_ns[1]))
            if outside.code == COMPLETE:
                yield "the copy proves a time that was not restored", str(outside)
