"""DeleteRecords, `retention.bytes`, and the default retention of new topics."""

import asyncio
import random

import pytest
from conftest import eventually
from credentials import token
from kafka_batches import GZIP, TIME_MS, Record, batch, decode
from kafka_node import OPERATOR, SASL, Oracle
from kafka_retention import (
    DELETE,
    alter,
    create,
    delete_below,
    pair,  # noqa: F401
    run_sql,
)
from kafka_wire import (
    BROKER_RESOURCE,
    EARLIEST,
    LARGEST_TIME,
    LATEST,
    TOPIC,
    VERSIONS,
    Code,
    ok,
)
from rembus_link import OK, PUBLICATION, Link

POLICY_VIOLATION = 44
OUT_OF_RANGE = Code.OFFSET_OUT_OF_RANGE, -1
# The smallest segment that Apache Kafka allows. Each large batch fills one there, and is a row of its own here.
SEGMENT = {"segment.bytes": str(1 << 20)}
LARGE_BYTES = 600_000


def start_of(wire, topic, partition=0):
    return ok(wire.offset(EARLIEST, partition, topic=topic)).offset


def append_large(wire, topic, count, partition=0):
    for _ in range(count):
        wire.append(batch(Record(random.randbytes(LARGE_BYTES), key=b"k")), partition, topic=topic)


@pytest.fixture(scope="module")
def retaining_kafka():
    """Apache Kafka with its retention running. The tests' records are old, so it must not go by their age."""
    properties = {"log.retention.check.interval.ms": 200, "log.initial.task.delay.ms": 0, "log.retention.ms": -1}
    with Oracle(properties) as oracle:
        yield oracle


@pytest.fixture(params=["node", pytest.param("retaining_kafka", marks=pytest.mark.full)])
def any_wire(request, mode):
    """A connection to this broker, or to Apache Kafka."""
    return request.getfixturevalue(request.param).connect()


def test_a_start_moves_forward_and_at_most_to_the_end_in_every_version(any_wire):
    for version in VERSIONS["DeleteRecords"]:
        topic = create(any_wire, width=2)
        any_wire.append(batch(*[b"a"] * 10), topic=topic)
        for partition, offset, answer in [
            (0, 11, OUT_OF_RANGE), (0, -2, OUT_OF_RANGE), (0, 2**63 - 1, OUT_OF_RANGE), (0, 0, (0, 0)),
            (0, 4, (0, 4)), (0, 4, (0, 4)), (0, 1, (0, 4)), (0, LATEST, (0, 10)),
            (1, 0, (0, 0)), (1, LATEST, (0, 0)), (1, 1, OUT_OF_RANGE),
            (2, 0, (Code.UNKNOWN_TOPIC_OR_PARTITION, -1)),
        ]:
            assert delete_below(any_wire, topic, [(partition, offset)], version) == {partition: answer}, offset
        assert ok(any_wire.produce(batch(b"b"), topic=topic)).log_start_offset == 10


def test_each_partition_of_a_deletion_has_its_own_answer(any_wire):
    topic = create(any_wire, width=3)
    for partition in range(3):
        any_wire.append(batch(b"a", b"b", b"c"), partition, topic=topic)
    answers = delete_below(any_wire, topic, [(2, 3), (1, 9), (0, 1), (2, 2)])
    assert answers == {0: (0, 1), 1: OUT_OF_RANGE, 2: (0, 2)}
    assert delete_below(any_wire, "unknown", [(0, 0)]) == {0: (Code.UNKNOWN_TOPIC_OR_PARTITION, -1)}


def test_records_are_only_deleted_where_the_policy_deletes(any_wire):
    for policy, answer in ("compact", (POLICY_VIOLATION, -1)), ("compact,delete", (0, 1)):
        topic = create(any_wire, configs={"cleanup.policy": policy})
        any_wire.append(batch(Record(b"a", key=b"k")), topic=topic)
        assert delete_below(any_wire, topic, [(0, 1)]) == {0: answer}


def append_with_times(wire, topic):
    for times_ms in (10, 90, 20, 30), (5, 50), (60,):
        wire.append(batch(*[Record(b"a", time_ms=TIME_MS + ms) for ms in times_ms], attributes=GZIP), topic=topic)


def test_fetches_and_searches_begin_at_a_start_inside_a_batch(any_wire):
    topic = create(any_wire)
    append_with_times(any_wire, topic)
    delete_below(any_wire, topic, [(0, 2)])
    assert start_of(any_wire, topic) == 2
    assert any_wire.fetch(1, topic=topic).error_code == Code.OFFSET_OUT_OF_RANGE
    answer = ok(any_wire.fetch(2, topic=topic))
    assert (answer.log_start_offset, [offset for offset, _ in decode(answer.records)][-5:]) == (2, list(range(2, 7)))
    for from_ms, offset in (0, 2), (25, 3), (40, 5), (60, 6), (70, -1):
        assert ok(any_wire.offset(TIME_MS + from_ms, topic=topic)).offset == offset, from_ms


def test_a_start_inside_a_batch_leaves_the_batch_whole(any_wire):
    topic = create(any_wire)
    append_with_times(any_wire, topic)
    delete_below(any_wire, topic, [(0, 2)])
    assert [offset for offset, _ in decode(ok(any_wire.fetch(2, topic=topic)).records)] == list(range(7))


def test_the_largest_time_is_not_that_of_a_deleted_record(wire):
    append_with_times(wire, TOPIC)
    for start, offset in (1, 1), (2, 6), (7, -1):
        delete_below(wire, TOPIC, [(0, start)])
        assert ok(wire.offset(LARGEST_TIME)).offset == offset


def test_a_producer_keeps_its_sequence_when_its_records_are_deleted(any_wire):
    topic, producer = create(any_wire), any_wire.new_producer()
    any_wire.append(batch(b"a", b"b", producer=producer, sequence=0), topic=topic)
    delete_below(any_wire, topic, [(0, LATEST)])
    assert any_wire.append(batch(b"c", producer=producer, sequence=2), topic=topic) == 2


def test_a_partition_keeps_its_newest_bytes(any_wire):
    topic = create(any_wire, width=2, configs={"retention.bytes": str(2 * LARGE_BYTES + 1000), **SEGMENT})
    append_large(any_wire, topic, 3, partition=1)
    append_large(any_wire, topic, 7)
    eventually("retention", lambda: start_of(any_wire, topic) >= 4)
    assert [start_of(any_wire, topic, partition) for partition in range(2)] == [4, 0]
    alter(any_wire, topic, "retention.bytes", "1")
    eventually("the lower limit", lambda: [start_of(any_wire, topic, at) for at in range(2)] == [6, 2])


def test_a_size_limit_waits_for_a_policy_that_deletes(any_wire):
    topic, other = (create(any_wire, configs={"retention.bytes": "1", "cleanup.policy": policy, **SEGMENT})
                    for policy in ("compact", "delete"))
    for name in topic, other:
        append_large(any_wire, name, 2)
    eventually("retention in the other topic", lambda: start_of(any_wire, other) == 1)
    assert (start_of(any_wire, topic), any_wire.configs(topic)["retention.bytes"]) == (0, "1")
    alter(any_wire, topic, "cleanup.policy", "delete")
    eventually("retention", lambda: start_of(any_wire, topic) == 1)


async def first_publication(node):
    link = await Link.open(node, "listener")
    assert (await link.command("subscribe", TOPIC, msg_from=1e18))[2] == OK
    await link.command("reactive", status=True)
    publication = await link.receive_kind(PUBLICATION)
    await link.socket.close()
    return publication[-1]


def test_a_deletion_holds_for_every_protocol_and_after_a_restart(store, start_node):
    node = start_node(**store)
    wire = node.connect()
    create(wire, name=TOPIC)
    producer = wire.new_producer()
    append_large(wire, TOPIC, 1)
    repeated = batch(random.randbytes(LARGE_BYTES), producer=producer, sequence=0)
    wire.append(repeated)
    node.push(2, 3, 4, 5)
    assert len(node.pop("autoAck=true&batch=1", group="early")) == 1
    assert delete_below(wire, TOPIC, [(0, 4)]) == {0: (0, 4)}
    stored_bytes = "SELECT sum(coalesce(bytes, length(data))) FROM @segment"
    eventually("free space", lambda: int(run_sql(node, store, stored_bytes)) < 1000)
    for group in "before", "after":
        assert (start_of(wire, TOPIC), wire.fetch(3).error_code) == (4, Code.OFFSET_OUT_OF_RANGE)
        assert ok(wire.offset(0)).offset == 4
        assert node.call("GET", f"resources/queues/{TOPIC}/depth?group=early")["pending"] == 2
        assert len(node.call("GET", f"messages?queue={TOPIC}")["messages"]) == 2
        assert [message["data"] for message in node.pop("autoAck=true&batch=9", group=group)] == [4, 5]
        assert wire.append(repeated) == 1, "it is still known as a duplicate"
        assert wire.produce(batch(b"a", producer=producer, sequence=5)).error_code == Code.OUT_OF_ORDER_SEQUENCE_NUMBER
        if group == "before":
            node.restart()
            wire = node.connect()
    assert asyncio.run(first_publication(node)) == [4]
    assert [message["data"] for message in node.pop("autoAck=true&batch=9", group="early")] == [4, 5]


def test_another_broker_serves_nothing_that_was_deleted_or_trimmed(pair):  # noqa: F811
    first, second = (node.connect() for node in pair)
    create(first, name=TOPIC)
    for _ in range(3):
        second.append(batch(b"a", b"b", b"c"))
    assert len(second.values()) == 9
    for start, move in [
        (1, lambda: delete_below(first, TOPIC, [(0, 1)])), (6, lambda: alter(first, TOPIC, "retention.bytes", "1")),
    ]:
        move()
        # A fetch that may wait is served from what the broker knows, without asking the database first.
        eventually("the new start", lambda start=start: second.fetch(start - 1, max_wait_ms=100).error_code)
        assert pair[1].pop(group=f"from-{start}")[0]["offset"] == start


def test_deleting_records_takes_the_role_admin(start_node):
    node = start_node(**SASL)
    operator = node.connect(OPERATOR)
    create(operator, name=TOPIC)
    operator.append(batch(b"a"))
    refused = delete_below(node.connect(token(role="read-write")), TOPIC, [(0, 1)])
    assert (refused, start_of(operator, TOPIC)) == ({0: (Code.TOPIC_AUTHORIZATION_FAILED, -1)}, 0)
    assert delete_below(operator, TOPIC, [(0, 1)]) == {0: (0, 1)}


def test_a_queue_has_the_size_limit_as_an_option(node):
    answer = node.call("POST", "configure", {"queue": TOPIC, "options": {"retentionBytes": 1}})
    assert answer["options"]["retentionBytes"] == 1
    for payload in range(4):
        node.push(payload)
    eventually("retention", lambda: len(node.call("GET", f"messages?queue={TOPIC}")["messages"]) == 1)
    assert node.pop_data(1) == [3]
    wire = node.connect()
    assert wire.configs()["retention.bytes"] == "1"
    alter(wire, TOPIC, "retention.bytes", None, DELETE)
    assert "retentionBytes" not in node.call("POST", "configure", {"queue": TOPIC})["options"]


def test_a_size_limit_of_an_older_release_removes_nothing_until_it_is_set_again(store, start_node):
    node = start_node(RETENTION_INTERVAL_MS="100", **store)
    create(node.connect(), configs={"retention.bytes": "1"}, name=TOPIC)
    node.stop()
    # That is how an older broker writes the options.
    run_sql(node, store, """UPDATE @queue SET retains = false, options = replace(options, '"retention_bytes":1,', '')""")
    node.restart()
    [line] = eventually("the warning", lambda: [line for line in node.log if "retention.bytes" in line and "WARN" in line])
    assert f"topic={TOPIC}" in line.replace('"', "") and "set it again" in line

    wire = node.connect()
    [config] = wire.describe_configs(keys=["retention.bytes"]).configs
    assert config.value == "-1" and "set it again" in config.documentation
    alter(wire, TOPIC, "segment.ms", "60000")
    other = create(wire, configs={"retention.bytes": "1"})
    for topic in TOPIC, TOPIC, other, other:
        wire.append(batch(b"a"), topic=topic)
    eventually("retention in the other topic", lambda: start_of(wire, other) == 1)
    assert start_of(wire, TOPIC) == 0
    alter(wire, TOPIC, "retention.bytes", "1")
    eventually("retention", lambda: start_of(wire, TOPIC) == 1)


def test_the_default_retention_is_written_into_new_topics_only(start_node):
    node = start_node(QUEEN_KAFKA_DEFAULT_RETENTION_MS="1", RETENTION_INTERVAL_MS="100")
    wire = node.connect()
    node.push("kept", queue="from-http")
    create(wire, configs={"retention.ms": "-1"}, name="own")
    create(wire, configs={"cleanup.policy": "compact"}, name="compacted")
    create(wire, name="created")
    ok(wire.describe("implicit", create=True))
    topics = {"from-http": "-1", "own": "-1", "compacted": "1", "created": "1", "implicit": "1"}
    for topic, retention_ms in topics.items():
        assert wire.configs(topic)["retention.ms"] == retention_ms
        wire.append(batch(Record(b"a", key=b"k")), topic=topic)
    eventually("retention", lambda: start_of(wire, "created") == start_of(wire, "implicit") == 1)
    assert [start_of(wire, topic) for topic in topics] == [0, 0, 0, 1, 1]
    assert wire.configs("", kind=BROKER_RESOURCE)["log.retention.ms"] == "1"

    node.settings["QUEEN_KAFKA_DEFAULT_RETENTION_MS"] = "-1"
    node.restart()
    wire = node.connect()
    assert [wire.configs(topic)["retention.ms"] for topic in ("created", create(wire))] == ["1", "-1"]
