"""Queues whose groups an operator controls, at two brokers on PostgreSQL or twice the same one on SQLite."""

import pytest
from command import Cli
from deployment import deployed
from job_site import GROUP
from kafka_node import Node, new_name
from message_leases import Parallel

MODES = pytest.mark.parametrize("mode", ["partition", "message"])


class Controlled(Parallel):
    """A queue at one broker, with the routes and the command of an operator."""

    def __init__(self, node, queue, group=GROUP):
        super().__init__(node.url, queue)
        self.node, self.group, self.cli = node, group, Cli(node.url)

    def control(self, action, body=None):
        return self.send("POST", f"consumer-groups/{self.group}/queues/{self.queue}/{action}", body)

    def command(self, action, *flags):
        return "group", action, self.group, self.queue, *flags

    def leases(self):
        return self.ok("GET", f"resources/queues/{self.queue}/leases")["leases"]

    def release(self, lease, **body):
        answer = self.control(f"leases/{lease['id']}/release", body)
        assert answer.status == 200, answer
        return answer.body

    def letter_rows(self):
        return self.ok("GET", f"dlq?queue={self.queue}&limit=1000")["messages"]


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def control_site(request, tmp_path_factory):
    with deployed(Node, request.param, tmp_path_factory, RETENTION_INTERVAL_MS="200") as deployment:
        deployment.pair = deployment.start_pair()
        yield deployment


def new_queue(site, mode="partition", group=GROUP, **options):
    """The same new queue at both brokers."""
    queue = new_name()
    first, second = (Controlled(node, queue, group) for node in site.pair)
    first.configure(leaseMode=mode, leaseTime=3600, **options)
    return first, second


def of_share(site, group):
    """The topic of a share group at the broker that does not serve its members."""
    return Controlled(site.pair[1], group.topic, group.name)
