"""The journal of the embedded store: how frames are written, and what follows a crash, damage, or a disk that fails."""

import contextlib
import fcntl
import json
import os
import shutil
import signal
import struct
import subprocess
import threading
import time
import urllib.error

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_wire import TOPIC, Code, ok, produce_request
from storage_site import (
    BLOCK_BYTES,
    MIB,
    Store,
    contents,
    locked_for_backup,
    name,
    value,
    values,
)
from store_features import catch_up

HEADER = struct.Struct("<9Q")
ACCEPT = {"QUEEN_ACCEPT_LOST_BODIES": "true"}


@pytest.fixture
def store(tmp_path):
    store = Store(tmp_path / "data", QUEEN_BODY_FILE_BYTES=str(4 * MIB))
    yield store
    store.kill()


def takes_direct_writes(directory):
    trial = ["dd", "if=/dev/zero", f"of={directory.parent}/trial", f"bs={BLOCK_BYTES}", "count=1", "oflag=direct", "status=none"]
    return subprocess.run(trial, check=False).returncode == 0


@pytest.fixture
def served(store, faults):
    """A store whose disk can fail. Both partitions have a value, and the database has those."""
    store.start(**faults.settings)
    store.append(0)
    store.wire.append(batch(b"beside"), partition=1)
    wait_until_applied(store, 2)
    if store.node.get("/status")["io"] != "io_uring" or not takes_direct_writes(store.directory):
        pytest.skip("this system has no io_uring, or its disk takes no direct writes")
    assert "ring" in faults.calls(1)
    return store


@pytest.fixture
def killed(served, faults):
    """It was killed with three more values that are only in the journal."""
    with faults.during("wal", "wait"):
        served.append(1, 2, 3)
        served.kill()
    assert served.query("SELECT last_frame FROM journal") == [(2,)]
    return served


def wait_until_applied(store, count):
    eventually("the rows", lambda: store.query("SELECT last_frame FROM journal") == [(count,)])


def path_of(store, number=1):
    return store.directory / "bodies" / name(number)


def frames(store):
    """Where each frame of the first file begins and ends."""
    data, found, at = path_of(store).read_bytes(), [], 0
    while data[at:at + 8] == data[:8]:
        found.append((at, at := at + HEADER.unpack_from(data, at)[6]))
    return found


def change_byte(store, at):
    with path_of(store).open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, at)[0] ^ 1]), at)


def run(command, directory, *arguments):
    settings = os.environ | {"QUEEN_DATA_DIR": str(directory)}
    program = [os.environ["QUEEN_BIN"], command, *map(str, arguments)]
    return subprocess.run(program, env=settings, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def restored_values(backup, directory):
    done = run("restore", directory, backup)
    assert done.returncode == 0, done.stderr
    restored = Store(directory)
    try:
        restored.start(creates_topic=False)
        return restored.wire.values()
    finally:
        restored.kill()


def test_a_synced_commit_is_one_write_in_the_ring_that_ends_on_a_block_with_zeros(served, faults):
    before = faults.calls(1)
    served.node.push("a" * 100, queue="other")
    assert faults.calls(1) == [*before, "ring"]
    start, end = frames(served)[-1]
    frame = path_of(served).read_bytes()[start:end]
    assert (start % BLOCK_BYTES, len(frame)) == (0, BLOCK_BYTES) and b"a" * 100 in frame and not any(frame[1024:])
    wait_until_applied(served, 3)
    assert served.holders() == [1, None, None], "small bodies are copied into their rows"


def test_on_epoll_a_thread_writes_and_syncs_the_frames(store, faults):
    store.start(**faults.settings, QUEEN_IO="epoll")
    store.append(0)
    before = faults.calls(1)
    store.append(1)
    assert faults.calls(1)[len(before):] in (["direct", "fdatasync"], ["pwrite", "fdatasync"])
    store.start()
    assert store.wire.values() == values(2)


def test_a_trial_write_finds_a_disk_that_opens_files_for_direct_writes_and_takes_none(store, faults):
    store.start(**faults.settings)
    with faults.during("direct", "einval"):
        store.append(0, 1)
    assert faults.calls(1) == ["direct", "fdatasync"] + ["pwrite", "fdatasync"] * 2
    store.start()
    assert store.wire.values() == values(2)


def test_a_replay_brings_back_messages_with_their_times_and_cursors_and_sequences(served, faults):
    producer = served.wire.new_producer()
    idempotent = batch(b"once", producer=producer, sequence=0)
    assert len(served.node.pop("autoAck=true&batch=10&partitions=2")) == 2
    with faults.during("wal", "wait"):
        served.node.push("first", "second", partition=1)
        [first] = served.node.pop("autoAck=true&batch=1")
        assert served.wire.append(idempotent) == 1
        served.kill()
    assert served.query("SELECT count(*) FROM segment") == [(2,)]
    served.start()
    assert served.wire.append(idempotent) == 1
    rest = {json.dumps(message["data"]): message for message in served.node.pop("autoAck=true&batch=10&partitions=2")}
    assert len(rest) == 2 and rest['"second"']["createdAt"] == first["createdAt"]


@pytest.mark.parametrize("torn_at", [0, HEADER.size + 3, 50_000], ids=["header", "rows", "body"])
def test_a_replay_ends_at_a_frame_that_is_not_whole_and_a_second_one_does_not(killed, faults, torn_at):
    change_byte(killed, frames(killed)[-1][0] + torn_at)
    killed.start(**faults.settings)
    assert killed.wire.values() == values(3)
    killed.append(3)
    with faults.during("wal", "wait"):
        killed.append(4)
        killed.kill()
    killed.start()
    assert killed.wire.values() == values(5) and killed.holders()[-1] > 1


def test_a_kill_during_a_replay_is_followed_by_another(killed, faults):
    settings = os.environ | faults.settings | {"QUEEN_DATA_DIR": str(killed.directory), "PORT": "0", "QUEEN_BIND_ADDR": "127.0.0.1"}
    for fault in "kill", "kill after":
        with faults.during("wal", fault):
            assert subprocess.run([os.environ["QUEEN_BIN"]], env=settings, timeout=TIMEOUT_S, check=False).returncode == -signal.SIGKILL
    killed.start()
    assert killed.wire.values() == values(4)


def test_a_frame_that_lands_before_an_earlier_one_is_neither_answered_nor_replayed(served, faults):
    other, before = served.node.connect(), len(faults.calls(1))
    with faults.during("ring", "wait"):
        served.wire.send(produce_request({0: batch(value(1))}))
        eventually("the first write", lambda: len(faults.calls(1)) > before)
        time.sleep(0.1)
        faults.set("ring", "")
        other.send(produce_request({1: batch(b"overtakes")}))
        eventually("the second write", lambda: b"overtakes" in path_of(served).read_bytes())
        assert served.node.connect().ends() == {0: 1, 1: 1}
        served.kill()
    served.start()
    assert served.wire.ends() == {0: 1, 1: 1}


def test_damage_before_a_frame_that_was_synced_later_is_refused_until_the_loss_is_accepted(killed, boot_error, tmp_path):
    start, _ = frames(killed)[3]
    change_byte(killed, start + 50_000)
    before = contents(killed.directory)
    said = boot_error(QUEEN_DATA_DIR=killed.directory)
    assert f'{name(1)}" is damaged at byte {start}' in said and "QUEEN_ACCEPT_LOST_BODIES" in said
    assert contents(killed.directory) == before
    assert f"damaged at byte {start}" in run("backup", killed.directory, tmp_path / "backup").stderr
    assert "has a journal that is damaged" in run("restore", tmp_path / "restored", killed.directory).stderr
    assert run("restore", tmp_path / "restored", killed.directory, "--check").returncode == 1
    killed.start(**ACCEPT)
    killed.start()
    assert killed.wire.values() == values(2) and killed.wire.describe().partitions[0].leader_epoch > 0


@pytest.mark.parametrize(("call", "settings"), [("ring", {}), ("direct", {"QUEEN_IO": "epoll"}), ("fdatasync", {"QUEEN_IO": "epoll"})])
def test_a_write_or_sync_that_fails_ends_the_process_without_an_answer(served, faults, call, settings):
    served.start(**faults.settings, **settings)
    served.append(1)
    with faults.during(call, "eio"):
        served.wire.send(produce_request({0: batch(value(2))}))
        served.wait_for_its_end("cannot write the journal")
    with pytest.raises((AssertionError, EOFError, OSError)):
        served.wire.receive()
    served.start()
    assert served.wire.values() in (values(2), values(3))


@pytest.mark.parametrize("error", ["enospc", "edquot", "efbig"])
def test_a_frame_without_space_goes_through_the_database_and_is_stored_once(served, faults, error):
    with faults.during("ring", f"{error} after"):
        served.append(1)
    assert served.query("SELECT holder FROM journal_file WHERE holder = 1") == []
    served.start()
    assert served.wire.values() == values(2) and not [line for line in served.node.log if "ERROR" in line]


def test_the_process_ends_if_it_cannot_note_where_a_file_without_space_ends(served, faults):
    with faults.during("ring", "enospc after"), faults.during("wal", "eio"):
        served.wire.send(produce_request({0: batch(value(1))}))
        served.wait_for_its_end("cannot write the journal")
    served.start()
    assert served.wire.values() in (values(1), values(2))


@pytest.mark.parametrize("fault", ["short", "eagain", "eintr", "ecanceled", "einval"])
def test_what_the_ring_has_not_written_a_thread_writes_to_the_same_place(served, faults, fault):
    before = faults.calls(1)
    with faults.during("ring", fault), faults.during("direct", fault), faults.during("wal", "wait"):
        served.append(1)
        served.kill()
    assert faults.calls(1)[len(before):] == ["ring", "direct", "pwrite", "fdatasync"] and len(frames(served)) == 3
    served.start()
    assert served.wire.values() == values(2)


def test_a_write_is_not_tried_for_ever(served, faults):
    with faults.during("ring", "eagain"), faults.during("direct", "eagain"), faults.during("pwrite", "eagain"):
        served.wire.send(produce_request({0: batch(value(1))}))
        served.wait_for_its_end("cannot write the journal")


def test_a_start_waits_for_the_lock_that_a_write_in_the_ring_keeps(served, faults):
    with path_of(served).open("r+b") as file:
        with pytest.raises(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with faults.during("wal", "wait"):
            served.append(1)
            served.kill()
        # The last frame lands only now, as if the kernel were still writing it.
        fcntl.flock(file, fcntl.LOCK_EX)
        start, _ = frames(served)[-1]
        change_byte(served, start)
        starting = threading.Thread(target=served.start)
        starting.start()
        waiter = f":{path_of(served).stat().st_ino} "
        with open("/proc/locks") as locks:
            eventually("the start to wait", lambda: locks.seek(0) or any("->" in it and waiter in it for it in locks))
        change_byte(served, start)
    starting.join()
    assert served.wire.values() == values(2)


def test_a_database_that_lacks_a_commit_before_a_frame_is_refused(served, boot_error):
    database = [served.directory / file for file in ("queen.db", "queen.db-wal")]
    with served.node.frozen():
        older = [path.read_bytes() for path in database]
    served.append(1)
    served.node.call("PUT", "kv/n/k", {"value": 1, "forever": True})
    served.append(2)
    served.kill()
    for path, content in zip(database, older):
        path.write_bytes(content)
    assert "is older than the journal" in boot_error(QUEEN_DATA_DIR=served.directory)
    assert served.query("SELECT count(*) FROM segment") == [(2,)]
    served.start(**ACCEPT)
    assert served.wire.values() == values(2)


@pytest.mark.parametrize("missing", [1, 2], ids=["open", "next"])
def test_a_missing_file_of_the_journal_is_refused_also_if_no_row_names_it(store, boot_error, missing):
    store.start(QUEEN_BODY_FILE_BYTES=str(16 * BLOCK_BYTES))
    for number in range(10):
        store.node.push(number)
    eventually("the next file", lambda: store.query("SELECT holder FROM journal_file") == [(1,), (2,)])
    store.kill()
    path_of(store, missing).unlink()
    assert f'{name(missing)}" is missing' in boot_error(QUEEN_DATA_DIR=store.directory)


@pytest.mark.parametrize("frames_left", [0, 1, 2, 3, 3.5])
def test_a_truncated_journal_is_refused_until_the_loss_is_accepted(killed, boot_error, tmp_path, frames_left):
    start, end = frames(killed)[int(frames_left)]
    size = start + int((end - start) * (frames_left % 1))
    os.truncate(path_of(killed), size)
    said = boot_error(QUEEN_DATA_DIR=killed.directory)
    assert f'{name(1)}" is truncated to {size} bytes' in said and "QUEEN_ACCEPT_LOST_BODIES" in said
    assert "is truncated" in run("backup", killed.directory, tmp_path / "backup").stderr
    assert run("restore", tmp_path / "restored", killed.directory, "--check").returncode == 1
    killed.start(**ACCEPT)
    killed.start()
    assert killed.wire.ends()[0] == max(1, int(frames_left) - 1)


def test_an_emptied_journal_is_refused_also_if_none_of_its_frames_was_applied(killed, boot_error):
    killed.query("UPDATE journal_file SET applied_bytes = 0")
    os.truncate(path_of(killed), 0)
    assert "is truncated to 0 bytes" in boot_error(QUEEN_DATA_DIR=killed.directory)


def test_a_file_that_was_trimmed_before_the_database_knew_is_replayed(served, faults):
    served.append(*range(1, 30))
    eventually("the next file", lambda: served.query("SELECT holder FROM journal_file") == [(1,), (2,)])
    catch_up(served.node)
    with faults.during("wal", "wait"):
        served.append(*range(30, 45))
        eventually("the trim", lambda: path_of(served).stat().st_size < 4 * MIB)
        served.kill()
    served.start()
    assert served.wire.values() == values(45)


def test_a_backup_of_a_killed_store_has_all_its_frames_and_so_has_a_restore_of_its_directory(killed, tmp_path):
    assert run("backup", killed.directory, tmp_path / "backup").returncode == 0
    assert restored_values(tmp_path / "backup", tmp_path / "one") == values(4)
    assert restored_values(killed.directory, tmp_path / "other") == values(4)


def test_no_restore_replays_frames_that_came_after_its_backup(served, faults, tmp_path):
    with faults.during("wal", "wait"):
        served.append(1)
        assert run("backup", served.directory, tmp_path / "backup").returncode == 0
        served.append(2)
    shutil.copy(path_of(served), tmp_path / "backup" / "bodies")
    assert restored_values(tmp_path / "backup", tmp_path / "restored") == values(2)


def test_frames_wait_for_a_commit_after_one_that_has_failed(served, faults):
    with faults.during("wal", "eio"):
        with pytest.raises(urllib.error.HTTPError):
            served.node.call("PUT", "kv/n/k", {"value": 1, "forever": True})
        assert served.wire.produce(batch(b"refused")).error_code == Code.NOT_ENOUGH_REPLICAS
    served.append(1, 2)
    served.start()
    assert served.wire.values() == values(3)


def test_a_frame_that_does_not_fit_the_database_ends_the_process_and_the_store_opens_again(served):
    served.query("DELETE FROM segment WHERE holder = 1")
    served.wire.send(produce_request({0: batch(value(1))}))
    served.wait_for_its_end("does not fit the database", is_bug=True)
    served.start()
    assert served.wire.ends() == {0: 0, 1: 1} and any("are left out" in line for line in served.node.log)


def test_two_files_wait_for_recycling_at_most_and_none_with_a_second_name(store, tmp_path):
    store.start(QUEEN_BODY_FILE_BYTES=str(256 << 10))
    store.append(*range(20))
    os.link(path_of(store, 1), tmp_path / "kept")
    kept = (tmp_path / "kept").read_bytes()
    ok(store.wire.delete(TOPIC))
    ok(store.wire.create())

    def without_rows():
        return sorted(set(store.files()) - {number for (number,) in store.query("SELECT number FROM holder")})

    eventually("freed files", lambda: store.query("SELECT count(*) FROM holder WHERE state = 'sealed'") == [(0,)])
    eventually("their removal", lambda: len(without_rows()) <= 2)
    # A descriptor of this kind keeps a file's inode from being used again, but does not count as having it open.
    waiting = [os.open(path_of(store, number), os.O_PATH) for number in without_rows()]
    store.append(*range(20, 28))
    catch_up(store.node)
    named = {path_of(store, number).stat().st_ino for number in store.holders()}
    assert len(waiting) == 2 and named & {os.fstat(file).st_ino for file in waiting}
    assert (tmp_path / "kept").read_bytes() == kept
    store.start()
    assert store.wire.values() == values(28)[20:], "the old frames of a file do not count"


def test_a_dead_file_counts_in_the_size_of_the_store_while_it_waits_and_goes_if_it_is_not_used(store):
    def files_bytes():
        database_bytes = sum((store.directory / file).stat().st_size for file in ("queen.db", "queen.db-wal"))
        return store.node.metric("queen_store_size_bytes") - database_bytes

    store.start(QUEEN_BODY_FILE_BYTES=str(MIB))
    store.append(*range(11))
    ok(store.wire.delete(TOPIC))
    eventually("the file to die", lambda: store.query("SELECT * FROM holder WHERE number = 1") == [])
    eventually("the next measurement", lambda: store.node.metric("queen_store_sealed_files") == 0 and files_bytes() > MIB)
    eventually("the file to go", lambda: 1 not in store.files() and files_bytes() < MIB / 2)


@pytest.mark.full
def test_what_the_journal_does_not_overwrite_in_a_recycled_file_is_cut_off(store):
    def has_deleted_values():
        with contextlib.suppress(FileNotFoundError):
            return any(value(number)[:64] in path_of(store, file).read_bytes() for file in store.files() for number in range(10))
        return True

    store.start(QUEEN_BODY_FILE_BYTES=str(MIB))
    store.append(*range(11))
    ok(store.wire.delete(TOPIC))
    ok(store.wire.create())
    eventually("the file to die", lambda: store.query("SELECT * FROM holder WHERE number = 1") == [])
    store.append(*range(20, 25))
    time.sleep(25)
    assert has_deleted_values(), "no file was recycled"
    eventually("the old content to go", lambda: not has_deleted_values())
    store.append(25)
    store.start()
    assert store.wire.values() == values(26)[20:]


def test_cached_frames_are_synced_while_the_database_is_busy(served, faults):
    served.node.call("POST", "configure", {"queue": "cached", "options": {"writeCaching": True}})
    served.node.push(0, queue="cached")
    with faults.during("wal", "wait"):
        for number in range(1, 4):
            before = len(faults.calls(1))
            served.node.push(number, queue="cached")
            eventually("a sync", lambda at=before: "pwrite fdatasync" in " ".join(faults.calls(1)[at:]))


def test_small_pushes_do_not_fill_the_disk_with_padding_during_a_backup(store):
    store.start(QUEEN_BODY_FILE_BYTES=str(16 * BLOCK_BYTES))
    with locked_for_backup(store):
        for number in range(1000):
            store.node.push(number)
        assert len(store.files()) < 30, "each push has taken a block"
        [(last_frame,)] = store.query("SELECT last_frame FROM journal")
    eventually("frames", lambda: store.node.push(0, queue="other") and store.query("SELECT last_frame FROM journal") > [(last_frame,)])
    store.start()
    assert store.node.pop_data(1000) == list(range(1000))


def test_a_trickle_of_small_pushes_does_not_fill_the_disk_with_padding(store):
    store.start(QUEEN_BODY_FILE_BYTES=str(16 * BLOCK_BYTES))
    for number in range(300):
        store.node.push(number)
    eventually("freed files", lambda: len(store.files()) <= 5)
    store.start()
    assert store.node.pop_data(300) == list(range(300))


@pytest.mark.parametrize("feature", ["journal", "bodiesApart"])
def test_turning_a_feature_off_applies_everything_and_turning_it_on_goes_on(store, feature):
    def is_on():
        return store.node.get("/status")["features"][feature]

    store.start()
    store.append(0)
    store.node.call("PUT", "system/features", {"disable": [feature]})
    store.append(1)
    eventually("the feature to be off", lambda: not is_on())
    store.append(2)
    assert store.query("SELECT * FROM journal_file") == [] and len(store.holders()) == 3
    if feature == "bodiesApart":
        store.node.logged("journal has no effect")
    store.node.call("PUT", "system/features", {"enable": [feature]})
    eventually("a frame", lambda: store.wire.append(batch(b"x"), partition=1) and store.query("SELECT * FROM journal_file"))
    store.start()
    assert store.wire.values() == values(3)


def test_frames_are_applied_on_a_disk_that_another_program_has_filled(store, small_disk):
    program, disk = small_disk
    settings = {"program": program, "QUEEN_BODY_FILE_BYTES": str(MIB)}
    store.start(**settings)
    ok(store.wire.create("goes"))
    for number in range(40):
        store.wire.append(batch(value(number)), topic="goes")
    ok(store.wire.delete("goes"))
    written = [value(number, 1000) for number in range(200)]
    for one in written:
        store.wire.append(batch(one))
    with contextlib.suppress(OSError), (disk / "filler").open("wb", buffering=0) as filler:
        while True:
            filler.write(bytes(BLOCK_BYTES))
    eventually("a full disk", lambda: store.wire.produce(batch(value(0)), partition=1).error_code)
    assert store.wire.values() == written
    store.start(**settings)
    assert store.wire.values() == written
    (disk / "filler").unlink()
    eventually("room", lambda: store.wire.produce(batch(value(0)), partition=1).error_code == 0)


@pytest.mark.parametrize("has_reserve", [True, False], ids=["reserve", "unused space of the journal"])
def test_a_killed_store_replays_its_journal_on_a_disk_that_is_nearly_full(store, faults, small_disk, has_reserve):
    program, disk = small_disk
    settings = {"program": program, "QUEEN_BODY_FILE_BYTES": str(6 * MIB)}
    store.start(creates_topic=False, **settings, **faults.settings)
    ok(store.wire.create(width=1000))
    store.wire.ask(produce_request({partition: batch(b"first") for partition in range(1000)}))
    assert store.node.stop() == 0, "that removes the write-ahead log, with its room"
    store.start(**settings, **faults.settings)
    store.append(0)
    catch_up(store.node)
    with faults.during("wal", "wait"):
        store.wire.ask(produce_request({partition: batch(value(partition, 1200)) for partition in range(1000)}))
        store.kill()
    if not has_reserve:
        (disk / "queen.reserve").unlink()
    with (disk / "filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(disk).free - MIB - 100_000)
    store.start(**settings)
    assert store.wire.values() == [b"first", value(0), value(0, 1200)] and set(store.wire.ends().values()) == {2, 3}
