"""Starts a capture program, reads its CPU time, and proves what it has stored."""

import contextlib
import ctypes
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from .traffic import PORT, Feed, address
from .wire import INTERFACES, MEMORY, PROGRAM_CPU, SENDER_CPU, TWO_PORTS, Ports, Wire, run

# The files of the running trial.
FOLDER = MEMORY / "trial"
STORE, REPORT, RING = (FOLDER / name for name in ("store", "report.json", "ring"))
CONTROL = "127.0.0.1:9480"
SLUICE_READY = "running; stop with"
# For a start and for a stop. Under callgrind on a busy host they take about 10 s.
PATIENCE_SECONDS = 120
PR_SET_PDEATHSIG = 1
# The exit code for a store that has lost records.
INCOMPLETE = 3
# Longer than a nap.
REST_SECONDS = 0.005
# The share of a CPU below which a program rests. It must be above that of two cores that only nap.
REST_SHARE = 0.25
# The smallest default ring takes so many frames.
RING_FRAMES = 32_768
# These frames open the streams, and do not count. A new stream holds its messages for 20 ms.
FIRST_FRAMES, START_SECONDS = 4096, 0.05
RECORD_HEAD_BYTES, SEGMENT_MIB_MIN = 32, 4
# The worker of each port.
QUEUES = ("first queue", "second queue")
WORKERS = (*QUEUES, "arbiter", "store")
CPU_OF_CORE = {"main": PROGRAM_CPU, "other": SENDER_CPU}


@dataclass(frozen=True)
class Case:
    """A feed, and how sluice takes it."""

    feed: Feed = field(default_factory=Feed)
    ports: Ports = TWO_PORTS
    publishes: bool = False
    # The groups are divided between so many feeds.
    feeds: int = 1
    zstd: int = 0
    record: str = "merged"
    segment_mib: int = 64
    store: Path = STORE
    # More lines for these tables of the configuration.
    core: str = ""
    interface: str = ""
    feed_keys: str = ""
    store_keys: str = ""
    # These workers are not on the main core, but on one that shares the sender's CPU.
    apart: tuple[str, ...] = ()
    # In a trial with full rings, so many frames of both sides wait at a time.
    waiting_frames: int = RING_FRAMES


CASES = {
    "tops": Case(),
    "groups": Case(Feed(groups=48, lag=200)),
    "mold": Case(Feed("moldudp64", vlan=100)),
    "cme": Case(Feed("cme-mdp3")),
    "publish": Case(publishes=True),
}


def configuration(case: Case) -> str:
    """Return a configuration."""
    core = {worker: "other" if worker in case.apart else "main" for worker in WORKERS}
    lines = []
    for name, cpu in CPU_OF_CORE.items():
        if name in core.values():
            lines += ["[[core]]", f'name = "{name}"', f"cpu = {cpu}", case.core]
    for port in sorted(set(case.ports)):
        lines += ["[[interface]]", f'name = "{INTERFACES[port]}"', f'cores = ["{core[QUEUES[port]]}"]', case.interface]
    lines += ["[[store]]", 'name = "main"', f'path = "{case.store}"', f'core = "{core["store"]}"']
    lines += [f'segment = "{case.segment_mib}MiB"', f"zstd = {case.zstd}", case.store_keys]
    for feed in range(case.feeds):
        lines += ["[[feed]]", f'name = "bench{feed or ""}"', f'protocol = "{case.feed.protocol}"']
        lines += [f'core = "{core["arbiter"]}"', 'store = "main"', f'record = "{case.record}"']
        lines += [f'publish = "{RING}"' if case.publishes else "", case.feed_keys]
        for side, name in enumerate("AB"):
            groups = [f"{address(side, group)}:{PORT}" for group in range(feed, case.feed.groups, case.feeds)]
            lines += ["[[feed.side]]", f'name = "{name}"', f'interface = "{INTERFACES[case.ports[side]]}"']
            lines += [f"groups = {json.dumps(groups)}"]
            lines += [f"vlan = {case.feed.vlan}", 'join = "off"'] if case.feed.vlan else []
    return "\n".join([*lines, "[control]", f'listen = "{CONTROL}"', ""])


def segment_mib(wire: Wire) -> int:
    """Return a size of which the messages fill a little more than two segments.

    sluice allocates two segments at its start, and one more for each full one. With this size it pays during the
    trial for about as many pages as it writes, like the other programs.
    """
    packets = wire.lap.packets
    stored_bytes = wire.laps * (packets.message_bytes + RECORD_HEAD_BYTES * packets.messages)
    return max(SEGMENT_MIB_MIN, int(stored_bytes / 2.05) >> 20)


def sluice_command(program: Path, case: Case) -> list[str | Path]:
    """Write the configuration, and return the command that runs it."""
    path = MEMORY / "run.toml"
    path.write_text(configuration(case))
    return [program, "run", path, "--report", REPORT]


def new_folder() -> None:
    """Delete the files of the last trial."""
    shutil.rmtree(FOLDER, ignore_errors=True)
    FOLDER.mkdir()


class LossError(RuntimeError):
    """A capture lacks frames or messages."""


class Process:
    """A running program. It ends with this script."""

    def __init__(self, command: Sequence[str | Path], cpus: set[int], variables: dict[str, str]) -> None:
        def prepare() -> None:
            os.sched_setaffinity(0, cpus)
            ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)

        self.name = Path(command[0]).name
        self.cpus = cpus
        environment = {**os.environ, "SLUICE_LOG": "info", **variables}
        with tempfile.NamedTemporaryFile(prefix="log-", dir=FOLDER, delete=False) as file:
            self.log = Path(file.name)
            self.child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, env=environment, preexec_fn=prepare
            )

    def failure(self, what: str) -> RuntimeError:
        """Return an error with the end of the log."""
        return RuntimeError(f"{self.name} {what}: {self.log.read_text(errors='replace')[-2000:]}")

    def await_words(self, words: str) -> None:
        """Wait until the log has these words."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while words not in self.log.read_text(errors="replace"):
            if self.child.poll() is not None or time.monotonic() > deadline:
                raise self.failure("does not start")
            time.sleep(0.005)

    def cpu_ns(self) -> int:
        """Return the CPU time of all threads, also of the kernel's workers and of threads that have ended."""
        clock = ctypes.c_int()
        if ctypes.CDLL(None).clock_getcpuclockid(self.child.pid, ctypes.byref(clock)) != 0:
            raise self.failure("has ended")
        return time.clock_gettime_ns(clock.value)

    def threads(self, file: str) -> Iterator[tuple[str, str]]:
        """Yield the name of each thread, and one of its files in /proc."""
        for thread in Path(f"/proc/{self.child.pid}/task").iterdir():
            # The kernel's workers can end at any time.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                yield (thread / "comm").read_text().strip(), (thread / file).read_text()

    def status(self) -> str:
        """Return its file `status` in /proc."""
        return Path(f"/proc/{self.child.pid}/status").read_text()

    def core_thread(self) -> int:
        """Return the thread ID of the main core of sluice."""
        return int(dict(self.threads("stat"))["sluice-main"].split()[0])

    def core_ns(self, core: str = "main") -> int:
        """Return the CPU time of a core of sluice. Other threads write its files.

        The other core includes the compressor, which has the CPU of a store's own core.
        """
        names = {f"sluice-{core}"} | ({"store-zstd"} if core == "other" else set())
        return sum(int(text.split()[0]) for name, text in self.threads("schedstat") if name in names)

    def _sleeps(self) -> dict[str, tuple[bool, int]]:
        """Return for each thread whether it wants a CPU, and how often it has slept (proc_pid_status(5))."""
        found = {}
        for _, text in self.threads("status"):
            values = dict(line.split(":", 1) for line in text.splitlines())
            found[values["Pid"]] = ("running" in values["State"], int(values["voluntary_ctxt_switches"]))
        return found

    def settle(self, seconds: float = REST_SECONDS) -> None:
        """Wait until the program has used little CPU time for so long, and no thread waits for a CPU.

        A core that naps does not count as waiting, although it often wakes while this script has its CPU.
        """
        deadline = time.monotonic() + PATIENCE_SECONDS
        earlier = self._sleeps()
        while time.monotonic() < deadline:
            before_ns = self.cpu_ns()
            time.sleep(seconds)
            is_quiet = self.cpu_ns() - before_ns < seconds * 1e9 * REST_SHARE
            now = self._sleeps()
            naps = [sleeps - earlier.get(thread, (True, sleeps))[1] for thread, (runs, sleeps) in now.items() if runs]
            if is_quiet and all(count > 1 for count in naps):
                return
            earlier = now
        raise self.failure("does not come to rest")

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Stop all threads for a time, so that frames wait in the ring."""
        self.child.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.child.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        yield
        self.child.send_signal(signal.SIGCONT)

    def stop(self) -> int:
        """Send Ctrl-C, and return the exit code."""
        self.child.send_signal(signal.SIGINT)
        return self.child.wait(PATIENCE_SECONDS)


@contextlib.contextmanager
def started(
    command: Sequence[str | Path], ready: str, on_both_cpus: bool = False, variables: dict[str, str] | None = None
) -> Iterator[Process]:
    """Start a program on the last CPU, and wait for the words `ready`."""
    process = Process(command, {SENDER_CPU, PROGRAM_CPU} if on_both_cpus else {PROGRAM_CPU}, variables or {})
    try:
        process.await_words(ready)
        yield process
    finally:
        process.child.kill()
        process.child.wait()


def send_full_rings(
    wire: Wire, process: Process, frames: int, rest_seconds: float = REST_SECONDS, waiting: int = RING_FRAMES
) -> None:
    """Send frames while the program is paused, a ring at a time. So all its batches are full."""
    for sent in range(0, frames, waiting):
        with process.paused():
            wire.send(min(waiting, frames - sent))
        process.settle(rest_seconds)


def lost_of_store(sluice: Path, wire: Wire, record: str = "merged") -> float:
    """Return the share that is lost: of the messages in the store, or of the frames of both sides. 0 is proved."""
    report = json.loads(REPORT.read_text())
    # A program of `--also` reports like one queue.
    received = sum(queue["received"] for queue in (report["capture"]["queues"] if "capture" in report else [report]))
    streams = json.loads(run(sluice, "store", "info", "--json", STORE, codes=(0, INCOMPLETE)))["streams"]
    messages = wire.sent // wire.lap.frames * wire.lap.packets.messages
    records = {"merged": messages, "raw": wire.sent, "both": messages + wire.sent}[record]
    lost = max(1 - received / wire.sent, abs(1 - sum(stream["data_records"] for stream in streams) / records))
    if not lost:
        run(sluice, "store", "verify", STORE)
    return float(lost)


def require_complete(sluice: Path, wire: Wire, process: Process, record: str = "merged") -> None:
    """Stop the capture. It must have received each frame and stored each message."""
    code = process.stop()
    if code != 0:
        raise process.failure(f"ended with exit code {code}")
    if lost := lost_of_store(sluice, wire, record):
        raise LossError(f"{process.name} lost {100 * lost:.4f} % of {wire.sent} frames")
