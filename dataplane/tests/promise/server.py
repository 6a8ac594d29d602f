"""The ledger server and its source. The test is the node: it writes into a FIFO that the source's command copies."""

import json
import os
import select
import sys
import time
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from host import Host, Json, body_of
from network import FIRST, Network
from sandbox import WAIT_SECONDS_MAX, Process, ProgramError, control, exit_code, wait

PORT, CONTROL_PORT, UPSTREAM_PORT = 8462, 8463, 8464
URL = f"ws://127.0.0.1:{PORT}"
PASSPHRASE = "A network of tests"
# A source of the test: "captive" with the stand-in for stellar-core, which has a state and can fail.
STAND_IN = "stand-in"
# It needs only the latest ledgers.
PUBLISHED_LEDGERS = 64
# A node that never fails, and writes at the test's pace. The file `applied` has its last ledger.
NODE = """#!/bin/sh
cd "${0%/*}"
case $1 in
new-db) echo 1 > applied ;;
catchup) echo "${2%/*}" > applied ;;
offline-info) echo "\\"num\\" : $(cat applied)" ;;
run) exec cat fifo >&3 ;;
esac
"""


@dataclass
class Keys:
    """The keys of `[ledger.serve]` that a trial changes."""

    source: str
    retention: int
    backlog_bytes: str
    segment_bytes: str
    chunk_size: str
    compress: str
    sync: str
    drain: str = "1h"
    reset: bool = False


class Server:
    """One process of `sluice run`. A relay has an upstream server too."""

    def __init__(self, host: Host, network: Network, keys: Keys) -> None:
        self._host, self._network, self.keys = host, network, keys
        self._upstream: Process | None = None
        self._fifo: int | None = None
        (host.folder / "fifo").unlink(missing_ok=True)
        os.mkfifo(host.folder / "fifo")
        host.cleanup.callback(self._close)
        if keys.source == "follow":
            self._start_upstream()
        elif keys.source == STAND_IN and not (host.disk / "node").exists():
            publish(host, network)
        (host.folder / "sluice.toml").write_text(self._configuration())
        self.process = host.start("run", "sluice.toml", log="log")

    def _start_upstream(self) -> None:
        self._upstream = self._host.start(
            *("ledger", "serve", "--listen", f"127.0.0.1:{UPSTREAM_PORT}", "--spin", "never", "--retention", 1 << 20),
            *("--source", "pipe", "--pipe-cmd", "exec ./node run", "--data-dir", f"upstream-{time.monotonic_ns()}"),
        )
        self.process = self._upstream
        set_node(self._host, FIRST - 1)
        self.send()
        tip = f'"latest":{self._network.tip},'.encode()
        wait("the upstream has all ledgers", lambda: tip in body_of(UPSTREAM_PORT, "/healthz"))

    def _configuration(self) -> str:
        folder = self._host.folder
        sources: dict[str, Json] = {
            "pipe": {"pipe_cmd": "exec ./node run"},
            "file": {"file_dir": "meta.xdr", "renumber": False, "cadence": "0s", "emit_window": "0s"},
            "follow": {"upstream": f"ws://127.0.0.1:{UPSTREAM_PORT}", "start_ledger": FIRST},
            STAND_IN: {
                "source": "captive",
                "core_binary": f"{folder}/stand-in",
                "core_config": "node.cfg",
                "storage_dir": "disk/node",
                "history_archive_urls": ["http://127.0.0.1:1/"],
            },
            "captive": {
                "core_binary": f"{folder}/node",
                "core_config": "node.cfg",
                "storage_dir": "storage",
                "history_archive_urls": ["http://127.0.0.1:1/"],
                "start_ledger": FIRST,
            },
        }
        fixed = {"core": "a", "listen": f"127.0.0.1:{PORT}", "data_dir": "disk/data", "spin": "never"}
        keys = fixed | asdict(self.keys) | sources[self.keys.source]
        cpus = sorted(os.sched_getaffinity(0))
        return (
            f'[[core]]\nname = "a"\ncpu = {cpus[os.getpid() % len(cpus)]}\nidle = "park"\n'
            f"[supervise]\nnode_restart = {json.dumps(self.keys.source == STAND_IN)}\n"
            f"{control(CONTROL_PORT)}[ledger.serve]\n"
        ) + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items())

    def _require_running(self) -> None:
        if self.process.poll() is not None:
            raise self.ended()

    def ended(self) -> ProgramError:
        """Make the error for a process that should not have ended like this."""
        return self._host.ended(self.process)

    def status(self) -> Json:
        """Give the ledger part of `/status`."""
        body = b""

        def answers() -> bool:
            nonlocal body
            self._require_running()
            body = body_of(CONTROL_PORT, "/status")
            return b'"ledger":' in body

        wait("the server answers", answers)
        status: Json = json.loads(body)["ledger"]
        return status

    def await_node(self) -> int:
        """Wait until the node runs, and give its FIFO."""

        def runs() -> bool:
            self._require_running()
            if self._fifo is None:
                # Without a reader the call fails with ENXIO.
                with suppress(OSError):
                    self._fifo = os.open(self._host.folder / "fifo", os.O_WRONLY | os.O_NONBLOCK)
            return self._fifo is not None

        wait("the node runs", runs)
        assert self._fifo is not None
        return self._fifo

    def send(self, per_second: int = 0) -> None:
        """Let the node write its ledgers up to the tip: at this rate, or all at once."""
        if self.keys.source == STAND_IN:
            publish(self._host, self._network)
            set_node(self._host, self._network.tip)
            return
        fifo, tip = self.await_node(), self._network.tip
        first = int((self._host.folder / "applied").read_text()) + 1
        for part in [(number, number) for number in range(first, tip + 1)] if per_second else [(first, tip)]:
            rest = memoryview(self._network.stream(*part))
            while rest:
                if not select.select([], [fifo], [], WAIT_SECONDS_MAX)[1]:
                    raise ProgramError("the server does not read its source")
                rest = rest[os.write(fifo, rest) :]
            time.sleep(1 / per_second if per_second else 0)
        set_node(self._host, tip)

    def await_end(self) -> int:
        """Wait for the end of the process, and give its exit code."""
        code = exit_code(self.process)
        if self._upstream:
            self._upstream.kill()
            self._upstream.wait()
        self._close()
        return code

    def _close(self) -> None:
        if self._fifo is not None:
            os.close(self._fifo)
            self._fifo = None


def install_node(host: Host) -> None:
    """Write the files of a node that has no ledger yet."""
    (host.folder / "node").write_text(NODE)
    (host.folder / "node").chmod(0o755)
    quorum = "UNSAFE_QUORUM=true\nARTIFICIALLY_ACCELERATE_TIME_FOR_TESTING=true\n[QUORUM_SET]"
    (host.folder / "node.cfg").write_text(f'NETWORK_PASSPHRASE="{PASSPHRASE}"\n{quorum}\n')
    set_node(host, FIRST - 1)


def install_stand_in(host: Host, protocol: int) -> None:
    """Install a program that knows this protocol."""
    program = Path(__file__).resolve().parents[1] / "node/node.py"
    variables = f"NODE_DIR='{host.folder}' NODE_PROTOCOL={protocol}"
    new = host.folder / "new"
    new.write_text(f"#!/bin/sh\n{variables} exec '{sys.executable}' -SB '{program}' \"$@\"\n")
    new.chmod(0o755)
    new.replace(host.folder / "stand-in")


def publish(host: Host, network: Network) -> None:
    """Let the stand-in see a network."""
    (host.folder / "new").write_bytes(network.stream(max(FIRST, network.tip - PUBLISHED_LEDGERS), network.tip))
    (host.folder / "new").replace(host.folder / "meta")


def set_node(host: Host, applied: int) -> None:
    """Let the node continue after this ledger."""
    (host.folder / "applied").write_text(f"{applied}\n")
