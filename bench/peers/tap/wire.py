"""The tap devices and their sender, in namespaces that end with the script."""

import ctypes
import fcntl
import functools
import mmap
import os
import signal
import struct
import subprocess
import sys
import time
from pathlib import Path

from .traffic import ROOT, Lap

INTERFACES = ("rx0", "rx1")
# The port of side A and of side B, as indexes of `INTERFACES`.
Ports = tuple[int, int]
TWO_PORTS: Ports = (0, 1)
ONE_PORT: Ports = (0, 0)
# A new tmpfs hides the host's one. All files of the trials are there.
MEMORY = Path("/dev/shm")
INSIDE = "SLUICE_BENCH_INSIDE"
# The first CPU sends, and so does the kernel's receive work. The last one has the program.
SENDER_CPU, PROGRAM_CPU = min(os.sched_getaffinity(0)), max(os.sched_getaffinity(0))
TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x2, 0x1000
PCAP_HEADER_BYTES = 24
BURST_MAX = 64
# A burst has the frames of this time, as after the interrupt moderation of a NIC.
BURST_SECONDS = 60e-6


def run(*command: str | Path, codes: tuple[int, ...] = (0,)) -> str:
    """Run a command that must end with one of `codes`, and return its output."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode not in codes:
        raise RuntimeError(f"{' '.join(map(str, command))}: exit code {done.returncode}: {done.stderr or done.stdout}")
    return done.stdout


@functools.cache
def build(name: str, *flags: str | Path) -> Path:
    """Compile a C file of this folder, and return the result."""
    source, out = Path(__file__).with_name(f"{name}.c"), MEMORY / name
    run("cc", "-O2", "-Wall", "-Wextra", "-I", ROOT / "include", source, "-o", out, *flags)
    return out


def enter_namespaces() -> None:
    """Start the script again with its own network and mounts."""
    if os.geteuid() != 0 or SENDER_CPU == PROGRAM_CPU:
        sys.exit("live trials need root and two CPUs")
    if os.environ.get(INSIDE) != "1":
        os.environ[INSIDE] = "1"
        os.execvp("unshare", ["unshare", "--net", "--mount", "--", sys.executable, "-B", *sys.argv])
    # SIGTERM works like Ctrl-C, so that each `finally` runs.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    run("mount", "-t", "sysfs", "sluice-bench", "/sys")
    run("mount", "-t", "tmpfs", "-o", "size=4G", "sluice-bench", MEMORY)
    run("ip", "link", "set", "lo", "up")
    os.sched_setaffinity(0, {SENDER_CPU})


def pointer(memory: mmap.mmap, offset: int = 0) -> ctypes.c_void_p:
    """Return the address of a byte, for a call to C."""
    return ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(memory)) + offset)


def call(library: ctypes.CDLL, name: str, *arguments: object) -> None:
    """Call a C function that returns 0 or -errno. Its numbers have 64 bits."""
    wide = (ctypes.c_uint64(argument) if isinstance(argument, int) else argument for argument in arguments)
    if error := -getattr(library, name)(*wide):
        raise OSError(error, f"{name}: {os.strerror(error)}")


class Progress(ctypes.Structure):
    """`struct progress` of wire.c."""

    _fields_ = tuple((name, ctypes.c_uint64) for name in ("offset", "elapsed_ns", "kernel_ns"))


def open_tap(name: str) -> int:
    """Make a tap device, and return its descriptor."""
    # A blocking tap builds a socket buffer before XDP, like veth.
    tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    run("ip", "link", "set", name, "addrgenmode", "none", "up")
    return tap


class Wire:
    """The tap devices, and the frames for them."""

    def __init__(self) -> None:
        self.library = ctypes.CDLL(str(build("wire", "-shared", "-fPIC")))
        self.library.count_captured.restype = ctypes.c_uint64
        self.taps = [open_tap(name) for name in INTERFACES]
        call(self.library, "open_sender", struct.pack("2i", *self.taps))

    def repeat(self, lap: Lap, laps: int, records: mmap.mmap) -> None:
        """Write all frames of so many laps into `records`."""
        now_ns, groups = time.time_ns(), lap.packets.fields
        fields = b"".join(
            struct.pack("5Q", field.at, field.size, field.is_big_endian, now_ns * field.is_time, field.step)
            for group in groups
            for field in group
        )
        sizes = map(ctypes.c_uint64, (len(lap.records), laps, lap.feed.ip_at))
        self.library.repeat_lap(lap.records, *sizes, fields, ctypes.c_uint64(len(groups[0])), pointer(records))

        if lap.feed.has_quotes:
            quotes = ctypes.CDLL(str(build("quotes", "-shared", "-fPIC")))
            call(quotes, "write_quotes", pointer(records), len(records))
            call(self.library, "set_udp_checksums", pointer(records), len(records), lap.feed.ip_at)

    def load(self, lap: Lap, laps: int) -> None:
        """Make all frames of so many laps, so that sending has no other work."""
        self.records = mmap.mmap(-1, laps * len(lap.records), mmap.MAP_PRIVATE)
        self.records.madvise(mmap.MADV_HUGEPAGE)
        self.repeat(lap, laps, self.records)
        self.lap, self.laps = lap, laps
        self.rewind()

    def rewind(self, ports: Ports = TWO_PORTS) -> None:
        """Begin again with the first frame."""
        self.ports = ports
        self.progress = Progress()
        self.sent = 0

    def unsent(self) -> int:
        """Return how many frames are left."""
        return self.laps * self.lap.frames - self.sent

    def send(self, frames: int, rate: float = 0) -> None:
        """Send the next frames, `rate` in a second or at full speed."""
        assert frames <= self.unsent()
        burst = max(1, min(BURST_MAX, int(rate * BURST_SECONDS))) if rate else BURST_MAX
        interval_ns = round(1e9 * burst / rate) if rate else 0
        progress = ctypes.byref(self.progress)
        call(
            self.library, "send_bursts", pointer(self.records), bytes(self.ports), frames, burst, interval_ns, progress
        )
        self.sent += frames

    def count_captured(self, pcap: Path) -> int:
        """Return how many of the sent frames a pcap file has, byte for byte."""
        if pcap.stat().st_size <= PCAP_HEADER_BYTES:
            return 0
        with pcap.open("r+b") as file, mmap.mmap(file.fileno(), 0, mmap.MAP_SHARED | mmap.MAP_POPULATE) as copy:
            sent = pointer(self.records), ctypes.c_uint64(self.progress.offset)
            captured = pointer(copy, PCAP_HEADER_BYTES), ctypes.c_uint64(len(copy) - PCAP_HEADER_BYTES)
            return int(self.library.count_captured(*sent, *captured))
