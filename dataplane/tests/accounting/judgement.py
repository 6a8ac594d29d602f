"""Asks `sluice FILE` or `sluice STORE` for its verdict, and holds it against the two rules.

Exit code 0 needs each message of the asked time. Each good day gives 0 for its trading hours.
"""

import json
import re
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any

from answer import ALL, Breach
from sandbox import Sandbox, require

COMPLETE, INCOMPLETE, NOT_PROVED = 0, 1, 3
STATES = {COMPLETE: "complete", INCOMPLETE: "incomplete", NOT_PROVED: "not_proved"}
HEADLINES = {
    COMPLETE: ("Complete:", "Closed:"),
    INCOMPLETE: ("Incomplete:",),
    NOT_PROVED: ("No loss found, but not proved complete:", "Not proved:", "No data:"),
}
# The text has times in milliseconds.
PRINTED_NS = 10**6


def time_flag(times: range | None) -> tuple[str, ...]:
    """Give the flag that asks for these times."""
    if times is None or times == ALL:
        return ()
    return "--time", f"{times.start}..{'' if times.stop == ALL.stop else times.stop - 1}"


def parse_time(text: str) -> int:
    """Read a time in UTC, such as `2024-03-12T13:30:00.250`."""
    seconds, _, fraction = text.removesuffix("Z").partition(".")
    return int(datetime.fromisoformat(f"{seconds}+00:00").timestamp()) * 10**9 + int(fraction.ljust(9, "0"))


def printed_times(text: str) -> list[range]:
    """Give the times of each `A..B` in a text. B has a date only if that of A differs."""
    found = re.findall(r"(\d{4}-\d\d-\d\dT)([\d:]+\.\d+)Z?\.\.(\d{4}-\d\d-\d\dT)?([\d:]+\.\d+)", text)
    return [range(parse_time(date + a), parse_time((other or date) + b) + PRINTED_NS) for date, a, other, b in found]


def repair(sandbox: Sandbox, store: str, *words: object) -> str:
    """Repair all times of a store. The command must exit with the store's verdict. Give all that it has printed."""
    done = sandbox.run("store", "repair", store, *words, codes=tuple(STATES))
    printed = (done.stderr + done.stdout).decode()
    verdict = sandbox.run(f"./{store}", codes=tuple(STATES)).returncode
    require(done.returncode == verdict, f"a repair gives {done.returncode}, its verdict {verdict}: {printed[-600:]!r}")
    return printed


class Judgement:
    """The answer of `sluice PATH --json` to one question."""

    def __init__(self, sandbox: Sandbox, subject: Sequence[str], times: range | None) -> None:
        self.times = times
        self._sandbox = sandbox
        self._words = (*subject, *time_flag(times))
        done = sandbox.run(*self._words, "--json", codes=tuple(STATES))
        self.code = done.returncode
        self.json: dict[str, Any] = json.loads(done.stdout)
        verdict = self.json["verdict"]
        is_store = isinstance(verdict, str)
        self.headline: str = verdict if is_store else verdict["lines"][0]
        self.coverage: dict[str, Any] = self.json if is_store else self.json.get("coverage", {})
        self._state = (self.json if is_store else verdict).get("state", STATES[self.code])
        proved = self.coverage.get("proved_ns")
        # Only an answer with the edge of a cut file has these times.
        self.proved = range(proved[0], proved[1] + 1) if proved else None

    def __str__(self) -> str:
        return f"{' '.join(time_flag(self.times)) or 'no --time'} gives {self.code}, {self.headline!r}"

    def losses(self) -> set[tuple[object, ...]]:
        """Give the cause, the stream and the numbers of each span that is not complete."""
        spans = (span for owner in (self.coverage, *self.coverage["channels"]) for span in owner["spans"])
        keys = "cause", "stream", "first", "last"
        return {tuple(span[key] for key in keys) for span in spans if span["cause"] != "complete"}

    def breaches(self, lost: dict[int, str], *, is_good: bool, edge_ns: int = 0) -> Iterator[Breach]:
        """Apply the two rules. `lost` has the missing messages by time. A cut file may lack `edge_ns` at each edge."""
        claimed = self.proved or self.times
        missing = [text for ns, text in lost.items() if claimed is None or ns in claimed]
        if self.code == COMPLETE and missing:
            yield "exit code 0, but a message is missing", f"{self}: {missing[0]}"
        if self.code != COMPLETE and is_good:
            yield "a good time does not give 0", str(self)
        if self.code == COMPLETE and self.proved and self.times:
            left_out_ns = max(self.proved.start - self.times.start, self.times.stop - self.proved.stop)
            if left_out_ns > edge_ns:
                yield "more than the edge of a file is left out", f"{self}: {left_out_ns} ns"
        if not self.headline.startswith(HEADLINES[self.code]):
            yield "the headline does not fit the exit code", str(self)
        is_complete = self.code == COMPLETE
        if self._state != STATES[self.code] or self.coverage.get("complete", is_complete) != is_complete:
            yield "the JSON does not fit the exit code", f"{self}: {self._state}"

    def text_breaches(self, lost: int = 0) -> Iterator[Breach]:
        """Ask for the text. It must say the same, with the count of the `lost` messages and the proved times."""
        done = self._sandbox.run(*self._words, codes=tuple(STATES))
        text = done.stdout.decode()
        if done.returncode != self.code or not text.startswith(self.headline):
            yield "the headline does not fit the exit code", f"{self}, but as text {done.returncode}, {text[:90]!r}"
        if lost and not re.search(rf"lost.* {lost} message", text.replace(",", "")):
            yield "a count of lost messages is wrong", f"{lost} are not in {text[:400]!r}"
        if self.code == COMPLETE and (proved := self.proved):
            errors = (max(abs(proved.start - t.start), abs(proved.stop - t.stop)) for t in printed_times(text))
            if not any(error <= PRINTED_NS for error in errors):
                yield "the edge of a file is not printed", f"{proved} is not in {text[:400]!r}"
