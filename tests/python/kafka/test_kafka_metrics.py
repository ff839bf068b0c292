"""The metrics see what Kafka's clients do."""

import re
import urllib.request

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch
from kafka_groups import Group
from kafka_wire import TOPIC, fetch_request, ok

DELIVERIES = 'queen_delivery_seconds_count{kind="durable"}'
DURATION = "queen_kafka_request_duration_seconds"
RELEASED_BOUNDS_MS = (
    0.5, 1, 1.5, 2, 2.5, 3, 4, 5, 7.5, 10, 15, 20, 30, 50, 100, 250, 500, 1000, 5000, 15_000, 60_000, 300_000, 900_000,
    3_600_000,
)


def page(node):
    with urllib.request.urlopen(f"{node.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
        return response.read().decode()


def test_each_api_has_a_histogram_of_its_times(node, wire):
    for _ in range(3):
        wire.append(batch(b"a"))
    ok(wire.ask(fetch_request({0: 3}, max_wait_ms=120)))
    Group(wire).enter()
    counts = dict(re.findall(rf'^{DURATION}_count{{api="(\w+)"}} (\d+)$', page(node), re.MULTILINE))
    assert counts == dict(re.findall(r'^queen_kafka_requests_total{api="(\w+)"} (\d+)$', page(node), re.MULTILINE))
    assert (counts["Produce"], counts["Fetch"], counts["SyncGroup"]) == ("3", "1", "1")
    assert f'{DURATION}_bucket{{api="Fetch",le="0.1"}} 0\n' in page(node)
    assert node.metric(f'{DURATION}_bucket{{api="Fetch",le="60"}}') == 1
    assert node.metric(f'{DURATION}_sum{{api="Fetch"}}') >= 0.12


@pytest.mark.parametrize("kind", ["durable", "ephemeral"])
def test_the_buckets_of_deliveries_begin_at_50_microseconds_and_keep_the_released_ones(node, kind):
    bounds = re.findall(rf'^queen_delivery_seconds_bucket{{kind="{kind}",le="([\d.]+)"}}', page(node), re.MULTILINE)
    assert bounds[0] == "0.00005"
    assert set(bounds) > {f"{bound_ms / 1000:g}" for bound_ms in RELEASED_BOUNDS_MS}


def test_a_record_counts_once_for_each_kafka_consumer_and_a_replay_does_not(node, wire):
    wire.append(batch(b"a", b"b", b"c"))
    node.push("d")
    first, second = node.connect(), node.connect()
    assert len(first.values()) == 4
    assert node.metric(DELIVERIES) == 4, "they have waited for a consumer"
    assert len(first.values()) == len(second.values()) == 4
    assert node.metric(DELIVERIES) == 4

    wire.append(batch(b"e", b"f"))
    assert len(first.values()) == len(second.values()) == len(first.values()) == 6
    assert node.metric(DELIVERIES) == 8
    node.restart()
    assert len(node.connect().values()) == 6
    assert node.metric(DELIVERIES) == 0


def queues_with_a_backlog_of_queue_mode(node):
    """Waits for the first survey of a broker."""
    series = r'^queen_durable_pending_messages{queue="([^"]*)",group="__QUEUE_MODE__"} [1-9]'
    return set(eventually("backlogs", lambda: re.findall(series, page(node), re.MULTILINE)))


def test_queue_mode_has_a_backlog_only_where_somebody_has_popped(store, start_node):
    node = start_node(**store)
    wire = node.connect()
    ok(wire.create())
    wire.append(batch(b"a"))
    assert wire.values() == [b"a"]
    for queue in "popped-while-empty", "given-up":
        assert not node.call("GET", f"pop/queue/{queue}?wait=false")
    for queue in "popped-while-empty", "given-up", "popped", "never-popped":
        node.push(1, 2, queue=queue)
    assert node.call("GET", "pop/queue/popped?batch=1&autoAck=true")
    node.call("DELETE", "consumer-groups/__QUEUE_MODE__/queues/given-up")
    node.restart()
    assert queues_with_a_backlog_of_queue_mode(node) == {"popped", "popped-while-empty"}
    # Every queue has a size.
    assert all(line.startswith("queen_queue_") for line in page(node).splitlines() if f'queue="{TOPIC}"' in line)
