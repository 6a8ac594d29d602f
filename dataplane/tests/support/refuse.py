#!/usr/bin/env python3
"""Runs a command as on a host that refuses io_uring, or as in a plain container."""

import argparse
import ctypes
import errno
import os
import platform
import signal
import struct
import sys

# Numbers of system calls: arch/x86/entry/syscalls/syscall_64.tbl and include/uapi/asm-generic/unistd.h of Linux.
IO_URING = [425, 426, 427]
# unshare, setns, mount, bpf, perf_event_open and mbind. Docker's default profile allows them only with a capability.
PRIVILEGED = {"x86_64": [272, 308, 165, 321, 298, 237], "aarch64": [97, 268, 40, 280, 241, 235]}

# See seccomp(2) and prctl(2).
LOAD_NUMBER = 0x20
JUMP_IF_EQUAL = 0x15
RETURN = 0x06
SECCOMP_RET_ERRNO = 0x0005_0000
SECCOMP_RET_ALLOW = 0x7FFF_0000
SECCOMP_MODE_FILTER = 2
PR_SET_SECCOMP = 22
PR_SET_NO_NEW_PRIVS = 38

# The shell stays as process 1, and collects the orphans.
CONTAINER = """
mount -t tmpfs -o size=64m,noexec shm /dev/shm
for folder in /sys /proc/sys; do mount --bind -o ro $folder $folder; done
prlimit --memlock=8388608 setpriv --bounding-set=-all --inh-caps=-all "$@"
exit
"""


def instruction(code: int, value: int, skip_if_false: int = 0) -> bytes:
    """Return one `struct sock_filter`."""
    return struct.pack("HBBI", code, 0, skip_if_false, value)


def refuse(errors: dict[int, int]) -> None:
    """Let each of these system calls fail with its error, in this process and its children."""
    program = [instruction(LOAD_NUMBER, 0)]
    for call, error in errors.items():
        program.append(instruction(JUMP_IF_EQUAL, call, skip_if_false=1))
        program.append(instruction(RETURN, SECCOMP_RET_ERRNO | error))
    program.append(instruction(RETURN, SECCOMP_RET_ALLOW))
    memory = ctypes.create_string_buffer(b"".join(program))
    header = struct.pack("HP", len(program), ctypes.addressof(memory))
    prctl = ctypes.CDLL(None, use_errno=True).prctl
    # With CAP_SYS_ADMIN the first call succeeds, and a program can still get capabilities from its file.
    if prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, header, 0, 0) == 0:
        return
    if prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) or prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, header, 0, 0):
        sys.exit(f"cannot set the filter: {os.strerror(ctypes.get_errno())}")


def main() -> None:
    """Replace this process with the command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--container",
        action="store_true",
        help="also no namespaces, no capabilities, and 64 MiB of /dev/shm. This needs root",
    )
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("error", choices=["EPERM", "ENOSYS", "EINVAL"], help="as Docker, Podman or Linux 5.15")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    args = parser.parse_args()
    if not args.command:
        parser.error("the command is missing")
    if args.container:
        unshare = ["unshare", "--mount", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", CONTAINER, "sh"]
        os.execvp("unshare", [*unshare, sys.executable, __file__, "--inside", args.error, *args.command])
    errors = dict.fromkeys(IO_URING, getattr(errno, args.error))
    if args.inside:
        errors |= dict.fromkeys(PRIVILEGED[platform.machine()], errno.EPERM)
    refuse(errors)
    # Python ignores these two, and the command would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    os.execvp(args.command[0], args.command)


if __name__ == "__main__":
    main()
