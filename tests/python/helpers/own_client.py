"""For the tests of clients/python."""

import asyncio
import contextlib
import json
import urllib.parse
import urllib.request

import pytest
from conftest import TIMEOUT_S, Broker, eventually_async
from queen_client import Client, Error

LONG_S = 300


def patient(urls, **options):
    client = Client(urls, timeout=LONG_S, **options)
    client._brokers.connect_s = LONG_S
    return client


def echo(payload):
    return payload


def started(directory, scheme="http", **settings):
    return Broker(directory, scheme, settings)


@contextlib.asynccontextmanager
async def running(worker):
    """Runs `serve` or `work`, and ends it without waiting for its pop."""
    task = asyncio.create_task(worker)
    try:
        yield task
        assert not task.done(), task
    finally:
        while task.cancel():
            await asyncio.sleep(0.01)


async def failure(operation):
    with pytest.raises(Error) as raised:
        await operation
    return raised.value


async def status_becomes(broker, **wanted):
    await eventually_async(str(wanted), lambda: wanted.items() <= broker.get("/status").items())


def post(broker, route, body):
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    with urllib.request.urlopen(f"{broker.url}/api/v1/{route}", data, TIMEOUT_S) as response:
        return json.load(response)


def held(client):
    """The number of calls that a client remembers."""
    pools = client._caller._small, client._caller._large
    return sum(len(pool.queued) + sum(len(channel.open) for channel in pool.channels) for pool in pools)


def response(body, status=200, headers=b""):
    return b"HTTP/1.1 %d \r\n%bcontent-length: %d\r\n\r\n%b" % (status, headers, len(body), body)


@contextlib.asynccontextmanager
async def mock_broker(answer):
    """Gives the URL of a server that answers empty batches of calls, and writes `answer(body)` for other requests.

    The query stands in for the body of a GET. After `None` it closes, and after empty bytes it neither reads nor writes.
    """
    ended, sessions = asyncio.Event(), {}

    async def session(reader, writer):
        sessions[asyncio.current_task()] = writer
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                query = dict(urllib.parse.parse_qsl(head.decode().split()[1].partition("?")[2]))
                length = head.partition(b"content-length:")[2]
                body = json.loads(await reader.readexactly(int(length))) if length else query
                written = response(b'{"open":0}\n') if body.get("requests") == [] else answer(body)
                if not written:
                    return written is None or await ended.wait()
                writer.write(written)

    with contextlib.closing(await asyncio.start_server(session, "127.0.0.1", 0)) as server:
        try:
            yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            ended.set()
            for writer in sessions.values():
                writer.transport.abort()
            await asyncio.gather(*sessions)
