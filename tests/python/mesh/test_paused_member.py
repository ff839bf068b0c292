"""A member whose process has been paused catches up with what was changed meanwhile."""

import time

import pytest
from conftest import eventually
from job_site import HOUR_MS, Jobs

from perf.lib.harness.broker import mesh_settings

QUEUES = [f"queue-{number}" for number in range(6)]
# Longer than a broker keeps its links to a former member.
FORMER_LINK_S = 6.5


def members(node):
    return len(node.get("/status")["mesh"]["members"])


def start_pair(site, dead_ms=600_000):
    nodes = [
        site.start(
            **mesh, QUEEN_SYNC_HEARTBEAT_MS="100", QUEEN_EPHEMERAL_MEMBER_TTL_MS="1000",
            QUEEN_SYNC_DEAD_THRESHOLD_MS=str(dead_ms), QUEEN_CACHE_REFRESH_INTERVAL_MS=str(HOUR_MS),
        )
        for mesh in mesh_settings(["queen-1", "queen-2"])
    ]
    eventually("both members", lambda: [members(node) for node in nodes] == [2, 2])
    return nodes


def lengths(node):
    rows = node.get("/api/v1/ephemeral/queues")["queues"]
    return {row["queue"]: row["options"]["maxLength"] for row in rows}


def declare(node, queues, length):
    for queue in queues:
        node.call("POST", "/api/v1/ephemeral/configure", {"queue": queue, "options": {"maxLength": length}})


@pytest.mark.parametrize("outlasts_links", [False, True])
def test_it_gets_the_declarations_that_it_has_missed(job_store, outlasts_links):
    active, paused = start_pair(job_store)
    declare(active, QUEUES[1:], 5)
    eventually("the declarations", lambda: lengths(paused) == dict.fromkeys(QUEUES[1:], 5))
    paused.freeze()
    eventually("one member", lambda: members(active) == 1)
    if outlasts_links:
        time.sleep(FORMER_LINK_S)
    declare(active, QUEUES[:-1], 7)
    active.call("DELETE", f"/api/v1/ephemeral/queue/{QUEUES[-1]}")
    paused.thaw()
    eventually("the changes", lambda: lengths(paused) == dict.fromkeys(QUEUES[:-1], 7))


@pytest.mark.parametrize("job_store", ["postgres"], indirect=True)
def test_it_gets_the_options_of_durable_queues_that_it_has_missed(job_store):
    active, paused = start_pair(job_store, dead_ms=1000)
    jobs = Jobs(paused.url)
    jobs.configure(leaseTime=600)
    jobs.push("a")

    def lease_s():
        """A pop that finds a message does not look for changes."""
        [message] = jobs.pop()
        length_us = int(job_store.sql("SELECT lease_length_us FROM @cursor"))
        jobs.ack(message, "retry")
        return length_us // 1_000_000

    assert lease_s() == 600
    paused.freeze()
    eventually("the end of the connection", lambda: "lost connection to peer" in "".join(active.log))
    Jobs(active.url).configure(leaseTime=900)
    paused.thaw()
    eventually("the new option", lambda: lease_s() == 900)
