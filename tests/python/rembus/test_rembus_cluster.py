"""Topics that are ephemeral queues of a cluster."""

import urllib.request

from conftest import TIMEOUT_S, eventually, eventually_async, free_ports
from mesh_nodes import IDS, PATIENT, call, is_connected
from rembus_fixtures import start  # noqa: F401
from rembus_link import ACK, ACKED, PUBLICATION, Link, new_id, url


async def publish(link, topic, value):
    await link.send(PUBLICATION | ACKED, new_id(), topic, [value])
    assert await link.receive_kind(ACK)


def popped(node, queue):
    messages = call(node, f"pop?queue={queue}&partition=Default&batch=99&autoAck=true")["messages"]
    return [message["payload"] for message in messages]


def topic_count(node):
    with urllib.request.urlopen(f"{node.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
        return next(int(line.split()[-1]) for line in response if line.startswith(b"queen_rembus_topics"))


async def test_linked_members_queue_a_message_once_and_another_cluster_gets_its_own(start):  # noqa: F811
    ports, brokers, links = free_ports(5), [], []
    # The last two are another cluster, with the same ids. All link to the first broker.
    for cluster in (ports[:3], ports[3:]):
        for node_id, port in zip(IDS, cluster):
            brokers.append(start(
                QUEEN_SERVER_ID=node_id,
                QUEEN_MESH_PORT=str(port),
                QUEEN_MESH_BIND_ADDR="127.0.0.1",
                QUEEN_MESH_PEERS=",".join(f"127.0.0.1:{other}" for other in cluster if other != port),
                QUEEN_SYNC_SECRET="what all of them know",
                QUEEN_REMBUS_NAME=f"broker-{port}",
                **({"QUEEN_REMBUS_LINKS": url(brokers[0])} if brokers else {}),
                **PATIENT,
            ))
    for node in brokers[:3]:
        eventually("all members", lambda node=node: is_connected(node))
    above, below, _, outsider, _ = brokers
    for node in brokers[3:]:
        eventually("both members", lambda node=node: len(call(node, "queues?cluster=true")["nodes"]) == 2)
    for node in (above, outsider):
        call(node, "configure", {"queue": "news", "options": {}})
    for number, node in enumerate((above, below, outsider)):
        if node is not above:
            await eventually_async("the link", lambda node=node: "joined the broker above" in "".join(node.log))
        links.append(await Link.open(node))
        await links[-1].command("reactive", status=True)
        await links[-1].command("subscribe", "news")
        await links[-1].command("expose", f"ready-{number}")
    for node in (above, below, outsider):
        # A broker that knows a component's method knows its earlier subscription too.
        await eventually_async("the routes", lambda node=node: topic_count(node) == 4)

    async def heard(value):
        for link in links:
            while (await link.receive_kind(PUBLICATION))[-1] != [value]:
                pass

    for number, node in enumerate((above, below, outsider)):
        await publish(await Link.open(node), "news", 2 * number)
        await heard(2 * number)
        call(node, "push", {"queue": "news", "messages": [{"payload": 2 * number + 1}]})
        await heard(2 * number + 1)
    assert popped(above, "news") == popped(outsider, "news") == list(range(6))
