"""A tenant's limits on connections and waiting pops hold for all protocols together, and leave other tenants alone."""

import http.client
import json

import pytest
from conftest import TIMEOUT_S, eventually
from credentials import TENANTS, token
from kafka_node import OPERATOR, SASL
from rembus_link import Link

LIMITED, OTHER = (token(role="read-write", tenant_id=tenant) for tenant in TENANTS)
QUOTA = f"system/durable/quota/{TENANTS[0]}"
WAITS = ["ephemeral/pop?queue=q&wait=true&timeout=300000", "pop/queue/q?wait=true&timeout=300000"]


class Client(http.client.HTTPConnection):
    def __init__(self, node):
        super().__init__(node.url.removeprefix("http://"), timeout=TIMEOUT_S)

    def begin(self, bearer, route, **headers):
        self.request("GET", f"/api/v1/{route}", headers={"Authorization": f"Bearer {bearer}", **headers})
        return self

    def error(self, bearer, route="ephemeral/queues", **headers):
        """The status and the code if the request is refused."""
        response = self.begin(bearer, route, **headers).getresponse()
        body = json.loads(response.read() or "{}")
        return (response.status, body["code"]) if "code" in body else None


@pytest.fixture
def node(start_node, store):
    return start_node(**SASL, **store, QUEEN_EPHEMERAL_REQUIRE_GRANT="false")


async def test_connections_of_all_protocols_count_together(node):
    def link():
        return Link.open(node, additional_headers={"Authorization": f"Bearer {LIMITED}"})

    assert node.call("PUT", QUOTA, {"maxConnections": 3})["maxConnections"] == 3
    first, kafka, rembus = Client(node), node.connect(LIMITED), await link()
    await rembus.call("version")
    assert first.error(LIMITED) is None

    fourth = Client(node)
    assert fourth.error(LIMITED) == (429, "tenant_connection_limit") and fourth.sock is None
    assert await (await link()).close_code() == 1013
    with pytest.raises((EOFError, OSError)):
        node.connect(LIMITED)
    assert first.error(LIMITED) is None and kafka.topic_names() == []
    assert Client(node).error(OTHER) is None
    assert Client(node).error(OPERATOR, **{"x-queen-tenant": TENANTS[0]}) is None

    assert first.error(OTHER) is None and fourth.error(LIMITED) is None, "a proxy's connection follows its requests"
    await rembus.socket.close()
    eventually("the place of the link", lambda: first.error(LIMITED) is None)
    node.call("DELETE", QUOTA)
    assert Client(node).error(LIMITED) is None


def test_waiting_pops_of_both_kinds_count_together(node):
    node.call("PUT", QUOTA, {"maxWaitingPops": 2})
    node.restart()
    waiting = [Client(node).begin(bearer, route) for bearer in (LIMITED, OTHER, OTHER) for route in WAITS]
    eventually("all to wait", lambda: node.metric("queen_parked_long_polls") == len(waiting))
    for route in WAITS:
        assert Client(node).error(LIMITED, route) == (429, "parked_limit")
    assert Client(node).error(LIMITED, "ephemeral/pop?queue=q") is None
    waiting[0].close()
    eventually("its place", lambda: Client(node).error(LIMITED, "pop/queue/q?wait=true&timeout=1") is None)
