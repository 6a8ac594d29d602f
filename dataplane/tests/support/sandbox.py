"""A sandbox for one run of a seeded test: its own network, a disk that can be full, and its processes."""

import ctypes
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

# Only a program that hangs reaches this limit, also on a very busy host.
WAIT_SECONDS_MAX = 90
# From linux/sched.h.
CLONE_NEWNS = 0x20000
CLONE_NEWNET = 0x40000000
# The disk takes memory only for its files. With this size the program does not predict a full disk.
DISK_BYTES = 1 << 42


class ProgramError(Exception):
    """The program breaks a rule, hangs, or ends without a cause."""


def require(holds: object, what: str) -> None:
    """Fail unless a condition holds. `what` describes the failure."""
    if not holds:
        raise ProgramError(what)


def wait(what: str, condition: Callable[[], object], pause_seconds: float = 0.01) -> None:
    """Wait for a condition. The pauses grow, so that a long wait takes little CPU time."""
    began = time.monotonic()
    while not condition():
        waited = time.monotonic() - began
        if waited > WAIT_SECONDS_MAX:
            raise ProgramError(f"waited in vain until {what}")
        time.sleep(pause_seconds * (1 + 20 * min(waited, 2)))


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
        self.folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="sluice-sandbox-")))
        self.disk = self.folder / "disk"
        _tool("mount", "--make-rprivate", "/")
        if self.FOLDER_IN_MEMORY:
            self._mount(self.folder)
        self._mount(self.disk)
        if keep:
            cleanup.callback(_tool, "cp", "-aT", "--sparse=always", self.folder, keep)
        _tool("ip", "link", "set", "lo", "up")

    def _mount(self, path: Path) -> None:
        path.mkdir(exist_ok=True)
        _tool("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "none", path)
        self.cleanup.callback(_tool, "umount", "--lazy", path)

    def resize_disk(self, size: int) -> None:
        """Give the disk another size, in bytes."""
        _tool("mount", "-o", f"remount,size={size}", self.disk)

    def run(self, *words: object, codes: tuple[int, ...] = (0,)) -> subprocess.CompletedProcess[bytes]:
        """Run a command of the program, which must end with one of `codes`."""
        line = [self.program, *map(str, words)]
        done = subprocess.run(line, cwd=self.folder, capture_output=True, timeout=WAIT_SECONDS_MAX, check=False)
        if done.returncode not in codes:
            raise ProgramError(f"{' '.join(line[1:3])} ended with {done.returncode}: {done.stderr.decode()[-600:]!r}")
        return done

    def ended(self, process: subprocess.Popen[bytes]) -> ProgramError:
        """Make the error for a process that should not have ended like this. Its errors are in the file `log`."""
        return ProgramError(f"exit code {process.returncode}: {(self.folder / 'log').read_text()[-600:]!r}")
