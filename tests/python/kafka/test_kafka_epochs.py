"""Leader epochs: Kafka's consumers notice that the database has lost records."""

import os
import subprocess

import pytest
from conftest import eventually
from kafka_batches import TIME_MS
from kafka_clients import PROGRAMS, with_clients
from kafka_epochs import FENCED_LEADER_EPOCH, end_of, fetch, lose, records
from kafka_wire import EARLIEST, LATEST, TOPIC, Code, Wire, metadata_request, ok, request

from perf.lib.apache_kafka import ApacheKafka
from perf.lib.harness.postgres import query


def ten_records(wire):
    ok(wire.create())
    # Apache Kafka takes a moment to open a new partition.
    eventually("a leader", lambda: wire.offset(LATEST).error_code == 0)
    for offsets in range(5), range(5, 10):
        wire.append(records("old", offsets))
    return wire


def current_epochs(wire):
    """What each kind of description says."""
    topics = [wire.describe(), *wire.ask(metadata_request(None)).topics]
    for named in [{"name": TOPIC}], []:
        topics += wire.ask(request("DescribeTopicPartitions", topics=named, cursor=None)).topics
    return [topic.partitions[0].leader_epoch for topic in topics]


def check_epoch_1_from_offset_5(wire):
    assert [end_of(wire, epoch) for epoch in (0, 1, 2)] == [(0, 5), (1, 13), (-1, -1)]
    assert current_epochs(wire) == [1] * 4
    offsets = [ok(wire.offset(time_ms)) for time_ms in (EARLIEST, TIME_MS + 1, LATEST)]
    assert [(answer.offset, answer.leader_epoch) for answer in offsets] == [(0, 0), (5, 1), (13, 1)]
    assert fetch(wire, 0) == {0: 0, 5: 1}
    assert fetch(wire, 10, last_fetched_epoch=0) == fetch(wire, 13, last_fetched_epoch=0) == (0, 5)
    assert fetch(wire, 5, last_fetched_epoch=0, current_leader_epoch=1) == {5: 1}
    for current, code in (0, FENCED_LEADER_EPOCH), (2, Code.UNKNOWN_LEADER_EPOCH):
        assert fetch(wire, 10, current_leader_epoch=current) == end_of(wire, 0, current) == code
        partitions = [{"partition_index": 0, "timestamp": LATEST, "current_leader_epoch": current}]
        asked = request("ListOffsets", replica_id=-1, topics=[{"name": TOPIC, "partitions": partitions}])
        assert wire.ask(asked).topics[0].partitions[0].error_code == code


def test_each_loss_starts_an_epoch_that_survives_a_restart(store, start_node, tmp_path):
    # Nothing may change queen.db beside a journal.
    node, data_dir = start_node(**store or {"QUEEN_STORE_FEATURES": "bodiesApart"}), tmp_path / "node-0"
    wire = ten_records(node.connect())
    lose(store, data_dir, "DELETE FROM @segment WHERE base >= 5")
    assert wire.append(records("new", range(5, 13), TIME_MS + 1)) == 5
    check_epoch_1_from_offset_5(wire)
    node.restart()
    wire = node.connect()
    check_epoch_1_from_offset_5(wire)

    # The same backup is restored once more, so it lacks the epoch too.
    lose(store, data_dir, "DELETE FROM @segment WHERE base >= 5", "UPDATE @partition SET leader_epochs = NULL")
    assert wire.append(records("newer", range(5, 7))) == 5
    assert [end_of(wire, epoch) for epoch in (0, 1, 2)] == [(0, 5), (0, 5), (2, 7)]
    assert fetch(wire, 0) == {0: 0, 5: 2}

    lose(store, data_dir, "DELETE FROM @segment", "DELETE FROM @partition")
    assert wire.append(records("newest", range(9))) == 0
    assert [end_of(wire, epoch) for epoch in (2, 3)] == [(0, 0), (3, 9)]


@with_clients("confluent-kafka", "kafka-clients", "franz-go")
def test_a_consumer_goes_back_to_a_loss_that_another_broker_has_written_over(database, start_node, name):
    node, other = start_node(DATABASE_URL=database), start_node(DATABASE_URL=database)
    wire = ten_records(node.connect())
    environment = os.environ | {"KAFKA_BOOTSTRAP": node.address, "PYTHONUNBUFFERED": "1"}
    command = [*PROGRAMS[name], "read", TOPIC, "1", "18"]
    with subprocess.Popen(["timeout", "60", *command], env=environment, stdout=subprocess.PIPE, text=True) as consumer:
        values = [consumer.stdout.readline().split()[3] for _ in range(10)]
        query(database, "DELETE FROM queen.segment WHERE base >= 5")
        assert other.connect().append(records("new", range(5, 13), TIME_MS + 1)) == 5
        values += [line.split()[3] for line in consumer.stdout]
    assert values == [f"old-{offset}" for offset in range(10)] + [f"new-{offset}" for offset in range(5, 13)]
    check_epoch_1_from_offset_5(wire)
    check_epoch_1_from_offset_5(other.connect())


@pytest.mark.full
def test_a_loss_that_an_older_broker_has_written_over_starts_an_epoch(database, start_node):
    older = start_node(program=os.environ["QUEEN_OLDER_BIN"], DATABASE_URL=database)
    wire = ten_records(start_node(DATABASE_URL=database).connect())
    query(database, "DELETE FROM queen.segment WHERE base >= 5")
    assert older.push(*range(8)) == 5
    check_epoch_1_from_offset_5(wire)
    assert older.push(8) == 13
    assert fetch(wire, 13) == {13: 1}


def check_epoch_0(wire):
    ten_records(wire)
    out_of_range, unknown = Code.OFFSET_OUT_OF_RANGE, Code.UNKNOWN_LEADER_EPOCH
    assert [[fetch(wire, offset, last_fetched_epoch=epoch) for epoch in (-1, 0, 1)] for offset in (5, 10, 11)] == [
        [{5: 0}, {5: 0}, out_of_range], [{}, {}, out_of_range], [out_of_range, (0, 10), out_of_range],
    ]
    assert [[end_of(wire, epoch, current) for current in (-1, 0, 1)] for epoch in (-1, 0, 1)] == [
        [(-1, -1), (-1, -1), unknown], [(0, 10), (0, 10), unknown], [(-1, -1), (-1, -1), unknown],
    ]


def test_a_fetch_checks_the_epoch_of_its_last_record(node):
    check_epoch_0(node.connect())


@pytest.mark.full
def test_apache_kafka_checks_it_in_the_same_way():
    # The records are older than its retention, so its clean-up must not start.
    with ApacheKafka({"log.initial.task.delay.ms": 3_600_000}) as oracle:
        check_epoch_0(Wire(oracle.port))
