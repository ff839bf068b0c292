"""The facade `queen-kafka` as a process, in front of a broker or a proxy that the test has started."""

import contextlib
import os
import re
import socket
import ssl
from pathlib import Path

import pytest
from conftest import COMMON_SETTINGS, UnderTest, eventually, given
from kafka_wire import Wire, ok

from perf.lib.harness.broker import address_settings
from perf.lib.harness.children import free_port


def facade_program():
    return Path(os.environ["QUEEN_BIN"]).with_name("queen-kafka")


def facade_environment(queen_url, port, settings):
    """A setting whose value is None is left out, but never QUEEN_URL: its default is not a server of the test."""
    assert queen_url.strip() and "QUEEN_URL" not in settings
    own = {"QUEEN_URL": queen_url, "QUEEN_KAFKA_GROUP_JOIN_DELAY_MS": "0"}
    return given(COMMON_SETTINGS | own | address_settings(port) | settings)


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


class Facade(UnderTest):
    """A facade that keeps its address and its log when it restarts. `ca` is the authority of its certificate, if any.

    With `wait=False` it may not listen yet, or fail to boot: call `wait_until_listening` or `wait`.
    """

    def __init__(self, queen_url, ca=None, port=None, output=None, wait=True, **settings):
        super().__init__("the facade", [facade_program()])
        self.port = port or free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.ca = ca
        self.output = output or self.output
        self._queen_url, self.settings = queen_url, settings
        self.start(wait)

    def environment(self):
        return facade_environment(self._queen_url, self.port, self.settings)

    def start(self, wait=True):
        super().start()
        if wait:
            self.wait_until_listening()

    def wait_until_listening(self):
        self.wait_until_ready(lambda: is_listening(self.port) and self.is_running())

    def connect(self, password=None):
        wire = Wire(self.port, self.ca and ssl.create_default_context(cafile=self.ca))
        if password:
            ok(wire.log_in(password))
        return wire

    def restart(self, wait=True, **settings):
        """Kills the facade if it still runs, and starts another in its place, with these settings changed."""
        self.kill()
        # With io_uring the port outlives the process for a moment.
        eventually("the facade's port to close", lambda: not is_listening(self.port))
        self.settings |= settings
        self.start(wait)

    def peak_memory_mib(self):
        return peak_memory_mib(self.pid)


@pytest.fixture
def start_facade():
    """Starts facades that are killed after the test. A panic in one of them fails the test."""
    with contextlib.ExitStack() as running:
        yield lambda queen_url, **options: running.enter_context(Facade(queen_url, **options))
