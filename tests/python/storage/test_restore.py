"""`queen restore DIR` brings a backup back, and PostgreSQL's own tools do the same for that store."""

import concurrent.futures
import contextlib
import fcntl
import itertools
import json
import os
import pty
import resource
import shutil
import signal
import sqlite3
import subprocess
import threading
from pathlib import Path

import pytest
from backups import back_up, backed_up, files, value
from confluent_kafka import Consumer, TopicPartition
from conftest import TIMEOUT_S, eventually, fresh_database
from kafka_batches import batch
from kafka_epochs import end_of
from kafka_groups import Group
from kafka_node import Node
from kafka_wire import ok

from perf.lib.harness.postgres import postgres_programs
from perf.lib.place import ROOT

NOBODY = 65534


def restore(backup, data_dir, *flags, settings=None, **options):
    environment = {"QUEEN_DATA_DIR": str(data_dir), **(settings or {})}
    options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **options}
    command = [os.environ["QUEEN_BIN"], "restore", backup, *flags]
    return subprocess.run(command, env=environment, text=True, timeout=TIMEOUT_S, check=False, **options)


def restored(*arguments, **options):
    done = restore(*arguments, **options)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def assert_fails(done, code, fault):
    assert done.returncode == code and fault in done.stderr, done.stderr


def content(directory):
    """All files of a directory with their bytes, but for locks and the reserve."""
    paths = (path for path in directory.rglob("*") if path.is_file() and path.suffix not in (".lock", ".reserve"))
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


def values_in(data_dir):
    with Node(data_dir) as node:
        return node.connect().values()


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    """A backup with two values and a small message, and the directory of its broker, which was killed after a third."""
    root = tmp_path_factory.mktemp("template")
    with Node(root / "data") as node:
        wire = node.connect()
        wire.create()
        node.push("small", queue="other")
        for number in range(2):
            wire.append(batch(value(number)))
        backed_up(root / "data", root / "backup")
        wire.append(batch(value(2)))
    (root / "data" / "queen.reserve").unlink()
    return root


@pytest.fixture
def backup(template, tmp_path):
    return shutil.copytree(template / "backup", tmp_path / "backup")


@pytest.fixture
def data(template, tmp_path):
    return shutil.copytree(template / "data", tmp_path / "data")


def postgres_tool(name, *arguments):
    subprocess.run([postgres_programs() / name, *arguments], check=True, timeout=TIMEOUT_S)


@pytest.fixture
def other_store(store):
    """The settings for an empty store of the same kind."""
    with fresh_database() if store else contextlib.nullcontext() as url:
        yield {"DATABASE_URL": url} if url else {}


def test_all_that_was_acknowledged_before_a_backup_under_load_is_restored_elsewhere(store, other_store, tmp_path):
    archive, acknowledged, is_over = tmp_path / "archive", {"kafka": 0, "http": 0}, threading.Event()

    def kafka_value(number):
        return value(number) if number % 20 == 0 else b"%d" % number

    def load(protocol, send):
        while not is_over.is_set():
            send(acknowledged[protocol])
            acknowledged[protocol] += 1

    with Node(tmp_path / "data", **store) as node, concurrent.futures.ThreadPoolExecutor() as pool:
        wire = node.connect()
        ok(wire.create())
        loads = [
            pool.submit(load, "kafka", lambda number: wire.append(batch(kafka_value(number)))),
            pool.submit(load, "http", lambda number: node.push(number, queue="jobs")),
        ]
        try:
            eventually("load", lambda: min(acknowledged.values()) > 10 or any(one.done() for one in loads))
            popped = node.call("GET", "pop/queue/jobs?consumerGroup=billing&subscriptionMode=all&autoAck=true&batch=4")
            node.call("PUT", "kv/shop/order-8", {"value": {"step": 2}, "forever": True})
            ok(Group(node.connect()).commit({0: 7}))
            before = dict(acknowledged)
            if store:
                postgres_tool("pg_dump", "--format=custom", "--schema=queen", f"--file={archive}", store["DATABASE_URL"])
            else:
                backed_up(tmp_path / "data", archive)
            assert not any(one.done() for one in loads)
            node.kill()
        finally:
            is_over.set()

    if store:
        postgres_tool("pg_restore", "--single-transaction", "--no-owner", f"--dbname={other_store['DATABASE_URL']}", archive)
    else:
        assert restored(archive, tmp_path / "elsewhere")["messages"] >= sum(before.values())
    with Node(tmp_path / "elsewhere", **other_store) as node:

        def drain(group):
            route = f"pop/queue/jobs?consumerGroup={group}&subscriptionMode=all&autoAck=true&batch=1000"
            pops = itertools.takewhile(bool, (node.call("GET", route) for _ in itertools.count()))
            return [message["data"] for pop in pops for message in pop["messages"]]

        records, jobs = node.connect().values(), drain("new")
        assert len(records) >= before["kafka"] and records == [kafka_value(number) for number in range(len(records))]
        assert len(jobs) >= before["http"] and jobs == list(range(len(jobs)))
        assert drain("billing") == jobs[len(popped["messages"]) :] != jobs
        assert node.call("GET", "kv/shop/order-8")["value"] == {"step": 2}
        assert Group(node.connect()).offsets() == {0: 7}
        assert node.push("next", queue="jobs") == len(jobs)


def test_an_old_store_is_replaced_only_with_consent_and_can_be_brought_back(backup, data):
    old, untouched = content(data), content(backup)
    assert_fails(restore(backup, data), 1, "add --yes")
    assert content(data) == old
    report = restored(backup, data, "--yes")
    assert (report["queues"], report["messages"], report["files"], report["isSound"]) == (2, 3, 1, True)
    server_id, aside = old.pop("server-id"), Path(report["replaced"])
    assert content(aside) == old and (data / "server-id").read_bytes() == server_id
    assert values_in(data) == [value(0), value(1)]
    # A killed broker's directory, whose last commits are in the write-ahead log.
    assert restored(aside, data, "--check")["messages"] == restored(aside, data, "--yes")["messages"] == 4
    assert values_in(data) == [value(0), value(1), value(2)]
    assert content(aside) == old and content(backup) == untouched


@pytest.mark.parametrize("answer", ["y", "n"])
def test_a_terminal_gets_a_question_and_a_table(backup, data, answer):
    ours, theirs = pty.openpty()
    os.write(ours, f"{answer}\n".encode())
    done = restore(backup, data, stdin=theirs, stdout=theirs, stderr=theirs, settings={"TERM": "xterm"})
    os.close(theirs)
    shown = b""
    with contextlib.suppress(OSError), open(ours, "rb", buffering=0) as terminal:
        while part := terminal.read(4096):
            shown += part
    assert b"Go ahead?" in shown
    outcome = done.returncode, b"3 in 2 queues" in shown, bool(list(data.glob("replaced-*")))
    assert outcome == ((0, True, True) if answer == "y" else (1, False, False))


def test_each_restore_begins_a_higher_leader_epoch_where_the_backup_ends(backup, data):
    def epoch_after_restore():
        restored(backup, data, "--yes")
        with Node(data) as node:
            wire = node.connect()
            assert wire.append(batch(b"new", b"newer")) == 2
            epoch = wire.describe().partitions[0].leader_epoch
            # Also for consumers that have seen an epoch which the backup does not know.
            assert end_of(wire, 0) == end_of(wire, epoch - 1) == (0, 2) and end_of(wire, epoch) == (epoch, 4)
            return epoch

    first = epoch_after_restore()
    eventually("a higher epoch", lambda: epoch_after_restore() > first > 1000)


def test_a_restored_store_replaces_no_backup_but_the_one_that_it_came_from(data, tmp_path):
    monday, tuesday = tmp_path / "monday", tmp_path / "tuesday"
    backed_up(data, monday)
    with Node(data) as node:
        node.push("on Tuesday")
    backed_up(data, tuesday)
    restored(monday, data, "--yes")
    assert_fails(back_up(data, tuesday), 2, "the backup of another store")
    for _ in range(2):
        backed_up(data, monday)


def test_a_restore_that_is_killed_at_any_step_loses_nothing_and_is_completed_by_the_next(template, backup, tmp_path):
    library, data = tmp_path / "kill.so", tmp_path / "data"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, ROOT / "tests/python/helpers/kill_at_step.c"], check=True)
    old = content(template / "data")
    del old["server-id"]
    for step in itertools.count(1):
        shutil.rmtree(data, ignore_errors=True)
        shutil.copytree(template / "data", data)
        killed = restore(backup, data, "--yes", settings={"LD_PRELOAD": str(library), "KILL_AT_STEP": str(step)})
        if killed.returncode == 0:
            break
        assert killed.returncode == -signal.SIGKILL, killed.stderr
        if step == 1:
            assert old.items() <= content(data).items()
        else:
            environment = {"QUEEN_DATA_DIR": data, "PORT": "0", "QUEEN_BIND_ADDR": "127.0.0.1"}
            broker = subprocess.run(
                os.environ["QUEEN_BIN"], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
            )
            assert_fails(broker, 2, "is half restored")
            assert_fails(back_up(data, tmp_path / "never"), 2, "was interrupted")
        report = restored(backup, data, *["--yes"] * (step == 1))
        assert content(Path(report["replaced"])) == old and len(list(data.glob("re*"))) == 1
        checked = restored(data, data, "--check")
        assert (checked["messages"], checked["files"]) == (3, 1)
    assert step > 10


def test_a_write_that_fails_leaves_the_old_store_and_no_copy(backup, data):
    def limit_files():
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        resource.setrlimit(resource.RLIMIT_FSIZE, (600_000, 600_000))

    old = content(data)
    assert_fails(restore(backup, data, "--yes", preexec_fn=limit_files), 1, "File too large")
    assert content(data) == old and not list(data.glob("re*"))


def flip_a_body(backup):
    with open(backup / "bodies" / files(backup)[0], "r+b") as file:
        file.seek(5000)
        file.write(b"damage")


def remove_a_file(backup):
    (backup / "bodies" / files(backup)[0]).unlink()


def cut_a_row(backup):
    with contextlib.closing(sqlite3.connect(backup / "queen.db")) as database:
        database.executescript("UPDATE segment SET data = substr(data, 1, 9) WHERE holder IS NULL")


def copy_while_running(backup):
    (backup / "queen.backup").unlink()
    (backup / "bodies" / "000000000099").write_bytes(b"newer")


@pytest.mark.parametrize("damage", [flip_a_body, remove_a_file, cut_a_row, copy_while_running])
def test_damaged_messages_are_found_before_anything_is_replaced(backup, data, damage):
    old = content(data)
    damage(backup)
    checked = restore(backup, data, "--check")
    assert checked.returncode == 1 and not json.loads(checked.stdout)["isSound"]
    assert_fails(restore(backup, data, "--yes"), 1, "--accept-damage")
    assert content(data) == old
    assert not restored(backup, data, "--yes", "--accept-damage")["isSound"]
    with Node(data) as node:
        assert node.connect().append(batch(b"next")) == 2


@pytest.mark.parametrize("at", [0, 8192])
def test_a_damaged_database_is_never_restored(backup, data, at):
    old = content(data)
    with open(backup / "queen.db", "r+b") as file:
        file.seek(at)
        file.write(b"\xff" * 4096)
    for flags in ["--check"], ["--yes", "--accept-damage"]:
        assert_fails(restore(backup, data, *flags), 1, "is damaged")
    assert content(data) == old


def test_a_restore_refuses_what_is_no_backup_or_in_use(backup, data, tmp_path):
    new, newer, begun = tmp_path / "new", shutil.copytree(backup, tmp_path / "newer"), tmp_path / "begun"
    with contextlib.closing(sqlite3.connect(newer / "queen.db")) as database:
        database.execute("PRAGMA user_version = 99")
    (begun / "incomplete").mkdir(parents=True)
    (begun / "queen.backup").touch()
    with Node(data):
        assert_fails(restore(backup, data, "--yes"), 2, "is locked by process")
        assert_fails(restore(data, new), 2, "a running broker")
        assert restored(backup, data, "--check")["isSound"]
    for refused, fault in [
        (restore(tmp_path / "none", new), "does not exist"),
        (restore(backup / "queen.db", new), "is a file"),
        (restore(backup / "bodies", new), "has no queen.db"),
        (restore(begun, new), "was interrupted"),
        (restore(newer, new), "has version 99"),
        (restore(data, data, "--yes"), "overlaps"),
        (restore(backup, backup / "inside"), "overlaps"),
        (restore(backup, new, settings={"PG_HOST": str(tmp_path)}), "pg_restore"),
    ]:
        assert_fails(refused, 2, fault)
    for lock in backup / "queen.backup", data / "queen.backup.lock":
        with open(lock, "a") as held:
            fcntl.flock(held, fcntl.LOCK_EX)
            assert_fails(restore(backup, data, "--yes"), 1, "`queen backup` is using")
    assert not new.exists() and not (backup / "inside").exists() and not list(data.glob("re*"))


def test_the_backup_before_an_interrupted_one_is_restored_with_a_warning(backup, tmp_path):
    (backup / "incomplete").mkdir()
    (backup / "bodies" / "000000000099").write_bytes(b"of the interrupted one")
    assert_fails(restore(backup, tmp_path / "new"), 0, "this is the one before")
    assert values_in(tmp_path / "new") == [value(0), value(1)]


def test_of_several_restores_at_once_one_gets_the_directory(backup, tmp_path):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        codes = sorted(done.returncode for done in pool.map(lambda _: restore(backup, tmp_path / "new"), range(4)))
    assert codes[0] == 0 and set(codes[1:]) <= {1, 2}
    assert values_in(tmp_path / "new") == [value(0), value(1)]


def test_a_read_only_backup_is_restored_through_a_link_for_the_owner_of_the_directory(backup, tmp_path):
    real, link = tmp_path / "real", tmp_path / "link"
    real.mkdir()
    link.symlink_to(real)
    owner = os.geteuid() or NOBODY
    os.chown(real, owner, -1)
    for path in backup.rglob("*"):
        path.chmod(0o555 if path.is_dir() else 0o444)
    assert restored(backup, link)["userId"] == owner
    assert link.is_symlink() and files(real)
    assert {(path.stat().st_uid, path.stat().st_mode & 0o600) for path in real.rglob("*")} == {(owner, 0o600)}
    (backup / "bodies").chmod(0o755)


@pytest.mark.full
def test_a_running_kafka_consumer_goes_back_to_where_the_backup_ends(data, tmp_path):
    def read(count):
        return [eventually("a record", lambda: consumer.poll(1)).value() for _ in range(count)]

    with Node(data) as node:
        wire = node.connect()
        ok(wire.create("events"))
        wire.append(batch(b"kept"), topic="events")
        backed_up(data, tmp_path / "backup")
        wire.append(batch(b"lost 1", b"lost 2"), topic="events")
        consumer = Consumer({"bootstrap.servers": node.address, "group.id": "g", "enable.auto.commit": False})
        with contextlib.closing(consumer):
            consumer.assign([TopicPartition("events", 0, 0)])
            assert read(3) == [b"kept", b"lost 1", b"lost 2"]
            node.kill()
            restored(tmp_path / "backup", data, "--yes")
            # New records pass the consumer's position before it can reach the broker again.
            with Node(data) as elsewhere:
                elsewhere.connect().append(batch(b"new 1", b"new 2", b"new 3"), topic="events")
            node.restart()
            assert read(3) == [b"new 1", b"new 2", b"new 3"]


@pytest.mark.full
def test_the_directory_of_an_older_release_is_restored_for_that_release_and_this_one(start_node, tmp_path):
    release = os.environ["QUEEN_OLDER_BIN"]
    older = start_node("http", program=release)
    older.push("old")
    older.kill()
    restored(tmp_path / "node-0", tmp_path / "node-1")
    restored(tmp_path / "node-0", tmp_path / "node-2")
    for program in release, None:
        assert start_node("http", program=program).pop_data(1) == ["old"]
