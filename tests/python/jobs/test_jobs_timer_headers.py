"""A timer's headers reach its message, and are stored as its payload is."""

import base64
import json

from conftest import eventually
from encrypted_queues import KEY, NEW_KEY, OLD_ID, OLD_KEY, ids_in_use
from job_site import HOUR_MS, QUEUE, Jobs, start
from kafka_wire import TOPIC
from store_features import OFF
from timer_site import schedule

HEADERS = {"traceparent": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", 'Ty"pe': "payé"}


def timer(key, delay_ms=0, **members):
    return schedule(key, delay_ms, queue=QUEUE, headers=HEADERS) | members


def test_the_message_of_a_timer_has_its_headers_and_a_peek_shows_them(job_store):
    jobs = start(job_store)
    assert jobs.send("POST", "timers", [timer("late", HOUR_MS), timer("plain", HOUR_MS, headers={})]).ignored == ""
    peeked = jobs.ok("GET", f"timers/{QUEUE}/late")
    assert (peeked["headers"], peeked["encrypted"]) == (HEADERS, False)
    assert json.loads(base64.b64decode(peeked["payload"])) == {"key": "late"}
    assert "headers" not in jobs.ok("GET", f"timers/{QUEUE}/plain")
    assert jobs.ok("POST", "transaction", {"operations": [], "timers": [timer("now")]})["success"]
    [message] = jobs.await_pop()
    assert (message["data"], list(message["headers"].items())) == ({"key": "now"}, list(HEADERS.items()))


def test_kafka_gets_the_headers_of_a_timer(start_node):
    node = start_node()
    jobs = Jobs(node.url, TOPIC)
    jobs.ok("POST", "timers", [timer("now", queue=TOPIC, partition="0")])
    jobs.await_pop()
    [record] = node.connect().records()
    assert list(record.headers) == [(name, value.encode()) for name, value in HEADERS.items()]


def test_headers_count_towards_the_size_of_a_timer(broker):
    jobs = Jobs(broker.url)
    payload = base64.b64encode(json.dumps("x" * (2**20 - 10)).encode()).decode()
    assert jobs.send("POST", "timers", [timer("large", payload=payload)]).status == 413
    assert jobs.send("POST", "timers", [timer("large", payload=payload, headers=None)]).status == 200


def test_headers_of_another_shape_or_without_the_feature_are_ignored_and_named(start_node):
    jobs = Jobs(start_node("http", **OFF).url)
    jobs.ok("PUT", "system/features", {"enable": ["timers"]})
    for number, (headers, why) in enumerate([(HEADERS, "timer-headers"), ({"a": 1}, "an object of strings")]):
        for route, member in ("timers", "operations"), ("transaction", "timers"):
            answer = jobs.send("POST", route, {"operations": []} | {member: [timer(f"{route}{number}", headers=headers)]})
            assert answer.ignored.startswith("headers (") and why in answer.ignored
            assert "headers" not in jobs.await_pop(autoAck="true")[0]


def test_the_headers_of_a_timer_are_encrypted_and_follow_a_change_of_key(start_node):
    node = start_node("http", **{KEY: OLD_KEY})
    jobs, secret, plain = Jobs(node.url), "a value that no file may show", "a value that the search finds"
    jobs.configure(encryptionEnabled=True)
    jobs.ok("POST", "timers", [timer("late", HOUR_MS, headers={"secret": secret}), timer("a", HOUR_MS, queue="open", headers={"a": plain})])
    assert node.stop() == 0
    stored = b"".join(file.read_bytes() for file in node.data_dir.rglob("*") if file.is_file())
    assert [text.encode() in stored for text in (plain, secret)] == [True, False]
    node.settings |= {KEY: NEW_KEY, f"{KEY}_PREVIOUS": OLD_KEY}
    node.restart()
    eventually("the old key to go", lambda: OLD_ID not in ids_in_use(node))
    del node.settings[f"{KEY}_PREVIOUS"]
    node.restart()
    peeked = jobs.ok("GET", f"timers/{QUEUE}/late")
    assert (peeked["headers"], peeked["encrypted"]) == ({"secret": secret}, True)
