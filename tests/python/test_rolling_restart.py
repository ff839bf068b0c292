"""The published Python client, unmodified, while the brokers of a cluster are restarted one after the other."""

import asyncio

import pytest
from conftest import Broker, eventually, eventually_async, free_ports
from queen import Queen

GROUPS = [f"group-{number}" for number in range(8)]


class Cluster:
    """Three brokers on one PostgreSQL that are peers of each other. They keep their addresses when they restart."""

    def __init__(self, directory, database):
        found = free_ports(6)
        ports, mesh_ports = found[:3], found[3:]
        self._directory = directory
        self.urls = [f"http://127.0.0.1:{port}" for port in ports]
        self._settings = [
            {
                "PORT": str(port),
                "DATABASE_URL": database,
                "QUEEN_SERVER_ID": f"queen-{number}",
                "QUEEN_MESH_PORT": str(mesh_port),
                "QUEEN_MESH_BIND_ADDR": "127.0.0.1",
                "QUEEN_MESH_PEERS": ",".join(f"127.0.0.1:{other}" for other in mesh_ports if other != mesh_port),
                "QUEEN_SYNC_SECRET": "what all of them know",
            }
            for number, (port, mesh_port) in enumerate(zip(ports, mesh_ports))
        ]
        self.brokers = [None] * 3
        for number in range(3):
            self.start(number)

    def start(self, number):
        """Starts a broker and waits until all running brokers are members."""
        self.brokers[number] = Broker(self._directory / f"queen-{number}", settings=self._settings[number])
        running = [broker for broker in self.brokers if broker]
        for broker in running:
            eventually("all members", lambda: len(broker.get("/status")["mesh"]["members"]) == len(running))

    def restart(self, number):
        """Stops a broker with SIGTERM and starts it again."""
        assert self.brokers[number].stop() == 0
        self.start(number)


@pytest.fixture
def cluster(tmp_path, database):
    """A cluster whose logs are shown if the test fails."""
    cluster = Cluster(tmp_path, database)
    yield cluster
    for broker in cluster.brokers:
        broker.kill()
        print("".join(broker.log))


async def test_fault_01_consumers_survive_a_rolling_restart(cluster):
    """A stopping broker used to close late connections without an answer. The client did not take that for an error of
    the broker, did not move on to the next one, and `consume()` ended.
    """
    handled = {group: set() for group in GROUPS}
    pushed = []
    clients = [Queen(cluster.urls) for _ in GROUPS]
    producer = Queen(cluster.urls)
    await producer.queue("work").config({"lease_time": 5}).create()

    async def consume(client, group):
        async def handle(message):
            handled[group].add(message["data"]["number"])

        await client.queue("work").group(group).subscription_mode("all").each().consume(handle)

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
    # The first address is restarted last. Then the client has marked all other brokers as failed.
    for number in (2, 1, 0):
        await asyncio.to_thread(cluster.restart, number)
    producing.cancel()
    ended = [task.exception() for task in consumers if task.done()]
    assert not ended, ended
    await eventually_async("every message in every group", lambda: all_have(pushed))
    assert not any(task.done() for task in consumers)
    for task in consumers:
        task.cancel()
    await asyncio.gather(*consumers, return_exceptions=True)
    for client in [producer, *clients]:
        await client.close()
