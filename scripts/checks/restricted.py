#!/usr/bin/env python3
"""Runs commands with the restrictions of a default container.

A seccomp filter denies io_uring, the limit of locked memory is 64 KiB, and the soft limit of open files is 1,024.
Root becomes an ordinary user in a new user namespace, where it keeps access to its files but has no capabilities.

Usage: scripts/checks/restricted.py [COMMAND [ARGUMENT..]]    (default: both commands of the README)
"""

import ctypes
import errno
import os
import resource
import shlex
import struct
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

# These numbers are the same on x86-64 and aarch64. io_uring_enter is between them.
IO_URING_SETUP = 425
IO_URING_REGISTER = 427

PR_SET_SECCOMP = 22
PR_SET_NO_NEW_PRIVS = 38
SECCOMP_MODE_FILTER = 2
SECCOMP_RET_ERRNO = 0x0005_0000
SECCOMP_RET_ALLOW = 0x7FFF_0000

BPF_LOAD_WORD = 0x20
BPF_JUMP_IF_AT_LEAST = 0x35
BPF_JUMP_IF_ABOVE = 0x25
BPF_RETURN = 0x06


def prctl(option: int, first: int, second: int = 0) -> None:
    arguments = map(ctypes.c_ulong, [first, second, 0, 0])
    if ctypes.CDLL(None, use_errno=True).prctl(option, *arguments) != 0:
        sys.exit(f"cannot install a seccomp filter: {os.strerror(ctypes.get_errno())}")


def deny_io_uring() -> None:
    # Each instruction has an opcode, the distances to jump if its test is true or false, and an operand.
    instructions = [
        (BPF_LOAD_WORD, 0, 0, 0),
        (BPF_JUMP_IF_AT_LEAST, 0, 2, IO_URING_SETUP),
        (BPF_JUMP_IF_ABOVE, 1, 0, IO_URING_REGISTER),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ERRNO | errno.EPERM),
        (BPF_RETURN, 0, 0, SECCOMP_RET_ALLOW),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *fields) for fields in instructions))
    program = ctypes.create_string_buffer(struct.pack("HP", len(instructions), ctypes.addressof(code)))

    prctl(PR_SET_NO_NEW_PRIVS, 1)
    prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, ctypes.addressof(program))


def lower_limits() -> None:
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (64 << 10, 64 << 10))

    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1024, files_max))


def run(command: list[str]) -> None:
    print("==", shlex.join(command), file=sys.stderr, flush=True)

    launcher = ["unshare", "--map-user=1000", "--map-group=1000"] if os.geteuid() == 0 else ["env"]
    status = subprocess.call([*launcher, "--", *command])
    if status != 0:
        sys.exit(status if status > 0 else 128 - status)


def run_readme_commands() -> None:
    os.chdir(ROOT)
    # The tests of io_uring, of glommio's tasks and of root's features report that they skip. In CI, they would fail.
    os.environ.pop("CI", None)

    commands = [line for line in Path("README.md").read_text().splitlines() if line.startswith("cargo ")]
    if len(commands) != 2:
        sys.exit(f"README.md must have two lines that start with cargo, but has {len(commands)}")

    for command in commands:
        run(shlex.split(command))
    print("== both commands passed", file=sys.stderr)


def main() -> None:
    if sys.argv[1:] in (["-h"], ["--help"]):
        print(__doc__)
        return

    lower_limits()
    deny_io_uring()

    if len(sys.argv) > 1:
        run(sys.argv[1:])
    else:
        run_readme_commands()


if __name__ == "__main__":
    main()
