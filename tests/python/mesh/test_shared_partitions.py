"""Several brokers write one partition."""

import random

import pytest
from conftest import eventually
from holding_proxy import HoldingProxy
from homes import CONFLICTS, FORWARDED
from job_site import Jobs, ack_of, names
from kafka_batches import batch
from kafka_wire import TOPIC, ok
from outages import outage
from shared_partitions import compete_with_pushes, push_for_offset, start_mesh, stored

from perf.lib.harness.postgres import query
from perf.lib.harness.relay import DatabaseProxy

MOVED = "queen_store_moved_appends_total"


def alternate(nodes, queue="jobs"):
    """Lets two brokers without a mesh find out that they share a partition, which then has four messages."""
    brokers = [Jobs(node.url, queue) for node in nodes]
    for name, jobs in zip("abcd", brokers * 2):
        jobs.push(name)
    return brokers


@pytest.mark.parametrize("has_homes", [True, False])
def test_three_brokers_share_the_pushes_to_a_partition(start_node, database, has_homes):
    # The database is so far away that it sets the pace, even on a busy machine.
    with DatabaseProxy(database, delay_s=0.02) as proxy:
        nodes = start_mesh(start_node, proxy.url, has_homes=has_homes)
        shares = compete_with_pushes(nodes, 900)
        assert min(shares) >= sum(shares) / 5, shares
        conflicts, moved, forwarded = (sum(node.metric(name) for node in nodes) for name in (CONFLICTS, MOVED, FORWARDED))
        assert bool(forwarded) == has_homes
        # Appends that would collide are forwarded or moved, and seldom tried again.
        assert conflicts < (moved + forwarded) / 4


def test_an_append_does_not_pass_its_own_id(start_node, database):
    nodes = [start_node(DATABASE_URL=database) for _ in range(2)]
    one, other = alternate(nodes)
    assert one.push("e", "d") == ["queued", "duplicate"]
    assert push_for_offset(other, "f") == (5, "f") and nodes[1].metric(MOVED) == 1
    assert other.push("e") == ["duplicate"]
    assert stored(one) == list("abcdef")


def test_an_append_does_not_hide_the_producers_that_it_would_pass(start_node, database):
    nodes = [start_node(DATABASE_URL=database) for _ in range(2)]
    wires = [node.connect() for node in nodes]
    ok(wires[1].create())
    one, _ = alternate(nodes, TOPIC)
    records = batch(b"1", producer=wires[1].new_producer(), sequence=0)
    assert wires[1].append(records) == 4
    assert push_for_offset(one, "e") == (5, "e")
    assert wires[0].append(records) == 4


def test_a_large_body_moves_with_its_segment(start_node, database):
    nodes = [start_node(DATABASE_URL=database) for _ in range(2)]
    one, other = alternate(nodes)
    pushed, noise = list("abcd"), random.Random(1)

    def has_body_apart():
        for jobs in one, other:
            pushed.append(noise.randbytes(100_000).hex())
            jobs.ok("POST", "push", {"items": [{"queue": jobs.queue, "partition": "0", "payload": pushed[-1]}]})
        return query(database, "SELECT count(*) FROM queen.body") != "0"

    eventually("a body in a table", has_body_apart)
    assert sum(node.metric(MOVED) for node in nodes) == len(pushed) - 4
    assert stored(one, "one") == stored(other, "other") == pushed


@pytest.mark.parametrize("lost", ["request", "answer"])
def test_an_append_in_doubt_is_stored_once_at_the_offset_that_is_reported(start_node, database, lost):
    with HoldingProxy(database) as proxy:
        one, other = alternate([start_node(DATABASE_URL=url) for url in (proxy.url, database)])
        proxy.hold(b"in doubt", lost)
        [result] = one.ok("POST", "push", {"items": [{"queue": one.queue, "partition": "0", "payload": "in doubt"}]})
        assert proxy.has_held.is_set() and result["offset"] == 4
        assert stored(other) == [*"abcd", "in doubt"]


def test_an_ack_that_fails_in_an_outage_frees_its_partition_afterwards(start_node, database):
    jobs = Jobs(start_node(DATABASE_URL=database).url)
    jobs.configure(leaseTime=3600)
    jobs.push("a", "b")
    [message] = jobs.pop()
    with outage(database):
        assert not jobs.ok("POST", "ack", ack_of(message))[0]["success"]
    assert names(jobs.await_pop()) == ["b"]
