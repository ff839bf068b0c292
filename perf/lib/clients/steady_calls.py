"""Calls at a steady rate, with a caller and a worker at each of three servers. Each client knows all, and begins at its own.

usage: steady_calls.py URL URL URL [CA_FILE USER PASSWORD]

It prints "ready", and after SIGTERM a line of JSON. That has a list for each call: its caller's server, whether the queue's only
worker is the third, when it was due, and when its reply came, or null. With a login, the servers are NATS.
"""

import asyncio
import contextlib
import itertools
import json
import logging
import signal
import ssl
import sys
import time
from collections.abc import Awaitable, Callable

import nats
from nats.aio.msg import Msg
from queen_client import Client, Error

QUEUES = [f"calls-{number}" for number in range(12)]
# Its only worker is at the third server.
LONE_QUEUE = "lone"
RATE_PER_S = 300
DEADLINE_S = 1

Call = Callable[[str], Awaitable[object]]


async def of_queen(urls: list[str], queues: list[str], tasks: asyncio.TaskGroup) -> Call:
    caller, worker = Client(urls, deadline=DEADLINE_S), Client(urls)
    for queue in queues:
        tasks.create_task(worker.serve(queue, lambda payload: payload))
    return lambda queue: caller.call(queue, 1)


async def of_nats(urls: list[str], queues: list[str], ca_file: str, user: str, password: str) -> Call:
    async def respond(message: Msg) -> None:
        await message.respond(message.data)

    tls = ssl.create_default_context(cafile=ca_file)
    caller, worker = [await nats.connect(urls, tls=tls, user=user, password=password, dont_randomize=True) for _ in range(2)]
    for queue in queues:
        await worker.subscribe(queue, queue="workers", cb=respond)
    return lambda queue: caller.request(queue, b"1", timeout=DEADLINE_S)


async def reply_time(call: Call, queue: str) -> float | None:
    with contextlib.suppress(Error, nats.errors.Error, TimeoutError):
        await asyncio.wait_for(call(queue), DEADLINE_S)
        return time.monotonic()
    return None


async def main(urls: list[str], login: list[str]) -> None:
    stop, callers, calls = asyncio.Event(), [], []
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with asyncio.TaskGroup() as tasks:
        for at in range(3):
            own, queues = urls[at:] + urls[:at], QUEUES + [LONE_QUEUE] * (at == 2)
            callers.append(await (of_nats(own, queues, *login) if login else of_queen(own, queues, tasks)))
        turns = list(itertools.product([*QUEUES, LONE_QUEUE], range(3)))
        for queue, at in turns:
            while not await reply_time(callers[at], queue):
                await asyncio.sleep(0.1)
        print("ready", flush=True)
        started_s = time.monotonic()
        for number, (queue, at) in enumerate(itertools.cycle(turns)):
            if stop.is_set():
                break
            due_s = started_s + number / RATE_PER_S
            await asyncio.sleep(due_s - time.monotonic())
            calls.append((at, queue == LONE_QUEUE, due_s, tasks.create_task(reply_time(callers[at], queue))))
        print(json.dumps([(*call, await replied) for *call, replied in calls]), flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    logging.disable()
    asyncio.run(main(sys.argv[1:4], sys.argv[4:]))
