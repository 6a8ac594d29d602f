"""Descriptions of a user's own protocol that are corrected, lost or wrong, and groups that have no numbers."""

import re
import shutil
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from http.client import HTTPException
from pathlib import Path
from struct import pack

from capture import PORT, STORE, section
from exchange import group
from host import Host
from judgement import repair
from nightly import TWIN, TWIN_FILE
from sandbox import get, require, wait
from schedules import MONDAY, TUESDAY, WEDNESDAY
from trial import FAILURES, Faults
from twins import Days, GroupReader, import_as
from venues import SECOND
from week import DAY
from wire import frame, write_pcap

# 2026-10-20T10:00 UTC.
TEN_NS = 1_792_490_400 * SECOND
FIRST_MINUTE = "--time", "2026-10-20T10:00:05..10:00:50"
UNKNOWN = "no valid description"


def _says(host: Host, text: str, *words: object, code: int = 0, does: bool = True) -> None:
    done = host.run(*words, codes=(code,))
    printed = (done.stderr + done.stdout).decode(errors="replace")
    require((text in printed) == does, f"{words} {'lacks' if does else 'has'} {text!r}: {printed[:900]!r}")


def _without(description: str, key: str) -> str:
    return re.sub(rf"(?m)^{key} = .*\n", "", description)


def _correction(host: Host, protocol: str, mistake: Callable[[str], str], old_name: str = TWIN) -> None:
    """Correct a description after Monday. Two packets are lost, and the second channel is silent on Tuesday."""
    days = Days(host, protocol)
    wrong = mistake(days.description).replace(f'"{TWIN}"', f'"{old_name}"')
    (host.folder / "wrong.toml").write_text(wrong)
    import_as(host, "wrong.toml", "./other", [packet for packet in days.sent if packet.day == MONDAY])
    import_as(host, TWIN_FILE, "./other", [packet for packet in days.sent if packet.day > MONDAY])

    lost = [next(own for own in days.sent if own.minute_ns > days.feed.at(day, "12:00")) for day in (MONDAY, WEDNESDAY)]
    days.start(
        old_name, wrong, [own for own in days.sent if own not in lost and (own.day, own.channel) != (TUESDAY, 1)]
    )
    days.finish(MONDAY)
    days.change(TWIN, days.description)
    days.finish(TUESDAY)
    host.run(STORE, "--day", "last", codes=(1, 3))
    host.run(STORE, "--day", "last", "--without", group(1, "A"))

    days.finish(WEDNESDAY)
    days.require_verdicts(STORE, failing=(MONDAY, TUESDAY, WEDNESDAY))
    if old_name != TWIN:
        # The workaround of earlier releases must not hide the new channel.
        host.run(STORE, "--day", "last", "--without", f"{old_name}/1", codes=(1,))

    host.run("store", "repair", STORE, "./other", "--day", "last")
    days.require_verdicts(STORE)
    days.require_messages(STORE, days.sent)


def _divided_channel(host: Host, key: str) -> None:
    """Take the count of a packet for its channel or session, which gives several channels on Monday."""
    days = Days(host, "cboe-pitch")
    right = _without(days.description, "channel")
    days.start(TWIN, right.replace("order =", f'{key} = "u8@2"\norder ='), days.sent)
    days.finish(MONDAY)
    days.change(TWIN, right)
    days.finish(WEDNESDAY)
    days.require_verdicts(STORE, failing=(MONDAY,))


def _spoil_description(store: Path) -> None:
    """Make a store like that of an earlier release: it has no description."""
    for name in "segments.manifest", "segments.spans":
        (store / name).unlink()


def _unknown(host: Host) -> None:
    days = Days(host, "moldudp64")
    monday = [packet for packet in days.sent if packet.day == MONDAY]
    import_as(host, TWIN_FILE, STORE, monday)
    (host.folder / STORE / "segments.manifest").unlink()
    _says(host, UNKNOWN, "store", "query", STORE, does=False)
    host.run("store", "repair", STORE)
    _spoil_description(host.folder / STORE)
    shutil.copytree(host.folder / STORE, host.folder / "copy")

    _says(host, UNKNOWN, "store", "query", STORE)
    _says(host, UNKNOWN, STORE, code=3)
    host.run("store", "export", STORE, "--out", "whole.pcap")
    inside = next(own.numbers[1] for own in monday if own.channel == 1 and len(own.numbers) > 1)
    part = (
        "store",
        "export",
        "./copy",
        f"--stream={group(1, 'A')}",
        f"--sequence={inside}..",
        "--force",
        "--out=part.pcap",
    )
    _says(host, "left out", *part, code=3)
    require(b" " * 10 not in (host.folder / "part.pcap").read_bytes(), "the export has invented a header")
    host.start("store", "serve", "./copy", "--listen", f"127.0.0.1:{PORT}")
    wait("the server listens", lambda: get(PORT, "/streams")[0])
    with suppress(HTTPException):
        code, _ = get(PORT, f"/records?format=pcap&stream={group(1, 'A')}&sequence={inside}..")
        require(code == 500, f"the server leaves packets out, and answers with {code}")

    repair(host, "copy", "--protocol", TWIN_FILE)
    host.run(*part)

    reader = GroupReader(host, STORE)
    reader.await_messages(monday)
    import_as(host, TWIN_FILE, STORE, days.sent)
    reader.await_failure("can belong to its group")


def _two_stores(host: Host) -> None:
    """Hold a stored description against the flag, a second store, and retention."""
    days = Days(host, "moldudp64")
    (host.folder / "plain.toml").write_text(_without(days.description, "end"))
    import_as(host, "plain.toml", "./plain", [packet for packet in days.sent if packet.labels])
    import_as(host, TWIN_FILE, STORE, days.sent)

    export = "store", "export", STORE, "--format=pcap", "--out=-"
    require(host.run(*export).stdout != host.run(*export, "--protocol=plain.toml").stdout, "the flag does not win")
    _says(host, "differs from", "store", "repair", STORE, "./plain")
    _says(host, "differs from", "feed", "arbitrate", STORE, "./plain")
    _says(host, "differs from", "store", "repair", STORE, "./plain", "--protocol", TWIN_FILE, does=False)

    # The copy in the spans goes with the segment that follows the import. The groups have one protocol at a time.
    for weeks, protocol in enumerate(("cboe-pitch", "cme-mdp3"), 1):
        for segment in (host.folder / STORE).glob("*.tri"):
            host.clock.date_file(segment, SECOND)
        later = [replace(own, minute_ns=own.minute_ns + weeks * 7 * DAY) for own in Days(host, protocol).sent]
        import_as(host, protocol, STORE, later)
    host.run("store", "prune", STORE, "--max-age", "1h")
    repair(host, STORE)
    require(b"[[protocol]]" not in (host.folder / STORE / "segments.spans").read_bytes(), "the spans are not pruned")
    require(b"[[protocol]]" in (host.folder / STORE / "segments.manifest").read_bytes(), "the description is pruned")


def _write(host: Host, *channels: Iterable[bytes], step_ns: int = SECOND) -> str:
    packets = (
        (TEN_NS + at * step_ns, frame(group(channel, "A"), payload))
        for channel, payloads in enumerate(channels)
        for at, payload in enumerate(payloads)
    )
    (host.folder / "in.pcap").write_bytes(write_pcap(sorted(packets)))
    return "in.pcap"


def _pitch(number: int, count: int) -> bytes:
    """Make a packet with Delete Order messages of Cboe PITCH."""
    return pack("<HBBI", 8 + 14 * count, count, 1, number) + pack("<BBIQ", 14, 0x29, 1, number) * count


def _own(host: Host, **keys: object) -> str:
    (host.folder / "own.toml").write_text(section("[[protocol]]", name="own", order="little", **keys))
    return "--protocol=own.toml"


def _idle_group(host: Host) -> None:
    file = _write(host, (_pitch(number, 1) for number in range(1, 61)), [_pitch(0, 0)] * 60)
    idle = group(1, "A")
    site = section("[[feed]]", quiet=[idle]) + section("[feed.hours]", zone="UTC", open=["Mon-Fri 09:00-16:00"])
    (host.folder / "site.toml").write_text(site)

    _says(host, f"--quiet-group {idle}", file, *FIRST_MINUTE, code=3)
    for flag in f"--quiet-group={idle}", f"--without={idle}", f"--resent={idle}", "--hours=site.toml":
        _says(host, "no channel has", file, *FIRST_MINUTE, flag, does=False)


def _heartbeats_behind(host: Host) -> None:
    file = _write(host, (_pitch(number, count) for number in range(1, 31) for count in (1, 0)))
    keys = {"header": 8, "sequence": "u32@4", "count": "u8@2"}
    _says(host, 'heartbeat = "u8@2 = 0" and heartbeat_sequence = "u32@4 +1"', file, _own(host, **keys), code=3)
    _says(
        host,
        "one behind",
        file,
        _own(host, **keys, heartbeat="u8@2 = 0", heartbeat_sequence="u32@4 +1"),
        code=3,
        does=False,
    )


def _send_times(host: Host) -> None:
    """Coinbase's header has the same time and number, but its count lies where this one has a 0."""
    step_ns = 300 * SECOND
    payloads = (pack("<QQIHHH", TEN_NS + at * step_ns, at + 1, 1, 1, 1, 2) for at in range(30))
    file = _write(host, payloads, step_ns=step_ns)
    _says(host, "read as coinbase", file, code=6, does=False)

    (host.folder / "hours.toml").write_text(section("[feed.hours]", zone="UTC", open=["Mon-Fri 10:01-12:00"]))
    day = "--day=2026-10-20", "--hours=hours.toml"
    keys = {"header": 24, "sequence": "u64@8", "count": "u16@22", "daily": True}
    _says(host, 'time = "u64@0 ns"', file, _own(host, **keys, time="u64@0 us"), *day, code=3)
    _says(host, "wrong unit", file, _own(host, **keys, time="u64@0 ns"), *day, does=False)


def _opening_heartbeats(host: Host) -> None:
    """Each heartbeat of NYSE's PDP has another time of day."""
    heartbeats = [pack(">HHIIBBBx", 14, 2, 0, 1000 * at, 115, 1, 0) for at in range(150)]
    updates = [pack(">HHIIBBBx", 54, 231, 2 + at, 150_000 + at, 115, 1, 1) + bytes(40) for at in range(60)]
    _says(host, "read as nyse-pdp", _write(host, heartbeats + updates), code=1)


DESCRIPTION_CASES: dict[str, Callable[[Host], None]] = {
    "new-name": partial(_correction, protocol="cboe-pitch", mistake=str, old_name="old"),
    "new-channel": partial(_correction, protocol="cboe-pitch", mistake=partial(_without, key="channel")),
    "new-session": partial(_correction, protocol="moldudp64", mistake=partial(_without, key="session")),
    "wrong-channel": partial(_divided_channel, key="channel"),
    "wrong-session": partial(_divided_channel, key="session"),
    "unknown": _unknown,
    "two-stores": _two_stores,
    "idle-group": _idle_group,
    "heartbeats-behind": _heartbeats_behind,
    "send-times": _send_times,
    "opening-heartbeats": _opening_heartbeats,
}


def play_description(keep: Path | None, case: str) -> Faults:
    """Play one case in new namespaces."""
    with ExitStack() as cleanup:
        try:
            DESCRIPTION_CASES[case](Host(case, cleanup, keep))
        except FAILURES as error:
            return {"the program fails": {"host": str(error)}}
    return {}
