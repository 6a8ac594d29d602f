"""Compares mirrors with real TOPS messages, in shuffled turns, over a veth pair.

It needs root, two CPUs, ethtool and real data. Each trial prints a line `trial {...}`. bench/README.md has the method.
"""

import argparse
import json
import os
import random
import subprocess
import tempfile
from pathlib import Path
from typing import NamedTuple

from live import (
    ATTEMPTS,
    ELSEWHERE_PERCENT_MAX,
    STEAL_PERCENT_MAX,
    Trial,
    host_seconds,
    say,
)
from tap import traffic
from tap.wire import MEMORY, PROGRAM_CPU, SENDER_CPU, enter_namespaces, run

REMOTE = MEMORY / "remote"
TOOLS = ("sluice, UDP", "sluice, TCP", "Aeron", "ringfire, UDP", "ringfire, TCP")
TRIAL_SECONDS_MAX = 20
# One thread, our datagram size, and buffers with which Aeron is faster than with its own.
AERON = {
    "AERON_THREADING_MODE": "SHARED",
    "AERON_MTU_LENGTH": "1472",
    "AERON_RCV_INITIAL_WINDOW_LENGTH": "2m",
    "AERON_SOCKET_SO_RCVBUF": "4m",
    "AERON_SOCKET_SO_SNDBUF": "4m",
    "AERON_TERM_BUFFER_SPARSE_FILE": "false",
}
AERON_VECTORS = (
    "AERON_RECEIVER_IO_VECTOR_CAPACITY",
    "AERON_SENDER_IO_VECTOR_CAPACITY",
    "AERON_NETWORK_PUBLICATION_MAX_MESSAGES_PER_SEND",
)


class Case(NamedTuple):
    """The link, and the records a second; 0 is the highest rate."""

    link: str
    rate: int


CASES = (Case("offload", 0), Case("packets", 0), Case("packets", 2_000), Case("packets", 200_000))


def real_messages() -> bytes:
    """Return the messages of the TOPS sample, each behind its length as in IEX-TP."""
    payloads = traffic.real_payloads(traffic.TOPS)
    return b"".join(payload[traffic.IEX.size :] for payload in payloads)


def make_link() -> None:
    """Join this namespace to a second one. Both end with this process."""
    REMOTE.touch()
    run("unshare", f"--net={REMOTE}", "true")
    run("ip", "link", "add", "wire", "type", "veth", "peer", "wire", "netns", REMOTE)
    for end, enter in enumerate(([], ["nsenter", f"--net={REMOTE}"]), 1):
        run(*enter, "ip", "address", "add", f"10.9.0.{end}/24", "dev", "wire")
        run(*enter, "ip", "link", "set", "wire", "up")
        run(*enter, "ip", "link", "set", "lo", "up")


def attempt(program: Path, tool: str, case: Case, milliseconds: int, messages: bytes) -> Trial:
    """Run a trial. It is invalid if a record is lost or wrong, or if the host disturbed it."""
    state = "on" if case.link == "offload" else "off"
    run("ethtool", "-K", "wire", "tso", state, "tx-udp-segmentation", state)
    # Long vectors delay Aeron's single records.
    settings = os.environ | AERON | dict.fromkeys(AERON_VECTORS, "4" if case.rate else "32")

    before = host_seconds()
    with tempfile.TemporaryDirectory(dir=MEMORY) as folder:
        words = "timeout", TRIAL_SECONDS_MAX, program, tool, folder, REMOTE, case.rate, milliseconds
        done = subprocess.run(list(map(str, words)), input=messages, env=settings, capture_output=True, check=False)
    stolen, elsewhere, seconds = (after - earlier for after, earlier in zip(host_seconds(), before, strict=True))

    if done.returncode != 0:
        return {"valid": False, "failed": True, "why": f"exit code {done.returncode}: {done.stderr.decode()}"}
    found = json.loads(done.stdout.splitlines()[-1])
    if found["lost"] or found["wrong"]:
        return {"valid": False, "failed": True, "why": f"{found['lost']} records lost, {found['wrong']} wrong"}

    steal_percent, elsewhere_percent = 100 * stolen / seconds / (os.cpu_count() or 1), 100 * elsewhere / seconds
    is_idle = steal_percent <= STEAL_PERCENT_MAX and elsewhere_percent <= ELSEWHERE_PERCENT_MAX
    why = f"{steal_percent:.1f} % stolen time, {elsewhere_percent:.0f} % of a CPU for other programs"
    return {**found, "valid": is_idle, "why": why}


def main() -> None:
    """Run all rounds."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("program", type=Path, help="the build of bench/peers/mirrors")
    add("--rounds", type=int, default=15, help="trials of each tool")
    add("--milliseconds", type=int, default=600, help="the measured time of a trial")
    add("--without", action="append", default=[], choices=TOOLS, help="leave out this tool")
    add("--rate", action="append", type=int, choices={case.rate for case in CASES}, help="measure only these cases")
    add("--other", type=Path, metavar="PROGRAM", help="a build with another sluice, for the same turns")
    args = parser.parse_args()

    enter_namespaces()
    os.sched_setaffinity(0, {SENDER_CPU, PROGRAM_CPU})
    make_link()
    messages = real_messages()

    turns = [(tool, args.program, tool) for tool in TOOLS if tool not in args.without]
    turns += [(f"other {tool}", args.other, tool) for tool, _, _ in turns if args.other and tool.startswith("sluice")]
    for number in range(args.rounds):
        for case in (case for case in CASES if not args.rate or case.rate in args.rate):
            random.shuffle(turns)
            for name, program, tool in turns:
                for _ in range(ATTEMPTS):
                    trial = attempt(program.resolve(), tool, case, args.milliseconds, messages)
                    if trial["valid"] or "failed" in trial:
                        break
                cell = {"table": "mirror", "case": case.link, "rate": case.rate or None, "tool": name}
                say("trial", {**cell, "round": number, **trial})


if __name__ == "__main__":
    main()
