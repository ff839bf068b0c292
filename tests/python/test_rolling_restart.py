"""The published Python client, unmodified, while the brokers of a cluster are restarted one after the other."""

import asyncio

import httpx
from conftest import eventually_async
from queen import Queen
from three_brokers import cluster as cluster

GROUPS = [f"group-{number}" for number in range(8)]


class SlowNetwork(httpx.AsyncHTTPTransport):
    """Holds a pop that the client is about to send on an open connection, from `is_armed` until `released`."""

    def __init__(self):
        super().__init__()
        self.is_armed, self.is_holding, self.released = False, False, asyncio.Event()

    async def handle_async_request(self, request):
        events = []

        async def trace(event, _):
            events.append(event)
            # On a new connection, other events come first.
            if self.is_armed and request.method == "GET" and events == ["http11.send_request_headers.started"]:
                self.is_armed, self.is_holding = False, True
                await self.released.wait()

        request.extensions["trace"] = trace
        return await super().handle_async_request(request)


async def test_fault_01_consumers_survive_a_rolling_restart(cluster):
    """Consumers do what docs/operate/cluster-changes.md says: they call `consume()` again if a request has crossed the close of
    its connection. That may happen to any of them, and does happen to the first.

    That a stopping broker answers late connections is tested in tests/broker/mesh/late.rs.
    """
    handled = {group: set() for group in GROUPS}
    pushed, crossed, network = [], set(), SlowNetwork()
    clients = [Queen(cluster.urls, transport=network), *(Queen(cluster.urls) for _ in GROUPS[1:])]
    producer = Queen(cluster.urls)
    await producer.queue("work").config({"lease_time": 5}).create()

    async def consume(client, group):
        async def handle(message):
            handled[group].add(message["data"]["number"])

        while True:
            try:
                return await client.queue("work").group(group).subscription_mode("all").each().consume(handle)
            except httpx.RemoteProtocolError as error:
                if "without sending a response" not in str(error):
                    raise
                crossed.add(group)

    async def produce():
        while True:
            number = len(pushed)
            try:
                await producer.queue("work").partition(f"p-{number % 4}").push({"data": {"number": number}})
                pushed.append(number)
            except Exception as error:  # the push is repeated
                print(f"push {number}: {error!r}")
            await asyncio.sleep(0.02)

    consumers = [asyncio.create_task(consume(client, group)) for client, group in zip(clients, GROUPS)]
    producing = asyncio.create_task(produce())

    def all_have(numbers):
        return all(seen.issuperset(numbers) for seen in handled.values())

    await eventually_async("the first messages", lambda: len(pushed) > 10 and all_have(pushed[:10]))
    network.is_armed = True
    await eventually_async("a pop that is held", lambda: network.is_holding)
    # The first address is restarted last. Then the client has marked all other brokers as failed.
    for number in (2, 1, 0):
        await asyncio.to_thread(cluster.restart, number)
    network.released.set()
    producing.cancel()

    def ended():
        return [task for task in consumers if task.done()]

    await eventually_async("the pop that has crossed the close", lambda: GROUPS[0] in crossed or ended())
    await eventually_async("every message in every group", lambda: all_have(pushed) or ended())
    assert not ended()
    for task in consumers:
        task.cancel()
    await asyncio.gather(*consumers, return_exceptions=True)
    for client in [producer, *clients]:
        await client.close()
