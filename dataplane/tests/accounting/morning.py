"""What the operator sees of the last trading day: after a clean one, after a lost evening, and after its repair."""

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from answer import Breach
from capture import PORT, STORE
from feeds import FEEDS, Scenario
from host import Host
from incidents import CLOSE, JOB, Cause, Incident
from job import Store
from sandbox import get, wait
from schedules import FRIDAY, MONDAY, TUESDAY, WEDNESDAY
from trial import FAILURES, Faults
from two_hosts import Site
from venues import SECOND
from week import HOUR, MINUTE

# Both lines are dead after the close, so only the missing end mark shows the loss.
EVENING = Incident("lines-evening", Cause.LINES, ((TUESDAY, "16:30"), (TUESDAY, "23:00")))
MORNING_FEEDS = ("moldudp64",)
# A wait for a verdict moves the clock by this time at most. Later, another verdict could be right.
LOOK_NS_MAX = 25 * MINUTE
PAUSE_SECONDS = 0.1
GAUGE = re.compile(r"^sluice_store_last_day_age_seconds{(.*)} (\S+)$", re.MULTILINE)


class ReportingSite(Site):
    """A host that saves its daily reports."""

    DAY_BEGINS = "00:00"


class Mornings:
    """A host that loses Tuesday's evening, and one that has it."""

    def __init__(self, feed: str, cleanup: ExitStack, keep: Path | None) -> None:
        scenario = Scenario(FEEDS[feed], (MONDAY, TUESDAY), [EVENING])
        self._feed = scenario.feed

        def store(name: str) -> Store:
            host = Host(f"morning-{name}", cleanup, keep)
            return Store(host, STORE, scenario, [0], [])

        healthy = Site("healthy", "", store("healthy"), scenario.sent)
        healthy.play_until(self._feed.at(WEDNESDAY, JOB))
        healthy.stop()
        self._source = healthy.store.host.folder / STORE

        self._site = ReportingSite("victim", "", store("victim"), list(filter(scenario.reaches_victim, scenario.sent)))
        self._host = self._site.store.host
        self._now_ns = 0

    def play(self) -> Iterator[Breach]:
        """Look at each place that shows the verdict, at each of its stages."""
        yield from self._look((MONDAY, "09:00"), FRIDAY, "before_store")
        yield from self._look((MONDAY, "17:00"), MONDAY, "not_over")
        yield from self._look((TUESDAY, "05:00"), MONDAY, "complete")
        yield from self._reports(MONDAY, is_complete=True)

        yield from self._look((TUESDAY, "22:00"), TUESDAY, "not_over")
        yield from self._look((WEDNESDAY, JOB), TUESDAY, "incomplete")
        yield from self._reports(TUESDAY, is_complete=False)

        # A restart clears the counters, but not the verdict.
        hours = self._site.store.scenario.hours()
        self._site.restart_with(hours=hours._replace(closed=(str(self._feed.date(WEDNESDAY)),)))
        yield from self._look((WEDNESDAY, "02:00"), TUESDAY, "incomplete")
        self._host.run("stat", "sluice.toml", "--check")

        self._site.store.repair(str(self._source), TUESDAY)
        yield from self._look((WEDNESDAY, "02:04"), TUESDAY, "complete")
        yield from self._reports(TUESDAY, is_complete=True)

        # Wednesday is a holiday now.
        yield from self._look((WEDNESDAY, "17:00"), TUESDAY, "complete")

        # Only the repaired evening stays. That is a loss, unless the store has a limit of retention.
        for segment in sorted((self._host.folder / STORE).glob("*.tri"))[:-1]:
            segment.unlink()
        self._site.restart_with(retains_all=False, retain_seconds=23 * HOUR // SECOND)
        yield from self._look((WEDNESDAY, "17:30"), TUESDAY, "pruned")
        self._site.restart_with(retains_all=True)
        yield from self._look((WEDNESDAY, "17:40"), TUESDAY, "incomplete")

    def _look(self, moment: tuple[int, str], day: int, verdict: str) -> Iterator[Breach]:
        date = str(self._feed.date(day))
        self._now_ns = max(self._now_ns, self._feed.at(*moment))
        end_ns = self._now_ns + LOOK_NS_MAX

        def has_verdict() -> bool:
            # The store is judged once in a minute of its clock.
            self._now_ns = min(self._now_ns + MINUTE, end_ns)
            self._site.play_until(self._now_ns)
            days = json.loads(get(PORT, "/status")[1]).get("last_days", ())
            return [(last["day"], last["verdict"]) for last in days] == [(date, verdict)]

        wait(f"the status calls {date} {verdict}", has_verdict, PAUSE_SECONDS)

        ((labels, age),) = GAUGE.findall(get(PORT, "/metrics")[1].decode())
        is_age_right = abs(float(age) * SECOND - (self._now_ns - self._feed.at(day, CLOSE))) < 3 * MINUTE
        if f'verdict="{verdict}"' not in labels or not is_age_right:
            yield "the gauge differs from the status", f"{moment}: {labels} {age}"

        said = self._host.run("stat", "sluice.toml").stdout.decode()
        is_bad = verdict == "incomplete"
        if (f"{date} is incomplete" in said.splitlines()[0]) != is_bad or (f"SOURCE --day {date}" in said) != is_bad:
            yield "stat differs from the status", f"{moment}: {said}"

    def _reports(self, day: int, *, is_complete: bool) -> Iterator[Breach]:
        date = self._feed.date(day)
        printed = json.loads(self._host.run("report", "sluice.toml", "--day", date, "--json").stdout)["coverage"]
        if printed[0]["complete"] != is_complete:
            yield "the daily report has the wrong verdict", str(printed)

        file = self._host.folder / f"reports/quality-{date}.json"
        wait("the saved report has this verdict", lambda: json.loads(file.read_text())["coverage"] == printed)


def play_mornings(keep: Path | None, feed: str) -> Faults:
    """Play three days in new namespaces, and give what breaks a rule."""
    faults: Faults = {}
    with ExitStack() as cleanup:
        try:
            for what, example in Mornings(feed, cleanup, keep).play():
                faults.setdefault(what, {"victim": example})
        except FAILURES as error:
            faults["the program fails"] = {"victim": str(error)}
    return faults
