"""The broker as a child process, for tests of the published Python client.

The environment variable QUEEN_BIN names the binary. Each test gets its own broker, on a port that the kernel chooses
and with a directory of its own. The broker has two data shards if the machine has two cores.
"""

import asyncio
import collections
import contextlib
import functools
import gc
import inspect
import itertools
import json
import math
import os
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
pytest_plugins += ["kafka_group_servers", "kafka_applications", "kafka_members", "kafka_modes", "storage_site"]
pytest_plugins += ["dashboard", "job_site", "message_leases", "kafka_shares", "budget"]
pytest.register_assert_rewrite(
    "backups", "encrypted_queues", "kafka_compaction", "kafka_epochs", "outages", "spool_node", "tier_checks", "tier_direct",
)

TIMEOUT_S = 60
LISTENING = re.compile(r"listening on \S*:(\d+)")

POSTGRES = Path(__file__).parent.parent / "postgres"

# The sockets that reserve the ports of `free_ports`. No test needs a port for as long as it takes to reserve 200 more.
_reserved = collections.deque()
_RESERVED_MAX = 200
# Cleans up what the tests of this process share.
_at_exit = contextlib.ExitStack()
_database_numbers = itertools.count()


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
            **{name: value for name, value in os.environ.items() if name == "QUEEN_DATA_SHARDS"},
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
            health = self.get("/health")
        except OSError:
            return False
        # On a full disk, or if its peers do not list it, it is as healthy as it gets.
        is_unlisted = health.get("database") == "connected" and "do not list" in str(health.get("degraded"))
        return health["status"] == "healthy" or health.get("database") == "full" or is_unlisted

    def _read_log(self):
        for line in self._process.stderr:
            self.log.append(line)
            found = LISTENING.search(line)
            if found:
                self.url = f"{self._base}:{found[1]}"
                self._listening.set()
        self._listening.set()


def free_ports(count):
    """Ports for servers whose address must be known before they start, or must outlast a restart. Others use port 0.

    The kernel chooses each, and gives it to no other process and no outgoing connection while a socket stays bound to
    it. That socket never listens, so a server with SO_REUSEADDR can.
    """
    ports = []
    for _ in range(count):
        holder = socket.socket()
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        ports.append(holder.getsockname()[1])
        _reserved.append(holder)
        if len(_reserved) > _RESERVED_MAX:
            _reserved.popleft().close()
    return ports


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


async def eventually_awaited(what, probe):
    """Like `eventually`, for a probe that is a coroutine function."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := await probe()):
        assert time.monotonic() < deadline, f"timed out after {TIMEOUT_S} s waiting for {what}"
        await asyncio.sleep(0.02)
    return found


@pytest.fixture
def broker(tmp_path):
    """A broker that is killed after the test. Its log is shown if the test fails."""
    broker = Broker(tmp_path)
    yield broker
    broker.kill()
    # pytest shows the output only for tests that fail.
    print("".join(broker.log))


@functools.cache
def _servers_directory():
    directory = Path(_at_exit.enter_context(tempfile.TemporaryDirectory(prefix="queen-")))
    # The servers may run as another user.
    directory.chmod(0o755)
    return directory


@contextlib.contextmanager
def private_server():
    """Starts a PostgreSQL server, and gives the URL of its database `postgres`. Its port stays reserved over restarts."""
    [port] = free_ports(1)
    directory, template = _servers_directory() / str(port), _servers_directory() / "template"
    try:
        yield subprocess.check_output([POSTGRES, "start", directory, str(port), template], text=True).strip()
    finally:
        subprocess.run([POSTGRES, "stop", directory], check=True)


@functools.cache
def _shared_server():
    return _at_exit.enter_context(private_server())


def assert_private(url):
    """For helpers that stop or crash a server."""
    assert url.endswith("/postgres"), "other tests share this server: use the fixture `own_server`"


@contextlib.contextmanager
def fresh_database():
    """The URL of an empty database, on the server that the tests of this process share.

    Roles, ALTER SYSTEM, the WAL and the log belong to the whole server, and pg_stat_activity and pg_locks show all of it.
    """
    server, name = _shared_server(), f"test_{next(_database_numbers)}"
    psql = ["psql", "-qX", server, "-c"]
    subprocess.run([*psql, f"CREATE DATABASE {name} TEMPLATE template0"], check=True)
    try:
        yield server.removesuffix("postgres") + name
    finally:
        # PostgreSQL gives up if the sessions take more than five seconds to end.
        eventually(f"{name} to go", lambda: subprocess.run([*psql, f"DROP DATABASE {name} WITH (FORCE)"]).returncode == 0)


@pytest.fixture
def own_server():
    """The URL of a PostgreSQL server for one test, which may stop, pause or reconfigure it."""
    with private_server() as url:
        yield url


@pytest.fixture
def database(request):
    """The URL of an empty database for one test. If the test uses `own_server`, it is that URL, also for other fixtures."""
    if "own_server" in request.fixturenames:
        yield request.getfixturevalue("own_server")
    else:
        with fresh_database() as url:
            yield url


@pytest.fixture(params=[pytest.param(math.inf, id="lenient"), pytest.param(1, id="strict", marks=pytest.mark.timed)])
def time_factor(request):
    """The factor for an upper bound on time: `assert took_s < LIMIT_S * time_factor`. Never for a sleep or a deadline.

    It is infinite, because tests run on busy machines and unoptimised builds. Only `./test --full timed` sets it to 1.
    """
    return request.param


def pytest_collection_modifyitems(config, items):
    if "timed" not in re.findall(r"\w+", config.option.markexpr):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("timed")])
        items[:] = [item for item in items if not item.get_closest_marker("timed")]
    items.sort(key=lambda item: not item.get_closest_marker("early"))


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish():
    _at_exit.close()


def pytest_terminal_summary(terminalreporter):
    """Prints the figures that tests have given to `record_property`."""
    for report in terminalreporter.getreports("passed"):
        for name, value in report.user_properties:
            terminalreporter.write_line(f"{report.head_line}: {name}: {value}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Tasks that a client has abandoned log a traceback when they are collected. If that happens while a later test parses
    Python, as pytest does to report a failure, Python 3.11.7 raises SystemError."""
    result = yield
    if inspect.iscoroutinefunction(item.obj):
        gc.collect()
    return result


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
