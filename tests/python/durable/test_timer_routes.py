"""The routes of timers: their answers, mistakes and limits, the switches, tenants and roles. test_timers.py has the firing."""

import base64
import json
import os
import urllib.parse
import uuid
from datetime import datetime

import pytest
from conftest import eventually
from credentials import SECRET, TENANTS, token
from lock_clients import Api, brokers

MIB = 1 << 20
DAY_MS = 86_400_000


@pytest.fixture(scope="module")
def shared():
    with brokers(QUEEN_ENCRYPTION_KEY=os.urandom(32).hex()) as [node]:
        yield node


@pytest.fixture
def api(shared):
    return Api(shared.url)


@pytest.fixture
def queue():
    return uuid.uuid4().hex


def schedule(queue, key="k", data=b"{}", **members):
    payload = base64.b64encode(data).decode()
    return {"op": "schedule", "queue": queue, "timerKey": key, "delayMs": DAY_MS, "txn": "t", "payload": payload} | members


def cancel(queue, key="k"):
    return {"op": "cancel", "queue": queue, "timerKey": key}


def zstd_of_digits(count):
    """A zstd frame of `count` times the digit 1, in blocks that repeat a byte. It does not declare its size."""
    sizes = [min(128 * 1024, count - start) for start in range(0, count, 128 * 1024)]
    blocks = [(size << 3 | 2 | (at == len(sizes))).to_bytes(3, "little") + b"1" for at, size in enumerate(sizes, 1)]
    return b"\x28\xb5\x2f\xfd\x00\x38" + b"".join(blocks)


def keys_of(api, queue, query=""):
    return [row["timerKey"] for row in api.call("GET", f"timers/{queue}?{query}")["rows"]]


def refusal(api, route, body):
    status, _, error = api.send("POST", route, body)
    return status, error.get("code"), error.get("reason")


def test_a_timer_is_shown_replaced_and_cancelled_under_a_key_with_slashes(api, queue):
    key = 'a/b%2F é"/'
    path = f"timers/{queue}/{urllib.parse.quote(key)}"
    [first] = api.call("POST", "timers", [schedule(queue, key, b'{"n": 1.50}', partition="eu")])["results"]
    row = api.call("GET", path)
    promised = {name: first[name] for name in ("queue", "timerKey", "txn", "messageId", "deliverAt")}
    assert first == promised | {"ok": True, "status": "scheduled"} and first["timerKey"] == key
    assert row == promised | {
        "found": True, "partition": "eu", "payload": base64.b64encode(b'{"n": 1.50}').decode(), "payloadZstd": False,
        "encrypted": False, "producerSub": None, "attempts": 0, "lastError": None, "claimed": False,
        "createdAt": row["createdAt"], "updatedAt": row["createdAt"],
    }
    delay = datetime.fromisoformat(row["deliverAt"]) - datetime.fromisoformat(row["createdAt"])
    assert delay.total_seconds() == pytest.approx(86_400, abs=0.002)

    [second] = api.call("POST", "timers", {"operations": [schedule(queue, key, b"", op="reschedule", txn="u")]})["results"]
    assert second["status"] == "rescheduled" and second["messageId"] != first["messageId"]
    assert base64.b64decode(api.call("GET", path)["payload"]) == b"null"
    name = {"queue": queue, "timerKey": key}
    assert api.call("DELETE", f"{path}?txn=mine") == name | {"ok": True, "status": "cancelled", "txn": "u"}
    assert api.call("DELETE", f"{path}?txn=mine") == name | {"ok": False, "status": "absent", "txn": "mine"}
    assert api.call("DELETE", path)["txn"] is None
    assert api.call("GET", path) == name | {"found": False}
    assert api.call("POST", "timers", []) == {"results": []}


def test_the_list_has_pages_in_byte_order(api, queue):
    keys = ["Z", "a", *(f"k{number:03}" for number in range(120)), "é"]
    api.call("POST", "timers", [schedule(queue, key) for key in reversed(keys)])
    page = api.call("GET", f"timers/{queue}")
    assert [row["timerKey"] for row in page["rows"]] == keys[:100] and "payload" not in page["rows"][0]
    assert (page["truncated"], page["nextAfter"]) == (True, keys[99])
    assert keys_of(api, queue, f"after={keys[99]}") == keys[100:]
    assert (keys_of(api, queue, "limit=0"), keys_of(api, queue, "limit=99999&after=")) == (keys[:1], keys)
    for target in f"{queue}?after=%00", f"{queue}/%00", f"{queue}/%ff", "%0a":
        status, _, error = api.send("GET", f"timers/{target}")
        assert (status, error["code"]) == (400, "timers_bad_request"), target


def test_a_transaction_has_the_results_of_its_timers_last(api, queue):
    kv = [{"op": "get", "ns": "n", "key": queue}]
    body = {"operations": [{"type": "push", "queue": queue}], "kv": kv, "timers": [cancel(queue, "no"), schedule(queue)]}
    results = api.call("POST", "transaction", body)["results"]
    shown = [(result["index"], result["type"], result.get("opIndex"), result.get("status")) for result in results]
    assert shown == [(0, "push", None, None), (1, "kv", 0, None), (2, "timer", 0, "absent"), (3, "timer", 1, "scheduled")]
    assert api.call("POST", "transaction", {"timers": [cancel(queue)]})["results"][0]["status"] == "cancelled"


def test_every_mistake_is_refused_alone_and_in_a_transaction_and_nothing_is_scheduled(api, queue):
    def with_each(name, *values):
        return [schedule(queue) | {name: value} for value in values]

    of_server = ["messageId", "deliver_at", "delaySeconds", "producerSub", "tenant", "attempts", "claimToken", "_x"]
    mistakes = {
        (400, "timers_bad_body"): [7],
        (400, "timers_unknown_op"): with_each("op", None, "fire"),
        (400, "timers_server_field"): [schedule(queue, **{name: 1}) for name in of_server],
        (400, "timers_bad_field"): [
            *with_each("queue", None, "", "q" * 256), *with_each("timerKey", None, "", "\0", "k" * 1025, "\ud800"),
            *with_each("partition", "", 7), *with_each("delayMs", None, "1"), *with_each("txn", None, "", "t" * 65_536),
            *with_each("payloadZstd", 1),
        ],
        (400, "timers_bad_payload"): [
            *with_each("payload", None, {}, "e30", "!!!!"), *(schedule(queue, data=data) for data in (b"x", b"1 2", b'"\xff"')),
            schedule(queue, payloadZstd=True), schedule(queue, data=zstd_of_digits(10)[:-1], payloadZstd=True),
        ],
        (400, "timers_duplicate_in_call"): [cancel(queue, "first")],
        (403, "timers_horizon"): with_each("delayMs", 90 * DAY_MS + 0.5, 1e300),
        (413, "timers_payload_too_large"): [
            schedule(queue, data=b"1" * (MIB + 1)),
            *(schedule(queue, data=zstd_of_digits(size), payloadZstd=True) for size in (MIB + 1, 1024 * MIB)),
        ],
    }
    calls = [(expected, [schedule(queue, "first"), op]) for expected, ops in mistakes.items() for op in ops]
    calls += [((400, "timers_too_many_ops"), [schedule(queue, str(number)) for number in range(257)])]
    packed = [schedule(queue, str(number), zstd_of_digits(MIB), payloadZstd=True) for number in range(9)]
    calls += [((413, "timers_payload_too_large"), packed)]
    codes = {400: "timers_bad_request", 403: "timer_horizon_exceeded", 413: "payload_too_large"}
    for (status, reason), ops in calls:
        assert refusal(api, "timers", ops) == (status, codes[status], reason), json.dumps(ops)[:600]
        assert refusal(api, "transaction", {"timers": ops}) == (status, codes[status], codes[status])
    assert refusal(api, "timers", b"{") == (400, "timers_bad_request", "timers_bad_body")
    assert keys_of(api, queue) == []


def test_what_is_just_within_the_limits_is_taken(api, queue):
    ops = [
        schedule(queue, "k" * 1024, delayMs=90 * DAY_MS, txn="t" * 65_535),
        schedule(queue, "packed", zstd_of_digits(MIB), payloadZstd=True),
        schedule(queue, "past", b"7", delayMs=-1e300),
    ]
    assert [result["status"] for result in api.call("POST", "timers", ops)["results"]] == ["scheduled"] * 3
    assert base64.b64decode(api.call("GET", f"timers/{queue}/packed")["payload"]) == b"1" * MIB
    assert eventually("the timer that was due at once", lambda: api.payloads(queue)) == [7]


def test_a_payload_that_the_client_has_encrypted_is_refused_where_the_broker_encrypts(api, queue):
    envelope = schedule(queue, encrypted=True)
    assert api.call("POST", "timers", [envelope])["results"][0]["ok"]
    assert api.call("POST", "transaction", {"timers": [envelope]})["results"][0]["status"] == "rescheduled"
    api.call("POST", "configure", {"queue": queue, "options": {"encryptionEnabled": True}})
    assert refusal(api, "timers", [envelope]) == (400, "timers_bad_request", "timers_bad_field")
    assert refusal(api, "transaction", {"timers": [envelope]})[0] == 400
    api.call("POST", "timers", [schedule(queue)])
    row = api.call("GET", f"timers/{queue}/k")
    assert (row["encrypted"], row["payload"]) == (True, "e30=")


def test_the_switches_refuse_schedules_and_keys_but_no_cancel_and_outlast_a_restart(start_node, queue):
    node = start_node("http")
    api = Api(node.url)
    api.call("POST", "system/kv-timers", {"timersFire": False})
    api.call("POST", "timers", [schedule(queue), schedule(queue, "due", b"7", delayMs=0)])
    api.call("POST", "system/kv-timers", {"kv": False, "timersSchedule": False})
    node.restart()
    state = api.call("GET", "system/kv-timers")
    assert not (state["kvEnabled"] or state["timersScheduleEnabled"] or state["timersFireEnabled"])
    get = [{"op": "get", "ns": "n", "key": "k", "name": "k"}]
    for route, body, code in (
        ("timers", [schedule(queue)], "timers_disabled"), ("transaction", {"timers": [schedule(queue)]}, "timers_disabled"),
        ("kv", get, "kv_disabled"), ("locks", get, "kv_disabled"), ("transaction", {"kv": get}, "kv_disabled"),
    ):
        status, headers, error = api.send("POST", route, body)
        assert (status, error["code"], headers["retry-after"]) == (503, code, "5"), route
    assert api.call("POST", "timers", [cancel(queue)])["results"][0]["status"] == "cancelled"
    eventually("a timer that is overdue", lambda: node.get("/status")["timers"]["overdueMs"])
    assert (node.metric("queen_timers_firing"), node.metric("queen_kv_enabled"), keys_of(api, queue)) == (0, 0, ["due"])
    for body in {}, {"kv": 1}, {"enabled": True}:
        assert api.send("POST", "system/kv-timers", body)[0] == 400

    api.call("POST", "system/kv-timers", {"kv": True, "timersSchedule": True, "timersFireEnabled": True})
    assert eventually("the timer", lambda: api.payloads(queue)) == [7]
    assert api.lock("get", "k")["holders"] == [] and node.get("/status")["timers"]["fired"] == 1


def test_tenants_have_their_own_timers_limits_and_roles(start_node):
    node = start_node("http", JWT_ENABLED="true", JWT_SECRET=SECRET, QUEEN_TENANCY_HEADER="true", QUEEN_TIMERS_MAX="2")

    def caller(role, tenant=TENANTS[0]):
        return Api(node.url, authorization=f"Bearer {token(sub='ann', role=role, tenant_id=tenant)}")

    producer, reader, other = caller("write-only"), caller("read-only"), caller("read-write", TENANTS[1])
    producer.call("POST", "timers", [schedule("q", "a"), schedule("q", "b")])
    assert reader.call("GET", "timers/q/a")["producerSub"] == "ann"
    assert keys_of(other, "q") == [] and other.call("DELETE", "timers/q/a")["status"] == "absent"
    forbidden = (reader, "POST", "timers"), (reader, "DELETE", "timers/q/a"), (producer, "GET", "timers/q"), (other, "GET", "system/kv-timers")
    assert [api.send(method, route)[0] for api, method, route in forbidden] == [403] * 4

    assert refusal(producer, "timers", [schedule("q", "c")]) == (429, "timer_limit_exceeded", "timers_too_many")
    assert refusal(caller("read-write"), "transaction", {"timers": [schedule("q", "c")]})[:2] == (429, "timer_limit_exceeded")
    assert producer.call("POST", "timers", [schedule("q", "a")])["results"][0]["status"] == "rescheduled"

    node.call("PUT", f"system/durable/quota/{TENANTS[1]}", {"maxStoredBytes": 1000})
    assert other.call("POST", "timers", [schedule("q", "a", b"1" * 600)])["results"][0]["ok"]
    assert refusal(other, "timers", [schedule("q", "b", b"1" * 600)])[1] in ("timer_limit_exceeded", "storage_quota_exceeded")
    node.call("PUT", f"system/durable/quota/{TENANTS[1]}", {"maxMsgsPerSec": 1})
    eventually("the tenant's rate", lambda: refusal(other, "timers", [schedule("q", "a")])[1] == "rate_limited")
    assert other.call("DELETE", "timers/q/a")["status"] == "cancelled"


def test_a_store_without_the_feature_says_how_to_turn_it_on(start_node, queue):
    api = Api(start_node("http", QUEEN_STORE_FEATURES="none").url)
    status, _, error = api.send("POST", "timers", [schedule(queue)])
    assert (status, error["code"], error["reason"]) == (503, "timers_disabled", "feature_off")
    assert "/api/v1/system/features" in error["detail"]
    assert refusal(api, "transaction", {"timers": [schedule(queue)]})[:2] == (503, "timers_disabled")
    assert keys_of(api, queue) == [] and api.call("DELETE", f"timers/{queue}/k")["status"] == "absent"
    assert api.lock("acquire", "locks need no feature", ttlSeconds=1)["acquired"]
    api.call("PUT", "system/features", {"enable": ["timers"]})
    assert api.call("POST", "timers", [schedule(queue)])["results"][0]["ok"]
