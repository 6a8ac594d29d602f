"""A private Stellar network of one validator, with its history archive and a ledger server."""

import http.server
import os
import re
import signal
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

PEER, COMMANDS, ARCHIVE, STREAM, CONTROL = range(21000, 21005)
PASSPHRASE = "Private Test Network ; 2026"
# The wait for one step, in seconds.
PATIENCE = int(os.environ.get("PATIENCE", "150"))
# Accelerated time: one ledger a second, and a checkpoint of 8 ledgers.
COMMON = f"""NETWORK_PASSPHRASE="{PASSPHRASE}"
UNSAFE_QUORUM=true
FAILURE_SAFETY=0
ALLOW_LOCALHOST_FOR_TESTING=true
PEER_AUTHENTICATION_TIMEOUT=10
ARTIFICIALLY_ACCELERATE_TIME_FOR_TESTING=true
"""

Process = subprocess.Popen[bytes]


def run(*words: str, cwd: str = ".") -> str:
    """Return the output of a command that must succeed."""
    done = subprocess.run(words, cwd=cwd, check=False, capture_output=True, text=True, timeout=PATIENCE)
    if done.returncode != 0:
        sys.exit(f"FAILED: {' '.join(words)}: exit code {done.returncode}: {done.stderr}")
    return done.stdout


def stop(child: Process, how: signal.Signals = signal.SIGTERM) -> None:
    """End a process."""
    child.send_signal(how)
    child.wait(PATIENCE)


def get(port: int, path: str) -> str:
    """Return the body of an answer with any status; nothing without a connection."""
    try:
        return str(urllib.request.urlopen(f"http://127.0.0.1:{port}/{path}", timeout=10).read(), "utf-8")
    except urllib.error.HTTPError as error:
        return error.read().decode()
    except OSError:
        return ""


def number(key: str, text: str) -> int:
    """Return the first value of a key in JSON, or 0."""
    found = re.search(rf'"{key}" ?: ?(\d+)', text)
    return int(found[1]) if found else 0


def tip() -> int:
    """Return the validator's last ledger."""
    return number("num", get(COMMANDS, "info"))


def latest() -> int:
    """Return the server's last ledger."""
    return number("latest", get(STREAM, "healthz"))


def health() -> str:
    """Return the server's health."""
    return get(CONTROL, "healthz").strip()


def log() -> str:
    """Return the lines of all servers so far."""
    return Path("log").read_text()


def expect(what: str, is_true: Callable[[], bool]) -> None:
    """Wait for a condition, or end the case."""
    begin = time.monotonic()
    while not is_true():
        if time.monotonic() - begin > PATIENCE:
            sys.exit(f"FAILED: {what}: stored {latest()}, network {tip()}, health {health()!r}")
        time.sleep(0.3)
    print(f"ok: {what} ({time.monotonic() - begin:.0f} s)", flush=True)


def live(when: str) -> None:
    """Wait until the server has a new ledger, and is near the validator."""
    now = tip()
    expect(f"new ledgers {when}", lambda: latest() > max(now, tip() - 3))


def reach(ledger: int) -> None:
    """Wait until the validator has this ledger."""
    expect(f"the network reaches {ledger}", lambda: tip() >= ledger)


def upgrade(version: int) -> None:
    """Let the network vote for a protocol."""
    get(COMMANDS, f"upgrades?mode=set&upgradetime=1970-01-01T00:00:00Z&protocolversion={version}")
    expect(f"protocol {version}", lambda: number("version", get(COMMANDS, "info")) == version)


class Archive(http.server.SimpleHTTPRequestHandler):
    """The history archive. With `stalls`, the next download of transactions gets no answer."""

    root = "validator/archive"
    stalls = False

    def __init__(self, *rest: Any) -> None:  # noqa: ANN401
        super().__init__(*rest, directory=Archive.root)

    def log_message(self, *_: object, **__: object) -> None:
        """Log nothing."""

    def do_GET(self) -> None:
        """Send a file, or wait until the client leaves."""
        if Archive.stalls and "/transactions/" in self.path:
            Archive.stalls = False
            self.rfile.read()
        else:
            super().do_GET()


class Network:
    """The programs of a case. Their files are in the current directory."""

    def __init__(self, sluice: str, core: str, old_core: str | None) -> None:
        self.sluice = sluice
        self.core = core
        self.old_core = old_core
        self.children: list[Process] = []
        self.seed, self.public_key = re.findall(r"\b[SG][A-Z2-7]{55}\b", run(core, "gen-seed"))
        self.protocol = int(re.findall(r"ledger protocol version: (\d+)", run(core, "version"))[0])
        archive = http.server.ThreadingHTTPServer(("127.0.0.1", ARCHIVE), Archive)
        threading.Thread(target=archive.serve_forever, daemon=True).start()

    def start(self, *words: str, cwd: str = ".") -> Process:
        """Start a process that writes to `log` in its directory."""
        with open(f"{cwd}/log", "a") as lines:
            self.children.append(subprocess.Popen(words, cwd=cwd, stdout=lines, stderr=subprocess.STDOUT))
        return self.children[-1]

    def end(self) -> None:
        """End all processes."""
        for child in reversed(self.children):
            try:
                stop(child)
            except subprocess.TimeoutExpired:
                stop(child, signal.SIGKILL)

    def begin(self) -> None:
        """Start the validator of a new history, with the protocol before its newest."""
        os.mkdir("validator")
        # Only a validator asks a time server. Older versions refuse the key.
        no_time_server = 'NTP_DRIFT_CHECK_SERVER=""' * (b"NTP_DRIFT_CHECK_SERVER" in Path(self.core).read_bytes())
        Path("validator/cfg").write_text(f"""{COMMON}{no_time_server}
PEER_PORT={PEER}
HTTP_PORT={COMMANDS}
NODE_SEED="{self.seed} self"
NODE_IS_VALIDATOR=true
LOG_FILE_PATH=""
[QUORUM_SET]
THRESHOLD_PERCENT=100
VALIDATORS=["$self"]
[HISTORY.own]
get="cp archive/{{0}} {{1}}"
put="cp {{0}} archive/{{1}}"
mkdir="mkdir -p archive/{{0}}"
""")
        run(self.core, "new-db", "--conf", "cfg", cwd="validator")
        run(self.core, "new-hist", "own", "--conf", "cfg", cwd="validator")
        self.validator = self.start(self.core, "run", "--conf", "cfg", "--console", cwd="validator")
        reach(2)
        upgrade(self.protocol - 1)
        reach(10)

    def serve(self, first: int = 5, core: str | None = None) -> Process:
        """Start sluice with a captive node."""
        Path("core.cfg").write_text(f"""{COMMON}[[VALIDATORS]]
NAME="one"
HOME_DOMAIN="example.org"
QUALITY="MEDIUM"
PUBLIC_KEY="{self.public_key}"
ADDRESS="127.0.0.1:{PEER}"
HISTORY="curl -sf http://127.0.0.1:{ARCHIVE}/{{0}} -o {{1}}"
""")
        Path("sluice.toml").write_text(f"""core = [{{ name = "one", cpu = {max(os.sched_getaffinity(0))} }}]
control.listen = "127.0.0.1:{CONTROL}"
supervise.node_restart = true
[ledger.serve]
core = "one"
spin = "never"
listen = "127.0.0.1:{STREAM}"
data_dir = "data"
source = "captive"
core_binary = "{core or self.core}"
core_config = "core.cfg"
history_archive_urls = ["http://127.0.0.1:{ARCHIVE}"]
start_ledger = {first}
""")
        return self.start(self.sluice, "run", "sluice.toml")
