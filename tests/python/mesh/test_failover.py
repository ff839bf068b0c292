"""A broker is killed or hangs. The member TTL outlasts each test, so whatever moves has not waited for that."""

import asyncio
import collections
import contextlib
import itertools
import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from budget import share_s
from call_sites import API, LONG_MS, Calls, brokers, queue_of, reason, wait_for_members
from conftest import Broker, eventually, eventually_async, free_ports
from credentials import certify
from mesh_nodes import PATIENT
from own_client import patient, running
from queen_client import Error
from tls_brokers import TlsBroker
from users import OPERATOR_KEY, USERS, Operator

from perf.lib.harness.broker import mesh_settings, peer_list
from perf.lib.harness.relay import Relay


def members(node):
    return len(node.get("/status")["mesh"]["members"])


def push(caller, queue, payload):
    return caller.call("POST", f"{API}/push", {"queue": queue, "messages": [{"payload": payload}]})


@pytest.mark.parametrize("count", [3, 5])
def test_a_killed_broker_loses_its_partitions_at_once_and_waiting_pops_follow(tmp_path, count):
    with brokers(tmp_path, count, **PATIENT) as nodes, Calls(nodes) as calls:
        popped = calls.begin_pop()
        eventually("a pop at the owner", calls.owner.parked)
        calls.owner.kill()
        eventually("the verdict", lambda: all(members(node) == count - 1 for node in nodes if node is not calls.owner))
        assert push(calls.caller, calls.queue, "after")[0] == 201
        assert [message["payload"] for message in popped.result()] == ["after"]
        calls.owner.start()
        wait_for_members(nodes)


class SecuredBroker(TlsBroker):
    def get(self, target):
        return json.loads(self.send(target, headers={"authorization": f"Bearer {OPERATOR_KEY}"}))


def test_a_killed_broker_is_noticed_with_tls_and_users(tmp_path):
    certify(tmp_path)
    with contextlib.ExitStack() as stack:
        settings = USERS | PATIENT | {"QUEEN_PEER_TLS_CA": tmp_path / "ca.pem"}
        nodes = [stack.enter_context(SecuredBroker(tmp_path, mesh["QUEEN_SERVER_ID"], **mesh, **settings)) for mesh in mesh_settings("abc")]
        wait_for_members(nodes)
        nodes.pop().kill()
        wait_for_members(nodes)


def test_without_a_witness_a_killed_broker_stays_and_pushes_say_that_they_were_not_sent(tmp_path):
    with brokers(tmp_path, 2, **PATIENT) as nodes, Calls(nodes) as calls:
        calls.owner.kill()
        eventually("an unsent push", lambda: push(calls.caller, calls.queue, 1)[1].get("notSent"))
        for status, body in push(calls.caller, calls.queue, 1), calls.call():
            assert (status, body["code"], body["notSent"]) == (503, "ephemeral_forward_failed", True)
        assert members(calls.at_caller) == 2


def heartbeats_sent(node):
    text = Operator(node.url).ok("GET", "/metrics/prometheus")
    return min(map(int, re.findall(r'queen_mesh_frames_sent_total\{[^}]*heartbeat[^}]*\} (\d+)', text)), default=0)


@contextlib.contextmanager
def quiet(calls, hung=None):
    """A broker hangs, by default the owner, and the others have noticed."""
    hung = hung or calls.owner
    others, before = [node for node in calls.nodes if node is not hung], heartbeats_sent(hung)
    eventually("frequent heartbeats", lambda: calls.call(queue="unserved", deadline=1) and heartbeats_sent(hung) > before + 4)
    with hung.frozen():
        name = hung.settings["QUEEN_SERVER_ID"]
        eventually("the alarm", lambda: all(name in node.get("/status")["mesh"]["quiet"] for node in others))
        yield


@pytest.mark.parametrize("count", [2, 3, 5])
def test_calls_with_a_deadline_go_around_a_hung_owner_and_nothing_else_does(tmp_path, count):
    with brokers(tmp_path, count, **PATIENT) as nodes, Calls(nodes) as calls:
        parked = calls.begin_pop()
        eventually("a pop at the owner", calls.owner.parked)
        with quiet(calls):
            plain = calls.begin("plain")
            # One pop has waited since before the hang, and one comes after its call.
            for payload in "first", "second":
                diverted = calls.begin(payload, deadline=LONG_MS, failFast=True)
                [message] = parked.result() if payload == "first" else calls.pop()
                assert calls.reply(message, payload=message["payload"])[0] == 201
                assert diverted.result() == (200, {"reply": payload})
            left = calls.begin("left", deadline=LONG_MS)
            eventually("the call at the stand-in", lambda: any((node.row(calls.queue) or {}).get("depth") for node in nodes if node is not calls.owner))
        eventually("both calls at the owner", lambda: calls.depth() == 2)
        for message in calls.pop("autoAck=true&batch=9"):
            calls.reply(message, payload=message["payload"])
        assert [plain.result(), left.result()] == [(200, {"reply": "plain"}), (200, {"reply": "left"})]
        assert members(calls.owner) == count


def test_a_call_waits_for_its_owner_if_no_worker_can_follow_it(tmp_path):
    with brokers(tmp_path, 3, **PATIENT) as nodes, Calls(nodes) as calls:
        leased = calls.begin_pop("wait=true")
        with quiet(calls):
            waiting = calls.begin("long", deadline=LONG_MS)
            assert reason(calls.call("short", deadline=300, failFast=True)) == "timeout"
            assert not leased.done()
        [message] = leased.result()
        calls.reply(message, payload=message["payload"])
        assert waiting.result() == (200, {"reply": "long"})


def test_a_worker_at_a_hung_broker_gets_no_call_and_waits_again_when_that_wakes(tmp_path):
    with brokers(tmp_path, 3, **PATIENT) as nodes, Calls(nodes) as calls:
        parked = calls.begin_pop()
        eventually("a pop at the owner", calls.owner.parked)
        with quiet(calls, calls.at_worker):
            eventually("no pop at the owner", lambda: not calls.owner.parked())
            answered = calls.begin(deadline=LONG_MS, failFast=True)
            eventually("the call in its queue", calls.depth)
        [message] = parked.result()
        calls.reply(message, payload="late")
        assert answered.result() == (200, {"reply": "late"})


def test_replies_to_a_hung_broker_hold_up_no_worker_and_are_bounded(tmp_path):
    with brokers(tmp_path, 3, **PATIENT, QUEEN_DATA_SHARDS="1") as nodes, Calls(nodes) as calls:
        answered = calls.start()
        [message] = calls.pop()
        push(calls.worker, calls.queue, "next")
        with calls.at_caller.frozen():
            reply = {"queue": message["replyTo"], "messages": [{"payload": "late"}]}
            exchanged = calls.worker.ok("POST", f"{API}/exchange", {"pushes": [reply], "pop": {"queue": calls.queue, "autoAck": True}})
            assert (exchanged["pushes"][0]["status"], exchanged["messages"][0]["payload"]) == (201, "next")
            assert [calls.reply(message, payload="x" * 900_000)[0] for _ in range(12)] == [201] * 10 + [503] * 2
        assert answered.result() == (200, {"reply": "late"})


def test_a_reply_that_is_confirmed_early_is_still_checked(tmp_path, database):
    with contextlib.ExitStack() as stack:
        settings = USERS | PATIENT | {"DATABASE_URL": database}
        at_caller, at_worker = (stack.enter_context(Broker(tmp_path / str(at), settings=mesh | settings)) for at, mesh in enumerate(mesh_settings("ab")))
        operator = Operator(at_worker.url)
        eventually("a mesh", lambda: all(len(Operator(it.url).ok("GET", "/status")["mesh"]["members"]) == 2 for it in (at_caller, at_worker)))
        stranger, worker = operator.add_user("stranger"), operator.add_user("worker")
        operator.allow("worker", "read", "q")
        threads = stack.enter_context(ThreadPoolExecutor(1))
        answered = threads.submit(Operator(at_caller.url).call, "POST", f"{API}/request", {"queue": "q", "payload": 1, "timeout": LONG_MS})
        [message] = operator.ok("GET", f"{API}/pop?queue=q&autoAck=true&wait=true")["messages"]
        eventually("a refusal", lambda: push(stranger, message["replyTo"], "forged")[0] == 403)
        with at_caller.frozen():
            assert [push(who, message["replyTo"], text)[0] for who, text in ((stranger, "forged"), (worker, "real"))] == [201, 201]
        assert answered.result() == (200, {"reply": "real"})


class Firewall(contextlib.ExitStack):
    """Brokers whose connections to each other pass relays: one for each direction of the mesh, and one for each HTTP port."""

    def __init__(self, directory, count, **settings):
        super().__init__()
        meshes, ports = mesh_settings([f"queen-{at}" for at in range(count)]), free_ports(count)
        pairs = itertools.permutations(range(count), 2)
        self.mesh = {(dialer, to): self.enter_context(Relay(int(meshes[to]["QUEEN_MESH_PORT"]))) for dialer, to in pairs}
        self.http = [self.enter_context(Relay(port, address=("127.0.0.2", port))) for port in ports]
        self.nodes = []
        for at, (mesh, port) in enumerate(zip(meshes, ports, strict=True)):
            peers = peer_list(relay.port for (dialer, _), relay in self.mesh.items() if dialer == at)
            own = {"PORT": str(port), "QUEEN_MESH_PEERS": peers, "QUEEN_MESH_ADVERTISE_HOST": "127.0.0.2"}
            self.nodes.append(self.enter_context(Broker(directory / str(at), settings=mesh | own | PATIENT | settings)))
        wait_for_members(self.nodes)

    def stall(self, stalled_s, running_s=0, times=1):
        for _ in range(times):
            with self.nodes[0].frozen():
                time.sleep(stalled_s)
            time.sleep(running_s)

    def refuse(self, relays, resets=()):
        for relay in relays:
            relay.cut()
        time.sleep(0.3)
        for relay in resets:
            relay.reset()
        time.sleep(0.4)
        for relay in relays:
            relay.mend()

    def faults(self):
        """Each hits the first broker."""
        yield self.stall(0.2, 0.2, times=3)
        yield self.stall(2)
        # A fifth of a core, in the periods of a CPU quota.
        yield self.stall(0.08, 0.02, times=15)
        for relay in [*self.mesh.values(), *self.http]:
            relay.reset()
        yield
        yield self.refuse([self.mesh[0, 1], self.mesh[1, 0], *self.http[:2]])
        yield self.refuse([relay for pair, relay in self.mesh.items() if 0 in pair], resets=self.http)


def test_a_dead_broker_is_noticed_behind_a_proxy_that_accepts_its_connections(tmp_path):
    with Firewall(tmp_path, 3) as firewall:
        firewall.nodes[2].kill()
        wait_for_members(firewall.nodes[:2])


@pytest.mark.early
@pytest.mark.parametrize("count", [2, 3])
async def test_stalls_resets_and_firewalls_move_no_partition_reorder_nothing_and_run_no_call_twice(tmp_path, count):
    numbers, runs, plain = itertools.count(), collections.Counter(), []

    async def repeat(operation):
        while True:
            with contextlib.suppress(Error):
                await operation()
            await asyncio.sleep(0.01)

    async def pop():
        plain.extend(message.payload for message in await worker.pop_ephemeral(ordered, wait=1, auto_ack=True, batch=9))

    async def go_on():
        before = len(runs), len(plain)
        await eventually_async("calls and messages", lambda: len(runs) > before[0] + 9 and len(plain) > before[1] + 3)

    with Firewall(tmp_path, count) as firewall:
        nodes, faults = firewall.nodes, firewall.faults()
        called, ordered = queue_of(nodes[0]), queue_of(nodes[0])
        logged = [len(node.output_text()) for node in nodes]
        async with contextlib.AsyncExitStack() as load:
            client, worker = [await load.enter_async_context(patient(node.url)) for node in (nodes[1], nodes[-1])]
            await load.enter_async_context(running(worker.serve(called, lambda number: runs.update([number]))))
            calling = [lambda: client.call(called, next(numbers), deadline=0.3)] * 4
            for operation in pop, lambda: client.push_ephemeral(ordered, next(numbers)), *calling:
                await load.enter_async_context(running(repeat(operation)))
            await go_on()
            while await asyncio.to_thread(next, faults, "end") != "end":
                await go_on()
        assert "queen-0 is quiet" in nodes[1].output_text(), "calls have gone around it"
        assert "members:" not in "".join(node.output_text()[start:] for node, start in zip(nodes, logged, strict=True))
        assert set(runs.values()) == {1}
        # A reset may repeat the delivery that it interrupts.
        assert list(dict.fromkeys(plain)) == sorted(set(plain))


@pytest.mark.full
async def test_false_alarms_about_a_consumers_broker_reorder_no_busy_queue(tmp_path):
    """An alarm turns that broker's pops away, also one whose messages are on their way from another shard."""
    heard, got, sent = threading.Event(), collections.defaultdict(list), collections.defaultdict(list)

    async def repeat(operation, *args):
        while True:
            await operation(*args)

    async def push_next(queue):
        sent[queue].append(len(sent[queue]))
        await producer.push_ephemeral(queue, sent[queue][-1])

    async def pop(queue):
        got[queue] += [message.payload for message in await consumer.pop_ephemeral(queue, wait=1, auto_ack=True, batch=20)]

    async def keep_heartbeats_frequent():
        with contextlib.suppress(Error):
            await producer.call("unserved", 0, deadline=0.1)

    heard.set()
    with Firewall(tmp_path, 3, QUEEN_DATA_SHARDS="2") as firewall:
        for relay in firewall.mesh[1, 0], firewall.mesh[1, 2]:
            relay.send_request = lambda connection, data: heard.wait() and connection.server.sendall(data)
        queues = [queue_of(firewall.nodes[0]) for _ in range(12)]
        async with contextlib.AsyncExitStack() as load:
            producer, consumer = [await load.enter_async_context(patient(node.url)) for node in firewall.nodes[:2]]
            for operation in [keep_heartbeats_frequent], *itertools.product([pop, push_next], queues):
                await load.enter_async_context(running(repeat(*operation)))
            end_s = time.monotonic() + max(5, share_s())
            while time.monotonic() < end_s:
                heard.clear()
                await asyncio.sleep(0.14)
                heard.set()
                await asyncio.sleep(0.05)
        assert "queen-1 is quiet" in firewall.nodes[0].output_text()
        assert all(got[queue] and got[queue] == sent[queue][: len(got[queue])] for queue in queues)
