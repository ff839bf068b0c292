"""Backups on hosts as people set them up, and what a backup says about what it lacks."""

import contextlib
import json
import os
import shutil
import sqlite3
import subprocess
from pathlib import Path

import pytest
from backups import back_up, backed_up, value
from conftest import TIMEOUT_S
from kafka_batches import batch
from kafka_node import Node
from spool_node import SpoolNode

# Root then obeys permissions as any owner does.
AS_A_USER = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []


def queen(data_dir, *arguments, prefix=(), **settings):
    environment = {"QUEEN_DATA_DIR": str(data_dir), "PATH": os.environ["PATH"], **settings}
    command = [*prefix, os.environ["QUEEN_BIN"], *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


@pytest.fixture
def data(tmp_path):
    """The directory of a stopped broker, with a small message and a body in a file."""
    with Node(tmp_path / "data") as node:
        node.push({"amount": 1000}, queue="payments")
        wire = node.connect()
        wire.create()
        wire.append(batch(value(0)))
        node.stop()
    return tmp_path / "data"


def test_a_changed_bit_in_a_small_message_fails_the_check(data, tmp_path):
    backup = tmp_path / "backup"
    backed_up(data, backup)
    assert json.loads(queen(data, "restore", backup, "--check").stdout)["isSound"]
    database = (backup / "queen.db").read_bytes()
    assert database.count(b": 1000}") == 1
    (backup / "queen.db").write_bytes(database.replace(b": 1000}", b": 1100}"))
    for flag in "--check", "--yes":
        refused = queen(data, "restore", backup, flag)
        assert refused.returncode == 1 and "checksum" in refused.stderr
    assert queen(tmp_path / "other", "restore", backup, "--accept-damage").returncode == 0


def test_a_backup_without_a_checksum_or_that_a_broker_has_served_from_is_restored(data, tmp_path):
    backed_up(data, tmp_path / "older")
    with Node(shutil.copytree(tmp_path / "older", tmp_path / "served")) as node:
        node.push("more", queue="payments")
        node.stop()
    (tmp_path / "older/queen.checksum").unlink()
    for name in "older", "served":
        restored = json.loads(queen(data, "restore", tmp_path / name, "--yes").stdout)
        assert (restored["isSound"], restored["checksumMatches"]) == (True, None)


def test_a_first_backup_and_its_restore_work_with_the_locks_of_nfs(data, tmp_path):
    library, source = tmp_path / "nfs.so", Path(__file__).parents[1] / "helpers/nfs_locks.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
    (data / "queen.backup.lock").unlink(missing_ok=True)
    (tmp_path / "backup/.snapshot").mkdir(parents=True)
    for arguments in ["backup"], ["backup"], ["restore", "--yes"]:
        done = queen(data, *arguments, tmp_path / "backup", LD_PRELOAD=str(library))
        assert done.returncode == 0, done.stderr


def test_a_backup_works_below_a_parent_that_cannot_be_listed(data, tmp_path):
    (tmp_path / "parent").mkdir(mode=0o300)
    done = queen(data, "backup", tmp_path / "parent/backup", prefix=AS_A_USER)
    (tmp_path / "parent").chmod(0o700)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize(("store_mode", "modes"), [(0o700, [0o600, 0o700]), (0o750, [0o640, 0o750])])
def test_a_backup_in_an_open_directory_is_as_private_as_the_store(data, tmp_path, store_mode, modes):
    backup = tmp_path / "backup"
    backup.mkdir()
    backup.chmod(0o755)
    data.chmod(store_mode)
    (data / "queen.db").chmod(0o644)
    backed_up(data, backup)
    assert [(backup / name).stat().st_mode & 0o777 for name in ("queen.db", "bodies")] == modes


@pytest.mark.parametrize("is_elsewhere", [False, True])
def test_a_backup_says_that_it_lacks_the_pushes_in_the_spool(tmp_path, is_elsewhere):
    settings = {"FILE_BUFFER_DIR": str(tmp_path / "spool")} if is_elsewhere else {}
    with SpoolNode(tmp_path / "data", QUEEN_SPOOL_ON_MAINTENANCE="true", **settings) as node:
        node.maintenance(True)
        node.buffer("waits")
        done = back_up(tmp_path / "data", tmp_path / "backup", **settings)
        assert done.returncode == 0 and "this backup lacks them" in done.stderr
        assert json.loads(done.stdout)["spooledBytes"] > 0
        node.drain()
        done = back_up(tmp_path / "data", tmp_path / "backup", **settings)
        assert (done.stderr, json.loads(done.stdout)["spooledBytes"]) == ("", 0)


def test_a_damaged_row_is_taken_from_the_earlier_backup_or_reported(data, tmp_path):
    backed_up(data, tmp_path / "earlier")
    with contextlib.closing(sqlite3.connect(data / "queen.db")) as database:
        database.executescript("UPDATE segment SET data = substr(data, 1, 9) WHERE holder IS NULL")
    assert backed_up(data, tmp_path / "earlier")["damagedSegments"] == 0
    assert queen(data, "restore", tmp_path / "earlier", "--check").returncode == 0
    done = back_up(data, tmp_path / "new")
    assert (done.returncode, json.loads(done.stdout)["damagedSegments"]) == (1, 1)
