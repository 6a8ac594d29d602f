"""A host in a network with three more hosts, and the programs that an operator keeps running on them."""

import errno
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

from host import Host
from sandbox import Process, ProgramError, exit_code

# The source is the sandbox itself. The hub and the near leaf mirror the source, and the far leaf mirrors the hub.
SOURCE, HUB, NEAR, FAR = HOSTS = ("source", "hub", "near", "far")
ADDRESS = {host: f"10.8.0.{number}" for number, host in enumerate(HOSTS, 1)}
SWITCH = "switch"


class Lan(Host):
    """Each host has a port of one switch, and its own memory for rings in the folder of its name."""

    FOLDER_IN_MEMORY = True

    def __init__(self, case: str, cleanup: ExitStack, keep: Path | None) -> None:
        super().__init__(case, cleanup, keep)
        self._cuts: list[str] = []
        self._full: list[str] = []
        self._tables = count()

        for name in HUB, NEAR, FAR, SWITCH:
            self._namespace(name).touch()
            self._on(SOURCE, "unshare", f"--net={self._namespace(name)}", "true")
            cleanup.callback(self._on, SOURCE, "umount", "--lazy", self._namespace(name))
        self._ip(SWITCH, "link add name bridge up type bridge mcast_snooping 0")

        for host in HOSTS:
            cable = f"link add name lan up type veth peer name to-{host} netns {self._namespace(SWITCH)}"
            self._ip(host, cable, f"address add {ADDRESS[host]}/24 dev lan", "link set lo up")
            self.mount("tmpfs", self.folder / host)
        self._ip(SWITCH, *(f"link set to-{host} up master bridge" for host in HOSTS))

    def _namespace(self, name: str) -> Path:
        return self.folder / f"{name}.net"

    def entering(self, host: str) -> list[str]:
        """Give the words before a command that runs on a host."""
        return [] if host == SOURCE else ["nsenter", f"--net={self._namespace(host)}"]

    def _on(self, host: str, *words: object, lines: str = "") -> None:
        subprocess.run([*self.entering(host), *map(str, words)], input=lines, text=True, check=True)

    def _ip(self, host: str, *lines: str) -> None:
        self._on(host, "ip", "-batch", "-", lines="\n".join(lines))

    def mount(self, kind: str, path: Path) -> None:
        """Mount a file system. It goes with the sandbox's folder, after the end of the programs."""
        path.mkdir()
        self._on(SOURCE, "mount", "-t", kind, "none", path)

    def ring(self, host: str) -> Path:
        """Give the path of a host's ring or copy."""
        return self.folder / host / "ring"

    @contextmanager
    def cut(self, host: str) -> Iterator[None]:
        """Let the switch drop all packets from and to a host, whose own link stays up."""
        self._cuts.append(host)
        self._ip(SWITCH, f"link set to-{host} nomaster")
        yield
        self._cuts.remove(host)
        if host not in self._cuts:
            self._ip(SWITCH, f"link set to-{host} master bridge")

    @contextmanager
    def lossy(self, host: str, percent: int, protocols: str) -> Iterator[None]:
        """Drop a share of the packets that reach a host."""
        table = f"ip loss{next(self._tables)}"
        rule = f"meta l4proto {{ {protocols} }} numgen random mod 100 <= {percent - 1} drop"
        self._on(host, "nft", f"table {table} {{ chain in {{ type filter hook input priority 0; {rule}; }}; }}")
        yield
        self._on(host, "nft", f"delete table {table}")

    @contextmanager
    def full(self, host: str) -> Iterator[None]:
        """Leave no room for another ring on a host."""
        memory = self.folder / host
        self._full.append(host)
        if self._full.count(host) == 1:
            # The margin is for a ring that a mirror makes meanwhile.
            self._on(SOURCE, "mount", "-o", f"remount,size={shutil.disk_usage(memory).used + (2 << 20)}", memory)
        with (memory / "filler").open("ab", buffering=0) as filler:
            try:
                while True:
                    filler.write(bytes(1 << 16))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
        yield
        self._full.remove(host)
        if host not in self._full:
            (memory / "filler").unlink()


class Service:
    """Something that faults stop or freeze. They can overlap, so it runs again only after the last one."""

    def __init__(self) -> None:
        self.process: Process | None = None
        self.is_frozen = False
        self._stops = 0

    def start(self) -> None:
        """Begin to run."""
        raise NotImplementedError

    def stop(self, how: signal.Signals) -> None:
        """End as after this signal."""
        raise NotImplementedError

    @contextmanager
    def stopped(self, how: signal.Signals = signal.SIGTERM) -> Iterator[None]:
        """Stop, and start again afterwards."""
        self._stops += 1
        if self._stops == 1:
            self._thaw()
            self.stop(how)
        yield
        self._stops -= 1
        if self._stops == 0:
            self.start()

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Freeze the process, if one runs."""
        if self.process:
            self.process.send_signal(signal.SIGSTOP)
            self.is_frozen = True
        yield
        self._thaw()

    def _thaw(self) -> None:
        if self.process and self.is_frozen:
            self.process.send_signal(signal.SIGCONT)
        self.is_frozen = False


class Program(Service):
    """A command that must never end by itself. It adds to the files NAME.out and NAME.log."""

    def __init__(self, lan: Lan, host: str, name: str, *words: object) -> None:
        super().__init__()
        self.host = host
        self.name = f"{host}-{name}"
        self.words = list(map(str, words))
        # The exit code of each run, negative for a signal.
        self.codes: list[int] = []
        self._lan = lan
        self._out = lan.folder / f"{self.name}.out"
        self.start()

    def start(self) -> None:
        """Start the command."""
        out = os.open(self._out, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        try:
            self.process = self._lan.spawn(self._lan.entering(self.host) + self.words, f"{self.name}.log", out)
        finally:
            os.close(out)

    def stop(self, how: signal.Signals) -> None:
        """Send a signal, and wait for the end."""
        assert self.process
        self.check()
        self.process.send_signal(how)
        self.codes.append(exit_code(self.process))
        self.process = None

    def check(self) -> None:
        """Fail if the command has ended by itself."""
        if self.process and self.process.poll() is not None:
            raise ProgramError(f"{self.name} has ended with {self.process.returncode}: {self.log()[-600:]!r}")

    def log(self) -> str:
        """Give the errors of all runs."""
        return (self._lan.folder / f"{self.name}.log").read_text(errors="replace")
