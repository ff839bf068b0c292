"""The facade `queen-kafka` as a process, in front of a broker or a proxy that the test has started."""

import contextlib
import os
import re
import signal
import socket
import ssl
import subprocess
import threading
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually, free_ports
from kafka_wire import Wire, ok


def facade_program():
    return Path(os.environ["QUEEN_BIN"]).with_name("queen-kafka")


def address_settings(port):
    return dict.fromkeys(("QUEEN_KAFKA_ADDR", "QUEEN_KAFKA_ADVERTISED_ADDR"), f"127.0.0.1:{port}")


def facade_environment(queen_url, port, settings):
    """A setting whose value is None is left out, but never QUEEN_URL: its default is not a server of the test."""
    assert queen_url.strip() and "QUEEN_URL" not in settings
    environment = {
        "NO_COLOR": "1",
        "QUEEN_URL": queen_url,
        "QUEEN_DATA_CPUS": ",".join(map(str, sorted(os.sched_getaffinity(0))[:2])),
        "QUEEN_KAFKA_GROUP_JOIN_DELAY_MS": "0",
        **address_settings(port),
        **settings,
    }
    return {name: value for name, value in environment.items() if value is not None}


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def peak_memory_mib(pid):
    """Without the program's code, of which 30 to 85 MiB are resident, depending on the build and the page cache."""
    process = Path(f"/proc/{pid}")
    program = re.escape(str((process / "exe").readlink()))
    code_kib = re.findall(rf" r-.p .* {program}\n(?:.*\n)*?Rss:\s*(\d+)", (process / "smaps").read_text())
    peak_kib = re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())[1]
    return (int(peak_kib) - sum(map(int, code_kib))) // 1024


@contextlib.contextmanager
def frozen(pid):
    """The process stands still from the start of the block to its end."""

    def has_stopped():
        return all("\tT (stopped)" in thread.read_text() for thread in Path(f"/proc/{pid}/task").glob("*/status"))

    os.kill(pid, signal.SIGSTOP)
    try:
        eventually("the process to stand still", has_stopped)
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


class Facade:
    """A facade that keeps its address and its log when it restarts. `ca` is the authority of its certificate, if any.

    With `wait=False` it may not listen yet, or fail to boot: call `wait_until_listening` or `wait`.
    """

    def __init__(self, queen_url, ca=None, port=None, log=None, wait=True, **settings):
        self.port = port or free_ports(1)[0]
        self.address = f"127.0.0.1:{self.port}"
        self.ca = ca
        self.log = [] if log is None else log
        self._queen_url, self.settings = queen_url, settings
        self._start(wait)

    @property
    def pid(self):
        return self._process.pid

    def is_running(self):
        return self._process.poll() is None

    def wait_until_listening(self):
        try:
            eventually("the facade's port", lambda: not self.is_running() or is_listening(self.port))
            assert self.is_running()
        except AssertionError:
            self.kill()
            raise AssertionError("the facade does not listen:\n" + "".join(self.log)) from None

    def connect(self, password=None):
        wire = Wire(self.port, self.ca and ssl.create_default_context(cafile=self.ca))
        if password:
            ok(wire.log_in(password))
        return wire

    def wait_for_log(self, text):
        """Returns the first line that contains `text`."""
        return eventually(f"{text!r} in the log", lambda: next((line for line in self.log if text in line), None))

    def stop(self):
        """Sends SIGTERM, waits for the exit and returns the exit status."""
        self._process.terminate()
        return self.wait()

    def wait(self):
        """Waits for the exit and for the whole log, and returns the exit status."""
        status = self._process.wait(TIMEOUT_S)
        self._reader.join()
        return status

    def kill(self):
        self._process.kill()
        self.wait()

    def restart(self, wait=True, **settings):
        """Kills the facade if it still runs, and starts another in its place, with these settings changed."""
        self.kill()
        # With io_uring the port outlives the process for a moment.
        eventually("the facade's port to close", lambda: not is_listening(self.port))
        self.settings |= settings
        self._start(wait)

    def frozen(self):
        return frozen(self.pid)

    def peak_memory_mib(self):
        return peak_memory_mib(self.pid)

    def _start(self, wait):
        self._process = subprocess.Popen(
            facade_program(), env=facade_environment(self._queen_url, self.port, self.settings),
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace",
        )
        self._reader = threading.Thread(target=self._read_log, daemon=True)
        self._reader.start()
        if wait:
            self.wait_until_listening()

    def _read_log(self):
        with self._process.stdout as lines:
            for line in lines:
                self.log.append(line)


@pytest.fixture
def start_facade():
    """Starts facades that are killed after the test. A panic in one of them fails the test."""
    facades = []

    def start(queen_url, **options):
        facades.append(Facade(queen_url, **options))
        return facades[-1]

    yield start
    for facade in facades:
        facade.kill()
        print("".join(facade.log))
    assert not [line for facade in facades for line in facade.log if "panicked" in line]
