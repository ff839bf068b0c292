"""How the embedded store writes large bodies to files without the journal, and what a crash, a failing disk or a full one
leaves of them."""

import shutil
import signal
import time
import urllib.error

import pytest
from conftest import eventually
from kafka_batches import batch
from kafka_batches import values as decoded_values
from kafka_wire import Code, ok, produce_request, produced
from storage_site import (
    BLOCK_BYTES,
    MIB,
    VALUE_BYTES,
    Store,
    contents,
    locked_for_backup,
    name,
    text,
    value,
    values,
)


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path / "data", QUEEN_STORE_FEATURES="bodiesApart")
    yield store
    store.kill()


@pytest.fixture
def stopped(store):
    """A store with five values in three files, and a spare."""
    store.start()
    store.append(*range(5))
    store.wait_for_states("sealed", "sealed", "open", "spare")
    assert store.node.stop() == 0
    assert (store.holders(), store.files()) == ([1, 1, 2, 2, 3], [1, 2, 3, 4])
    return store


def test_only_a_large_commit_makes_a_file_and_takes_one_write_and_one_sync(store, faults):
    store.start(**faults.settings, QUEEN_BODY_FILE_BYTES=str(64 * MIB))
    store.wire.append(batch(value(0, 16_000)))
    # Records from HTTP are compressed first, and are small then.
    store.node.push("a" * MIB, queue="other")
    assert not (store.directory / "bodies").exists()
    store.append(1, 2)
    store.node.push(text(3), queue="other")
    items = [{"queue": "other", "partition": "0", "payload": text(4)}]
    store.node.call("POST", "transaction", {"operations": [{"type": "push", "items": items}]})
    assert store.holders() == [None, None, 1, 1, 1, 1]
    assert faults.calls(1) == ["writev", "fdatasync"] * 4
    assert store.files() == [1], "a broker that writes little needs no spare"
    size = (store.directory / "bodies" / name(1)).stat().st_size
    assert size % BLOCK_BYTES == 0

    def database_bytes():
        return sum((store.directory / file).stat().st_size for file in ("queen.db", "queen.db-wal"))

    eventually("the file in the size", lambda: store.node.metric("queen_store_size_bytes") == size + database_bytes())
    store.start()
    assert store.wire.values() == [value(0, 16_000), value(1), value(2)]
    popped = store.node.call("GET", "pop/queue/other?subscriptionMode=all&batch=10&autoAck=true")
    assert [message["data"] for message in popped["messages"]] == ["a" * MIB, text(3), text(4)]


def test_a_body_that_is_larger_than_a_file_gets_one_of_its_own(store):
    store.start()
    written = [value(0), value(1, 900_000), value(2)]
    for one in written:
        store.wire.append(batch(one))
    assert store.holders() == [1, 2, 3]
    store.start()
    assert store.wire.values() == written


def test_small_writes_overtake_a_large_one_and_those_of_its_partition_keep_their_order(store, faults):
    store.start(**faults.settings, QUEEN_BODY_FILE_BYTES=str(MIB))
    store.append(0)
    other = store.node.connect()
    written = [value(1), b"small", value(2), value(3), b"last"]
    with faults.during("fdatasync", "wait"):
        store.wire.send(produce_request({0: batch(written[0])}))
        eventually("the second sync", lambda: faults.calls(1).count("fdatasync") == 2)
        assert other.append(batch(b"beside"), partition=1) == 0
        store.node.call("PUT", "kv/n/k", {"value": 1, "forever": True})
        store.node.push("pushed", queue="other")
        assert store.node.call("GET", "pop/queue/other?subscriptionMode=all&autoAck=true")["messages"]
        store.wire.send(*[produce_request({0: batch(one)}) for one in written[1:]])
        assert other.ends() == {0: 1, 1: 1}, "nothing is visible before its file is synced"
    assert [ok(produced(store.wire.receive())[0]).base_offset for _ in written] == [1, 2, 3, 4, 5]
    store.start()
    assert store.wire.values() == [value(0), *written]


def crash(store, faults, call, fault, number):
    with faults.during(call, fault):
        store.wire.send(produce_request({0: batch(value(number))}))
        assert store.node.wait() == -signal.SIGKILL


def test_a_crash_before_the_commit_leaves_dead_space_that_is_never_written_again(store, faults):
    store.start(**faults.settings)
    store.append(0)
    crash(store, faults, "fdatasync", "kill after", 7)
    first = store.directory / "bodies" / name(1)
    left = first.read_bytes()
    assert value(7) in left
    # The lock of a backup keeps the file, half of which is dead.
    with locked_for_backup(store):
        store.start()
        store.append(1)
        assert store.wire.values() == values(2)
        assert first.read_bytes() == left


@pytest.mark.parametrize("call, fault", [("mkdir", "kill"), ("create", "kill after"), ("fsync", "kill"), ("writev", "kill")])
def test_a_crash_at_any_step_of_making_a_file_is_followed_by_a_clean_start(store, faults, call, fault):
    store.start(**faults.settings)
    crash(store, faults, call, fault, 7)
    assert store.query("SELECT count(*) FROM holder") == [(1,)]
    store.start()
    store.append(0)
    assert store.wire.values() == values(1) and store.holders() != [None]
    store.wait_for_states(*(["open", "spare"] if store.holders() == [1] else ["open"]))
    assert not [line for line in store.node.log if "ERROR" in line or "bodies" in line and "WARN" in line]


@pytest.mark.parametrize("call", ["writev", "fdatasync"])
def test_a_file_whose_write_or_sync_fails_is_sealed_and_never_synced_again(store, faults, call):
    store.start(**faults.settings, QUEEN_BODY_FILE_BYTES=str(MIB))
    store.append(0)
    with faults.during(call, "eio"):
        assert store.wire.produce(batch(value(7))).error_code == Code.NOT_ENOUGH_REPLICAS
        calls = faults.calls(1)
        with pytest.raises(urllib.error.HTTPError) as refusal:
            store.node.push(text(8), queue="other")
    said = refusal.value.read().decode()
    assert refusal.value.code == 503 and "may be stored" not in said, said
    eventually("the cause", lambda: any(f"{name(1)}: Input/output error" in line for line in store.node.log))
    store.append(1)
    store.wait_for_states("sealed", "open")
    eventually("health", lambda: store.node.get("/health")["status"] == "healthy")
    assert faults.calls(1) == calls and calls[-1] == call
    store.start()
    assert store.wire.values() == values(2) and store.holders() == [1, 3]


@pytest.mark.parametrize("call, fault", [("create", "enospc"), ("writev", "enospc"), ("fsync", "eio")])
def test_without_a_file_bodies_go_into_their_rows_until_there_is_one(store, faults, call, fault):
    store.start(**faults.settings)
    with faults.during(call, fault):
        store.append(0)
    assert store.holders() == [None]
    eventually("a warning", lambda: any("no file for bodies" in line for line in store.node.log))
    count = 1
    while store.holders()[-1] is None:
        assert count < 300
        time.sleep(0.1)
        store.append(count)
        count += 1
    store.start()
    assert store.wire.values() == values(count)


def test_after_a_start_the_spare_is_used_and_the_open_file_gives_back_its_unused_space(stopped):
    stopped.start()
    stopped.append(5)
    stopped.wait_for_states("sealed", "sealed", "sealed", "open", "spare")
    assert stopped.holders()[-1] == 4 and stopped.wire.values() == values(6)
    sealed = (stopped.directory / "bodies" / name(3)).stat()
    assert sealed.st_blocks * 512 < 2 * VALUE_BYTES
    assert stopped.query("SELECT bytes FROM holder WHERE number = 3") == [(sealed.st_size,)]


def test_a_missing_file_is_named_and_nothing_changes_until_the_loss_is_accepted(stopped, boot_error, tmp_path):
    second = stopped.directory / "bodies" / name(2)
    second.rename(tmp_path / "kept")
    before = contents(stopped.directory)
    said = boot_error(QUEEN_DATA_DIR=stopped.directory)
    assert str(second) in said and "is missing" in said and "QUEEN_ACCEPT_LOST_BODIES" in said
    assert contents(stopped.directory) == before
    stopped.start(QUEEN_ACCEPT_LOST_BODIES="true")
    stopped.wait_for_states("sealed", "lost", "sealed", "spare")
    stopped.start()
    assert decoded_values(stopped.wire.fetch(4).records) == [value(4)]
    assert stopped.wire.fetch(2).error_code != 0
    assert stopped.wire.append(batch(b"next")) == 5
    # The file may still turn up.
    stopped.node.stop()
    (tmp_path / "kept").rename(second)
    stopped.start()
    assert stopped.wire.values() == [*values(5), b"next"]
    stopped.wait_for_states("sealed", "sealed", "sealed", "spare")


def test_the_database_alone_is_refused(stopped, boot_error):
    shutil.rmtree(stopped.directory / "bodies")
    said = boot_error(QUEEN_DATA_DIR=stopped.directory)
    assert name(1) in said and "the first of 3" in said and "not a backup" in said


def test_a_file_without_a_row_is_removed_if_the_database_has_known_it(stopped):
    # As after a crash while it was freed.
    stopped.query("DELETE FROM holder WHERE number = 4")
    (stopped.directory / "bodies" / "notes.txt").write_text("not the broker's")
    stopped.start()
    assert stopped.files() == [1, 2, 3] and (stopped.directory / "bodies" / "notes.txt").exists()
    stopped.append(5)
    assert stopped.wire.values() == values(6) and stopped.holders()[-1] == 5


def test_files_that_are_newer_than_the_database_are_refused_and_kept(stopped, boot_error):
    database = stopped.directory / "queen.db"
    older = database.read_bytes()
    stopped.start()
    stopped.append(*range(5, 8))
    assert stopped.node.stop() == 0
    for restore, first in [(lambda: database.write_bytes(older), 5), (database.unlink, 1)]:
        restore()
        before = contents(stopped.directory)
        said = boot_error(QUEEN_DATA_DIR=stopped.directory, QUEEN_ACCEPT_LOST_BODIES="true")
        assert f"{name(first)}\" is unknown to the database" in said
        assert contents(stopped.directory) == before


def test_a_full_disk_keeps_a_spare_and_deleting_a_queue_frees_it(store, small_disk):
    program, disk = small_disk
    store.start(program=program, QUEEN_BODY_FILE_BYTES=str(2 * MIB))
    store.append(0)
    ok(store.wire.create("goes"))
    large = batch(value(1, 900_000))
    codes = (store.wire.produce(large, topic="goes").error_code for _ in range(100))
    assert next(code for code in codes if code) == Code.NOT_ENOUGH_REPLICAS
    assert store.node.get("/health")["database"] == "full"
    *written, spare = [path.stat() for path in sorted(disk.glob("bodies/*"))]
    assert len(written) > 3 and (spare.st_size, spare.st_blocks * 512) == (0, 2 * MIB)
    store.node.call("DELETE", "resources/queues/goes")
    eventually("freed files", lambda: len(list(disk.glob("bodies/*"))) <= 3)
    eventually("room", lambda: store.wire.produce(large, partition=1).error_code == 0)
    eventually("health", lambda: store.node.get("/health")["status"] == "healthy")
    store.start(program=program, QUEEN_BODY_FILE_BYTES=str(2 * MIB))
    assert store.wire.values() == values(1)
