"""The events. Each leaves the server running, and excuses only the ledgers that it may turn into a gap."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from random import Random

from host import require_none, segments
from network import FIRST, Network, span
from sandbox import ProgramError, exit_code, wait
from server import URL, set_node
from trial import EXIT_HOST, Trial, choose_keys

# Counts and sizes of ledgers. Each burst has more bytes than the smallest backlog.
BURSTS = (600, 2000), (40, 50_000), (6, 600_000)
# More ledgers than the default backlog has buffers.
LONG_BURST = 5000, 500
# Failed writes after which a full disk has had its effect.
FAILED_WRITES = 6
SEGMENT_HEADER_BYTES = 512

Action = Callable[[Trial, Random], None]
ACTIONS: dict[str, Action] = {}


def event(action: Action) -> Action:
    """Add an event to the list."""
    ACTIONS[action.__name__] = action
    return action


def _close_burst(trial: Trial, count: int, size: int) -> None:
    # A burst deletes at most 48 segments, so that a seed stays short.
    count = min(count, 3 * trial.keys.retention)
    trial.close(count, size, excused=trial.may_overrun)


def _with_subscriber(trial: Trial, per_second: int) -> None:
    subscriber = trial.host.start("ledger", "follow", URL)
    wait("the subscriber is connected", lambda: trial.server.status()["subscribers"])
    trial.send(per_second)
    subscriber.kill()


def add_segments(trial: Trial, count: int, size: int = 2000) -> None:
    """Write at least this many short segments."""
    if trial.keys.retention != 400 or trial.may_overrun:
        trial.keys = replace(trial.keys, retention=400, backlog_bytes="1GiB")
        trial.restart()
    trial.close(count * 400 // 16, size)
    trial.settle()


@event
def burst(trial: Trial, random: Random) -> None:
    """Write ledgers as fast as the server reads them, and perhaps stop it at once."""
    _close_burst(trial, *random.choice([LONG_BURST, *BURSTS]))
    if random.getrandbits(1):
        _with_subscriber(trial, 0)
    else:
        trial.send()
        trial.restart()


@event
def steady(trial: Trial, random: Random) -> None:
    """Write ledgers at a fixed rate, with a subscriber."""
    per_second = random.choice([20, 150, 300, 1000])
    trial.close(per_second // 5)
    _with_subscriber(trial, per_second)


@event
def live(trial: Trial, random: Random) -> None:
    """Let the node catch up with its network: from now on ledgers are new."""
    trial.network.is_live = True
    burst(trial, random)


@event
def file(trial: Trial, random: Random) -> None:
    """Play a file without pauses. It begins with some stored ledgers."""
    trial.stop()
    first, trial.may_drop = trial.network.tip + 1 - random.randrange(5), False
    _close_burst(trial, *random.choice(BURSTS))
    codes = [0, EXIT_HOST] if trial.may_drop else [0]
    (trial.host.folder / "meta.xdr").write_bytes(trial.network.stream(first, trial.network.tip))
    trial.start(replace(trial.keys, source="file"))
    if trial.server.await_end() not in codes:
        raise trial.server.ended()
    trial.account.check_directory()
    set_node(trial.host, trial.network.tip)
    trial.start()


@event
def kill(trial: Trial, random: Random) -> None:
    """Kill the server while it writes."""
    _close_burst(trial, *random.choice(BURSTS))
    trial.server.send()
    trial.kill()
    trial.start()


@event
def moved_node(trial: Trial, random: Random) -> None:
    """Let the node continue at an earlier or a later ledger."""
    trial.stop()
    trial.close(random.randrange(30), excused=True)
    set_node(trial.host, trial.network.tip - random.randrange(40))
    trial.start()


@event
def changed_keys(trial: Trial, random: Random) -> None:
    """Start with another source, retention and so on."""
    trial.stop()
    trial.keys = choose_keys(random)
    trial.start()


def _fill_disk(trial: Trial, random: Random, pinned: set[Path]) -> None:
    """Write to a full disk. Deleting a `pinned` segment frees nothing, and one try must be enough to learn that."""
    end = random.choice([None, None, trial.kill, trial.stop])
    if end == trial.stop:
        # The stop waits this long for room, and 5 s more.
        trial.restart(replace(trial.keys, drain="100ms"))
        trial.settle()
    failed = trial.server.status()["no_space"]
    trial.host.set_disk(full=True)
    trial.close(*random.choice([(5, 5000), (40, 50_000)]), excused=True)
    trial.account.deletable["full_disk"] = trial.network.tip
    retained = {
        path for path in pinned if max(trial.host.ledgers_of(path), default=0) > trial.account.deletable["retention"]
    }
    trial.send()

    def has_had_effect() -> bool:
        status = trial.server.status()
        return bool(status["memory_bytes"] == 0 or status["no_space"] >= failed + FAILED_WRITES)

    wait("the writes fail, or have room", has_had_effect)
    if (count := sum(not path.exists() for path in retained)) > 1:
        raise ProgramError(f"a full disk has deleted {count} segments for no space")
    if end:
        end()
    trial.host.set_disk(full=False)
    if end:
        trial.start()
    trial.settle()
    trial.account.read_log()
    trial.account.deletable["full_disk"] = 0


@event
def full_disk(trial: Trial, random: Random) -> None:
    """Fill the disk."""
    _fill_disk(trial, random, set())


@event
def full_disk_with_reader(trial: Trial, random: Random) -> None:
    """Fill the disk while an export waits for a slow backup. It pins no segment."""
    # More bytes than the export keeps in its buffer.
    add_segments(trial, 4, 20_000)
    first = max((gap["last"] + 1 for gap in trial.server.status()["gaps"]), default=trial.server.status()["oldest"])
    flags = "--out", "-", "--start", first
    reader = trial.host.start("ledger", "export", trial.account.data_dir, *flags, stdout=subprocess.PIPE)
    assert reader.stdout
    reader.stdout.read(1)
    _fill_disk(trial, random, set())
    reader.kill()


@event
def full_disk_with_links(trial: Trial, random: Random) -> None:
    """Fill the disk while a backup has hard links to all segments."""
    add_segments(trial, 4)
    trial.check()
    backup, pinned = trial.host.new_folder(), set(segments(trial.account.data_dir))
    for path in pinned:
        os.link(path, backup / path.name)
    _fill_disk(trial, random, pinned)
    shutil.rmtree(backup)


def _restore(trial: Trial, backup: Path) -> None:
    """Copy each segment of a backup whose name is free."""
    trial.settle()
    trial.stop()
    target = trial.account.data_dir / "ledgers"
    copied = [path for path in segments(backup) if not (target / path.name).exists()]
    trial.account.owed |= trial.host.ledgers_of(*copied)
    for path in copied:
        shutil.copy(path, target)
    trial.start()


@event
def old_backup(trial: Trial, random: Random) -> None:
    """Copy a backup over a directory that has continued since."""
    trial.stop()
    backup = shutil.copytree(trial.account.data_dir, trial.host.new_folder(), dirs_exist_ok=True)
    trial.start()
    trial.close(random.choice([10, 150]))
    _restore(trial, backup)


@event
def new_disk(trial: Trial, random: Random) -> None:
    """Continue in an empty directory, then copy the earlier segments into it."""
    add_segments(trial, 3)
    trial.stop()
    backup = trial.account.data_dir.rename(trial.host.new_folder())
    trial.account.owed.clear()
    set_node(trial.host, trial.network.tip - random.choice([0, 0, 5]))
    trial.start(replace(trial.keys, source="pipe"))
    trial.close(random.randrange(40))
    _restore(trial, backup)


@event
def foreign_segment(trial: Trial, random: Random) -> None:
    """Copy a segment of another history into the directory. It must stay, and be named."""
    trial.stop()
    # Of two histories, the server takes the one that closed last.
    host, other, folder = trial.host, Network(random, close_time=1), trial.host.new_folder()
    # With this retention each ledger gets a segment, so the last one has a name that is free.
    count = int(segments(trial.account.data_dir)[-1].stem.partition("-")[2]) + 1
    other.close(max(count, trial.network.tip - FIRST + random.randint(-3, 3)), 0)
    (host.folder / "other.xdr").write_bytes(other.stream(other.tip - count + 1, other.tip))
    source = "--source", "pipe", "--pipe-cmd", "cat other.xdr >&3"
    flags = "--listen", "127.0.0.1:0", "--spin", "never", "--retention", 16, "--data-dir", folder
    host.run("ledger", "serve", *source, *flags)
    copy = Path(shutil.copy(segments(folder)[-1], trial.account.data_dir / "ledgers"))
    trial.start()
    trial.check()
    trial.stop()
    if not copy.exists() or copy.name not in json.dumps(host.gaps(trial.account.data_dir)):
        raise ProgramError("a segment of another history is deleted, or not named")
    copy.unlink()
    trial.start()


def _flip_bit(path: Path, at: int) -> None:
    with path.open("r+b") as segment:
        os.pwrite(segment.fileno(), bytes([os.pread(segment.fileno(), 1, at)[0] ^ 1]), at)


def _write_behind_damaged_header(trial: Trial, path: Path) -> None:
    """Write more ledgers to a segment whose header is damaged. `ledger gaps` names the file, and later the gap."""
    data_dir = trial.account.data_dir
    first = trial.network.tip + 1
    trial.settle()
    # If the segment was full, the next one shows where the gap ends.
    if path == segments(data_dir)[-1]:
        report = trial.host.gaps(data_dir, "--verify")
        if path.name not in json.dumps(report["faults"]):
            raise ProgramError(f"`ledger gaps` does not name the damaged segment: {report}")
    while path == segments(data_dir)[-1]:
        trial.settle()
    trial.account.excused |= span(first, trial.network.tip) - trial.host.ledgers_of(segments(data_dir)[-1])


@event
def damage(trial: Trial, random: Random) -> None:
    """Change a bit of a segment, cut it or delete it. A bit can also change while the server runs."""
    add_segments(trial, 3)
    trial.check()
    kind = random.choice(["bit", "bit while running", "header", "cut", "delete"])
    if kind != "bit while running":
        trial.stop()
    # Nothing shows that ledgers were before the oldest one.
    path = random.choice(segments(trial.account.data_dir)[-3:])
    trial.account.excused |= trial.host.ledgers_of(path)
    at = random.randrange(64 if kind == "header" else path.stat().st_size)
    if kind == "delete":
        path.unlink()
    elif kind == "cut":
        os.truncate(path, at)
    else:
        _flip_bit(path, at)
    if kind != "bit while running":
        trial.start()
    elif at < SEGMENT_HEADER_BYTES and path == segments(trial.account.data_dir)[-1]:
        _write_behind_damaged_header(trial, path)


@event
def damaged_open_header(trial: Trial, random: Random) -> None:
    """Change a bit of the header of the segment that the server writes."""
    add_segments(trial, 3)
    full = segments(trial.account.data_dir)[-1]
    # A new segment has room for the next ledger.
    while (path := segments(trial.account.data_dir)[-1]) == full:
        trial.settle()
    trial.check()
    trial.account.excused |= trial.host.ledgers_of(path)
    _flip_bit(path, random.randrange(SEGMENT_HEADER_BYTES))
    _write_behind_damaged_header(trial, path)


@event
def forgotten_reset(trial: Trial, _: Random) -> None:
    """Start with `reset = true`, although the source continues the history."""
    trial.restart(replace(trial.keys, reset=True))
    trial.server.await_node()
    trial.server.status()
    # A node that writes all ledgers again would hide a deletion.
    trial.account.check_directory()


@event
def new_network(trial: Trial, random: Random) -> None:
    """Let a test network begin again. Only a reset deletes the ledgers of the earlier one."""
    trial.stop()
    account, earlier = trial.account, trial.network
    account.owed -= account.excused
    account.network = Network(random, earlier.close_time + 1)
    account.network.is_live = earlier.is_live
    ledgers = account.network.close(60)
    set_node(trial.host, FIRST - 1)
    trial.start(replace(trial.keys, source="pipe"))
    with suppress(BrokenPipeError):
        trial.server.send()
    if trial.server.await_end() != EXIT_HOST:
        raise trial.server.ended()
    account.check_directory()
    account.deletable["reset"] = earlier.tip
    set_node(trial.host, FIRST - 1)
    if by_command := bool(random.getrandbits(1)):
        exit_code(trial.host.start("ledger", "reset", account.data_dir, log="log"))
    trial.start(replace(trial.keys, reset=not by_command))
    trial.send()
    trial.stop()
    require_none(account.owed, "of the earlier network are not in the log of the reset")
    account.owed, account.excused, account.deletable = set(ledgers), set(), dict.fromkeys(account.deletable, 0)
    trial.start()
