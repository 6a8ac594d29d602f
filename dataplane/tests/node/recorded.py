"""Compares the stand-in with the recorded calls of the real node.

The arguments are the folder of `calls.json`, and the file with the calls of a damaged node.
"""

import fcntl
import gzip
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from follower import ADDRESS
from stream import ledgers_of, replace

NODE = Path(__file__).resolve().with_name("node.py")
CALLS = 27
# It equals `BOUND` in support/wait.rs.
WAIT_SECONDS_MAX = 300
PASSPHRASE = "Private Test Network ; 2026"
CONFIG = f"""NETWORK_PASSPHRASE = "{PASSPHRASE}"
UNSAFE_QUORUM = true
ARTIFICIALLY_ACCELERATE_TIME_FOR_TESTING = true
PEER_PORT = 0
HISTORY.one.get = "false"
"""

Call = dict[str, Any]


def _wait(condition: Callable[[], object]) -> None:
    end = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        assert time.monotonic() < end, Path("log").read_text()
        time.sleep(0.01)


def _await_log(text: str, count: int = 1) -> None:
    _wait(lambda: Path("log").read_text().count(text) >= count)


def _start(arguments: list[str], variables: dict[str, str], config: str = "cfg") -> subprocess.Popen[bytes]:
    words = ["sh", "-c", 'exec "$@" >out 2>log 3>stream', "sh", sys.executable, "-SB", str(NODE), *arguments]
    for name in "log", "stream":
        Path(name).write_bytes(b"")
    return subprocess.Popen([*words, "--conf", config], env={**os.environ, "NODE_DIR": ".", **variables})


def _prepare(situation: str, cleanup: ExitStack) -> dict[str, str]:
    """Make a situation from the state that the call before has left. Give the node's variables."""
    config = CONFIG
    if situation == "another node runs in the directory":
        fcntl.flock(cleanup.enter_context(Path("buckets/stellar-core.lock").open()), fcntl.LOCK_EX)  # noqa: SIM115
    elif situation == "after kill -9":
        with _start(["run"], {"NODE_SECOND": "100"}) as node:
            _await_log("Joining")
            node.kill()
    elif situation == "database of another passphrase":
        config = CONFIG.replace(PASSPHRASE, "Other Network")
    elif situation == "PEER_PORT in use":
        port = cleanup.enter_context(socket.create_server((ADDRESS, 0))).getsockname()[1]
        config = CONFIG.replace("PORT = 0", f"PORT = {port}")
    elif situation == "buckets are missing":
        shutil.rmtree("buckets")
    elif situation.startswith("the network was reset"):
        replace("tip", 80)
        assert _start(["catchup", "71/0"], {}).wait(WAIT_SECONDS_MAX) == 0
        os.replace("upgrades", "meta")
    elif situation == "the disk is full":
        replace("tip", 200)
        assert _start(["catchup", "174/0"], {}).wait(WAIT_SECONDS_MAX) == 0
        os.symlink("/dev/full", "stellar.db.new")
        cleanup.callback(os.remove, "stellar.db.new")
    replace("cfg", config)
    seconds = {
        "after catchup 20/0 (SIGTERM after 22 s)": 100,
        "ledger is not in the archive (SIGTERM after 10 s)": 0.05,
    }
    protocol = 26 if situation.startswith("version 26") else 27
    return {"NODE_SECOND": str(seconds.get(situation, 0)), "NODE_PROTOCOL": str(protocol)}


def _errors(lines: list[str]) -> list[str]:
    """Give error lines without their times, node names, hashes and archive names."""
    varying = r"^\d\S+ (G\w+ )?|\b[0-9a-f]{6,64}\b|(?<=stale archive )\w+"
    return [re.sub(varying, "", line) for line in lines if " INFO] " not in line]


def _facts(output: str) -> list[str]:
    return re.findall(r'^v.*|ledger protocol version.*|"(?:num|network|protocol_version)" : [^,\n]*', output)


def _play(call: Call) -> None:
    situation = call["situation"]
    expected = _errors(call["stderr_errors"])
    with ExitStack() as cleanup:
        node = _start(call["arguments"], _prepare(situation, cleanup), "bad.cfg" if "key" in situation else "cfg")
        cleanup.callback(node.kill)
        if "never ends" in situation:
            _await_log(expected[-1])
            replace("tip", 190)
            _await_log(expected[-1], 2)
            expected.append(expected[-1])
        elif call.get("ledgers"):
            _wait(lambda: ledgers_of("stream"))
            replace("tip", call["ledgers"][1])
            _wait(lambda: call["ledgers"][1] in ledgers_of("stream"))
        elif "SIGTERM" in situation:
            _await_log("\n", max(len(expected), 1))
        if "SIGTERM" in situation or "never ends" in situation:
            assert node.poll() is None, situation
            node.terminate()
        code = node.wait(WAIT_SECONDS_MAX)
    errors = _errors(Path("log").read_text().splitlines())
    assert code == call.get("exit", -call.get("signal", 0)), (situation, code, errors)
    # A late signal lets the node try once more.
    assert set(errors) == set(expected) if "SIGTERM" in situation else errors == expected, (situation, errors)
    written = list(ledgers_of("stream"))
    if situation != "the disk is full":
        assert written[:1] + written[-1:] == call.get("ledgers", []), (situation, written)
    output = Path("out").read_text()
    if call.get("stdout", "").startswith("(JSON"):
        assert json.loads(output)["info"]["ledger"]["num"], situation
    elif "stdout" in call:
        assert _facts(output) == _facts(call["stdout"]), (situation, output)


def _play_damaged(call: Call) -> None:
    situation = call["situation"]
    for path in Path().glob("stellar*.db"):
        path.unlink()
    assert _start(["new-db"], {}).wait(WAIT_SECONDS_MAX) == 0
    if situation == "bucket_missing":
        os.remove("buckets/bucket-0.xdr")
    else:
        replace("stellar-misc.db", situation)
    with _start(call["arguments"], {"NODE_SECOND": "100"}) as node:
        if call.get("exit") == "still running":
            _await_log("Joining")
            node.terminate()
        else:
            assert node.wait(WAIT_SECONDS_MAX) == call.get("exit", -call.get("signal", 0)), call
    errors = [line for line in _errors(Path("log").read_text().splitlines()) if "Please report" not in line]
    assert errors == _errors(call["stderr_errors"]), (call, errors)


def _main(recorded: Path, damaged: Path) -> None:
    calls = json.loads((recorded / "calls.json").read_text())
    assert len(calls) == CALLS
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        for name, source in ("meta", "node-a"), ("upgrades", "upgrades"):
            Path(name).write_bytes(gzip.decompress((recorded / f"{source}.xdr.gz").read_bytes()))
        replace("bad.cfg", f"NO_SUCH_KEY = 1\n{CONFIG}")
        replace("tip", 43)
        for call in calls:
            _play(call)
        replace("cfg", CONFIG)
        for call in json.loads(damaged.read_text()):
            _play_damaged(call)


if __name__ == "__main__":
    _main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve())
