"""Encryption at rest: no payload is left on a disk, no message is lost for want of a key, and keys can be changed."""

import asyncio
import base64
import concurrent.futures
import contextlib
import itertools
import json
import os
import secrets
import sqlite3
import subprocess
import threading
import urllib.error
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually
from encrypted_queues import KEY, NEW_KEY, OLD_ID, OLD_KEY, PREVIOUS, configure, ids_in_use, keys, messages, refusal
from kafka_batches import TIME_MS, batch
from kafka_wire import TOPIC, ok
from outages import Postgres
from rembus_link import ACK, ACKED, PUBLICATION, Link, new_id
from spool_node import SpoolNode
from store_features import catch_up

from perf.lib.harness.postgres import query

# Enough for a body to leave its row.
LARGE_BYTES = 300_000
HOUR_MS = 3_600_000


@pytest.fixture(params=["sqlite", "postgres"])
def store(request):
    """The settings that select a database."""
    return {"DATABASE_URL": request.getfixturevalue("database")} if request.param == "postgres" else {}


def restart(node, key=None, previous=None):
    """Stops a node in good order, and starts it with these keys."""
    assert node.stop() == 0
    node.settings |= {KEY: key or "", PREVIOUS: previous or ""}
    node.restart()


def letters(node, queue):
    return node.call("GET", f"dlq?queue={queue}")["messages"]


def schedule(node, queue, key, payload, delay_ms=HOUR_MS):
    encoded = base64.b64encode(json.dumps(payload).encode()).decode()
    timer = {"op": "schedule", "queue": queue, "timerKey": key, "delayMs": delay_ms, "txn": key, "payload": encoded}
    assert node.call("POST", "timers", {"operations": [timer]})["results"][0]["ok"]


def peek(node, queue, key):
    return json.loads(base64.b64decode(node.call("GET", f"timers/{queue}/{key}")["payload"]))


def bury(node, queue):
    """Makes a dead letter of the next message of a queue that retries nothing."""
    [message] = node.call("GET", f"pop/queue/{queue}?batch=1")["messages"]
    ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}
    assert node.call("POST", "ack", {**ack, "status": "failed", "error": "no"})[0]["dlq"]


def publish(node, topic, value):
    async def run():
        link, request = await Link.open(node), new_id()
        await link.send(PUBLICATION | ACKED, request, topic, [value])
        assert await link.receive() == [ACK, request]
        await link.socket.close()

    asyncio.run(run())


def forms(marker):
    """A marker as it is, and what its base64 has in the middle at each of the three alignments."""
    return [marker.encode(), *(base64.b64encode(b"x" * shift + marker.encode())[4:-4] for shift in range(3))]


def found_in(directory, markers):
    """The names of the markers that any file below a directory has."""
    contents = set()
    for path in Path(directory).rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            # Most of a database's files are zeros, which no marker has.
            contents.add(path.read_bytes().translate(None, b"\0") if path.is_file() else b"")
    content = b"\0".join(contents)
    return {name for name, marker in markers.items() if any(form in content for form in forms(marker))}


def noise(size_bytes):
    """Text that is stored as it is: the broker's level of zstd only removes what repeats."""
    return secrets.token_urlsafe(size_bytes)[:size_bytes]


@pytest.mark.parametrize("is_encrypted", [False, True], ids=["plain", "encrypted"])
@pytest.mark.parametrize("kind", ["sqlite", "postgres"])
def test_a_marker_rests_on_disk_only_without_encryption(request, start_node, kind, tmp_path, is_encrypted):
    # All files of the server are searched, so it should have few.
    store = {"DATABASE_URL": request.getfixturevalue("own_server")} if kind == "postgres" else {}
    spool = tmp_path / "spool"
    node = start_node(**store, FILE_BUFFER_DIR=str(spool), **{KEY: OLD_KEY} if is_encrypted else {})
    wire = node.connect()
    ok(wire.create(TOPIC))
    for queue in (TOPIC, "web", "news", "later", "failing"):
        assert configure(node, queue, retryLimit=0)["encryptionActive"] == is_encrypted
    names = ["http", "large http", "transaction", "kafka", "large kafka", "rembus", "timer", "fired timer", "letter", "spool"]
    marker = {name: noise(32) for name in names}
    large = {name: noise(LARGE_BYTES) + marker[name] + noise(100) for name in ("large http", "large kafka")}

    node.push(marker["http"], queue="web")
    node.push(large["large http"], queue="web")
    push = {"type": "push", "items": [{"queue": "web", "partition": "0", "payload": marker["transaction"]}]}
    assert node.call("POST", "transaction", {"operations": [push]})["success"]
    wire.append(batch(marker["kafka"].encode()))
    wire.append(batch(large["large kafka"].encode()))
    eventually("a topic that is a queue", lambda: publish(node, "news", marker["rembus"]) or messages(node, "news"))
    schedule(node, "later", "pending", marker["timer"])
    schedule(node, "later", "due", marker["fired timer"], delay_ms=0)
    eventually("a timer to fire", lambda: messages(node, "later"))
    node.push(marker["letter"], queue="failing")
    bury(node, "failing")
    node.call("POST", "system/maintenance", {"enabled": True})
    item = {"queue": "web", "partition": "0", "payload": marker["spool"]}
    assert node.call("POST", "push", {"items": [item]})[0]["status"] == "buffered"

    def expected(*names):
        return set() if is_encrypted else set(names)

    def directory_of_database():
        if not store:
            return node.data_dir
        assert not found_in(node.data_dir, marker)
        query(store["DATABASE_URL"], "CHECKPOINT")
        return query(store["DATABASE_URL"], "SHOW data_directory")

    catch_up(node)
    assert found_in(spool, marker) == expected("spool")
    assert found_in(directory_of_database(), marker) == expected(*names) - {"spool"}
    # The segment has the letter's marker too, and the files of bodies are only a part of the directory.
    if store:
        record = query(store["DATABASE_URL"], "SELECT encode(record, 'escape') FROM queen.dead_letter").encode()
        assert query(store["DATABASE_URL"], "SELECT count(holder) FROM queen.segment") == "2"
    else:
        with contextlib.closing(sqlite3.connect(node.data_dir / "queen.db")) as file:
            [(record,)] = file.execute("SELECT record FROM dead_letter")
        assert found_in(node.data_dir / "bodies", marker) >= expected(*large)
    assert (marker["letter"].encode() in record) != is_encrypted

    # Everything is read from the disk by a process with another salt, and what is written from there is encrypted too.
    node.restart()
    node.call("POST", "system/maintenance", {"enabled": False})
    eventually("the spool to drain", lambda: len(messages(node, "web")) == 4)
    payloads = [marker["http"], large["large http"], marker["transaction"], marker["spool"]]
    assert messages(node, "web") == [(payload, is_encrypted) for payload in payloads]
    popped = node.call("GET", "pop/queue/web?batch=4")["messages"]
    assert [message["data"] for message in popped] == payloads
    detail = node.call("GET", f"messages/{popped[0]['partitionId']}/{popped[0]['transactionId']}")
    assert (detail["data"], detail["isEncrypted"]) == (marker["http"], is_encrypted)
    wire = node.connect()
    assert wire.values() == [marker["kafka"].encode(), large["large kafka"].encode()]
    assert ok(wire.offset(TIME_MS)).offset == 0
    assert messages(node, "news")[0] == (marker["rembus"], is_encrypted)
    assert (peek(node, "later", "pending"), messages(node, "later")) == (marker["timer"], [(marker["fired timer"], is_encrypted)])
    assert [letter["data"] for letter in letters(node, "failing")] == [marker["letter"]]
    assert node.call("POST", "dlq/redrive", {"queue": "failing"})["redriven"] == 1
    assert messages(node, "failing") == 2 * [(marker["letter"], is_encrypted)]
    assert found_in(directory_of_database(), marker) == expected(*names)
    assert OLD_KEY not in "".join(node.log) + json.dumps(node.get("/status"))


def test_a_broker_without_the_key_refuses_and_loses_nothing(start_node, store):
    node = start_node(**store, **{KEY: OLD_KEY})
    ok(node.connect().create(TOPIC))
    configure(node, retryLimit=0)
    node.push("dead", "alive")
    bury(node, TOPIC)
    schedule(node, TOPIC, "pending", "later")
    push = {"type": "push", "items": [{"queue": TOPIC, "payload": "refused"}]}
    for key in (None, NEW_KEY):
        restart(node, key)
        missing = [(it["id"], it["queues"]) for it in keys(node)["keysInUse"] if it["missing"]]
        assert missing == [(OLD_ID, 1)]
        node.logged(OLD_ID)
        for call in (
            lambda: node.push("refused"),
            lambda: node.call("POST", "transaction", {"operations": [push]}),
            lambda: schedule(node, TOPIC, "refused", "refused"),
            lambda: node.call("GET", f"pop/queue/{TOPIC}?wait=true"),
            lambda: node.call("GET", f"pop?namespace={TOPIC}"),
            lambda: node.call("POST", "fetch", {"entries": [{"queue": TOPIC, "partition": "0", "offset": 0}]}),
            lambda: messages(node),
            lambda: letters(node, TOPIC),
            lambda: node.call("POST", "dlq/redrive", {"queue": TOPIC}),
        ):
            assert OLD_ID in refusal(call)
        wire = node.connect()
        produced = wire.produce(batch(b"refused"))
        assert produced.error_code and OLD_ID in produced.error_message and wire.fetch().error_code
        node.push("served", queue="other")
    restart(node, NEW_KEY, OLD_KEY)
    assert [message["data"] for message in node.call("GET", f"pop/queue/{TOPIC}?batch=9")["messages"]] == ["alive"]
    assert ([letter["data"] for letter in letters(node, TOPIC)], peek(node, TOPIC, "pending")) == (["dead"], "later")


def timers(node, queue):
    return node.call("GET", f"timers/{queue}?limit=1000")["rows"]


def test_timers_wait_for_a_missing_key_in_order_and_hold_up_no_others(start_node, store):
    node = start_node(**store, **{KEY: OLD_KEY})
    for queue in "on", "off":
        configure(node, queue)
        node.push("first", queue=queue)
    configure(node, "off", encryptionEnabled=False)
    node.call("POST", "system/kv-timers", {"timersFire": False})
    # More than one round reads, and the later that one is scheduled, the earlier it is due.
    waiting = {"on": 300, "off": 300}
    for queue, count in waiting.items():
        for start in range(0, count, 100):
            timer = {"op": "schedule", "queue": queue, "payload": "MQ=="}
            node.call("POST", "timers", [timer | {"timerKey": f"t{n}", "txn": f"t{n}", "delayMs": count - n} for n in range(start, start + 100)])
    schedule(node, "other", "behind them", "served", delay_ms=500)
    before = {queue: timers(node, queue) for queue in waiting}

    restart(node)
    assert OLD_ID in ids_in_use(node)
    node.call("POST", "system/kv-timers", {"timersFire": True})
    eventually("the timer of another queue", lambda: not timers(node, "other"))
    assert {queue: timers(node, queue) for queue in waiting} == before
    eventually("overdue timers", lambda: node.get("/status")["timers"]["overdueMs"] > 0)

    restart(node, OLD_KEY)
    for queue, rows in before.items():
        eventually("the timers to fire", lambda queue=queue: not timers(node, queue))
        popped = node.call("GET", f"pop/queue/{queue}?batch=1000&partitions=2")["messages"]
        assert [message["id"] for message in popped if message["data"] != "first"] == sorted(row["messageId"] for row in rows)


def test_a_timer_is_not_encrypted_for_a_queue_that_another_broker_has_deleted(start_node, database):
    settings = {"DATABASE_URL": database, KEY: OLD_KEY, "QUEEN_CACHE_REFRESH_INTERVAL_MS": str(HOUR_MS)}
    stale, other = start_node(**settings), start_node(**settings)
    for queue in "gone", "again":
        configure(stale, queue)
        schedule(stale, queue, "old", 1)
        other.call("DELETE", f"resources/queues/{queue}")
    schedule(stale, "gone", "new", 2)
    configure(other, "again")
    schedule(stale, "again", "new", 2)
    assert [[row["encrypted"] for row in timers(other, queue)] for queue in ("gone", "again")] == [[False], [True]]
    listed = "SELECT q.name FROM queen.queue_key k JOIN queen.queue q ON q.id = k.queue_id WHERE k.key_id <> 0"
    assert query(database, listed) == "again"


def test_no_encrypted_timer_outlives_a_deletion_that_it_races_with(start_node, store):
    one = start_node(**store, **{KEY: OLD_KEY})
    other = start_node(**store, **{KEY: OLD_KEY}) if store else one
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        for queue in (f"race-{n}" for n in range(10)):
            configure(one, queue)
            schedule(one, queue, "first", 1)
            calls = [pool.submit(schedule, one, queue, f"t{n}", n) for n in range(24)]
            calls[4].result()
            other.call("DELETE", f"resources/queues/{queue}")
            for call in calls:
                call.result()
            assert not [row["timerKey"] for row in timers(one, queue) if row["encrypted"]]


@pytest.mark.parametrize("is_cached", [True, False], ids=["cached", "read"])
def test_an_encrypted_message_becomes_an_encrypted_dead_letter_after_the_option_is_turned_off(start_node, is_cached):
    node, marker = start_node(**{KEY: OLD_KEY}), noise(32)
    payload = marker + "x" * 10_000
    configure(node, retryLimit=0)
    node.push(payload)
    configure(node, retryLimit=0, encryptionEnabled=False)
    if not is_cached:
        restart(node, OLD_KEY)
    bury(node, TOPIC)
    assert [letter["data"] for letter in letters(node, TOPIC)] == [payload]
    assert not found_in(node.data_dir, {"letter": marker})


def test_a_queue_whose_key_is_lost_can_be_deleted_and_made_again(start_node):
    node = start_node(**{KEY: OLD_KEY})
    configure(node)
    node.push("lost")
    restart(node, NEW_KEY)
    assert OLD_ID in ids_in_use(node)
    node.call("DELETE", f"resources/queues/{TOPIC}")
    configure(node)
    node.push("new")
    assert messages(node) == [("new", True)]


def test_old_payloads_are_encrypted_once_there_is_a_key_and_follow_it_when_it_changes(start_node):
    node = start_node(QUEEN_STORE_FEATURES="bodiesApart,timers")
    assert configure(node, retryLimit=0)["encryptionActive"] is False
    payloads = ["dead", noise(LARGE_BYTES), "x" * 10_000]
    for payload in payloads:
        node.push(payload)
    bury(node, TOPIC)
    schedule(node, TOPIC, "pending", "later")
    restart(node, OLD_KEY)
    assert configure(node)["encryptionActive"] is False
    node.logged("the store feature encryption is off")
    node.push(payloads[0])
    payloads.append(payloads[0])
    assert messages(node) == [(payload, False) for payload in payloads] and keys(node)["queuesWithPlaintext"] == 1

    node.call("PUT", "system/features", {"enable": ["encryption"]})
    eventually("no plaintext", lambda: keys(node)["queuesWithPlaintext"] == 0)
    assert messages(node) == [(payload, True) for payload in payloads]
    assert "encryptionActive" not in configure(node, encryptionEnabled=False)
    node.push("plain")
    restart(node, NEW_KEY, OLD_KEY)
    eventually("the end of the old key", lambda: OLD_ID not in ids_in_use(node))
    restart(node, NEW_KEY)
    assert messages(node) == [*((payload, True) for payload in payloads), ("plain", False)]
    assert ([letter["data"] for letter in letters(node, TOPIC)], peek(node, TOPIC, "pending")) == (["dead"], "later")
    with contextlib.closing(sqlite3.connect(node.data_dir / "queen.db")) as file:
        copies = file.execute("SELECT record FROM dead_letter UNION ALL SELECT payload FROM timer").fetchall()
    assert [copy[:2] for (copy,) in copies] == 2 * [b"\xff\xff"]


def test_a_broker_without_peers_learns_that_a_queue_was_switched_on_at_another(start_node, database):
    settings = {"DATABASE_URL": database, KEY: OLD_KEY, "QUEEN_CACHE_REFRESH_INTERVAL_MS": str(HOUR_MS)}
    stale, other = start_node(**settings), start_node(**settings)
    stale.push("plain")
    configure(other)
    newest = "SELECT get_byte(data, 1) >= 128 FROM queen.segment ORDER BY base DESC LIMIT 1"
    eventually("an encrypted push", lambda: stale.push("which?") and query(database, newest) == "t")
    assert query(database, "SELECT count(*) FROM queen.queue_key WHERE key_id = 0") == "1", "no pass has done that"


def test_bodies_that_are_swapped_between_rows_are_damaged(start_node):
    node = start_node(**{KEY: OLD_KEY})
    configure(node)
    node.push("first")
    node.push("other")
    node.stop()
    with contextlib.closing(sqlite3.connect(node.data_dir / "queen.db")) as file, file:
        bodies = file.execute("SELECT data, 1 - base FROM segment").fetchall()
        file.executemany("UPDATE segment SET data = ? WHERE base = ?", bodies)
    node.restart()
    with contextlib.suppress(urllib.error.HTTPError):
        assert node.pop() == []
    eventually("a report", lambda: "belongs to another row" in "".join(node.log))


def test_with_the_key_a_damaged_row_is_reported_and_never_replaces_a_sound_backup(start_node, tmp_path):
    node = start_node(**{KEY: OLD_KEY})
    configure(node)
    node.push("small")
    assert node.stop() == 0

    def damage(*arguments):
        environment = {"QUEEN_DATA_DIR": str(node.data_dir), KEY: NEW_KEY, PREVIOUS: OLD_KEY}
        done = subprocess.run([os.environ["QUEEN_BIN"], *arguments], env=environment, capture_output=True, timeout=TIMEOUT_S, check=False)
        return done.returncode, json.loads(done.stdout)["damagedSegments"]

    earlier, fresh = tmp_path / "earlier", tmp_path / "fresh"
    assert damage("backup", earlier) == (0, 0)
    with contextlib.closing(sqlite3.connect(node.data_dir / "queen.db")) as file, file:
        [(body,)] = file.execute("SELECT data FROM segment")
        file.execute("UPDATE segment SET data = ?", [body[:10] + bytes([body[10] ^ 1]) + body[11:]])
    assert damage("backup", fresh) == damage("restore", fresh, "--check") == (1, 1)
    assert damage("backup", earlier) == damage("restore", earlier, "--yes") == (0, 0)
    node.restart()
    assert node.pop_data(1) == ["small"]


def test_a_backup_is_checked_and_restored_without_the_key(start_node, tmp_path):
    node = start_node(**{KEY: OLD_KEY})
    configure(node)
    markers = {"small": noise(32), "large": noise(LARGE_BYTES)}
    for payload in markers.values():
        node.push(payload)

    def queen(*arguments):
        command, environment = [os.environ["QUEEN_BIN"], *arguments], {"QUEEN_DATA_DIR": str(node.data_dir)}
        output = subprocess.check_output(command, env=environment, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT_S)
        assert json.loads(output.splitlines()[-1])["damagedSegments"] == 0

    queen("backup", tmp_path / "backup")
    assert not found_in(tmp_path / "backup", markers)
    node.stop()
    node.data_dir = tmp_path / "restored"
    queen("restore", tmp_path / "backup")
    node.restart()
    assert node.pop_data(2) == list(markers.values())


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({KEY: NEW_KEY[1:]}, f"{KEY} has 63 characters"),
        ({KEY: "g" + NEW_KEY[1:]}, "hex digit as character 1"),
        ({KEY: OLD_KEY, PREVIOUS: f"{OLD_KEY},{NEW_KEY}0"}, "key 2 has 65 characters"),
        ({PREVIOUS: NEW_KEY}, f"unset where {KEY} is unset"),
    ],
)
def test_a_malformed_key_stops_the_start_and_is_not_shown(boot_error, settings, message):
    log = boot_error(**settings)
    assert message in log and NEW_KEY[8:24] not in log


def test_a_store_that_a_release_could_open_starts_with_any_key_as_it_did(start_node):
    node = start_node(QUEEN_STORE_FEATURES="none", **{KEY: "changeme"})
    assert configure(node)["encryptionActive"] is False
    node.push("plain")
    log = "".join(node.log)
    assert messages(node) == [("plain", False)] and "has 8 characters" in log and "changeme" not in log


@pytest.mark.full
def test_the_queues_that_had_the_option_in_a_release_are_encrypted_when_the_feature_is_turned_on(start_node, store):
    node = start_node(program=os.environ["QUEEN_BEFORE_FACADE_BIN"], **store, **{KEY: OLD_KEY})
    configure(node, retryLimit=0)
    payloads = ["dead", noise(LARGE_BYTES)]
    for payload in payloads:
        node.push(payload)
    bury(node, TOPIC)
    node.push("plain", queue="other")
    restart(node, OLD_KEY)
    assert messages(node) == [(payload, False) for payload in payloads] and keys(node)["queuesWithPlaintext"] == 1

    def turn_on():
        with contextlib.suppress(urllib.error.HTTPError):
            return node.call("PUT", "system/features", {"enable": ["encryption"]})

    eventually("the older broker to be gone", turn_on)
    eventually("no plaintext", lambda: keys(node)["queuesWithPlaintext"] == 0)
    restart(node, OLD_KEY)
    assert (messages(node), messages(node, "other")) == ([(payload, True) for payload in payloads], [("plain", False)])
    assert [letter["data"] for letter in letters(node, TOPIC)] == ["dead"]


@pytest.mark.full
def test_nothing_is_written_in_plain_around_an_outage_of_the_database(own_server, tmp_path):
    server = Postgres(own_server)
    with SpoolNode(tmp_path, DATABASE_URL=own_server, **{KEY: OLD_KEY}) as node:
        configure(node)
        node.push("before")
        with server.away(node):
            refusal(node.push, "refused")
        node.push("after")
        with server.away(node):
            node.restart()
        node.push("after a start without the database")
        assert messages(node) == [("before", True), ("after", True), ("after a start without the database", True)]


class Client(threading.Thread):
    """Pushes to a partition, schedules timers and pops at one node. It pauses while its `lock` is held."""

    def __init__(self, node, partition):
        super().__init__(daemon=True)
        self.node, self.partition, self.lock, self.is_over = node, partition, threading.Lock(), threading.Event()
        self.pushed, self.popped, self.error = [], [], None
        self.start()

    def run(self):
        try:
            for number in itertools.count():
                if self.is_over.wait(0.02):
                    return
                payload = [self.partition, number, noise(LARGE_BYTES if number % 50 == 0 else 100)]
                with self.lock:
                    self.node.push(payload, partition=self.partition)
                    self.pushed.append(payload)
                    schedule(self.node, TOPIC, f"timer-{self.partition}-{number % 20}", number)
                    self.popped += [message["data"] for message in self.node.pop("autoAck=true&batch=10")]
        except (OSError, AssertionError) as error:
            self.error = error


@pytest.mark.full
def test_a_key_is_rotated_on_three_brokers_under_load(start_node, database):
    nodes = [start_node(DATABASE_URL=database, **{KEY: OLD_KEY}) for _ in range(3)]
    configure(nodes[0])
    configure(nodes[0], "failing", retryLimit=0)
    nodes[0].push("dead", queue="failing")
    bury(nodes[0], "failing")
    schedule(nodes[0], "failing", "pending", "later")
    clients = [Client(node, partition) for partition, node in enumerate(nodes)]

    def work_a_while():
        goals = [len(client.pushed) + 20 for client in clients]
        eventually("load", lambda: all(len(it.pushed) >= goal or it.error for it, goal in zip(clients, goals)))
        assert [client.error for client in clients] == [None] * 3

    def roll(key, previous, chosen=clients):
        for client in chosen:
            work_a_while()
            with client.lock:
                restart(client.node, key, previous)

    roll(OLD_KEY, NEW_KEY)
    assert all(ids_in_use(node) == [OLD_ID] for node in nodes)
    roll(NEW_KEY, OLD_KEY, clients[:2])
    work_a_while()
    new_id = keys(nodes[0])["presentKey"]
    written = {key["id"]: key["written"] for key in keys(nodes[0])["keysInUse"]}
    assert written == {OLD_ID: True, new_id: True}
    roll(NEW_KEY, OLD_KEY, clients[2:])
    eventually("the end of the old key", lambda: all(ids_in_use(node) == [new_id] for node in nodes))
    roll(NEW_KEY, None)
    work_a_while()
    for client in clients:
        client.is_over.set()
        client.join()

    pushed = sorted(payload for client in clients for payload in client.pushed)
    popped = [payload for client in clients for payload in client.popped]
    assert [client.error for client in clients] == [None] * 3
    assert sorted(popped + nodes[0].pop_data(len(pushed) - len(popped))) == pushed
    restart(nodes[1], NEW_KEY)
    again = []
    while len(again) < len(pushed):
        found = nodes[1].pop("autoAck=true&wait=true&batch=1000", group="again")
        assert found
        again += [message["data"] for message in found]
    assert sorted(again) == pushed
    assert [letter["data"] for letter in letters(nodes[1], "failing")] == ["dead"]
    assert peek(nodes[1], "failing", "pending") == "later"
    assert not [line for node in nodes for line in node.log if " ERROR " in line]
