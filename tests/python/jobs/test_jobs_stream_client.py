"""The published Python client: its streams while brokers and runners are killed, its autopilot, and its supervision."""

import asyncio
import base64
import contextlib
import itertools
import json
import subprocess
import sys
import time

import pytest
import stream_runner
from conftest import connect, eventually, eventually_async
from deployment import Deployment
from timer_site import TimerNode
from users import Caller

PARTITIONS = 20


class Runner:
    """A process with a runner, which is started again if it has ended because its broker was away."""

    def __init__(self, node, idle_flush_ms):
        self._command = [sys.executable, stream_runner.__file__, node.url, str(idle_flush_ms)]
        self._process = subprocess.Popen(self._command)

    def start(self):
        if self._process.poll() is not None:
            self._process = subprocess.Popen(self._command)

    def kill(self):
        self._process.kill()
        self._process.wait()


class Counting:
    """Pushes events, and adds up what the runners make of them."""

    def __init__(self, node, runners):
        self.node, self.runners, self.pushed, self.counted = node, runners, 0, 0
        node.call("POST", "/api/v1/configure", {"queue": "events", "options": {"leaseTime": 2}})

    def push(self, n):
        for runner in self.runners:
            runner.start()
        items = [{"queue": "events", "partition": f"p{at}", "payload": {"n": n}} for at in range(PARTITIONS)]
        self.node.call("POST", "/api/v1/push", {"items": items})
        self.pushed += n * PARTITIONS
        time.sleep(0.1)

    def count(self):
        popped = self.node.call("GET", f"/api/v1/pop/queue/sums?autoAck=true&batch=1000&partitions={PARTITIONS}")
        self.counted += sum(message["data"]["value"] for message in (popped or {}).get("messages", []))
        return self.counted

    def work(self, seconds):
        """Pushes for at least so long, and until the runners have closed a window."""
        counted, until = self.count(), time.monotonic() + seconds
        eventually("a closed window", lambda: self.push(1) or (self.count() > counted and time.monotonic() > until))
        # The kill that follows is to meet cycles.
        self.node.call("POST", "/api/v1/push", {"items": [{"queue": "events", "partition": "p0", "payload": {"n": 1}}] * 50})
        self.pushed += 50

    def finish(self):
        """Closes all windows with events that count nothing, and returns the sum of the output."""
        eventually("all events to be counted", lambda: self.push(0) or self.count() >= self.pushed)
        depth = "/api/v1/resources/queues/events/depth?group=streams.sums"
        eventually("an empty source", lambda: self.node.call("GET", depth)["pending"] == 0)
        for runner in self.runners:
            runner.kill()
        eventually("an empty sink", lambda: self.counted == self.count())
        return self.counted


@contextlib.contextmanager
def counting(site, brokers, idle_flush_ms):
    with site:
        nodes, runners = [site.start() for _ in range(brokers)], []
        try:
            events = Counting(nodes[0], runners)
            runners += [Runner(node, idle_flush_ms) for node in nodes]
            yield events
        finally:
            for runner in runners:
                runner.kill()


@pytest.mark.parametrize("store", ["sqlite", "postgres"])
def test_a_stream_counts_every_message_once_while_its_broker_is_killed(store, request, tmp_path):
    site = Deployment(TimerNode, tmp_path, request.getfixturevalue("database") if store == "postgres" else None)
    with counting(site, brokers=1, idle_flush_ms=300) as events:
        for _ in range(2):
            events.work(0)
            events.node.kill()
            events.node.start()
        assert events.finish() == events.pushed


@pytest.mark.full
def test_two_runners_count_every_message_once_while_they_and_their_brokers_are_killed(database, tmp_path):
    site = Deployment(TimerNode, tmp_path, database)
    # This client's idle flush takes no lease, and so may overtake a cycle of the other runner.
    with counting(site, brokers=2, idle_flush_ms=0) as events:
        for victim in itertools.islice(itertools.cycle([*site.nodes, *events.runners]), 20):
            events.work(3)
            victim.kill()
            victim.start()
        assert events.finish() == events.pushed


async def test_the_autopilot_chooses_only_what_the_user_has_left_open(broker):
    items = [{"queue": "q", "partition": f"p{n % 4}", "payload": n} for n in range(40)]
    Caller(broker.url, None).ok("POST", "/api/v1/push", {"items": items})
    async with connect(broker) as queen:
        def source(group):
            return queen.queue("q").group(group).subscription_mode("all")

        builders = source("a"), source("b").batch(15), source("c").partitions(2), source("d").autopilot(False)
        assert [len(await builder.pop()) for builder in builders] == [40, 15, 20, 1]


async def test_a_supervised_consumer_publishes_its_status_as_keys(broker):
    api, handled = Caller(broker.url, None), []
    api.ok("POST", "/api/v1/push", {"items": [{"queue": "q", "payload": 1}]})

    def status():
        read = {"op": "getPrefix", "ns": "queen-supervisor", "prefix": "billing/"}
        rows = api.ok("POST", "/api/v1/kv", [read])["results"][0]["rows"]
        return rows and json.loads(base64.b64decode(rows[0]["value"]["data"]))

    async def handle(message):
        handled.append(await eventually_async("the status", status))

    async with connect(broker) as queen:
        await asyncio.ensure_future(queen.queue("q").supervision({"group": "billing"}).limit(1).consume(handle))
    assert (handled[0]["state"], status()["state"], status()["pool_status"][0]["completed"]) == ("running", "stopped", 1)
    largest = {"write": "0" * 32, "index": 0, "data": base64.b64encode(bytes(45_000)).decode()}
    assert api.ok("PUT", "/api/v1/kv/queen-supervisor/billing/x/chunk/0000", {"value": largest, "ttlSeconds": 60})["applied"]
