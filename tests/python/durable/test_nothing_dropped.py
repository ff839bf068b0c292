"""Only what a user has asked for removes a message: no closed connection, stale option, deduplication or restore."""

import socket
import subprocess
import time

import pytest
from conftest import TIMEOUT_S, eventually
from deployment import Deployment
from spool_node import SpoolNode, item
from timer_site import schedule

from perf.lib.harness.postgres import query

HOUR_MS = 3_600_000


@pytest.fixture
def start(tmp_path):
    """Starts brokers that learn of each other's changes only by asking the database."""
    with Deployment(SpoolNode, tmp_path / "started", QUEEN_CACHE_REFRESH_INTERVAL_MS=str(HOUR_MS)) as deployment:
        yield deployment.start


def configure(node, **options):
    node.call("POST", "configure", {"queue": "q", "options": options})


def pop(node, more=""):
    popped = node.call("GET", f"pop/queue/q?wait=false&batch=10&{more}")
    return popped["messages"] if popped else []


def ack_of(message, status="completed"):
    return {name: message[name] for name in ("transactionId", "partitionId", "leaseId")} | {"status": status}


def data(messages):
    return [message["data"] for message in messages]


def test_a_job_that_is_acked_and_scheduled_under_its_own_id_comes_back_once_each_time(start, store):
    node = start(**store)
    node.offer(item("first", transactionId="job"))

    def fire(*timers):
        node.call("POST", "timers", timers)
        eventually("the timer to fire", lambda: not node.call("GET", "timers/q")["rows"])

    now = schedule("job", 0, queue="q")
    for delay_ms in 0, HOUR_MS:
        [job] = pop(node)
        request = {"operations": [{"type": "ack"} | ack_of(job)], "timers": [now | {"delayMs": delay_ms}]}
        assert [node.call("POST", "transaction", request)["success"] for _ in range(2)] == [True, True]
        # That moves the timer if it is still pending, and repeats its schedule otherwise.
        fire(now)
    fire(now)
    assert node.payloads() == ["first", {"key": "job"}, {"key": "job"}]


def test_an_id_that_two_groups_pass_on_to_another_queue_arrives_there_once(start):
    node = start()
    node.offer(item("first", transactionId="job"))
    for group in "ab":
        [job] = pop(node, f"group={group}&subscriptionMode=all")
        ack = {"type": "ack", "consumerGroup": group} | ack_of(job)
        assert node.call("POST", "transaction", {"operations": [ack], "timers": [schedule("job", 0, queue="next")]})["success"]
        eventually("the timer to fire", lambda: not node.call("GET", "timers/next")["rows"])
    assert node.payloads("next") == [{"key": "job"}]


def test_the_window_of_a_spooled_push_counts_from_the_push(start):
    node = start()
    configure(node, dedupWindowSeconds=1)
    node.maintenance(True)
    node.buffer("a", transactionId="far apart")
    node.buffer("b", transactionId="then direct")
    time.sleep(1.1)
    node.buffer("c", transactionId="far apart")
    node.restart()
    node.drain()
    assert node.offer(item("d", transactionId="then direct")) == "queued"
    assert node.payloads() == ["a", "b", "c", "d"]


def test_a_spooled_repeat_is_a_duplicate_however_late_the_spool_drains(start, database):
    node = start(DATABASE_URL=database)
    node.offer(item("a", transactionId="x"))
    node.maintenance(True)
    node.buffer("b", transactionId="x")
    # The window has to reach from the first push to the second, and no further.
    stored_ms = int(query(database, "SELECT stamp_us / 1000 FROM queen.segment"))
    window_s = int(time.time() - stored_ms / 1000) + 1
    configure(node, dedupWindowSeconds=window_s)
    eventually("the end of the window", lambda: time.time() > stored_ms / 1000 + window_s + 0.1)
    node.drain()
    assert node.payloads() == ["a"]


def test_a_name_that_the_database_may_refuse_is_not_spooled(start, database):
    start(DATABASE_URL=database).stop()
    query(database, f"CREATE DATABASE {database.rpartition('/')[2]}_latin1 ENCODING LATIN1 TEMPLATE template0")
    restore(f"{database}_latin1", dump(database))
    node = start(DATABASE_URL=f"{database}_latin1")
    node.maintenance(True)
    eventually("a refusal", lambda: node.offer(item(1, queue="日本")) == "store_unavailable" or time.sleep(0.2))
    node.buffer(2)


def test_a_pop_with_auto_ack_takes_nothing_for_a_client_that_has_closed(start):
    node = start()
    node.offer(item(1), item(2))
    clients = [socket.create_connection(("127.0.0.1", int(node.url.rpartition(":")[2])), TIMEOUT_S) for _ in range(4)]
    with node.frozen():
        for client in clients:
            client.sendall(b"GET /api/v1/pop/queue/q?autoAck=true&wait=false HTTP/1.1\r\nHost: a\r\n\r\n")
            # To the broker that is a close, and the test can still see when it is done.
            client.shutdown(socket.SHUT_WR)
    for client in clients:
        with client:
            client.recv(4096)
    assert data(pop(node)) == [1, 2]


def test_a_failed_job_is_not_dropped_by_options_that_another_broker_has_changed(start, database):
    stale, other = start(DATABASE_URL=database), start(DATABASE_URL=database)
    configure(stale, retryLimit=0, deadLetterQueue=False, dlqAfterMaxRetries=False)
    stale.offer(item(1))
    [job] = pop(stale)
    configure(other, retryLimit=3, deadLetterQueue=True)
    stale.call("POST", "ack", ack_of(job, "failed"))
    assert data(pop(other)) == [1]


def dump(database):
    return subprocess.check_output(["pg_dump", "--schema=queen", database], timeout=TIMEOUT_S)


def restore(database, script):
    command = ["psql", "-qX", "--single-transaction", "-v", "ON_ERROR_STOP=1", database]
    subprocess.run(command, input=script, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_S)


@pytest.mark.parametrize("how", ["autoAck", "lease", "pushed elsewhere"])
def test_a_group_that_got_lost_messages_from_memory_gets_those_that_take_their_place(start, database, how):
    node = start(DATABASE_URL=database)
    pusher = start(DATABASE_URL=database) if how == "pushed elsewhere" else node
    node.offer(item("kept"))
    assert data(pop(node, "autoAck=true")) == ["kept"]
    node.offer(item("lost"), item("lost"))
    query(database, "DELETE FROM queen.segment WHERE base > 0")
    pop(node, "" if how == "lease" else "autoAck=true")
    for number in range(3):
        assert pusher.offer(item(number)) == "queued"
    assert data(pop(node)) == [0, 1, 2]


def test_a_broker_notices_a_restored_dump_and_delivers_no_lost_message_from_memory(start, database):
    node = start(DATABASE_URL=database)
    node.offer(item("kept"))
    backup = dump(database)
    node.offer(item("lost"))
    # The broker has to have looked at the tables before.
    checks = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND query LIKE '%pg_conf_load_time%'"
    eventually("a check", lambda: query(database, f"{checks} AND state = 'idle'"))
    restore(database, b"SET client_min_messages = error; DROP SCHEMA queen CASCADE;" + backup)
    node.logged("was restored")
    assert data(pop(node)) == ["kept"]
