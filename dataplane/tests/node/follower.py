"""The commands `catchup` and `run` of a node that is no validator."""

import os
import socket
import time

from process import POLL_SECONDS, PROTOCOL, abort, log, pause, stops
from state import State
from stream import Folder, Ledger, ledgers_of

# The recorded pauses after each try for a checkpoint.
RETRY_SECONDS = 1, 2, 3, 5, 16, 21, 44, 75, 193, 380, 0
# Peers have this many ledgers. A node that is further behind needs the archive.
PEER_LEDGERS = 12
SHORT_STOP_SECONDS = 3
LONG_STOP_SECONDS = 35
# The silence after a wrong ledger.
DIVERGED_SECONDS = 39
# The real node takes its port on all addresses. This one is not reachable from other hosts.
ADDRESS = "127.0.0.2"


def _network(state: State) -> Folder:
    if path := os.environ.get("NODE_DIR"):
        return Folder(path)
    host, port = state.keys["VALIDATORS"][0]["ADDRESS"].split(":")
    with socket.create_connection((host, port)) as validator:
        return Folder(validator.makefile().read())


def _download(state: State, command: str, checkpoint: int) -> dict[int, Ledger]:
    """Give the ledgers up to a checkpoint; none if the archive lacks it."""
    if (path := os.environ.get("NODE_DIR")) and not os.path.exists(f"{path}/downloads"):
        if os.path.exists(f"{path}/archive"):
            return ledgers_of(f"{path}/archive")
        network = _network(state)
        return network.ledgers() if checkpoint <= network.tip() else {}
    remote = f"transactions/00/00/00/transactions-{checkpoint:08x}.xdr.gz"
    for words in command.format(remote, "download.gz").split(), ["gzip", "-df", "download.gz"]:
        if os.spawnvp(os.P_WAIT, words[0], words):
            return {}
    return ledgers_of("download")


def _fetch(state: State, checkpoint: int) -> dict[int, Ledger]:
    """Ask the archives in turn, with growing pauses."""
    archives = [(one["NAME"], one["HISTORY"]) for one in state.keys.get("VALIDATORS", []) if "HISTORY" in one]
    archives += [(name, one["get"]) for name, one in state.keys.get("HISTORY", {}).items()]
    for attempt, seconds in enumerate(RETRY_SECONDS):
        name, command = archives[attempt % len(archives)]
        if checkpoint in (ledgers := _download(state, command, checkpoint)):
            return ledgers
        log("History ERROR", f"Missing HAS for ledger {checkpoint}: maybe stale archive {name}")
        if not pause(seconds):
            break
    return {}


def catch_up(state: State, last: int, count: int, stream: int | None) -> int:
    """Bring the database to a ledger, and give the exit code."""
    if last <= state.number:
        return 2
    if not (ledgers := _fetch(state, state.checkpoint_of(last))):
        return 3
    if stream is not None:
        before = state.number if state.number > 1 else max(state.published(last - count), 1)
        for number in range(before + 1, last + 1):
            ledgers[number].write(stream)
    state.commit(last, ledgers[last].hash, ledgers[last].protocol)
    log("default INFO", "* Catchup finished.")
    return 0


def _join(state: State, network: Folder) -> None:
    """Wait until the peers or the archive have the next ledger."""
    is_new = state.number == 1 and not state.keys.get("CATCHUP_COMPLETE")
    is_behind = not is_new and network.tip() - state.number > PEER_LEDGERS
    pause(LONG_STOP_SECONDS if is_behind else SHORT_STOP_SECONDS)
    while (is_new or is_behind) and not stops:
        checkpoint = state.published(network.tip())
        if checkpoint >= max(network.tip() - PEER_LEDGERS, 2) and (ledgers := _fetch(state, checkpoint)):
            if is_new:
                state.commit(checkpoint, ledgers[checkpoint].hash, ledgers[checkpoint].protocol)
            return
        time.sleep(POLL_SECONDS)


def _refuses(state: State, ledger: Ledger) -> bool:
    """Log why the node cannot apply a ledger."""
    failed = "Catchup material failed verification - {}, propagating failure"
    if ledger.protocol > PROTOCOL:
        advice = "Upgrade this stellar-core installation to newest version"
        log("History ERROR", failed.format("unsupported ledger version"), advice)
        return True
    if state.hash in ("", ledger.previous):
        return False
    new = f"[seq={ledger.number}, hash={ledger.hash:.6}]"
    own = f"[seq={state.number}, hash={state.hash:.6}]"
    if state.has_flipped_bit:
        pause(DIVERGED_SECONDS)
    else:
        log("Herder ERROR", f"validateValue i:{ledger.number} can't prepare txSet {ledger.hash:.6} for apply")
    if state.checkpoint_of(state.number) != state.number:
        claimed = f"claimed ledger [seq={state.number}, hash={ledger.previous:.6}]"
        log("History ERROR", f"Bad ledger-header history entry: {claimed} does not agree with LCL {own}")
    log(
        "History ERROR",
        f"Bad hash-chain: {new} wants prev hash {ledger.previous:.6} but actual prev hash is {state.hash:.6}",
        f"Bad ledger-header history entry: claimed ledger {new} previous hash does not agree with LCL: {own}",
        failed.format("hash mismatch"),
        "It is possible that your bucket storage or database is corrupted. "
        "Restore latest backup or reset this instance to fix this issue.",
    )
    return True


def _stay_failed(network: Folder) -> None:
    log("History FATAL", "Catchup failed and cannot recover")
    seen = 0
    while not stops:
        if seen != (tip := network.tip()):
            seen = tip
            log("History FATAL", "Skipping catchup: incompatible core version or invalid local state")
        time.sleep(POLL_SECONDS)


def run(state: State, stream: int) -> None:
    """Follow the network until SIGTERM. The signal does not interrupt a ledger."""
    with socket.socket() as peers:
        try:
            peers.bind((ADDRESS, state.keys.get("PEER_PORT", 11625)))
        except OSError as error:
            abort(f'current exception: std::system_error({error.errno}, "{error.strerror}", "bind: {error.strerror}")')
        network = _network(state)
        log("default INFO", "Joining the network")
        _join(state, network)
        while not stops:
            if not (ledger := network.after(state.number)):
                time.sleep(POLL_SECONDS)
            elif _refuses(state, ledger):
                _stay_failed(network)
            else:
                if state.has_flipped_bit:
                    ledger = ledgers_of(f"{network.path}/diverged").get(ledger.number, ledger)
                network.apply(ledger, stream)
                state.commit(ledger.number, ledger.hash, ledger.protocol)
                network.show_commit(ledger)
