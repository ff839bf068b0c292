#!/usr/bin/env python3
"""Runs a program of Rust tests, and ends it if one of its tests hangs. usage: watchdog.py SECONDS PROGRAM [ARGUMENT...]

The test harness only remarks on a test that has run for a minute. This waits SECONDS more for that test's result, then
names the test and ends the program with the processes that it has started. Cargo calls it as its `runner`.
"""

from __future__ import annotations

import os
import re
import select
import signal
import subprocess
import sys
import time

IS_SLOW = re.compile(rb"test (.+) has been running for over \d+ seconds")
RESULT = re.compile(rb"test (.+?)(?: - should panic)? \.\.\. ")
POLL_S = 0.2


def watch(program: subprocess.Popen[bytes], limit_s: float) -> str | None:
    """Copies the program's output until it ends. Returns the name of a test that hangs."""
    assert program.stdout is not None
    deadlines: dict[bytes, float] = {}
    unfinished_line = b""
    while True:
        # A process that a test has left behind may keep the pipe open, so its end is not waited for.
        has_ended = program.poll() is not None
        if select.select([program.stdout], [], [], 0 if has_ended else POLL_S)[0]:
            output = os.read(program.stdout.fileno(), 65536)
            if not output:
                return None
            sys.stdout.buffer.write(output)
            sys.stdout.flush()
            *lines, unfinished_line = (unfinished_line + output).split(b"\n")
            for line in lines:
                if slow := IS_SLOW.search(line):
                    deadlines[slow[1]] = time.monotonic() + limit_s
                elif ended := RESULT.search(line):
                    deadlines.pop(ended[1], None)
            # With one thread there is no remark. The line of the result begins when the test does.
            if running := RESULT.match(unfinished_line):
                deadlines.setdefault(running[1], time.monotonic() + limit_s)
        elif has_ended:
            return None
        for name, deadline in deadlines.items():
            if time.monotonic() > deadline:
                return name.decode()


def main() -> int:
    limit_s, *command = sys.argv[1:]
    # Not a session: Linux may share CPU time among those equally, and compilers beside the tests are to get less.
    with subprocess.Popen(command, stdout=subprocess.PIPE, preexec_fn=os.setpgrp) as program:  # noqa: PLW1509
        # In a process group of its own, it does not get the terminal's signals.
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda number, _: os.killpg(program.pid, number))
        if name := watch(program, float(limit_s)):
            os.killpg(program.pid, signal.SIGKILL)
            print(f"test {name} ... FAILED: it hangs, so {command[0]} was ended")
            return 1
        return program.wait()


if __name__ == "__main__":
    sys.exit(main())
