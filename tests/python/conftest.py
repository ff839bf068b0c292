"""The broker as a child process, for tests of the published Python client.

The environment variable QUEEN_BIN names the binary. Each test gets its own broker, on a port that the kernel chooses
and with a directory of its own. The broker has two data shards if the machine has two cores.
"""

import asyncio
import inspect
import json
import os
import random
import re
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

import pytest
from queen import Queen

pytest_plugins = ["kafka_wire", "kafka_facade", "kafka_node", "kafka_groups", "kafka_consumers", "kafka_cluster"]
pytest_plugins += ["kafka_group_servers", "kafka_applications", "kafka_members", "kafka_modes"]
pytest.register_assert_rewrite(
    "backups", "encrypted_queues", "kafka_compaction", "kafka_epochs", "outages", "spool_node", "tier_checks",
)

TIMEOUT_S = 60
LISTENING = re.compile(r"listening on \S*:(\d+)")

# Outside the range for outgoing connections. Otherwise one of those could take the port of a broker during its restart.
# For the same reason each of pytest's workers has ports of its own.
WORKER, WORKERS = int(os.getenv("PYTEST_XDIST_WORKER", "gw0")[2:]), int(os.getenv("PYTEST_XDIST_WORKER_COUNT", "1"))
PORTS = range(20_000 + WORKER, 32_000, WORKERS)


class Broker:
    """A running broker."""

    def __init__(self, data_dir, scheme="http", settings=None, program=None, arguments=(), log=None):
        cores = sorted(os.sched_getaffinity(0))[:2]
        environment = {
            "NO_COLOR": "1",
            "PORT": "0",
            "QUEEN_BIND_ADDR": "127.0.0.1",
            "QUEEN_DATA_DIR": str(data_dir),
            "QUEEN_DATA_CPUS": ",".join(map(str, cores)),
            **(settings or {}),
        }
        self._base = f"{scheme}://" + ("127.0.0.1" if scheme == "http" else "localhost")
        self.log = [] if log is None else log
        self._listening = threading.Event()
        self.url = None
        self._process = subprocess.Popen(
            [program or os.environ["QUEEN_BIN"], *arguments], env=environment, stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, errors="replace",
        )
        self._reader = threading.Thread(target=self._read_log, daemon=True)
        self._reader.start()
        if not self._listening.wait(TIMEOUT_S) or self.url is None:
            self.kill()
            raise AssertionError("the broker does not listen:\n" + "".join(self.log))
        eventually("a healthy broker", self._is_healthy)

    def get(self, target):
        """Sends a GET request and returns the JSON of the response."""
        with urllib.request.urlopen(self.url + target, timeout=TIMEOUT_S) as response:
            return json.load(response)

    def parked(self):
        """The number of waiting pops."""
        return self.get("/status")["parked"]

    def row(self, queue):
        """The row of a queue in the listing, or None."""
        rows = self.get("/api/v1/ephemeral/queues")["queues"]
        return next((row for row in rows if row["queue"] == queue), None)

    def stop(self):
        """Sends SIGTERM, waits for the exit and returns the exit status."""
        self._process.terminate()
        return self.wait()

    def wait(self):
        """Waits for the exit and returns the exit status."""
        status = self._process.wait(TIMEOUT_S)
        self._reader.join()
        return status

    def kill(self):
        """Kills the broker and waits until it has exited."""
        self._process.kill()
        self._process.wait()
        self._reader.join()

    def _is_healthy(self):
        try:
            return self.get("/health")["status"] == "healthy"
        except OSError:
            return False

    def _read_log(self):
        for line in self._process.stderr:
            self.log.append(line)
            found = LISTENING.search(line)
            if found:
                self.url = f"{self._base}:{found[1]}"
                self._listening.set()
        self._listening.set()


def free_ports(count):
    """Ports that are not in use."""
    found = []
    while len(found) < count:
        port = random.choice(PORTS)
        with socket.socket() as probe:
            if port not in found and probe.connect_ex(("127.0.0.1", port)) != 0:
                found.append(port)
    return found


def eventually(what, probe):
    """Calls `probe` until it returns a true value, and returns that."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        found = probe()
        if found:
            return found
        assert time.monotonic() < deadline, f"timed out after {TIMEOUT_S} s waiting for {what}"
        time.sleep(0.01)


async def eventually_async(what, probe):
    """Like `eventually`, but in a thread, so that the client's own tasks keep running."""
    return await asyncio.to_thread(eventually, what, probe)


@pytest.fixture
def broker(tmp_path):
    """A broker that is killed after the test. Its log is shown if the test fails."""
    broker = Broker(tmp_path)
    yield broker
    broker.kill()
    # pytest shows the output only for tests that fail.
    print("".join(broker.log))


@pytest.fixture
def database():
    """The URL of a PostgreSQL server for one test."""
    script = str(Path(__file__).parent.parent / "postgres")
    with tempfile.TemporaryDirectory() as parent:
        # The server may run as another user.
        Path(parent).chmod(0o755)
        directory = f"{parent}/postgres"
        started = subprocess.run([script, "start", directory], check=True, stdout=subprocess.PIPE, text=True)
        yield started.stdout.strip()
        subprocess.run([script, "stop", directory], check=True)


@pytest.fixture(params=[pytest.param(10, id="lenient"), pytest.param(1, id="strict", marks=pytest.mark.full)])
def time_factor(request):
    """The factor for a promised time. Only `./test --full` judges it strictly, because `./test` runs on busy machines."""
    return request.param


def pytest_collection_modifyitems(items):
    items.sort(key=lambda item: not item.get_closest_marker("early"))


def pytest_terminal_summary(terminalreporter):
    """Prints the figures that tests have given to `record_property`."""
    for report in terminalreporter.getreports("passed"):
        for name, value in report.user_properties:
            terminalreporter.write_line(f"{report.head_line}: {name}: {value}")


def pytest_pyfunc_call(pyfuncitem):
    """Runs each test that is a coroutine function on its own event loop."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    asyncio.run(pyfuncitem.obj(**arguments))
    return True


def connect(broker):
    """A client that reports a 429 at once. By default it would retry for half a minute."""
    return Queen(broker.url, retry_429={"max_attempts": 1})
