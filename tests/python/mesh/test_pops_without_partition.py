"""An ephemeral pop without a partition waits for those of its own broker, and for those of the owner of `Default`."""

import concurrent.futures
import time

import pytest
from conftest import eventually
from mesh_nodes import call, nodes  # noqa: F401

PARTITIONS = ["Default", *(f"p{number}" for number in range(11))]
OPTIONS = {"implicit": None, "sharded": {"sharded": True}, "window": {"windowBuffer": {"ms": 5, "count": 3}}}
# After this time a pop no longer waits for its cancellation at the other broker.
CANCEL_S = 0.25


def push(node, partition, payload):
    call(node, "push", {"queue": "q", "partition": partition, "messages": [{"payload": payload}]})


def pop(node, query):
    return call(node, f"pop?queue=q&{query}")["messages"]


def owned(nodes, kind):  # noqa: F811
    """Makes the queue. Returns each node with its partitions, the owner of `Default` first."""
    if OPTIONS[kind]:
        call(nodes[0], "configure", {"queue": "q", "options": OPTIONS[kind]})
    for partition in PARTITIONS:
        push(nodes[0], partition, 0)
    found = [(node, [row["partition"] for row in call(node, "queues/q/depth")["partitions"]]) for node in nodes]
    for partition in PARTITIONS:
        assert pop(nodes[0], f"partition={partition}&autoAck=true")
    return sorted(found, key=lambda pair: "Default" not in pair[1])


@pytest.mark.parametrize("kind", OPTIONS)
def test_a_push_at_either_broker_wakes_it_and_each_message_arrives_once(nodes, kind):  # noqa: F811
    (owner, remote), (node, local), _ = owned(nodes, kind)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        # The last pops wait while their own broker has leased messages.
        for partition, acks in (local[0], "true"), (remote[0], "true"), (local[0], "false"), (remote[0], "false"):
            eventually("no waiting pop", lambda: owner.parked() == 0)
            waiting = [pool.submit(pop, node, f"wait=true&timeout=20000&autoAck={acks}") for _ in range(3)]
            eventually("a waiting pop", owner.parked)
            for number in range(3):
                push(owner, partition, number)
            assert sorted(message["payload"] for one in waiting for message in one.result()) == [0, 1, 2]
        call(node, "reset", {"queue": "q"})

        numbers, received, longest_s = list(range(60)), {local[0]: [], remote[0]: []}, 0
        pushers = [pool.submit(lambda name: [push(owner, name, number) for number in numbers], name) for name in received]
        while sum(map(len, received.values())) < 2 * len(numbers):
            started = time.monotonic()
            messages = pop(node, "wait=true&timeout=20000&autoAck=true&batch=5")
            longest_s = max(longest_s, time.monotonic() - started)
            assert messages, [pusher.result() for pusher in pushers]
            for message in messages:
                assert message["attempts"] == 1
                received[message["partition"]].append(message["payload"])
    keeps_order = longest_s < CANCEL_S and kind != "sharded"
    assert [got if keeps_order else sorted(got) for got in received.values()] == [numbers] * 2
    assert pop(node, "wait=true&timeout=20") == []
