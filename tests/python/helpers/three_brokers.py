"""A cluster on PostgreSQL whose brokers can be restarted."""

import pytest
from conftest import Broker, eventually, free_ports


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
            eventually("all members", lambda it=broker: len(it.get("/status")["mesh"]["members"]) == len(running))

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
