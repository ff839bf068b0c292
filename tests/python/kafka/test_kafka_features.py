"""The features of a store, which keep older brokers away from Kafka's transactions. And the reports on transactions."""

import concurrent.futures
import contextlib
import os
import re
import sqlite3
import subprocess
import urllib.error
import urllib.parse

import pytest
from confluent_kafka import Producer
from conftest import TIMEOUT_S, eventually
from deployment import Deployment
from kafka_node import HttpNode, Node
from kafka_wire import TOPIC, Code, ok, request, retried
from store_features import OFF, ROUTE, pooled  # noqa: F401

from perf.lib.harness.children import Failed
from perf.lib.harness.postgres import query

FEATURE = "kafka-transactions"
ENABLE = {"enable": [FEATURE]}
REFUSED = Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED


def is_on(node):
    [feature] = [feature for feature in node.call("GET", ROUTE)["features"] if feature["name"] == FEATURE]
    return feature["enabled"]


def put(node, body=ENABLE):
    """The status and the body of the response."""
    try:
        return 200, node.call("PUT", ROUTE, body)
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


def init_producer(node):
    init = request("InitProducerId", 0, transactional_id="t", transaction_timeout_ms=60_000)
    return retried(lambda: node.connect().ask(init)).error_code


def test_a_feature_is_turned_on_once_for_good_and_works_at_once(start_node, store):
    node = start_node(**OFF, **store)
    assert not is_on(node) and init_producer(node) == REFUSED
    assert node.get("/status")["features"].items() >= {FEATURE: False, "bodiesApart": False}.items()
    assert "curl -X PUT" in node.logged(f"the store feature {FEATURE} is off")[0]
    assert put(node, {"enable": []})[0] == 200 and not is_on(node)
    # The second broker can only be told by the database.
    other = start_node(**store) if store else node
    assert init_producer(other) == REFUSED, "QUEEN_STORE_FEATURES does not change an existing store"
    with concurrent.futures.ThreadPoolExecutor() as pool:
        answers = list(pool.map(put, [node] * 3))
    assert [(status, body["features"][0]["enabled"]) for status, body in answers] == [(200, True)] * 3
    assert init_producer(other) == 0
    assert other.metric("queen_store_feature_enabled") == 1
    node.logged("features_change")
    node.restart()
    assert is_on(node) and init_producer(node) == 0
    node.logged("features of the store stay on")


def test_wrong_requests_and_settings_name_their_fault(start_node, boot_error):
    node = start_node(**OFF)
    for body, fault in [
        ({"enable": [FEATURE, "kafka-transaction"]}, f"this broker knows {FEATURE}"),
        ({"disable": [FEATURE]}, "cannot be turned off"),
        ({"enable": [FEATURE], "disable": ["bodiesApart"]}, "without `enable`"),
        ({"disable": ["bodies"]}, "`disable` has unknown features"),
        ({"enable": FEATURE}, "must be an array"),
        ({}, "`enable` is missing"),
        (b"{", "not valid JSON"),
    ]:
        status, answer = put(node, body)
        assert status == 400 and fault in answer, answer
    assert not is_on(node)
    assert f"all, none, or names separated by commas, out of: {FEATURE}" in boot_error(QUEEN_STORE_FEATURES="kafka")


def test_a_new_file_has_all_features_and_one_of_the_future_is_refused(node, boot_error, tmp_path):
    assert is_on(node)
    node.stop()
    with contextlib.closing(sqlite3.connect(tmp_path / "node-0" / "queen.db")) as file, file:
        assert file.execute("PRAGMA user_version").fetchone() == (1005,)
        file.execute("INSERT INTO feature (name) VALUES ('time-travel')")
    assert 'does not know ("time-travel")' in boot_error(QUEEN_DATA_DIR=tmp_path / "node-0")


@contextlib.contextmanager
def session(database, name):
    """An idle connection with this application name. Yields its server process."""
    command = ["psql", "-qXAt", f"{database}?application_name={urllib.parse.quote(name)}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as psql:
        print("SELECT pg_backend_pid();", file=psql.stdin, flush=True)
        yield psql.stdout.readline().strip()


def test_on_postgresql_a_feature_waits_for_older_brokers_and_then_stops_them(start_node, database, boot_error):
    """Sessions with their names stand in for older brokers here. The tests below run the real one."""
    nodes = [start_node(**OFF, DATABASE_URL=database) for _ in range(3)]
    with session(database, "queen load") as process:
        status, answer = put(nodes[0])
        assert status == 409 and "older_broker" in answer
        # A connection that one of these brokers is just opening may be named too.
        assert re.search(rf"at 127\.0\.0\.1 with the role queen \(server processes [\d, ]*\b{process}\b", answer), answer
    assert not is_on(nodes[1])
    with session(database, "queen's backup"), concurrent.futures.ThreadPoolExecutor() as pool:
        assert [status for status, _ in pool.map(put, nodes[:2])] == [200, 200]
    assert query(database, "SELECT version FROM queen.state") == "1003"
    eventually("the third broker to learn of it", lambda: nodes[2].get("/status")["features"][FEATURE])
    with pytest.raises(Failed):
        query(f"{database}?application_name=queen%20commit", "UPDATE queen.lane SET closed = closed")
    query(database, "UPDATE queen.lane SET closed = closed; INSERT INTO queen.feature VALUES ('time-travel')")
    assert 'does not know ("time-travel")' in boot_error(DATABASE_URL=database)
    assert put(nodes[0])[0] == 503
    nodes[0].logged("time-travel")


def test_the_reports_count_open_committed_and_aborted_transactions(start_node):
    node = start_node(QUEEN_KAFKA_TXN_MAX_TIMEOUT_MS="120000")
    ok(node.connect().create(width=1))
    too_long = request("InitProducerId", 0, transactional_id="t", transaction_timeout_ms=120_001)
    assert node.connect().ask(too_long).error_code == 50
    producer = Producer({"bootstrap.servers": node.address, "transactional.id": "t"})
    producer.init_transactions(TIMEOUT_S)
    for end in (producer.commit_transaction, producer.commit_transaction, producer.abort_transaction):
        producer.begin_transaction()
        producer.produce(TOPIC, b"1")
        assert producer.flush(TIMEOUT_S) == 0
        assert node.get("/status")["kafka"]["openTransactions"] == node.metric("queen_kafka_open_transactions") == 1
        eventually("an age", lambda: 0 < node.metric("queen_kafka_oldest_transaction_age_seconds") < TIMEOUT_S)
        end(TIMEOUT_S)
    kafka = node.get("/status")["kafka"]
    counts = [kafka[f"{kind}Transactions"] for kind in ("open", "committed", "aborted")]
    assert counts == [0, 2, 1] and kafka["oldestTransactionMs"] == 0
    assert node.metric('queen_kafka_transactions_total{result="committed"}') == 2
    assert node.metric('queen_kafka_transactions_total{result="aborted"}') == 1


@pytest.fixture
def start_older(tmp_path):
    """Starts brokers of an earlier release."""
    with Deployment(HttpNode, tmp_path / "older") as deployment:
        yield lambda database: deployment.start(program=os.environ["QUEEN_OLDER_BIN"], DATABASE_URL=database)


def pop(broker):
    """Pushes a message and pops it, which writes a cursor."""
    Node.call(broker, "POST", "push", {"items": [{"queue": "q", "payload": 1}]})
    return Node.call(broker, "GET", "pop/queue/q?autoAck=true")


@pytest.mark.full
@pytest.mark.parametrize("starts_first", [True, False])
def test_an_older_broker_that_was_never_used_is_seen(start_node, start_older, database, starts_first):
    """The first release has no connection then."""
    if starts_first:
        start_older(database)
    node = start_node(**OFF, DATABASE_URL=database)
    if not starts_first:
        start_older(database)
    status, answer = put(node)
    assert status == 409 and "older_broker" in answer, answer


@pytest.mark.full
@pytest.mark.usefixtures("own_server")
def test_an_older_broker_with_another_role_is_seen_and_refuses_the_store_afterwards(start_node, start_older, database):
    older = start_older(database)
    query(database, "CREATE ROLE app LOGIN PASSWORD 'secret'; GRANT USAGE ON SCHEMA queen TO app")
    grant = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA queen TO app"
    query(database, grant)
    as_app = database.replace("queen:", "app:")
    start_node(DATABASE_URL=database).stop()
    # It has no rights on the new tables.
    limited = start_older(as_app)
    assert pop(limited) and pop(older)
    limited.stop()
    query(database, grant)
    node = start_node(DATABASE_URL=as_app)
    status, answer = put(node)
    assert status == 409 and "with the role queen" in answer and "role app" not in answer, answer
    older.stop()
    assert put(node)[0] == 200
    with pytest.raises(AssertionError, match="version 1003"):
        start_older(database)


@pytest.mark.full
def test_behind_a_pooler_an_older_broker_is_seen_and_newer_ones_do_not_count(start_node, start_older, database, pooled):  # noqa: F811
    node, other = (start_node(**OFF, DATABASE_URL=pooled) for _ in range(2))
    older = start_older(pooled)
    # The pooler's only connection has the name of its last client.
    assert pop(older) and pop(other)
    status, answer = put(node)
    assert status == 409 and "if it has stopped, try again in" in answer, answer
    older.stop()
    query(database, "UPDATE queen.older_broker SET seen_us = seen_us - 65000000")
    assert put(node)[0] == 200
    assert init_producer(other) == 0 and pop(other)


@pytest.mark.full
@pytest.mark.usefixtures("own_server")
def test_an_older_broker_that_was_cut_off_stops_at_its_first_pop(start_node, start_older, database):
    older = start_older(database)
    assert pop(older)
    query(database, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name LIKE 'queen %'")
    assert put(start_node(DATABASE_URL=database))[0] == 200
    with pytest.raises(urllib.error.HTTPError, match="503"):
        pop(older)
    # The first release says it by the status.
    with contextlib.suppress(urllib.error.HTTPError):
        eventually("the older broker to give up", lambda: older.get("/health")["database"] == "disconnected")
