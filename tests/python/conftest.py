"""The broker as a child process, for tests of the published Python client.

The environment variable QUEEN_BIN names the binary. Each test gets its own broker, on a port that the kernel chooses
and with a directory of its own. The broker has two data shards if the machine has two cores.
"""

import asyncio
import contextlib
import functools
import gc
import http.client
import inspect
import itertools
import json
import math
import os
import re
import shutil
import subprocess
import time
import urllib.request

import pytest
from queen import Queen

from perf.lib.harness import broker as harness
from perf.lib.harness.children import TIMEOUT_S, Failed, Process
from perf.lib.harness.children import free_ports as free_ports
from perf.lib.harness.postgres import secured_server, server_directory

pytest_plugins = ["kafka_wire", "kafka_facade", "kafka_node", "kafka_groups", "kafka_consumers", "kafka_cluster"]
pytest_plugins += ["kafka_group_servers", "kafka_applications", "kafka_members", "kafka_modes", "storage_site"]
pytest_plugins += ["dashboard", "job_site", "message_leases", "kafka_shares", "group_control", "budget", "conformance"]
pytest.register_assert_rewrite(
    "backups", "encrypted_queues", "kafka_compaction", "kafka_epochs", "outages", "spool_node", "tier_checks", "tier_direct",
)

COMMON_SETTINGS = {"NO_COLOR": "1", "QUEEN_DATA_CPUS": ",".join(map(str, sorted(os.sched_getaffinity(0))[:2]))}

# Cleans up what the tests of this process share.
_at_exit = contextlib.ExitStack()
_database_numbers = itertools.count()


class UnderTest(Process):
    """One of our programs. At the end of `with` it is killed, and a panic in it fails the test."""

    is_detached = False
    # Lines that a restart has taken out of `log`.
    earlier_log = ()

    def logged(self, *texts):
        """Waits for lines with all of these texts, and returns them."""
        return eventually(f"{texts} in the log", lambda: [line for line in self.log if all(text in line for text in texts)])

    def wait_for_log(self, text):
        """Returns the first line that contains `text`."""
        return self.logged(text)[0]

    def close(self):
        self.kill()
        lines = [*self.earlier_log, *self.log]
        # pytest shows the output only for tests that fail.
        print("".join(lines))
        assert not [line for line in lines if "panicked" in line]


class Broker(UnderTest, harness.Broker):
    """A broker, with nothing in its environment but its settings. One that is None is left out."""

    def __init__(self, data_dir, scheme="http", settings=None, program=None, arguments=(), starts=True):
        super().__init__("the broker", [], settings or {})
        self.data_dir, self._arguments = data_dir, arguments
        self._base = f"{scheme}://" + ("127.0.0.1" if scheme == "http" else "localhost")
        if starts:
            self.start(program)

    def environment(self):
        shards = {"QUEEN_DATA_SHARDS": os.getenv("QUEEN_DATA_SHARDS")}
        return given(COMMON_SETTINGS | harness.local_settings(self.data_dir) | shards | self.settings)

    def start(self, program=None):
        """Starts this build or `program`."""
        self.command = [program or os.environ["QUEEN_BIN"], *self._arguments]
        super().start()
        self.wait_until_serving()

    def wait_until_serving(self):
        try:
            self.url = f"{self._base}:{self.wait_for_port()}"
            self.wait_until_ready(self._is_healthy)
        except Failed as failure:
            raise AssertionError(failure) from None

    def restart(self, program=None, **settings):
        """Kills the broker if it still runs, and starts another in its place, with these settings changed."""
        self.kill()
        self.settings |= settings
        self.start(program)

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

    def _is_healthy(self):
        try:
            health = self.get("/health")
        except OSError:
            return False
        # On a full disk, or if its peers do not list it, it is as healthy as it gets.
        is_unlisted = health.get("database") == "connected" and "do not list" in str(health.get("degraded"))
        return health["status"] == "healthy" or health.get("database") == "full" or is_unlisted


def given(settings):
    return {name: str(value) for name, value in settings.items() if value is not None}


def eventually(what, probe):
    """Calls `probe` until it returns a true value, and returns that."""
    began_s = time.monotonic()
    while not (found := probe()):
        time.sleep(_pause_s(what, began_s))
    return found


def _pause_s(what, began_s):
    """A long wait asks less often, since probes take CPU time from the other tests."""
    waited_s = time.monotonic() - began_s
    assert waited_s < TIMEOUT_S, f"timed out after {TIMEOUT_S} s waiting for {what}"
    return min(0.01 + waited_s / 8, 0.1)


async def eventually_async(what, probe):
    """Like `eventually`, but in a thread, so that the client's own tasks keep running."""
    return await asyncio.to_thread(eventually, what, probe)


async def eventually_awaited(what, probe):
    """Like `eventually`, for a probe that is a coroutine function."""
    began_s = time.monotonic()
    while not (found := await probe()):
        await asyncio.sleep(_pause_s(what, began_s))
    return found


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path) as broker:
        yield broker


def private_server(below=None):
    """Starts a PostgreSQL server, and gives the URL of its database `postgres`."""
    if "QUEEN_TEST_POSTGRES_TEMPLATE" not in os.environ:
        os.environ["QUEEN_TEST_POSTGRES_TEMPLATE"] = str(_at_exit.enter_context(server_directory()) / "template")
    return secured_server(below)


@functools.cache
def _shared_server():
    """In memory if there is room, because creating and dropping databases on a disk takes as long as many tests."""
    has_room = os.path.isdir("/dev/shm") and shutil.disk_usage("/dev/shm").free > 8 << 30
    return _at_exit.enter_context(private_server("/dev/shm" if has_room else None))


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


class _HttpsWithCurrentTrust(urllib.request.HTTPSHandler):
    """Reads SSL_CERT_FILE for each request, because tests set it. The default handler reads it once."""

    def https_open(self, request):
        return self.do_open(http.client.HTTPSConnection, request)


def pytest_sessionstart():
    urllib.request.install_opener(urllib.request.build_opener(_HttpsWithCurrentTrust))


def pytest_collection_modifyitems(config, items):
    for path in {item.path for item in items if item.get_closest_marker("calm")}:
        if "mark.calm" not in path.read_text():
            raise pytest.UsageError(f"{path} has to say mark.calm itself, or ./test would not find its calm tests")
    if "timed" not in re.findall(r"\w+", config.option.markexpr):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("timed")])
        items[:] = [item for item in items if not item.get_closest_marker("timed")]
    items.sort(key=lambda item: not item.get_closest_marker("early"))


def pytest_collection_finish():
    # Or every collection of garbage would look at all modules and tests.
    gc.freeze()


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish():
    _at_exit.close()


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
