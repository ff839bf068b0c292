"""What a Kafka producer meets on a broker with users: the end of its credential, its limits, and a queue without a width."""

import time

import pytest
from conftest import eventually
from credentials import SECRET, token
from kafka_batches import batch
from kafka_rights import SETTINGS
from kafka_wire import TOPIC, fetched, metadata_request, ok, produce_request, produced
from users import OPERATOR_KEY, Operator

DEFAULT_TENANT = "00000000-0000-0000-0000-000000000001"
LIFE_S = 4


@pytest.fixture
def node(start_node):
    node = start_node(**SETTINGS, JWT_ENABLED="true", JWT_SECRET=SECRET, QUEEN_JOB_OPTIONS="true")
    ok(node.connect(OPERATOR_KEY).create())
    return node


def fill(node):
    node.configure(maxSize=1)
    node.push("first")


def wait_for_line(node, *words):
    eventually(f"{words} in the log", lambda: any(all(word in line for word in words) for line in node.log))


def test_a_request_outlives_its_token_and_the_connection_logs_in_again(node):
    fill(node)
    ends_s = int(time.time()) + LIFE_S
    producer, idle, stale = (node.connect(token(role="read-write", exp=ends_s)) for _ in range(3))
    producer.send(produce_request({0: batch(b"held")}))
    assert producer.stays_silent(max(0, ends_s - time.time()) + 1.1)
    node.configure(maxSize=0)
    assert ok(produced(producer.receive())[0]).base_offset == 1
    for offset, wire in enumerate([producer, idle], 2):
        ok(wire.log_in(token(role="read-write")))
        assert wire.append(batch(b"renewed")) == offset
    stale.send(metadata_request(None))
    assert stale.gets_closed()


def test_an_expired_key_gets_its_answers_before_its_connection_closes(node):
    wire = node.connect(Operator(node.url).add_user("brief", roles=["read-write"], ttlSeconds=LIFE_S).key)
    wire.start_waiting({0: 0})
    assert not ok(fetched(wire.receive_soon())[0]).records
    assert wire.gets_closed()


@pytest.mark.parametrize(("limit", "words"), [
    ("max_size", ["maxSize", TOPIC]), ("tenant_rate", ["its tenant"]), ("producer_quota", ["client quota"]),
])
def test_a_throttled_producer_is_counted_and_logged(node, limit, words):
    operator, metric = Operator(node.url), "queen_kafka_throttled_seconds_total"
    key = operator.add_user("ann", roles=["write-only"]).key
    if limit == "max_size":
        fill(node)
    elif limit == "tenant_rate":
        operator.ok("PUT", f"/api/v1/system/durable/quota/{DEFAULT_TENANT}", {"maxBytesPerSec": 1})
    else:
        operator.set_quota("ann", producerByteRate=1)
    assert f'{metric}{{limit="{limit}"}} 0' in operator.ok("GET", "/metrics/prometheus")
    wire = node.connect(key)
    wire.send(produce_request({0: batch(bytes(1000))}))
    wait_for_line(node, "producer is throttled", "ann", *words)
    eventually("the metric", lambda: node.metric(f'{metric}{{limit="{limit}"}}') > 0)


def test_a_facade_logs_that_a_topic_is_full(node, start_facade):
    fill(node)
    facade = start_facade(node.url, QUEEN_KAFKA_SASL="plain")
    wire = facade.connect(OPERATOR_KEY)
    wire.send(produce_request({0: batch(b"held")}))
    wait_for_line(facade, "producer is throttled", "maxSize", TOPIC)


def test_a_producer_at_a_facade_stores_the_first_width_and_no_other(node, start_facade):
    operator = Operator(node.url)
    ann = operator.add_user("ann")
    for queue in "in", "out":
        operator.ok("POST", "/api/v1/configure", {"queue": queue})
    operator.allow("ann", "read", "in")
    operator.allow("ann", "write", "out")
    wire = start_facade(node.url, QUEEN_KAFKA_SASL="plain", QUEEN_KAFKA_DEFAULT_PARTITIONS="5").connect(ann.key)
    # That it may not settle one queue says nothing about the next.
    assert wire.width("in") == 5
    wire.append(batch(b"a"), topic="out")
    assert node.connect(OPERATOR_KEY).width("out") == 5

    def configure(queue, **options):
        return ann.call("POST", "/api/v1/configure", {"queue": queue, "options": options})[0]

    assert configure("out", kafkaWidth=9) == configure("out", kafkaFirstWidth=9, ttl=1) == 403
    assert configure("in", kafkaFirstWidth=9) == configure("absent", kafkaFirstWidth=9) == 403
