"""The spool: what is answered `buffered` is stored once and in order, whatever happens to the broker or the database."""

import contextlib
import http.client
import itertools
import os
import random
import shutil
import struct
import subprocess
import threading
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from budget import ByShare
from conftest import eventually
from deployment import Deployment
from kafka_batches import batch
from kafka_facade import Facade
from kafka_node import WIDTH
from kafka_wire import TOPIC, ok
from outages import Load, Postgres
from spool_node import SpoolNode, item

from perf.lib.harness.postgres import query
from perf.lib.place import ROOT

HEAD_BYTES, LENGTH_AT, ROUND_BYTES = 32, 12, 2 << 20
ON_OUTAGE = {"QUEEN_SPOOL_ON_OUTAGE": "true"}
TENANTS = ["11111111-1111-1111-1111-111111111111", "22222222-2222-2222-2222-222222222222"]


class Pusher:
    """Pushes rising numbers to a partition of its own, each only once and without a transaction id."""

    def __init__(self, node, partition, filler=""):
        self.partition, self.answers, self.stopping = str(partition), {}, threading.Event()
        self._node, self._filler = node, filler

    def run(self):
        for number in itertools.takewhile(lambda _: not self.stopping.is_set(), itertools.count()):
            try:
                self.answers[number] = self._node.offer(item([number, self._filler], partition=self.partition))
            except (OSError, http.client.HTTPException, AttributeError, ValueError):
                self.answers[number] = "no answer"
            if self.answers[number] not in ("queued", "buffered"):
                time.sleep(0.02)

    def wait_for(self, answer, count=1):
        start = len(self.answers)
        eventually(answer, lambda: list(self.answers.values())[start:].count(answer) >= count)

    def check(self, messages):
        stored = [message["data"][0] for message in messages if message["partition"] == self.partition]
        assert len(stored) == len(set(stored)), "doubled"
        accepted = [number for number, answer in self.answers.items() if answer in ("queued", "buffered")]
        assert [number for number in stored if self.answers[number] in ("queued", "buffered")] == accepted


@contextlib.contextmanager
def running(loads):
    with ThreadPoolExecutor(len(loads)) as pool, contextlib.ExitStack() as at_end:
        for load in loads:
            at_end.callback(pool.submit(load.run).result)
            at_end.callback(load.stopping.set)
        yield


def records(file):
    """Where the records of a file start, and where the last one ends."""
    content, starts = file.read_bytes(), [0]
    while starts[-1] < len(content):
        starts.append(starts[-1] + HEAD_BYTES + struct.unpack_from("<I", content, starts[-1] + LENGTH_AT)[0])
    return starts


def without_deduplication(node, queue="q"):
    node.call("POST", "configure", {"queue": queue, "options": {"dedupWindowSeconds": 0}})


@pytest.fixture
def start(tmp_path):
    with Deployment(SpoolNode, tmp_path) as deployment:
        yield deployment.start


@pytest.fixture
def spooling(start):
    """A broker under push maintenance, whose queue would not hide a message that is stored twice."""
    node = start()
    without_deduplication(node)
    node.maintenance(True)
    return node


@pytest.fixture
def postgres(own_server):
    return Postgres(own_server)


def test_pushes_under_maintenance_are_stored_afterwards_as_they_would_have_been(start, store):
    node = start(**store, QUEEN_TENANCY_HEADER="true")
    without_deduplication(node, "repeats")
    assert node.offer(item("old", transactionId="x")) == "queued"
    node.maintenance(True)
    items = [item("again", transactionId="x"), item("new", transactionId="y"), item("twice", transactionId="y"), item(1.5)]
    status, answer = node.send("POST", "push", {"items": items})
    assert (status, {result["status"] for result in answer}) == (201, {"buffered"})
    assert [result["transaction_id"] for result in answer] == ["x", "y", "y", answer[3]["message_id"]]
    assert not any("offset" in result for result in answer)
    node.buffer("later", transactionId="y")
    node.buffer(1, 2, queue="repeats", transactionId="same")
    for number in range(4):
        assert node.offer(item(number, "a b:é"), item(number), tenant=TENANTS[number % 2]) == "buffered"
    assert node.state()["bufferedMessages"] == node.metric("queen_spool_pending_messages") == 15
    assert node.payloads() == ["old"] and node.send("GET", "resources/queues/q", tenant=TENANTS[0])[0] == 404

    node.drain()
    stored = [(message["transactionId"], message["data"]) for message in node.messages()]
    assert stored == [("x", "old"), ("y", "new"), (answer[3]["transaction_id"], 1.5)]
    assert node.payloads("repeats") == [1, 2]
    assert [node.payloads(tenant=tenant) for tenant in TENANTS] == [[0, 2], [1, 3]]
    assert node.payloads(urllib.parse.quote("a b:é"), TENANTS[1]) == [1, 3]
    assert node.metric("queen_spool_drained_messages_total") == node.metric("queen_spool_buffered_messages_total") == 15
    assert node.offer(item(0)) == "queued"


def test_what_is_invalid_or_needs_the_database_is_not_spooled(spooling):
    node = spooling
    for bad in item(1, ""), item(1, "q" * 256), item(1, partition="\x01"), {"queue": "q"}:
        assert node.offer(item(0), bad) == "bad_request"
    assert node.offer(item(1), spool="no") == "bad_request"
    assert node.offer(item(1), spool=False) == node.offer(item(1), ifQueueIds={"q": TENANTS[0]}) == "maintenance"
    assert node.send("POST", "transaction", {"operations": [{"type": "push", "items": [item(1)]}]})[0] == 503
    assert (node.state()["bufferedMessages"], node.files()) == (0, [])
    assert node.offer(item(1), spool=True) == "buffered"

    node.restart(QUEEN_SPOOL_ON_MAINTENANCE="false")
    assert node.offer(item(2)) == "maintenance"
    assert "503" in node.maintenance(True)["message"] and node.payloads() == []
    node.drain()
    assert node.payloads() == [1]


def test_spooled_bytes_count_against_the_tenants_limit(start):
    node, tenant = start(QUEEN_TENANCY_HEADER="true"), TENANTS[0]
    node.call("PUT", f"system/durable/quota/{tenant}", {"maxStoredBytes": 10_000})
    node.maintenance(True)
    eventually("a refusal", lambda: node.offer(item("x" * 1000), tenant=tenant) == "storage_quota_exceeded")
    assert node.offer(item("x" * 1000), tenant=TENANTS[1]) == "buffered"
    node.restart()
    # Without its spooled bytes the tenant would store nothing, and a key would fit.
    key = {"value": "x" * 2000, "forever": True}
    assert node.send("PUT", "kv/n/k", key, tenant)[0] == 403
    assert node.send("PUT", "kv/n/k", key, TENANTS[1])[0] == 200


@pytest.mark.parametrize("key", [{}, {"QUEEN_ENCRYPTION_KEY": "a1" * 32}], ids=["plain", "encrypted"])
def test_a_tenants_part_of_the_spool_is_limited_and_survives_a_restart(start, key):
    node, (tenant, other), large = start(QUEEN_TENANCY_HEADER="true", **key), TENANTS, item("x" * 3000)
    node.call("PUT", f"system/durable/quota/{tenant}", {"maxSpoolBytes": 10_000, "maxStoredBytes": 30_000})
    node.maintenance(True)
    assert [node.offer(large, tenant=tenant) for _ in range(20)] == ["buffered"] * 3 + ["spool_full"] * 17
    assert node.metric("queen_spool_healthy") == 1
    node.restart()
    assert "maxSpoolBytes" in node.send("POST", "push", {"items": [large]}, tenant)[1]["error"]
    assert node.offer(large, tenant=other) == node.offer(item(1), tenant=tenant) == "buffered"
    node.drain()
    assert len(node.payloads(tenant=tenant)) == 4
    node.maintenance(True)
    assert node.offer(large, tenant=tenant) == "buffered"


@pytest.mark.parametrize("store", ["sqlite", pytest.param("postgres", marks=pytest.mark.full)], indirect=True)
def test_the_spool_runs_empty_under_load_and_keeps_each_partitions_order(start, store):
    node = start(**store)
    without_deduplication(node)
    pushers = [Pusher(node, partition, "x" * 20_000) for partition in range(3)]
    with running(pushers):
        for count in 40, 5:
            node.maintenance(True)
            pushers[0].wait_for("buffered", count)
            node.drain()
            pushers[0].wait_for("queued")
    messages = node.messages()
    for pusher in pushers:
        assert set(pusher.answers.values()) == {"queued", "buffered"}
        pusher.check(messages)


def test_a_copy_of_a_drained_file_stores_nothing_again(spooling, tmp_path):
    node = spooling
    node.buffer(1, 2)
    shutil.copytree(node.spool, tmp_path / "snapshot")
    node.buffer(3)
    assert node.stop() == 0
    assert "messages=3" in node.logged("spool: not empty")[0]
    node.restart()
    assert node.state()["bufferedMessages"] == 3
    node.drain()
    node.maintenance(True)
    node.kill()
    shutil.copytree(tmp_path / "snapshot", node.spool, dirs_exist_ok=True)
    node.restart()
    node.buffer(4)
    node.drain()
    assert node.payloads() == [1, 2, 3, 4]


@pytest.mark.parametrize("kept_bytes", [5, HEAD_BYTES + 5])
def test_a_torn_last_record_is_cut(spooling, kept_bytes):
    node = spooling
    node.buffer(1, 2, 3)
    node.kill()
    [file] = node.files()
    last = records(file)[2]
    os.truncate(file, last + kept_bytes)
    node.restart()
    assert node.logged("torn last record") and file.stat().st_size == last
    node.buffer(4)
    node.drain()
    assert (node.payloads(), node.files("failed")) == ([1, 2, 4], [])


@pytest.mark.parametrize("restarts", [False, True])
def test_a_flipped_bit_anywhere_sets_that_record_aside_and_loses_no_other(spooling, restarts):
    node = spooling
    # The drain reads this one ahead, and has no room for more.
    node.buffer("x" * ROUND_BYTES, queue="ahead")
    # Every byte of the head, and the first and the last of the body. The file's last record is among the damaged.
    places = [*range(HEAD_BYTES + 1), -1]
    node.buffer(*range(2 * len(places) - 1))
    [file] = node.files()
    starts, content = records(file)[1:], bytearray(file.read_bytes())
    for index, place in enumerate(places):
        content[starts[2 * index + (place < 0)] + place] ^= 1 << index % 8
    file.write_bytes(content)
    if restarts:
        node.restart()
    node.drain()
    assert node.payloads() == list(range(1, 2 * len(places) - 1, 2))
    damaged = {bytes(content[begin:end]) for begin, end in zip(starts[::2], starts[1::2], strict=True)}
    assert {path.read_bytes() for path in node.files("failed")} == damaged
    assert node.metric('queen_spool_set_aside_records_total{reason="damaged"}') == len(places)
    assert node.logged("a damaged record is set aside")
    assert node.state()["bufferStats"]["failedFiles"]["count"] == len(places)
    shutil.rmtree(node.spool / "failed")
    eventually("the figure to follow", lambda: node.metric("queen_spool_failed_files") == 0)


def fill(node):
    """Pushes until the spool is full, and checks that exactly what it has taken is stored afterwards."""
    node.maintenance(True)
    taken = list(itertools.takewhile(lambda number: node.offer(item([number, "x" * 50_000])) == "buffered", range(100)))
    status, refusal = node.send("POST", "push", {"items": [item([-1, "x" * 50_000])]})
    assert 0 < len(taken) < 100 and (status, refusal["code"]) == (503, "spool_full")
    assert not node.state()["bufferHealthy"] and node.metric("queen_spool_rejected_pushes_total") == 2
    node.drain()
    assert [number for number, _ in node.payloads()] == taken and node.state()["bufferHealthy"]
    node.maintenance(True)
    node.buffer("x" * 50_000)
    return refusal["error"]


def test_past_the_limit_pushes_get_503(start):
    assert "QUEEN_SPOOL_MAX_BYTES" in fill(start(QUEEN_SPOOL_MAX_BYTES="500000"))


def test_a_full_disk_gets_503(start, tmp_path):
    unshare = [shutil.which("unshare"), "--user", "--map-root-user", "--mount"]
    if subprocess.run([*unshare, "true"], check=False).returncode != 0:
        pytest.skip("this system does not let the test mount a disk")
    program, queen = tmp_path / "queen-with-a-small-disk", os.path.abspath(os.environ["QUEEN_BIN"])
    mount = 'mkdir "$FILE_BUFFER_DIR" && mount -t tmpfs -o size=2m tmpfs "$FILE_BUFFER_DIR"'
    program.write_text(f"#!/bin/sh\nexec {' '.join(unshare)} sh -c '{mount} && exec \"{queen}\"'\n")
    program.chmod(0o755)
    node = start(program=program, FILE_BUFFER_DIR=str(tmp_path / "small"))
    node.spool = Path(f"/proc/{node.pid}/root{node.spool}")
    assert "its disk is full" in fill(node)


def test_a_push_whose_sync_fails_gets_503_and_is_not_stored(start, tmp_path):
    library = tmp_path / "faults.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, ROOT / "tests/python/helpers/storage_faults.c"], check=True)
    # The library knows its files by this name.
    node = start(FILE_BUFFER_DIR=str(tmp_path / "bodies"), LD_PRELOAD=str(library), TEST_FAULTS=str(tmp_path))
    node.maintenance(True)
    node.buffer(1)
    (tmp_path / "fdatasync").write_text("enospc")
    assert [node.offer(item(number)) for number in (2, 3)] == ["spool_full"] * 2
    (tmp_path / "fdatasync").unlink()
    node.buffer(4)
    node.restart()
    node.drain()
    assert node.payloads() == [1, 4]


def test_a_directory_that_is_taken_or_unusable_stops_the_start(start, boot_error, tmp_path):
    node = start(FILE_BUFFER_DIR=str(tmp_path / "shared"))
    assert "give each broker a FILE_BUFFER_DIR of its own" in boot_error(FILE_BUFFER_DIR=node.spool)
    assert "set FILE_BUFFER_DIR to a directory" in boot_error(FILE_BUFFER_DIR=node.spool / "spool.lock")


def test_a_spool_waits_for_its_own_database(start, tmp_path):
    directory = {"FILE_BUFFER_DIR": str(tmp_path / "spool")}
    own = start(**directory)
    assert own.offer(item(0)) == "queued"
    own.maintenance(True)
    own.buffer(1)
    own.kill()
    other = start(**directory)
    assert other.logged("for another database") and other.offer(item(2)) == "queued"
    assert (other.payloads(), other.metric("queen_spool_failed_files")) == ([2], 1)
    other.kill()
    own.restart()
    own.drain()
    assert own.payloads() == [0, 1]


@pytest.mark.full
def test_a_broker_with_a_key_encrypts_its_spool_and_one_without_it_waits(start):
    old, new, marker = os.urandom(32).hex(), os.urandom(32).hex(), os.urandom(16).hex()
    node = start(QUEEN_ENCRYPTION_KEY=old)
    node.maintenance(True)
    node.buffer(marker)
    assert [marker.encode() in file.read_bytes() for file in node.files()] == [False]
    node.restart(QUEEN_ENCRYPTION_KEY=new)
    node.maintenance(False)
    assert "QUEEN_ENCRYPTION_KEY" in node.logged("cannot drain")[0]
    eventually("the report", lambda: not node.state()["bufferHealthy"])
    assert node.offer(item(2)) == "store_unavailable"
    health = node.get("/health")
    assert health["status"] == "degraded" and "spool" in health["degraded"][0]
    node.restart(QUEEN_ENCRYPTION_KEY_PREVIOUS=old)
    node.wait_until_drained()
    assert (node.payloads(), node.files("failed")) == ([marker], [])


def test_a_spool_whose_key_is_lost_is_given_up_by_moving_its_file_away(start, tmp_path):
    node = start(QUEEN_ENCRYPTION_KEY=os.urandom(32).hex())
    node.maintenance(True)
    node.buffer("lost")
    node.restart(QUEEN_ENCRYPTION_KEY=os.urandom(32).hex())
    node.maintenance(False)
    [file] = node.files()
    assert file.name in node.logged("cannot drain")[0]
    file.rename(tmp_path / file.name)
    node.restart()
    assert (node.offer(item(1)), node.payloads(), node.get("/health")["status"]) == ("queued", [1], "healthy")


def test_a_push_that_the_database_refuses_is_set_aside_and_can_be_put_back(start, database):
    node = start(DATABASE_URL=database)
    without_deduplication(node)
    query(database, "ALTER TABLE queen.queue ADD CONSTRAINT picky CHECK (name <> 'unwanted')")
    node.maintenance(True)
    node.buffer(1, 2, 3)
    assert node.offer(item("with it"), item("refused", "unwanted")) == "buffered"
    node.buffer(4, 5)
    node.drain()
    assert node.payloads() == [1, 2, 3, 4, 5] and "picky" in node.logged("the database refuses it")[0]
    assert node.metric('queen_spool_set_aside_records_total{reason="refused"}') == 1

    query(database, "ALTER TABLE queen.queue DROP CONSTRAINT picky")
    [file] = node.files("failed")
    file.rename(node.spool / file.name)
    node.restart()
    node.wait_until_drained()
    assert (node.payloads()[5:], node.payloads("unwanted")) == (["with it"], ["refused"])


def test_an_outage_is_spooled_only_if_the_operator_says_so(start, postgres):
    node = start(DATABASE_URL=postgres.url, QUEEN_TENANCY_HEADER="true")
    without_deduplication(node)
    node.maintenance(True)
    with postgres.away(node):
        node.buffer(1)
        node.restart()
        assert node.offer(item("not known to be in maintenance")) == "store_unavailable"
        node.restart(**ON_OUTAGE)
        node.buffer(2)
        assert node.offer(item("limits unknown"), tenant=TENANTS[0]) == "store_unavailable"
    assert node.payloads() == []
    node.drain()
    assert node.payloads() == [1, 2]


def test_the_facade_is_refused_and_not_spooled(spooling):
    with Facade(spooling.url) as facade:
        wire = facade.connect()
        ok(wire.create())
        assert wire.produce(batch(b"x")).error_code != 0 and spooling.metric("queen_spool_buffered_messages_total") == 0


def test_with_deduplication_a_batch_that_another_facade_has_pushed_is_stored_once(start):
    """To the second facade this is a push whose answer was lost."""
    node = start()
    with contextlib.ExitStack() as at_end:
        facades = [at_end.enter_context(Facade(node.url, QUEEN_KAFKA_DEDUPLICATE="true")) for _ in range(2)]
        first, second = (facade.connect() for facade in facades)
        ok(first.create())
        producer = first.new_producer()
        batches = [batch(b"a", b"a", producer=producer, sequence=sequence) for sequence in (0, 2)]
        assert [first.append(batches[0]), second.append(batches[0]), second.append(batches[1])] == [0, 0, 2]
        assert first.values() == [b"a"] * 4


@pytest.mark.parametrize("rounds, outage_s", [
    pytest.param(1, 0.5, id="short"),
    pytest.param(ByShare(0.07, 2), 10, id="long", marks=pytest.mark.full),
])
def test_outages_and_kills_lose_and_double_nothing(start, postgres, record_property, rounds, outage_s):
    node, chance = start(DATABASE_URL=postgres.url, **ON_OUTAGE), random.Random(rounds)
    without_deduplication(node)
    facade, kills_while_draining = Facade(node.url, QUEEN_KAFKA_DEDUPLICATE="true"), 0
    pushers = [Pusher(node, partition, "x" * 1000 * partition) for partition in range(3)]
    try:
        ok(facade.connect().create(width=WIDTH))
        producer = Load(facade, 0, is_idempotent=True)
        with running([*pushers, producer]):
            for number in range(rounds):
                pushers[0].wait_for("queued", 10)
                producer.wait_for_progress()
                with postgres.away(node, "immediate" if number % 2 else "fast"):
                    ends = time.monotonic() + outage_s
                    pushers[0].wait_for("buffered", 10)
                    time.sleep(chance.random() * outage_s / 2)
                    node.restart()
                    pushers[0].wait_for("buffered", 10)
                    # So that the drain takes several commits.
                    node.buffer(*["x" * 2_000_000] * 3, queue="large")
                    time.sleep(max(0, ends - time.monotonic()))
                eventually("the drain", lambda: node.metric("queen_spool_drained_messages_total"))
                time.sleep(chance.random() * 0.02)
                node.kill()
                kills_while_draining += bool(node.files())
                node.restart()
                node.wait_until_drained()
    finally:
        facade.kill()
    assert kills_while_draining >= rounds // 2
    messages = node.messages()
    for pusher in pushers:
        pusher.check(messages)
    assert len(node.messages("large")) == 3 * rounds
    assert len(node.messages(TOPIC)) == len(producer.acknowledged)
    assert (node.files(), node.files("failed")) == ([], [])
    buffered = sum(list(pusher.answers.values()).count("buffered") for pusher in pushers)
    record_property("spool", f"{buffered} pushes buffered, {kills_while_draining} kills while draining")
