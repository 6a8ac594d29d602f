"""A sandbox for one run of a seeded test: its own network, a disk that can be full, and its processes.

Each wait ends at `WAIT_SECONDS_MAX`. At its end, a sandbox prints its logs and the state of each thread that still
runs. `seeded.observe` keeps that report, so that only a failed case shows it.
"""

import ctypes
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

# Only a program that hangs reaches this limit, also on a very busy host. It equals `BOUND` in wait.rs.
WAIT_SECONDS_MAX = 300
# A report shows this much of the end of each log: about 100 lines.
SHOWN_BYTES_MAX = 16 << 10
# From linux/sched.h.
CLONE_NEWNS = 0x20000
CLONE_NEWNET = 0x40000000
# The disk takes memory only for its files. With this size the program does not predict a full disk.
DISK_BYTES = 1 << 42

Process = subprocess.Popen[bytes]


class ProgramError(Exception):
    """The program breaks a rule, hangs, or ends without a cause."""


def require(holds: object, what: str) -> None:
    """Fail unless a condition holds. `what` describes the failure."""
    if not holds:
        raise ProgramError(what)


def _threads(process: int) -> Iterator[str]:
    """Give a line for each thread of a process and of its descendants, from the files of proc_pid_task(5)."""
    # A thread or a process can end meanwhile.
    with suppress(FileNotFoundError, ProcessLookupError):
        for task in Path(f"/proc/{process}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                # A process has one case at a time, so the test's own threads only lead to that case's programs.
                if process != os.getpid():
                    name, _, rest = (task / "stat").read_text().rpartition(") ")
                    yield f"process {process}, thread {name}): state {rest[0]}, wchan {(task / 'wchan').read_text()}"
                for child in (task / "children").read_text().split():
                    yield from _threads(int(child))


def _waited_in_vain(what: str) -> ProgramError:
    """Report the threads at once: the test can end a process before its sandbox does."""
    print(f"--- the threads after the wait until {what}", *_threads(os.getpid()), sep="\n  ", file=sys.stderr)
    return ProgramError(f"waited in vain until {what}")


def wait(what: str, condition: Callable[[], object], pause_seconds: float = 0.01) -> None:
    """Wait for a condition. The pauses grow, so that a long wait takes little CPU time."""
    began = time.monotonic()
    while not condition():
        waited = time.monotonic() - began
        if waited > WAIT_SECONDS_MAX:
            raise _waited_in_vain(what)
        time.sleep(pause_seconds * (1 + 20 * min(waited, 2)))


def exit_code(process: Process) -> int:
    """Wait for the end of a process."""
    try:
        return process.wait(WAIT_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        raise _waited_in_vain(f"{process.args!r} ends") from None


def get(port: int, path: str) -> tuple[int, bytes]:
    """Give the status and the body of an answer on the loopback. The status is 0 if nothing listens."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS_MAX)) as connection:
        try:
            connection.request("GET", path)
        except ConnectionRefusedError:
            return 0, b""
        response = connection.getresponse()
        return response.status, response.read()


def control(port: int) -> str:
    """Write the section `[control]`. No busy host reaches its limits, whose defaults are 10 s."""
    return f'[control]\nlisten = "127.0.0.1:{port}"\ndrain = "1h"\nstall = "1h"\n'


def _tool(*words: str | Path) -> None:
    subprocess.run(words, check=True)


class Sandbox:
    """Moves the calling thread into new namespaces. `cleanup` ends the processes and removes the files."""

    # Whether the files beside the disk are in memory too.
    FOLDER_IN_MEMORY = False

    def __init__(self, program: str, cleanup: ExitStack, keep: Path | None) -> None:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot make namespaces: run this as root")
        self.program = program
        self.cleanup = cleanup
        # The variables of each process that starts afterwards.
        self.environment = dict(os.environ)
        self._processes: list[Process] = []
        self._logs: set[Path] = set()
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sluice-sandbox-")))
        self.disk = self.folder / "disk"
        _tool("mount", "--make-rprivate", "/")
        if self.FOLDER_IN_MEMORY:
            self._mount(self.folder)
        self._mount(self.disk)
        if keep:
            cleanup.callback(_tool, "cp", "-aT", "--sparse=always", self.folder, keep)
        cleanup.callback(self._end_processes)
        _tool("ip", "link", "set", "lo", "up")

    def _end_processes(self) -> None:
        for process in self._processes:
            if process.poll() is None:
                print(f"--- {process.args!r} still runs", *_threads(process.pid), sep="\n  ", file=sys.stderr)
        for log in sorted(self._logs):
            if text := log.read_bytes()[-SHOWN_BYTES_MAX:].decode(errors="replace").rstrip():
                print(f"--- the end of {log}", text, sep="\n", file=sys.stderr)

        for process in self._processes:
            with process:
                process.kill()

    def _mount(self, path: Path) -> None:
        path.mkdir(exist_ok=True)
        _tool("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "none", path)
        self.cleanup.callback(_tool, "umount", "--lazy", path)

    def resize_disk(self, size: int) -> None:
        """Give the disk another size, in bytes."""
        _tool("mount", "-o", f"remount,size={size}", self.disk)

    def spawn(self, line: list[str], log: str, stdout: int = subprocess.DEVNULL, **variables: str) -> Process:
        """Start a command line. Its errors go to the end of the file `log`."""
        environment = self.environment | variables
        with (self.folder / log).open("ab") as file:
            process = subprocess.Popen(line, cwd=self.folder, env=environment, stdout=stdout, stderr=file)
        self._processes.append(process)
        self._logs.add(self.folder / log)
        return process

    def run(self, *words: object, codes: tuple[int, ...] = (0,)) -> subprocess.CompletedProcess[bytes]:
        """Run a command of the program, which must end with one of `codes`."""
        line, pipe = [self.program, *map(str, words)], subprocess.PIPE
        with subprocess.Popen(line, cwd=self.folder, env=self.environment, stdout=pipe, stderr=pipe) as process:
            try:
                printed, log = process.communicate(timeout=WAIT_SECONDS_MAX)
            except subprocess.TimeoutExpired as error:
                raise _waited_in_vain(f"{line} ends: {(error.stderr or b'')[-600:]!r}") from None
            finally:
                process.kill()

        done = subprocess.CompletedProcess(line, process.returncode, printed, log)
        if done.returncode not in codes:
            raise ProgramError(f"{' '.join(line[1:3])} ended with {done.returncode}: {log.decode()[-600:]!r}")
        return done

    def ended(self, process: Process) -> ProgramError:
        """Make the error for a process that should not have ended like this. Its errors are in the file `log`."""
        return ProgramError(f"exit code {process.returncode}: {(self.folder / 'log').read_text()[-600:]!r}")
