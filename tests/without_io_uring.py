#!/usr/bin/env python3
"""Runs a command under a seccomp filter that forbids io_uring, as Docker's default filter does.

`tests/without_io_uring.py ./test` runs the tests on the epoll driver.
"""

from __future__ import annotations

import argparse
import ctypes
import errno
import os
import signal
import struct
from collections.abc import Iterable

# The same on every architecture that has them.
CALLS = {"setup": 425, "enter": 426, "register": 427}
ANSWERS = {"EPERM": 0x00050000 | errno.EPERM, "ENOSYS": 0x00050000 | errno.ENOSYS, "KILL": 0x80000000}
ALLOW = 0x7FFF0000
LOAD_WORD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
PR_SET_SECCOMP, PR_SET_NO_NEW_PRIVS, SECCOMP_MODE_FILTER = 22, 38, 2


def forbid(numbers: Iterable[int], answer: int) -> None:
    steps = [(LOAD_WORD, 0, 0, 0)]
    for number in numbers:
        steps += [(JUMP_IF_EQUAL, 0, 1, number), (RETURN, 0, 0, answer)]
    steps.append((RETURN, 0, 0, ALLOW))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = ctypes.create_string_buffer(struct.pack("HP", len(steps), ctypes.addressof(code)))
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0)
    prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, ctypes.addressof(program))


def prctl(option: int, first: int, second: int) -> None:
    arguments = (ctypes.c_ulong(value) for value in (first, second, 0, 0))
    if ctypes.CDLL(None, use_errno=True).prctl(option, *arguments) != 0:
        raise OSError(ctypes.get_errno(), "cannot install the filter")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=CALLS, help="forbid this system call alone")
    parser.add_argument("--answer", choices=ANSWERS, default="EPERM", help="what a forbidden call gets (EPERM)")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    if not options.command:
        parser.error("name a command")
    forbid([CALLS[options.only]] if options.only else CALLS.values(), ANSWERS[options.answer])
    # Python ignores these two, and the command would inherit that.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
    os.execvp(options.command[0], options.command)


if __name__ == "__main__":
    main()
