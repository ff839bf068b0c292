"""A Rembus component that dies of a message, on a queue with a delivery limit."""

import json
import urllib.request

from conftest import TIMEOUT_S, eventually_async
from rembus_link import OK, PUBLICATION, Link


def post(broker, route, body):
    with urllib.request.urlopen(f"{broker.url}/api/v1/{route}", json.dumps(body).encode(), TIMEOUT_S) as response:
        return json.load(response)


def is_released(broker):
    """Whether the queue has no leased message."""
    return broker.get("/api/v1/resources/queues/news")["totals"]["processing"] == 0


async def test_a_message_that_ends_its_subscriber_each_time_becomes_a_dead_letter(broker):
    post(broker, "configure", {"queue": "news", "options": {"deliveryLimit": 2}})
    post(broker, "push", {"items": [{"queue": "news", "payload": payload} for payload in ("fatal", "harmless")]})
    for expected in ("fatal", "fatal", "harmless"):
        link = await Link.open(broker, "listener")
        assert (await link.command("subscribe", "news", msg_from=1e18))[2] == OK
        await link.command("reactive", status=True)
        assert (await link.receive_kind(PUBLICATION))[-1] == [expected]
        await link.socket.close()
        await eventually_async("the end of the lease", lambda: is_released(broker))
    assert broker.get("/api/v1/dlq?queue=news")["messages"][-1]["data"] == "fatal"
