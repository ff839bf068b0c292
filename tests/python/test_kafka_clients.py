"""Published Kafka clients, unmodified, produce and read: in the clear, compressed, and over TLS with tokens."""

import base64
import json
import subprocess
from datetime import datetime, timezone

import pytest
from conftest import TIMEOUT_S, eventually
from credentials import TENANTS, certify, token
from kafka.record import MemoryRecords
from kafka_batches import GZIP, LZ4, SNAPPY, ZSTD
from kafka_clients import Client, ClientFailed, with_clients
from kafka_node import OPERATOR, WIDTH
from kafka_wire import fetch_request, fetched, ok

CODECS = {"gzip": GZIP, "snappy": SNAPPY, "lz4": LZ4, "zstd": ZSTD}


def sample(count):
    """Pairs of key and value that compress well, in sorted order."""
    return [(f"key-{number:06}", f"value-{number}-" + "abc" * 30) for number in range(count)]


def check_round_trip(client, wire, records):
    """Produces the records, and checks that the client reads each once, and in order within its partition."""
    # A connection has ten seconds for its first request, and the client may take longer.
    wire.topic_names()
    client.produce(records)
    width = wire.width()
    logs = client.read(width, len(records)).values()
    assert sorted(record for log in logs for record in log) == records
    assert all(log == sorted(log) for log in logs)
    partitions = fetched(wire.ask(fetch_request(dict.fromkeys(range(width), 0), max_bytes=1))).values()
    assert sum(partition.high_watermark for partition in partitions) == len(records)


def test_c1_kcat_lists_one_broker_at_the_advertised_address_and_no_topic(node):
    listed = json.loads(subprocess.check_output(["kcat", "-LJ", "-b", f"localhost:{node.port}"], timeout=TIMEOUT_S))
    assert (listed["topics"], listed["brokers"]) == ([], [{"id": 0, "name": node.address}])


@pytest.mark.parametrize("count", [3000, pytest.param(100_000, marks=pytest.mark.full)])
def test_c2_a_default_producer_fills_a_new_topic_and_a_consumer_gets_each_record_once(node, count):
    check_round_trip(Client("confluent-kafka", node), node.connect(), sample(count))


@with_clients("kcat", "confluent-kafka", "kafka-clients")
@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("count", [3000, pytest.param(100_000, marks=pytest.mark.full)])
def test_c3_compressed_batches_stay_compressed_and_both_protocols_read_them(start_node, name, codec, count, mode):
    node = start_node(QUEEN_KAFKA_DEFAULT_PARTITIONS=str(WIDTH))
    wire, records = node.connect(), sample(count)
    check_round_trip(Client(name, node, codec=codec), wire, records)
    # A facade makes batches of its own.
    sent_codec = CODECS[codec] if mode == "shards" else 0
    assert sent_codec in {batch.compression_type for batch in MemoryRecords(wire.fetch().records)}
    popped = [tuple(base64.b64decode(data[field]).decode() for field in "kv") for data in node.pop_data(count)]
    assert sorted(popped) == records
    assert node.stored_bytes() < sum(len(value) for _, value in records)


@with_clients()
def test_a_client_creates_a_topic_produces_and_reads(node, name):
    client = Client(name, node)
    client.create(WIDTH)
    wire = node.connect()
    check_round_trip(client, wire, sample(1000))
    assert wire.width() == WIDTH


@with_clients()
def test_c35_a_client_with_the_right_token_works_over_sasl_ssl(secure_node, name):
    password = token(role="read-write", tenant_id=TENANTS[0])
    client = Client(name, secure_node, password=password)
    client.create(WIDTH)
    check_round_trip(client, secure_node.connect(password), sample(1000))


@with_clients()
def test_c35_a_client_reports_a_wrong_token_within_five_seconds(secure_node, name, time_factor):
    ok(secure_node.connect(OPERATOR).create())
    with pytest.raises(ClientFailed, match="(?i)SASL[ _]?(PLAIN )?authentication[ _]?(failed|error|exception)"):
        Client(name, secure_node, password="wrong").produce(sample(1))
    ended = datetime.now(timezone.utc)
    # The time counts from the client's first login, because a JVM may take many seconds to start.
    refusal = eventually("the refusal", lambda: [line for line in secure_node.log if "authentication failed" in line])[0]
    refused = datetime.strptime(refusal.split()[0], "%Y-%m-%dT%H:%M:%S.%f%z")
    assert (ended - refused).total_seconds() < 5 * time_factor


@with_clients()
def test_c35_a_client_with_a_write_only_token_may_produce(secure_node, name):
    ok(secure_node.connect(OPERATOR).create())
    # These two look for their topic in the list of all topics.
    role = "read-write" if name in ("kafka-go", "rskafka") else "write-only"
    Client(name, secure_node, password=token(role=role)).produce(sample(1))


@with_clients("confluent-kafka", "kafka-clients")
def test_c35_a_client_with_a_read_only_token_may_not_produce(secure_node, name):
    wire = secure_node.connect(OPERATOR)
    ok(wire.create())
    with pytest.raises(ClientFailed, match="(?i)(topic|cluster)_?authorization"):
        Client(name, secure_node, password=token(role="read-only")).produce(sample(1))
    assert wire.values() == []


@with_clients("confluent-kafka", "kafka-clients")
def test_c35_a_client_refuses_a_certificate_that_it_does_not_trust(secure_node, tmp_path_factory, name):
    other = tmp_path_factory.mktemp("authority")
    certify(other)
    with pytest.raises(ClientFailed, match="SSL handshake failed|certificate verify failed"):
        Client(name, secure_node, password=OPERATOR, ca=other / "ca.pem").produce(sample(1))
    assert secure_node.connect(OPERATOR).topic_names() == []
