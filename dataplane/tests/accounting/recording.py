"""Brings a week to the program: as rotated files, as their import, and live."""

import json
import signal
import time
from bisect import bisect
from itertools import groupby
from typing import Any

from capture import PORT, Capture, Settings, section
from exchange import FIRST_CHANNELS, SIDES, group
from host import Host, cpus
from sandbox import Sandbox, control, wait
from week import CLOSE, FILE_NS, HOUR, NOON, OPEN, Week

# A live day rests at these planned times. Questions about it begin and end there.
RESTS = (OPEN, NOON - HOUR, NOON, NOON + 2 * HOUR, CLOSE)


def write_files(sandbox: Sandbox, week: Week) -> list[str]:
    """Write the days that are not live, and give the names of the files. A time without packets has no file."""
    names = []
    arrived = (packet for packet in week.packets if packet.sides and packet.day != week.live_day)
    for index, packets in groupby(arrived, lambda packet: packet.ns // FILE_NS):
        names.append(time.strftime("disk/%F-%H.pcap", time.gmtime(index * FILE_NS // 10**9)))
        (sandbox.folder / names[-1]).write_bytes(week.pcap(packets))
    return names


def import_files(sandbox: Sandbox, week: Week, files: list[str], store: str) -> None:
    """Import files with one command, and with little memory."""
    flags = "--protocol", week.venue.name, "--window", 1024, "--fingerprints", 65536, "--out", store
    sandbox.run("feed", "arbitrate", "--side-a", *files, *flags, codes=(0,) if week.is_plain() else (0, 3))


def run_over_file(sandbox: Sandbox, week: Week, store: str) -> None:
    """Let `sluice run` read the week from one file."""
    file = f"{store}.pcap"
    (sandbox.folder / file).write_bytes(week.pcap(week.packets))
    text = control(PORT)
    text += section("[process]", lock_memory=False)
    text += section("[[core]]", name="c", cpu=cpus()[0], idle="nap", nap="5ms")
    text += section("[[store]]", name="main", path=store, core="c", segment="512KiB", block="128KiB")
    sizes = {"window": 1024, "link": 1024, "fingerprints": 65536}
    text += section("[[feed]]", name="feed", protocol=week.venue.name, store="main", core="c", **sizes)
    for side in SIDES:
        groups = [group(channel, side) for channel in FIRST_CHANNELS]
        text += section("[[feed.side]]", name=side, source="file", file=file, core="c", groups=groups)
    (sandbox.folder / "files.toml").write_text(text)
    sandbox.run("run", "files.toml")


def capture_live_day(host: Host, week: Week, settings: Settings) -> dict[str, Any]:
    """Send the live day within a moment, and give its daily report. The week gets the times of the clock."""
    clock = host.clock
    capture = Capture(host, settings)
    week.rests_ns.append(clock.now_ns())
    today = (packet for packet in week.packets if packet.day == week.live_day)
    for _, packets in groupby(today, lambda packet: bisect(RESTS, packet.planned_ns)):
        for packet in packets:
            packet.fields.ns = clock.now_ns()
            for side, data in week.frames(packet).items():
                capture.send(side, data)
        wait("the capture has read all", capture.has_read_all)
        week.rests_ns.append(clock.now_ns())
    week.hours[-1] = range(week.rests_ns[1], week.rests_ns[-2])
    capture.end(signal.SIGTERM, (0,))
    (file,) = (host.folder / "reports").glob("quality-*.json")
    day = file.stem.removeprefix("quality-")
    return dict(json.loads(host.run("report", "sluice.toml", "--day", day, "--json").stdout))
