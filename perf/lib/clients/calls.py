#!/usr/bin/env python3
"""Calls and durable pushes through the Python clients of Queen and NATS, on asyncio's own event loop.

usage: calls.py queen|nats serve|serve-uneven URL
       calls.py queen|nats call|push URL IN_FLIGHT SECONDS PAYLOAD_BYTES

It needs `pip install clients/python nats-py`. Queen's payload is a JSON string, and that of NATS is bytes.
"""

import asyncio
import json
import random
import sys
import time
from collections.abc import Awaitable, Callable

import nats
from nats.aio.msg import Msg
from queen_client import Client

QUEUE = "echo"
TIMEOUT_S = 30
WARMUP_S = 0.5
# With serve-uneven, each handler sleeps for a random time up to this.
WORK_MAX_S = 0.005

# Makes one call with this text, and returns whether the reply is the same.
Echo = Callable[[str], Awaitable[bool]]


async def serve(peer: str, url: str, is_uneven: bool) -> None:
    running: set[asyncio.Task[None]] = set()

    async def echo(payload: object) -> object:
        return payload

    async def respond(message: Msg) -> None:
        await connection.publish(message.reply, message.data)

    async def echo_later(payload: object) -> object:
        return await asyncio.sleep(random.uniform(0, WORK_MAX_S), payload)

    async def respond_later(message: Msg) -> None:
        await asyncio.sleep(random.uniform(0, WORK_MAX_S))
        await connection.publish(message.reply, message.data)

    async def spawn(message: Msg) -> None:
        """nats-py awaits each callback before it starts the next."""
        running.add(task := asyncio.create_task(respond_later(message)))
        task.add_done_callback(running.discard)

    if peer == "queen":
        print("ready", flush=True)
        await Client(url).serve(QUEUE, echo_later if is_uneven else echo)
    else:
        connection = await nats.connect(url)
        await connection.subscribe(QUEUE, queue="workers", cb=spawn if is_uneven else respond)
        await connection.flush()
        print("ready", flush=True)
        await asyncio.Event().wait()


async def load(echo: Echo, in_flight: int, seconds: float, payload_bytes: int) -> list[float]:
    """Returns the seconds that each call took."""
    latencies: list[float] = []
    end = time.perf_counter() + seconds

    async def repeat(number: int) -> None:
        while (began := time.perf_counter()) < end:
            number += in_flight
            if not await echo(str(number).zfill(payload_bytes)):
                raise RuntimeError(f"call {number} got another reply")
            latencies.append(time.perf_counter() - began)

    await asyncio.gather(*map(repeat, range(in_flight)))
    return latencies


async def measure(echo: Echo, in_flight: int, seconds: float, payload_bytes: int) -> None:
    await load(echo, in_flight, WARMUP_S, payload_bytes)
    print("start", flush=True)
    began = time.perf_counter()
    latencies = await load(echo, in_flight, seconds, payload_bytes)
    result = {"calls": len(latencies), "seconds": time.perf_counter() - began}
    latencies.sort()
    for percent in 50, 99:
        result[f"p{percent}_us"] = round(latencies[len(latencies) * percent // 100] * 1e6, 1)
    print(json.dumps(result), flush=True)


async def call(peer: str, url: str, in_flight: int, seconds: float, payload_bytes: int) -> None:
    async def at_queen(text: str) -> bool:
        reply: str = await client.call(QUEUE, text)
        return reply == text

    async def at_nats(text: str) -> bool:
        data = text.encode()
        return (await connection.request(QUEUE, data, TIMEOUT_S)).data == data

    if peer == "queen":
        async with Client(url, timeout=TIMEOUT_S) as client:
            await measure(at_queen, in_flight, seconds, payload_bytes)
    else:
        async with await nats.connect(url) as connection:
            await measure(at_nats, in_flight, seconds, payload_bytes)


async def push(peer: str, url: str, in_flight: int, seconds: float, payload_bytes: int) -> None:
    async def at_queen(text: str) -> bool:
        return bool(await client.push(QUEUE, text))

    async def at_nats(text: str) -> bool:
        return (await stream.publish(QUEUE, text.encode(), TIMEOUT_S)).seq > 0

    if peer == "queen":
        async with Client(url, timeout=TIMEOUT_S) as client:
            await measure(at_queen, in_flight, seconds, payload_bytes)
    else:
        async with await nats.connect(url) as connection:
            stream = connection.jetstream()
            await stream.add_stream(name=QUEUE, subjects=[QUEUE])
            await measure(at_nats, in_flight, seconds, payload_bytes)


def main() -> None:
    match sys.argv[1:]:
        case ["queen" | "nats" as peer, "serve" | "serve-uneven" as verb, url]:
            asyncio.run(serve(peer, url, verb == "serve-uneven"))
        case ["queen" | "nats" as peer, "call" | "push" as verb, url, in_flight, seconds, payload_bytes]:
            asyncio.run((call if verb == "call" else push)(peer, url, int(in_flight), float(seconds), int(payload_bytes)))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
