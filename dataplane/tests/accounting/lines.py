"""The bursts, delays and losses of each side, as an operator asks for them."""

import json
import re
import signal
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from struct import pack
from typing import Any

from capture import PORT, RING_FRAMES, STORE, Capture, section
from exchange import SIDES, group
from fast_capture import fast_settings, let_core_turn
from host import Host
from sandbox import get, require, wait
from trial import FAILURES, Faults
from venues import SECOND
from wire import frame, read_pcap, write_pcap

# 2024-03-15T13:30 UTC.
OPEN_NS = 1_710_509_400 * SECOND
MILLISECOND = SECOND // 1000
PROTOCOL = "cme-mdp3"


def _frame(channel: int, side: str, number: int, send_ns: int) -> bytes:
    """Make a packet of CME's MDP 3.0 with one SBE message."""
    return frame(group(channel, side), pack("<IQ5HQ", number, send_ns, 18, 8, 46, 1, 9, channel))


def _peak(times: Iterable[int], window_ns: int) -> int:
    ordered = sorted(times)
    return max(bisect_left(ordered, ns + window_ns) - at for at, ns in enumerate(ordered))


def _printed(host: Host, *words: object, code: int = 0) -> str:
    done = host.run(*words, codes=(code,))
    return (done.stdout + done.stderr).decode()


def _require_in(text: str, *patterns: str) -> None:
    for pattern in patterns:
        require(bool(re.search(pattern, text)), f"{pattern!r} is not in {text[-1500:]!r}")


def _metric(name: str, label: str = "") -> float:
    """Add up the series that have a label."""
    text = get(PORT, "/metrics")[1].decode()
    values = re.findall(rf"(?m)^sluice_capture_{name}{{.*{label}.*}} (\S+)$", text)
    require(bool(values), f"there is no metric {name}")
    return sum(map(float, values))


class Lines:
    """A live capture, and an exchange whose channels all have the same sequence number."""

    def __init__(self, host: Host, channels: int, cores: int = 1, record: str = "merged") -> None:
        self.host = host
        self.clock = host.clock
        self.clock.set(OPEN_NS, may_jump=True)
        settings = fast_settings(PROTOCOL, tuple(range(channels)), None)
        self.capture = Capture(host, replace(settings, cores=cores, record=record, nap="2ms"))
        self.number = 0

    def send(self, rounds: int, sides: str = SIDES, lag_seconds: float = 0) -> None:
        """Send packets of each channel, on these sides in this order."""
        for _ in range(rounds):
            self.number += 1
            send_ns = self.clock.now_ns()
            for side in sides:
                for channel in self.capture.settings.channels:
                    self.capture.send(side, _frame(channel, side, self.number, send_ns))
                if lag_seconds:
                    time.sleep(lag_seconds)

    def trade(self, rounds: int = 5, sides: str = SIDES, lag_seconds: float = 0) -> None:
        """Send, and wait for the arbiter."""
        self.send(rounds, sides, lag_seconds)
        wait("the capture has taken all", self.capture.has_taken_all)

    def jump(self, seconds: int) -> None:
        """Move the clock. The core must notice that before the next packet, or two copies get different times."""
        self.clock.jump(seconds)
        let_core_turn(self.capture)

    def pause(self, seconds: int) -> None:
        """Let time pass with little traffic."""
        for _ in range(0, seconds, 5):
            self.jump(5)
            self.trade(1)

    def stat(self, *flags: str) -> str:
        """Give the text of the status."""
        return _printed(self.host, "stat", "sluice.toml", *flags)

    def logged(self, text: str) -> list[dict[str, Any]]:
        """Give the entries of the log whose message has a text."""
        entries = re.findall(r"(?m)^{.*}}$", (self.host.folder / "log").read_text())
        return [fields for entry in entries if text in (fields := json.loads(entry)["fields"])["message"]]


def _file_burst(host: Host) -> None:
    sent = [(OPEN_NS + at * SECOND // 10 + own * 5003, own, at + 1) for at in range(30) for own in range(96)]
    sent += [(OPEN_NS + 5 * SECOND + at * 1001, 80, 31 + at) for at in range(500)]
    for sides, name in ("A", "one side"), ("AB", "both sides together"):
        frames = [(ns, _frame(channel, side, number, ns)) for ns, channel, number in sent for side in sides]
        (host.folder / "in.pcap").write_bytes(write_pcap(frames))

        for flags, seconds in ((), range(6)), (("--time=2024-03-15T13:30:01",), range(1, 2)):
            text = _printed(host, "in.pcap", "--protocol", PROTOCOL, *flags, code=0 if flags else 3)
            times = [ns for ns, _ in frames if (ns - OPEN_NS) // SECOND in seconds]
            _require_in(text, f"{name}, busiest 100 µs: {_peak(times, MILLISECOND // 10)} packets")
            _require_in(text, f"{name}, busiest 1 ms: {_peak(times, MILLISECOND)} packets", "the first 64 groups")


def _dead_side(host: Host) -> None:
    for side, numbers in ("A", range(11, 1001)), ("B", range(1, 201)):
        timed = ((OPEN_NS + number * MILLISECOND, number) for number in numbers)
        (host.folder / f"{side}.pcap").write_bytes(write_pcap((ns, _frame(0, side, at, ns)) for ns, at in timed))
    covered = "--time=2024-03-15T13:30:00.002..13:30:00.999"
    rows = _printed(host, "feed", "gaps", "A.pcap", "B.pcap", "--protocol", PROTOCOL, "--csv", covered)
    _require_in(rows, f"{group(0, 'A')},.,1,10,10,", f"{group(0, 'B')},.,201,1000,800,")

    (host.folder / "hours.toml").write_text(section("[feed.hours]", zone="UTC", open=["Mon-Fri 13:30-20:00"]))
    local_time = "A.pcap", "--protocol", PROTOCOL, "--hours=hours.toml", "--time=2024-03-15T09:30..09:31"
    _require_in(_printed(host, *local_time), "Closed", "09:30.* UTC")
    require(len(json.loads(host.run(*local_time, "--json").stdout)["verdict"]["lines"]) == 1, "the JSON has changed")


def _frames(host: Host) -> None:
    """Hold the bursts of two cores, and the frames of one channel, against the sent frames."""
    lines = Lines(host, 16, cores=2, record="both")
    lines.trade(11)
    bound = _metric("burst_packets_at_most", 'side="A",window="1000us"')
    lines.capture.end(signal.SIGTERM, (0,))

    export = "store", "export", STORE, "--raw", "--format=pcap", "--out=-"
    frames = [*read_pcap(host.run(*export).stdout)]
    require(len(frames) == 2 * 16 * 11, f"the export has {len(frames)} frames")
    merged = [*read_pcap(host.run("store", "export", STORE, "--format=pcap", "--out=-").stdout)]
    require(len(merged) == 16 * 11, f"the export without --raw has {len(merged)} packets")
    of_a = {group(channel, "A") for channel in range(16)}
    peak = _peak((ns for ns, to, _ in frames if to in of_a), MILLISECOND)
    require(peak <= bound <= 2 * peak, f"the burst had {peak} packets, and its bound is {bound}")

    address = group(9, "B").split(":")[0]
    file = host.run(*export, "--stream", address).stdout
    require([*read_pcap(file)] == [own for own in frames if own[1].endswith(":30010")], "a channel has other frames")
    host.start("store", "serve", STORE, "--listen", f"127.0.0.1:{PORT}")
    wait("the server listens", lambda: get(PORT, "/streams")[0])
    require(get(PORT, f"/records?format=pcap&raw&stream={address}") == (200, file), "the server gives other frames")
    _require_in(_printed(host, STORE, code=3), "16 channels")


def _late_side(host: Host) -> None:
    lines = Lines(host, 16)
    for _ in range(10):
        lines.trade(10)
    lines.pause(15)
    before = _metric("lead_sum_seconds")
    require("behind in" not in lines.stat(), "a side is late from the beginning")

    began = time.monotonic()
    for _ in range(3):
        lines.jump(4)
        lines.trade(5, "BA", lag_seconds=0.02)
    took_seconds = time.monotonic() - began

    wait("the metrics have each packet", lambda: _metric("lead_packets") == 16 * lines.number)
    _require_in(lines.stat(), r"side A: live, but [\d.]+ ms behind in 16 channels")
    lag_seconds = (before - _metric("lead_sum_seconds")) / 16
    require(15 * 0.019 <= lag_seconds <= took_seconds, f"15 packets were late by {lag_seconds} s in all")
    require(_metric("latency_sum_seconds", 'side="A"') >= 16 * 15 * 0.019, "the latency lacks the lag")

    a_side, _ = json.loads(get(PORT, "/report")[1])["lines"]
    require(a_side["lag"]["p50_ns"] < 0 < 15 * MILLISECOND < a_side["lag"]["p99_ns"], f"the report has {a_side}")
    _require_in(_printed(host, "report", "sluice.toml"), "side A +latency.* p99", "side B +busiest")
    require(not lines.logged("lost"), "a late side has logged a loss")


def _log(host: Host) -> None:
    lines = Lines(host, 12)
    lines.trade()
    lines.trade(1, lag_seconds=0.15)
    with lines.capture.paused():
        lines.send(5, "A")
        lines.send(1)

    def total(text: str) -> int:
        return sum(entry["messages"] for entry in lines.logged(text))

    wait("the log has the losses of one side", lambda: total("side lost messages") == 5 * 12)
    for entry in lines.logged("side lost messages"):
        named = re.findall(r"239\.9\.2\.\d+:\d+ 7\.\.\d+", entry["newest"])
        require((entry["side"], len(named)) == ("B", min(8, entry["channels"])), f"the entry is {entry}")

    lines.send(3, "")
    lines.trade()
    wait("the log has the losses of every side", lambda: total("lost on every side") == 3 * 12)
    lines.capture.end(signal.SIGTERM, (0,))

    _require_in(_printed(host, STORE, code=1), r"13\.\.15.*239\.9\.1\.")
    rows = host.run(STORE, "--csv", codes=(1,)).stdout.decode()
    require(rows.count(",all,13,15,3,") == 12, f"the rows are {rows!r}")
    _require_in(_printed(host, "store", "export", STORE, "--raw", "--out=raw.pcap", code=2), 'record = "both"')


def _start_in_session(host: Host) -> None:
    """Begin while side B is three messages behind. Only its later loss belongs into the log."""
    lines = Lines(host, 1)
    lines.number = 500
    with lines.capture.paused():
        lines.send(3, "B")
        lines.send(3)
        lines.send(1, "A")
        lines.send(1)

    def losers() -> set[str]:
        return {entry["side"] for entry in lines.logged("side lost messages")}

    wait("the log has the loss of side B", lambda: "B" in losers())
    require(losers() == {"B"}, "side A has lost what it sent before the start")


def _cause(host: Host, *, drops_first: bool) -> None:
    lines = Lines(host, 1)

    def drop() -> None:
        with lines.capture.paused():
            lines.send(RING_FRAMES + 100)
        wait("the capture has read all", lines.capture.has_read_all)

    def skip() -> None:
        lines.send(50, "")

    first, second = (drop, skip) if drops_first else (skip, drop)
    lines.trade()
    first()
    lines.trade()
    cause = "probably this host" if drops_first else "probably the network"
    wait("the status names one cause", lambda: cause in lines.stat())

    lines.pause(75)
    second()
    lines.trade()
    both = "probably this host", "probably the network"
    wait("the status names both causes", lambda: all(cause in lines.stat() for cause in both))


LINE_CASES: dict[str, Callable[[Host], None]] = {
    "file-burst": _file_burst,
    "dead-side": _dead_side,
    "frames": _frames,
    "late-side": _late_side,
    "log": _log,
    "start-in-session": _start_in_session,
    "drop-then-gap": lambda host: _cause(host, drops_first=True),
    "gap-then-drop": lambda host: _cause(host, drops_first=False),
}


def play_lines(keep: Path | None, case: str) -> Faults:
    """Play one case in new namespaces."""
    with ExitStack() as cleanup:
        try:
            LINE_CASES[case](Host(case, cleanup, keep))
        except FAILURES as error:
            return {"the program fails": {"host": str(error)}}
    return {}
