"""Processes that a test or a benchmark starts, with their output and their ports."""

import collections
import contextlib
import ctypes
import fcntl
import functools
import os
import pathlib
import re
import signal
import socket
import subprocess
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Literal, NoReturn, Self

HOST = "127.0.0.1"
TICKS_PER_S = os.sysconf("SC_CLK_TCK")
TIMEOUT_S = 60
CLOSE_MAX_S = 5

_PR_SET_PDEATHSIG = 1
_MFD_CLOEXEC = 1
_libc = ctypes.CDLL(None, use_errno=True)
_die_with_parent = functools.partial(_libc.prctl, _PR_SET_PDEATHSIG, signal.SIGKILL)

_reserved: collections.deque[socket.socket] = collections.deque()
_RESERVED_MAX = 200


class Failed(Exception):
    """An error whose text says what went wrong and what to do."""


def exit_on_signals() -> None:
    """Makes SIGTERM and SIGINT exit through every `with` and `finally`."""

    def leave(number: int, _frame: object) -> NoReturn:
        # A second signal must not interrupt the clean-up.
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        raise SystemExit(128 + number)

    signal.signal(signal.SIGTERM, leave)
    signal.signal(signal.SIGINT, leave)


def free_port(running: contextlib.ExitStack | None = None) -> int:
    """A port for a server whose address must be known before it starts, or must outlast a restart. Others use port 0.

    The kernel gives it to no other process and no outgoing connection while a socket stays bound to it: until `running`
    ends, or else for the next 200 calls. That socket never listens, so a server with SO_REUSEADDR can.
    """
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind((HOST, 0))
    if running:
        running.enter_context(holder)
    else:
        _reserved.append(holder)
        if len(_reserved) > _RESERVED_MAX:
            _reserved.popleft().close()
    return int(holder.getsockname()[1])


def free_ports(count: int, running: contextlib.ExitStack | None = None) -> list[int]:
    return [free_port(running) for _ in range(count)]


def answers(port: int, question: bytes = b"", answer: bytes = b"") -> bool:
    """Whether the server at this port answers `question` with bytes that begin with `answer`."""
    try:
        with socket.create_connection((HOST, port), timeout=1) as connection:
            connection.sendall(question)
            return connection.recv(len(answer) or 1).startswith(answer) if answer or question else True
    except OSError:
        return False


class Output:
    """What processes print. It is a file in memory, so they wait neither for a reader nor for a disk."""

    def __init__(self) -> None:
        # A portable build of Python, which targets an old glibc, has no os.memfd_create.
        self.descriptor: int = _libc.memfd_create(b"output", _MFD_CLOEXEC)
        if self.descriptor < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), "memfd_create")
        weakref.finalize(self, os.close, self.descriptor)
        fcntl.fcntl(self.descriptor, fcntl.F_SETFL, os.O_APPEND)
        self._lines: list[str] = []
        self._listed_bytes, self._lock = 0, threading.Lock()

    def size_bytes(self) -> int:
        return os.fstat(self.descriptor).st_size

    def read(self, offset: int) -> bytes:
        return os.pread(self.descriptor, self.size_bytes() - offset, offset)

    def lines(self) -> list[str]:
        """The complete lines so far. It is always the same list, so lines that a caller removes do not come back."""
        with self._lock:
            complete = b"".join(self.read(self._listed_bytes).rpartition(b"\n")[:2])
            self._listed_bytes += len(complete)
            self._lines += (line.decode(errors="replace") for line in complete.splitlines(keepends=True))
        return self._lines


class Process:
    """A command that can be started, ended and started again. Subclasses say with which environment."""

    # A detached process runs in / and in a session of its own, so that Ctrl-C reaches only the script. The kernel kills it
    # when the thread that has started it ends. Any other stays in its parent's directory and process group.
    is_detached = True
    # Where its clients connect, if it is a server.
    port: int

    def __init__(self, name: str, command: Iterable[object], cpu: int | str | None = None, user: str | None = None) -> None:
        """`cpu` confines all its threads, as `taskset -c` does."""
        self.name, self.command, self.output = name, [str(word) for word in command], Output()
        self._cpu, self._user = cpu, user

    def start(self) -> None:
        confined = [] if self._cpu is None else ["taskset", "-c", str(self._cpu)]
        options: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": self.output.descriptor, "stderr": subprocess.STDOUT}
        if self.is_detached:
            options |= {"cwd": "/", "start_new_session": True, "preexec_fn": _die_with_parent}
        if self._user:
            options |= {"user": self._user, "group": self._user, "extra_groups": []}
        self._start_offset, self.started_s = self.output.size_bytes(), time.monotonic()
        try:
            self.process: subprocess.Popen[bytes] = subprocess.Popen(confined + self.command, env=self.environment(), **options)
        except OSError as error:
            raise Failed(f"{self.name} did not start: {error}") from error

    def environment(self) -> Mapping[str, str] | None:
        """For the next start."""
        raise NotImplementedError

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def log(self) -> list[str]:
        """Its lines over all starts."""
        return self.output.lines()

    def output_text(self) -> str:
        """Its output since the last start."""
        return self.output.read(self._start_offset).decode(errors="replace")

    def is_running(self) -> bool:
        return self.process.poll() is None

    def wait_until[T](self, probe: Callable[[], T | Literal[False] | None]) -> T:
        """Polls `probe` until its result is true, and returns that. Fails if the process ends before."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            if found := probe():
                return found
            if not self.is_running():
                raise Failed(f"{self.name} exited with code {self.process.returncode}:\n{self.output_text()}")
            time.sleep(0.01)
        raise Failed(f"{self.name} was not ready within {TIMEOUT_S} s:\n{self.output_text()}")

    def wait_until_ready[T](self, probe: Callable[[], T | Literal[False] | None]) -> T:
        """The same, and kills it in case of a failure, for a caller that does not own it yet."""
        try:
            return self.wait_until(probe)
        except BaseException:
            Process.kill(self)
            raise

    def wait_for_output(self, text: str) -> None:
        self.wait_until(lambda: text in self.output_text())

    def wait_for_port(self) -> int:
        """The port of the address that it logs."""
        return int(self.wait_until_ready(lambda: re.search(r"listening on \S*:(\d+)", self.output_text()))[1])

    def cpu_s(self) -> float:
        """User and system time since its start."""
        return sum(map(int, stat_fields(self.pid)[11:13])) / TICKS_PER_S

    def resident_bytes(self) -> int:
        return int(pathlib.Path(f"/proc/{self.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")

    def freeze(self) -> None:
        self.process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def frozen(self) -> contextlib.AbstractContextManager[None]:
        return frozen(self.pid)

    def wait(self) -> int:
        """Waits for the exit, and returns its status."""
        return self.process.wait(TIMEOUT_S)

    def stop(self, with_signal: signal.Signals = signal.SIGTERM) -> int:
        """Returns the exit status. Fails if it does not exit."""
        self.process.send_signal(with_signal)
        return self.wait()

    def kill(self) -> None:
        """Waits for its end. It need not have started."""
        if hasattr(self, "process"):
            self.process.kill()
            self.process.wait()

    def close(self, with_signal: signal.Signals = signal.SIGTERM) -> None:
        """Stops it, and kills it if that takes more than a moment."""
        self.process.send_signal(with_signal)
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(CLOSE_MAX_S)
        self.kill()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Child(Process):
    """A process that starts at once. Without `env` it has the environment of this one."""

    def __init__(
        self, name: str, command: Iterable[object], env: Mapping[str, str] | None = None,
        cpu: int | str | None = None, user: str | None = None,
    ) -> None:
        super().__init__(name, command, cpu, user)
        self._env = env
        self.start()

    def environment(self) -> Mapping[str, str] | None:
        return self._env


def stat_fields(pid: int | str) -> list[str]:
    """The fields of /proc/PID/stat that follow the name, which ends at the last closing bracket and may contain others."""
    return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


@contextlib.contextmanager
def frozen(pid: int) -> Iterator[None]:
    """All threads of the process stand still from the start of the block to its end."""

    def is_moving(thread: str) -> bool:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            return stat_fields(f"{pid}/task/{thread}")[0] not in "TZ"
        return False

    os.kill(pid, signal.SIGSTOP)
    try:
        deadline = time.monotonic() + TIMEOUT_S
        while any(map(is_moving, os.listdir(f"/proc/{pid}/task"))):
            if time.monotonic() > deadline:
                raise Failed(f"the process {pid} has not stopped within {TIMEOUT_S} s")
            time.sleep(0.001)
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)
