"""The capture programs of the comparison, and one trial of such a program."""

import contextlib
import json
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from . import capture
from .capture import STORE, Case, Process
from .wire import INTERFACES, ONE_PORT, PROGRAM_CPU, TWO_PORTS, Ports, Wire, build

PCAP_OF_PORT = {name: capture.FOLDER / f"{name}.pcap" for name in INTERFACES}
# For each port. This holds more than 250,000 of the frames. sluice's ring holds 65,536.
BUFFER_MIB = 64
HUGE_PAGES = Path("/sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages")
# With a tap device a frame takes 4 KiB. A ring needs 128 pages, and the UMEM has some more frames.
HUGE_PAGES_NEEDED = 192 * len(INTERFACES)
# libpcap delivers its last block after a timeout of 1 s.
PCAP_DRAIN_SECONDS = 1.1
# Each program as its manual recommends: the command, the words that show its start, and the wait for its last frames.
DEBIAN = {
    "tcpdump": (f"-i PORT -n -Z root -B {BUFFER_MIB * 1024} -s 0 -w FILE", "listening on", PCAP_DRAIN_SECONDS),
    "dumpcap": (f"-i PORT -q -P -B {BUFFER_MIB} -s 65535 -w FILE", "File:", 0.6),
    "netsniff-ng": (f"-i PORT -o FILE -S {BUFFER_MIB}MiB -b {PROGRAM_CPU} -s -A -Q", "Running!", 0.3),
    "xdpdump": ("-i PORT --load-xdp-program --use-pcap --perf-wakeup 64 -w FILE", "listening on", 0),
}


@dataclass(frozen=True)
class Tool:
    """A capture program."""

    # Returns the command of each process. They all share one CPU.
    commands: Callable[[], Sequence[Sequence[str | Path]]]
    # Returns the lost share of the sent frames, from the program's files.
    lost: Callable[[Wire], float]
    ready: str = "listening on"
    drain_seconds: float = 0
    version: str = ""
    needs_huge_pages: bool = False
    ports: Ports = TWO_PORTS


def for_each_port(*words: str) -> list[list[str]]:
    """Return a command for each port, with its names in place of the words PORT and FILE."""
    names = ({"PORT": port, "FILE": str(file)} for port, file in PCAP_OF_PORT.items())
    return [[own.get(word, word) for word in words] for own in names]


def version_of(program: str | Path) -> str:
    """Return the first line of `--version`. Some programs print it as an error."""
    done = subprocess.run([program, "--version"], capture_output=True, text=True, check=False)
    return (done.stdout or done.stderr).strip().partition("\n")[0]


def lost_of_pcap(wire: Wire) -> float:
    """Return the share of the sent frames that the pcap files lack."""
    return 1 - sum(map(wire.count_captured, PCAP_OF_PORT.values())) / wire.sent


def sluice_tool(program: Path, case: Case) -> Tool:
    """Return `sluice run`."""
    return Tool(
        commands=lambda: [capture.sluice_command(program, case)],
        lost=lambda wire: capture.lost_of_store(program, wire, case.record),
        ready=capture.SLUICE_READY,
        version=version_of(program),
        needs_huge_pages="huge_pages" in case.interface,
    )


def other_tool(sluice: Path, case: Case, command: str) -> Tool:
    """Return a program of `--also`."""
    names = {"interface": INTERFACES[0], "interface_b": INTERFACES[1], "store": STORE}
    words = [word.format_map(names) for word in shlex.split(command)]
    if len(words) == 1:
        return sluice_tool(Path(words[0]), case)
    ports = TWO_PORTS if "{interface_b}" in command else ONE_PORT
    return Tool(lambda: [words], lambda wire: capture.lost_of_store(sluice, wire), ports=ports)


def debian_tool(name: str) -> Tool:
    """Return a program of Debian."""
    flags, ready, drain_seconds = DEBIAN[name]
    # Its output must not wait in a buffer.
    commands = for_each_port("stdbuf", "-oL", name, *flags.split())
    return Tool(lambda: commands, lost_of_pcap, ready, drain_seconds, version_of(name))


def peers(sluice: Path, case: Case) -> dict[str, Tool]:
    """Return sluice, the installed programs of Debian, and the two limits."""
    floor = str(build("floor"))
    return {
        "sluice": sluice_tool(sluice, case),
        "sluice again": sluice_tool(sluice, case),
        "sluice, huge pages": sluice_tool(sluice, replace(case, interface="huge_pages = true")),
        **{name: debian_tool(name) for name in DEBIAN if shutil.which(name)},
        "floor": Tool(lambda: for_each_port(floor, "PORT", "FILE"), lost_of_pcap),
        "drop": Tool(lambda: for_each_port(floor, "PORT"), lambda _: 0),
    }


@contextlib.contextmanager
def huge_pages(count: int = HUGE_PAGES_NEEDED) -> Iterator[None]:
    """Add huge pages to the host's pool for a time."""
    before = int(HUGE_PAGES.read_text())
    try:
        HUGE_PAGES.write_text(str(before + count))
        yield
    finally:
        HUGE_PAGES.write_text(str(before))


@contextlib.contextmanager
def system_calls(process: Process, found: dict[str, float], frames: int) -> Iterator[None]:
    """Count the system calls of all threads with perf. Each thread's count begins when the frames do."""
    log = capture.FOLDER / "perf"
    command = ["perf", "stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", str(process.child.pid), "--"]
    # perf starts this command when it counts, and prints the count when the command ends.
    command += ["sh", "-c", "echo counting; read -r _"]
    with (
        log.open("w") as file,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=file) as perf,
    ):
        assert perf.stdout
        perf.stdout.readline()
        yield
    count = re.search(r"^(\d+),", log.read_text(), re.MULTILINE)
    if not count:
        raise RuntimeError(f"perf cannot count system calls: {log.read_text()[:200]}")
    found["calls_per_1000_frames"] = 1000 * int(count[1]) / frames


def core_ns(process_ns: int, thread_ns: int) -> int:
    """Return the time without the writing of files. A program of `--also` reports that time as `write_ns`."""
    if thread_ns or not capture.REPORT.exists():
        return thread_ns
    return process_ns - int(json.loads(capture.REPORT.read_text()).get("write_ns", process_ns))


def settled_ns(processes: list[Process]) -> int:
    """Wait until the processes rest, and return their CPU time."""
    for process in processes:
        process.settle()
    return sum(process.cpu_ns() for process in processes)


def measure(tool: Tool, wire: Wire, rate: float, counts_calls: bool = False) -> dict[str, float]:
    """Send all frames to a new capture, `rate` in a second or at full speed. Times are for one frame."""
    frames, found = wire.laps * wire.lap.frames, dict[str, float]()
    wire.rewind(tool.ports)
    with contextlib.ExitStack() as stack:
        if tool.needs_huge_pages:
            stack.enter_context(huge_pages())
        processes = [stack.enter_context(capture.started(command, tool.ready)) for command in tool.commands()]
        first = processes[0]
        if tool.needs_huge_pages and re.search(r"HugetlbPages:\s+0 ", first.status()):
            raise first.failure("got no huge pages")
        first.settle()
        with system_calls(first, found, frames) if counts_calls else contextlib.nullcontext():
            before_ns = settled_ns(processes)
            thread_before_ns = first.core_ns()
            wire.send(frames, rate)
            time.sleep(tool.drain_seconds)
            process_ns = settled_ns(processes) - before_ns
            thread_ns = first.core_ns() - thread_before_ns
        for process in processes:
            process.stop()
    if core := core_ns(process_ns, thread_ns):
        found["core_ns"] = core / frames
    return found | {
        "frames_per_second": 1e9 * frames / wire.progress.elapsed_ns,
        "lost_ppm": 1e6 * tool.lost(wire),
        "kernel_ns": wire.progress.kernel_ns / frames,
        "process_ns": process_ns / frames,
    }
