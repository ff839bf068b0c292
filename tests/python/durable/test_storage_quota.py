"""Keys, timers, traces and dead letters count toward a tenant's `maxStoredBytes`."""

import base64

import pytest
from conftest import eventually
from limited_memory import at_once
from spool_node import SpoolNode, item

TENANT, OTHER = "11111111-1111-4111-8111-111111111111", "22222222-2222-4222-8222-222222222222"
LIMIT = 1 << 20
VALUE = "x" * 60_000
# So many values fit into the limit.
FITTING = 17
OVER = (403, "storage_quota_exceeded")


@pytest.fixture(params=["sqlite", "postgres"])
def node(request, tmp_path):
    store = {"DATABASE_URL": request.getfixturevalue("database")} if request.param == "postgres" else {}
    with SpoolNode(tmp_path, QUEEN_TENANCY_HEADER="true", **store) as node:
        yield node


def limit(node):
    node.call("PUT", f"system/durable/quota/{TENANT}", {"maxStoredBytes": LIMIT})


def post(node, route, body, tenant=TENANT):
    """True if it is served, or else the status and the code of the error."""
    status, answer = node.send("POST", route, body, tenant)
    return status < 300 or (status, answer["code"])


def put(key, value=VALUE, namespace="n"):
    return {"op": "put", "ns": namespace, "key": key, "value": value, "forever": True}


def schedule(key):
    payload = base64.b64encode(f'"{VALUE}"'.encode()).decode()
    return {"op": "schedule", "queue": "q", "timerKey": key, "delayMs": 86_400_000, "txn": "t", "payload": payload}


def trace():
    return {"transactionId": "t", "partitionId": OTHER, "data": [VALUE]}


def served(write, most=400):
    """How many writes are served before the first is refused for the quota."""
    answers = map(write, range(most))
    count, refusal = next(((count, answer) for count, answer in enumerate(answers) if answer is not True), (most, None))
    assert refusal == OVER
    return count


def test_keys_cannot_grow_beyond_the_limit_while_all_else_goes_on(node):
    limit(node)
    answers = at_once(40, lambda number: post(node, "kv", [put(f"k{number}")]))
    keys = [f"k{number}" for number, answer in enumerate(answers) if answer is True]
    assert set(answers) == {True, OVER} and 0 < len(keys) <= FITTING
    served(lambda number: post(node, "kv", [put(f"l{number}")]), FITTING)
    assert post(node, "transaction", {"kv": [put("m")]}) == post(node, "timers", [schedule("a")]) == OVER
    assert post(node, "traces", trace()) == post(node, "push", {"items": [item(VALUE)]}) == OVER

    assert post(node, "kv", [put("m")], OTHER) is True
    assert all(post(node, "kv", [put(keys[0], "y" * len(VALUE))]) is True for _ in range(FITTING))
    assert post(node, "locks", [{"op": "acquire", "name": "l", "ttlSeconds": 60}]) is True
    assert post(node, "kv", [put("qk:group:g:t:0", namespace="queen-kafka")]) is True
    assert post(node, "kv", [{"op": "delete", "ns": "n", "key": keys[0]}]) is True


def test_locks_and_the_keys_of_facades_have_a_bound_of_their_own(node):
    limit(node)

    def write(number):
        return post(node, "kv", [put(f"qk:{number}-{at}", namespace="queen-kafka") for at in range(20)])

    assert 6 <= served(write, 20) <= 13
    assert post(node, "kv", [put(f"{at}#0", namespace="queen-locks") for at in range(200)]) == OVER
    assert post(node, "kv", [put("k")]) is True


def test_traces_cannot_grow_beyond_the_limit(node):
    limit(node)
    assert 0 < served(lambda _: post(node, "traces", trace())) <= FITTING


def test_a_timer_can_be_replaced_at_the_limit(node):
    limit(node)
    assert post(node, "timers", [schedule("a")]) is True
    assert served(lambda number: post(node, "kv", [put(f"k{number}")])) < FITTING
    assert post(node, "timers", [schedule("a")]) is True


def test_what_was_stored_before_a_start_is_measured(node):
    """Each kind is a quarter of the limit, so a push only fails if all of them count."""
    for number in range(4):
        assert post(node, "timers", [schedule(f"t{number}")]) is post(node, "traces", trace()) is True
    for first in range(0, 1500, 250):
        assert post(node, "kv", [put(f"k{number}", "x" * 100) for number in range(first, first + 250)]) is True
    assert post(node, "push", {"items": [item("x" * 240_000, transactionId="t")]}) is True
    popped = node.send("GET", "pop/queue/q", tenant=TENANT)[1]
    assert post(node, "ack", {"transactionId": "t", "partitionId": popped["partitionId"], "status": "dlq"}) is True
    limit(node)
    node.restart()
    # The ack rolls it back, so it stores nothing while the limit is not known.
    probe = [put(f"probe{at}") for at in range(2)]
    missing = {"type": "ack", "transactionId": "t", "partitionId": OTHER}
    eventually("the survey", lambda: post(node, "transaction", {"kv": probe, "operations": [missing]}) == OVER)
    assert post(node, "push", {"items": [item("x" * 120_000)]}) == OVER


def test_the_error_of_an_ack_is_cut_if_it_does_not_fit(node):
    limit(node)
    assert node.offer(item(1), tenant=TENANT) == "queued"
    [message] = node.send("GET", "pop/queue/q", tenant=TENANT)[1]["messages"]
    ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
    assert node.send("POST", "ack", ack | {"status": "dlq", "error": "é" * LIMIT}, TENANT)[1][0]["success"]
    [letter] = node.send("GET", "dlq?queue=q", tenant=TENANT)[1]["messages"]
    assert len(letter["errorMessage"]) == 512
