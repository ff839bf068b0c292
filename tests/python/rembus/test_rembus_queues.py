"""Topics that are queues: old messages, duplicates, and what the broker logs about replays."""

import json
import urllib.request

import pytest
from conftest import TIMEOUT_S, eventually_async
from rembus_fixtures import start  # noqa: F401
from rembus_link import ACK, ACKED, OK, ONCE, PUBLICATION, Link, new_id
from three_brokers import cluster  # noqa: F401

LAST_RECEIVED = float("inf")
CONFIG_FRAMES = 'queen_mesh_frames_received_total{server_id="queen-0",type="config"}'


def post(broker, route, body):
    with urllib.request.urlopen(f"{broker.url}/api/v1/{route}", json.dumps(body).encode(), TIMEOUT_S) as response:
        return json.load(response)


def popped(broker, route):
    with urllib.request.urlopen(f"{broker.url}/api/v1/{route}batch=9&autoAck=true", timeout=TIMEOUT_S) as response:
        return json.loads(response.read() or "{}").get("messages", [])


async def publish(link, flags, frame_id, value):
    await link.send(PUBLICATION | flags, frame_id, "news", [value])
    assert await link.receive_kind(ACK) == [ACK, frame_id]


async def logged(broker, text):
    await eventually_async(text, lambda: any(text in line for line in broker.log))


async def test_a_live_subscriber_gets_no_old_messages_of_a_queue_with_many_partitions(broker):
    for numbers in (range(1000), [1000]):
        post(broker, "push", {"items": [{"queue": "news", "partition": f"p{n}", "payload": "old"} for n in numbers]})
    link = await Link.open(broker)
    await link.command("reactive", status=True)
    await link.command("subscribe", "news")
    post(broker, "push", {"items": [{"queue": "news", "partition": "p1000", "payload": "new"}]})
    assert (await link.receive_kind(PUBLICATION))[-1] == ["new"]


async def test_a_duplicate_is_acked_and_not_pushed_to_an_ephemeral_queue(broker):
    post(broker, "ephemeral/configure", {"queue": "news", "options": {}})
    component, resent, routed = await Link.open(broker), new_id(), new_id()
    for name in ("left", "right"):
        await publish(component, ONCE, resent, "resent")
        neighbour = await Link.open(broker)
        assert (await neighbour.identify(name, {"ws": 1}))[2] == OK
        await publish(neighbour, ACKED, routed, "by two routes")
    messages = broker.get("/api/v1/ephemeral/pop?queue=news&batch=9&autoAck=true")["messages"]
    assert [message["payload"] for message in messages] == ["resent", "by two routes"]


async def test_a_name_without_queues_and_a_replay_that_is_ignored_or_diverts_publications_are_logged(broker):
    post(broker, "ephemeral/configure", {"queue": "news", "options": {}})
    await publish(await Link.open(broker, "pump.1"), ACKED, new_id(), 1)
    await logged(broker, 'publications in the tenant "1" are never stored')
    for name, warning in (
        ("pump.2", 'pump.2 gets no replay of "news"'),
        (None, "an anonymous component gets no replay"),
        ("pump", 'the ephemeral queue "news" gets no more publications: pump has'),
    ):
        link = await Link.open(broker, name)
        assert (await link.command("subscribe", "news", msg_from=LAST_RECEIVED))[2] == OK
        await logged(broker, warning)
    assert sum("are never stored" in line for line in broker.log) == 1


async def test_each_command_that_ends_a_durable_subscription_is_audited(start, tmp_path):  # noqa: F811
    audit = tmp_path / "audit.log"
    broker = start(QUEEN_AUDIT_LOG=str(audit))
    for name, command in (("ann", "unsubscribe"), ("bob", "subscribe"), ("cy", "setup")):
        link = await Link.open(broker, name)
        await link.command("subscribe", "news", msg_from=LAST_RECEIVED)
        assert (await link.command(command, "news"))[2] == OK
        line = f"{name} is unsubscribed from news, which deletes its consumer group"
        await eventually_async(line, lambda line=line: line in audit.read_text())


@pytest.mark.parametrize(("route", "body", "pop"), [
    ("configure", {"queue": "news", "options": {}}, "pop/queue/news?"),
    ("push", {"items": [{"queue": "news", "payload": "pushed"}]}, "pop/queue/news?"),
    ("ephemeral/configure", {"queue": "news", "options": {}}, "ephemeral/pop?queue=news&"),
], ids=["configured", "pushed", "ephemeral"])
async def test_a_publication_is_queued_from_the_moment_that_its_queue_is_made(broker, route, body, pop):
    link = await Link.open(broker)
    await publish(link, ACKED, new_id(), "before")
    post(broker, route, body)
    await publish(link, ACKED, new_id(), "after")
    assert "after" in str(popped(broker, pop))


async def test_a_publication_is_stored_once_another_broker_has_told_of_its_queue(cluster):  # noqa: F811
    maker, other = cluster.nodes[:2]
    link, told = await Link.open(other), other.metric(CONFIG_FRAMES)
    await publish(link, ACKED, new_id(), "before")
    post(maker, "configure", {"queue": "news", "options": {}})
    await eventually_async("the news", lambda: other.metric(CONFIG_FRAMES) > told)
    # Its store role answers this after it has taken the news.
    other.get("/api/v1/resources/queues")
    await publish(link, ACKED, new_id(), "after")
    assert "after" in str(popped(maker, "pop/queue/news?"))


@pytest.mark.parametrize("flags", [ACKED, ONCE])
async def test_a_publication_that_a_full_ephemeral_queue_refuses_is_acked_only_once_it_is_queued(broker, flags):
    post(broker, "ephemeral/configure", {"queue": "news", "options": {"maxLength": 1, "policy": "reject"}})
    publisher, subscriber, refused = await Link.open(broker), await Link.open(broker), new_id()
    await publish(publisher, flags, new_id(), "first")
    await subscriber.command("reactive", status=True)
    await subscriber.command("subscribe", "news")
    await publisher.send(PUBLICATION | flags, refused, "news", ["second"])
    assert (await subscriber.receive_kind(PUBLICATION))[-1] == ["second"]
    await publisher.call("rid")
    assert publisher.frames == []
    assert [message["payload"] for message in popped(broker, "ephemeral/pop?queue=news&")] == ["first"]
    await publish(publisher, flags, refused, "second")
    assert [message["payload"] for message in popped(broker, "ephemeral/pop?queue=news&")] == ["second"]
