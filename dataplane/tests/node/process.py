"""The stand-in's log, time and signals."""

import os
import time

PROTOCOL = int(os.environ.get("NODE_PROTOCOL", 27))
SECOND = float(os.environ.get("NODE_SECOND", 0.001 if "NODE_DIR" in os.environ else 1))
POLL_SECONDS = 0.02

# The signals that have asked for the end.
stops: list[int] = []
# The descriptors that get the log.
log_outputs = [2]


class NodeError(Exception):
    """An error that the node logs before it ends with exit code 1."""


def log(part: str, *lines: str) -> None:
    """Log lines. `part` is a partition and a level."""
    for line in lines:
        for output in log_outputs:
            os.write(output, f"{time.strftime('%Y-%m-%dT%H:%M:%S')}.000 GTEST [{part}] {line}\n".encode())


def abort(line: str) -> None:
    """End with signal 6, after a line without a level."""
    os.write(2, f"{line}\n".encode())
    os.abort()


def pause(seconds: float) -> bool:
    """Wait for seconds of the real node. Give False after SIGTERM."""
    end = time.monotonic() + seconds * SECOND
    while not stops and (left := end - time.monotonic()) > 0:
        time.sleep(min(left, POLL_SECONDS))
    return not stops
