"""Published clients and `kafka-transactions` work with transactions as they do at Apache Kafka."""

import subprocess

import pytest
from confluent_kafka import KafkaException, Producer
from conftest import TIMEOUT_S, eventually
from kafka_applications import SMALL_JVM, read_all, with_oracle
from kafka_clients import Client
from kafka_groups import Group
from kafka_node import WIDTH, new_name

from perf.lib.apache_kafka import java

pytestmark = pytest.mark.full

CLIENTS = [
    "kafka-clients", "kafka-clients-3.6", "confluent-kafka", "franz-go", "sarama", "sarama-1.45", "kafkajs", "aiokafka",
    "kafka-python",
]
# A transaction stays open while five JVMs start, one after the other.
TRANSACTION_TIMEOUT_MS = 600_000


def start_producer(brokers, transactional_id):
    producer = Producer({
        "bootstrap.servers": brokers.address, "transactional.id": transactional_id,
        "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS,
    })
    producer.init_transactions(TIMEOUT_S)
    return producer


def begin_with(producer, topic, values):
    """Begins a transaction, and stores these values in partition 0."""
    producer.begin_transaction()
    for value in values:
        producer.produce(topic, value, partition=0)
    assert producer.flush(TIMEOUT_S) == 0


@with_oracle
@pytest.mark.parametrize("name", CLIENTS)
def test_a_client_commits_and_aborts_records_with_their_offsets(brokers, name, mode):
    source, output, group = brokers.create_topic(1), brokers.create_topic(WIDTH), new_name()
    # With the markers, a, b and c get the offsets 0, 5 and 6. A facade writes neither markers nor aborted records.
    has_markers = mode == "shards"
    producer = start_producer(brokers, new_name())
    for values, end in ("a", producer.commit_transaction), ("xy", producer.abort_transaction):
        begin_with(producer, source, values)
        end(TIMEOUT_S)
    begin_with(producer, source, "bc")
    producer.commit_transaction(TIMEOUT_S)

    def check_copy(ends, committed, written, next_offset):
        Client(name, brokers, bootstrap=brokers.first.address).copy(source, group, output, WIDTH, ends)
        # Apache Kafka writes its markers after it has answered.
        eventually(f"the offset {next_offset}", lambda: Group(brokers.connect(), group).offsets() == {0: next_offset})
        eventually(f"the records {committed}", lambda: read_all(brokers, output) == [list(committed)] * WIDTH)
        assert read_all(brokers, output, "read_uncommitted") == [list(written if has_markers else committed)] * WIDTH

    check_copy(["commit", "abort", "commit", "abort"], committed="ab", written="abbc", next_offset=6 if has_markers else 2)
    check_copy(["commit"], committed="abc", written="abbcc", next_offset=7 if has_markers else 3)


def run_tool(brokers, line):
    """The rows of the table that `kafka-transactions` prints, each by its headings."""
    arguments = ["--bootstrap-server", brokers.address, *line.split()]
    command = java("org.apache.kafka.tools.TransactionsCommand", *arguments, options=SMALL_JVM)
    output = subprocess.check_output(command, text=True, timeout=2 * TIMEOUT_S)
    table = [[cell.strip() for cell in row.rstrip("\t").split("\t")] for row in output.splitlines()]
    return [dict(zip(table[0], row, strict=True)) for row in table[1:]]


@with_oracle
def test_the_tool_shows_an_open_transaction_and_ends_it(brokers):
    topic, name = brokers.create_topic(1), new_name()
    producer = start_producer(brokers, name)
    begin_with(producer, topic, "ab")
    producer.commit_transaction(TIMEOUT_S)
    begin_with(producer, topic, "c")

    [listed] = [row for row in run_tool(brokers, "list") if row["TransactionalId"] == name]
    assert listed["TransactionState"] == "Ongoing"
    [described] = run_tool(brokers, f"describe --transactional-id {name}")
    expected = {
        "CoordinatorId": listed["Coordinator"], "ProducerId": listed["ProducerId"], "ProducerEpoch": "0",
        "TransactionState": "Ongoing", "TransactionTimeoutMs": str(TRANSACTION_TIMEOUT_MS),
        "TopicPartitions": f"{topic}-0",
    }
    assert described.items() >= expected.items()
    assert 0 <= int(described["TransactionDurationMs"]) < TRANSACTION_TIMEOUT_MS
    [writer] = run_tool(brokers, f"describe-producers --topic {topic} --partition 0")
    expected = {
        "ProducerId": listed["ProducerId"], "ProducerEpoch": "0", "LastSequence": "2",
        "CurrentTransactionStartOffset": "3",
    }
    assert writer.items() >= expected.items()
    # With this limit every open transaction is suspect, until its coordinator says that it knows it.
    assert run_tool(brokers, f"find-hanging --topic {topic} --max-transaction-timeout 0") == []

    run_tool(brokers, f"forceTerminateTransaction --transactionalId {name}")
    with pytest.raises(KafkaException, match="FENCED"):
        producer.commit_transaction(TIMEOUT_S)
    assert read_all(brokers, topic) == [["a", "b"]]
