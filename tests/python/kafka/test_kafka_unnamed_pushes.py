"""An HTTP push without a numbered partition, in a queue that Kafka's clients read."""

import json
import urllib.request

import pytest
from command import Cli
from conftest import TIMEOUT_S, eventually
from kafka_applications import Reader
from kafka_groups import Group
from kafka_wire import GROUP, TOPIC, ok
from timer_site import schedule

WIDTH = 8
# The partition in which Java's producer puts the key "foobar": its hash is -790332482.
OF_FOOBAR = (-790332482 & 0x7FFFFFFF) % WIDTH


def push(node, payload, **members):
    [result] = node.call("POST", "push", {"items": [{"queue": TOPIC, "payload": payload, **members}]})
    return result


def transact(node, *items):
    operations = [{"type": "push", "queue": TOPIC, **item} for item in items]
    return node.call("POST", "transaction", {"operations": operations})["results"]


def test_the_answer_the_command_and_the_log_say_that_kafka_does_not_get_a_push(node):
    assert "warning" not in push(node, 0, partition="0") | push(node, 1)
    ok(node.connect().describe())
    assert "warning" not in push(node, 2, partition="0")
    for result in push(node, 3), push(node, 4, partition="eu"), *transact(node, {"payload": 5}):
        assert "kafkaPartitioner" in result.get("warning", "")
    _, errors = Cli(node.url).run("push", TOPIC, "6")
    assert "Kafka's consumers do not get this" in errors
    node.stop()
    [line] = [line for line in node.log if "kafkaPartitioner" in line]
    assert "WARN" in line and TOPIC in line


def test_a_timer_warns_when_it_is_scheduled_and_the_log_does_once(node):
    ok(node.connect().create(width=WIDTH))
    timers = [schedule("a", 3_600_000, queue=TOPIC), schedule("b", 3_600_000, queue=TOPIC, partition="0"), schedule("c", 1)]
    alone = node.call("POST", "timers", {"operations": timers})["results"]
    in_transaction = node.call("POST", "transaction", {"operations": [], "timers": timers})["results"]
    for results in alone, in_transaction:
        assert ["kafkaPartitioner" in result.get("warning", "") for result in results] == [True, False, False]
    node.stop()
    [line] = [line for line in node.log if "kafkaPartitioner" in line]
    assert "WARN" in line and TOPIC in line


def test_a_redrive_and_a_cycle_of_a_stream_warn_too(node):
    ok(node.connect().create(width=WIDTH))
    node.call("POST", "configure", {"queue": "jobs", "options": {"retryLimit": 0}})

    def give_up(queue):
        node.push(1, partition=f"of-{queue}", queue=queue)
        [message] = node.call("GET", f"pop/queue/{queue}/partition/of-{queue}")["messages"]
        node.call("POST", "ack", {**{name: message[name] for name in ("transactionId", "partitionId", "leaseId")}, "status": "dlq"})
        return message

    partition_id = give_up("jobs")["partitionId"]
    assert "Kafka's consumers do not get this" in Cli(node.url).run("dlq", "redrive", "jobs", "--to", TOPIC, "--yes")[1]
    retried = node.call("POST", "messages/{partitionId}/{transactionId}/retry".format(**give_up(TOPIC)), {})
    assert "kafkaPartitioner" in retried["replayedAs"]["warning"]

    def stream(route, **body):
        with urllib.request.urlopen(f"{node.url}/streams/v1/{route}", json.dumps(body).encode(), TIMEOUT_S) as response:
            return json.load(response)

    query_id = stream("queries", name="copy", source_queue="jobs", config_hash="one")["query_id"]
    items = [{"queue": TOPIC, "payload": 1}, {"queue": TOPIC, "partition": "0", "payload": 2}]
    results = stream("cycle", query_id=query_id, partition_id=partition_id, push_items=items)["push_results"]
    assert ["warning" in result for result in results] == [True, False]


@pytest.mark.parametrize("path", ["shards", "facade", "postgres"])
def test_what_kafka_does_not_get_is_the_lag_of_http_groups_only(request, start_node, path):
    store = {"DATABASE_URL": request.getfixturevalue("database")} if path == "postgres" else {}
    node = start_node(mode="facade" if path == "facade" else "shards", **store)
    wire = node.connect()
    ok(wire.create(width=WIDTH))
    assert node.pop(group="http") == []
    node.push(0, 1)
    node.push(0, partition=7)
    ok(Group(wire).commit({0: 1}))
    for partition in "Default", "07", "-1", "100000":
        push(node, 2, partition=partition)
    expected = {GROUP: 2, "http": 7}

    def in_metrics():
        with urllib.request.urlopen(f"{node.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
            lines = [line for line in response.read().decode().splitlines() if line.startswith("queen_durable_pending_messages")]
        return {name: sum(float(line.split()[-1]) for line in lines if f'"{name}"' in line) for name in expected}

    listed = {group["name"]: group["totalLag"] for group in node.call("GET", "consumer-groups")}
    assert {name: listed[name] for name in expected} == expected
    depths = {name: node.call("GET", f"resources/queues/{TOPIC}/depth?group={name}")["pending"] for name in expected}
    assert depths == expected
    eventually("the metrics", lambda: in_metrics() == expected)


def test_a_queue_can_hash_pushes_onto_its_numbered_partitions(node):
    wire = node.connect()
    ok(wire.create(width=WIDTH))
    node.configure(kafkaPartitioner="hash")
    node.restart()
    assert node.call("GET", f"resources/queues/{TOPIC}")["options"]["kafkaPartitioner"] == "hash"
    first, again = (push(node, 1, transactionId="once") for _ in range(2))
    assert (first["status"], again["status"], again["partition"]) == ("queued", "duplicate", first["partition"])
    assert "warning" not in first
    assert Cli(node.url).json("push", TOPIC, "2")["partition"] == first["partition"]
    assert node.connect().values(int(first["partition"])) == [b"1", b"2"]

    both = [{"payload": 3, "partition": "foobar"}, {"payload": 4, "partition": str(OF_FOOBAR)}]
    pushed = node.call("POST", "push", {"items": [{"queue": TOPIC, **item} for item in both]})
    for results in pushed, transact(node, *both):
        assert [result.get("partition") for result in results] == [str(OF_FOOBAR), None]
    assert sorted(node.connect().values(OF_FOOBAR)[-4:]) == [b"3", b"3", b"4", b"4"]


def test_with_the_preset_for_events_a_running_consumer_gets_every_push_and_timer(node):
    node.configure(preset="events")
    names = [{}, {"partition": "3"}, *({"partition": f"customer-{number}"} for number in range(9))]
    with Reader(node, TOPIC) as reader:
        assert reader.read_to_end() == [[]] * WIDTH
        assert not any("warning" in push(node, number, **name) for number, name in enumerate(names))
        node.call("POST", "timers", {"operations": [schedule(str(number), 1, queue=TOPIC, **name) for number, name in enumerate(names)]})
        eventually("all records", lambda: reader.count(0.02) == 2 * len(names))
