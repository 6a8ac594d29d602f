#!/usr/bin/env -S python3 -SB
"""A stand-in for stellar-core 27.1. See README.md.

Tests start it hundreds of times, so each command imports only its own modules.
"""

import os
import resource
import signal
import sys
import time

from process import POLL_SECONDS, PROTOCOL, NodeError, log, stops
from stream import Folder


def _flag(name: str) -> str:
    return sys.argv[sys.argv.index(name) + 1] if name in sys.argv else ""


def _stream() -> int:
    path = _flag("--metadata-output-stream") or os.devnull
    return int(path[3:]) if path.startswith("fd:") else os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)


def _play(network: Folder) -> None:
    """Write the ledgers after `lcl`, whatever they are."""
    while not stops:
        if ledger := network.after(int(network.number("lcl", 1))):
            network.apply(ledger, 3)
            network.show_commit(ledger)
        else:
            time.sleep(POLL_SECONDS)


def _with_state(command: str) -> int:
    from state import State

    state = State(_flag("--conf") or "stellar-core.cfg")
    if command == "new-db":
        state.create()
        return 0
    state.load(aborts=command == "run")
    code = 0
    if command == "run" and state.keys.get("NODE_IS_VALIDATOR"):
        import validator

        validator.run(state)
    elif command == "run":
        import follower

        follower.run(state, _stream())
    elif command == "catchup":
        import follower

        last, count = map(int, sys.argv[2].split("/"))
        code = follower.catch_up(state, last, count, _stream() if _flag("--metadata-output-stream") else None)
    elif command not in ("offline-info", "new-hist"):
        raise NodeError(f"the stand-in has no command {command}")
    if command in ("offline-info", "catchup") and code != 2:
        ledger = f'"ledger" : {{\n"hash" : "{state.hash}",\n"num" : {state.number}\n}}'
        print(f'{{\n"info" : {{\n{ledger},\n"network" : "{state.passphrase}",\n"protocol_version" : {PROTOCOL}\n}}\n}}')
    return code


def _main(command: str) -> int:
    signal.signal(signal.SIGTERM, lambda number, _: stops.append(number))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if folder := os.environ.get("NODE_DIR"):
        with open(f"{folder}/calls", "a") as calls:
            print(*sys.argv[1 : 3 if command == "catchup" else 2], file=calls)
    if command == "version":
        line = f"ledger protocol version: {PROTOCOL}"
        print(f"v{PROTOCOL}.1.0\n{line}\nsoroban-env-host versions: \n    host[0]:\n        {line}")
    elif command == "gen-seed":
        print(f"Secret seed: S{'A' * 55}\nPublic: G{'A' * 55}")
    elif sys.argv[1:] == ["run"] and folder:
        _play(Folder(folder))
    else:
        try:
            return _with_state(command)
        except NodeError as error:
            request = "Please report this bug along with this log file if this was not expected"
            log("default FATAL", f"Got an exception: {error}", request)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(_main(sys.argv[1]))
