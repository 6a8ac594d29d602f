"""Runs the program, and plants a fault in its answers: `planted.py FAULT PROGRAM WORD...`."""

import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple


def _always_complete(text: bytes) -> bytes:
    return re.sub(rb"(Incomplete|No loss found, but not proved complete|Not proved):", b"Complete:", text)


def _zeroed_counts(text: bytes) -> bytes:
    text = re.sub(rb'("(?:lost|gap_messages)": ?)\d+', rb"\g<1>0", text)
    text = re.sub(rb'("cause": ?"lost_on_all_sides"[^}]*"messages": ?)\d+', rb"\g<1>0", text)
    return re.sub(rb"(lost.* )[\d,]+( message)", rb"\g<1>0\2", text)


def _wrong_side(text: bytes) -> bytes:
    return re.sub(rb'(?<=[",])[AB](?=[",])', lambda side: b"B" if side[0] == b"A" else b"A", text)


class Plant(NamedTuple):
    """A fault, and the words with which the test must report it."""

    alter: Callable[[bytes], bytes]
    breach: str


PLANTS = {
    "always_complete": Plant(_always_complete, "the headline does not fit"),
    "zeroed_counts": Plant(_zeroed_counts, "a count of lost messages is wrong"),
    "wrong_side": Plant(_wrong_side, "a side is wrong"),
}


def wrap(program: str, plant: str, folder: Path) -> str:
    """Write a script that runs in place of the program, and give its path. A server stays the real process."""
    script = folder / "planted"
    altered = shlex.join([sys.executable, "-BS", str(Path(__file__).resolve()), plant, program])
    script.write_text(f'#!/bin/sh\n[ "$2" = serve ] && exec {shlex.quote(program)} "$@"\nexec {altered} "$@"\n')
    script.chmod(0o700)
    return str(script)


if __name__ == "__main__":
    done = subprocess.run(sys.argv[2:], stdout=subprocess.PIPE, check=False)
    sys.stdout.buffer.write(PLANTS[sys.argv[1]].alter(done.stdout))
    sys.exit(done.returncode)
