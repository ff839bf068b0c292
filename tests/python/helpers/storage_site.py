"""An embedded store under test, with its files, faults of its disk, and a disk that is small."""

import base64
import contextlib
import fcntl
import os
import random
import shlex
import sqlite3
import subprocess
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_node import Node
from kafka_wire import ok

from perf.lib.place import ROOT

MIB = 1 << 20
BLOCK_BYTES = 4096
# Two of these fit into a small file.
VALUE_BYTES = 100_000
SMALL_FILES = {"QUEEN_BODY_FILE_BYTES": str(256 << 10)}


def value(number, size=VALUE_BYTES):
    return random.Random(number).randbytes(size)


def values(count):
    return [value(number) for number in range(count)]


def text(number):
    return base64.b64encode(value(number)).decode()


def name(number):
    return f"{number:012}"


def contents(directory):
    """Every file below a directory that has data of the store."""
    paths = [directory / "queen.db", *directory.glob("bodies/*")]
    return {path.name: path.read_bytes() for path in paths if path.exists()}


class Faults:
    """Controls storage_faults.c."""

    def __init__(self, library, directory):
        directory.mkdir()
        self.settings = {"LD_PRELOAD": str(library), "TEST_FAULTS": str(directory)}
        self._directory = directory

    def set(self, call, fault):
        """Calls that wait go on waiting."""
        (self._directory / "next").write_text(fault)
        (self._directory / "next").rename(self._directory / call)

    @contextlib.contextmanager
    def during(self, call, fault):
        self.set(call, fault)
        try:
            yield
        finally:
            (self._directory / call).unlink()

    def calls(self, number):
        """The writes and syncs of a file so far."""
        lines = (line.split() for line in (self._directory / "calls").read_text().splitlines())
        return [call for call, path in lines if path == f"bodies/{name(number)}" and call != "create"]


class Store:
    """A data directory, and the broker on it with a connection. The topic has two partitions."""

    def __init__(self, directory, **settings):
        self.directory, self._settings = directory, SMALL_FILES | settings
        self.node = self.wire = None

    def start(self, creates_topic=True, **options):
        self.kill()
        is_new = self.node is None
        self.node = Node(self.directory, **self._settings | options)
        self.wire = self.node.connect()
        if is_new and creates_topic:
            ok(self.wire.create(width=2))

    def wait_for_its_end(self, last_words, is_bug=False):
        assert self.node.wait() != 0
        assert any("this is a bug" in line for line in self.node.log) == is_bug
        eventually(last_words, lambda: any(last_words in line for line in self.node.log))
        self.node.log.clear()

    def kill(self):
        if self.node:
            self.node.close()

    def append(self, *numbers):
        for number in numbers:
            self.wire.append(batch(value(number)))

    def files(self):
        return sorted(int(path.name) for path in self.directory.glob("bodies/0*"))

    def query(self, statement):
        with contextlib.closing(sqlite3.connect(self.directory / "queen.db", timeout=TIMEOUT_S)) as database, database:
            return database.execute(statement).fetchall()

    def holders(self):
        """The file of each segment, in the order in which they were written."""
        return [holder for (holder,) in self.query("SELECT holder FROM segment ORDER BY rowid")]

    def wait_for_states(self, *states):
        rows = "SELECT state FROM holder ORDER BY number"
        eventually(f"files that are {states}", lambda: tuple(state for (state,) in self.query(rows)) == states)


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    built = tmp_path_factory.mktemp("faults") / "faults.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", built, ROOT / "tests/python/helpers/storage_faults.c"], check=True)
    return built


@pytest.fixture
def faults(library, tmp_path):
    return Faults(library, tmp_path / "faults")


@contextlib.contextmanager
def locked_for_backup(store):
    with (store.directory / "queen.backup.lock").open("a") as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)
        yield


@pytest.fixture
def small_disk(store, tmp_path):
    """Mounts a private disk of 64 MiB on the data directory. Gives a program that starts a broker there, and its path."""
    unshare = ["unshare", "--user", "--map-root-user", "--mount"]
    if subprocess.run([*unshare, "true"], check=False).returncode != 0:
        pytest.skip("this system does not let the test mount a disk")
    store.directory.mkdir()
    script = ["sh", "-c", 'mount -t tmpfs -o size=64m tmpfs "$0" && echo mounted && exec cat', store.directory]
    with subprocess.Popen([*unshare, *script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout.readline() == b"mounted\n"
        program = tmp_path / "on-the-disk"
        enter = f"nsenter --target {owner.pid} --user --mount --preserve-credentials"
        program.write_text(f"#!/bin/sh\nexec {enter} {shlex.quote(os.path.abspath(os.environ['QUEEN_BIN']))}\n")
        program.chmod(0o700)
        yield program, Path(f"/proc/{owner.pid}/root{store.directory}")
