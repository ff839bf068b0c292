"""No message and no number of consumers ends a facade that has little memory."""

import base64
import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import eventually
from faulty_proxy import FaultyProxy
from kafka_batches import values
from kafka_facade import facade_program
from kafka_node import HttpNode, new_name
from kafka_wire import Code, fetch_request, fetched, ok

LIMIT_BYTES = 128 << 20


@pytest.fixture(scope="module")
def queen(tmp_path_factory):
    with HttpNode(tmp_path_factory.mktemp("queen")) as broker:
        yield broker


@pytest.fixture
def start_small(start_facade, tmp_path, monkeypatch):
    limited = tmp_path / "queen-kafka"
    limited.write_text(f'#!/bin/sh\nexec prlimit --data={LIMIT_BYTES} {facade_program()} "$@"\n')
    limited.chmod(0o755)
    monkeypatch.setenv("QUEEN_BIN", str(tmp_path / "queen"))
    return lambda url: start_facade(url, PATH=os.environ["PATH"])


def push(queen, topic, payload, partition=0):
    item = b'{"queue":"%b","partition":"%d","payload":%b}' % (topic.encode(), partition, payload)
    queen.call("POST", "push", b'{"items":[%b]}' % item)


def first_values(wire, topic, offsets):
    """Fetches until something comes, and returns the values by partition."""

    def fetch():
        answers = fetched(wire.ask(fetch_request(offsets, topic)))
        return {partition: values(one.records) for partition, one in answers.items() if one.records}

    return eventually("records", fetch)


@pytest.mark.parametrize(("consumers", "is_chunked"), [
    (1, False), pytest.param(4, False, marks=pytest.mark.full), pytest.param(4, True, marks=pytest.mark.full)
])
def test_a_message_of_50_mb_is_delivered(queen, start_small, consumers, is_chunked):
    topic, payload = new_name(), b'{"v":"%b"}' % (b"0123456789" * 5_000_000)
    with FaultyProxy(queen.url, is_chunked) as proxy, ThreadPoolExecutor(consumers) as pool:
        facade = start_small(proxy.url if is_chunked else queen.url)
        wires = [facade.connect() for _ in range(consumers)]
        ok(wires[0].create(topic, 2))
        push(queen, topic, b"1")
        push(queen, topic, payload, partition=1)
        assert first_values(wires[0], topic, {0: 0, 1: 0}) == {0: [b"1"]}
        assert all(pool.map(lambda wire: first_values(wire, topic, {0: 1, 1: 0}) == {1: [payload]}, wires))


def test_a_message_that_does_not_fit_is_refused_by_name_and_other_partitions_are_served(queen, start_small):
    facade, topic = start_small(queen.url), new_name()
    wire = facade.connect()
    ok(wire.create(topic, 2))
    push(queen, topic, b'{"k":null,"v":"%b"}' % base64.b64encode(bytes(30 << 20)))
    push(queen, topic, b"1", partition=1)
    answers = fetched(wire.ask(fetch_request({0: 0, 1: 0}, topic)))
    assert (answers[0].error_code, values(answers[1].records)) == (Code.MESSAGE_TOO_LARGE, [b"1"])
    assert f'offset 0 of partition 0 of "{topic}"' in facade.wait_for_log("too large for the facade's memory limit")


@pytest.mark.full
def test_tiny_messages_whose_answer_is_many_times_their_size_are_delivered(queen, start_small):
    wire, topic = start_small(queen.url).connect(), new_name()
    ok(wire.create(topic, 1))
    body = json.dumps({"items": [{"queue": topic, "partition": "0", "payload": 1}] * 20_000}).encode()
    for _ in range(30):
        queen.call("POST", "push", body)
    # The broker's cache has them all by the second time.
    for _ in range(2):
        assert len(values(ok(wire.fetch(topic=topic, partition_max_bytes=32 << 20)).records)) > 1000


@pytest.mark.full
def test_topics_whose_partitions_do_not_fit_are_refused_by_name(queen, start_small):
    facade, topics = start_small(queen.url), [new_name() for _ in range(20)]
    wire = facade.connect()
    for topic in topics:
        ok(wire.create(topic, 20_000))
        for start in range(0, 20_000, 1000):
            items = [{"queue": topic, "partition": str(start + n), "payload": 1} for n in range(1000)]
            queen.call("POST", "push", {"items": items})
        for _ in range(4):
            facade.connect().fetch(topic=topic)
        if any("too many partitions for the facade's memory limit" in line for line in facade.log):
            break
    else:
        pytest.fail("no topic was refused")
    assert values(ok(wire.fetch(topic=topics[0])).records) == [b"1"]


def test_consumers_that_wait_for_more_bytes_do_not_hold_what_there_is_without_a_limit(queen, start_small):
    facade, topic = start_small(queen.url), new_name()
    wires = [facade.connect() for _ in range(60)]
    ok(wires[0].create(topic, 1))
    push(queen, topic, b'"%b"' % (b"a" * (3 << 20)))
    for wire in wires:
        wire.send(fetch_request({0: 0}, topic, min_bytes=32 << 20, max_wait_ms=30_000))
    # A few may wait.
    eventually("the answers", lambda: not facade.is_running() or sum(wire.stays_silent(0) for wire in wires) < 5)
    assert facade.is_running() and ok(facade.connect().describe(topic))
