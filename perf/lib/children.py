"""Starts server processes, reads their CPU time and memory, and stops them.

The kernel kills the children when this process dies for any reason, so that no server outlives a comparison.
"""

import contextlib
import ctypes
import os
import pathlib
import signal
import socket
import subprocess
import tempfile
import time

HOST = "127.0.0.1"
TICKS_PER_S = os.sysconf("SC_CLK_TCK")
START_MAX_S = 60
STOP_MAX_S = 5

_PR_SET_PDEATHSIG = 1
_prctl = ctypes.CDLL(None).prctl


class Failed(Exception):
    """An error whose text says what went wrong and what to do."""


def free_port():
    """A port that was free a moment ago."""
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return probe.getsockname()[1]


def exit_on_signals():
    """Makes SIGTERM and SIGINT exit through every `with` and `finally`."""

    def leave(number, _frame):
        # A second signal must not interrupt the clean-up.
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        raise SystemExit(128 + number)

    signal.signal(signal.SIGTERM, leave)
    signal.signal(signal.SIGINT, leave)


class Child:
    """A process with its output in a file. It has a session of its own, so that Ctrl-C reaches only this script."""

    def __init__(self, name, command, env=None, cpu=None, user=None):
        self.name = name
        self.command = [str(word) for word in command]
        self.output = tempfile.TemporaryFile()
        as_user = {} if user is None else {"user": user, "group": user, "extra_groups": []}
        confined = [] if cpu is None else ["taskset", "-c", str(cpu)]
        self.started_s = time.monotonic()
        try:
            self.process = subprocess.Popen(
                confined + self.command,
                stdin=subprocess.DEVNULL,
                stdout=self.output,
                stderr=subprocess.STDOUT,
                env=env,
                cwd="/",
                start_new_session=True,
                preexec_fn=lambda: _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL),
                **as_user,
            )
        except OSError as error:
            raise Failed(f"{name} did not start: {error}") from error

    @property
    def pid(self):
        return self.process.pid

    def output_text(self):
        """Its output so far."""
        size = os.fstat(self.output.fileno()).st_size
        return os.pread(self.output.fileno(), size, 0).decode(errors="replace")

    def wait_until(self, is_ready):
        """Polls `is_ready` until its result is true, and returns that. Fails if the child ends before."""
        deadline = time.monotonic() + START_MAX_S
        while time.monotonic() < deadline:
            ready = is_ready()
            if ready:
                return ready
            if self.process.poll() is not None:
                raise Failed(f"{self.name} exited with code {self.process.returncode}:\n{self.output_text()}")
            time.sleep(0.01)
        raise Failed(f"{self.name} was not ready within {START_MAX_S} s:\n{self.output_text()}")

    def cpu_s(self):
        """User and system time since its start."""
        # The fields follow the name, which ends at the last closing bracket and may contain others.
        fields = pathlib.Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / TICKS_PER_S

    def resident_bytes(self):
        """Its current resident memory."""
        pages = int(pathlib.Path(f"/proc/{self.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def stop(self, with_signal=signal.SIGTERM):
        """Stops it, and kills it if it does not exit in time."""
        if self.process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                self.process.send_signal(with_signal)
            try:
                self.process.wait(STOP_MAX_S)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
        self.output.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()


def answers(port, question=b"", answer=b""):
    """Whether the server at this port answers `question` with bytes that begin with `answer`."""
    try:
        with socket.create_connection((HOST, port), timeout=1) as connection:
            connection.sendall(question)
            return connection.recv(len(answer) or 1).startswith(answer) if answer or question else True
    except OSError:
        return False
