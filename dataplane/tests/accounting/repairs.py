"""Repairs of the live store. Each brings all that the exchange has sent, so it also meets earlier events' losses."""

import time
from pathlib import Path
from random import Random

from capture import STORE
from day import Day
from events import Action, loss_on_both_sides
from exchange import SIDES, Cause, Message, Packet
from harm import blocks_within
from imports import capture_file
from sandbox import ProgramError, exit_code, wait

# A running capture gets up to so many packets of each channel during a repair.
ROUNDS_MEANWHILE = 24
SMALL_MEMORY = "--window", 1024, "--fingerprints", 65536


class _Repair:
    """A capture file or a store of another host, and the command that brings it to the live store."""

    def __init__(self, day: Day, random: Random, ahead: list[Packet]) -> None:
        self._day = day
        removed = {packet for packets in day.exchange.unwatched.values() for packet in packets}
        self._packets = sorted((packet for packet in day.sent if packet not in removed), key=lambda sent: sent.time_ns)
        sides = SIDES if day.exchange.shares_session else random.choice((SIDES, day.settings.sides[-1]))
        name = f"disk/other-{day.now_ns()}"
        (day.host.folder / f"{name}.pcap").write_bytes(capture_file(self._packets + ahead, sides))
        source = [f"{name}.pcap", "--protocol", day.exchange.protocol.name, *SMALL_MEMORY]
        if random.random() < 0.4:
            day.host.run("feed", "arbitrate", *source, "--out", name)
            source = [name]
        self.source = source[0]
        self.command = "feed", "arbitrate", *source, "--out", STORE

    def has_ended(self) -> None:
        """Take the excuse from each message outside the pruned time. The upload must follow without a stop."""
        day = self._day
        messages = (message for packet in self._packets for message in packet.messages)
        due = {message for message in messages if message.excuse and Cause.PRUNED not in message.excuse}
        certain = {message for message in due if message.excuse == Cause.LOST_ON_ALL_SIDES}
        for message in due:
            message.repaired |= message.excuse
            message.excuse = Cause.NONE
        if day.settings.uploads:
            day.archives[-1].forget_verdicts()
            day.running()
            wait("the upload has the repair", lambda: certain <= self._uploaded(), 0.05)

    def _uploaded(self) -> set[Message]:
        segments = self._day.archives[-1].segments()
        return {message for path in segments for message in self._day.exchange.found_in(path.read_bytes())}


def _lose(day: Day, random: Random) -> None:
    """Give each channel a gap, so that each part needs the repair."""
    day.send(day.packets(1), "")
    loss_on_both_sides(day, random)


def running_repair(day: Day, random: Random) -> None:
    """Repair while packets arrive, perhaps twice. The source is ahead of the capture."""
    _lose(day, random)
    rounds = [day.packets(1) for _ in range(ROUNDS_MEANWHILE)]
    repair = _Repair(day, random, [packet for packets in rounds for packet in packets])
    log = day.host.folder / "log"
    logged_bytes = log.stat().st_size
    process = day.host.start(*repair.command)

    def has_ended() -> bool:
        if len(rounds) > 1:
            day.send(rounds.pop(0))
        return process.poll() is not None

    wait("the repair ends", has_ended)
    if process.returncode:
        raise day.host.ended(process)
    if b"left out" not in log.read_bytes()[logged_bytes:]:
        raise ProgramError("the repair does not name the numbers that the capture has not passed")
    repair.has_ended()
    day.send(packet for packets in rounds for packet in packets)
    if random.random() < 0.5:
        day.host.run(*repair.command)
    day.burst()


def stopped_repair(day: Day, random: Random) -> None:
    """Repair after a stop, perhaps twice, and perhaps after a kill of the command."""
    _lose(day, random)
    day.stop()
    repair = _Repair(day, random, [])
    if random.random() < 0.5:
        before = _files(day, "*.tri*")
        process = day.host.start(*repair.command)
        wait("the repair writes", lambda: _files(day, "*.tri*") - before or process.poll() is not None, 0.0002)
        time.sleep(random.choice((0, 0.002, 0.01)))
        process.kill()
        process.wait()
    for _ in range(random.randint(1, 2)):
        day.host.run(*repair.command)
    repair.has_ended()


def killed_repair(day: Day, random: Random) -> None:
    """Kill the command, the capture or both: while the inbox waits, or while the writer appends. Then repeat it."""
    _lose(day, random)
    repair = _Repair(day, random, [])
    victims = random.choice((("command",), ("capture",), ("command", "capture")))
    capture = day.running()
    with capture.paused():
        process = day.host.start(*repair.command)
        wait("the inbox has a file", lambda: _files(day, "segments.inbox") or process.poll() is not None)
        if process.poll() is not None:
            raise day.host.ended(process)
        if "command" in victims:
            process.kill()
    if "capture" in victims:
        if random.random() < 0.6:
            before = capture.store("next_arrival")
            wait("the writer appends", lambda: capture.look() and capture.store("next_arrival") > before, 0.001)
        day.kill()
        day.exchange.harm |= Cause.NOT_RUNNING
    if exit_code(process) > 0:
        raise day.host.ended(process)
    if random.random() < 0.5:
        day.running()
    if "command" in victims or random.random() < 0.5:
        day.host.run(*repair.command)
    repair.has_ended()


def damaged_block(day: Day, random: Random) -> None:
    """Damage a sealed block, and let the nightly job find it: in the stopped store, or in the running one."""
    burst_ns = day.now_ns()
    day.burst()
    day.stop()
    repair = _Repair(day, random, [])
    # An import takes the channels of which earlier events have left nothing. The job must then bring only the block.
    day.host.run(*repair.command)
    repair.has_ended()
    day.stop()

    first_ns = min(packet.time_ns for packet in day.sent)
    times = range(burst_ns if Cause.PRUNED in day.exchange.harm else first_ns, day.now_ns())
    block = random.choice([own for own in blocks_within(day.host.folder / STORE, times) if own.path.suffix == ".tri"])
    random.choice((block.erase, lambda: block.flip_bit(0)))()
    # No repair brings the refused packets of that block.
    day.unplaced.clear()
    for message in day.exchange.messages:
        message.repaired |= Cause.DAMAGED

    if day.settings.uploads or random.random() < 0.5:
        day.running()
    flags = "--protocol", day.exchange.protocol.name, "--time", f"{first_ns}.."
    if b"salvaged" not in day.host.run("store", "repair", STORE, repair.source, *flags, codes=(0, 1, 3)).stdout:
        raise ProgramError("the job does not find a damaged block")


def _files(day: Day, pattern: str) -> set[Path]:
    """Give these files of all parts."""
    store = day.host.folder / STORE
    return {*store.glob(pattern), *store.glob(f"part-*/{pattern}")}


REPAIRS: dict[str, Action] = {
    action.__name__: action for action in (running_repair, stopped_repair, killed_repair, damaged_block)
}
