"""What a call crosses: nothing if a worker is nearby, and otherwise few frames."""

import contextlib
import itertools
import json
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from call_batches import Connection, call
from call_sites import API, LONG_MS, Calls, brokers, queue_of, reason
from command import three_brokers
from conftest import Broker, eventually
from mesh_nodes import PATIENT, is_meshed, metric
from users import OPERATOR_KEY, USERS, Caller, Operator

FORWARDED, FRAMES, NEARBY = "queen_ephemeral_forwarded_total", "queen_peer_link_frames_total", "queen_ephemeral_nearby_calls_total"
TWO_SHARDS = {"QUEEN_DATA_SHARDS": "2"}


@contextlib.contextmanager
def cluster(directory, **settings):
    with brokers(directory, 3, **PATIENT, **TWO_SHARDS, **settings) as nodes:
        for node in nodes:
            eventually("all links", lambda node=node: is_meshed(node.get, ["queen-0", "queen-1", "queen-2"]))
        yield nodes


@pytest.fixture
def nodes(tmp_path):
    with cluster(tmp_path) as nodes:
        yield nodes


def total(nodes, name):
    return sum(metric(node.url, name) for node in nodes)


def of_shards(nodes, name):
    return sum(shard.get(name, 0) for node in nodes for shard in node.get("/status")["shards"])


def parked(nodes):
    return sum(node.parked() for node in nodes)


def replies(messages):
    return [{"queue": message["replyTo"], "messages": [{"payload": message["payload"]}]} for message in messages]


class Worker(contextlib.ExitStack):
    """Echoes calls in a thread, and lists their payloads."""

    def __init__(self, node, queue, batch=1, work=lambda: None, key=None, **members):
        super().__init__()
        self.got, connection = [], Connection(node)
        pop = {"queue": queue, "batch": batch, "wait": True, "timeout": LONG_MS, "autoAck": True} | members

        def run():
            messages = []
            with contextlib.suppress(OSError, ValueError):
                while True:
                    messages = connection.ask("exchange", key, pushes=replies(messages), pop=pop).get("messages", [])
                    self.got += [message["payload"] for message in messages]
                    work()

        threading.Thread(target=run, daemon=True).start()
        self.enter_context(connection.socket)
        self.callback(connection.socket.shutdown, 2)


def echo(connection, queue, payload, key=None):
    assert connection.ask("request", key, queue=queue, payload=payload, deadline=LONG_MS) == {"reply": payload}


@pytest.mark.calm
@pytest.mark.parametrize("partition", [None, "Default"])
def test_with_a_worker_at_each_broker_calls_cross_nothing(nodes, partition):
    queue = queue_of(nodes[0])
    with contextlib.ExitStack() as running:
        workers = [running.enter_context(Worker(node, queue, partition=partition)) for node in nodes]
        callers = [Connection(node) for node in nodes]
        numbers = itertools.count()

        def cross_nothing():
            before = [total(nodes, name) for name in (FORWARDED, FRAMES, NEARBY)]
            for number in itertools.islice(numbers, 2):
                for at, caller in enumerate(callers):
                    eventually("idle workers", lambda: parked(nodes) == 3)
                    echo(caller, queue, [at, number])
            return [total(nodes, name) for name in (FORWARDED, FRAMES, NEARBY)] == [*before[:2], before[2] + 6]

        # Frames also go by the clock: a quiet link is probed, and a line that is idle for a second sends its pop to the owner.
        for _ in range(10):
            eventually("calls without a frame", cross_nothing)
    rounds = next(numbers)
    assert [worker.got for worker in workers] == [[[at, number] for number in range(rounds)] for at in range(3)]


def test_a_slow_call_nearby_is_explained_without_its_owner(nodes):
    queue = queue_of(nodes[0])
    with Worker(nodes[1], queue, work=lambda: time.sleep(0.2)):
        eventually("the worker", lambda: parked(nodes) == 1)
        nodes[0].freeze()
        echo(Connection(nodes[1]), queue, 1)
    [parts] = eventually("its parts", lambda: [call["partsUs"] for call in nodes[1].get("/api/v1/slow")["calls"] if call["partsUs"]])
    assert parts["peer"] == 0 and parts["worker"] >= 200_000


def test_a_batch_of_calls_and_its_replies_share_their_frames(nodes):
    queue = queue_of(nodes[1])
    caller, worker = Connection(nodes[0]), Connection(nodes[2])

    def frames_of_a_batch():
        frames, forwarded = total(nodes, FRAMES), total(nodes, FORWARDED)
        caller.send([call(number, queue) for number in range(64)])
        eventually("all calls", lambda: (nodes[1].row(queue) or {}).get("depth") == 64)
        messages = worker.ask("exchange", pop={"queue": queue, "batch": 64, "autoAck": True})["messages"]
        assert [message["payload"] for message in messages] == list(range(64))
        assert worker.ask("exchange", pushes=replies(messages))["pushes"] == [{"status": 201, "pushed": 1}] * 64
        assert caller.lines() == [{"id": number, "reply": number} for number in range(64)]
        assert total(nodes, FORWARDED) - forwarded >= 64 + 1 + 64
        return total(nodes, FRAMES) - frames

    # Calls, pop and replies take seven, and two more if a turn ends within a batch. A new cluster has other things to say too.
    eventually("a batch in few frames", lambda: frames_of_a_batch() <= 11)


def test_each_call_of_a_batch_has_its_own_outcome(nodes):
    with Calls(nodes) as calls:
        calls.configure(maxLength=2)
        lines = calls.batch(*[{"timeout": LONG_MS}] * 3, {"payload": "x" * 30_000, "timeout": LONG_MS})
        eventually("two calls", lambda: calls.depth() == 2 and metric(nodes[0].url, "queen_ephemeral_open_requests") == 2)
        for message in calls.pop("autoAck=true&batch=9"):
            calls.reply(message, payload="done")
        assert {line["id"]: line.get("reply") or line["code"] for line in lines.result()} == dict(enumerate(["done"] * 2 + ["queue_full"] * 2))


def test_a_forwarded_request_crosses_no_lane(nodes):
    for owner, other in itertools.permutations(nodes, 2):
        queue, client = queue_of(owner), Connection(other)

        def push(count, client=client, queue=queue):
            for _ in range(count):
                assert client.ask("push", queue=queue, messages=[{"payload": 1}]) == {"pushed": 1}

        # Its connection has to find the shard first.
        def stays_on_one_shard(owner=owner, push=push):
            wakes = of_shards([owner], "foreignWakes")
            push(50)
            return of_shards([owner], "foreignWakes") - wakes < 15

        eventually("pushes that wake no other shard", stays_on_one_shard)


@pytest.mark.parametrize("worker_places", [[0], [1], [1, 2], [0, 1, 2]], ids=str)
def test_calls_that_wait_at_the_owner_come_before_later_ones_nearby(nodes, worker_places):
    queue, may_end = queue_of(nodes[0]), threading.Semaphore(0)

    def work():
        may_end.acquire()
        # Quicker workers take turns between the owner's calls and those nearby.
        time.sleep(0.005)

    with contextlib.ExitStack() as running:
        workers = [running.enter_context(Worker(nodes[at], queue, work=work)) for at in worker_places]
        eventually("the workers", lambda: parked(nodes) == len(workers))
        batches = []

        def begin(at, payload):
            batches.append(Connection(nodes[at]).send([call(0, queue, payload=payload, deadline=LONG_MS)]))

        def taken():
            return {payload for worker in workers for payload in worker.got}

        for number, at in enumerate(worker_places):
            begin(at, number)
        eventually("busy workers", lambda: len(taken()) == len(workers))
        for number in range(len(workers), 15):
            begin(number % 3, number)
            eventually("its place", lambda number=number: nodes[0].row(queue)["depth"] == number + 1 - len(workers))
        for number in range(len(workers), 15):
            may_end.release()
            eventually("the next call", lambda number=number: len(taken()) > number)
            assert taken() == set(range(number + 1))
            begin(worker_places[0], 100 + number)
            eventually("the later call's place", lambda: nodes[0].row(queue)["depth"] == 15 - len(workers))
        may_end.release(100)
        assert all("reply" in line for batch in batches for line in batch.lines())


def test_a_flood_nearby_does_not_starve_the_calls_of_other_brokers(nodes):
    queue, is_over = queue_of(nodes[0]), threading.Event()

    def flood():
        caller = Connection(nodes[1])
        while not is_over.is_set():
            assert len(caller.send([call(number, queue, deadline=LONG_MS) for number in range(8)]).lines()) == 8

    with Worker(nodes[1], queue, batch=8) as worker, ThreadPoolExecutor() as pool:
        floods = [pool.submit(flood) for _ in range(3)]
        try:
            eventually("calls nearby", lambda: metric(nodes[1].url, NEARBY) > 0)
            for at, number in itertools.product((0, 2), range(10)):
                echo(Connection(nodes[at]), queue, f"{at}-{number}")
        finally:
            is_over.set()
        assert not [flooded.exception() for flooded in floods if flooded.exception()]
    assert len([payload for payload in worker.got if isinstance(payload, str)]) == 20


def test_a_worker_that_is_busy_with_a_call_nearby_is_a_worker_for_all(nodes):
    with Calls([nodes[2], nodes[0], nodes[1]]) as calls, Calls(calls.nodes) as unserved:
        # After a call with a deadline, each stall of a broker would make the owner expect workers anew.
        eventually("no worker", lambda: reason(unserved.call(timeout=50, failFast=True)) == "no_worker")
        popped = calls.begin_pop()
        eventually("the worker", lambda: parked(nodes) == 1)
        near = Connection(nodes[1]).send([call(0, calls.queue, deadline=LONG_MS)])
        [message] = popped.result()
        time.sleep(2.5)
        assert reason(calls.call(deadline=50, failFast=True)) == "timeout"
        calls.reply(message, payload=1)
        assert near.lines() == [{"id": 0, "reply": 1}]


def test_a_worker_nearby_still_gets_plain_messages_of_both_brokers(nodes):
    queue, pusher = queue_of(nodes[0]), Caller(nodes[2].url, None)
    with Worker(nodes[1], queue):
        eventually("the worker", lambda: parked(nodes) == 1)
        echo(Connection(nodes[1]), queue, "call")
    with Calls(nodes) as calls:
        calls.queue, calls.worker, got = queue, Caller(nodes[1].url, None), []
        for partition in ["Default", *"abcdefgh"]:
            pusher.ok("POST", f"{API}/push", {"queue": queue, "partition": partition, "messages": [{"payload": partition}]})
        expected = 9 - (nodes[2].row(queue) or {}).get("depth", 0)
        while len(got) < expected:
            got += calls.pop("autoAck=true&wait=true&batch=9")
        assert len({message["payload"] for message in got}) == expected


def test_the_limits_of_a_queue_hold_nearby_on_whichever_shard_its_worker_is(nodes):
    with Calls([nodes[1], nodes[0], nodes[1]]) as calls:
        calls.configure(maxBytes=100)
        for _ in range(8):
            popped = calls.begin_pop()
            eventually("the worker", lambda: parked(nodes) == 1)
            assert calls.call("x" * 200, deadline=LONG_MS)[0] == 413
            called = calls.begin(deadline=LONG_MS)
            calls.reply(*popped.result(), payload=2)
            assert called.result() == (200, {"reply": 2})


def test_a_queue_whose_workers_have_left_can_be_deleted_for_good(nodes):
    queue = queue_of(nodes[0])
    with Worker(nodes[1], queue):
        eventually("the worker", lambda: parked(nodes) == 1)
        echo(Connection(nodes[1]), queue, 1)
        eventually("its next pop", lambda: parked(nodes) == 1)
    eventually("its end", lambda: not parked(nodes))
    Caller(nodes[2].url, None).ok("DELETE", f"{API}/queue/{queue}")
    assert [node.row(queue) for node in nodes] == [None] * 3


def test_a_worker_that_is_stuck_in_a_request_holds_up_no_other(tmp_path):
    with brokers(tmp_path, 2, **PATIENT, QUEEN_DATA_SHARDS="1") as nodes:
        queue = queue_of(nodes[0])
        stuck = Connection(nodes[1]).post("serve", pop={"queue": queue, "batch": 9, "wait": True, "timeout": LONG_MS, "autoAck": True})
        eventually("its pop", lambda: parked(nodes) == 1)
        called = Connection(nodes[1]).send([call(0, queue, deadline=LONG_MS)])
        response = stuck.response()
        Connection(nodes[1]).ask("exchange", pushes=replies(json.loads(response.readline())["messages"]))
        assert called.lines() == [{"id": 0, "reply": 0}]
        stuck.socket.sendall(b"POST ")
        assert json.loads(response.read()) == {"open": 8}
        eventually("the pause of its pop", lambda: not parked(nodes))
        with Worker(nodes[1], queue) as worker:
            for number in range(5):
                eventually("the other worker", lambda: parked(nodes) == 1)
                echo(Connection(nodes[1]), queue, number)
        assert worker.got == list(range(5))


def test_pops_nearby_end_when_ephemeral_queues_are_switched_off(nodes):
    queue = queue_of(nodes[0])
    with Worker(nodes[0], queue):
        eventually("the worker", lambda: parked(nodes) == 1)
        echo(Connection(nodes[0]), queue, 1)
    eventually("its end", lambda: not parked(nodes))
    waiting = [Connection(nodes[0]).post("exchange", pop={"queue": queue, "wait": True, "timeout": LONG_MS, "autoAck": True}) for _ in range(4)]
    eventually("their pops", lambda: parked(nodes) == 4)
    Caller(nodes[0].url, None).ok("POST", "/api/v1/system/ephemeral", {"enabled": False})
    assert [json.load(worker.response())["popError"]["code"] for worker in waiting] == ["ephemeral_disabled"] * 4


def test_calls_nearby_go_on_while_the_owner_hangs(nodes):
    queue, caller = queue_of(nodes[0]), Connection(nodes[1])
    with Worker(nodes[1], queue), Worker(nodes[2], queue):
        eventually("the workers", lambda: parked(nodes) == 2)
        echo(caller, queue, "before")
        nodes[0].freeze()
        for number in range(30):
            time.sleep(0.01)
            echo(caller, queue, number)


def test_a_worker_whose_fetch_meets_a_hung_owner_goes_on_with_calls_nearby(nodes):
    queue, may_end = queue_of(nodes[0]), threading.Event()
    with Worker(nodes[1], queue, work=may_end.wait) as worker:
        eventually("the worker", lambda: parked(nodes) == 1)
        first = Connection(nodes[1]).send([call(0, queue, deadline=LONG_MS)])
        eventually("its first call", lambda: worker.got)
        frames = metric(nodes[1].url, FRAMES)
        Caller(nodes[0].url, None).ok("POST", f"{API}/push", {"queue": queue, "messages": [{"payload": 1}]})
        eventually("the news of the message", lambda: metric(nodes[1].url, FRAMES) > frames)
        nodes[0].freeze()
        may_end.set()
        assert first.lines() == [{"id": 0, "reply": 0}]
        eventually("a reply", lambda: Connection(nodes[1]).ask("request", queue=queue, payload=2, deadline=300) == {"reply": 2})
        assert not any("silent for" in line for line in nodes[1].log), "it has waited for the end of the link"


def test_among_the_shards_of_a_sharded_queue_a_call_stays_where_it_has_a_worker(tmp_path):
    with Broker(tmp_path, settings=TWO_SHARDS) as node, contextlib.ExitStack() as running:
        Caller(node.url, None).ok("POST", f"{API}/configure", {"queue": "q", "options": {"sharded": True}})
        workers = []
        while len(workers) < 4 or not all(shard["connections"] > 2 for shard in node.get("/status")["shards"][:2]):
            workers.append(running.enter_context(Worker(node, "q")))
        eventually("the workers", node.parked)
        for caller in (Connection(node) for _ in range(6)):

            def wakes_no_other_shard(caller=caller):
                wakes, nearby = of_shards([node], "foreignWakes"), metric(node.url, NEARBY)
                for number in range(50):
                    echo(caller, "q", number)
                return metric(node.url, NEARBY) - nearby == 50 and of_shards([node], "foreignWakes") - wakes < 15

            eventually("calls that stay on their shard", wakes_no_other_shard)
        running.close()
        eventually("no waiting pop", lambda: not node.parked())


def test_rights_quotas_and_the_counts_of_the_sla_are_the_same_nearby():
    with three_brokers(**USERS, **TWO_SHARDS, QUEEN_KAFKA_SASL="plain") as nodes:
        operator = Operator(nodes[0].url)
        operator.ok("POST", f"{API}/configure", {"queue": "q", "options": {"sla": "99% within 10s"}})
        ann, bob, eve = (operator.add_user(name).key for name in ("ann", "bob", "eve"))
        operator.set_quota("bob", consumerByteRate=1000)
        operator.allow("bob", "read", "q")
        operator.allow("bob", "read", "__QUEUE_MODE__", "group")
        operator.allow("ann", "write", "q")
        pop = {"queue": "q", "batch": 9, "wait": True, "timeout": LONG_MS, "autoAck": True}
        for node in nodes:
            client = Connection(node)
            eventually("the last rule", lambda client=client: client.ask("push", ann, queue="q", messages=[]) == {"pushed": 0})
            eventually("no worker", lambda node=node: not any(Operator(node.url).ok("GET", "/status")["parked"] for node in nodes))
            worker = Connection(node).post("exchange", bob, pop=pop)
            eventually("the worker", lambda: any(Operator(node.url).ok("GET", "/status")["parked"] for node in nodes))
            assert client.ask("request", eve, queue="q", payload=1, deadline=LONG_MS)["code"] == "forbidden"
            caller = Connection(node).send([call(0, "q", payload="x" * 50_000, deadline=LONG_MS)], key=ann)
            [reply] = replies(json.load(worker.response())["messages"])
            assert client.ask("push", eve, **reply)["code"] == "forbidden"
            assert client.ask("push", bob, **reply) == {"pushed": 1}
            assert caller.lines() == [{"id": 0, "reply": "x" * 50_000}]
            assert worker.ask("exchange", bob, pop=pop)["popError"]["status"] == 429
        assert [metric(node.url, NEARBY, OPERATOR_KEY) for node in nodes] == [1] * 3
        eventually("the next reading", lambda: sum(metric(node.url, "queen_queue_sla_messages_total", OPERATOR_KEY) for node in nodes) == 3)


@pytest.mark.full
@pytest.mark.parametrize("older", range(3))
def test_a_broker_of_the_last_release_can_be_any_of_them(tmp_path, older):
    programs = [os.environ["QUEEN_LAST_RELEASE_BIN"] if at == older else None for at in range(3)]
    with cluster(tmp_path, programs=programs) as nodes:
        queue = queue_of(nodes[0])
        for places in [1], [2], [0, 1, 2]:
            with contextlib.ExitStack() as running:
                workers = [running.enter_context(Worker(nodes[at], queue, batch=16)) for at in places]
                eventually("the workers", lambda places=places: parked(nodes) == len(places))
                for node in nodes * 3:
                    lines = Connection(node).send([call(number, queue, deadline=LONG_MS) for number in range(64)]).lines()
                    assert sorted(lines, key=lambda line: line["id"]) == [{"id": number, "reply": number} for number in range(64)]
                assert sum(len(worker.got) for worker in workers) == 9 * 64
            eventually("their end", lambda: not parked(nodes))
