"""Brokers in a mesh on one PostgreSQL, and clients that use one partition at all of them."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

from conftest import eventually
from job_site import Jobs, names
from mesh_nodes import IDS, PATIENT, is_connected, metric

from perf.lib.harness.broker import mesh_settings


def start_mesh(start_node, url, programs=(None, None, None), has_homes=True, **settings):
    # Brokers that disagree on this limit are no homes for each other.
    limits = [{} if has_homes else {"QUEEN_HTTP_MAX_ANSWER_BYTES": (16 << 20) + at} for at in range(len(IDS))]
    members = zip(mesh_settings(IDS), limits, programs)
    nodes = [start_node(program=program, DATABASE_URL=url, **mesh, **limit, **PATIENT, **settings) for mesh, limit, program in members]
    eventually("a mesh", lambda: all(map(is_connected, nodes)))
    return nodes


def compete(brokers, request, total):
    """Four clients at each broker call `request` with it and a unique name, until they have made `total` calls.

    Returns the results by broker.
    """
    numbers, results, start = itertools.count(), [[] for _ in brokers], threading.Barrier(4 * len(brokers))

    def run(at):
        start.wait()
        while (number := next(numbers)) < total:
            results[at].append(request(brokers[at], f"m{number}"))

    with ThreadPoolExecutor(start.parties) as pool:
        list(pool.map(run, list(range(len(brokers))) * 4))
    return results


def push_for_offset(jobs, name):
    [result] = jobs.ok("POST", "push", {"items": jobs.items(name)})
    # A broker repeats a push whose home is silent for a moment, as on a busy machine. The repeat may find the first attempt.
    assert result["status"] == "queued" or (result["status"] == "duplicate" and metric(jobs.url, "queen_durable_repeated_total"))
    return result["offset"], name


def stored(jobs, group="check"):
    """The names of all messages, as a new group gets them."""
    found = []
    while messages := jobs.pop(group, batch=1000, autoAck="true"):
        found += names(messages)
    return found


def compete_with_pushes(nodes, total):
    """Checks that every broker has each message at the offset that its client was told. Returns the pushes of each."""
    brokers = [Jobs(node.url) for node in nodes]
    first = [push_for_offset(jobs, f"first-{at}") for at, jobs in enumerate(brokers)]
    results = compete(brokers, push_for_offset, total)
    for at, jobs in enumerate(brokers):
        assert list(enumerate(stored(jobs, f"check-{at}"))) == sorted(itertools.chain(first, *results))
    return [len(pushes) for pushes in results]
