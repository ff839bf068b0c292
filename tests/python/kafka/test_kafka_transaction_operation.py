"""Transactions and their operator: crashes, the store feature, limits, roles and tenants."""

import contextlib
import random
import sqlite3
import subprocess
import time

import pytest
from budget import ByShare
from conftest import TIMEOUT_S, eventually
from credentials import TENANTS, token
from kafka_batches import batch
from kafka_cluster import patient_settings, wait_for_coordinator
from kafka_node import OPERATOR, SASL, WIDTH
from kafka_transactions import COMMITTED, TRANSACTION_KEY, V1, V2, Brokers, Producer
from kafka_wire import BROKER_RESOURCE, LATEST, RETRIED, TOPIC, Code, ok, produced, request, retried
from outages import outage

from perf.lib.apache_kafka import java
from perf.lib.harness.postgres import query

FORBIDDEN = Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
EPOCH_MAX = 32_766

protocols = pytest.mark.parametrize("versions", [pytest.param(V1, id="v1"), pytest.param(V2, id="v2")])


def with_topic(node, width=WIDTH, password=None):
    brokers = Brokers([node], TOPIC, password)
    ok(brokers.wires[0].create(width=width))
    return brokers


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.full)])
def settings(request, tmp_path):
    if request.param == "postgres":
        return {"DATABASE_URL": request.getfixturevalue("database")}
    return {"QUEEN_DATA_DIR": str(tmp_path / "store")}


@pytest.fixture
def brokers(start_node, settings):
    return with_topic(start_node(**settings))


def crash(brokers):
    brokers.servers[0].restart()
    brokers.reconnect()


def crash_and_change_rows(brokers, settings, assignments):
    """Brings about what would take too many requests, or a kill at one very moment."""
    brokers.servers[0].kill()
    if "DATABASE_URL" in settings:
        query(settings["DATABASE_URL"], f"UPDATE queen.kafka_transaction SET {assignments}")
    else:
        with contextlib.closing(sqlite3.connect(f"{settings['QUEEN_DATA_DIR']}/queen.db")) as database:
            database.executescript(f"UPDATE kafka_transaction SET {assignments}")
    crash(brokers)


def has_logged(node, text):
    return eventually(f"{text} in the log", lambda: [line for line in node.log if text in line])


@protocols
def test_an_open_transaction_outlives_a_crash_and_can_still_commit(brokers, versions):
    producer, group = Producer(brokers, versions).start(), brokers.new_group()
    producer.send(b"before")
    producer.send_offset(group, 5)
    crash(brokers)
    assert (brokers.values(), brokers.stable_offset(group).error_code) == ([], Code.UNSTABLE_OFFSET_COMMIT)
    producer.send(b"after")
    producer.finish()
    assert (brokers.values(), ok(brokers.stable_offset(group)).committed_offset) == ([b"before", b"after"], 5)


def test_after_a_crash_the_next_producer_or_the_timeout_aborts_what_is_open(brokers):
    replaced, group = Producer(brokers).start(), brokers.new_group()
    replaced.send(b"replaced")
    replaced.send_offset(group, 5)
    offset, _ = Producer(brokers, V2).abandon(b"abandoned", 500, partition=1)
    crash(brokers)
    Producer(brokers, name=replaced.name).start()
    assert ok(brokers.stable_offset(group)).committed_offset == -1
    wire = brokers.wires[0]
    eventually("the timeout", lambda: wire.offset(LATEST, 1, isolation_level=COMMITTED).offset == offset + 2)
    crash(brokers)
    assert brokers.values(0) == brokers.values(1) == []


@protocols
@pytest.mark.parametrize("rounds", [3, pytest.param(ByShare(0.5, 6), marks=pytest.mark.full)])
def test_an_end_that_meets_a_crash_is_whole_and_can_be_repeated(brokers, versions, rounds):
    producer, group, chance = Producer(brokers, versions).start(), brokers.new_group(), random.Random(rounds)
    committed = []
    for number in range(rounds):
        commits, value = number % 3 != 1, b"%d" % number
        for partition in range(WIDTH):
            producer.send(value, partition=partition)
        producer.send_offset(group, number)
        brokers.wires[0].send(producer.end_request(commits))
        # The kill comes before the decision, among the markers, or after the last write.
        time.sleep(chance.choice([0, chance.uniform(0, 0.004)]))
        crash(brokers)
        if producer.describe().transaction_state != "Ongoing":
            # The broker finishes what is decided, without being asked.
            producer.wait_for("CompleteCommit" if commits else "CompleteAbort")
        producer.finish(commits)
        committed += [value] * commits
        assert [brokers.values(partition) for partition in range(WIDTH)] == [committed] * WIDTH
        assert ok(brokers.stable_offset(group)).committed_offset == int(committed[-1])
    assert brokers.wires[0].ends() == dict.fromkeys(range(WIDTH), 2 * rounds), "no marker is written twice"


def test_a_commit_that_is_only_decided_is_finished_without_any_client(brokers, settings):
    producer, group = Producer(brokers).start(), brokers.new_group()
    producer.send(b"a")
    producer.send_offset(group, 5)
    crash_and_change_rows(brokers, settings, "state = 'committing', marker_epoch = epoch, due_us = written_us")
    producer.wait_for("CompleteCommit")
    assert (brokers.values(), ok(brokers.stable_offset(group)).committed_offset) == ([b"a"], 5)
    ok(retried(lambda: producer.end(commits=True)))


def test_an_init_whose_answer_is_lost_in_a_crash_gets_the_same_answer_again(brokers):
    producer = Producer(brokers).start()
    producer.send(b"aborted")
    assert ok(retried(producer.init)).producer_epoch == 1
    crash(brokers)
    assert producer.start().epoch == 1 and brokers.values() == []


@protocols
def test_a_producer_gets_a_new_id_when_its_epochs_are_used_up(brokers, settings, versions):
    name = Producer(brokers).start().name
    crash_and_change_rows(brokers, settings, f"epoch = {EPOCH_MAX - 1}")
    producer = Producer(brokers, versions, name).start()
    assert producer.epoch == EPOCH_MAX
    producer.send(b"last")
    saved = producer.clone()
    producer.finish()
    repeated = saved.clone()
    repeated.finish()
    assert (repeated.id, repeated.epoch) == (producer.id, producer.epoch)
    if versions == V1:
        producer.send(b"aborted")
        producer.start()
    assert producer.id != saved.id and producer.epoch == 0
    late = saved.produce(b"late", partition=1)
    assert late.error_code in (Code.INVALID_PRODUCER_EPOCH, Code.INVALID_PRODUCER_ID_MAPPING)
    producer.send(b"first")
    producer.finish()
    assert brokers.values() == [b"last", b"first"]


@pytest.mark.full
def test_without_the_database_a_producer_gets_codes_that_it_retries_and_commits_afterwards(database, start_node):
    brokers = with_topic(start_node(DATABASE_URL=database))
    producer, group = Producer(brokers, V2).start(600_000), brokers.new_group()
    producer.send(b"a")
    with outage(database):
        assert {producer.stage(group, 5).error_code, producer.end(commits=True).error_code} <= set(RETRIED)
        assert producer.produce(b"b", partition=1).error_code == Code.NOT_ENOUGH_REPLICAS
    producer.finish()
    assert (brokers.values(0), brokers.values(1)) == ([b"a"], [])


@pytest.mark.full
def test_kafkas_tool_finds_an_open_transaction_and_ends_it(node):
    def tool(*arguments):
        command = java("org.apache.kafka.tools.TransactionsCommand", "--bootstrap-server", node.address, *arguments)
        return subprocess.check_output(command, text=True, timeout=TIMEOUT_S).split()

    brokers = with_topic(node)
    producer = Producer(brokers).start(600_000)
    producer.send(b"a")
    assert {producer.name, "Ongoing"} <= set(tool("list", "--duration-filter", "1"))
    assert str(producer.id) in tool("describe-producers", "--topic", TOPIC, "--partition", "0")
    tool("forceTerminateTransaction", "--transactionalId", producer.name)
    assert ok(brokers.wires[0].offset(LATEST, isolation_level=COMMITTED)).offset == 2
    assert producer.end(commits=True).error_code == Code.PRODUCER_FENCED


def turn_transactions_on(node):
    node.call("PUT", "system/features", {"enable": ["kafka-transactions"]})


def test_transactions_are_refused_until_the_feature_is_on_and_then_work_on_the_same_connection(start_node):
    node = start_node(QUEEN_STORE_FEATURES="none")
    brokers = with_topic(node)
    producer, group, wire = Producer(brokers, V2), brokers.new_group(), brokers.wires[0]
    versions = wire.ask(request("ApiVersions"))
    [found] = wire.ask(request("FindCoordinator", key_type=TRANSACTION_KEY, coordinator_keys=["a"])).coordinators
    assert found.error_code == producer.init(wire=wire).error_code == FORBIDDEN
    assert "kafka-transactions" in found.error_message
    assert "/api/v1/system/features" in has_logged(node, "refused a transactional Kafka producer")[0]
    stray = producer.clone()
    stray.id, stray.epoch = 7, 0
    answers = stray.add_group(group, wire=wire), stray.stage(group, 1), stray.end(True, wire=wire), stray.produce(b"a")
    assert {*stray.add_partitions(0, wire=wire), *(answer.error_code for answer in answers)} == {FORBIDDEN}
    ok(stray.produce(b"plain", attributes=0))
    assert ok(wire.ask(request("ListTransactions"))).transaction_states == []
    ok(brokers.stable_offset(group))

    turn_transactions_on(node)
    producer.start().send(b"a")
    producer.finish()
    assert brokers.values() == [b"plain", b"a"]
    now = wire.ask(request("ApiVersions"))
    assert (now.api_keys, now.finalized_features) == (versions.api_keys, versions.finalized_features)


@pytest.mark.full
def test_every_broker_serves_transactions_from_the_moment_that_one_has_turned_them_on(database, start_node):
    nodes = {n: start_node(**patient_settings(database, n), QUEEN_STORE_FEATURES="none") for n in (1, 2, 3)}
    wait_for_coordinator(nodes)
    wires = [node.connect() for node in nodes.values()]
    find = request("FindCoordinator", key_type=TRANSACTION_KEY, coordinator_keys=["a"])
    assert [wire.ask(find).coordinators[0].error_code for wire in wires] == [FORBIDDEN] * 3
    turn_transactions_on(nodes[1])
    assert [wire.ask(find).coordinators[0].error_code for wire in wires] == [0] * 3


def test_the_limits_delay_a_transaction_too_many_and_refuse_a_long_timeout(start_node, settings):
    node = start_node(**settings, QUEEN_KAFKA_TXN_MAX_OPEN="1", QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS="70000")
    brokers = with_topic(node)
    assert brokers.wires[0].configs("0", kind=BROKER_RESOURCE)["transaction.max.timeout.ms"] == "70000"
    assert Producer(brokers).init(70_001).error_code == Code.INVALID_TRANSACTION_TIMEOUT
    has_logged(node, "QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS)")
    first, older, newer = (Producer(brokers, versions).start() for versions in (V1, V1, V2))
    first.send(b"first")
    assert older.add_partitions(0) == [Code.CONCURRENT_TRANSACTIONS]
    assert newer.stage(brokers.new_group(), 1).error_code == Code.COORDINATOR_LOAD_IN_PROGRESS
    has_logged(node, "delayed a Kafka transaction")
    # The batch behind a delayed one must not overtake it.
    delayed, behind = newer.produce_request([b"delayed"], 1), newer.produce_request([b"behind"], 1, in_flight=1)
    assert produced(brokers.wires[0].ask(delayed))[1].error_code == Code.NOT_ENOUGH_REPLICAS
    first.finish()
    assert produced(brokers.wires[0].ask(behind))[1].error_code != 0
    eventually("room", lambda: produced(brokers.wires[0].ask(delayed))[1].error_code == 0)
    ok(produced(brokers.wires[0].ask(behind))[1])
    newer.finish()
    assert brokers.values(1) == [b"delayed", b"behind"]


def test_a_transaction_has_at_most_10000_partitions(node):
    producer = Producer(with_topic(node, width=10_001), V2).start()
    assert set(producer.add_partitions(*range(10_001))) == {Code.UNKNOWN_PRODUCER_ID}
    has_logged(node, "at most 10000 partitions")
    assert set(producer.add_partitions(*range(10_000))) == {0}
    assert producer.produce(b"a", partition=10_000).error_code == Code.TRANSACTION_ABORTABLE


def test_maintenance_does_not_hold_up_the_end_of_a_transaction(node):
    brokers = with_topic(node)
    producer = Producer(brokers).start()
    producer.send(b"a")
    node.call("POST", "system/maintenance", {"enabled": True})
    eventually("maintenance", lambda: brokers.wires[0].produce(batch(b"x"), 1).error_code == Code.NOT_ENOUGH_REPLICAS)
    producer.finish()
    assert brokers.values() == [b"a"]


@pytest.mark.full
def test_a_list_goes_beyond_a_page_of_the_store(brokers):
    names, wire = [f"id-{number}" for number in range(1000 + 1)], brokers.wires[0]
    for name in names:
        ok(wire.ask(request("InitProducerId", transactional_id=name, transaction_timeout_ms=1000)))
    listed = ok(wire.ask(request("ListTransactions"))).transaction_states
    assert sorted(one.transactional_id for one in listed) == sorted(names)


def test_a_role_may_do_in_a_transaction_what_it_may_do_outside(start_node):
    node = start_node(**SASL)
    group = with_topic(node, password=OPERATOR).new_group()
    writer = Producer(Brokers([node], TOPIC, token(role="write-only"))).start()
    writer.send(b"a")
    assert writer.add_group(group).error_code == writer.stage(group, 1).error_code == Code.GROUP_AUTHORIZATION_FAILED
    assert writer.describe().error_code == FORBIDDEN
    reader = writer.clone()
    reader.brokers = Brokers([node], TOPIC, token(role="read-only"))
    assert {reader.init().error_code, reader.end(False).error_code, *reader.add_partitions(1)} == {FORBIDDEN}
    assert ok(reader.describe()).transaction_state == "Ongoing"
    ok(retried(lambda: writer.end(commits=True)))


def test_tenants_have_transactional_ids_of_their_own(start_node):
    node = start_node(**SASL)
    one, other = (with_topic(node, password=token(role="admin", tenant_id=tenant)) for tenant in TENANTS)
    producer = Producer(one, V2).start()
    producer.send(b"a")
    intruder = producer.clone()
    intruder.brokers = other
    assert intruder.describe().error_code == Code.TRANSACTIONAL_ID_NOT_FOUND
    assert intruder.end(False).error_code == intruder.produce(b"b").error_code == Code.INVALID_PRODUCER_ID_MAPPING
    assert ok(retried(lambda: other.wires[0].ask(request("ListTransactions")))).transaction_states == []
    assert Producer(other, V2, producer.name).start().epoch == 0
    producer.finish()
    assert (one.values(), other.values()) == ([b"a"], [])


def test_a_transaction_uses_the_topic_that_another_broker_has_just_made_anew(database, start_node):
    """The two have no mesh, and the coordinator hardly ever looks for changes by itself."""
    brokers = with_topic(start_node(DATABASE_URL=database, POP_WAIT_MAX_INTERVAL_MS="3600000"))
    other, group = start_node(DATABASE_URL=database).connect(), brokers.new_group()
    group.enter()
    producer = Producer(brokers).start()

    def replace_topic():
        ok(other.delete())
        ok(other.create(width=WIDTH))

    for _ in range(3):
        replace_topic()
        producer.send(b"new")
        replace_topic()
        producer.send_offset(group, 0)
        producer.finish()
        assert ok(brokers.stable_offset(group)).committed_offset == 0
