"""The only validator of a private network. It closes an empty ledger each second, and publishes into `archive`."""

import gzip
import hashlib
import json
import os
import re
import socket
import struct
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from process import pause
from state import State
from stream import LAST_FRAGMENT, replace


def _serve(port: int, answer: Callable[[socket.socket], str]) -> None:
    listener = socket.create_server(("127.0.0.1", port))

    def accept() -> None:
        while True:
            with suppress(OSError), listener.accept()[0] as client:
                client.sendall(answer(client).encode())

    threading.Thread(target=accept, daemon=True).start()


def _publish(checkpoint: int) -> None:
    """Write a checkpoint. Its files have the whole meta stream, and so each header."""
    packed = gzip.compress(Path("meta").read_bytes())
    for kind in "ledger", "transactions":
        os.makedirs(f"archive/{kind}/00/00/00", exist_ok=True)
        Path(f"archive/{kind}/00/00/00/{kind}-{checkpoint:08x}.xdr.gz").write_bytes(packed)
    os.makedirs("archive/.well-known", exist_ok=True)
    replace("archive/.well-known/stellar-history.json", json.dumps({"currentLedger": checkpoint}))


def run(state: State) -> None:
    """Close ledgers until SIGTERM."""
    closed = {"num": state.number, "version": 0}
    votes = [0]

    def command(client: socket.socket) -> str:
        votes.extend(map(int, re.findall(rb"protocolversion=(\d+)", client.recv(4096))))
        return "HTTP/1.0 200 OK\r\n\r\n" + json.dumps({"info": {"ledger": closed}})

    with open("meta", "ab", buffering=0) as stream:
        _serve(state.keys["HTTP_PORT"], command)
        _serve(state.keys["PEER_PORT"], lambda _: os.getcwd())
        while pause(1):
            previous = bytes.fromhex(state.hash) or os.urandom(32)
            protocol = votes[-1]
            header = struct.pack(">I32s32xQ72xI172x", protocol, previous, int(time.time()), state.number + 1)
            ledger_hash = hashlib.sha256(header).digest()
            # Version 2, with a generalized transaction set and only empty lists.
            meta = struct.pack(">I4x", 2) + ledger_hash + header + struct.pack(">4xI32s28x", 1, previous)
            stream.write(struct.pack(">I", LAST_FRAGMENT | len(meta)) + meta)
            state.commit(state.number + 1, ledger_hash.hex(), protocol)
            if state.number == state.checkpoint_of(state.number):
                _publish(state.number)
            closed.update(num=state.number, version=protocol)
