"""Run one case of sluice with an installed stellar-core. `cargo xtask stellar` runs all of them.

A case takes 2 to 5 minutes, in new network and mount namespaces with only loopback. It needs root, curl, gzip and ip.
"""

import argparse
import gzip
import os
import re
import shutil
import signal
import struct
import sys
import tempfile
from pathlib import Path

from network import PASSPHRASE, Archive, Network, expect, health, latest, live, log, reach, run, stop, tip, upgrade


def restarts(network: Network) -> None:
    """Upgrade the protocol, and kill the node and the server."""
    server = network.serve()
    live("after the first start")
    upgrade(network.protocol)
    live("after the protocol upgrade")
    os.kill(int(re.findall(r'"pid":(\d+)', log())[-1]), signal.SIGKILL)
    live("after kill -9 of the node")
    for how in signal.SIGTERM, signal.SIGKILL:
        stop(server, how)
        server = network.serve()
        live(f"after {how.name} to sluice")
    stop(server)
    reach(tip() + 12)
    run(network.sluice, "ledger", "export", "data", "--out", "files")
    headers = b"".join(gzip.decompress(path.read_bytes()) for path in Path("validator/archive/ledger").rglob("*.gz"))
    stored = [path.read_bytes() for path in Path("files").glob("*.xdr")]
    expect(f"the archive has all {len(stored)} hashes", lambda: all(meta[8:76] in headers for meta in stored))


def serve_once(network: Network) -> None:
    """Leave some stored ledgers, and a built node."""
    server = network.serve()
    live("after the first start")
    stop(server)


def stalled_download(network: Network) -> None:
    """Give one download no answer."""
    serve_once(network)
    reach(tip() + 30)
    Archive.stalls = True
    network.serve()
    live("although one download got no answer")


def old_program(network: Network) -> None:
    """Vote for a protocol that only the newly installed program knows."""
    assert network.old_core, "this case needs --old-core"
    os.symlink(network.old_core, "program")
    network.serve(core="./program")
    live("from the old program")
    os.symlink(network.core, "new")
    os.replace("new", "program")
    upgrade(network.protocol)
    live("with the new program installed")


def stale_archive(network: Network) -> None:
    """Reset the network, and build the node from an archive of the old history."""
    reach(34)
    stop(network.validator)
    os.rename("validator", "before")
    network.begin()
    Archive.root = "before/archive"
    server = network.serve(20)
    expect("the node is built from the old archive", lambda: "Catchup finished" in log())
    Archive.root = "validator/archive"
    expect("the node gives up", lambda: "cannot recover" in log() or latest() > 0)
    stop(server)
    run(network.sluice, "ledger", "reset", "data")
    network.serve(20)
    live("after ledger reset and a restart")


def start_is_ahead(network: Network) -> None:
    """Start far beyond the archive."""
    server = network.serve(1_200_000)
    expect("sluice ends, or is unhealthy", lambda: server.poll() is not None or health() not in ("", "ok"))


def missing_bucket(network: Network) -> None:
    """Delete a bucket of the stopped node."""
    serve_once(network)
    max(Path("data/captive-core/buckets").glob("bucket-*.xdr"), key=os.path.getsize).unlink()
    network.serve()
    live("although a bucket is missing")


def full_disk(network: Network) -> None:
    """Fill the disk of the node and the server."""
    os.mkdir("data")
    run("mount", "-t", "tmpfs", "-o", "size=64m", "small", "data")
    serve_once(network)
    run(network.sluice, "ledger", "export", "data", "--out", "files")
    # An old segment of 18 MB, which sluice may delete. No hash covers the evicted keys that pad its ledgers.
    keys = 110_000
    files = sorted(Path("files").glob("*.xdr"), key=lambda path: int(path.stem.removeprefix("ledger-")))
    for path in files[:5]:
        padding = b"".join(b"\0\0\0\x09" + os.urandom(32) for _ in range(keys))
        path.write_bytes(path.read_bytes()[:-4] + struct.pack(">I", keys) + padding)
    shutil.rmtree("data/ledgers")
    run(network.sluice, "ledger", "import", "files", "--data-dir", "data", "--network-passphrase", PASSPHRASE)
    network.serve()
    live("after the import")
    # The server keeps half of its ledgers.
    reach(tip() + len(files) + 3)
    run("fallocate", "-l", str(shutil.disk_usage("data").free - 300_000), "data/other")
    reach(tip() + 20)
    live("on a full disk")


CASES = (restarts, stalled_download, old_program, stale_archive, start_is_ahead, missing_bucket, full_disk)


def program(name: str) -> str:
    """Return the absolute path of a program."""
    path = shutil.which(name)
    if path is None:
        raise argparse.ArgumentTypeError(f"{name} is not an installed program")
    return os.path.abspath(path)


def main() -> None:
    """Run the case. Its folder stays for the logs."""
    cases = {case.__name__: case for case in CASES}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case", choices=cases)
    parser.add_argument("--program", type=program, required=True, help="sluice")
    parser.add_argument("--core", type=program, required=True, help="stellar-core")
    parser.add_argument("--old-core", type=program, help="its major version before")
    parser.add_argument("--logs", help="the parent of the case's folder")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.inside:
        plain = {key: value for key, value in os.environ.items() if not key.lower().endswith("_proxy")}
        os.execvpe("unshare", ["unshare", "--net", "--mount", sys.executable, "-B", *sys.argv, "--inside"], plain)
    if args.logs:
        os.makedirs(args.logs, exist_ok=True)
    os.chdir(tempfile.mkdtemp(prefix=f"{args.case}-", dir=args.logs))
    print("logs:", os.getcwd(), flush=True)
    run("ip", "link", "set", "lo", "up")
    network = Network(args.program, args.core, args.old_core)
    try:
        network.begin()
        cases[args.case](network)
    finally:
        network.end()


main()
