"""The servers that perf/kafka compares. The CPU time and memory of a server include those of its database."""

import contextlib
import os
import pathlib
import re
import socket
import struct
import tempfile
import time
import urllib.request

from .apache_kafka import VERSION, ApacheKafka
from .broker import launch
from .harness.broker import address_settings, environment, kafka_settings, local_settings
from .harness.children import HOST, TICKS_PER_S, Child, Failed, answers, free_port, stat_fields
from .disk import DISK
from .harness.postgres import Postgres

QUEENS = ("queen-sqlite", "queen-postgres")
# The facade, in front of a broker on each database.
FACADES = ("facade-sqlite", "facade-postgres")
KAFKAS = ("kafka", "kafka-fsync")
# An older build of the broker, on the same databases.
BASELINES = ("baseline-sqlite", "baseline-postgres")
# The broker with write caching on every topic.
CACHED = ("cached-sqlite", "cached-postgres")
# The broker with a core for its store role, so that the CPU time of that thread can be read.
SPLIT = ("split-sqlite", "split-postgres")
# The broker with all bodies in their rows; with files of bodies but no journal; and with a thread that writes the journal.
INLINE = ("inline-sqlite", "inline-postgres", "files-sqlite", "thread-sqlite")
VARIANT_SETTINGS = {
    "split": {"QUEEN_DATA_CPUS": "0", "QUEEN_STORE_CPU": "1"},
    "inline": {"QUEEN_STORE_FEATURES": "kafka-transactions"},
    "files": {"QUEEN_STORE_FEATURES": "kafka-transactions,bodiesApart"},
    "thread": {"QUEEN_IO": "epoll"},
}

# A server has settled when it uses less than this share of a core.
QUIET_CORE_SHARE = 0.2
QUIET_CHECK_S = 0.2
QUIET_CHECKS_MAX = 100


def start(name, broker, running):
    """Starts the server with this name, and stops it when the exit stack `running` ends."""
    if name in FACADES:
        return Facade(name, broker, running)
    return Queen(name, broker, running) if name not in KAFKAS else Kafka(name, running)


class Server:
    """What all servers have in common. Subclasses set `name`, `port`, `child` and `directory`."""

    postgres = None
    topic_configs = ()

    @property
    def pids(self):
        """Its processes, without PostgreSQL."""
        return [self.child.pid]

    @property
    def address(self):
        return f"{HOST}:{self.port}"

    def cpu_s(self):
        """The CPU time so far."""
        return self._total(process_cpu_s)

    def own_cpu_s(self):
        """The same without PostgreSQL."""
        return sum(map(process_cpu_s, self.pids))

    def facade_cpu_s(self):
        """The same of the facade alone, or None if there is none."""
        return None

    def store_thread_s(self):
        """The CPU time of the store role so far, or None if it has no thread of its own."""
        return None

    def wal_bytes(self):
        """What PostgreSQL has written to its write-ahead log so far, or None if there is none."""
        return self.postgres and int(self.postgres.run("SELECT pg_current_wal_insert_lsn() - '0/0'"))

    def disk_bytes(self):
        """The space that its files take."""
        total = 0
        for directory, _, names in os.walk(self.directory):
            for name in names:
                with contextlib.suppress(FileNotFoundError):
                    total += os.lstat(os.path.join(directory, name)).st_blocks * 512
        return total

    def check_s(self):
        """The time spent on checking the records of batches so far, or None if the server does not tell."""
        return None

    def memory_bytes(self):
        """The proportional set size (PSS), which counts the memory that PostgreSQL's processes share only once."""
        return self._total(process_pss_bytes)

    def _total(self, of_process):
        total = sum(map(of_process, self.pids))
        if self.postgres:
            postmaster = self.postgres.server.pid
            for pid in (int(name) for name in os.listdir("/proc") if name.isdigit()):
                try:
                    if postmaster in (pid, int(stat_fields(pid)[1])):
                        total += of_process(pid)
                except PermissionError as error:
                    raise Failed(f"cannot measure PostgreSQL ({error}); run as a user other than root") from error
                except OSError:
                    pass  # The process has just ended.
        return total

    def settle(self):
        """Waits for the work that a load has left behind, so that it does not slow down the next server."""
        for _ in range(QUIET_CHECKS_MAX):
            before_s = self.cpu_s()
            time.sleep(QUIET_CHECK_S)
            if self.cpu_s() - before_s < QUIET_CORE_SHARE * QUIET_CHECK_S:
                break
        if self.postgres:
            self.postgres.run("CHECKPOINT")
        DISK.rest()

    def drop_caches(self):
        """Evicts the server's files from the page cache."""
        self.settle()
        for directory, _, names in os.walk(self.directory):
            for name in names:
                with contextlib.suppress(OSError), open(os.path.join(directory, name), "rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def create_topic(self, topic, partitions, configs=()):
        texts = (text.encode() for config in configs for text in config.split("="))
        # One replica, no assignments and the configs; then the timeout and `validate_only`.
        fields = struct.pack(">ihii", partitions, 1, 0, len(configs))
        fields += b"".join(struct.pack(">h", len(text)) + text for text in texts)
        self._change_topic("create", 19, 2, topic, fields + struct.pack(">i?", 60_000, False))

    def delete_topic(self, topic):
        self._change_topic("delete", 20, 1, topic, struct.pack(">i", 60_000))

    def _change_topic(self, verb, api_key, version, topic, fields):
        """Sends a request for one topic, with these fields after its name. Kafka's own tool takes seconds to start."""
        name = struct.pack(">h", len(topic)) + topic.encode()
        request = struct.pack(">hhihi", api_key, version, 0, -1, 1) + name + fields
        with socket.create_connection((HOST, self.port), timeout=60) as connection, connection.makefile("rb") as stream:
            connection.sendall(struct.pack(">i", len(request)) + request)
            response = stream.read(int.from_bytes(stream.read(4), "big"))
        # The error code follows the name.
        if name + b"\0\0" not in response:
            raise Failed(f"{self.name} did not {verb} the topic {topic}: {response!r}")


class Kafka(Server):
    # The JVM optimises a method only after many thousands of calls.
    warm_up_s = 35

    def __init__(self, name, running, version=VERSION):
        self.name = name
        self.directory = running.enter_context(tempfile.TemporaryDirectory())
        # By default the files of a deleted topic are removed a minute later, during another server's turn.
        properties = {"log.dirs": self.directory, "log.segment.delete.delay.ms": 100}
        # As often as the broker does. The default is longer than the row with retention.
        properties["log.retention.check.interval.ms"] = 60_000
        if name == "kafka-fsync":
            properties["log.flush.interval.messages"] = 1
        self.child = running.enter_context(ApacheKafka(properties, version=version))
        self.port = self.child.port


class Queen(Server):
    warm_up_s = 2

    def __init__(self, name, binary, running):
        self.name = name
        self.binary = binary
        self.port = free_port()
        self.directory = running.enter_context(tempfile.TemporaryDirectory())
        self.settings = {
            **local_settings(self.directory, free_port()),
            **kafka_settings(self.port),
            **VARIANT_SETTINGS.get(name.partition("-")[0], {}),
        }
        if name in CACHED:
            self.topic_configs = ("write.caching=true",)
        if name.endswith("-postgres"):
            self.postgres = running.enter_context(Postgres())
            self.directory = self.postgres.scratch
            self.settings |= self.postgres.settings("postgres")
        self._start()
        running.callback(lambda: self.child.close())

    def _start(self):
        self.child = launch(self.name, self.binary, self.settings)

    def store_thread_s(self):
        for thread in pathlib.Path(f"/proc/{self.child.pid}/task").iterdir():
            with contextlib.suppress(OSError):
                if (thread / "comm").read_text() == "queen-store\n":
                    return int((thread / "schedstat").read_text().split()[0]) / 1e9
        return None

    def check_s(self):
        with urllib.request.urlopen(f"http://{HOST}:{self.settings['PORT']}/metrics/prometheus", timeout=60) as page:
            found = re.search(rb"^queen_kafka_check_seconds_total (\S+)", page.read(), re.MULTILINE)
        return found and float(found[1])

    def drop_caches(self):
        """Also restarts the broker, which has a cache of its own."""
        self.child.close()
        self._start()
        super().drop_caches()


class Facade(Queen):
    """A broker without a Kafka port, and the `queen-kafka` that lies beside it."""

    facade = None

    def __init__(self, name, binary, running):
        running.callback(lambda: self.facade and self.facade.close())
        super().__init__(name, binary, running)

    @property
    def pids(self):
        return [self.child.pid, self.facade.pid]

    def _start(self):
        if self.facade:
            self.facade.close()
        of_broker = {name: value for name, value in self.settings.items() if not name.startswith("QUEEN_KAFKA")}
        self.child = launch(f"the broker of {self.name}", self.binary, of_broker)
        settings = address_settings(self.port) | {"QUEEN_URL": f"http://{HOST}:{self.child.port}"}
        self.facade = Child(self.name, [pathlib.Path(self.binary).with_name("queen-kafka")], environment(**settings))
        self.facade.wait_until(lambda: answers(self.port))

    def facade_cpu_s(self):
        return process_cpu_s(self.facade.pid)

    def check_s(self):
        return None


def process_cpu_s(pid):
    """The CPU time of a process and of its ended children. Ticks are too coarse for an idle server, so the process's
    own time comes from its CPU clock."""
    cpu_clock = ~pid << 3 | 2  # The id that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime(cpu_clock) + sum(map(int, stat_fields(pid)[13:15])) / TICKS_PER_S


def process_pss_bytes(pid):
    rollup = pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text()
    return 1024 * sum(map(int, re.findall(r"^Pss:\s+(\d+)", rollup, re.MULTILINE)))
