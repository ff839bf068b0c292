"""The offsets that a transaction has staged follow what happens to their group, at a facade as at the listener."""

import itertools

import confluent_kafka
import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_facade_cell import BAD_GATEWAY, Cell, settled
from kafka_proxy import KEYS, TRANSACTION, Proxy, forbidden
from kafka_transactions import Brokers, Producer
from kafka_wire import TOPIC, Code, ok, retried

UNSTABLE = Code.UNSTABLE_OFFSET_COMMIT


@pytest.fixture(params=["facade", "shards", "postgres"])
def brokers(request, start_node):
    store = {"DATABASE_URL": request.getfixturevalue("database")} if request.param == "postgres" else {}
    node = start_node(mode="facade" if request.param == "facade" else "shards", **store)
    wire = node.connect()
    ok(wire.create(width=2))
    for partition in 0, 1:
        wire.append(batch(*[b"a"] * 10), partition)
    return Brokers([node], TOPIC)


@pytest.fixture
def cell(start_node, start_facade):
    with Proxy(start_node(mode="http", QUEEN_TENANCY_HEADER="true").url) as proxy:
        yield Cell(proxy, start_facade)


def staged(brokers, group, offset, partitions=(0,), **options):
    """A producer whose open transaction has this offset."""
    producer = Producer(brokers).start(**options)
    for partition in partitions:
        producer.send_offset(group, offset, partition=partition)
    return producer


def stable(brokers, group, partition=0):
    return ok(brokers.stable_offset(group, partition)).committed_offset


def test_what_happens_to_a_group_after_an_offset_is_staged_outlasts_the_commit(brokers):
    def call(method, group, path="", body=None):
        brokers.servers[0].call(method, f"consumer-groups/{group.name}{path}", body)

    def commit_in_transaction(group):
        staged(brokers, group, 2).finish()

    queue = f"/queues/{TOPIC}"
    for name, happen, expected in [
        ("a commit", lambda group: ok(group.commit({0: 2})), [2, 7]),
        ("a repeated commit", lambda group: ok(group.commit({0: 1})), [1, 7]),
        ("another transaction", commit_in_transaction, [2, 7]),
        ("an aborted transaction", lambda group: staged(brokers, group, 2).finish(commits=False), [7, 7]),
        ("a deleted offset", lambda group: ok(group.delete_offset()), [-1, 7]),
        ("a deletion", lambda group: ok(group.delete()), [-1, -1]),
        ("a deletion over HTTP", lambda group: call("DELETE", group), [-1, -1]),
        ("a seek", lambda group: call("POST", group, f"{queue}/seek", {"toEnd": True}), [10, 10]),
        ("a seek in a partition", lambda group: call("POST", group, f"{queue}/partitions/0/seek", {"offset": 2}), [2, 7]),
    ]:
        group = brokers.new_group()
        ok(group.commit({0: 1}))
        producer = staged(brokers, group, 7, partitions=(0, 1))
        happen(group)
        producer.finish()
        assert [stable(brokers, group, partition) for partition in (0, 1)] == expected, name


def test_an_offset_is_unstable_until_a_later_one_is_committed(brokers):
    group = brokers.new_group()
    earlier, later = staged(brokers, group, 7), staged(brokers, group, 2)
    earlier.finish()
    assert brokers.stable_offset(group).error_code == UNSTABLE
    later.finish()
    assert stable(brokers, group) == 2
    staged(brokers, group, 7)
    ok(group.commit({0: 3}))
    assert stable(brokers, group) == 3


def test_a_commit_that_is_held_beyond_its_timeout_is_never_read_past(cell):
    group, timeout_ms = cell.brokers.new_group(), 500
    ok(group.commit({0: 2}))

    def has_swept():
        """On a slow machine, the facade may have done so before the outage."""
        later = itertools.takewhile(lambda call: call is not held, reversed(cell.proxy.calls))
        return any(b"qk:txn:" in call.body and (call.status == 502 or b'"abort"' in call.body) for call in later)

    def hold_commit():
        """None if the machine was so slow that the transaction has timed out before its commit."""
        nonlocal timeout_ms
        timeout_ms *= 2
        producer = Producer(cell.brokers).start(timeout_ms)
        if retried(lambda: producer.add_group(group)).error_code or producer.stage(group, 7).error_code:
            return None
        sent = len(cell.proxy.calls_of(cell.key, TRANSACTION))
        with cell.key.answered(BAD_GATEWAY, TRANSACTION):
            settled(producer, True)
        return cell.proxy.calls_of(cell.key, TRANSACTION)[sent:]

    held = eventually("a commit", hold_commit)[-1]
    with cell.key.answered(BAD_GATEWAY, KEYS):
        eventually("the facade to give the transaction up", has_swept)
    first = eventually("a stable offset", lambda: [one] if not (one := cell.brokers.stable_offset(group)).error_code else None)
    assert (first[0].committed_offset, cell.deliver(held), stable(cell.brokers, group)) == (2, False, 2)


@pytest.mark.parametrize("is_transactional", [False, True])
def test_a_commit_that_is_held_cannot_arrive_over_a_later_offset(cell, is_transactional):
    group = cell.brokers.new_group()
    producer = staged(cell.brokers, group, 7)
    producer.send(b"once")
    arrive = cell.delay_commit(producer)
    if is_transactional:
        staged(cell.brokers, group, 2).finish()
    else:
        ok(retried(lambda: group.commit({0: 2})))
    assert not arrive()
    producer.finish()
    assert (stable(cell.brokers, group), cell.brokers.values()) == (2, [b"once"])


def test_a_commit_that_is_refused_leaves_the_staged_offset(cell):
    group = cell.brokers.new_group()
    producer = staged(cell.brokers, group, 7)
    with cell.key.answered(forbidden("No keys"), KEYS):
        assert group.commit({0: 2}).error_code == Code.GROUP_AUTHORIZATION_FAILED
    producer.finish()
    assert stable(cell.brokers, group) == 7


@pytest.mark.parametrize("cap", ["partitions", "offsets", "records", "bytes"])
def test_librdkafka_aborts_a_transaction_beyond_a_cap_and_goes_on(start_node, cap):
    node = start_node(mode="facade", QUEEN_KAFKA_TXN_MAX_RECORDS="400", QUEEN_KAFKA_TXN_MAX_BYTES="100000")
    ok(node.connect().create(width=1024))
    settings = {"bootstrap.servers": node.address, "retry.backoff.ms": 10, "log_level": 0}
    consumer = confluent_kafka.Consumer({**settings, "group.id": "copy"})
    group = consumer.consumer_group_metadata()
    consumer.close()
    producer = confluent_kafka.Producer({**settings, "transactional.id": "copy"})
    producer.list_topics(TOPIC, TIMEOUT_S)
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    with pytest.raises(confluent_kafka.KafkaException) as failure:
        for number in range({"partitions": 300, "offsets": 1, "records": 401, "bytes": 101}[cap]):
            producer.produce(TOPIC, b"x" * (1000 if cap == "bytes" else 1), partition=number if cap == "partitions" else 0)
        if cap == "offsets":
            offsets = [confluent_kafka.TopicPartition(TOPIC, index, 1) for index in range(63)]
            producer.send_offsets_to_transaction(offsets, group, TIMEOUT_S)
        producer.commit_transaction(TIMEOUT_S)
    assert not failure.value.args[0].fatal(), failure.value
    producer.abort_transaction(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce(TOPIC, b"next", partition=0)
    producer.commit_transaction(TIMEOUT_S)
    assert node.connect().values() == [b"next"]
