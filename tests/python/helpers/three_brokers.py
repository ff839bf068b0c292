"""A cluster on PostgreSQL whose brokers can be restarted."""

import pytest
from conftest import eventually
from deployment import Deployment
from kafka_node import HttpNode

from perf.lib.harness.broker import mesh_settings


class Cluster(Deployment):
    """Three brokers on one PostgreSQL that are peers of each other. They keep their addresses when they restart."""

    def revive(self, number):
        self.nodes[number].start()
        self.wait_for_members()

    def restart(self, number):
        """Stops a broker with SIGTERM and starts it again."""
        assert self.nodes[number].stop() == 0
        self.revive(number)

    def wait_for_members(self):
        for node in self.nodes:
            eventually("all members", lambda node=node: len(node.get("/status")["mesh"]["members"]) == len(self.nodes))


@pytest.fixture
def cluster(tmp_path, database):
    with Cluster(HttpNode, tmp_path, database) as cluster:
        cluster.urls = [cluster.start(**mesh).url for mesh in mesh_settings(["queen-0", "queen-1", "queen-2"])]
        cluster.wait_for_members()
        yield cluster
