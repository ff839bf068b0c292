"""Who gets how much of a client quota, and who waits for it."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_rights import SETTINGS
from kafka_wire import ok
from rembus_link import ACK, ACKED, PUBLICATION, Link, new_id
from stream_queries import Query, ack_of
from users import Operator

API = "/api/v1"


@pytest.fixture
def node(start_node):
    return start_node(**SETTINGS, QUEEN_DATA_SHARDS="2")


@pytest.fixture
def operator(node):
    return Operator(node.url)


@pytest.fixture
def ann(operator):
    return operator.add_user("ann", roles=["read-write"])


def push(caller, *payloads, queue="q", partition="0"):
    items = [{"queue": queue, "partition": partition, "payload": payload} for payload in payloads]
    return caller.call("POST", f"{API}/push", {"items": items})[0]


async def test_http_and_rembus_get_a_share_while_kafka_keeps_the_quota_in_debt(node, operator, ann):
    wire = node.connect(ann.key)
    ok(node.connect(operator.key).create())
    operator.set_quota("ann", producerByteRate=1000)
    wire.append(batch(bytes(900_000)))
    assert [push(ann, payload) for payload in (1, "x" * 100_000, 1)] == [201, 201, 429]
    link = await Link.open(node, additional_headers={"Authorization": f"Bearer {ann.key}"})
    await link.send(PUBLICATION | ACKED, new_id(), "news", [1])
    assert await link.receive_kind(ACK, TIMEOUT_S)
    await link.socket.close()


def test_a_request_without_messages_is_not_throttled(operator, ann):
    operator.set_quota("ann", producerByteRate=10, consumerByteRate=10)
    assert push(ann, "x" * 10_000) == 201
    ann.ok("GET", f"{API}/pop/queue/q")
    entry = {"queue": "q", "partition": "0"}
    assert (push(ann, 1), ann.call("POST", f"{API}/fetch", {"entries": [entry | {"offset": 0}]})[0]) == (429, 429)
    assert push(ann) == 201
    ann.ok("POST", f"{API}/timers", {"operations": [{"op": "cancel", "queue": "q", "timerKey": "k"}]})
    ann.ok("POST", f"{API}/ephemeral/push", {"queue": "q", "messages": []})
    ann.ok("POST", f"{API}/fetch", {"entries": [entry | {"atTimestamp": 0}]})


def test_a_fetch_without_messages_is_not_charged(operator, ann):
    assert push(ann, 1) == 201
    operator.set_quota("ann", consumerByteRate=1)
    entry = {"queue": "q", "partition": "0"}
    ann.ok("POST", f"{API}/fetch", {"watch": {"queue": "q"}})
    ann.ok("POST", f"{API}/fetch", {"entries": [entry | {"atTimestamp": 0}]})
    ann.ok("POST", f"{API}/fetch", {"entries": [entry | {"offset": 0}], "maxBytes": 0})
    assert ann.ok("GET", f"{API}/pop/queue/q")["messages"]


def test_a_cycle_waits_for_its_quota_unless_its_lease_would_end_first(operator, ann):
    query = Query(ann, "source")

    def leased(partition, lease_s):
        query.at(operator).push(1, partition=partition)
        messages = query.pop(partition, lease_s)
        output = [{"queue": query.sink, "payload": partition}]
        return lambda: query.send("cycle", partition_id=messages[0]["partitionId"], ack=ack_of(messages), push_items=output)

    paid, short, revoked = leased("paid", 3600), leased("short", 100), leased("revoked", 3600)
    operator.set_quota("ann", producerByteRate=10_000)
    assert push(ann, "x" * 20_000) == 201
    assert paid()[1].get("success")
    operator.set_quota("ann", producerByteRate=100)
    assert (push(ann, "x" * 100_000), short()[0]) == (201, 429)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(revoked)
        with pytest.raises(TimeoutError):
            waiting.result(0.3)
        assert push(ann, 1) == 429
        operator.deny("ann", "write", query.sink)
        operator.set_quota("ann")
        assert waiting.result()[0] == 403
    assert query.output() == ["paid"]


@pytest.mark.parametrize("way", ["pop", "waiting pop", "fetch", "ephemeral pop", "waiting ephemeral pop", "exchange"])
def test_a_response_has_at_most_ten_seconds_of_the_quota_or_one_message(node, operator, ann, way):
    is_ephemeral = "ephemeral" in way or way == "exchange"

    def fill(queue, payloads):
        for partition in "01":
            if is_ephemeral:
                messages = [{"payload": payload} for payload in payloads]
                operator.ok("POST", f"{API}/ephemeral/push", {"queue": queue, "partition": partition, "messages": messages})
            else:
                assert push(operator, *payloads, queue=queue, partition=partition) == 201

    def read(queue):
        if way == "fetch":
            entries = [{"queue": queue, "partition": partition, "offset": 0} for partition in "01"]
            return [it for entry in ann.ok("POST", f"{API}/fetch", {"entries": entries})["entries"] for it in entry["records"]]
        if way == "exchange":
            return ann.ok("POST", f"{API}/ephemeral/exchange", {"pop": {"queue": queue, "batch": 1000}})["messages"]
        target = f"ephemeral/pop?queue={queue}" if is_ephemeral else f"pop/queue/{queue}?partitions=2"
        return ann.ok("GET", f"{API}/{target}&batch=1000&wait={json.dumps('waiting' in way)}")["messages"]

    # Each rate has a meter of its own.
    for rate, (size, count) in enumerate([(1, 900), (3000, 20), (12_000, 1), (50_000, 2)], 2000):
        operator.set_quota("ann", consumerByteRate=rate)
        with ThreadPoolExecutor() as pool:
            if waiting := "waiting" in way and pool.submit(read, f"q{rate}"):
                eventually("the wait", lambda: node.metric("queen_shard_parked_pops" if is_ephemeral else "queen_parked_long_polls"))
            fill(f"q{rate}", ["x" * size] * count)
            messages = waiting.result() if waiting else read(f"q{rate}")
        if count > 2:
            assert len(messages) > 1 and len(json.dumps(messages, separators=",:")) <= 10 * rate, size
        else:
            assert len(messages) == 1, size
