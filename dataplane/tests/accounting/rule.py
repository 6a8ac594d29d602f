"""The rule for the messages.

Each sent message comes back once, byte for byte, in its own channel. Or it lies in a span that the reader reports,
with the right cause. Nothing that came back is reported as lost. A day without events raises no alarm.
"""

import re
from bisect import bisect
from collections import Counter
from collections.abc import Iterator
from itertools import combinations
from typing import Any, NamedTuple

from answer import ALL, Answer, Breach, Row, Span
from exchange import DAMAGE, GAP, UNSEEN, Cause, Exchange, Message, Run


class Account:
    """Holds one answer against what was sent."""

    def __init__(self, exchange: Exchange, answer: Answer) -> None:
        self._exchange = exchange
        self._answer = answer
        self._asked = {sent.body: sent for sent in exchange.messages if sent.packet.time_ns in answer.times_ns}
        self._back = {self._asked[row.body]: row for row in answer.rows if row.body in self._asked}
        self.missing = [message for message in self._asked.values() if message not in self._back]
        # A repair can outlive the messages around it.
        captured = (message.packet.time_ns for message in self._back if not message.repaired)
        self._oldest_ns = min(captured, default=ALL.stop)
        self._run_of_stream: dict[str | None, Run] = {}
        self._extent: dict[Run, range] = {}
        for message, row in self._back.items():
            run, number = message.packet.run, message.sequence
            if row.stream:
                self._run_of_stream.setdefault(row.stream, run)
            extent = self._extent.get(run, range(number, number))
            self._extent[run] = range(min(extent.start, number), max(extent.stop, number))
        # The times of each channel between two messages that the store must have, whatever the question is.
        self._heard: dict[int, range] = {}
        for packet in (message.packet for message in exchange.messages if not message.excuse):
            heard = self._heard.get(packet.run.channel, range(packet.time_ns, 0))
            self._heard[packet.run.channel] = range(heard.start, packet.time_ns)

    def breaches(self) -> Iterator[Breach]:
        """Give all that breaks the rule."""
        yield from self._each_once()
        yield from self._own_channels()
        for message, row in self._back.items():
            yield from self._returned(message, row)
        for message in self.missing:
            yield from self._absent(message)
        yield from self._alarms()

    def lost(self, times: range | None) -> dict[int, str]:
        """Give the missing messages that forbid exit code 0. Without times, a store begins where retention ends."""
        exchange = self._exchange
        unasked = exchange.hidden | (Cause.NONE if times else Cause.PRUNED)
        removed = {packet for packets in exchange.unwatched.values() for packet in packets}
        lost = (message for message in self.missing if not message.excuse & unasked and message.packet not in removed)
        return {message.packet.time_ns: str(message) for message in lost}

    def is_good(self, times: range | None) -> bool:
        """Tell whether each channel has all messages of one run, from before this time until after it."""
        if times is None or self._exchange.harm & (DAMAGE | Cause.PRUNED):
            return False
        for channel in {message.packet.run.channel for message in self._exchange.messages}:
            own = [message for message in self._exchange.messages if message.packet.run.channel == channel]
            first = sum(message.packet.time_ns < times.start for message in own) - 1
            last = sum(message.packet.time_ns < times.stop for message in own)
            if first < 0 or last == len(own) or own[first].packet.run is not own[last].packet.run:
                return False
            if any(message.excuse for message in own[first : last + 1]):
                return False
        return True

    def longest_good(self) -> range | None:
        """Give the longest good time between two rests."""
        times = (range(*pair) for pair in combinations(self._exchange.rests_ns, 2))
        return max(filter(self.is_good, times), key=len, default=None)

    def _each_once(self) -> Iterator[Breach]:
        for row in self._answer.rows:
            if row.body not in self._asked:
                if not self._fills_asked_time(row):
                    yield "a message was not sent, or not asked for", f"{row.stream} {row.sequence} {row.body[:40]!r}"
            elif (other := self._back[self._asked[row.body]]) is not row:
                yield "a message comes twice", f"{self._asked[row.body]} in {row.stream} and {other.stream}"

    def _fills_asked_time(self, row: Row) -> bool:
        """Tell whether a row came late, and the time between the packets around its gap overlaps the asked time."""
        messages, asked = self._exchange.messages, self._answer.times_ns
        late = next((own for own in messages if own.body == row.body and (own.repaired or own.packet.is_late)), None)
        if not late:
            return False

        channel = [own for own in messages if own.packet.run.channel == late.packet.run.channel]
        if (copied := self._answer.copied) is not None:
            channel = [own for own in channel if own.body in copied]
        on_time_ns = [own.packet.time_ns for own in channel if not (own.excuse or own.repaired or own.packet.is_late)]
        before_ns = max((ns for ns in on_time_ns if ns < late.packet.time_ns), default=0)
        after_ns = min((ns for ns in on_time_ns if ns > late.packet.time_ns), default=ALL.stop)
        return before_ns < asked.stop and asked.start <= after_ns

    def _own_channels(self) -> Iterator[Breach]:
        keys: dict[Run, str] = {}
        for message, row in self._back.items():
            run, key = message.packet.run, (row.stream or "").rpartition("/")[0]
            if row.channel not in (None, run.channel) or self._run_of_stream.get(row.stream, run) is not run:
                yield "a message is in another channel or run", f"{message} in {row.stream or row.channel}"
            if keys.setdefault(run, key) != key:
                yield "a channel has two keys", f"{message} in {key}, not {keys[run]}"

    def _returned(self, message: Message, row: Row) -> Iterator[Breach]:
        packet = message.packet
        if row.sequence != message.sequence:
            yield "a message has another number", f"{message} as {row.sequence}"
        whole = all(other in self._back for other in packet.messages)
        if whole and row.payload and row.payload != packet.payload:
            yield "a packet has other bytes", f"{message}: {packet.payload[:32].hex()} as {row.payload[:32].hex()}"
        for span in self._answer.spans:
            if _denies(span, message, row):
                yield "a message came back, but is reported as lost", f"{message} at {row.capture_ns} in {span}"
        # A fill that outlives its gap lies before the store's beginning, which the verdict leaves out.
        is_pruned_time = Cause.PRUNED in self._exchange.harm and row.body in self._answer.fills_without_gap
        if self._answer.proved is not None and not is_pruned_time:
            spans = self._answer.proved + self._answer.spans
            # A healed message has its source's time, which can lie before the first one of this store's run.
            is_healed = Cause.DAMAGED in message.repaired and any(
                span.stream == row.stream and span.numbers != ALL and row.sequence in span.numbers
                for span in self._answer.proved
            )
            if not is_healed and not any(
                span.channel in (None, packet.run.channel) and row.capture_ns in span.times_ns for span in spans
            ):
                yield "a message came back, but is in no span", f"{message} at {row.capture_ns}"

    def _absent(self, message: Message) -> Iterator[Breach]:
        answer, excuse = self._answer, message.excuse
        # A cursor never goes back, so it does not get a repaired morning.
        if message.body in answer.passed and message.repaired:
            return
        if message.body in answer.passed and self._exchange.harm:
            excuse |= GAP | self._exchange.harm
        # Only a gap between two numbers has a known cause.
        if excuse & (GAP | Cause.SILENT) and not self._is_inside(message):
            excuse |= UNSEEN
        spans = [span for span in answer.spans if self._covers(span, message)]
        example = f"{message} at {message.packet.time_ns} ({excuse.name}); reported: {spans[:2]}"
        if not excuse:
            yield "a message is lost without a cause", example
        elif self._needs_no_report(message, excuse):
            return
        elif not spans:
            yield "a loss is not reported", example
        elif not any(span.cause & excuse for span in spans):
            yield "a loss has the wrong cause", example
        elif not answer.incomplete and not any(span.cause & excuse & ~answer.alarming for span in spans):
            yield "an incomplete answer counts as complete", example

    def _covers(self, span: Span, message: Message) -> bool:
        run = message.packet.run
        named = self._run_of_stream.get(span.stream, run)
        if span.channel not in (None, run.channel) or named.channel != run.channel:
            return False
        # The time between two runs can hide the end of one, the start of the other, and complete runs.
        if span.cause in UNSEEN and message.packet.time_ns in span.times_ns:
            return True
        if span.is_total and self._has_neighbours(span, message):
            return True
        if span.numbers == ALL:
            return named is run and message.packet.time_ns in span.times_ns
        return named is run and message.sequence in span.numbers

    def _has_neighbours(self, span: Span, message: Message) -> bool:
        """Tell whether a span has the rows on both sides of a loss. A burst is stamped before any of it is captured."""
        own = (row for other, row in self._back.items() if other.packet.run is message.packet.run)
        numbers = [row.sequence for row in own if row.capture_ns in span.times_ns]
        return bool(numbers) and min(numbers) < message.sequence < max(numbers)

    def _is_inside(self, message: Message) -> bool:
        return message.sequence in self._extent.get(message.packet.run, ())

    def _needs_no_report(self, message: Message, excuse: Cause) -> bool:
        """Tell whether the message is outside of what the answer claims to have."""
        packet, rests_ns = message.packet, self._exchange.rests_ns
        if excuse & self._answer.mute:
            return True
        if any(self._covers(span, message) for span in self._answer.proved or []):
            return False
        # The operator has removed this channel for good.
        if packet in self._exchange.unwatched.get(packet.run.channel, ()):
            return True
        # Retention moves the beginning of the store. Between two rests, the order of arrival is not known.
        if excuse & Cause.PRUNED and bisect(rests_ns, packet.time_ns) <= bisect(rests_ns, self._oldest_ns):
            return True
        # Before the first packet of a channel and after its last one, only the verdict can report an outage.
        is_between = self._is_inside(message) or packet.time_ns in self._heard.get(packet.run.channel, ())
        return bool(excuse & GAP) and not is_between and self._answer.proved is None

    def _is_silent_start(self, span: Span) -> bool:
        """Tell whether a killed capture names the time before its first burst, in which nothing was sent."""
        is_killed = Cause.NOT_RUNNING in self._exchange.harm
        # A total can reach from one such start to another.
        has_rest = not span.is_total and any(ns in span.times_ns for ns in self._exchange.rests_ns)
        return span.cause == Cause.SILENT and is_killed and not has_rest

    def _alarms(self) -> Iterator[Breach]:
        happened = self._exchange.harm
        for message in self._exchange.messages:
            if message not in self._back:
                happened |= message.excuse
        # These days stop without an end mark, and some begin late. `is_good` says which times need a proof.
        if any(run.index for run in self._exchange.runs) or happened or self._answer.proved is not None:
            happened |= UNSEEN
        mentioned = happened | (Cause.LATE_START | Cause.END_MISSING if self._answer.times_ns == ALL else UNSEEN)
        for span in self._answer.spans:
            if not span.cause & mentioned and span.cause != GAP and not self._is_silent_start(span):
                yield "a false alarm", str(span)
        has_passed = any(message.body in self._answer.passed for message in self.missing)
        if self._answer.incomplete and not happened & self._answer.alarming and not has_passed:
            yield "a false alarm", "the answer counts as incomplete"


def _denies(span: Span, message: Message, row: Row) -> bool:
    """Tell whether a span says that the store lacks this row. Damage without a last number only doubts it."""
    # A damaged file stays after a repair, and readers name it with all numbers that it can have had.
    if span.cause == Cause.DAMAGED and Cause.DAMAGED in message.repaired:
        return False
    if span.numbers.stop != ALL.stop:
        return span.stream == row.stream and row.sequence in span.numbers
    if span.times_ns == ALL or span.is_total or span.cause & (DAMAGE | Cause.PRUNED):
        return False
    is_named = span.channel in (None, message.packet.run.channel) and span.stream in (None, row.stream)
    return is_named and row.capture_ns in span.times_ns[1:-1]


def complaints(status: dict[str, Any]) -> str:
    """Give the rows that are not good, and the lost interfaces. The first line of the verdict has only the worst."""
    rows = (row for answer in status["overview"]["answers"] for row in answer["rows"] if row["level"] != "good")
    lost = (reason["what"] for reason in status["health"]["reasons"] if reason["reason"] == "interface_missing")
    return "; ".join([*map(str, rows), *lost])


class Verdict(NamedTuple):
    """The status of a capture before its stop, and the excuses that the messages of its time had then."""

    status: dict[str, Any]
    excuses: dict[Message, Cause]
    restarted: bool
    # The silent groups, or the lost interface.
    faulty: tuple[str, ...]
    refused: Counter[str]

    def breaches(self, missing: list[Message], *, quiet: bool) -> Iterator[Breach]:
        """Hold the verdict against the messages that the store lacks."""
        overview = self.status["overview"]
        yield from self._faults(overview)
        losses = next(answer for answer in overview["answers"] if answer["topic"] == "losses")
        said = "; ".join(f"{row['subject']}: {row['state']}" for row in losses["rows"] if row["level"] != "good")
        # Only a new session can move losses to the list of the earlier days.
        if any(message.packet.run.index for message in self.excuses):
            earlier = (row for answer in overview["answers"] if answer["topic"] == "earlier" for row in answer["rows"])
            said += "".join(f"; {row['subject']}: {row['state']}" for row in earlier)
        gaps = sum(int(count.replace(",", "")) for count in re.findall(r"([\d,]+) messages? lost on every side", said))
        at_least, at_most = self._numbers(missing, Cause.LOST_ON_ALL_SIDES)
        if not at_least <= gaps <= at_most:
            yield "the loss on every side is wrong", f"{at_least} to {at_most} are lost: {said!r}"
        if self._numbers(missing, Cause.LOST_ON_THIS_HOST)[0] and "store" not in said:
            yield "a loss of the store is not reported", repr(said)
        if (said and not self.restarted and not any(self.excuses.values())) or (quiet and overview["level"] != "good"):
            yield "a false alarm", overview["verdict"]

    def _faults(self, overview: dict[str, Any]) -> Iterator[Breach]:
        said = complaints(self.status)
        for name in self.faulty:
            if name not in said or overview["level"] == "good":
                yield "a silent group or a lost interface is not named", f"{name}: {overview['verdict']}"
        feed = self.status["capture"]["feeds"][0]
        if not self.faulty and any(group["state"] == "silent" for group in feed.get("groups", ())):
            yield "a false alarm", said
        for reason in "sender", "checksum":
            if (count := feed["unplaced"].get(reason, 0)) != self.refused[reason]:
                yield "the count of unplaced packets is wrong", f"{reason}: {count}, not {self.refused[reason]}"

    def _numbers(self, missing: list[Message], cause: Cause) -> tuple[int, int]:
        """Count the sequence numbers that were lost for this cause: certainly, and possibly."""
        lost = [message for message in missing if cause in self.excuses.get(message, Cause.NONE)]
        # A repair does not pass the arbiter, so the counters can still have its messages.
        repaired = [message for message in self.excuses if cause in message.repaired]
        # A gap that counts as pruned can lie just behind the deleted segments, where a repair fills it.
        repaired += (own for own, excuse in self.excuses.items() if cause in excuse and Cause.PRUNED in own.excuse)
        possibly = {(message.packet.run, message.sequence) for message in lost + repaired}
        certainly = {(message.packet.run, message.sequence) for message in lost if message.excuse == cause}
        return len(certainly), len(possibly)
