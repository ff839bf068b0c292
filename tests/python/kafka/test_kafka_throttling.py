"""A producer above its tenant's rate is delayed. Nothing is refused or dropped, and the rate holds."""

import socket
import struct
import time
import urllib.error
import urllib.request

import pytest
from confluent_kafka import Producer
from conftest import TIMEOUT_S, eventually
from credentials import TENANTS, token
from kafka_batches import batch
from kafka_node import SASL
from kafka_wire import LATEST, TOPIC, encode, frame, metadata_request, ok, produce_request, produced

TOKEN = token(role="admin", tenant_id=TENANTS[0])
# Records a second. Twice as many may come at once.
RATE, BURST = 500, 1000
VALUE_BYTES = 100
LIMITS = {"messages": {"maxMsgsPerSec": RATE}, "bytes": {"maxBytesPerSec": RATE * VALUE_BYTES}}


@pytest.fixture
def node(start_node):
    node = start_node(**SASL)
    ok(node.connect(TOKEN).create())
    limit(node, LIMITS["messages"])
    return node


def limit(node, limits):
    node.call("PUT", f"system/durable/quota/{TENANTS[0]}", limits)


def numbers(count):
    return [b"%0*d" % (VALUE_BYTES, number) for number in range(count)]


def requests(values, size, acks=-1):
    return [produce_request({0: batch(*values[at : at + size])}, acks=acks) for at in range(0, len(values), size)]


def end(node):
    return ok(node.connect(TOKEN).offset(LATEST)).offset


def check_rate(started, paid_records):
    """These records must have been paid for by now. A busy machine only makes that later."""
    assert time.monotonic() - started >= 0.95 * (paid_records - BURST) / RATE


def run_into_debt(node):
    """Stores a batch that takes the tenant hours to pay for, and returns its connection."""
    limit(node, {"maxBytesPerSec": 1})
    wire = node.connect(TOKEN)
    answer = wire.ask(produce_request({0: batch(bytes(10_000))}))
    assert (produced(answer)[0].error_code, answer.throttle_time_ms) == (0, 30_000)
    return wire


def start_waiting(node, value, acks=-1):
    """Sends a record on a new connection, and waits until the broker has started the request."""
    wire, before = node.connect(TOKEN), node.metric('queen_kafka_requests_total{api="Produce"}')
    wire.send(produce_request({0: batch(value)}, acks=acks))
    eventually("the request", lambda: node.metric('queen_kafka_requests_total{api="Produce"}') > before)
    return wire


@pytest.mark.parametrize("unit", LIMITS)
def test_pipelined_batches_are_stored_in_order_at_the_rate(node, unit):
    limit(node, LIMITS[unit])
    wire, values = node.connect(TOKEN), numbers(1500)
    pipeline, started = requests(values, 100), time.monotonic()
    wire.send(*pipeline)
    answers = [wire.receive() for _ in pipeline]
    check_rate(started, 1400)
    assert [ok(produced(answer)[0]).base_offset for answer in answers] == list(range(0, 1500, 100))
    assert answers[0].throttle_time_ms == 0
    assert wire.values() == values


@pytest.mark.parametrize("ending", [pytest.param("open", marks=pytest.mark.full), "closed", "reset"])
def test_records_without_acks_are_all_stored_in_order_at_the_rate(node, ending):
    # Few enough bytes to reach the broker before a reset does.
    wire, values = node.connect(TOKEN), [b"%d" % number for number in range(1500)]
    pipeline, started = requests(values, 100, acks=0), time.monotonic()
    wire.send(*pipeline)
    if ending == "reset":
        wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    if ending != "open":
        wire.socket.close()
    eventually("all records", lambda: node.metric("queen_kafka_produced_records_total") == 1500)
    check_rate(started, 1400)
    assert node.connect(TOKEN).values() == values


def test_a_batch_above_the_burst_is_stored_and_then_paid_for(node):
    wire, large = node.connect(TOKEN), produce_request({0: batch(*numbers(1400))})
    started = time.monotonic()
    wire.append(batch(b"first"))
    answer = wire.ask(large)
    assert produced(answer)[0].base_offset == 1
    # The debt takes 0.8 s to pay, from the start on.
    assert 790 - 1000 * (time.monotonic() - started) < answer.throttle_time_ms <= 810
    assert wire.append(batch(b"last")) == 1401
    check_rate(started, 1400)


@pytest.mark.parametrize("acks", [-1, 0])
def test_a_client_does_not_escape_the_rate_by_connecting_anew(node, acks):
    values = numbers(1750)
    pipeline, started = requests(values, 250, acks), time.monotonic()
    for number, request in enumerate(pipeline, 1):
        wire = node.connect(TOKEN)
        wire.send(request)
        if acks:
            ok(produced(wire.receive())[0])
        wire.socket.close()
        # Requests on two connections have an order only once the first has arrived.
        eventually("the request", lambda n=number: node.metric('queen_kafka_requests_total{api="Produce"}') == n)
    eventually("all records", lambda: node.metric("queen_kafka_produced_records_total") == 1750)
    check_rate(started, 1500)
    assert node.connect(TOKEN).values() == values


def test_many_connections_share_the_rate(node):
    wires, pipeline = [node.connect(TOKEN) for _ in range(20)], requests(numbers(80), 10)
    started = time.monotonic()
    for wire in wires:
        wire.send(*pipeline)
    for wire in wires:
        offsets = [ok(produced(wire.receive())[0]).base_offset for _ in pipeline]
        assert offsets == sorted(offsets)
    # Each connection has one batch that is not paid for yet.
    check_rate(started, 1600 - 20 * 10)
    assert end(node) == 1600


@pytest.mark.parametrize("acks", ["all", pytest.param("0", marks=pytest.mark.full)])
def test_librdkafka_stores_everything_once_and_in_order(node, acks):
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "test"}
    settings = {"bootstrap.servers": node.address, "acks": acks, "batch.num.messages": 30, "retries": 0}
    producer, values, errors = Producer({**settings, **login, "sasl.password": TOKEN}), numbers(1500), set()
    for value in values:
        producer.produce(TOPIC, value, on_delivery=lambda error, _: errors.add(error))
    assert (producer.flush(TIMEOUT_S), errors) == (0, {None})
    eventually("all records", lambda: node.metric("queen_kafka_produced_records_total") == 1500)
    assert node.connect(TOKEN).values() == values


def test_a_debt_holds_up_neither_consumers_nor_other_tenants_and_http_is_refused(node):
    run_into_debt(node)
    assert node.connect(TOKEN).values() == [bytes(10_000)]
    other = node.connect(token(role="admin", tenant_id=TENANTS[1]))
    ok(other.create())
    answer = other.ask(produce_request({0: batch(bytes(100_000))}))
    assert (produced(answer)[0].error_code, answer.throttle_time_ms) == (0, 0)
    body, headers = b'{"items":[{"queue":"q","payload":1}]}', {"Authorization": f"Bearer {TOKEN}"}
    with pytest.raises(urllib.error.HTTPError, match="429"):
        urllib.request.urlopen(urllib.request.Request(f"{node.url}/api/v1/push", body, headers), timeout=TIMEOUT_S)


def test_a_waiting_request_is_stored_when_the_limit_is_lifted_unless_its_client_has_given_up(node):
    run_into_debt(node).socket.close()
    start_waiting(node, b"given up").socket.close()
    waiting = start_waiting(node, b"waiting")
    eventually("the others to be gone", lambda: node.metric("queen_kafka_connections ") == 1)
    assert end(node) == 1
    node.call("DELETE", f"system/durable/quota/{TENANTS[0]}")
    answer = waiting.receive()
    assert (produced(answer)[0].base_offset, answer.throttle_time_ms) == (1, 0)


def test_waiting_requests_are_stored_when_the_broker_stops(node):
    run_into_debt(node)
    start_waiting(node, b"a", acks=0).socket.close()
    waiting = start_waiting(node, b"a")
    assert node.stop() == 0
    ok(produced(waiting.receive())[0])
    node.restart()
    assert node.connect(TOKEN).values()[1:] == [b"a", b"a"]


def send_backlog_and_leave(node, values, *between):
    """Sends more without acks than the broker reads at once, with other requests early in the backlog."""
    wire, backlog = node.connect(TOKEN), requests(values, 10, acks=0)
    ahead = BURST // 10 + 20
    wire.send(*backlog[:ahead], *between, *backlog[ahead : ahead + 10], *between, *backlog[ahead + 10 :])
    wire.socket.close()


def test_the_backlog_of_a_client_without_acks_is_stored_although_its_answers_cannot_be_sent(node):
    # They have to fit into the broker's socket: the first answer makes the client's kernel drop what it has not sent.
    values = [b"x"] * 2 * BURST
    send_backlog_and_leave(node, values, metadata_request([TOPIC]))
    eventually("all records", lambda: end(node) == len(values))


def test_the_backlog_of_a_client_without_acks_is_stored_when_the_broker_stops(node):
    limit(node, {"maxMsgsPerSec": 50})
    values = numbers(2 * BURST)
    send_backlog_and_leave(node, values)
    eventually("a pause", lambda: end(node) > 100)
    assert node.stop() == 0
    node.restart()
    assert node.connect(TOKEN).values() == values


def test_the_backlog_of_throttled_clients_stays_in_their_sockets(node):
    backlog = frame(encode(produce_request({0: batch(bytes(1_000_000))}, acks=0))) * 30
    wires = [run_into_debt(node), node.connect(TOKEN)]
    for wire in wires:
        wire.socket.settimeout(0.5)
        with pytest.raises(TimeoutError):
            wire.socket.sendall(backlog)
    assert node.metric("queen_kafka_buffered_bytes") < 1_000_000
