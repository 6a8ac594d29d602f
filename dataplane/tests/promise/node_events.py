"""Events in which the node fails. They run the stand-in for stellar-core, with `node_restart`."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from random import Random

from events import add_segments, event
from host import body_of
from network import PROTOCOL, Network
from sandbox import ProgramError, wait
from server import CONTROL_PORT, STAND_IN, install_stand_in, publish
from trial import Trial

# The archive has a ledger after this many more.
CHECKPOINT = 8
SEGMENT_LEDGERS = 25
OLD_PROGRAM = "protocol exceeds configured max"
AT_THE_LIMIT = "no more ledgers are deleted: half of the ledgers"


@contextmanager
def _stand_in(trial: Trial) -> Iterator[None]:
    """Let the stand-in continue the history. At the end it must give ledgers again, and leave no gap."""
    trial.stop()
    install_stand_in(trial.host, PROTOCOL)
    trial.close(CHECKPOINT)
    trial.start(replace(trial.keys, source=STAND_IN))
    trial.settle()
    yield
    trial.close(CHECKPOINT)
    trial.settle()
    trial.stop()
    if list(trial.account.data_dir.glob("ledgers/node-failed-*")):
        raise ProgramError("a node that gives ledgers again still counts as failed")
    shutil.rmtree(trial.host.disk / "node")
    trial.start()


def _is_unhealthy(trial: Trial, words: str) -> bool:
    trial.server.status()
    return words.encode() in body_of(CONTROL_PORT, "/healthz")


def _await_reason(trial: Trial, words: str) -> None:
    wait(f"the health has {words!r}", lambda: _is_unhealthy(trial, words))


@event
def node_in_trouble(trial: Trial, random: Random) -> None:
    """Let the node lose a bucket, be too old for its database, or meet another history. Perhaps restart the server."""
    host = trial.host
    kind = random.choice(["bucket", "protocol", "history"])
    with _stand_in(trial):
        if kind == "history":
            other = Network(random)
            other.close(trial.network.tip, 0)
            publish(host, other)
            _await_reason(trial, "another history")
        else:
            if kind == "bucket":
                next(host.disk.glob("node/buckets/bucket-*")).unlink()
            else:
                install_stand_in(host, PROTOCOL - 1)
            (host.folder / "crash").write_text(str(trial.close(1)[0]))
            trial.send()
            _await_reason(trial, "signal 6" if kind == "bucket" else OLD_PROGRAM)
        if kind != "bucket" and random.getrandbits(1):
            trial.restart(trial.server.keys)
            _await_reason(trial, "cannot recover" if kind == "history" else OLD_PROGRAM)
        install_stand_in(host, PROTOCOL)


def _press(trial: Trial) -> None:
    """Take all free space, and give the node a ledger."""
    trial.host.set_disk(full=True)
    trial.close(1, 0)
    trial.server.send()


def _has_caught_up(trial: Trial) -> bool:
    """Give whether the node and the server have written the latest ledger."""
    status = trial.server.status()
    committed = int((trial.host.folder / "lcl").read_text())
    return committed == status["latest"] == trial.network.tip and not status["memory_bytes"]


@event
def node_on_full_disk(trial: Trial, random: Random) -> None:
    """Fill the common disk: the node must recover. Do so after each ledger: half of the ledgers must stay."""
    account = trial.account
    add_segments(trial, 16, random.choice([2000, 7000]))
    with _stand_in(trial):

        def has_failed() -> bool:
            """Give the node one ledger on a full disk. The server's own write can fail first, and make room."""
            oldest = trial.server.status()["oldest"]
            _press(trial)
            account.deletable["full_disk"] = (oldest + SEGMENT_LEDGERS + trial.network.tip) // 2
            wait("the commit ends", lambda: is_full() or _has_caught_up(trial))
            return is_full()

        def is_full() -> bool:
            return any(account.data_dir.glob("ledgers/node-keeps-*"))

        def is_at_limit() -> bool:
            if _has_caught_up(trial):
                _press(trial)
            return _is_unhealthy(trial, AT_THE_LIMIT)

        wait("the node fails", has_failed)
        trial.settle()
        wait("the deletions stop", is_at_limit, 0.05)
        trial.kill()
        logged = len((trial.host.folder / "log").read_text())
        trial.start(trial.server.keys)
        wait(
            "the limit still holds",
            lambda: is_at_limit() and AT_THE_LIMIT in (trial.host.folder / "log").read_text()[logged:],
        )
        trial.host.set_disk(full=False)
        # The server's exit code may show its failed writes.
        trial.may_drop = True
    account.deletable["full_disk"] = 0
    next(account.data_dir.glob("ledgers/node-keeps-*")).unlink()
