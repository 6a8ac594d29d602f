"""Records a week, and asks the questions of a user about its files and its store."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import groupby
from random import Random

import figures
from answer import Breach, Check
from capture import Settings
from exchange import SIDES
from host import Host
from hours import Hours
from judgement import COMPLETE, INCOMPLETE, STATES, Judgement
from ranges import Ranges
from recording import capture_live_day, import_files, run_over_file, write_files
from truth import Truth
from venues import END, SECOND, START
from week import FILE_NS, HOUR, MINUTE, NEAR_NS, TICKS, Week, clock, weekday

STORE = "disk/week"


def _live_hours(week: Week, now_ns: int) -> Hours:
    """Choose the hours around the live day. They also hold for the imported days, so these get their own sessions."""
    sessions = [range(date.start + TICKS[0], date.start + TICKS[-1]) for date in week.dates[:-1]]
    # A session across midnight is a night session, and would belong to a later trading day.
    today = week.dates[-1]
    sessions.append(range(max(now_ns - HOUR, today.start), min(now_ns + HOUR, today.stop - MINUTE)))
    week.stored_hours = sessions
    return Hours("UTC", tuple(f"{weekday(own.start)} {clock(own.start)}-{clock(own.stop)}" for own in sessions))


class Questions:
    """The checks of one week."""

    def __init__(self, host: Host, week: Week, random: Random) -> None:
        self._host = host
        self._week = week
        self._random = random
        self._files = write_files(host, week)
        self._flags = "--protocol", week.venue.name
        self._edge_ns = week.venue.beat_seconds * SECOND
        self._truth = Truth(week, len(week.dates) - (week.live_day is not None))
        self._of_store: dict[range | None, Judgement] = {}
        self._imports = 0

    def checks(self) -> Iterator[tuple[str, Check]]:
        """Give each check with its name. Each must run before the next one is taken."""
        week = self._week
        if self._files:
            self._import()
        if self._files and week.live_day is None:
            for times in self._filed_times():
                yield "store", partial(self._store, times)
                yield "files", partial(self._same_as_store, times)
            yield self._random.choice((("one file", self._one_file), ("run over a file", self._run)))
            yield "files --csv", self._csv
        if week.live_day is not None:
            self._truth = Truth(week, len(week.dates))
            yield "report", self._live_day
            for times in self._live_times():
                yield "live store", partial(self._store, times)
        if any(packet.numbers for packet in self._truth.arrived):
            yield from Ranges(self._host, STORE, self._truth).checks(self._random)
        # A hidden restart leaves two days in one run, and no repair can separate them.
        if week.has_late_file and week.is_plain():
            yield "repair", self._repair

    def _repair(self) -> Iterator[Breach]:
        """Bring each packet. The store must then have each message once, and each day must be complete."""
        week = self._week
        for packet in week.packets:
            packet.sides = SIDES
        (self._host.folder / "disk/late.pcap").write_bytes(week.pcap(sorted(week.packets, key=lambda sent: sent.ns)))
        import_files(self._host, week, ["disk/late.pcap"], STORE)
        self._truth = Truth(week, len(week.dates))
        yield from Ranges(self._host, STORE, self._truth).rows()
        for times in None, *week.hours:
            yield from self._judge(Judgement(self._host, [STORE], times))

    def _import(self) -> None:
        """Import all files at once, or each day, or each file."""
        name_length = self._random.choice((0, 0, len("disk/2024-03-12"), None))
        for _, files in groupby(self._files, lambda name: name[:name_length]):
            import_files(self._host, self._week, list(files), STORE)
            self._imports += 1

    def _filed_times(self) -> Iterator[range | None]:
        week = self._week
        random = self._random
        yield None
        yield from week.hours
        yield random.choice((*week.dates, range(week.hours[0].start, week.hours[-1].stop)))
        yield range(*sorted(packet.ns + random.choice((-1, 1)) for packet in random.sample(week.packets, 2)))
        # A time within a loss, and one that only just reaches it.
        if lost := sorted(self._truth.lost(week.dates[0])):
            ns = random.choice(lost)
            yield range(ns - MINUTE, ns + MINUTE)
            yield random.choice((range(lost[0] - 10 * MINUTE, lost[0] + 1), range(lost[-1], lost[-1] + 10 * MINUTE)))

    def _live_times(self) -> Iterator[range | None]:
        week = self._week
        yield None
        yield from week.hours
        yield range(week.hours[0].start, week.rests_ns[-1])
        for _ in range(2):
            yield range(*sorted(self._random.sample(week.rests_ns, 2)))

    def _judge(self, judgement: Judgement) -> Iterator[Breach]:
        truth = self._truth
        times = judgement.times
        is_plain = self._week.is_plain()
        is_good = truth.is_good(times) and (is_plain or times in self._week.hours)
        yield from judgement.breaches(truth.lost(times), is_good=is_good, edge_ns=self._edge_ns)
        gaps = [gap for gap in truth.gaps() if gap.meets(times)] if is_plain else []
        if gaps and judgement.code != INCOMPLETE and not judgement.proved:
            yield "a gap does not give 1", f"{judgement}: {gaps[0]}"
        if is_plain and not judgement.proved:
            yield from figures.of_coverage(truth, judgement)
        if judgement.proved:
            yield from judgement.text_breaches()

    def _store(self, times: range | None) -> Iterator[Breach]:
        self._of_store[times] = Judgement(self._host, [STORE], times)
        yield from self._judge(self._of_store[times])
        if times is None:
            yield from self._of_store[times].text_breaches()

    def _same_as_store(self, times: range | None) -> Iterator[Breach]:
        judgement = Judgement(self._host, [*self._files, *self._flags], times)
        yield from self._judge(judgement)
        of_store = self._of_store.get(times, judgement)
        # Each import has its own edges. Files that are read together have only two.
        has_own_edge = self._imports > 1 and of_store.code == COMPLETE and of_store.proved
        if of_store.code != judgement.code and not has_own_edge:
            yield "files and their store differ", f"{judgement}; the store: {of_store.code}, {of_store.headline!r}"
        if times is None and self._week.is_plain():
            lost = sum(len(gap.numbers) for gap in self._truth.gaps())
            said = sum(session["lost"] for session in judgement.json["verdict"]["sessions"])
            # A heartbeat can show that the message before the first data is lost.
            starts = sum(packet.fields.kind is START and not packet.sides for packet in self._week.packets)
            if not lost <= said <= lost + starts:
                yield figures.WRONG_COUNT, f"{said}, not {lost}"
            yield from judgement.text_breaches(said)

    def _one_file(self) -> Iterator[Breach]:
        """Ask a file from the middle of a day for its own time, and for more."""
        hours = self._random.choice(self._week.hours)
        index = hours.start // FILE_NS + 1
        own = range(index * FILE_NS, (index + 1) * FILE_NS)
        packets = [packet for packet in self._week.packets if packet.ns in own]
        if not all(packet.sides for packet in packets):
            return
        (self._host.folder / "disk/one.pcap").write_bytes(self._week.pcap(packets))
        import_files(self._host, self._week, ["disk/one.pcap"], "disk/one")
        others = {packet.ns: str(packet) for packet in self._week.packets if packet.numbers and packet.ns not in own}
        more_ns = self._random.choice((0, 0, 2 * NEAR_NS, self._edge_ns))
        times = self._random.choice((range(own.start - more_ns, own.stop), range(own.start, own.stop + more_ns)))
        for subject in ["disk/one"], ["disk/one.pcap", *self._flags]:
            judgement = Judgement(self._host, subject, times)
            yield from judgement.breaches(others, is_good=times == own, edge_ns=self._edge_ns)
            if judgement.code == COMPLETE and not judgement.proved:
                yield "the edge of a file is not printed", f"{subject[0]} {judgement}"
            yield from judgement.text_breaches()

    def _run(self) -> Iterator[Breach]:
        """Ask the store of `sluice run` over a file."""
        run_over_file(self._host, self._week, "disk/run")
        for hours in self._week.hours:
            yield from self._judge(Judgement(self._host, ["disk/run"], hours))

    def _csv(self) -> Iterator[Breach]:
        if self._week.is_plain():
            done = self._host.run(*self._files, *self._flags, "--csv", codes=tuple(STATES))
            yield from figures.of_csv(self._truth, done.stdout.decode())
            if any(self._truth.gaps()) and done.returncode != INCOMPLETE:
                yield "a gap does not give 1", f"--csv gives {done.returncode}"

    def _live_day(self) -> Iterator[Breach]:
        venue = self._week.venue
        now_ns = self._week.dates[-1].start + self._random.randrange(24) * HOUR + 30 * MINUTE
        self._host.clock.set(now_ns)

        settings = Settings(venue.name, cores=1, rotates=False, uploads=False, store=STORE)
        # The report must not end during the test. Near midnight, it then judges an imported day too.
        is_near_midnight = any(now_ns + shift not in self._week.dates[-1] for shift in (-HOUR, HOUR))
        settings = replace(settings, day_begins=clock(now_ns - 2 * HOUR) if is_near_midnight else "00:00")
        # Without hours, the marks prove nothing across midnight.
        if self._random.random() < 0.7 or now_ns + HOUR not in self._week.dates[-1]:
            settings = replace(settings, hours=_live_hours(self._week, now_ns))
        report = capture_live_day(self._host, self._week, settings)
        # The hours are longer than the live day. Only a session id and an end mark can prove the rest.
        has_marks = venue.names_sessions and END in venue.controls
        has_all = all(packet.sides for packet in self._week.packets if packet.day == self._week.live_day)
        is_good = has_all and has_marks and bool(settings.hours) and not is_near_midnight
        yield from figures.of_report(self._truth, report, is_good=is_good)
