"""The accounting test: sends a feed to the real program, lets events happen, and asks for the messages and the verdict.

It needs root, `cc`, `nft` and the Python package. SLUICE_PROGRAM names the program.
SLUICE_RELEASED_PROGRAM can name the last release, as the other host of a repair.
"""

import argparse
import datetime as dt
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from fnmatch import fnmatch
from functools import partial
from itertools import tee
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import seeded
import table
from backtests import play_backtests
from buckets import BUCKET_CASES, play_bucket
from day_questions import Score
from deliveries import play_deliveries
from descriptions import DESCRIPTION_CASES, play_description
from disks import DISK_CASES, play_disk
from disorder import play_disorder
from feeds import VARIANTS
from lines import LINE_CASES, play_lines
from mirrors import DEFAULT_MIRRORS, all_mirrors, play_mirrors
from morning import MORNING_FEEDS, play_mornings
from moved_clock import begin_of
from nightly import play_nightly
from planted import PLANTS
from repaired import Story, all_stories, default_stories, play_story
from seeded import Observed, observe
from trial import NAMES, THEMES, Event, Faults, choose, describe, play, shrink
from troubles import DEFAULT_CASES, all_cases, play_selections
from twins import DEFAULT_TWINS, all_twins, play_twin
from two_hosts import default_pairs, pairs, play_pair
from venue_plays import DEFAULT_PLAYS, PLAYS, Play, Result, play_venue
from venues import SECOND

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


def _matching(cases: Sequence[Case], patterns: Iterable[str]) -> list[Case]:
    found = []
    for pattern in patterns:
        matches = [case for case in cases if fnmatch(str(case), pattern)]
        if not matches:
            raise argparse.ArgumentTypeError(f"{pattern} matches none of {', '.join(map(str, cases))}")
        found += matches
    return found


def _print(title: str, seed: int, events: list[Event], faults: Faults) -> None:
    begin = dt.datetime.fromtimestamp(begin_of(str(seed)) // SECOND, dt.UTC)
    print(f"{title} ({describe(seed, events)}; {begin:%a %F %R} UTC): --seed {seed} --events", *events)
    _print_faults(faults)


def _print_faults(faults: Faults) -> None:
    for what, examples in faults.items():
        print(f"  {what} ({', '.join(examples)}): {next(iter(examples.values()))}", flush=True)


def _print_total(what: str, failed: int, results: Sequence[Observed[Any]]) -> None:
    cpu_seconds = sum(own.cpu_seconds for own in results)
    print(f"accounting: {len(results) - failed} of {len(results)} {what} pass, {cpu_seconds:.0f} s of CPU", flush=True)


def _judge_faults(flag: str, results: Iterable[tuple[object, Faults]], _: object) -> Iterator[bool]:
    for case, faults in results:
        if faults:
            print(f"FAILED: {flag} {case}")
            _print_faults(faults)
        yield bool(faults)


def _judge_table(_: str, results: Iterable[tuple[str, table.Line]], prints_all: object) -> Iterator[bool]:
    title = f"{table.TITLE}\n"
    for _, line in results:
        if prints_all or not line.passes():
            print(f"{title}{line}")
            title = ""
        yield not line.passes()


def _judge_venues(flag: str, results: Iterable[tuple[Play, Result]], prints_all: object) -> Iterator[bool]:
    totals: dict[str, Score] = defaultdict(Score)
    for played, result in results:
        for suffix, score in ("", result.afterwards), (", at night", result.nightly):
            if score.faults:
                print(f"FAILED{suffix}: {flag} {played}")
                _print_faults(score.faults)
            if score.good and prints_all:
                totals[played.mode + suffix].add(score)
                print(f"{played}{suffix}: {score}", flush=True)
        yield any(score.faults for score in result)
    for mode, total in totals.items():
        print(f"all of {mode}: {total}")


class Part(NamedTuple):
    """The cases that a flag runs alone."""

    flag: str
    metavar: str
    help: str
    play: Callable[[Path | None, Any], object]
    # The cases of the default run.
    default: Callable[[], Iterable[object]]
    # The cases for the words behind the flag. Without words and without such cases, the flag runs the default ones.
    named: Callable[[list[str]], Sequence[object]] = list
    # Prints the results, and tells of each whether it fails. Its last argument is true if the part runs alone.
    judge: Callable[[str, Iterable[Any], bool], Iterator[bool]] = _judge_faults


def _backtests(patterns: list[str]) -> list[str | Story]:
    protocols = [pattern for pattern in patterns if ":" not in pattern]
    stories = _matching(all_stories(), (pattern for pattern in patterns if ":" in pattern))
    return [*protocols, *default_stories(protocols), *stories]


def _play_backtest(keep: Path | None, case: str | Story) -> Faults:
    return play_story(keep, case) if isinstance(case, Story) else play_backtests(keep, case)


# The default run starts them in this order, behind the seeds.
# fmt: off
PARTS = (
    Part("--venues", "PATTERN", "play the venues' weeks, and count the wrong days: all, or those like 'cme:live:*'",
         play_venue, lambda: DEFAULT_PLAYS, lambda words: _matching(PLAYS, words or ["*"]), _judge_venues),
    Part("--two-hosts", "PATTERN", "let two live captures repair each other: the default cases, or like '*:crash'",
         play_pair, default_pairs, lambda words: _matching(pairs(), words)),
    Part("--selections", "PATTERN", "ask for random selections: the default cases, or those like '*:retention:*'",
         play_selections, lambda: DEFAULT_CASES, lambda words: _matching(all_cases(), words)),
    Part("--mirrors", "PATTERN", "read rings and their copies during faults: the default stories, or like 'seed-*'",
         play_mirrors, lambda: DEFAULT_MIRRORS, lambda words: _matching(all_mirrors(), words)),
    Part("--mornings", "FEED", "watch the verdict of the last trading day", play_mornings, lambda: MORNING_FEEDS),
    Part("--table", "PROTOCOL", "print the verdicts of two days", table.line, table.protocols, judge=_judge_table),
    Part("--nightly", "FEED", "play the nightly job from files", play_nightly, lambda: [*table.protocols(), *VARIANTS]),
    Part("--deliveries", "PROTOCOL", "read the folders of a vendor", play_deliveries, table.protocols),
    Part("--backtests", "PATTERN", "read repaired stores: a protocol's default cases, or the stories like '*:noon:*'",
         _play_backtest, lambda: _backtests(table.protocols()), _backtests),
    Part("--disorder", "PROTOCOL", "bring packets of one line late or twice", play_disorder, table.protocols),
    Part("--disks", "CASE", "let the nightly job heal a failing disk", play_disk, lambda: DISK_CASES),
    Part("--twins", "FEED", "play built-in descriptions under another name",
         play_twin, lambda: DEFAULT_TWINS, lambda words: words or all_twins()),
    Part("--descriptions", "CASE", "play lost or wrong descriptions", play_description, lambda: DESCRIPTION_CASES),
    Part("--lines", "CASE", "ask for bursts, delays and losses of sides", play_lines, lambda: LINE_CASES),
    Part("--buckets", "CASE", "let an archive lose objects and refuse requests", play_bucket, lambda: BUCKET_CASES),
)
# fmt: on


def _start(pool: Executor, keep: Path | None, part: Part, words: list[str] | None = None) -> Callable[[], bool]:
    """Start the cases of the default run, or those for `words`. The result waits for them, and tells if all pass."""
    cases = ([] if words is None else part.named(words)) or list(part.default())
    coming = pool.map(partial(observe, part.play, keep), cases)

    def passes() -> bool:
        judged, kept = tee(coming)
        played = zip(cases, (own.result for own in judged), strict=True)
        results, failed = [], 0
        for fails, observed in zip(part.judge(part.flag, played, words is not None), kept, strict=True):
            results.append(observed)
            if fails:
                print(observed.report, flush=True)
                failed += 1
        _print_total(f"cases of {part.flag}", failed, results)
        return not failed

    return passes


def _planted(pool: Executor) -> bool:
    """Play one week without a planted fault, and then with each."""
    events = [Event("outage_at_noon", 0), Event("outage_of_side", 1)]
    honest, *results = pool.map(partial(observe, play, 1, events, None), [None, *PLANTS])
    if honest.result:
        _print("FAILED", 1, events, honest.result)
        print(honest.report)
    caught = 0
    for (name, plant), observed in zip(PLANTS.items(), results, strict=True):
        found = {what: examples for what, examples in observed.result.items() if plant.breach in what}
        _print(f"{'CAUGHT' if found else 'MISSED'} {name}", 1, events, found)
        caught += bool(found)
    print(f"accounting: {caught} of {len(PLANTS)} planted faults are caught")
    return caught == len(PLANTS) and not honest.result


def _seeds(pool: Executor, arguments: argparse.Namespace) -> bool:
    seeds = arguments.seed or list(range(arguments.seeds or len(THEMES)))
    days = [choose(seed, only_week=arguments.weeks) if arguments.events is None else arguments.events for seed in seeds]
    is_default = not (arguments.seed or arguments.seeds or arguments.events or arguments.weeks)
    if is_default:
        seeds += [seed for seed, _ in REGRESSIONS]
        days += ([_event(text) for text in events.split()] for _, events in REGRESSIONS)
    coming = pool.map(partial(observe, partial(play, keep=arguments.keep)), seeds, days)
    # The other parts of the default run use the CPUs while the last seeds wait.
    parts = [_start(pool, arguments.keep, part) for part in PARTS if is_default]

    results, failed = [], []
    for seed, events, observed in zip(seeds, days, coming, strict=True):
        results.append(observed)
        if observed.result:
            _print("FAILED", seed, events, observed.result)
            print(observed.report, flush=True)
            failed.append((seed, events, observed.result))
    shrinking = [(failure[0], pool.submit(observe, shrink, *failure)) for failure in failed[: arguments.shrink]]
    for seed, shrunk in shrinking:
        _print("SHRUNK", seed, *shrunk.result().result)
    _print_total("seeds", len(failed), results)

    # Each part prints its results, also after a failure.
    passed = [passes() for passes in parts]
    return all(passed) and not failed


def _passes() -> bool:
    parser = argparse.ArgumentParser(prog="accounting", description=__doc__)
    parser.add_argument("--shrink", type=int, default=1, metavar="N", help="shrink the first N failures")
    only = parser.add_mutually_exclusive_group()
    only.add_argument("--weeks", action="store_true", help="play only a week of trading days for each seed")
    only.add_argument("--planted", action="store_true", help="only show that the test catches altered answers")
    for part in PARTS:
        only.add_argument(part.flag, dest=part.flag, nargs="*", metavar=part.metavar, help=f"only {part.help}")
    arguments = seeded.parse(parser, _event)

    with ProcessPoolExecutor(arguments.jobs) as pool:
        for part in PARTS:
            if (words := getattr(arguments, part.flag)) is not None:
                try:
                    return _start(pool, arguments.keep, part, words)()
                except argparse.ArgumentTypeError as error:
                    parser.error(f"{part.flag}: {error}")
        return _planted(pool) if arguments.planted else _seeds(pool, arguments)


if __name__ == "__main__":
    sys.exit(0 if _passes() else 1)
