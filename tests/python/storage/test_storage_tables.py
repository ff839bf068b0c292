"""PostgreSQL's tables of bodies, from the outside: behind a pooler, with rights missing, and what they write to the WAL."""

import subprocess
from random import Random

import pytest
from conftest import TIMEOUT_S, eventually
from kafka_batches import batch, decode
from kafka_wire import EARLIEST, TOPIC, ok
from store_features import OFF, ROUTE, pooled  # noqa: F401

from perf.lib.harness.postgres import query

FEATURE = "bodiesApart"
MIB = 1 << 20
NOISE = Random(1).randbytes(MIB // 2)
TABLE_BYTES = "SELECT sum(pg_relation_size(to_regclass('queen.body_' || number))) FROM queen.holder"
APART = "SELECT count(*) FROM queen.segment WHERE holder IS NOT NULL"


def number(database, sql):
    return int(query(database, sql))


def produce(wire, times=1, value=NOISE):
    for _ in range(times):
        ok(wire.produce(batch(value)))


def test_behind_a_pooler_with_one_connection_the_feature_goes_on_and_off(start_node, database, pooled):  # noqa: F811
    node = start_node(**OFF, DATABASE_URL=pooled)
    wire = node.connect()
    ok(wire.create(TOPIC))
    produce(wire)
    node.call("PUT", ROUTE, {"enable": [FEATURE]})
    eventually("an open table", lambda: number(database, "SELECT count(*) FROM queen.holder WHERE state = 'open'"))
    produce(wire)
    assert number(database, APART) == 1
    node.restart()
    assert [record.value for _, record in decode(ok(node.connect().fetch(1)).records)] == [NOISE]
    node.call("PUT", ROUTE, {"disable": [FEATURE]})
    eventually("the end of the feature", lambda: not node.get("/status")["features"][FEATURE])
    assert number(database, f"SELECT count(*) FROM queen.segment WHERE length(data) > {len(NOISE)}") == 2
    assert number(database, "SELECT version FROM queen.state") == 3


@pytest.mark.parametrize(("settings", "apart"), [({}, 1), ({"QUEEN_PG_BODY_GROUP_BYTES": "16000"}, 2)])
def test_the_bodies_of_a_small_commit_stay_in_their_rows(start_node, database, settings, apart):
    node = start_node(DATABASE_URL=database, **settings)
    wire = node.connect()
    ok(wire.create(TOPIC))
    values = [NOISE[:size] for size in (4000, 60_000, 70_000)]
    for value in values:
        produce(wire, value=value)
    assert number(database, APART) == apart
    node.restart()
    assert node.connect().values() == values


@pytest.mark.usefixtures("own_server")
def test_the_log_names_the_grant_without_which_no_table_is_emptied(start_node, database):
    query(database, "CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE SCHEMA queen AUTHORIZATION app")
    node = start_node(DATABASE_URL=database.replace("//queen:", "//app:"))
    query(database, "REVOKE TRUNCATE ON ALL TABLES IN SCHEMA queen FROM app")
    wire = node.connect()
    ok(wire.create(TOPIC))
    produce(wire, times=3)
    node.call("DELETE", f"resources/queues/{TOPIC}")
    grant = "GRANT TRUNCATE ON ALL TABLES IN SCHEMA queen TO app"
    node.logged(f"an administrator has to run: {grant}")
    query(database, grant)
    eventually("empty tables", lambda: number(database, TABLE_BYTES) == 0)


@pytest.mark.full
@pytest.mark.usefixtures("own_server")
def test_a_byte_that_retention_removes_has_passed_through_the_wal_once(start_node, database, record_property):
    query(database, "ALTER SYSTEM SET autovacuum_naptime = 1")
    query(database, "SELECT pg_reload_conf()")
    node = start_node(DATABASE_URL=database, RETENTION_INTERVAL_MS="200", QUEEN_PG_BODY_GROUP_BYTES="0")
    wire = node.connect()
    ok(wire.create(TOPIC, configs={"retention.ms": "1000"}))
    start, times, value = query(database, "SELECT pg_current_wal_insert_lsn()"), 4000, NOISE[:16_000]
    produce(wire, times, value)
    eventually("retention", lambda: ok(wire.offset(EARLIEST)).offset == times)
    eventually("empty tables", lambda: number(database, TABLE_BYTES) < MIB and not number(database, APART))
    ratio = number(database, f"SELECT pg_current_wal_insert_lsn() - '{start}'") / (times * len(value))
    record_property("bytes of WAL per byte", round(ratio, 3))
    assert ratio < 1.2


def test_a_dump_is_restored_over_the_store_and_begins_an_epoch_where_writes_are_cached(start_node, database, tmp_path):
    node = start_node(DATABASE_URL=database)
    wire = node.connect()
    ok(wire.create(TOPIC, configs={"write.caching": "true"}))
    eventually("a body in a table", lambda: produce(wire) or number(database, APART))
    dumped, dump = wire.ends()[0], tmp_path / "dump"
    subprocess.run(["pg_dump", "-Fc", "-n", "queen", "-f", dump, database], check=True, timeout=TIMEOUT_S)
    produce(wire)
    node.stop()
    subprocess.run(["pg_restore", "--clean", "--if-exists", "-1", "-d", database, dump], check=True, timeout=TIMEOUT_S)
    node.restart()
    wire = node.connect()
    assert wire.values() == [NOISE] * dumped
    assert ok(wire.describe()).partitions[0].leader_epoch > 0
