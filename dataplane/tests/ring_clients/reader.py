"""A reader of the accounting test, with the package: reader.py fixed|blob|feed RING [--follow].

It prints the fields of `sluice ring tail --json` that the test reads, and runs until it is killed.
"""

import json
import re
import sys
import warnings
from collections.abc import Iterator

import sluice

# As in accounting/ring_sources.py.
FIXED_BYTES, META_BYTES = 56, 40


def _print(**fields: object) -> None:
    print(json.dumps(fields), flush=True)


def _print_warning(warning: Warning | str, *_: object) -> None:
    """Take the count from the warning, because a plain loop gets no other report."""
    count = re.search(r"(\d+) records?", str(warning))
    if isinstance(warning, sluice.LossWarning) and count:
        _print(marker="records were missed", details={"lapped": int(count[1])})
    else:
        print(warning, file=sys.stderr)


def _feed(path: str, *, follows: bool) -> None:
    for message in sluice.feed(path, events=True, follow=True) if follows else sluice.feed(path, events=True):
        if message.kind == "message":
            _print(body=message.body.hex())
        elif message.kind == "lapped":
            _print(marker="records were missed", details={"lapped": message.last})
        elif message.kind == "restarted":
            _print(marker="another ring is at this path")
        elif message.kind not in ("stopped", "gap"):
            _print(kind="other")


def _records(path: str, *, has_blobs: bool) -> Iterator[tuple[int, bytes]]:
    """Give each record, and the number of restarts before it."""
    if has_blobs:
        bodies = sluice.bodies(path, f"({META_BYTES},)u1", follow=True)
        for record in bodies:
            yield bodies.restarts, record.fields.tobytes() + record.body
    else:
        ring = sluice.ring(path, f"({FIXED_BYTES},)u1", follow=True)
        for batch in ring:
            yield from ((ring.restarts, row.tobytes()) for row in batch)


def _main(kind: str, path: str, *flags: str) -> None:
    warnings.showwarning = _print_warning  # type: ignore[assignment]
    if kind == "feed":
        _feed(path, follows="--follow" in flags)
        return

    printed_restarts = 0
    for restarts, record in _records(path, has_blobs=kind == "blob"):
        if restarts > printed_restarts:
            _print(marker="another ring is at this path")
            printed_restarts = restarts
        _print(body=record.hex())


if __name__ == "__main__":
    _main(*sys.argv[1:])
