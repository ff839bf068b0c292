"""A disk or a database that stands still under durable load stops only what needs it."""

import asyncio
import contextlib
import itertools
import os
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually, eventually_async
from kafka_node import HttpNode
from lock_clients import Api, Unavailable
from rembus_link import CALL, OK, PUBLICATION, RESPONSE, Link
from store_features import catch_up

from perf.lib.harness.postgres import query

CPU = str(min(os.sched_getaffinity(0)))
ROLES = pytest.mark.parametrize("roles", [{}, {"QUEEN_STORE_CPU": CPU, "QUEEN_MESH_CPU": CPU}], ids=["tasks", "threads"])
AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="mounting an image needs root")
# The short one outlasts the time for which Rembus trusts what it knows of a topic.
SHORT_S, LONG_S = 2, 30
# Enough to count in the budget for HTTP requests.
PADDING = "x" * 60_000


class DurableLoad:
    """Producers that push for as long as the block lasts, each to a queue of its own."""

    def __init__(self, api, is_cached, sizes):
        self.api, self.sizes, self.acknowledged, self.refusals = api, sizes, [[] for _ in sizes], []
        self._numbers = itertools.count()
        for index in range(len(sizes)):
            api.call("POST", "configure", {"queue": f"durable-{index}", "options": {"writeCaching": is_cached}})

    def __enter__(self):
        self._stopping, self._pool = threading.Event(), ThreadPoolExecutor(len(self.sizes))
        self._producers = self._pool.map(self._produce, range(len(self.sizes)))
        return self

    def __exit__(self, *_):
        self._stopping.set()
        self._pool.shutdown()
        list(self._producers)

    def _produce(self, index):
        for number in itertools.takewhile(lambda _: not self._stopping.wait(0.05), self._numbers):
            item = {"queue": f"durable-{index}", "payload": [number, "x" * self.sizes[index]]}
            try:
                self.api.call("POST", "push", {"spool": False, "items": [item]})
                self.acknowledged[index].append(number)
            except Unavailable as refusal:
                self.refusals.append(str(refusal))
                self._stopping.wait(1)

    async def wait_for_progress(self):
        before = [len(numbers) for numbers in self.acknowledged]
        await eventually_async("pushes", lambda: all(len(it) > count + 1 for it, count in zip(self.acknowledged, before)))

    def check_stored(self):
        for index, numbers in enumerate(self.acknowledged):
            stored = set()
            while popped := self.api.call("GET", f"pop/queue/durable-{index}?autoAck=true&batch=1000"):
                stored |= {message["data"][0] for message in popped["messages"]}
            assert stored >= set(numbers)


class Bystanders:
    """Clients that need no store. The stall ends only after them, so one that waits for it fails."""

    @classmethod
    async def of(cls, node):
        self = cls()
        self.node, self.api, self.rounds = node, Api(node.url), itertools.count()
        self.api.call("POST", "ephemeral/configure", {"queue": "declared", "options": {"maxLength": 10}})
        self.server = await Link.open(node, "server")
        await self.server.command("expose", "echo")
        await self.server.command("subscribe", "news", msg_from=0.0)
        await self.server.command("reactive", status=True)
        return self

    async def use_everything(self):
        """With new connections and names, so that every shard takes part."""
        number = next(self.rounds)
        payload = [number, PADDING]
        assert self.node.get("/livez") == {"status": "alive"}
        for queue in "declared", f"implicit-{number}":
            self.api.call("POST", "ephemeral/push", {"queue": queue, "messages": [{"payload": payload}]})
            [message] = self.api.call("GET", f"ephemeral/pop?queue={queue}&autoAck=true")["messages"]
            assert message["payload"] == payload
        client = await Link.open(self.node, f"client-{number}")
        call = asyncio.create_task(client.call("echo", *payload))
        _, request, *_, arguments = await self.server.receive_kind(CALL)
        await self.server.send(RESPONSE, request, OK, arguments)
        assert (await call)[2:] == [OK, payload]
        await client.send(PUBLICATION, "news", payload)
        assert await self.server.receive_kind(PUBLICATION) == [PUBLICATION, "news", payload]
        await client.socket.close()


async def check_stall(node, stall, seconds, is_cached=False, begins_idle=False):
    """Returns the longest round of the bystanders. With `begins_idle`, the next commit starts during the stall."""
    bystanders, load = await Bystanders.of(node), DurableLoad(Api(node.url), is_cached, sizes=(10, 3000, 60_000))
    with contextlib.ExitStack() as running:
        await running.enter_context(load).wait_for_progress()
        await bystanders.use_everything()
        if begins_idle:
            running.close()
            catch_up(node)
        with stall:
            if begins_idle:
                running.enter_context(load)
            times = [time.monotonic()]
            while times[-1] < times[0] + seconds or len(times) < 10:
                await bystanders.use_everything()
                await asyncio.sleep(0.05)
                times.append(time.monotonic())
            if seconds == LONG_S:
                await eventually_async("a timeout", lambda: any("store_unavailable" in it for it in load.refusals))
        await load.wait_for_progress()
    load.check_stored()
    return max(later - earlier for earlier, later in itertools.pairwise(times))


@contextlib.contextmanager
def waiting_calls(faults):
    with contextlib.ExitStack() as stack:
        for call in "ring", "direct", "pwrite", "writev", "fdatasync", "fsync", "wal", "create":
            stack.enter_context(faults.during(call, "wait"))
        yield


@contextlib.contextmanager
def paused(server):
    postmaster = int((Path(query(server, "SHOW data_directory")) / "postmaster.pid").read_text().split()[0])
    with contextlib.ExitStack() as stack:
        def pause(pid):
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGCONT)

        pause(postmaster)
        for child in subprocess.check_output(["pgrep", "-P", str(postmaster)]).split():
            pause(int(child))
        yield


@contextlib.contextmanager
def between(before, after):
    subprocess.run(before, check=True, timeout=TIMEOUT_S)
    try:
        yield
    finally:
        subprocess.run(after, check=True, timeout=TIMEOUT_S)


def frozen(directory):
    return between(["fsfreeze", "--freeze", directory], ["fsfreeze", "--unfreeze", directory])


@contextlib.contextmanager
def stalled(device, disk):
    """The file system is left in a commit of the files' inodes, for which each change of their times has to wait."""
    with contextlib.ExitStack() as thawed, frozen(device):
        thawed.enter_context(subprocess.Popen(["sh", "-c", 'touch "$@" && sync "$@"', "-", *disk.glob("data/bodies/*")]))
        time.sleep(1)
        yield


def mounted(kind, image, size, directory):
    directory.mkdir()
    for command in ["truncate", "-s", size, image], [f"mkfs.{kind}", "-q", image]:
        subprocess.run(command, check=True)
    return between(["mount", "-o", "loop", image, directory], ["umount", "--lazy", directory])


@pytest.mark.parametrize("is_cached", [False, True], ids=["synced", "cached"])
async def test_no_data_shard_waits_for_a_write(tmp_path, faults, is_cached):
    with HttpNode(tmp_path / "data", **faults.settings) as node:
        await check_stall(node, waiting_calls(faults), SHORT_S, is_cached, begins_idle=True)


@ROLES
@pytest.mark.parametrize("seconds", [SHORT_S, pytest.param(LONG_S, marks=pytest.mark.full)])
async def test_postgresql_that_is_paused_stops_only_durable_requests(tmp_path, own_server, roles, seconds, time_factor):
    with HttpNode(tmp_path, DATABASE_URL=own_server, **roles) as node:
        assert await check_stall(node, paused(own_server), seconds) < 1 * time_factor


@pytest.mark.full
@AS_ROOT
@ROLES
@pytest.mark.parametrize(("kind", "halts", "is_cached"), [
    ("ext4", "device", False), ("ext4", "device", True), ("ext4", "disk", True), ("xfs", "device", False), ("xfs", "disk", False),
])
async def test_a_disk_that_stands_still_stops_only_durable_requests(tmp_path, roles, kind, halts, is_cached, time_factor):
    """The disk is an image in another file system. Freezing that one stalls its device."""
    device, disk = tmp_path / "device", tmp_path / "disk"
    with (
        mounted("ext4", tmp_path / "image", "2G", device),
        mounted(kind, device / "image", "1G", disk),
        HttpNode(disk / "data", **roles) as node,
    ):
        stall = stalled(device, disk) if halts == "device" else frozen(disk)
        assert await check_stall(node, stall, LONG_S, is_cached, begins_idle=halts == "device") < 1 * time_factor


@pytest.mark.full
@AS_ROOT
def test_sqlite_waits_for_a_thaw_outside_of_a_page_fault(tmp_path):
    """In one, it would hold the lock of the address space on Linux 6.1. The first reader after a commit writes to the index."""
    disk = tmp_path / "disk"
    with mounted("ext4", tmp_path / "image", "1G", disk), HttpNode(disk / "data") as node, ThreadPoolExecutor() as pool:
        def waiting_stacks():
            stacks = (path.read_text() for path in Path(f"/proc/{node.pid}/task").glob("*/stack"))
            return "".join(stack for stack in stacks if "percpu_rwsem_wait" in stack)

        for number in range(20):
            node.call("PUT", "kv/n/k", {"value": number, "forever": True})
            with frozen(disk):
                read = pool.submit(node.call, "GET", "kv/n/k")
                eventually("the read to end or wait", lambda read=read: read.done() or waiting_stacks())
                assert "page_mkwrite" not in waiting_stacks()
            assert read.result()["value"] == number


async def test_pushes_that_wait_for_the_disk_leave_memory_to_the_others(tmp_path, faults):
    limits = {"QUEEN_HTTP_MAX_BUFFERED_BYTES": str(2 << 20), "QUEEN_MAX_BODY_BYTES": str(1 << 20)}
    with HttpNode(tmp_path / "data", **faults.settings, **limits) as node:
        bystanders, load = await Bystanders.of(node), DurableLoad(Api(node.url), False, sizes=[100_000] * 80)
        await bystanders.use_everything()
        with load, waiting_calls(faults):
            await eventually_async("a full budget", lambda: any("MAX_BUFFERED_BYTES" in it for it in load.refusals))
            for _ in range(10):
                await bystanders.use_everything()
        load.check_stored()
