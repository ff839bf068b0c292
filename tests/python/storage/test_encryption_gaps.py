"""Encryption is never off without a word, and with QUEEN_ENCRYPTION_REQUIRED it is never off."""

import base64
import contextlib
import os
import sqlite3
import subprocess

import pytest
from conftest import TIMEOUT_S, eventually
from encrypted_queues import KEY, NEW_KEY, OLD_ID, OLD_KEY, PREVIOUS, configure, ids_in_use, keys, messages
from kafka_batches import batch
from kafka_wire import TOPIC, ok
from outages import Postgres
from spool_node import SpoolNode

from perf.lib.harness.postgres import query

REQUIRED = "QUEEN_ENCRYPTION_REQUIRED"
HOUR_MS = 3_600_000


@pytest.fixture
def start(tmp_path):
    """Starts brokers without a Kafka port."""
    with contextlib.ExitStack() as nodes:
        yield lambda name="node", **settings: nodes.enter_context(SpoolNode(tmp_path / name, **settings))


def queen(node, *arguments):
    command = [os.environ["QUEEN_BIN"], *arguments, "--url", node.url]
    return subprocess.run(command, env={}, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def has_the_option(node, queue):
    return node.call("GET", f"resources/queues/{queue}")["options"]["encryptionEnabled"]


def bury(node, queue):
    [message] = node.call("GET", f"pop/queue/{queue}?batch=1")["messages"]
    ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
    assert node.call("POST", "ack", {**ack, "status": "dlq", "error": "no"})[0]["dlq"]


def schedule(node, queue):
    timer = {"op": "schedule", "queue": queue, "timerKey": "t", "delayMs": HOUR_MS, "txn": "t"}
    assert node.call("POST", "timers", [timer | {"payload": base64.b64encode(b"1").decode()}])["results"][0]["ok"]


def test_each_way_to_end_the_encryption_of_a_queue_is_logged(start, store):
    node = start(**store, **{KEY: OLD_KEY})
    changes = {
        "switched": {"options": {"encryptionEnabled": False}},
        "reset": {"options": {"encryptionEnabled": None}},
        "replaced": {"mode": "replace", "options": {}},
        "kept": {"options": {"leaseTime": 5}},
    }
    for queue in [*changes, "deleted"]:
        configure(node, queue)
    for queue, change in changes.items():
        node.call("POST", "configure", {"queue": queue, **change})
    node.call("DELETE", "resources/queues/deleted")
    assert "WARN" in node.logged("an encrypted queue is being deleted")[0]
    warnings = "".join(line for line in node.log if "WARN" in line and "encryptionEnabled is turned off" in line)
    assert [queue for queue in changes if f'"{queue}"' in warnings] == ["switched", "reset", "replaced"]


@pytest.mark.parametrize("settings", [{}, {KEY: f'"{OLD_KEY}"', "QUEEN_STORE_FEATURES": "none"}], ids=["no key", "in quotes"])
def test_without_a_key_the_command_warns_and_the_queue_is_counted(start, settings):
    node = start(**settings)
    assert keys(node)["queuesWithPlaintext"] == 0
    done = queen(node, "queue", "set", "q", "encryptionEnabled=true")
    assert done.returncode == 0 and "not encrypted" in done.stderr and KEY in done.stderr
    eventually("a count", lambda: keys(node)["queuesWithPlaintext"] == 1)
    assert "no encryption key" in queen(node, "check", "health").stdout


def test_a_queue_that_is_made_for_encrypted_letters_is_encrypted_and_a_plain_one_is_logged(start):
    node = start(**{KEY: OLD_KEY})
    node.push("first", queue="existing")
    for source, option, target in ("on", True, "new"), ("off", False, "newer"), ("other", True, "existing"):
        configure(node, source)
        node.push("secret", queue=source)
        bury(node, source)
        configure(node, source, encryptionEnabled=option)
        assert node.call("POST", "dlq/redrive", {"queue": source, "toQueue": target})["redriven"] == 1
    assert messages(node, "new") == messages(node, "newer") == [("secret", True)]
    [warning] = node.logged("encrypted dead letters are put back")
    assert "existing" in warning and not has_the_option(node, "existing")
    bury(node, "existing")
    node.call("POST", "dlq/redrive", {"queue": "existing", "toQueue": "plain"})
    assert messages(node, "plain") == [("first", False)]


def test_a_spooled_push_lists_its_key_and_stays_encrypted_although_its_queue_is_deleted(start):
    node = start(**{KEY: OLD_KEY})
    configure(node, "q")
    node.maintenance(True)
    node.buffer("secret")
    node.call("DELETE", "resources/queues/q")
    node.restart(**{KEY: NEW_KEY, PREVIOUS: OLD_KEY})
    assert {"id": OLD_ID, "queues": 0, "written": False, "spooled": True, "missing": False} in keys(node)["keysInUse"]
    node.drain()
    assert messages(node, "q") == [("secret", True)]
    eventually("the end of the old key", lambda: OLD_ID not in ids_in_use(node))


@pytest.mark.parametrize("write", ["message", "spooled", *(pytest.param(it, marks=pytest.mark.full) for it in ("letter", "timer"))])
def test_plaintext_from_a_broker_without_a_key_that_learns_late_of_the_option_is_counted(start, database, write):
    keyless = start(DATABASE_URL=database, QUEEN_CACHE_REFRESH_INTERVAL_MS=str(HOUR_MS))
    keyless.push("early", queue="q")
    keyless.maintenance(write == "spooled")
    keyless.restart()
    keys(keyless)
    keyless.call("POST", "configure", {"queue": "q", "options": {}})
    # Another broker turns the option on and ends its pass. A real one takes 15 s for that.
    query(database, """
        UPDATE queen.queue SET options = replace(options, '"encryption_enabled":false', '"encryption_enabled":true');
        DELETE FROM queen.queue_key""")
    writes = {
        "message": lambda: keyless.push("late", queue="q"),
        "letter": lambda: bury(keyless, "q"),
        "timer": lambda: schedule(keyless, "q"),
        "spooled": lambda: keyless.buffer("late"),
    }
    writes[write]()
    eventually("a count", lambda: keys(keyless)["queuesWithPlaintext"] == 1)
    keyless.logged("has got payloads in plain")


@pytest.mark.full
def test_plaintext_that_is_written_after_the_pass_of_another_broker_is_encrypted_later(start, database):
    keyless = start("keyless", DATABASE_URL=database, QUEEN_CACHE_REFRESH_INTERVAL_MS=str(HOUR_MS))
    keyless.push("early")
    keyed = start("keyed", DATABASE_URL=database, **{KEY: OLD_KEY})
    with keyless.frozen():
        configure(keyed)
        eventually("a pass", lambda: messages(keyed) == [("early", True)] and keys(keyed)["queuesWithPlaintext"] == 0)
    # It may have learned of the key by now.
    is_stored = keyless.offer({"queue": TOPIC, "partition": "0", "payload": "late"}) == "queued"
    eventually("another pass", lambda: messages(keyed) == [("early", True), ("late", True)][:1 + is_stored])


def test_what_a_broker_without_the_key_has_spooled_is_counted_and_stored_in_order_once_it_has_one(start, own_server):
    node = start(DATABASE_URL=own_server, QUEEN_SPOOL_ON_OUTAGE="true", **{KEY: OLD_KEY})
    configure(node, "q")
    node.push(0, partition="Default", queue="q")
    query(own_server, "DELETE FROM queen.queue_key WHERE key_id = 0")
    with Postgres(own_server).away(node):
        node.restart(**{KEY: ""})
        node.buffer(1, 2, 3, 4)
        node.buffer("served", queue="other")
    node.wait_until_drained()
    assert (len(node.files("failed")), node.payloads("other")) == (4, ["served"])
    node.restart()
    eventually("a count", lambda: keys(node)["queuesWithPlaintext"] == 1)
    node.maintenance(True)
    node.restart(**{KEY: OLD_KEY})
    node.buffer(5)
    node.drain()
    assert (messages(node, "q"), node.files("failed")) == ([(number, True) for number in range(6)], [])


def test_where_it_is_required_every_queue_is_encrypted_whatever_clients_say(start_node, store):
    node = start_node(**store, **{KEY: OLD_KEY})
    node.push("old", queue="old")
    node.settings[REQUIRED] = "true"
    node.restart()
    assert configure(node, "refused", encryptionEnabled=False)["encryptionActive"]
    assert node.call("POST", "configure", {"queue": "refused", "mode": "replace", "options": {}})["encryptionActive"]
    assert node.call("POST", "configure", {"queue": "absent", "ifAbsent": True, "options": {}})["encryptionActive"]
    wire = node.connect()
    ok(wire.create(TOPIC))
    wire.append(batch(b"1"))
    for queue in "old", "refused", "pushed":
        node.push("new", queue=queue)
    bury(node, "pushed")
    schedule(node, "later")
    assert [messages(node, queue)[-1][1] for queue in ("old", "refused", "pushed", TOPIC)] == [True] * 4
    assert [row["encrypted"] for row in node.call("GET", "timers/later")["rows"]] == [True]
    eventually("the option", lambda: all(has_the_option(node, it) for it in ("old", "refused", "pushed", "later", TOPIC)))
    if not store:
        eventually("the old message", lambda: messages(node, "old") == [("old", True), ("new", True)])
        with contextlib.closing(sqlite3.connect(node.data_dir / "queen.db")) as file:
            assert file.execute("SELECT substr(record, 1, 2) FROM dead_letter").fetchall() == [(b"\xff\xff",)]


def test_a_broker_that_requires_encryption_encrypts_in_the_queues_of_one_that_does_not(start, database):
    strict = start("strict", DATABASE_URL=database, **{KEY: OLD_KEY, REQUIRED: "true"})
    lax = start("lax", DATABASE_URL=database, **{KEY: OLD_KEY})
    configure(lax, encryptionEnabled=False)
    strict.push("secret")
    assert messages(lax) == [("secret", True)]


@pytest.mark.parametrize(
    ("settings", "message"),
    [({}, f"{KEY} set to"), ({KEY: f'"{OLD_KEY}"'}, "has 66 characters"), ({KEY: OLD_KEY}, "features enable encryption")],
)
def test_where_it_is_required_the_broker_does_not_start_unless_it_can_encrypt(boot_error, settings, message):
    assert message in boot_error(QUEEN_STORE_FEATURES="none", QUEEN_BIND_ADDR="127.0.0.1", **settings, **{REQUIRED: "true"})


def test_each_body_has_a_subkey_of_its_own(start):
    node = start(**{KEY: OLD_KEY})
    configure(node)
    for payload in range(3):
        node.push(payload)
    assert node.stop() == 0
    with contextlib.closing(sqlite3.connect(node.data_dir / "queen.db")) as file:
        assert file.execute("SELECT count(DISTINCT substr(data, -40, 16)) FROM segment").fetchone() == (3,)
