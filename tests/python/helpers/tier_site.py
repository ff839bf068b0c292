"""Brokers on one store with a bucket, which is a directory or in SeaweedFS, and what tests of tiering ask of them."""

import base64
import contextlib
import hashlib
import os
import sqlite3
import subprocess
from pathlib import Path
from random import Random

import pytest
from conftest import TIMEOUT_S, eventually, given
from deployment import Deployment
from kafka_batches import batch
from kafka_node import Node
from kafka_wire import TOPIC, ok
from store_features import catch_up

from perf.lib.harness.postgres import query
from perf.lib.seaweed import Seaweed

# Enough for a body to leave its row on either store.
LARGE_BYTES = 300_000
NEVER_S = "1000000"
# Objects have 1 MiB at most, which is three large bodies.
SMALL_OBJECTS = {"QUEEN_TIER_MEMORY_BYTES": str(4 << 20)}
KAFKA_STORAGE_ERROR = 56
# Bodies move, and objects go, as soon as they can.
EAGER = {"QUEEN_TIER_AFTER_S": "1", "QUEEN_TIER_DELETE_AFTER_S": "0", "RETENTION_INTERVAL_MS": "200"}
QUICK_ORPHANS = {"QUEEN_TIER_ORPHAN_AFTER_S": "3"}
# Holds the commits with a certain change until the sequence is used. A sequence, because every transaction sees its change at once.
GATE = """
CREATE SEQUENCE public.gate;
CREATE FUNCTION public.wait_at_gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    WHILE NOT (SELECT is_called FROM public.gate) LOOP PERFORM pg_sleep(0.02); END LOOP;
    RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER gate AFTER {} INITIALLY DEFERRED FOR EACH ROW WHEN ({}) EXECUTE FUNCTION public.wait_at_gate()
"""
WAITING = "FROM pg_stat_activity WHERE wait_event = 'PgSleep'"


def noise(count, size_bytes=LARGE_BYTES, seed=0):
    """Values that differ and cannot be compressed."""
    random = Random(seed)
    return [random.randbytes(size_bytes) for _ in range(count)]


def digests(values):
    """What to compare in place of large values, which pytest would print."""
    return [hashlib.sha256(value).hexdigest()[:16] for value in values]


class DirectoryBucket:
    """A bucket at a file:// URL. Names are relative to it, as `bodies/TAG-NUMBER` is."""

    def __init__(self, directory):
        self.directory = Path(directory)
        self.directory.mkdir(parents=True, exist_ok=True)
        self.settings = {"QUEEN_TIER_URL": self.directory.as_uri()}

    def names(self):
        return {str(path.relative_to(self.directory)) for path in self.directory.rglob("*") if path.is_file()}

    def read(self, name):
        return (self.directory / name).read_bytes()

    def write(self, name, content):
        (self.directory / name).parent.mkdir(exist_ok=True)
        (self.directory / name).write_bytes(content)

    def remove(self, name):
        (self.directory / name).unlink()


class SeaweedBucket:
    """The same for a prefix in SeaweedFS."""

    def __init__(self, server, prefix="tier"):
        self.server, self.prefix, self.settings = server, prefix, server.settings(prefix)

    def names(self):
        return set(self.server.sizes(self.prefix))

    def read(self, name):
        return self.server.request("GET", f"{self.prefix}/{name}")

    def write(self, name, content):
        self.server.request("PUT", f"{self.prefix}/{name}", content)

    def remove(self, name):
        self.server.request("DELETE", f"{self.prefix}/{name}")


class TierNode(Node):
    def restart(self, **changes):
        """Stops the broker if it still runs, and starts it with these changes. So its caches are empty."""
        if self.is_running():
            assert self.stop() == 0
        super().restart(**changes)

    def tier(self):
        return self.get("/status")["tier"]

    def state(self):
        return self.call("GET", "system/maintenance")

    def wait_for(self, **fields):
        """Waits until `tier` in /status has these fields, and returns it."""
        return eventually(f"a tier with {fields}", lambda: (it := self.tier()).items() >= fields.items() and it)

    def fill(self, values, topic=TOPIC, configs=None):
        """Creates a topic with one partition, and produces each value or record as a batch. Returns the connection."""
        wire = self.connect()
        ok(wire.create(topic, 1, configs))
        for value in values:
            wire.append(batch(value), topic=topic)
        return wire

    def run(self, *arguments, **changes):
        """Runs a command of `queen` with this broker's settings."""
        environment = given({"NO_COLOR": "1", "QUEEN_DATA_DIR": self.data_dir} | self.settings | changes)
        command = [os.environ["QUEEN_BIN"], *arguments]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)

    def popped_values(self, group, query="batch=1000"):
        """The Kafka values that one pop of a group gets and acknowledges."""
        return [base64.b64decode(message["data"]["v"]) for message in self.pop(f"autoAck=true&{query}", group)]


class TierSite(Deployment):
    """A store with a bucket. Its brokers are EAGER unless their settings say otherwise. SQLite has only one."""

    def __init__(self, directory, database=None, bucket=None):
        super().__init__(TierNode, directory, database)
        self.bucket = bucket or DirectoryBucket(directory / "bucket")

    def start(self, **settings):
        return super().start(**self.bucket.settings | EAGER | settings)

    def restart(self, node, **changes):
        """Restarts the only broker, and spares it the wait for the lease of its predecessor."""
        node.stop()
        if self.database:
            query(self.database, "UPDATE queen.tier SET mover_until_us = 0")
        node.restart(**changes)

    def rows(self, statement):
        """The rows of a query, as tuples of text. `@` stands for the schema."""
        if self.database:
            lines = query(self.database, statement.replace("@", "queen.")).splitlines()
            return [tuple(line.split("|")) for line in lines]
        url = (self.nodes[0].data_dir / "queen.db").as_uri() + "?mode=ro"
        with contextlib.closing(sqlite3.connect(url, timeout=TIMEOUT_S, uri=True)) as connection:
            return [tuple(map(str, row)) for row in connection.execute(statement.replace("@", ""))]

    def number(self, statement):
        return int(self.rows(statement)[0][0])

    def index(self):
        """The state of each object by its name, oldest first."""
        rows = self.rows("SELECT tag, number, state FROM @object ORDER BY number")
        return {f"bodies/{int(tag) % 2**32:08x}-{number}": state for tag, number, state in rows}

    def objects(self):
        """The names of all that is in the bucket, but for owner.json and its next version."""
        return self.bucket.names() - {"owner.json", "owner.json.partial"}

    def content(self):
        """The bytes of all objects with bodies. Nothing may be moving."""
        return b"".join(self.bucket.read(name) for name in self.objects())

    def holding(self, value):
        """The name of the one object that has these bytes."""
        [name] = [name for name in self.objects() if value in self.bucket.read(name)]
        return name

    def moved(self):
        """The number of segments whose bodies are in the bucket."""
        return self.number("SELECT count(*) FROM @segment WHERE holder < 0")

    def local(self):
        """The number of the other segments."""
        return self.number("SELECT count(*) FROM @segment WHERE coalesce(holder, 0) >= 0")

    def wait_until_moved(self):
        if not self.database:
            catch_up(self.nodes[0])
        eventually("all bodies to be in the bucket", lambda: self.local() == 0 and self.moved())

    def local_body_bytes(self):
        """The size of the files or tables of bodies."""
        if self.database:
            return self.number("SELECT sum(pg_total_relation_size(to_regclass('@body_' || number))) FROM @holder")
        size_bytes = 0
        for path in (self.nodes[0].data_dir / "bodies").iterdir():
            with contextlib.suppress(FileNotFoundError):
                size_bytes += path.stat().st_size
        return size_bytes

    def is_settled(self):
        """Whether the bucket, the rows of objects and the segments all name the same objects."""
        index, used = self.index(), self.rows("SELECT DISTINCT -holder FROM @segment WHERE holder < 0")
        numbers = {(name.rpartition("-")[2],) for name in index}
        return set(index.values()) <= {"sealed"} and numbers == set(used) and self.objects() == set(index)

    def wait_until_settled(self):
        eventually("a bucket with just the objects that segments name", self.is_settled)


@pytest.fixture(params=["sqlite", "postgres"])
def site(request, tmp_path):
    """Each of the two stores, with a directory as its bucket."""
    with TierSite(tmp_path, request.getfixturevalue("database") if request.param == "postgres" else None) as site:
        yield site


@pytest.fixture(scope="module")
def seaweed():
    """A server that the tests of a module share. So each of them needs a prefix of its own."""
    with Seaweed() as server:
        yield server
