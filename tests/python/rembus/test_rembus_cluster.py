"""Topics that are ephemeral queues of a cluster."""

import urllib.request

from conftest import TIMEOUT_S, eventually, eventually_async
from mesh_nodes import IDS, PATIENT, call, is_connected
from rembus_fixtures import start  # noqa: F401
from rembus_link import ACK, ACKED, PUBLICATION, Link, new_id, url

from perf.lib.harness.broker import mesh_settings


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
    brokers, links = [], []
    # The last two are another cluster, with the same ids. All link to the first broker.
    for mesh in mesh_settings(IDS) + mesh_settings(IDS[:2]):
        above = {"QUEEN_REMBUS_LINKS": url(brokers[0])} if brokers else {}
        brokers.append(start(**mesh, **PATIENT, **above, QUEEN_REMBUS_NAME=f"broker-{len(brokers)}"))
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
