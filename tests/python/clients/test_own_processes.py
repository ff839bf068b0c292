"""clients/python across forks, event loops and busy threads."""

import asyncio
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import TIMEOUT_S
from own_client import echo, patient, running

FORKS = """
import asyncio, multiprocessing, sys
from queen_client import Client

queen = Client(sys.argv[1])

async def calls(name):
    for number in range(200):
        assert await queen.call("q", [name, number]) == [name, number]
    await queen.push("done", name)

async def main():
    serving = asyncio.create_task(queen.serve("q", lambda payload: payload))
    await calls("before")
    children = [multiprocessing.get_context("fork").Process(target=lambda n=n: asyncio.run(calls(n))) for n in range(2)]
    for child in children:
        child.start()
    await calls("parent")
    for child in children:
        await asyncio.to_thread(child.join)
        assert child.exitcode == 0
    print(len(await queen.pop("done", batch=9)))
    await queen.close()
    await serving

asyncio.run(main())
"""


def test_a_forked_process_has_its_own_connections(broker):
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
    ended = subprocess.run([sys.executable, "-c", FORKS, broker.url], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert (ended.stdout, ended.stderr) == ("4\n", "")


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_client_works_in_one_event_loop_after_another(broker):
    client = patient(broker.url)

    async def use(number):
        await client.push("jobs", number)
        async with running(client.serve(f"q{number}", echo)):
            assert await client.call(f"q{number}", number) == number

    for number in range(3):
        asyncio.run(use(number))
    assert [message.payload for message in asyncio.run(client.pop("jobs", batch=9))] == [0, 1, 2]
    asyncio.run(client.close())


async def test_another_threads_event_loop_is_refused_before_anything_is_sent(broker):
    async with patient(broker.url) as client:
        await client.push("jobs", 1)
        with pytest.raises(RuntimeError, match="another thread"):
            await asyncio.to_thread(asyncio.run, client.push("jobs", 2))
        assert [message.payload for message in await client.pop("jobs", batch=9)] == [1]


async def test_a_host_name_is_looked_up_while_handlers_have_all_threads(broker):
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    release = threading.Event()
    handler = asyncio.create_task(asyncio.to_thread(release.wait, TIMEOUT_S))
    async with patient(broker.url.replace("127.0.0.1", "localhost")) as client:
        await asyncio.sleep(0)
        await client.push("q", 1)
    release.set()
    assert await handler
