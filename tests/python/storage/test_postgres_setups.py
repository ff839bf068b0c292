"""PostgreSQL as its manual describes it: with publications, as a logical copy, and behind a proxy that hangs."""

import concurrent.futures
import contextlib
import subprocess
import time

import pytest
from conftest import TIMEOUT_S, eventually, fresh_database
from holding_proxy import HoldingProxy
from spool_node import SpoolNode, item
from store_features import pooled  # noqa: F401

from perf.lib.harness.postgres import query


def serving(directory, url):
    return SpoolNode(directory, DATABASE_URL=url)


def schedule(node, key):
    timer = {"op": "schedule", "queue": "later", "timerKey": key, "delayMs": 3_600_000, "txn": key, "payload": "MQ=="}
    status, answer = node.send("POST", "timers", {"operations": [timer]})
    assert status == 200, answer


def test_keys_and_timers_work_while_all_tables_are_published(tmp_path, database):
    query(database, "SET client_min_messages = error; CREATE PUBLICATION p FOR ALL TABLES")
    with serving(tmp_path, database) as node:
        for number in range(2):
            assert node.send("PUT", "kv/space/key", {"value": number, "forever": True})[0] == 200
            schedule(node, "one")
        query(database, "INSERT INTO queen.holder VALUES (64); SELECT queen.make_body_table(64)")
    without_identity = """SELECT relname FROM pg_class c WHERE relnamespace = 'queen'::regnamespace
        AND relkind IN ('r', 'p') AND relreplident <> 'f' AND NOT EXISTS (
            SELECT FROM pg_index WHERE indrelid = c.oid AND (indisreplident OR indisprimary AND relreplident = 'd'))"""
    assert query(database, without_identity) == ""


def test_a_copy_without_its_sequences_numbers_new_rows_above_the_old_ones(tmp_path, database):
    with serving(tmp_path / "first", database) as node:
        assert node.offer(*(item(1, partition=str(number)) for number in range(60))) == "queued"
        for key in "abc":
            schedule(node, key)
    dump = subprocess.check_output(["pg_dump", "--schema=queen", database], text=True)
    with fresh_database() as copy:
        # Logical replication copies the same.
        rows = "\n".join(line for line in dump.splitlines() if "pg_catalog.setval" not in line)
        subprocess.run(["psql", "-qX", "-v", "ON_ERROR_STOP=1", copy], input=rows, check=True, text=True, timeout=TIMEOUT_S)
        with serving(tmp_path / "second", copy) as node:
            assert node.offer(item(2, partition="new")) == "queued"
            schedule(node, "d")
            assert sorted(node.payloads()) == [1] * 60 + [2]
        assert query(copy, "SELECT string_agg(key, '' ORDER BY number) FROM queen.timer") == "abcd"
        sequences = query(copy, "SELECT sequencename FROM pg_sequences WHERE schemaname = 'queen'").split()
        raised = query(copy, "SELECT prosrc FROM pg_proc WHERE proname = 'raise_sequences'")
        assert [name for name in sequences if f"'queen.{name.removesuffix('_number_seq')}'" not in raised] == []


@pytest.mark.early
@pytest.mark.parametrize(("part", "is_pooled"), [("request", False), ("sync", False), ("answer", False), ("sync", True)])
def test_a_partition_goes_on_when_a_proxy_holds_its_commit(tmp_path, request, time_factor, part, is_pooled):
    with contextlib.ExitStack() as stack:
        proxy = stack.enter_context(HoldingProxy(request.getfixturevalue("pooled" if is_pooled else "database")))
        node = stack.enter_context(serving(tmp_path, proxy.url))
        assert node.offer(item("first")) == "queued"
        proxy.hold(b"held-for-good", part)
        started = time.monotonic()
        eventually("the held push", lambda: node.offer(item("held-for-good", transactionId="t")) in ("queued", "duplicate"))
        assert proxy.has_held.is_set() and node.offer(item("last")) == "queued"
        assert time.monotonic() - started < 2 * time_factor
        assert node.payloads() == ["first", "held-for-good", "last"]


def put(node, key, value):
    return node.send("PUT", f"kv/space/{key}", {"value": value, "forever": True})[0] == 200


@pytest.mark.early
def test_keys_go_on_when_another_broker_hangs_before_its_commit(tmp_path, database, time_factor):
    with (
        concurrent.futures.ThreadPoolExecutor() as pool,
        HoldingProxy(database) as proxy,
        serving(tmp_path / "hung", proxy.url) as hung,
        serving(tmp_path / "other", database) as other,
    ):
        assert put(hung, "key", 0) and put(other, "key", 1)
        proxy.hold(b"held-for-good", "commit")
        pool.submit(put, hung, "key", "held-for-good")
        assert proxy.has_held.wait(TIMEOUT_S)
        with hung.frozen():
            started = time.monotonic()
            eventually("the put", lambda: put(other, "key", 2))
            assert time.monotonic() - started < 2 * time_factor


@pytest.mark.early
def test_a_large_commit_on_a_slow_link_is_ended_neither_by_its_broker_nor_by_one_that_waits(tmp_path, database, time_factor):
    with (
        concurrent.futures.ThreadPoolExecutor() as pool,
        HoldingProxy(database) as proxy,
        serving(tmp_path / "far", proxy.url) as far,
        serving(tmp_path / "other", database) as other,
    ):
        assert put(far, "key", 0) and put(other, "key", 1)
        proxy.bytes_per_s = 28_000
        large = pool.submit(put, far, "key", "x" * 60_000)
        while not large.done():
            put(other, "key", 2)
        # On a machine that stalls, it may exceed the time that its size gives it.
        assert sum("silent" in line for line in far.log + other.log) < time_factor
        assert large.result()


@pytest.mark.early
def test_a_commit_that_waits_for_a_lock_keeps_its_connection(tmp_path, database):
    with serving(tmp_path, database) as node, concurrent.futures.ThreadPoolExecutor() as pool:
        assert node.offer(item("first")) == "queued"
        locked = pool.submit(query, database, "BEGIN; LOCK queen.segment IN SHARE MODE; SELECT pg_sleep(8); COMMIT")
        sleepers = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"
        eventually("the lock", lambda: query(database, sleepers))
        eventually("the push", lambda: node.offer(item("waits", transactionId="t")) in ("queued", "duplicate"))
        locked.result()
        assert not [line for line in node.log if "silent" in line]
