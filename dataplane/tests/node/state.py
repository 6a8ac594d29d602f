"""The node's configuration, database and buckets."""

import errno
import fcntl
import os
import re
import sys
from typing import Any

import tomllib

from damage import NO_SCHEMA, fail_to_load, fail_to_open
from process import PROTOCOL, NodeError, abort, log, log_outputs

KEYS = """ALLOW_LOCALHOST_FOR_TESTING ARTIFICIALLY_ACCELERATE_TIME_FOR_TESTING BACKFILL_RESTORE_META
BACKFILL_STELLAR_ASSET_EVENTS BUCKET_DIR_PATH BUCKETLIST_DB_INDEX_PAGE_SIZE_EXPONENT CATCHUP_COMPLETE CATCHUP_RECENT
DATABASE EMIT_CLASSIC_EVENTS INVARIANT_CHECKS PATH_TO_PROTOCOL_23_CORRUPTION_FILE
EMIT_LEDGER_CLOSE_META_EXT_V1 EMIT_SOROBAN_TRANSACTION_META_EXT_V1 ENABLE_SOROBAN_DIAGNOSTIC_EVENTS FAILURE_SAFETY
HISTORY HOME_DOMAINS HTTP_PORT LOG_FILE_PATH NETWORK_PASSPHRASE NODE_IS_VALIDATOR NODE_SEED
PEER_AUTHENTICATION_TIMEOUT PEER_PORT QUORUM_SET UNSAFE_QUORUM VALIDATORS"""
EVENTS_INVARIANT = "EventsAreConsistentWithEntryDiffs"
# Some of the node's invariants.
INVARIANTS = "ConservationOfLumens", "LedgerEntryIsValid", EVENTS_INVARIANT
PAGE_SIZE_EXPONENT_MAX = 31
# A smaller quorum survives no failure.
VALIDATORS_MIN = 4
BUCKETS = 6
# The database's journal grows by this for each ledger, and begins again at its limit.
COMMIT_BYTES = 32 << 10
JOURNAL_BYTES_MAX = 4 << 20


def _text(path: str) -> str:
    if not os.path.exists(path):
        return ""
    with open(path) as file:
        return file.read()


def _log_to(path: str) -> None:
    """Open the log file. Standard error then gets the log only with `--console` (getConfig in CommandLine.cpp)."""
    try:
        log_outputs.append(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644))
    except OSError:
        raise NodeError(f"Could not open log file {path}, check access rights") from None

    if "--console" not in sys.argv:
        log_outputs.remove(2)


def _check_parsed(keys: dict[str, Any]) -> None:
    """Make the checks that follow the parsing. Of the longer texts, only the beginning was recorded."""
    if (path := keys.get("PATH_TO_PROTOCOL_23_CORRUPTION_FILE")) and not os.path.exists(path):
        raise NodeError(f"Failed to load Protocol 23 corruption file: {path}")

    for pattern in keys.get("INVARIANT_CHECKS", []):
        enabled = [name for name in INVARIANTS if re.fullmatch(pattern, name)]
        if not enabled:
            raise NodeError(f"Invariant pattern '{pattern}' did not match any invariants.")
        if EVENTS_INVARIANT in enabled:
            rule = f"{EVENTS_INVARIANT} invariant requires METADATA_OUTPUT_STREAM to be set"
            raise NodeError(f"Invalid configuration: {rule}")


class State:
    """Reads a configuration, and locks its bucket directory."""

    def __init__(self, path: str) -> None:
        with open(path, "rb") as file:
            self.keys = tomllib.load(file)
        for key in self.keys.keys() - KEYS.split():
            raise NodeError(f"Failed to parse '{path}' :Unknown configuration entry: '{key}'")
        if self.keys.get("BACKFILL_STELLAR_ASSET_EVENTS") and not self.keys.get("EMIT_CLASSIC_EVENTS"):
            rule = "BACKFILL_STELLAR_ASSET_EVENTS requires EMIT_CLASSIC_EVENTS to be enabled"
            raise NodeError(f"Failed to parse '{path}' :Invalid configuration: {rule}")
        quorum = self.keys.get("QUORUM_SET", self.keys).get("VALIDATORS", [])
        if len(quorum) < VALIDATORS_MIN and not self.keys.get("UNSAFE_QUORUM"):
            raise NodeError(f"Failed to parse '{path}' :SCP unsafe")
        if log_file := self.keys.get("LOG_FILE_PATH"):
            _log_to(log_file)
        _check_parsed(self.keys)
        self.passphrase: str = self.keys["NETWORK_PASSPHRASE"]
        self.checkpoint_ledgers = 8 if self.keys.get("ARTIFICIALLY_ACCELERATE_TIME_FOR_TESTING") else 64
        self.number = 1
        self.hash = ""
        self._database = self.keys.get("DATABASE", "stellar.db").removeprefix("sqlite3://")
        self._misc = self._database.removesuffix(".db") + "-misc.db"
        self._folder = self.keys.get("BUCKET_DIR_PATH", "buckets")
        self._buckets = [f"{self._folder}/bucket-{index}.xdr" for index in range(BUCKETS)]
        os.makedirs(self._folder, exist_ok=True)
        lock = f"{self._folder}/stellar-core.lock"
        try:
            fcntl.flock(os.open(lock, os.O_CREAT | os.O_RDWR, 0o600), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            causes = "access rights issues or another stellar-core process already running"
            raise NodeError(
                f"unable to flock file: {lock} ({error.strerror}). This can be caused by {causes}"
            ) from None
        self._damage = _text(self._misc) or _text(self._database)
        fail_to_open(self._damage)
        self.has_flipped_bit = _text(self._buckets[0]) == "flipped"

    def create(self) -> None:
        """Make an empty database."""
        self._check_index()
        for path in *self._buckets, self._misc, f"{self._database}-wal":
            open(path, "w").close()
        self.commit(1, "", 0)

    def load(self, *, aborts: bool) -> None:
        """Read the last commit. `aborts`: a damaged ledger state gives signal 6."""
        if not os.path.exists(self._database):
            raise NodeError(NO_SCHEMA)
        fail_to_load(self._damage, aborts=aborts)
        with open(self._database) as file:
            number, self.hash, before, protocol = file.read().split("\n")
        self.number = int(number)
        if before != self.passphrase:
            key = "NETWORK_PASSPHRASE"
            raise NodeError(f'{key} "{self.passphrase}" does not match previous {key} "{before}"')
        self._check_index()
        if int(protocol) > PROTOCOL:
            raise NodeError('General("protocol exceeds configured max")')
        if missing := sum(not os.path.exists(path) for path in self._buckets):
            log("Ledger ERROR", f"{missing} buckets are missing from bucket directory '{self._folder}'")
            fail_to_load("bucket_missing", aborts=aborts)

    def _check_index(self) -> None:
        """Check the key that `offline-info` does not reach without a database."""
        key = "BUCKETLIST_DB_INDEX_PAGE_SIZE_EXPONENT"
        if self.keys.get(key, 0) > PAGE_SIZE_EXPONENT_MAX:
            raise NodeError(f"{key} must be less than 32")

    def commit(self, number: int, ledger_hash: str, protocol: int) -> None:
        """Store and sync the last closed ledger."""
        try:
            with open(f"{self._database}-wal", "ab") as journal:
                if journal.tell() >= JOURNAL_BYTES_MAX:
                    journal.truncate(0)
                journal.write(bytes(COMMIT_BYTES))
            with open(f"{self._database}.new", "w") as file:
                print(number, ledger_hash, self.passphrase, protocol, sep="\n", end="", file=file, flush=True)
                os.fdatasync(file)
            os.replace(file.name, self._database)
        except OSError as error:
            if error.errno == errno.ENOSPC:
                abort("fatal error during commit to LedgerTxnRoot: Cannot commit transaction. database or disk is full")
            raise
        self.number = number
        self.hash = ledger_hash

    def checkpoint_of(self, number: int) -> int:
        """Give the last ledger of the checkpoint that has this one."""
        return number | (self.checkpoint_ledgers - 1)

    def published(self, tip: int) -> int:
        """Give the last ledger of the latest complete checkpoint."""
        return self.checkpoint_of(tip + 1) - self.checkpoint_ledgers
