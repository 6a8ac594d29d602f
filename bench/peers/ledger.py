#!/usr/bin/env python3
"""Compares the ledger streams of sluice and remote-core-poc over a link of 5 Gbit/s, in random order.

Each tool runs its server and its own client, which verifies the checksum of every ledger.
Every trial starts both programs, and all its ledgers count. It prints a line `trial {...}`.
The lines `figure {...}` at the end are about all valid trials.
This needs root, ip, tc and zstd. The servers store their ledgers in TMPDIR.
"""

import argparse
import contextlib
import csv
import ctypes
import http.client
import json
import math
import os
import random
import re
import shlex
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

HERE = Path(__file__).resolve().parent
PEER = "remote-core-poc"
LEDGER_BYTES = 15_196_160
WINDOW_MS = 7.5
REAL_LEDGERS = 4
# The bytes of a ledger, and the ms in which it is written. "today" is pubnet ledger 63092990, written at once.
CASES = {"generated": (LEDGER_BYTES, WINDOW_MS), "pipe": (LEDGER_BYTES, WINDOW_MS), "today": (986760, 0.0)}
SERVER, CLIENT, PORT = "10.93.0.1", "10.93.0.2", 8462
# The same link as that of `sluice ledger bench --link 5gbit`.
SHAPE = "rate 5gbit burst 128kb latency 20ms"
READY_SECONDS = 10
# The limits of a valid trial, as in capture.py.
ELSEWHERE_PERCENT_MAX = 15
STEAL_PERCENT_MAX = 0.5
CLONE_NEWNET, PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 0x40000000, 1, 36
STOPS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
LIBC = ctypes.CDLL(None, use_errno=True)
Process = subprocess.Popen[bytes]


class Tool(NamedTuple):
    name: str
    server: list[str]
    client: list[str]


class Ledger(NamedTuple):
    size: int
    chunks: int
    # From the first byte at the server until the client has verified the ledger.
    pipeline_ns: int
    # The same from the last byte.
    delivery_ns: int


def say(kind: str, value: dict[str, Any]) -> None:
    """Prints one line for the caller."""
    print(kind, json.dumps(value), flush=True)


def call(name: str, *arguments: int) -> None:
    """Calls a function of the C library."""
    if getattr(LIBC, name)(*arguments) != 0:
        raise OSError(f"{name}: {os.strerror(ctypes.get_errno())}")


def link() -> tuple[int, int]:
    """Returns the namespaces of server and client, and stays in the second. They vanish with this process."""
    hosts = []
    for _ in range(2):
        call("unshare", CLONE_NEWNET)
        hosts.append(os.open("/proc/self/ns/net", os.O_RDONLY))
    server, client = hosts
    for host, command in [
        (client, f"ip link add to-server type veth peer name to-client netns /proc/{os.getpid()}/fd/{server}"),
        (server, f"ip address add {SERVER}/30 dev to-client"),
        (server, "ip link set to-client up"),
        (server, f"tc qdisc add dev to-client root tbf {SHAPE}"),
        (client, f"ip address add {CLIENT}/30 dev to-server"),
        (client, "ip link set to-server up"),
    ]:
        call("setns", host, CLONE_NEWNET)
        subprocess.run(command.split(), check=True)
    return server, client


def real_metas(case: str) -> bytes:
    """The bodies of some ledgers, joined from pubnet's metas as in bench/ledger.rs. Empty without the data."""
    folder = Path(os.environ.get("SLUICE_DATA", HERE / "../../../shared/data")) / "../cases/ledger/data/ledgers"
    paths = sorted(folder.glob("pubnet-63092990.*" if case == "today" else "pubnet-*"))
    pool = b"".join(subprocess.check_output(["zstd", "-dc", path]) for path in paths)
    if not pool or case == "today":
        return pool
    step = len(pool) // REAL_LEDGERS
    pool *= LEDGER_BYTES // len(pool) + 2
    return b"".join(pool[step * index : step * index + LEDGER_BYTES] for index in range(REAL_LEDGERS))


def source(case: str, interval: float) -> list[str]:
    """The options of a case. Both servers take the same."""
    if case != "generated":
        size, window_ms = CASES[case]
        writer = f"exec python3 ../ledger_writer.py ../{case} {size} {window_ms / 1e3:g} {interval:g}"
        return ["--source", "pipe", "--pipe-cmd", writer]
    pace = ["--synthetic-interval", f"{interval * 1e3:g}ms", "--emit-window", f"{WINDOW_MS * 1e3:g}us"]
    return ["--synthetic-size", str(LEDGER_BYTES), "--synthetic-compressible=true", *pace]


@contextlib.contextmanager
def running(command: list[str], host: int, log: Path) -> Iterator[Process]:
    """Runs a program in a namespace, in the directory of its log."""

    def enter() -> None:
        call("setns", host, CLONE_NEWNET)
        call("prctl", PR_SET_PDEATHSIG, signal.SIGKILL)
        # A new session could get a scheduler group of its own, so this is only a new process group.
        os.setpgid(0, 0)

    with log.open("wb") as out:
        process = subprocess.Popen(
            command,
            cwd=log.parent,
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            preexec_fn=enter,  # noqa: PLW1509
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def end_children() -> None:
    """Ends the remaining children of this process. It inherits the writer from a server that has ended."""
    for path in Path("/proc").glob("[0-9]*"):
        # waitpid fails for every process that is not a child.
        with contextlib.suppress(ChildProcessError):
            if os.waitpid(pid := int(path.name), os.WNOHANG)[0] == 0:
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)


def health() -> dict[str, int]:
    """The counters of the server."""
    with contextlib.closing(http.client.HTTPConnection(SERVER, PORT, timeout=READY_SECONDS)) as connection:
        connection.request("GET", "/healthz")
        return dict(json.load(connection.getresponse()))


def check(ends: dict[str, Process], folder: Path) -> None:
    """Fails if the server or the client has ended."""
    for name, process in ends.items():
        if process.poll() is not None:
            log = (folder / name).read_text(errors="replace").strip()
            raise RuntimeError(f"the {name} ended with {process.returncode}: {log[-300:]}")


def cpu_ms(pid: int) -> float:
    """CPU time of a process with all its threads, also ended ones, but without its children."""
    clock = ctypes.c_int()
    if LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)) != 0:
        raise RuntimeError("a process of the trial has ended")
    return time.clock_gettime_ns(clock.value) / 1e6


def counters(ends: dict[str, Process], folder: Path) -> dict[str, float]:
    """All that is compared before and after the counted ledgers. Times are in ms."""
    check(ends, folder)
    ticks = Path("/proc/stat").read_text().split()[4:9]
    idle, iowait, _, _, steal = (int(count) * 1e3 / os.sysconf("SC_CLK_TCK") for count in ticks)
    return {
        **{name: cpu_ms(process.pid) for name, process in ends.items()},
        "writer": sum(cpu_ms(int(path.read_text())) for path in folder.glob("writer.pid")),
        "wall": time.monotonic() * 1e3,
        "idle": idle + iowait,
        "steal": steal,
        "wire": int(Path("/proc/self/net/dev").read_text().split("to-server:")[1].split()[0]),
        **{name: value for name, value in health().items() if name in ("latest", "raw_fallbacks")},
    }


def live_ledgers(tool: Tool, folder: Path) -> dict[int, Ledger]:
    """The ledgers that the client received live, by sequence number."""
    rows: list[dict[str, Any]]
    if tool.name == PEER:
        rows = list(csv.DictReader((folder / "rows.csv").read_text().splitlines()))
    else:
        rows = [json.loads(line) for line in (folder / "client").read_text().splitlines() if line.startswith("{")]
        for row in rows:
            if row.get("emit_start_ns") and row.get("emit_end_ns"):
                row["pipeline_ns"] = row["received_ns"] - row["emit_start_ns"]
                row["delivery_ns"] = row["received_ns"] - row["emit_end_ns"]
    live = (row for row in rows if row.get("pipeline_ns"))
    columns = ("bytes", "chunks", "pipeline_ns", "delivery_ns")
    return {int(row["sequence"]): Ledger(*(int(row[name]) for name in columns)) for row in live}


def measure(tool: Tool, hosts: tuple[int, int], folder: Path, case: str, asked: argparse.Namespace) -> dict[str, Any]:
    """Runs both ends for the first ledger and some whole intervals. The server gets no request in these."""
    ends: dict[str, Process] = {}
    count, interval = asked.ledgers, asked.interval

    def reach(name: str, least: int) -> dict[str, int]:
        deadline = time.monotonic() + READY_SECONDS + interval
        while time.monotonic() < deadline:
            time.sleep(interval / 5)
            check(ends, folder)
            with contextlib.suppress(ConnectionError):
                if (told := health())[name] >= least:
                    return told
        raise RuntimeError(f'"{name}" of the server did not reach {least}')

    with contextlib.ExitStack() as stack:
        stack.callback(end_children)
        ends["server"] = stack.enter_context(running(tool.server, hosts[0], folder / "server"))
        reach("subscribers", 0)
        ends["client"] = stack.enter_context(running(tool.client, hosts[1], folder / "client"))
        first = reach("subscribers", 1)["latest"] + 1
        # The writer waits for this file.
        (folder / "go").touch()
        reach("latest", first)
        # Both readings lie in the pause between two ledgers.
        time.sleep(interval / 3)
        before = counters(ends, folder)
        time.sleep(max(0, before["wall"] / 1e3 + count * interval - time.monotonic()))
        after = counters(ends, folder)
        ends["client"].terminate()
        ends["client"].wait(READY_SECONDS)
    live = live_ledgers(tool, folder)
    early = [ledger for sequence, ledger in live.items() if sequence <= before["latest"]]
    later = [ledger for sequence, ledger in live.items() if before["latest"] < sequence <= after["latest"]]
    result = figures(early, later, {name: after[name] - before[name] for name in before}, count, case)

    # Only the writer knows how long it has waited. A generator is part of the server.
    writes = [(ledger.pipeline_ns - ledger.delivery_ns) / 1e6 for ledger in later]
    if case != "generated":
        writes = [float(line) for line in (folder / "writes").read_text().split()]
    return {**result, "write_p50_ms": round(statistics.median(writes), 3)}


def p99(values: list[float]) -> float:
    """With less than 100 values this is the highest one."""
    return sorted(values)[math.ceil(99 * len(values) / 100) - 1]


def figures(
    early: list[Ledger], ledgers: list[Ledger], used: dict[str, float], count: int, case: str
) -> dict[str, Any]:
    """The figures of a trial, and whether it is valid. The `early` ledgers came before the counters were read."""
    if not early or not ledgers:
        raise RuntimeError("the first ledger or all later ones did not arrive live")
    size, window_ms = CASES[case]
    delays = [round(ledger.pipeline_ns / 1e6 - window_ms, 3) for ledger in early + ledgers]
    last_bytes = [round(ledger.delivery_ns / 1e6, 3) for ledger in early + ledgers]
    sent, capacity = used["latest"], used["wall"] * os.sysconf("SC_NPROCESSORS_ONLN")
    known = sum(used[name] for name in ("idle", "steal", "server", "client", "writer"))
    elsewhere, steal = 100 * (capacity - known) / used["wall"], 100 * used["steal"] / capacity
    faults = {
        f"the server had {sent} ledgers in {count} intervals": sent != count,
        f"{len(ledgers)} of {sent} ledgers arrived live": len(ledgers) != sent,
        "a ledger had another size": any(ledger.size != size for ledger in ledgers),
        f"steal {steal:.2f} %": steal > STEAL_PERCENT_MAX,
        f"other programs took {elsewhere:.0f} % of a CPU": elsewhere > ELSEWHERE_PERCENT_MAX,
    }
    numbers = {
        "delay_p50_ms": statistics.median(delays),
        "delay_p99_ms": p99(delays),
        "last_byte_p50_ms": statistics.median(last_bytes),
        "last_byte_p99_ms": p99(last_bytes),
        "first_delay_ms": delays[0],
        # A delay can be 0 or less, because the last chunk is written before the end of the window.
        "first_of_later": delays[0] / max(statistics.median(delays[1:]), 0.001),
        "cpu_ms_per_ledger": (used["server"] + used["client"]) / sent,
        **{f"{name}_cpu_ms_per_ledger": used[name] / sent for name in ("server", "client", "writer")},
        # The servers tell only the chunks that are raw because encoding was too slow. The wire's bytes include all.
        "raw_chunks_percent": 100 * used["raw_fallbacks"] / sum(ledger.chunks for ledger in ledgers),
        "wire_percent": 100 * used["wire"] / (sent * size),
        "elsewhere_percent": elsewhere,
        "steal_percent": steal,
    }
    why = "; ".join(reason for reason, found in faults.items() if found)
    lists = {"delays_ms": delays, "last_bytes_ms": last_bytes}
    return {"valid": not why, "why": why, **{name: round(n, 3) for name, n in numbers.items()}, **lists}


def summarize(name: str, trials: list[dict[str, Any]]) -> None:
    """Prints the figures of the valid trials. The percentiles from the last byte are those of all their ledgers."""
    valid = [each for each in trials if each["valid"]]
    print(f"{name}: {len(valid)} of {len(trials)} trials are valid")
    if not valid:
        return
    last_bytes = [value for each in valid for value in each["last_bytes_ms"]]
    for figure, unit, samples in [
        ("last_byte_p99", "ms", [p99(last_bytes)]),
        ("last_byte_p50", "ms", [statistics.median(last_bytes)]),
        ("first_of_later", "x", [each["first_of_later"] for each in valid]),
        ("first_delay", "ms", [each["first_delay_ms"] for each in valid]),
        ("delay_p50", "ms", [each["delay_p50_ms"] for each in valid]),
        ("write_p50", "ms", [each["write_p50_ms"] for each in valid]),
        ("cpu", "ms", [each["cpu_ms_per_ledger"] for each in valid]),
    ]:
        say("figure", {"name": f"{name}/{figure}", "unit": unit, "samples": samples})


def trial(tool: Tool, case: str, hosts: tuple[int, int], place: str, asked: argparse.Namespace) -> dict[str, Any]:
    """One trial in a new directory. If the tool fails, the trial is invalid and has the reason."""
    tool = tool._replace(server=[*tool.server, "--listen", f"{SERVER}:{PORT}", *source(case, asked.interval)])
    with tempfile.TemporaryDirectory(dir=place) as folder:
        try:
            out = measure(tool, hosts, Path(folder), case, asked)
        except (RuntimeError, OSError, ValueError, subprocess.SubprocessError, http.client.HTTPException) as error:
            out = {"valid": False, "why": str(error).replace(folder, ".")}
    commands = (shlex.join([Path(words[0]).name, *words[1:]]) for words in (tool.server, tool.client))
    return {**out, "command": " & ".join(commands)}


def duration(text: str) -> float:
    """Seconds of a time such as 600ms."""
    found = re.fullmatch(r"(\d+)(ms|s)", text)
    if not found or (seconds := int(found[1]) / (1000 if found[2] == "ms" else 1)) < 0.05:
        raise argparse.ArgumentTypeError("write a time of at least 50ms, as 600ms or 1s")
    return seconds


def variant(text: str) -> Tool:
    """The name and the further options of a variant of sluice."""
    found = re.fullmatch(r"([^=]+)=([^;]*);?(.*)", text)
    if not found or found[1] in ("sluice", PEER):
        raise argparse.ArgumentTypeError("write 'NAME=SERVER FLAGS;CLIENT FLAGS' with a new name")
    return Tool(found[1], shlex.split(found[2]), shlex.split(found[3]))


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--sluice", type=os.path.abspath, required=True, metavar="PATH", help="the program")
    add("--peer", type=os.path.abspath, metavar="DIR", help="the directory of corestreamd and benchrunner")
    add("--rounds", type=int, default=5, help="repeats of each measurement")
    add("--ledgers", type=int, default=20, help="ledgers of each trial after the first one")
    add("--interval", type=duration, default="600ms", help="time between the beginnings of two ledgers")
    add("--cases", type=lambda text: text.split(","), default=list(CASES), help="generated, pipe, today")
    add("--variant", type=variant, nargs="+", action="extend", default=[], help="'NAME=SERVE FLAGS;FOLLOW FLAGS'")
    asked = parser.parse_args()
    if min(asked.rounds, asked.ledgers) < 1:
        parser.error("--rounds and --ledgers must be at least 1")
    if not set(asked.cases) <= set(CASES):
        parser.error("the cases are generated, pipe and today")
    if os.geteuid() != 0:
        parser.error("network namespaces need root")
    return asked


def stop(number: int, _frame: object) -> None:
    """Ends the run. A second signal does not interrupt the cleaning."""
    for each in STOPS:
        signal.signal(each, signal.SIG_IGN)
    sys.exit(128 + number)


def main() -> None:
    asked, url = arguments(), f"ws://{SERVER}:{PORT}"
    serve, follow = (
        [asked.sluice, "ledger", "serve", "--insecure=true"],
        [asked.sluice, "ledger", "follow", url, "--json"],
    )
    tools = [Tool("sluice", serve, follow)]
    tools += [Tool(more.name, serve + more.server, follow + more.client) for more in asked.variant]
    lacking = {}
    if asked.peer:
        client = [f"{asked.peer}/benchrunner", "--mode", "remote", "--url", url, "--csv", "rows.csv"]
        tools.append(Tool(PEER, [f"{asked.peer}/corestreamd"], client))
    else:
        lacking[PEER] = "give the directory of its corestreamd and benchrunner with --peer"
    for program in (words[0] for tool in tools for words in (tool.server, tool.client)):
        if not os.access(program, os.X_OK):
            raise OSError(f"{program} is not a program")
    for number in STOPS:
        signal.signal(number, stop)
    call("prctl", PR_SET_CHILD_SUBREAPER, 1)
    hosts = link()
    with tempfile.TemporaryDirectory(prefix="peers-ledger-") as place:
        Path(place, "ledger_writer.py").symlink_to(HERE / "ledger_writer.py")
        for case in asked.cases:
            if case != "generated" and not Path(place, case).write_bytes(real_metas(case)):
                lacking[case] = "no real metas: set SLUICE_DATA"
        say("about", {"lacking": lacking})
        jobs = [(case, tool) for case in asked.cases if case not in lacking for tool in tools]
        done: dict[str, list[dict[str, Any]]] = {}
        for index in range(asked.rounds):
            for case, tool in random.sample(jobs, len(jobs)):
                labels = {"table": "ledger", "case": case, "tool": tool.name, "round": index}
                result = trial(tool, case, hosts, place, asked)
                done.setdefault(f"ledger-{case}/{tool.name}", []).append(result)
                say("trial", {**labels, **result})
        for name, trials in sorted(done.items()):
            summarize(name, trials)


if __name__ == "__main__":
    try:
        main()
    except (OSError, subprocess.CalledProcessError) as failure:
        sys.exit(f"ledger.py: {failure}")
