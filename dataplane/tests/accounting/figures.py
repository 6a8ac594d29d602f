"""Holds the counts, sides and times of an answer against the gaps of a week."""

import csv
from collections.abc import Iterator
from typing import Any, NamedTuple

from answer import Breach
from exchange import CHANNEL_OF_GROUP, SIDES, group
from judgement import HEADLINES, Judgement, parse_time
from truth import Truth
from week import SIDE_NS

WRONG_COUNT = "a count of lost messages is wrong"
WRONG_SIDE = "a side is wrong"


class _Listed(NamedTuple):
    """A gap in an answer."""

    channel: int
    numbers: range
    size: int | None
    times: range


def _compare(truth: Truth, listed: list[_Listed], sides: str, times: range | None) -> Iterator[Breach]:
    """Each gap must be listed with its numbers and its time. No arrived message may lie in a listed gap."""
    live_day = truth.week.live_day
    for gap in truth.gaps(sides):
        for packet in (packet for packet in gap.lost if times is None or packet.ns in times):
            found = [it for it in listed if it.channel == packet.channel and packet.numbers[0] in it.numbers]
            found = [it for it in found if packet.numbers[-1] in it.numbers]
            if not found:
                yield "a gap is not listed", f"sides {sides}: {gap}"
            # A live packet gets its capture time later than it was sent.
            elif packet.day != live_day and not any(packet.ns in it.times for it in found):
                yield "a gap has wrong times", f"sides {sides}: {packet} is not in {found[0]}"
    arrived = [packet for packet in truth.arrived if packet.numbers and set(packet.sides) & set(sides)]
    for it in listed:
        if it.size != len(it.numbers):
            yield WRONG_COUNT, str(it)
        own = [packet for packet in truth.packets if packet.channel == it.channel]
        lost = {number for packet in own if not set(packet.sides) & set(sides) for number in packet.numbers}
        # A numbering of several days has begun before the week.
        if not lost.issuperset(range(max(it.numbers.start, own[0].numbers.start), it.numbers.stop)):
            yield "a message came back, but is reported as lost", f"sides {sides}: {it}"
        for packet in arrived:
            if packet.channel == it.channel and packet.day != live_day and packet.ns in it.times[1 : -SIDE_NS - 1]:
                yield "a gap has wrong times", f"sides {sides}: {packet} has arrived within {it}"


def of_coverage(truth: Truth, judgement: Judgement) -> Iterator[Breach]:
    """Check the spans of a verdict."""
    listed = [
        _Listed(
            CHANNEL_OF_GROUP.get(channel["groups"].rpartition(" ")[2].rpartition("=")[2], -1),
            range(span["first"], span["last"] + 1),
            span["messages"],
            range(span["from_ns"] or 0, span["to_ns"] + 1),
        )
        for channel in judgement.coverage.get("channels", ())
        for span in channel["spans"]
        if span["cause"] != "complete" and None not in (span["first"], span["last"])
    ]
    if any(it.channel < 0 for it in listed):
        yield "a channel has no group", str(judgement)
    else:
        yield from _compare(truth, listed, SIDES, judgement.times)


def of_csv(truth: Truth, text: str) -> Iterator[Breach]:
    """Check `sluice FILE --csv`, which has the gaps of each side and those of all sides."""
    listed: dict[str, list[_Listed]] = {"A": [], "B": [], SIDES: []}
    for row in csv.DictReader(text.splitlines()):
        channel = CHANNEL_OF_GROUP[row["group"].split()[0]]
        sides = "".join(side for side in SIDES if group(channel, side) in row["group"])
        if row["side"] != sides.replace(SIDES, "all"):
            yield WRONG_SIDE, str(row)
        numbers = range(int(row["first"]), int(row["last"]) + 1)
        # A side that has lost the beginning or the end of a run has no packet beyond that gap.
        edges_ns = [parse_time(text) for text in (row["time_before"], row["time_after"]) if text]
        times = range(edges_ns[0], edges_ns[-1] + 1) if edges_ns else range(0)
        listed[sides].append(_Listed(channel, numbers, int(row["count"]), times))
    for sides, gaps in listed.items():
        yield from _compare(truth, gaps, sides, None)


def of_report(truth: Truth, report: dict[str, Any], *, is_good: bool) -> Iterator[Breach]:
    """Check the daily report of the live day."""
    (feed,) = report["feeds"]
    (coverage,) = report["coverage"]
    headline = coverage["lines"][0]
    today = [packet for packet in truth.packets if packet.day == truth.week.live_day]
    lost = [packet for packet in today if packet.numbers and not packet.sides]
    if coverage["complete"] and lost:
        yield "the daily report is complete, but a message is missing", f"{headline!r}: {lost[0]}"
    if is_good and not coverage["complete"]:
        yield "a good day is not complete in its report", str(coverage["lines"])
    if headline.startswith(HEADLINES[0]) != coverage["complete"]:
        yield "the headline does not fit the daily report", headline
    if not truth.week.is_plain():
        return
    counts = [(SIDES, feed["messages"] + feed["late_fills"], feed["gap_messages"])]
    counts += ((side["name"], side["messages"], side["lost"]) for side in feed["sides"])
    for sides, messages, missing in counts:
        arrived = sum(len(packet.numbers) for packet in today if set(packet.sides) & set(sides))
        at_least = sum(len(gap.numbers) for gap in truth.gaps(sides) if gap.before in today)
        at_most = sum(len(packet.numbers) for packet in today) - arrived
        if messages != arrived:
            yield "a count of messages is wrong", f"sides {sides}: {messages}, not {arrived}"
        if not at_least <= missing <= at_most:
            yield WRONG_COUNT, f"sides {sides}: {missing}, not {at_least} to {at_most}"
