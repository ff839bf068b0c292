"""Ephemeral queues neither drop nor repeat a message that a consumer waits for or holds."""

import http.client
import json

import pytest
from conftest import TIMEOUT_S, eventually
from rembus_fixtures import start  # noqa: F401

WAITING_POP = "pop?queue=q&wait=true&timeout=300000"


def send(broker, route, body=None):
    connection = http.client.HTTPConnection(broker.url.removeprefix("http://"), timeout=TIMEOUT_S)
    connection.request("POST" if body else "GET", f"/api/v1/ephemeral/{route}", body and json.dumps(body))
    return connection


def answer(connection):
    with connection.getresponse() as response:
        assert response.status < 300, response.read()
        return json.load(response)


def call(broker, route, body=None):
    return answer(send(broker, route, body))


def push_of(payloads, partition="Default"):
    return {"queue": "q", "partition": partition, "messages": [{"payload": payload} for payload in payloads]}


def sharded_with_pops(start, options, pops):  # noqa: F811
    broker = start(QUEEN_DATA_SHARDS="4")
    call(broker, "configure", {"queue": "q", "options": {"sharded": True, **options}})
    waiting = [send(broker, WAITING_POP + "&autoAck=true") for _ in range(pops)]
    eventually("the looks", lambda: broker.parked() >= 4)
    # Each passes through all shards, behind the pops.
    for _ in range(pops):
        call(broker, "pop?queue=q")
    return broker, waiting


@pytest.mark.parametrize("policy", ["reject", "dropOldest"])
@pytest.mark.parametrize(("bound", "partitions"), [({"maxLength": 10}, 1), ({"maxLength": 10}, 4), ({"maxBytes": 20}, 2)])
def test_waiting_pops_of_a_sharded_queue_get_more_than_it_holds(start, policy, bound, partitions):  # noqa: F811
    broker, waiting = sharded_with_pops(start, {"policy": policy, **bound}, 40)
    pushes = [push_of(range(10 * n, 10 * n + 10), f"p{n % partitions}") for n in range(1, 5)]
    assert [push["status"] for push in call(broker, "exchange", {"pushes": pushes})["pushes"]] == [201] * 4
    assert broker.row("q")["drops"]["bounds"] == 0
    assert sorted(answer(pop)["messages"][0]["payload"] for pop in waiting) == list(range(10, 50))


def test_pushes_that_wait_for_pops_keep_their_order_and_the_bounds(start):  # noqa: F811
    broker, _waiting = sharded_with_pops(start, {"maxLength": 10}, 5)
    pushes = [push_of(payloads) for payloads in (range(9), range(9, 14), [14], [15])]
    assert [push["status"] for push in call(broker, "exchange", {"pushes": pushes})["pushes"]] == [201, 201, 201, 429]
    assert [message["payload"] for message in call(broker, "pop?queue=q&batch=99")["messages"]] == list(range(5, 15))


def test_a_new_lease_time_applies_to_new_leases_only(broker):
    call(broker, "configure", {"queue": "q", "options": {"leaseSeconds": 3600}})
    call(broker, "push", push_of(["long", "short"]))
    [long] = call(broker, "pop?queue=q")["messages"]
    call(broker, "configure", {"queue": "q", "options": {"leaseSeconds": 1}})
    for attempts in (1, 2):
        [short] = call(broker, WAITING_POP)["messages"]
        assert (short["payload"], short["attempts"]) == ("short", attempts)
    assert call(broker, "ack", {"queue": "q", "acks": [{"id": long["id"]}]})["results"][0]["outcome"] == "acked"
