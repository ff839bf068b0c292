"""No partition of a fetch starves, whatever its records and the limits are."""

import random

import pytest
from conftest import TIMEOUT_S
from kafka_batches import batch, decode
from kafka_node import create_ready
from kafka_wire import TOPIC, Wire, fetch_request, ok, request

UNLIMITED = 2**31 - 1


class Consumer:
    """A fetch session over the partitions of several topics, which are pairs of name and index."""

    def __init__(self, wire, limits):
        """`limits` has the limit of each partition. They have to be empty."""
        self.wire, self.limits = wire, limits
        self.offsets, self.changed = dict.fromkeys(limits, 0), list(limits)
        self.id = self.epoch = 0
        assert not self.fetch() and self.id

    def fetch(self, max_bytes=UNLIMITED):
        """Returns the partitions that have got records, and goes on behind those."""
        topics = [entry(key, self.offsets[key], self.limits[key]) for key in self.changed]
        session = {"session_id": self.id, "session_epoch": self.epoch}
        answer = ok(self.wire.ask(request("Fetch", 12, topics=topics, max_bytes=max_bytes, **session)))
        self.id, self.epoch = answer.session_id, self.epoch + 1
        served = ends_of(answer)
        self.offsets.update(served)
        self.changed = list(served)
        return set(served)


def entry(key, offset, limit):
    topic, index = key
    return {"topic": topic, "partitions": [{"partition": index, "fetch_offset": offset, "partition_max_bytes": limit}]}


def ends_of(answer):
    """The offset behind the last record of each partition that has one."""
    return {
        (topic.topic, partition.partition_index): offset + 1
        for topic in answer.responses for partition in topic.partitions
        for offset, _ in decode(ok(partition).records or b"")
    }


@pytest.mark.parametrize("partition_limit, request_limit", [(1000, UNLIMITED), (UNLIMITED, 1000)])
def test_a_batch_above_a_limit_is_sent_beside_busy_partitions(either_broker, partition_limit, request_limit):
    wire = either_broker.connect()
    topic = create_ready(wire, 3)
    consumer = Consumer(wire, {(topic, index): partition_limit for index in range(3)})
    wire.append(batch(bytes(5000)), 1, topic=topic)
    served = set()
    for _ in range(3):
        for index in 0, 2:
            wire.append(batch(b"a"), index, topic=topic)
        served |= consumer.fetch(request_limit)
    assert (topic, 1) in served


def test_a_push_above_the_default_limit_of_a_partition_is_sent_beside_busy_partitions(node, wire):
    consumer = Consumer(wire, {(TOPIC, index): 1 << 20 for index in range(3)})
    node.push("x" * 1_200_000, partition=1)
    served = set()
    for _ in range(3):
        for index in 0, 2:
            wire.append(batch(b"a"), index)
        served |= consumer.fetch()
    assert (TOPIC, 1) in served


def test_a_batch_above_the_limit_of_a_response_is_sent_beside_busy_partitions(node):
    wire = node.connect()
    ok(wire.create(width=3, configs={"max.message.bytes": str(64 << 20)}))
    consumer = Consumer(wire, {(TOPIC, index): UNLIMITED for index in range(3)})
    wire.append(batch(bytes(33 << 20)), 1)
    served = set()
    for _ in range(3):
        for index in 0, 2:
            wire.append(batch(b"a"), index)
        served |= consumer.fetch()
    assert (TOPIC, 1) in served


def test_a_fetch_without_a_session_is_read_in_its_order_even_if_it_returns_to_a_topic(either_broker):
    wire = either_broker.connect()
    busy, other = create_ready(wire, 2), create_ready(wire, 1)
    wire.append(batch(bytes(5000)), 0, topic=other)
    wire.append(batch(b"a"), 1, topic=busy)
    topics = [entry(key, 0, 1000) for key in ((busy, 0), (other, 0), (busy, 1))]
    assert (other, 0) in ends_of(wire.ask(request("Fetch", 12, topics=topics)))


def test_partitions_take_turns_in_what_a_client_that_does_not_read_leaves_of_the_budget(start_node):
    node = start_node(QUEEN_HTTP_MAX_UNSENT_BYTES=str(17 << 20))
    wire = node.connect()
    ok(wire.create(width=4))
    consumer = Consumer(wire, {(TOPIC, index): UNLIMITED for index in range(3)})
    for index in [0, 1, 2] * 2 + [3] * 16:
        wire.append(batch(bytes(1_000_000)), index)
    # The sockets cannot take all of this response.
    stuck = Wire(node.port)
    stuck.send(fetch_request({3: 0}, partition_max_bytes=UNLIMITED))
    assert not stuck.stays_silent(TIMEOUT_S)
    assert [consumer.fetch() for _ in range(3)] == [{(TOPIC, index)} for index in range(3)]


def check_turns(wire, seed, fetches, push=None):
    """Writes and fetches at random. `push` is another way to write a value."""
    chance = random.Random(seed)
    widths = [chance.randint(1, 4) for _ in range(chance.randint(1, 3))]
    keys = [(topic, index) for width in widths for topic in [create_ready(wire, width)] for index in range(width)]
    limits = [0, 1, 300, 5000, 100_000, UNLIMITED]
    consumer = Consumer(wire, {key: chance.choice(limits) for key in keys})
    sizes = {key: chance.choice([(1, 100), (1, 100), (200, 8000), (1, 150_000), (400_000,)]) for key in keys}
    request_limits = chance.sample(limits, 2)
    ends, waited = dict.fromkeys(keys, 0), dict.fromkeys(keys, 0)
    for _ in range(fetches):
        for key in keys:
            topic, index = key
            if ends[key] - consumer.offsets[key] < 2 and chance.random() < 0.8:
                value = "x" * chance.choice(sizes[key])
                if push and chance.random() < 0.2:
                    push(value, partition=index, queue=topic)
                else:
                    wire.append(batch(value.encode()), index, topic=topic)
                ends[key] += 1
        has_records = {key for key in keys if consumer.offsets[key] < ends[key]}
        passed_over = has_records - consumer.fetch(chance.choice(request_limits))
        waited = {key: waited[key] + 1 if key in passed_over else 0 for key in keys}
        assert max(waited.values()) < len(keys), f"a partition starves with the seed {seed}: {waited}"


@pytest.mark.parametrize("seeds", [range(5), pytest.param(range(5, 60), marks=pytest.mark.full)], ids=["few", "many"])
def test_each_partition_is_served_within_as_many_fetches_as_its_session_has_partitions(start_node, seeds):
    # With the smallest cache, batches are also read from the store and converted while others wait.
    node = start_node(QUEEN_LOG_CACHE_BYTES=str(1 << 20))
    for seed in seeds:
        check_turns(node.connect(), seed, 24, node.push)


@pytest.mark.full
def test_apache_kafka_keeps_the_same_bound(apache_kafka):
    for seed in range(8):
        check_turns(apache_kafka.connect(), seed, 24)
