"""Rolling restarts under calls of our clients, straight and behind the proxies of deploy/."""

import asyncio
import contextlib
import os
import random
import subprocess
import urllib.parse
from pathlib import Path

import pytest
from balancers import FILES, Balancer
from budget import ByShare
from call_sites import brokers, wait_for_members
from conftest import TIMEOUT_S, eventually_async
from own_client import patient, running

QUEUES = [f"q{number}" for number in range(6)]


@contextlib.asynccontextmanager
async def python_load(urls, work_max_s):
    """Yields a function that waits for a reply from each queue."""
    answered, stop = set(), asyncio.Event()

    async def handler(seconds):
        await asyncio.sleep(seconds)
        return seconds

    async def keep_calling(queue):
        while not stop.is_set():
            seconds = random.uniform(0, work_max_s)
            assert await client.call(queue, seconds, deadline=TIMEOUT_S) == seconds
            answered.add(queue)

    async def workers():
        await asyncio.gather(*(worker.serve(queue, handler) for queue in QUEUES))

    async def go_on():
        answered.clear()
        await eventually_async("replies from all queues", lambda: answered == set(QUEUES))

    async with patient(urls) as client, patient(urls[::-1]) as worker, running(workers()), asyncio.TaskGroup() as load:
        for queue in QUEUES * 3:
            load.create_task(keep_calling(queue))
        yield go_on
        stop.set()


@contextlib.contextmanager
def rust_load(urls):
    """Beside the broker is `client-tests`, the program of tests/client."""
    command = [Path(os.environ["QUEEN_BIN"]).with_name("client-tests"), "calls_of_uneven_length_all_get_their_replies"]
    environment = os.environ | {"QUEEN_TEST_URLS": ",".join(urls)}
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as load:
        try:
            yield
            output, _ = load.communicate(timeout=2 * TIMEOUT_S)
        finally:
            load.kill()
    assert " 1 passed" in output, output


async def restart_each(nodes, go_on):
    def restart(node):
        assert node.stop() == 0
        node.start()
        wait_for_members(nodes)

    for node in nodes:
        await go_on()
        await asyncio.to_thread(restart, node)
    await go_on()


async def test_a_rolling_restart_fails_no_call(tmp_path):
    with brokers(tmp_path, 3) as nodes:
        async with python_load([node.url for node in nodes], 0.5) as go_on:
            await restart_each(nodes, go_on)


@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.parametrize("rounds", [ByShare(0.05, 1, 10)])
@pytest.mark.parametrize("proxy", [None, "haproxy", "nginx"])
async def test_rolling_restarts_fail_no_long_call_of_either_client(tmp_path, proxy, rounds):
    with brokers(tmp_path, 3, QUEEN_DRAIN_MS="3000" if proxy else "0") as nodes, contextlib.ExitStack() as stack:
        urls = [node.url for node in nodes]
        if proxy:
            ports = [urllib.parse.urlsplit(url).port for url in urls]
            urls = [stack.enter_context(Balancer(proxy, FILES[proxy].read_text(), tmp_path, ports)).url]
        with rust_load(urls):
            async with python_load(urls, 3) as go_on:
                for _ in range(rounds):
                    await restart_each(nodes, go_on)
