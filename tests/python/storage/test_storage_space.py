"""The files of the embedded store: how their space comes back, what damage does, and turning them on and off."""

import concurrent.futures
import contextlib
import fcntl
import os
import shutil
import sqlite3
import subprocess
import threading
import time
import urllib.error
from pathlib import Path
from random import Random

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch, decode
from kafka_wire import EARLIEST, ok, request
from store_features import catch_up

KIB, MIB = 1 << 10, 1 << 20
FILE_BYTES, REAL_FILE_BYTES = 512 * KIB, 64 * MIB
VALUE_BYTES = 50_000
KAFKA_STORAGE_ERROR = 56
FEATURE = "bodiesApart"
NOISE = Random(1).randbytes(MIB)
# A byte in the index of SQLite's WAL.
LAST_READ_LOCK = 127
WIDTH, POP_WIDE = 1500, "pop/queue/wide?batch=1&autoAck=true"


class Store:
    """A broker, its data directory, and what its topics should have."""

    def __init__(self, start_node, file_bytes=FILE_BYTES, value_bytes=VALUE_BYTES, **settings):
        sizes = {"QUEEN_BODY_FILE_BYTES": str(file_bytes), "QUEEN_BODY_GROUP_BYTES": "4096"}
        self.node = start_node(**{"RETENTION_INTERVAL_MS": "100", **sizes, **settings})
        self.wire, self.directory = self.node.connect(), self.node.data_dir
        self.value_bytes, self.ends = value_bytes, {}

    def restart(self):
        """Afterwards every read comes from the store."""
        self.node.restart()
        self.wire = self.node.connect()

    def create(self, *topics, configs=None):
        for topic in topics:
            ok(self.wire.create(topic, configs=configs))
            self.ends[topic] = 0

    def value(self, topic, offset):
        return f"<{topic} {offset}>".encode().ljust(32) + NOISE[:self.value_bytes - 32]

    def try_append(self, topic):
        answer = self.wire.produce(batch(self.value(topic, self.ends[topic])), topic=topic)
        self.ends[topic] += answer.error_code == 0
        return answer.error_code == 0

    def append(self, *topics, times=1):
        for topic in topics * times:
            assert self.try_append(topic)
        catch_up(self.node)

    def delete_records(self, topic, below):
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": below}]}]
        ok(self.wire.ask(request("DeleteRecords", topics=topics, timeout_ms=60_000)).topics[0].partitions[0])

    def start_of(self, topic):
        return ok(self.wire.offset(EARLIEST, topic=topic)).offset

    def assert_whole(self, topic, start=0, end=None, wire=None):
        offset, end = start, self.ends[topic] if end is None else end
        while offset < end:
            records = list(decode(ok((wire or self.wire).fetch(offset, topic=topic)).records))
            assert records
            for at, record in records:
                assert at == offset and record.value == self.value(topic, offset)
                offset += 1

    def sql(self, statement, *parameters):
        with contextlib.closing(sqlite3.connect(self.directory / "queen.db", timeout=TIMEOUT_S)) as database:
            rows = database.execute(statement, parameters).fetchall()
            database.commit()
            return rows

    def live_bytes(self):
        return self.sql("SELECT coalesce(sum(bytes), 0) FROM segment WHERE holder IS NOT NULL")[0][0]

    def files(self):
        """What each file takes on the disk."""
        sizes = {}
        for path in self.directory.glob("bodies/*"):
            with contextlib.suppress(FileNotFoundError):
                sizes[path] = path.stat().st_blocks * 512
        return sizes

    def disk_bytes(self):
        return sum(self.files().values())

    def copies_of(self, topic, offset):
        """The files that have a value, each with its position."""
        copies = []
        for path in sorted(self.files()):
            with contextlib.suppress(FileNotFoundError):
                at = path.read_bytes().find(self.value(topic, offset)[:32])
                copies += [(path, at)] if at >= 0 else []
        return copies

    def removed_but_open(self):
        targets = []
        for descriptor in Path(f"/proc/{self.node.pid}/fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                targets.append(os.readlink(descriptor))
        return [target for target in targets if "/bodies/" in target and target.endswith("(deleted)")]

    def logged(self, text):
        return [line for line in self.node.log if text in line]

    def feature(self, change=None):
        """Whether the feature is on, and whether it is being turned off."""
        answer = self.node.call("PUT" if change else "GET", "system/features", change and {change: [FEATURE]})
        [feature] = [feature for feature in answer["features"] if feature["name"] == FEATURE]
        return feature["enabled"], feature["disabling"]

    def wait_until_off(self):
        eventually("the feature to be off", lambda: self.feature() == (False, False))
        assert not self.files() and self.live_bytes() == 0

    @contextlib.contextmanager
    def backup_running(self):
        with open(self.directory / "queen.backup.lock", "a") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)
            yield


@pytest.fixture
def store(start_node):
    return Store(start_node)


@pytest.fixture
def thin(store):
    """A store whose first three files get thin when the topic `goes` is deleted."""
    store.create("kept", "goes")
    store.append("kept", "goes", "goes", "goes", times=8)
    return store


def flip_a_bit(path, at):
    with open(path, "r+b") as file:
        file.seek(at)
        byte = file.read(1)[0]
        file.seek(at)
        file.write(bytes([byte ^ 1]))


def test_with_mixed_retentions_the_files_take_at_most_twice_the_live_bytes_and_five_files(store):
    store.create("for-ever")
    store.create("short", configs={"retention.ms": "1000"})
    store.append("for-ever", *["short"] * 7, times=16)
    store.assert_whole("for-ever")
    eventually("retention", lambda: store.start_of("short") == store.ends["short"])
    live_bytes = store.ends["for-ever"] * VALUE_BYTES
    eventually("space", lambda: store.disk_bytes() <= 2 * live_bytes + 5 * FILE_BYTES)
    eventually("no descriptor of a removed file", lambda: not store.removed_but_open())
    eventually("the counter", lambda: store.node.metric("queen_store_rewritten_bytes_total") > 0)
    assert store.node.metric("queen_store_rewritten_bytes_total") < store.ends["short"] * VALUE_BYTES
    store.restart()
    store.assert_whole("for-ever")


@pytest.mark.full
def test_the_bound_holds_after_each_round_of_retention_of_a_minute_under_load(start_node, record_property):
    store = Store(start_node, REAL_FILE_BYTES, 500_000, RETENTION_INTERVAL_MS="5000")
    store.create("for-ever")
    store.create("minute", configs={"retention.ms": "60000"})
    began, excess_bytes = time.monotonic(), []
    # 8 MB/s, of which a sixteenth stays.
    for second in range(1, 151):
        store.append("for-ever", *["minute"] * 15)
        excess_bytes.append(store.disk_bytes() - 2 * store.live_bytes())
        time.sleep(max(0, began + second - time.monotonic()))
    record_property("most MiB beyond twice the live bytes", max(excess_bytes) // MIB)
    assert max(excess_bytes) <= (5 + 2) * REAL_FILE_BYTES, "two more wait for recycling"
    time.sleep(60)
    eventually("retention", lambda: store.start_of("minute") == store.ends["minute"])
    eventually("space", lambda: store.disk_bytes() <= 2 * 500_000 * store.ends["for-ever"] + 5 * REAL_FILE_BYTES)
    store.restart()
    store.assert_whole("for-ever")


def test_files_that_die_whole_are_freed_without_a_copy_but_not_during_a_backup(store):
    store.create("log")
    store.append("log", times=60)
    [(first, _)] = store.copies_of("log", 0)
    with store.backup_running():
        store.delete_records("log", 25)
        eventually("the rows to go", lambda: store.sql("SELECT min(base) FROM segment") == [(25,)])
        # It looks ten times meanwhile, if it is not slow.
        time.sleep(0.5)
        assert first.exists()
    eventually("the file to go", lambda: not first.exists())
    eventually("the sums", lambda: 0 < (metric := store.node.metric)("queen_store_sealed_live_bytes")
               < 0.9 * metric("queen_store_sealed_bytes") < 40 * VALUE_BYTES)
    assert store.node.metric("queen_store_rewritten_bytes_total") == 0
    store.assert_whole("log", 25)


@pytest.fixture
def on_a_small_disk(start_node, tmp_path):
    """Starts a store on a disk of its own. That is mounted in the broker's namespace, and goes with it."""
    unshare = [shutil.which("unshare"), "--user", "--map-root-user", "--mount"]
    if subprocess.run([*unshare, "true"], check=False).returncode != 0:
        pytest.skip("this system does not let the test mount a disk")

    def start(disk_bytes, *sizes, **settings):
        program = tmp_path / "queen-on-a-small-disk"
        mount = f'mkdir "$QUEEN_DATA_DIR" && mount -t tmpfs -o size={disk_bytes} tmpfs "$QUEEN_DATA_DIR"'
        queen = os.path.abspath(os.environ["QUEEN_BIN"])
        program.write_text(f"#!/bin/sh\nexec {' '.join(unshare)} sh -c '{mount} && exec \"{queen}\"'\n")
        program.chmod(0o755)
        store = Store(start_node, *sizes, program=program, **settings)
        store.directory = Path(f"/proc/{store.node.pid}/root{store.directory}")
        return store

    return start


def take_the_free_space(store):
    with open(store.directory / "of-another-program", "ab", buffering=0) as file, pytest.raises(OSError, match="space"):
        while True:
            file.write(NOISE)


def take_the_spare_pages(store):
    database = store.directory / "queen.db"
    with store.node.frozen():
        # As a checkpoint does.
        os.truncate(database, database.stat().st_size)
        take_the_free_space(store)


def fill_the_disk(store):
    """As another program might, until the broker refuses a write to `goes`."""
    take_the_free_space(store)
    eventually("a refusal", lambda: not store.try_append("goes"))


def test_deleting_a_queue_frees_a_full_disk_although_its_files_are_more_than_half_alive(on_a_small_disk):
    store = on_a_small_disk(100 * MIB, 2 * MIB, 500_000)
    store.create("kept", "goes")
    store.append("kept", "goes", times=44)
    store.append("kept", times=4)
    assert store.disk_bytes() > 44 * MIB
    fill_the_disk(store)
    ok(store.wire.delete("goes"))
    eventually("room", lambda: store.try_append("kept"))
    store.assert_whole("kept")


@pytest.mark.parametrize("kept", [0, 4])
def test_deleting_a_queue_frees_a_full_disk_although_it_lies_in_the_open_file(on_a_small_disk, kept):
    store = on_a_small_disk(120 * MIB, 32 * MIB, 500_000)
    store.create("kept", "goes")
    store.append("kept", times=kept)
    store.append("goes", times=4)
    [(file, _)] = store.copies_of("goes", 0)
    fill_the_disk(store)
    ok(store.wire.delete("goes"))
    eventually("the file to go", lambda: not file.exists())
    store.assert_whole("kept")


def test_deleting_a_queue_frees_a_full_disk_although_a_long_wal_had_room_for_more_writes(on_a_small_disk):
    store = on_a_small_disk(700 * MIB, 2 * MIB, 500_000, QUEEN_STORE_FEATURES="none")
    store.create("goes", "kept", configs={"write.caching": "true"})
    with open(store.directory / "queen.db-shm", "rb") as index:
        # As a reader would, this keeps the WAL from starting over.
        fcntl.lockf(index, fcntl.LOCK_SH, 1, LAST_READ_LOCK)
        store.append("goes", times=110)
    store.append("goes", times=20)
    assert (store.directory / "queen.db-wal").stat().st_size > 50 * MIB
    fill_the_disk(store)
    ok(store.wire.delete("goes"))
    eventually("room", lambda: store.try_append("kept"))
    store.assert_whole("kept")


@pytest.fixture
def full_and_wide(on_a_small_disk):
    """A full disk with a queue whose pops need new pages."""
    store = on_a_small_disk(100 * MIB, 2 * MIB, 500_000)
    store.create("goes")
    store.node.call("POST", "push", {"items": [{"queue": "wide", "partition": str(n), "payload": 1} for n in range(WIDTH)]})
    fill_the_disk(store)
    return store


def test_a_program_that_keeps_the_disk_full_does_not_get_the_space_of_pops_and_deletions(full_and_wide):
    for _ in range(WIDTH):
        assert full_and_wide.node.call("GET", POP_WIDE)["messages"]
        take_the_free_space(full_and_wide)
    assert full_and_wide.node.call("DELETE", "resources/queues/wide")["deleted"]


def test_a_queue_can_be_deleted_although_another_program_has_got_the_spare_pages(full_and_wide):
    take_the_spare_pages(full_and_wide)
    for _ in range(WIDTH):
        with contextlib.suppress(urllib.error.HTTPError):
            full_and_wide.node.call("GET", POP_WIDE)
        take_the_free_space(full_and_wide)
    assert full_and_wide.node.call("DELETE", "resources/queues/wide")["deleted"]


@pytest.mark.parametrize("has_spare_pages", [True, False])
def test_a_queue_of_many_partitions_is_deleted_on_a_full_disk_and_its_rows_go(on_a_small_disk, tmp_path, has_spare_pages):
    store = on_a_small_disk(100 * MIB, 2 * MIB, 500_000)
    store.create("goes")
    for first in range(0, 20_000, 2000):
        items = [{"queue": "wide", "partition": str(n), "payload": 1} for n in range(first, first + 2000)]
        store.node.call("POST", "push", {"items": items})
    fill_the_disk(store)
    if not has_spare_pages:
        take_the_spare_pages(store)
    assert store.node.call("DELETE", "resources/queues/wide")["deleted"]

    def segments():
        # SQLite cannot open a file in another mount namespace.
        with store.node.frozen():
            for name in "queen.db", "queen.db-wal":
                shutil.copy(store.directory / name, tmp_path)
        with contextlib.closing(sqlite3.connect(tmp_path / "queen.db")) as database:
            return database.execute("SELECT count(*) FROM segment").fetchone()[0]

    eventually("its rows to go", lambda: segments() == store.ends["goes"])


@pytest.mark.full
def test_deleting_a_queue_frees_a_disk_that_the_broker_has_filled_with_files_of_the_real_size(on_a_small_disk):
    store = on_a_small_disk(500 * MIB, REAL_FILE_BYTES, 500_000)
    store.create("kept", "goes")
    while all(store.try_append(topic) for topic in ["kept", "kept", "kept", "goes"]):
        assert store.ends["kept"] < 1000
    before = store.disk_bytes()
    ok(store.wire.delete("goes"))
    eventually("space", lambda: store.disk_bytes() < before - 40 * MIB)
    for _ in range(80):
        eventually("room", lambda: store.try_append("kept"))
    store.assert_whole("kept")


def test_after_a_crash_in_a_rewrite_before_its_commit_the_new_copy_is_dead_space(thin):
    thin.sql("CREATE TRIGGER no_commit BEFORE UPDATE OF holder ON segment BEGIN SELECT raise(ABORT, 'not now'); END")
    ok(thin.wire.delete("goes"))
    eventually("a step that has written its copies", lambda: thin.logged("not now"))
    thin.node.kill()
    assert any(len(thin.copies_of("kept", offset)) > 1 for offset in range(8))
    thin.sql("DROP TRIGGER no_commit")
    thin.restart()
    thin.assert_whole("kept")
    eventually("the rewrite to go on", lambda: thin.sql("SELECT sum(bytes) FROM holder")[0][0] <= 2 * thin.live_bytes())
    thin.restart()
    thin.assert_whole("kept")


def test_after_a_crash_in_a_rewrite_behind_its_commit_the_old_copy_is_dead_space(thin):
    holders = "SELECT holder FROM segment WHERE holder IS NOT NULL GROUP BY holder"
    before = set(thin.sql(holders))
    with thin.backup_running():
        ok(thin.wire.delete("goes"))
        [(cleared,), *_] = eventually("a cleared file", lambda: before - set(thin.sql(holders)))
        thin.node.kill()
    old = thin.directory / "bodies" / f"{cleared:012}"
    assert any(old in dict(copies := thin.copies_of("kept", offset)) and len(copies) == 2 for offset in range(8))
    thin.restart()
    eventually("the old file to go", lambda: not old.exists())
    thin.assert_whole("kept")


def test_a_flipped_bit_stops_the_readers_of_one_segment_until_the_file_is_restored(thin, tmp_path):
    [(path, at)] = thin.copies_of("kept", 1)
    thin.restart()
    saved = shutil.copy(path, tmp_path / "saved")
    flip_a_bit(path, at + 1000)
    assert [offset for offset, _ in decode(ok(thin.wire.fetch(0, topic="kept")).records)] == [0]
    assert thin.wire.fetch(1, topic="kept").error_code == KAFKA_STORAGE_ERROR
    eventually("a report", lambda: thin.logged("first_offset=1 resume_offset=2") and thin.logged(path.name))
    assert thin.start_of("kept") == 0
    thin.append("kept")
    thin.assert_whole("kept", 2)
    thin.assert_whole("goes")
    os.replace(saved, path)
    thin.assert_whole("kept")


def test_a_damaged_body_is_never_rewritten_and_keeps_the_feature_on_until_it_is_deleted(thin):
    [(path, at)] = thin.copies_of("kept", 0)
    flip_a_bit(path, at + 1000)
    ok(thin.wire.delete("goes"))
    assert thin.feature("disable") == (True, True)
    eventually("all other files to go", lambda: list(thin.files()) == [path] and thin.logged("has damaged bodies"))
    assert len(thin.logged("has damaged bodies")) <= 2 and thin.live_bytes() < 2 * VALUE_BYTES
    thin.restart()
    assert thin.wire.fetch(0, topic="kept").error_code == KAFKA_STORAGE_ERROR
    assert thin.feature() == (True, True)
    thin.delete_records("kept", 1)
    thin.wait_until_off()
    thin.assert_whole("kept", 1)


def test_the_feature_is_turned_on_and_off_while_a_producer_writes_and_a_consumer_reads(start_node):
    store = Store(start_node, value_bytes=10_000, QUEEN_STORE_FEATURES="none", QUEEN_LOG_CACHE_BYTES=str(MIB))
    store.create("log")
    is_over = threading.Event()

    def produce():
        while not is_over.wait(0.01):
            store.append("log")

    def consume():
        wire = store.node.connect()
        while not is_over.wait(0.1):
            store.assert_whole("log", end=min(store.ends["log"], 200), wire=wire)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        clients = [pool.submit(produce), pool.submit(consume)]
        try:
            for _ in range(2):
                assert store.feature("enable") == (True, False)
                eventually("bodies in files", lambda: store.live_bytes() > 100_000 or clients[0].done())
                assert store.sql("PRAGMA user_version") == [(1005,)]
                store.feature("disable")
                store.wait_until_off()
                assert store.sql("PRAGMA user_version") == [(5,)]
        finally:
            is_over.set()
        for client in clients:
            client.result()
    assert store.sql("PRAGMA integrity_check") == [("ok",)]
    store.restart()
    store.assert_whole("log")


def test_turning_the_feature_off_survives_a_restart_and_can_be_cancelled(thin):
    with thin.backup_running():
        assert thin.feature("disable") == (True, True)
        thin.restart()
        assert thin.feature() == (True, True)
        assert thin.feature("enable") == (True, False)
        thin.append("kept")
        assert thin.copies_of("kept", 8)
        assert thin.feature("disable") == (True, True)
        thin.restart()
    thin.wait_until_off()
    thin.append("kept")
    assert not thin.files()
    thin.assert_whole("kept")
    thin.assert_whole("goes")


def test_a_lost_file_that_was_put_back_is_moved_into_the_rows(thin, tmp_path):
    [(path, _)] = thin.copies_of("kept", 0)
    thin.node.kill()
    away = path.rename(tmp_path / "away")
    thin.node.settings["QUEEN_ACCEPT_LOST_BODIES"] = "true"
    thin.restart()
    away.rename(path)
    thin.feature("disable")
    thin.wait_until_off()
    thin.assert_whole("kept")


@pytest.mark.parametrize("features", ["all", FEATURE])
def test_nothing_is_acknowledged_into_an_open_file_that_was_replaced(start_node, tmp_path, features):
    store = Store(start_node, QUEEN_STORE_FEATURES=features)
    store.create("kept")
    store.append("kept")
    [(path, _)] = store.copies_of("kept", 0)
    os.replace(shutil.copy(path, tmp_path / "copy"), path)
    assert store.try_append("kept") == (features == "all"), "the journal has the database take it"
    eventually("an append", lambda: store.try_append("kept"))
    store.restart()
    store.assert_whole("kept")


def test_the_feature_is_turned_off_although_a_file_is_lost(thin):
    [(path, _)] = thin.copies_of("kept", 0)
    thin.node.kill()
    path.unlink()
    thin.node.settings["QUEEN_ACCEPT_LOST_BODIES"] = "true"
    thin.restart()
    thin.feature("disable")
    thin.wait_until_off()
    assert thin.wire.fetch(0, topic="kept").error_code == KAFKA_STORAGE_ERROR
    thin.assert_whole("kept", 3)


def test_a_commit_that_overwrites_megabytes_is_not_taken_for_a_full_disk(start_node):
    node = start_node()
    for letter in "abc":
        puts = [{"op": "put", "ns": "n", "key": str(key), "value": letter * 60_000, "forever": True} for key in range(40)]
        node.call("POST", "kv", {"operations": puts})
    assert node.call("GET", "kv/n/39")["value"] == "c" * 60_000
    node.stop()
    assert not [line for line in node.log if "is full" in line]
