"""The accounting test: sends a feed to the real program, lets events happen, and asks for the messages and the verdict.

It needs root and `cc`. SLUICE_PROGRAM names the program.
SLUICE_RELEASED_PROGRAM can name an earlier release, for rollbacks and as the other host of a repair.
"""

import argparse
import sys
from collections import defaultdict
from collections.abc import Iterable, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from fnmatch import fnmatch
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TypeVar

import seeded
import table
from backtests import play_backtests
from day_questions import Score
from deliveries import play_deliveries
from descriptions import DESCRIPTION_CASES, play_description
from disks import DISK_CASES, play_disk
from disorder import play_disorder
from feeds import VARIANTS
from lines import LINE_CASES, play_lines
from morning import MORNING_FEEDS, play_mornings
from nightly import play_nightly
from planted import PLANTS
from repaired import all_stories, default_stories, play_story
from trial import NAMES, THEMES, Event, Faults, choose, describe, play, shrink
from twins import DEFAULT_TWINS, all_twins, play_twin
from two_hosts import default_pairs, pairs, play_pair
from venue_plays import DEFAULT_PLAYS, PLAYS, Play, Result, play_venue

# Seeds with events that have shown a fault. They run after one seed for each event.
REGRESSIONS = (
    (1, "pause:1"),
    (5, "sender_clock:1 new_numbering:3"),
    (5, "skipped_file:873 outage_at_open:140"),
    (12, "skipped_file:575 outage_of_side:787 outage_of_side:894"),
    (19, "outage_at_close:548 outage_at_close:580 late_file:425"),
    (47, "stop_on_full_disk:903 stop:0"),
    (138, "outage_all_day:6"),
    (154, "good_days:29 outage_at_open:565"),
    (163, "outage_at_open:537 outage_overnight:943 late_file:353"),
    (165, "zeroed_segment:273"),
    (220, "deleted_last_segment:758"),
    (286, "deleted_segment:298 next_day:545"),
)


Case = TypeVar("Case")


def _event(text: str) -> Event:
    name, _, seed = text.partition(":")
    if name not in NAMES:
        raise argparse.ArgumentTypeError(f"{name} is not one of {', '.join(NAMES)}")
    return Event(name, int(seed or 0))


def _matching(cases: Sequence[Case], pattern: str) -> list[Case]:
    matches = [case for case in cases if fnmatch(str(case), pattern)]
    if not matches:
        raise argparse.ArgumentTypeError(f"{pattern} matches none of {', '.join(map(str, cases))}")
    return matches


def _play(keep: Path | None, seed: int, events: list[Event]) -> Faults:
    return play(seed, events, keep)


def _print(title: str, seed: int, events: list[Event], faults: Faults) -> None:
    print(f"{title} ({describe(seed, events)}): --seed {seed} --events", *events)
    _print_faults(faults)


def _print_faults(faults: Faults) -> None:
    for what, examples in faults.items():
        print(f"  {what} ({', '.join(examples)}): {next(iter(examples.values()))}", flush=True)


def _table(results: Iterable[table.Line], *, prints_all: bool) -> bool:
    lines = list(results)
    failed = [line for line in lines if not line.passes()]
    if prints_all or failed:
        print(table.TITLE, *(lines if prints_all else failed), sep="\n")
    print(f"accounting: {len(lines) - len(failed)} of {len(lines)} protocols pass")
    return not failed


def _venues(plays: Sequence[Play], results: Iterable[Result], *, prints_all: bool) -> bool:
    totals: dict[str, Score] = defaultdict(Score)
    failed = 0
    for played, result in zip(plays, results, strict=True):
        for suffix, score in ("", result.afterwards), (", at night", result.nightly):
            if score.faults:
                print(f"FAILED{suffix}: --venues {played}")
                _print_faults(score.faults)
            if score.good:
                totals[played.mode + suffix].add(score)
            if score.good and prints_all:
                print(f"{played}{suffix}: {score}", flush=True)
        failed += any(score.faults for score in result)
    for mode, total in totals.items() if prints_all else ():
        print(f"all of {mode}: {total}")
    print(f"accounting: {len(plays) - failed} of {len(plays)} weeks of the venues pass")
    return not failed


def _jobs(flag: str, cases: Sequence[object], results: Iterable[Faults]) -> bool:
    failed = 0
    for case, faults in zip(cases, results, strict=True):
        if faults:
            print(f"FAILED: {flag} {case}")
            _print_faults(faults)
            failed += 1
    print(f"accounting: {len(cases) - failed} of {len(cases)} cases of {flag} pass")
    return not failed


def _backtests(pool: Executor, keep: Path | None, patterns: Sequence[str]) -> bool:
    protocols = [pattern for pattern in patterns if ":" not in pattern]
    stories = default_stories(protocols)
    stories += (story for pattern in patterns if ":" in pattern for story in _matching(all_stories(), pattern))

    of_cursors = pool.map(partial(play_backtests, keep), protocols)
    of_stories = pool.map(partial(play_story, keep), stories)
    return _jobs("--backtests", [*protocols, *stories], chain(of_cursors, of_stories))


def _planted(pool: Executor) -> bool:
    """Play one week without a planted fault, and then with each."""
    events = [Event("outage_at_noon", 0), Event("outage_of_side", 1)]
    honest, *results = pool.map(partial(play, 1, events, None), [None, *PLANTS])
    if honest:
        _print("FAILED", 1, events, honest)
    caught = 0
    for (name, plant), faults in zip(PLANTS.items(), results, strict=True):
        found = {what: examples for what, examples in faults.items() if plant.breach in what}
        _print(f"{'CAUGHT' if found else 'MISSED'} {name}", 1, events, found)
        caught += bool(found)
    print(f"accounting: {caught} of {len(PLANTS)} planted faults are caught")
    return caught == len(PLANTS) and not honest


def _seeds(pool: Executor, arguments: argparse.Namespace) -> bool:
    seeds = arguments.seed or list(range(arguments.seeds or len(THEMES)))
    days = [choose(seed, only_week=arguments.weeks) if arguments.events is None else arguments.events for seed in seeds]
    is_default = not (arguments.seed or arguments.seeds or arguments.events or arguments.weeks)
    if is_default:
        seeds += [seed for seed, _ in REGRESSIONS]
        days += ([_event(text) for text in events.split()] for _, events in REGRESSIONS)
    results = pool.map(partial(_play, arguments.keep), seeds, days)
    # The other parts of the default run use the CPUs while the last seeds wait.
    plays = DEFAULT_PLAYS if is_default else ()
    of_venues = pool.map(partial(play_venue, arguments.keep), plays)
    live = default_pairs() if is_default else []
    of_hosts = pool.map(partial(play_pair, arguments.keep), live)
    mornings = pool.map(partial(play_mornings, arguments.keep), MORNING_FEEDS if is_default else ())
    protocols = table.protocols() if is_default else []
    lines = pool.map(partial(table.line, arguments.keep), protocols)
    feeds = [*protocols, *VARIANTS] if is_default else []
    nights = pool.map(partial(play_nightly, arguments.keep), feeds)
    deliveries = pool.map(partial(play_deliveries, arguments.keep), protocols)
    backtests = pool.map(partial(play_backtests, arguments.keep), protocols)
    stories = default_stories(protocols)
    repaired = pool.map(partial(play_story, arguments.keep), stories)
    disorders = pool.map(partial(play_disorder, arguments.keep), protocols)
    disks = pool.map(partial(play_disk, arguments.keep), DISK_CASES if is_default else ())
    twins = pool.map(partial(play_twin, arguments.keep), DEFAULT_TWINS if is_default else ())
    descriptions = pool.map(partial(play_description, arguments.keep), DESCRIPTION_CASES if is_default else ())
    questions = pool.map(partial(play_lines, arguments.keep), LINE_CASES if is_default else ())
    failed = []
    for seed, events, faults in zip(seeds, days, results, strict=True):
        if faults:
            _print("FAILED", seed, events, faults)
            failed.append((seed, events, faults))
    for seed, shrunk in [(failure[0], pool.submit(shrink, *failure)) for failure in failed[: arguments.shrink]]:
        _print("SHRUNK", seed, *shrunk.result())
    print(f"accounting: {len(seeds) - len(failed)} of {len(seeds)} seeds pass")
    if not is_default:
        return not failed
    parts = (
        _venues(plays, of_venues, prints_all=False),
        _jobs("--two-hosts", live, of_hosts),
        _jobs("--mornings", MORNING_FEEDS, mornings),
        _table(lines, prints_all=False),
        _jobs("--nightly", feeds, nights),
        _jobs("--deliveries", protocols, deliveries),
        _jobs("--backtests", protocols, backtests),
        _jobs("--backtests", stories, repaired),
        _jobs("--disorder", protocols, disorders),
        _jobs("--disks", [*DISK_CASES], disks),
        _jobs("--twins", DEFAULT_TWINS, twins),
        _jobs("--descriptions", [*DESCRIPTION_CASES], descriptions),
        _jobs("--lines", [*LINE_CASES], questions),
    )
    return all(parts) and not failed


def _passes() -> bool:
    parser = argparse.ArgumentParser(prog="accounting", description=__doc__)
    parser.add_argument("--shrink", type=int, default=1, metavar="N", help="shrink the first N failures")
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--weeks", action="store_true", help="play only a week of trading days for each seed")
    only.add_argument("--table", action="store_true", help="only print the verdicts of two days of each protocol")
    only.add_argument("--planted", action="store_true", help="only show that the test catches altered answers")
    only.add_argument(
        "--venues",
        type=partial(_matching, PLAYS),
        nargs="?",
        const="*",
        metavar="PATTERN",
        help="only play the venues' own weeks, and count the wrong days: all, or those like 'cme:live:*'",
    )
    only.add_argument(
        "--two-hosts",
        type=partial(_matching, pairs()),
        nargs="*",
        metavar="PATTERN",
        help="only let two live captures repair each other: as in the default run, or in the cases like '*:crash'",
    )
    only.add_argument("--nightly", nargs="*", metavar="FEED", help="only play the nightly job from files")
    only.add_argument("--mornings", nargs="*", metavar="FEED", help="only watch the verdict of the last trading day")
    only.add_argument("--deliveries", nargs="*", metavar="PROTOCOL", help="only read the folders of a vendor")
    only.add_argument(
        "--backtests",
        nargs="*",
        metavar="PATTERN",
        help="only read repaired stores: of some protocols as in the default run, or in the stories like '*:noon:*'",
    )
    only.add_argument("--disorder", nargs="*", metavar="PROTOCOL", help="only bring packets of one line late or twice")
    only.add_argument("--disks", nargs="*", metavar="CASE", help="only let the nightly job heal a failing disk")
    only.add_argument("--twins", nargs="*", metavar="FEED", help="only play built-in descriptions under another name")
    only.add_argument("--descriptions", nargs="*", metavar="CASE", help="only play lost or wrong descriptions")
    only.add_argument("--lines", nargs="*", metavar="CASE", help="only ask for bursts, delays and losses of sides")
    arguments = seeded.parse(parser, _event)
    with ProcessPoolExecutor(arguments.jobs) as pool:
        if plays := arguments.venues:
            return _venues(plays, pool.map(partial(play_venue, arguments.keep), plays), prints_all=True)
        if arguments.two_hosts is not None:
            live = [pair for matches in arguments.two_hosts for pair in matches] or default_pairs()
            return _jobs("--two-hosts", live, pool.map(partial(play_pair, arguments.keep), live))
        if arguments.backtests is not None:
            return _backtests(pool, arguments.keep, arguments.backtests or table.protocols())
        for flag, named, job, default in (
            ("--nightly", arguments.nightly, play_nightly, [*table.protocols(), *VARIANTS]),
            ("--mornings", arguments.mornings, play_mornings, MORNING_FEEDS),
            ("--deliveries", arguments.deliveries, play_deliveries, table.protocols()),
            ("--disorder", arguments.disorder, play_disorder, table.protocols()),
            ("--disks", arguments.disks, play_disk, [*DISK_CASES]),
            ("--twins", arguments.twins, play_twin, all_twins()),
            ("--descriptions", arguments.descriptions, play_description, [*DESCRIPTION_CASES]),
            ("--lines", arguments.lines, play_lines, [*LINE_CASES]),
        ):
            if named is not None:
                return _jobs(flag, named or default, pool.map(partial(job, arguments.keep), named or default))
        if arguments.table:
            return _table(pool.map(partial(table.line, arguments.keep), table.protocols()), prints_all=True)
        return _planted(pool) if arguments.planted else _seeds(pool, arguments)


if __name__ == "__main__":
    sys.exit(0 if _passes() else 1)
