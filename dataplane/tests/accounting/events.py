"""What can happen to a live capture. Each event begins with a running capture that has written all."""

import json
import os
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from random import Random

from capture import RETAIN_SECONDS, RING_FRAMES, STORE
from day import Day
from exchange import CHANNELS, SIDES, Cause, Packet, excuse, group
from rule import complaints
from sandbox import wait
from wire import FOREIGN_SENDER, FRAME_HEADER_BYTES, frame

# A channel counts as silent when the others were live for 10 s without it.
SILENCE_SECONDS = 14
# The test of a group begins after 16 right checksums. A right one can look unfilled, and does not count then.
RIGHT_CHECKSUMS = 18

Action = Callable[[Day, Random], None]
LIVE: dict[str, Action] = {}


def _event(action: Action) -> Action:
    LIVE[action.__name__] = action
    return action


def _lose(day: Day, sides: Callable[[Packet], str]) -> None:
    """Let each packet arrive only on its `sides`. The burst after them shows the last gaps."""
    for packet in day.packets(6):
        day.send([packet], sides(packet))
    day.burst()


def _perhaps_start(day: Day, random: Random) -> None:
    """Readers must be right before the next start, and after it."""
    if random.random() < 0.5:
        day.running()


@_event
def loss_on_one_side(day: Day, random: Random) -> None:
    """Each side lacks packets that the other one has."""
    _lose(day, lambda _: random.choice(("A", "B", SIDES)))


@_event
def loss_on_both_sides(day: Day, random: Random) -> None:
    """Let some packets arrive on no side."""
    _lose(day, lambda _: random.choice(("", "", "A", "B", SIDES)))


@_event
def late_side(day: Day, random: Random) -> None:
    """One side loses packets. The other one brings them after their gaps are written."""
    sides, packets = random.sample(day.settings.sides, len(day.settings.sides)), day.packets(6)
    for packet in packets:
        packet.is_late = random.random() >= 0.6
    day.send([packet for packet in packets if not packet.is_late], sides[0])
    day.settle()
    day.send(packets, sides[-1])
    day.burst()


@_event
def silent_group(day: Day, random: Random) -> None:
    """One channel stops on both sides, and comes back."""
    channel = random.choice(day.settings.channels)
    day.exchange.harm |= Cause.SILENT
    _lose(day, lambda packet: "" if packet.run.channel == channel else SIDES)


def _altered(packet: Packet) -> bytes:
    """Give a payload with the same numbers, and with messages that the exchange did not send."""
    return packet.payload.replace(b"<message", b"[message")


def _imitate(day: Day, packets: list[Packet]) -> None:
    """Let a foreign sender use the numbers of these packets."""
    for packet in packets:
        for side in day.settings.sides if packet.run.channel in day.settings.channels else "":
            day.send_refused(side, frame(group(packet.run.channel, side), _altered(packet), FOREIGN_SENDER), "sender")


@_event
def foreign_sender(day: Day, _: Random) -> None:
    """Let a sender that `join_from` does not name be faster than the exchange."""
    packets = day.packets()
    _imitate(day, packets)
    day.send(packets)
    day.burst()


@_event
def wrong_checksum(day: Day, random: Random) -> None:
    """Damage packets on one side or on all: their messages, and perhaps a bit of the session, number or time."""
    day.send(day.packets(RIGHT_CHECKSUMS))
    day.settle()
    for packet in day.packets():
        sides, payload = random.choice(("A", "B", SIDES)), bytearray(_altered(packet))
        payload[random.randrange(18)] ^= random.choice((0, 1))
        for side in sides:
            if side in day.settings.sides and packet.run.channel in day.settings.channels:
                header = frame(group(packet.run.channel, side), packet.payload)[:FRAME_HEADER_BYTES]
                day.send_refused(side, header + payload, "checksum")
        day.send([packet], SIDES.replace(sides, ""))
    day.burst()


@_event
def new_numbering(day: Day, random: Random) -> None:
    """One channel begins again at 1."""
    day.burst()
    day.exchange.restart(random.choice(day.settings.channels))
    day.burst()


def _outage(day: Day, cause: Cause) -> None:
    """Lose two packets of each channel on all sides. A question can begin or end between them."""
    for _ in range(2):
        packets = day.packets(1)
        day.send(packets, "")
        excuse(packets, cause)
        day.rest()


def _next_session(day: Day) -> None:
    for channel in day.sending:
        day.exchange.restart(channel)


@_event
def next_day(day: Day, random: Random) -> None:
    """End the sessions, and begin the next ones. An outage can cover the last messages, or the first ones."""
    day.burst()
    # Only an end mark makes these losses countable.
    cause = Cause.NONE if day.exchange.controls(day.sending, 0, ends=True) else Cause.SILENT
    if random.random() < 0.3:
        _outage(day, cause)
    day.send(day.exchange.controls(day.sending, day.now_ns(), ends=True) * 2)
    day.rest()
    _next_session(day)
    if random.random() < 0.5:
        _outage(day, cause)
    day.burst()


@_event
def lost_close(day: Day, random: Random) -> None:
    """Both lines fail before the close. They stay down until the stop, the next session, or the one after it."""
    day.burst()
    sessions = random.randrange(3)
    for _ in range(sessions):
        _outage(day, Cause.SILENT)
        _next_session(day)
    if sessions:
        day.burst()
    else:
        _outage(day, Cause.SILENT | Cause.NOT_RUNNING)
        day.stop()


@_event
def sender_clock(day: Day, random: Random) -> None:
    """Step the clock of the sender: by the offset of TAI, or by an hour."""
    day.exchange.clock_error_ns += random.choice((-3600, -37, 37, 3600)) * 10**9
    day.burst()


@_event
def stop(day: Day, _: Random) -> None:
    """Stop the capture, and start it again."""
    day.stop()
    day.running()


@_event
def kill(day: Day, random: Random) -> None:
    """Kill the capture, at rest or with messages in its memory."""
    packets = day.packets(random.choice((0, 8)))
    day.send(packets)
    excuse(packets, Cause.NOT_RUNNING)
    day.kill()
    # The manifest can end a moment before the process.
    day.exchange.harm |= Cause.NOT_RUNNING
    if packets or day.settings.uploads:
        day.running()


@_event
def pause(day: Day, random: Random) -> None:
    """Freeze the capture while packets arrive. In a long pause the kernel drops those that find the ring full."""
    day.race()
    with day.running().paused():
        packets = day.packets(random.choice((8, RING_FRAMES // 3 + 8)))
        day.send(packets)
        excuse(packets[RING_FRAMES:], Cause.LOST_ON_ALL_SIDES)
    day.settle()
    day.burst()


@_event
def other_cores(day: Day, random: Random) -> None:
    """Change between one core and two."""
    day.settings = replace(day.settings, cores=3 - day.settings.cores)
    stop(day, random)


@_event
def swapped_groups(day: Day, random: Random) -> None:
    """Swap two groups in the lists of all sides."""
    channels = list(day.settings.channels)
    one, other = random.sample(range(len(channels)), 2)
    channels[one], channels[other] = channels[other], channels[one]
    day.settings = replace(day.settings, channels=tuple(channels))
    stop(day, random)


@_event
def group_more(day: Day, random: Random) -> None:
    """Add a channel at any position: a new one, or one that was removed."""
    channels = list(day.settings.channels)
    if unused := [channel for channel in CHANNELS if channel not in channels]:
        channels.insert(random.randint(0, len(channels)), unused[0])
    day.settings = replace(day.settings, channels=tuple(channels))
    stop(day, random)


@_event
def dead_group(day: Day, random: Random) -> None:
    """One channel falls silent until the stop. Or a new one is added, and its packets do not arrive."""
    unused = [channel for channel in CHANNELS if channel not in day.settings.channels]
    if unused and random.random() < 0.5:
        day.dead = unused[0]
        group_more(day, random)
    else:
        day.dead = random.choice(day.settings.channels)
    is_imitated = random.random() < 0.5
    for _ in range(SILENCE_SECONDS):
        packets = day.packets(1)
        if is_imitated:
            _imitate(day, packets)
        day.send(packets)
        time.sleep(1)
    # The other channels send last, so that each missed packet lies inside the silence.
    day.send(day.exchange.packet(channel, day.now_ns()) for channel in sorted(day.sending - {day.dead}))
    day.settle()
    day.stop(faulty=tuple(group(day.dead, side) for side in day.settings.sides))
    day.dead = None
    _perhaps_start(day, random)


@_event
def group_less(day: Day, random: Random) -> None:
    """Remove a channel, which continues to send. Two stay, one for each core."""
    channels = list(day.settings.channels)
    if len(channels) > 2:
        channels.remove(random.choice(channels))
    day.settings = replace(day.settings, channels=tuple(channels))
    stop(day, random)


@_event
def other_sides(day: Day, random: Random) -> None:
    """Remove one of two sides, or add the second one."""
    day.settings = replace(day.settings, sides=random.choice(SIDES) if day.settings.sides == SIDES else SIDES)
    stop(day, random)


@_event
def interface_down(day: Day, random: Random) -> None:
    """Take the interface of one side or of both down, and up again."""
    down = random.choice(("A", "B", SIDES))
    day.host.set_interfaces(down, "down")
    day.send(day.packets(), SIDES.replace(down, ""))
    day.host.set_interfaces(down, "up")
    day.burst()


@_event
def lost_interface(day: Day, random: Random) -> None:
    """Delete the interface of one of two sides, while the capture runs or before its start."""
    if day.settings.sides != SIDES or random.random() < 0.5:
        day.stop()
        day.settings = replace(day.settings, sides=SIDES)
    side = day.lost_side = random.choice(SIDES)
    day.host.remove_interface(side)
    capture = day.running()
    wait("the health names the interface", lambda: capture.look() and f"rx{side}" in complaints(capture.status))
    day.burst()
    day.stop(faulty=(f"rx{side}",))
    day.host.restore_interface(side)
    day.lost_side = None
    _perhaps_start(day, random)


def _overflow_disk(day: Day, cause: Cause) -> None:
    """Fill the disk, and send until the store drops records."""
    capture = day.running()
    lost_before = capture.store("lost")

    def drops() -> bool:
        day.host.fill_disk()
        packets = day.packets(32, large=True)
        day.send(packets)
        excuse(packets, cause)
        wait("the capture has taken all", capture.has_taken_all)
        return capture.store("lost") > lost_before

    wait("the store drops records", drops, 0)


@_event
def full_disk(day: Day, _: Random) -> None:
    """Fill the disk for a while."""
    _overflow_disk(day, Cause.LOST_ON_THIS_HOST)
    day.host.free_disk()
    day.settle()
    day.burst()


@_event
def stop_on_full_disk(day: Day, random: Random) -> None:
    """Stop the capture while it cannot write."""
    _overflow_disk(day, Cause.LOST_ON_THIS_HOST)
    day.stop(codes=(0, 3))
    day.host.free_disk()
    if day.settings.uploads:
        day.running()
    _perhaps_start(day, random)


@_event
def upload(day: Day, _: Random) -> None:
    """Deliver the segments to a directory. A day with this event does so from its first start."""
    day.burst()


@_event
def new_disk(day: Day, _: Random) -> None:
    """Begin with an empty disk, and the same destination."""
    day.burst()
    day.replace_disk()
    if day.exchange.shares_session:
        day.settings = replace(day.settings, sides=SIDES)
    day.running()
    day.burst()


@_event
def restore(day: Day, _: Random) -> None:
    """Restore some time of each archive, at the end of the day."""
    day.restores = True
    day.burst()


def _stop_with_segments(day: Day) -> list[Path]:
    """Stop the capture when it has made several segments, and give them."""
    while len(day.segments()) < 2:
        if not day.settings.rotates:
            day.settings = replace(day.settings, rotates=True)
            day.stop()
            day.running()
        day.burst()
    day.burst()
    day.stop()
    if day.settings.uploads:
        day.archives[-1].note_verdict()
    return day.segments()


@_event
def retention(day: Day, random: Random) -> None:
    """Make the first segments so old that the next start deletes them."""
    segments = _stop_with_segments(day)
    old = segments[: random.randint(1, len(segments) // 2)]
    for path in old:
        day.exchange.lose_segment(path.read_bytes(), Cause.PRUNED)
        written_ns = path.stat().st_mtime_ns - 2 * RETAIN_SECONDS * 10**9
        os.utime(path, ns=(written_ns, written_ns))
    day.running()
    wait("retention has deleted the old segments", lambda: not any(path.exists() for path in old))


@_event
def prune(day: Day, random: Random) -> None:
    """Delete the oldest segments with `store prune`."""
    contents = {path: path.read_bytes() for path in _stop_with_segments(day)}
    kept = list(contents.values())[random.randint(1, len(contents) // 2) :]
    done = day.host.run("store", "prune", STORE, "--max-bytes", sum(map(len, kept)), "--force", "--json")
    for removed in json.loads(done.stdout)["removed"]:
        day.exchange.lose_segment(contents[day.host.folder / removed["file"]], Cause.PRUNED)
    _perhaps_start(day, random)


def _with_messages(day: Day) -> list[Path]:
    return [path for path in _stop_with_segments(day) if day.exchange.found_in(path.read_bytes())]


def _delete(day: Day, path: Path) -> None:
    """Delete a segment. The oldest one of a part counts as retention if it was delivered, or a newer one exists."""
    part = sorted(path.parent.glob("*.tri"))
    retained = path == part[0] and (len(part) > 1 or day.settings.uploads)
    day.exchange.lose_segment(path.read_bytes(), Cause.PRUNED if retained else Cause.DAMAGED)
    path.unlink()


@_event
def deleted_segment(day: Day, random: Random) -> None:
    """Delete any segment."""
    _delete(day, random.choice(_with_messages(day)))
    _perhaps_start(day, random)


@_event
def deleted_last_segment(day: Day, random: Random) -> None:
    """Delete the end of a part, from its newest messages on."""
    first = _with_messages(day)[-1]
    for path in sorted(first.parent.glob("*.tri"), reverse=True):
        if path >= first:
            _delete(day, path)
    _perhaps_start(day, random)


@_event
def zeroed_segment(day: Day, random: Random) -> None:
    """Replace the bytes of a segment with zeros, as a power cut can. Its date can stay the same."""
    path = random.choice(_with_messages(day))
    before = path.stat()
    day.exchange.lose_segment(path.read_bytes(), Cause.DAMAGED)
    path.write_bytes(bytes(before.st_size))
    later_ns = random.choice((0, 1))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns + later_ns))
    if not later_ns:
        day.exchange.hidden = Cause.DAMAGED
    _perhaps_start(day, random)
