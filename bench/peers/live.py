"""Compares live captures in shuffled turns, over two tap devices or behind a stand-in card.

It needs root, two CPUs, a C compiler and real data.
Each trial prints a line `trial {...}`, and `cargo xtask bench peers` makes tables of them. bench/README.md has the method.
"""

import argparse
import contextlib
import functools
import json
import os
import random
import resource
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

from tap import capture, delay, pages, sustained, tools, traffic
from tap.capture import Case
from tap.tools import Tool
from tap.wire import MEMORY, PROGRAM_CPU, SENDER_CPU, Wire, enter_namespaces, run

Trial = dict[str, Any]
# A trial with more stolen CPU time does not count.
STEAL_PERCENT_MAX = 0.5
# Nor does one in which other programs take more of one CPU. An idle host has 1 to 5 %.
ELSEWHERE_PERCENT_MAX = 15
# A disturbed trial is repeated once.
ATTEMPTS = 2
# Frames a second, and frames of a trial. At full speed a trial fills each program's buffer more than twice.
FULL_SPEED_FRAMES = 1_400_000
PACED = (100_000, 230_000)
KEYS = (200_000, 460_000)
COMPILERS = (400_000, 920_000)
# The search for the highest rate ends when a rate without loss is so near to one with loss.
SEARCH_NEAR, SEARCH_STEPS_MAX = 0.9, 5
# A store that has skipped the compressor for more of its blocks has saved time that it must pay.
UNCOMPRESSED_PERCENT_MAX = 2


def say(kind: str, value: Trial) -> None:
    """Print one line for the caller."""
    print(kind, json.dumps(value), flush=True)


def host_seconds() -> tuple[float, float, float]:
    """Return the stolen time of all CPUs, their time for other programs, and the clock."""
    user, nice, system, _, _, irq, softirq, stolen = map(int, Path("/proc/stat").read_text().split()[1:9])
    ours = (resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    tick = os.sysconf("SC_CLK_TCK")
    elsewhere = (user + nice + system + irq + softirq) / tick - sum(usage.ru_utime + usage.ru_stime for usage in ours)
    return stolen / tick, elsewhere, time.monotonic()


def judged(wire: Wire, measure: Callable[[], dict[str, float]], needs_idle_host: bool = True) -> Trial:
    """Run a trial. It is invalid if its program fails, or if the host disturbed it."""
    capture.new_folder()
    wire.rewind()
    before = host_seconds()
    try:
        found = measure()
    except RuntimeError as error:
        return {"valid": False, "failed": True, "why": str(error)}
    stolen, elsewhere, seconds = (after - earlier for after, earlier in zip(host_seconds(), before, strict=True))
    steal_percent, elsewhere_percent = 100 * stolen / seconds / (os.cpu_count() or 1), 100 * elsewhere / seconds
    if needs_idle_host and (steal_percent > STEAL_PERCENT_MAX or elsewhere_percent > ELSEWHERE_PERCENT_MAX):
        why = f"{steal_percent:.1f} % stolen time, {elsewhere_percent:.0f} % of a CPU for other programs"
        return {**found, "valid": False, "why": why}
    return {**found, "valid": True}


def undisturbed(wire: Wire, measure: Callable[[], dict[str, float]], needs_idle_host: bool = True) -> Trial:
    """Return the first valid trial, or the last attempt."""
    for _ in range(ATTEMPTS):
        trial = judged(wire, measure, needs_idle_host)
        if trial["valid"] or "failed" in trial:
            break
    return trial


def highest_rate(attempt: Callable[[float], Trial]) -> Trial:
    """Return the fastest trial without loss. The first is at full speed, and each further one halves the distance."""
    trial, best = attempt(0), None
    if not trial.get("lost_ppm"):
        return trial
    good, bad = 0.0, trial["frames_per_second"]
    for _ in range(SEARCH_STEPS_MAX):
        rate = (good + bad) / 2 if best else 0.8 * bad
        trial = attempt(rate)
        if "failed" in trial:
            return trial
        if trial["lost_ppm"]:
            bad = rate
        else:
            good, best = rate, trial
        if good >= SEARCH_NEAR * bad:
            break
    return best or {**trial, "valid": False, "why": f"it lost frames at each rate down to {bad:.0f}/s"}


def add_costs(trials: dict[str, Trial]) -> None:
    """Add the receive cost to the trials of one round, and the ratios to tcpdump."""
    valid = {name: trial for name, trial in trials.items() if trial["valid"]}
    for trial in valid.values():
        if "drop" in valid:
            trial["receive_ns"] = trial["kernel_ns"] - valid["drop"]["kernel_ns"] + trial["process_ns"]
    tcpdump = valid.get("tcpdump", {})
    for trial in valid.values():
        for ratio, figure in (("rate_ratio", "frames_per_second"), ("cost_ratio", "receive_ns")):
            if figure in tcpdump:
                trial[ratio] = trial[figure] / tcpdump[figure]


def dpdk_beside(tool: str) -> str:
    """Return the name that DPDK's trial has if it gets the same frames as this tool."""
    return tool.removesuffix(" again").replace("sluice", "DPDK")


def shuffled(tools: list[str], table: str) -> list[str]:
    """Return the order of a round. Trials with a ratio to DPDK stay beside it, because the host's speed drifts."""
    groups: dict[str, list[str]] = {}
    for tool in random.sample(tools, len(tools)):
        groups.setdefault(dpdk_beside(tool) if table == "sustained" else tool, []).append(tool)
    return [tool for group in groups.values() for tool in group]


def add_sustained_ratios(trials: dict[str, Trial]) -> None:
    """Compare the trials of one round: each core with that of clean sides, and each whole sluice with DPDK."""
    valid = {name: trial for name, trial in trials.items() if trial["valid"]}
    for name, trial in valid.items():
        if clean := valid.get("sluice"):
            trial["cost_ratio"] = trial["core_ns"] / clean["core_ns"]
        if name.startswith("sluice") and (dpdk := valid.get(dpdk_beside(name))):
            trial["dpdk_ratio"] = dpdk["all_ns"] / trial["all_ns"]


@contextlib.contextmanager
def compilers() -> Iterator[None]:
    """Run two C compilers on both CPUs. The sender stands for the exchange, so they must not slow it."""
    source = MEMORY / "load.c"
    function = "int f{0}(int *a, int n) {{ int s = 0; while (n--) s += a[n] * {0}; return s; }}\n"
    source.write_text("".join(map(function.format, range(1000))))
    loop = f"while cc -O3 -S -o /dev/null {source}; do :; done"
    command = ["taskset", "-c", f"{SENDER_CPU},{PROGRAM_CPU}", "timeout", "120", "sh", "-c", f"{loop} & {loop}"]
    with subprocess.Popen(command) as load:
        # Children do not inherit this priority.
        os.sched_setscheduler(0, os.SCHED_OTHER | os.SCHED_RESET_ON_FORK, os.sched_param(0))
        os.setpriority(os.PRIO_PROCESS, 0, -20)
        try:
            yield
        finally:
            os.setpriority(os.PRIO_PROCESS, 0, 0)
            # `timeout` passes the signal to its process group.
            load.send_signal(signal.SIGTERM)


class Session:
    """The parts of the comparison. Each public method is one."""

    def __init__(self, args: argparse.Namespace) -> None:
        self.args, self.wire = args, Wire()

    def _load(self, frames: int) -> Case:
        """Make the frames, and return the case with a segment size for them."""
        case = capture.CASES[self.args.case]
        lap = traffic.lap_of(replace(case.feed, packets_max=self.args.packets))
        self.wire.load(lap, 1 if self.args.packets else max(1, round(frames / lap.frames)))
        return replace(case, segment_mib=capture.segment_mib(self.wire))

    def _peers(self, table: str, case: Case) -> dict[str, Tool]:
        found = tools.peers(self.args.sluice, case)
        for name, command in (also.split("=", 1) for also in self.args.also):
            found[name] = tools.other_tool(self.args.sluice, case, command)
        lacking = {name: "not installed" for name in tools.DEBIAN if name not in found}
        versions = {name: tool.version for name, tool in found.items() if name in tools.DEBIAN}
        say("about", {"table": table, "lacking": lacking, "versions": versions})
        return found

    def _rounds(self, table: str, rate: int | None, trials: dict[str, Callable[[], Trial]]) -> None:
        names = [name for name in trials if not self.args.tools or name in self.args.tools]
        for number in range(self.args.rounds):
            found = {name: trials[name]() for name in shuffled(names, table)}
            (add_sustained_ratios if table == "sustained" else add_costs)(found)
            for name, trial in found.items():
                labels = {"table": table, "case": self.args.case, "rate": rate, "round": number, "tool": name}
                say("trial", labels | trial)

    def _attempt(self, tool: Tool, rate: float, counts_calls: bool = False, needs_idle_host: bool = True) -> Trial:
        trial = undisturbed(self.wire, lambda: tools.measure(tool, self.wire, rate, counts_calls), needs_idle_host)
        return trial | {"command": " & ".join(" ".join(map(str, words)) for words in tool.commands())}

    def sustained(self) -> None:
        """Measure CPU times behind the stand-in card. A trial counts only if each message was stored."""
        rig = sustained.Sustained(self.wire, self.args.packets, tunes_host=True)
        loads = {f"sluice, {name}": load for name, load in sustained.LOADS.items()}
        loads |= dict.fromkeys(("sluice", "sluice again"), loads.pop("sluice, clean"))

        measures: dict[str, Callable[[], dict[str, float]]] = {"floor": rig.floor}
        measures |= {name: functools.partial(rig.sluice, self.args.sluice, load) for name, load in loads.items()}
        if version := sustained.dpdk_version():
            measures["DPDK"] = functools.partial(rig.dpdk, traffic.Feed())
            for name, feed in sustained.BUSY_FEEDS.items():
                measures[f"DPDK, {name}"] = functools.partial(rig.dpdk, feed)
            for name, load in sustained.DISK_LOADS.items():
                measures[f"DPDK, {name}"] = functools.partial(rig.dpdk_on_disk, load.case.feed)
            measures["DPDK, site"] = functools.partial(rig.dpdk_and_zstd, sustained.SITE_FEED)
            say("about", {"table": "sustained", "versions": {"DPDK": version, "zstd": run("zstd", "-qV").strip()}})
        else:
            why = f"version {sustained.DPDK_VERSION} is not installed: apt-get install {sustained.DPDK_PACKAGES}"
            say("about", {"table": "sustained", "lacking": {"DPDK": why}})
        say("about", {"table": "sustained", "shmem_enabled": pages.SHMEM_ENABLED, "disk": sustained.file_system()})

        def complete(name: str) -> Trial:
            trial = undisturbed(self.wire, measures[name])
            if lost := trial.get("lost_messages"):
                return trial | {"valid": False, "why": f"it lost {lost} messages"}
            if (percent := trial.get("uncompressed_percent", 0)) > UNCOMPRESSED_PERCENT_MAX:
                return trial | {"valid": False, "why": f"it left {percent:.0f} % of its blocks uncompressed"}
            return trial

        self._rounds("sustained", None, {name: functools.partial(complete, name) for name in measures})

    def live(self) -> None:
        """Find the highest rate without loss, and the receive cost at that rate."""
        peers = self._peers("live", self._load(FULL_SPEED_FRAMES))
        attempts = {name: functools.partial(self._attempt, tool) for name, tool in peers.items()}
        self._rounds("live", None, {name: functools.partial(highest_rate, one) for name, one in attempts.items()})

    def paced(self) -> None:
        """Measure the same programs at a low rate, where waking up costs most."""
        rate, frames = PACED
        peers = self._peers("paced", self._load(frames))
        self._rounds("paced", rate, {name: functools.partial(self._attempt, tool, rate) for name, tool in peers.items()})

    def keys(self) -> None:
        """Measure sluice with other keys."""
        rate, frames = KEYS
        case = self._load(frames)
        cases = {
            "default keys": case,
            "publish": replace(case, publishes=True),
            'record = "raw"': replace(case, record="raw", segment_mib=4 * case.segment_mib),
            'record = "both"': replace(case, record="both", segment_mib=5 * case.segment_mib),
            'idle = "park"': replace(case, core='idle = "park"'),
        }
        if counts_calls := bool(shutil.which("perf")):
            run("mount", "-t", "tracefs", "sluice-bench", "/sys/kernel/tracing")
        ours = {name: tools.sluice_tool(self.args.sluice, other) for name, other in cases.items()}
        trials = {name: functools.partial(self._attempt, tool, rate, counts_calls) for name, tool in ours.items()}
        self._rounds("keys", rate, dict(trials))

    def compilers(self) -> None:
        """Measure the loss beside two compilers. Each trial counts: leaving out disturbed ones would hide losses."""
        rate, frames = COMPILERS

        def beside_compilers(tool: Tool) -> Trial:
            with compilers():
                return self._attempt(tool, rate, needs_idle_host=False)

        peers = self._peers("compilers", self._load(frames))
        few = {name: tool for name, tool in peers.items() if name in ("sluice", "tcpdump", "dumpcap")}
        self._rounds("compilers", rate, {name: functools.partial(beside_compilers, tool) for name, tool in few.items()})

    def delay(self) -> None:
        """Measure the delay from the wire to a reader."""
        for rate, packets in delay.PACKETS_BY_RATE.items():
            feed = traffic.Feed(first_packet=traffic.FIRST_SMALL_PACKET, packets_max=self.args.packets or packets)
            self.wire.load(traffic.lap_of(feed), 1)
            readers = delay.readers(self.args.sluice).items()
            reads = {name: functools.partial(read, self.wire, rate) for name, read in readers}
            trials = {name: functools.partial(undisturbed, self.wire, read) for name, read in reads.items()}
            self._rounds("delay", rate, dict(trials))


def main() -> None:
    """Run the named parts."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("sluice", type=lambda text: Path(text).resolve(), help="the sluice to measure")
    add("parts", nargs="+", choices=[name for name in vars(Session) if not name.startswith("_")])
    add("--rounds", type=int, default=5, help="trials of each program")
    add("--case", choices=capture.CASES, default="tops", help="the feed, except for sustained and delay")
    add("--also", action="append", default=[], metavar="NAME=COMMAND", help="one more program: see bench/README.md")
    add("--tool", action="append", dest="tools", metavar="NAME", help="measure only these programs")
    add("--packets", type=int, help="send only so many packets in a trial, as a test")
    args = parser.parse_args()
    if any("=" not in also for also in args.also):
        parser.error("--also needs NAME=COMMAND")
    enter_namespaces()
    session = Session(args)
    for part in args.parts:
        getattr(session, part)()


if __name__ == "__main__":
    main()
