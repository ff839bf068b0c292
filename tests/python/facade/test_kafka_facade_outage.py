"""Queen is away for a while under load. The facade's clients wait, and nothing that was acknowledged is lost."""

import contextlib
import select
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import eventually
from kafka_batches import batch
from kafka_clients import Client
from kafka_consumers import SHORT_SESSION_S
from kafka_groups import Group
from kafka_node import WIDTH
from kafka_wire import encode, frame, ok, produce_request
from outages import Load

BUFFERED_MIB, GROWTH_MAX_MIB = 8, 96
FLOOD_MIB_PER_S, FLOOD_CONNECTIONS = 64, 8
# What librdkafka reports of a commit that has nothing new, or that an application simply repeats.
HARMLESS_COMMIT_ERRORS = {
    "_NO_OFFSET", "_WAIT_COORD", "_TIMED_OUT", "_TIMED_OUT_QUEUE", "_TRANSPORT", "_ASSIGNMENT_LOST", "REQUEST_TIMED_OUT",
    "COORDINATOR_NOT_AVAILABLE", "COORDINATOR_LOAD_IN_PROGRESS", "NOT_COORDINATOR", "REBALANCE_IN_PROGRESS",
    "UNKNOWN_MEMBER_ID", "ILLEGAL_GENERATION",
}


@contextlib.contextmanager
def stopped(broker):
    assert broker.stop() == 0
    yield
    broker.restart()


def frozen(broker):
    return broker.frozen()


def flood(node, seconds):
    """Offers the facade far more than its memory may grow by, and never waits for an answer."""
    request = memoryview(frame(encode(produce_request({0: batch(bytes(1_000_000))}, "flood"))))
    sent = {node.connect().socket: 0 for _ in range(FLOOD_CONNECTIONS)}
    for connection in sent:
        connection.setblocking(False)
    started = time.monotonic()
    while (elapsed_s := time.monotonic() - started) < seconds:
        if sum(sent.values()) > elapsed_s * (FLOOD_MIB_PER_S << 20):
            time.sleep(0.01)
            continue
        for connection in select.select([], list(sent), [], 0.1)[1]:
            # The facade closes a connection whose request has been incomplete for long.
            with contextlib.suppress(ConnectionError):
                sent[connection] += connection.send(request[sent[connection] % len(request):])
    for connection in sent:
        connection.close()


@pytest.mark.parametrize("outage", [stopped, frozen])
@pytest.mark.parametrize("seconds, newcomers", [
    pytest.param(2, [], id="short"),
    pytest.param(30, ["kafka-clients", "franz-go"], id="30 s", marks=[pytest.mark.full, pytest.mark.early]),
])
def test_clients_wait_for_queen_and_lose_nothing(start_node, start_consumer, capfd, outage, seconds, newcomers):
    node = start_node(mode="facade", QUEEN_KAFKA_MAX_BUFFERED_BYTES=str(BUFFERED_MIB << 20))
    group = Group(node.connect())
    ok(group.wire.create(width=WIDTH))
    ok(group.wire.create("flood"))
    ok(group.commit(dict.fromkeys(range(WIDTH), 0)))
    config = {"auto_offset_reset": "error", "session_timeout_ms": SHORT_SESSION_S * 1000}
    consumers = [start_consumer(node, **config) for _ in range(2)]
    loads = [Load(node, 0, is_idempotent=True), Load(node, 10**6, is_idempotent=False)]
    late = {name: range(first * 10**6, first * 10**6 + 100) for first, name in enumerate(newcomers, 2)}

    with ThreadPoolExecutor(8) as pool, contextlib.ExitStack() as at_end:
        for load in loads:
            at_end.callback(pool.submit(load.run).result)
            at_end.callback(load.stopping.set)
        eventually("two members that read", lambda: all(consumer.history.numbers for consumer in consumers))
        before_mib = node.peak_memory_mib()
        with outage(node.broker):
            for name, numbers in late.items():
                at_end.callback(pool.submit(Client(name, node).produce, [(number, number) for number in numbers]).result)
            flood(node, seconds)
            assert node.peak_memory_mib() - before_mib < GROWTH_MAX_MIB
        for load in loads:
            load.wait_for_progress()

    # A push whose answer was lost may be stored twice.
    wire = node.connect()
    stored = {(partition, *record) for partition in range(WIDTH) for record in enumerate(wire.values(partition))}
    assert {record for load in loads for record in load.acknowledged} <= stored
    numbers = {int(value) for _, _, value in stored}
    assert all(numbers.issuperset(sent) for sent in late.values())
    eventually("commits up to the end", lambda: Group(wire).offsets() == wire.ends())
    assert {number for consumer in consumers for number in consumer.history.numbers} >= numbers
    assert set().union(*(consumer.history.commit_errors for consumer in consumers)) <= HARMLESS_COMMIT_ERRORS
    # The consumers print the errors that a poll returns.
    assert "KafkaError" not in capfd.readouterr().err
