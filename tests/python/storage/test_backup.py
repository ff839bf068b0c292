"""`queen backup DIR` copies the embedded store while a broker serves, and a broker starts on the copy."""

import concurrent.futures
import contextlib
import fcntl
import os
import shutil
import sqlite3
import threading

import pytest
from backups import VALUE_BYTES, back_up, backed_up, files, value
from conftest import eventually
from kafka_batches import batch, values
from kafka_node import Node
from kafka_wire import ok
from store_features import catch_up


@contextlib.contextmanager
def restored(backup):
    """A broker on a copy of the backup."""
    copy = shutil.copytree(backup, backup.with_name("restored"))
    with Node(copy) as node:
        yield node
    shutil.rmtree(copy)


@pytest.fixture
def data(tmp_path):
    return tmp_path / "data"


@pytest.fixture
def source(data):
    """A connection to a broker that has three values in a file."""
    with Node(data) as node:
        wire = node.connect()
        wire.create()
        for number in range(3):
            wire.append(batch(value(number)))
        catch_up(node)
        assert files(data)
        yield node, wire


def test_a_backup_under_load_has_all_that_was_acknowledged_before_it(source, data, tmp_path):
    node, wire = source
    node.push({"over": "http"}, queue="other")
    acknowledged, is_over = [0, 1, 2], threading.Event()

    def produce():
        while not is_over.is_set() and len(acknowledged) < 100:
            acknowledged.append(wire.append(batch(value(len(acknowledged)))))

    with concurrent.futures.ThreadPoolExecutor() as pool:
        producer = pool.submit(produce)
        eventually("a busy producer", lambda: len(acknowledged) > 5 or producer.done())
        before = len(acknowledged)
        try:
            backed_up(data, tmp_path / "backup")
        finally:
            is_over.set()
        producer.result()
    with restored(tmp_path / "backup") as copy:
        again = copy.connect()
        found = again.values()
        assert len(found) >= before and found == [value(number) for number in range(len(found))]
        assert copy.push("next", queue="other") == 1
        assert again.append(batch(value(0))) == len(found)
        assert again.values() == [*found, value(0)]


def test_a_repeated_backup_copies_only_what_has_changed_and_drops_what_is_gone(source, data, tmp_path):
    node, wire = source
    backup = tmp_path / "backup"
    assert backed_up(data, backup)["filesCopied"] == 1
    assert backed_up(data, backup).items() >= {"filesCopied": 0, "copiedBytes": 0, "filesKept": 1}.items()
    wire.append(batch(value(3)))
    # Killed, so the last commits are in the write-ahead log alone.
    node.kill()
    assert backed_up(data, backup)["filesCopied"] == 1
    with restored(backup) as copy:
        assert copy.connect().values() == [value(number) for number in range(4)]
    node.restart()
    node.connect().delete()
    eventually("a backup without files", lambda: backed_up(data, backup) and not files(backup))
    assert sorted(os.listdir(backup)) == ["bodies", "queen.backup", "queen.checksum", "queen.db"]


def test_a_file_of_the_same_name_is_replaced_after_the_store_has_gone_back(data, tmp_path):
    with Node(data) as node:
        node.connect().create()
    backed_up(data, tmp_path / "empty")
    for number in (6, 7):
        shutil.rmtree(data)
        with Node(shutil.copytree(tmp_path / "empty", data)) as node:
            node.connect().append(batch(value(number)))
            assert backed_up(data, tmp_path / "backup")["filesCopied"] == 1
    with restored(tmp_path / "backup") as copy:
        assert copy.connect().values() == [value(7)]


def test_a_new_store_in_the_same_place_does_not_replace_the_backup(source, data, tmp_path):
    source[0].kill()
    backed_up(data, tmp_path / "backup")
    shutil.rmtree(data)
    with Node(data):
        refused = back_up(data, tmp_path / "backup")
    assert refused.returncode == 2 and "the backup of another store" in refused.stderr
    assert files(tmp_path / "backup")


def test_a_backup_of_a_store_without_an_id_is_not_replaced_by_one_with_an_id(source, data, tmp_path):
    backed_up(data, tmp_path / "backup")
    with contextlib.closing(sqlite3.connect(tmp_path / "backup" / "queen.db")) as database:
        database.executescript("ALTER TABLE state DROP COLUMN store_id")
    refused = back_up(data, tmp_path / "backup")
    assert refused.returncode == 2 and "a backup from an older release" in refused.stderr


def test_a_backup_can_be_repeated_after_it_was_backed_up_itself(source, data, tmp_path):
    backed_up(data, tmp_path / "backup")
    backed_up(tmp_path / "backup", tmp_path / "second")
    assert backed_up(data, tmp_path / "backup")["filesCopied"] == 0


def test_damage_is_reported_by_every_backup_until_the_store_is_mended(source, data, tmp_path):
    source[0].kill()
    backup, file = tmp_path / "backup", data / "bodies" / files(data)[0]
    sound = file.read_bytes()
    file.write_bytes(sound[:5000] + b"damage" + sound[5006:])
    assert [back_up(data, backup).returncode for _ in range(2)] == [1, 1]
    file.write_bytes(sound)
    assert backed_up(data, backup)["filesCopied"] == 1
    assert not (backup / "queen.backup.damaged").exists()
    with restored(backup) as copy:
        assert copy.connect().values() == [value(number) for number in range(3)]


def test_damage_in_the_store_is_reported_and_never_replaces_a_sound_copy(source, data, tmp_path):
    node, wire = source
    backup = tmp_path / "backup"
    backed_up(data, backup)
    wire.append(batch(value(3)))
    # A stop seals the file. With an open one that is truncated, the backup would refuse as a start does.
    assert node.stop() == 0
    os.truncate(data / "bodies" / files(backup)[0], 3 * VALUE_BYTES // 2)
    done = back_up(data, backup)
    assert done.returncode == 1 and "damaged in the store, and so in the backup: 1" in done.stderr
    with restored(backup) as copy:
        again = copy.connect()
        assert values(ok(again.fetch(2)).records) == [value(2)] and values(ok(again.fetch(1)).records)[0] == value(1)
        assert again.fetch(3).error_code


@pytest.mark.parametrize("is_put_back", [False, True])
def test_a_file_whose_loss_was_accepted_stays_in_the_backup(source, data, tmp_path, is_put_back):
    source[0].kill()
    backup = tmp_path / "backup"
    backed_up(data, backup)
    file = data / "bodies" / files(backup)[0]
    away = file.rename(tmp_path / "away")
    with Node(data, QUEEN_ACCEPT_LOST_BODIES="true") as node:
        node.push("after the rows of the files", queue="other")
        if is_put_back:
            away.rename(file)
            shutil.rmtree(backup)
        backed_up(data, backup)
    with restored(backup) as copy:
        assert copy.connect().values() == [value(number) for number in range(3)]


def test_a_backup_refuses_what_it_would_destroy_or_miss(source, data, tmp_path):
    backup, used, other = tmp_path / "backup", tmp_path / "used", tmp_path / "other"
    backed_up(data, backup)
    with Node(shutil.copytree(backup, used)), Node(other):
        pass
    for refused, fault in [
        (back_up(tmp_path / "none", tmp_path / "new"), "has no queen.db"),
        (back_up(data, data), "is within the data directory"),
        (back_up(data, data / "bodies" / "000000000099"), "is within the data directory"),
        (back_up(data, tmp_path / "new" / ".." / "data" / "inside"), "behind a directory that does not exist"),
        (back_up(data, backup / "queen.db"), "is a file"),
        (back_up(data, used), "which no backup has put there"),
        (back_up(other, backup), "has a backup of another data directory"),
        (back_up(data, tmp_path / "new", PG_HOST=str(tmp_path)), "pg_basebackup"),
    ]:
        assert refused.returncode == 2 and fault in refused.stderr, refused.stderr
    assert not (tmp_path / "new").exists()
    with open(backup / "queen.backup") as mark:
        fcntl.flock(mark, fcntl.LOCK_EX)
        assert "another backup is writing" in back_up(data, backup).stderr
