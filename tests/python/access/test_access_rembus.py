"""With users, rules decide what a Rembus link may send, and what it is sent.

The rule of each verb and command is checked in the router's simulation.
"""

import asyncio
import ssl
import time
import urllib.request

import cbor2
import pytest
import rembus
from conftest import TIMEOUT_S, Broker, eventually, eventually_async, eventually_awaited
from credentials import CURVE, SECRET, TENANTS, certify, openssl, token
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from rembus_fixtures import home, start  # noqa: F401
from rembus_link import (
    ACK,
    ACKED,
    ATTESTATION,
    CALL,
    CHALLENGE,
    OK,
    PUBLICATION,
    REFUSED,
    REGISTER,
    RESPONSE,
    UNAVAILABLE,
    UNKNOWN_TARGET,
    Link,
    new_id,
    url,
)
from tls_brokers import TlsBroker
from users import OPERATOR_KEY, USERS, Operator

KEY = ec.generate_private_key(ec.SECP256R1())
PUBLIC_KEY = KEY.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
MISSED = float("inf")


@pytest.fixture
def broker(start):  # noqa: F811
    return start(**USERS)


@pytest.fixture
def operator(broker):
    return Operator(broker.url)


def user(operator, name, read=(), write=(), names=(), **members):
    """Adds a user with rules, and returns its API key."""
    key = operator.add_user(name, **members).key
    for operation, resource_type, all_named in ("read", "topic", read), ("write", "topic", write), ("read", "group", names):
        for named in all_named:
            operator.allow(name, operation, named, resource_type)
    return key


async def link(broker, key=OPERATOR_KEY, name=None):
    return await Link.open(broker, name, additional_headers={"Authorization": f"Bearer {key}"})


async def subscribe(opened, *topics, **members):
    for topic in topics:
        response = await opened.command("subscribe", topic, **members)
        assert response[2] == OK, response
    await opened.command("reactive", status=True)
    return opened


async def publish(opened, topic, *args):
    """Returns once the broker has routed or stored the publication."""
    await opened.send(PUBLICATION | ACKED, new_id(), topic, list(args))
    assert await opened.receive_kind(ACK) is not None


async def heard(opened):
    """The arguments of the publications that the router has sent so far. They are acked."""
    await opened.call("rid")
    frames = [frame for frame in opened.frames if frame[0] & 15 == PUBLICATION]
    for frame in frames:
        if frame[0] & ACKED:
            await opened.ack(frame)
    opened.frames = []
    return [frame[-1] for at, frame in enumerate(frames) if frame not in frames[:at]]


async def next_heard(opened):
    frame = await opened.receive_kind(PUBLICATION)
    if frame[0] & ACKED:
        await opened.ack(frame)
    return frame[-1]


async def register(broker, name, pin):
    return (await (await Link.open(broker)).ask(REGISTER, name, pin, PUBLIC_KEY, 2))[2:]


async def by_key(broker, name):
    """A link that has proved its name, or None."""
    opened = await Link.open(broker)
    _, request, status, challenge = await opened.receive()
    assert status == CHALLENGE
    await opened.send(ATTESTATION, request, name, KEY.sign(cbor2.dumps([challenge, name]), ec.ECDSA(hashes.SHA256())))
    return opened if (await opened.receive_kind(RESPONSE))[2] == OK else None


async def close_of(opened):
    await asyncio.wait_for(opened.socket.wait_closed(), TIMEOUT_S)
    return opened.socket.close_code


def push(operator, queue, payload):
    operator.ok("POST", "/api/v1/push", {"items": [{"queue": queue, "payload": payload}]})


def exists(operator, queue):
    return operator.call("GET", f"/api/v1/resources/queues/{queue}")[0] == 200


async def test_the_published_package_registers_with_an_api_key_and_gets_the_rights_of_its_user(broker, operator):
    keys = {
        "server": user(operator, "ann", read=["add", "news"], names=["server"]),
        "client": user(operator, "bob", write=["add", "news"], names=["client"]),
    }
    with pytest.raises(rembus.RembusError, match='User:ann needs Read on Group "client"'):
        await asyncio.to_thread(rembus.register, url(broker, "client"), keys["server"], rembus.SIG_ECDSA)
    for name, key in keys.items():
        await asyncio.to_thread(rembus.register, url(broker, name), key, rembus.SIG_ECDSA)
    server, client = [await rembus.component(url(broker, name), authenticated=True) for name in keys]
    got = []

    async def add(x, y):
        return x + y

    async def news(text):
        got.append(text)

    await server.expose(add)
    await server.subscribe(news)
    await server.reactive()
    assert await client.rpc("add", 3, 4) == 7
    await client.publish("news", "hello")
    await eventually_async("the publication", lambda: got == ["hello"])
    with pytest.raises(rembus.RembusError, match='User:bob needs Read on Topic "news"'):
        await client.subscribe(news)
    with pytest.raises(rembus.RembusError, match='User:ann needs Write on Topic "add"'):
        await server.rpc("add", 1, 2)
    await client.close()
    await server.close()
    assert not any(key in line for key in keys.values() for line in broker.log)


@pytest.mark.parametrize("meta", [{}, {"ws": 1}], ids=["component", "broker"])
async def test_a_user_without_rights_learns_no_name_and_no_payload(broker, operator, meta):
    # The name that it takes has a pattern, a live and a durable subscription, and a method from its last link.
    earlier = await subscribe(await link(broker, name="eve"), "**", "secret-live")
    await subscribe(earlier, "secret-queue", msg_from=MISSED)
    await earlier.command("expose", "secret-method")
    await earlier.socket.close()
    assert await register(broker, "with-key", OPERATOR_KEY) == [OK]
    owner = await subscribe(await link(broker, name="secret-name"), "secret-live")
    await subscribe(owner, "secret-queue", msg_from=MISSED)
    await owner.command("authorize", "secret-private", cid="secret-name")
    eve = await link(broker, user(operator, "eve", names=["eve"]))
    operator.allow("eve", "describe", resource_type="cluster")
    seen = [await eve.identify("eve", meta), await eve.command("reactive", status=True)]
    assert seen[0][2:] == [OK, [[], []]]
    assert (await eve.command("subscribe", "a/**"))[2] == REFUSED
    seen += [await eve.command(command) for command in ("broker_config", "private_topics_config")]
    assert [response[2] for response in seen[-2:]] == [OK, OK]
    assert len({(await eve.identify(name))[3].replace(name, "") for name in ("with-key", "free")}) == 1
    await owner.command("expose", "secret-later")
    for topic in "secret-live", "secret-queue":
        await publish(owner, topic, "secret-payload")
    push(operator, "secret-queue", "secret-payload")
    operator.ok("POST", "/api/v1/ephemeral/push", {"queue": "secret-live", "messages": [{"payload": "secret-payload"}]})
    assert [await next_heard(owner) for _ in range(2)] == [["secret-payload"]] * 2
    caller = await link(broker)
    assert (await caller.call("secret-method", "secret-payload"))[2] == UNAVAILABLE
    assert (await caller.call("secret-method", "secret-payload", target="eve"))[2] != OK
    await eve.call("rid")
    assert "secret" not in repr(seen + eve.frames)


async def test_tables_and_direct_calls_show_only_what_may_be_described(broker, operator):
    server = await subscribe(await link(broker, name="server"), "open", "closed")
    await server.socket.close()
    ann = await link(broker, user(operator, "ann", write=["open"], names=["ann"]))
    assert (await ann.identify("ann"))[3] == [[], ["open"]]
    assert {(await ann.call("open", target=name))[2] for name in ("server", "nobody")} == {UNKNOWN_TARGET}


async def test_a_pattern_delivers_only_the_topics_that_may_be_read(broker, operator):
    key = user(operator, "ann")
    for operation in "read", "write":
        operator.allow("ann", operation, "house/", pattern="prefixed")
        operator.deny("ann", operation, "house/safe")
    ann, boss = await subscribe(await link(broker, key), "**", "house/*"), await link(broker)
    for topic in "house/safe", "bank", "house/door":
        await publish(boss, topic, 1)
    # Other brokers pass a match on like this.
    await publish(boss, "house/*", "house/safe", 2)
    assert await heard(ann) == [["house/door", 1]] * 2
    await subscribe(boss, "house/*")
    for topic in "house/safe", "house/door":
        await ann.send(PUBLICATION, "house/*", [topic, 3])
    assert await next_heard(boss) == ["house/door", 3]


async def test_a_removed_rule_stops_deliveries_and_calls_at_once_and_private_topics_apply_too(broker, operator):
    ann = await subscribe(await link(broker, user(operator, "ann", read=["news", "add"])), "news")
    await ann.command("expose", "add")
    boss, bob = await link(broker, name="boss"), await link(broker, user(operator, "bob", write=["add"]))
    await publish(boss, "news", 1)
    await bob.send(CALL, new_id(), "add", None, [])
    call = await ann.receive_kind(CALL)
    operator.remove_rules("ann")
    operator.remove_rules("bob")
    await ann.send(RESPONSE, call[1], OK, "result")
    assert (await bob.receive_kind(RESPONSE))[2] == REFUSED
    await publish(boss, "news", 2)
    assert (await boss.call("add"))[2] == UNAVAILABLE
    operator.allow("ann", "read", "news")
    await publish(boss, "news", 3)
    await boss.command("authorize", "news", cid="boss")
    await publish(boss, "news", 4)
    assert await heard(ann) == [[1], [3]]


@pytest.mark.parametrize("revoked", [("news", "topic"), ("ann", "group")])
async def test_what_is_withheld_from_a_replay_comes_when_the_right_returns(broker, operator, revoked):
    operator.ok("POST", "/api/v1/configure", {"queue": "news", "options": {"deliveryLimit": 1}})
    key = user(operator, "ann", read=["news"], names=["ann"])
    ann = await subscribe(await link(broker, key, "ann"), "news", msg_from=MISSED)
    push(operator, "news", 0)
    assert await next_heard(ann) == [0]
    operator.deny("ann", "read", *revoked)
    for number in 1, 2:
        push(operator, "news", number)
    # None of these ends its consumer group.
    assert (await ann.command("unsubscribe", "news"))[2] == REFUSED
    await ann.command("subscribe", "news", msg_from=0)
    await ann.command("setup", exposers=[], subscribers=["news"])
    assert await ann.receive_kind(PUBLICATION, 0.5) is None
    operator.remove_rules("ann", permission="deny")
    assert [await next_heard(ann) for _ in range(2)] == [[1], [2]]


async def test_a_subscriber_that_does_not_ack_is_listed_as_the_holder_of_its_lease(broker, operator):
    operator.ok("POST", "/api/v1/configure", {"queue": "news"})
    ann = await subscribe(await link(broker, user(operator, "ann", read=["news"], names=["ann"]), "ann"), "news", msg_from=MISSED)
    push(operator, "news", 0)
    assert await ann.receive_kind(PUBLICATION)
    [lease] = await eventually_async("its lease", lambda: operator.ok("GET", "/api/v1/resources/queues/news/leases")["leases"])
    assert lease["holder"].items() >= {"protocol": "rembus", "address": "127.0.0.1", "user": "ann", "client": "ann"}.items()


async def test_a_replay_creates_its_queue_only_with_the_right_to(broker, operator):
    ann = await link(broker, user(operator, "ann", read=["news"], names=["ann"]), "ann")
    _, _, status, why = await ann.command("subscribe", "news", msg_from=MISSED)
    assert status == REFUSED and 'needs Create on Topic "news"' in why and not exists(operator, "news")
    assert (await (await link(broker)).command("broker_config"))[3]["subscribers"] == {}
    operator.allow("ann", "create", "news")
    await subscribe(ann, "news", msg_from=MISSED)
    assert exists(operator, "news")


async def test_a_replay_leaves_the_retention_of_a_queue_that_was_just_created(broker, operator):
    # For a second after this, the broker takes the topic for no queue.
    ann = await subscribe(await link(broker, name="ann"), "news")
    before = operator.ok("POST", "/api/v1/configure", {"queue": "news", "options": {}})["options"]
    await subscribe(ann, "news", msg_from=MISSED)
    push(operator, "news", 0)
    assert await next_heard(ann) == [0]
    assert operator.ok("GET", "/api/v1/resources/queues/news")["options"]["retentionSeconds"] == before["retentionSeconds"]


async def test_neither_a_publisher_nor_a_subscriber_creates_a_deleted_queue_without_the_right(broker, operator):
    for queue in "news", "other":
        operator.ok("POST", "/api/v1/configure", {"queue": queue})
    ann = await link(broker, user(operator, "ann", read=["news"], names=["ann"]), "ann")
    await subscribe(ann, "news", msg_from=MISSED)
    bob = await link(broker, user(operator, "bob", write=["news", "other"]))
    await publish(bob, "news", 1)
    assert await next_heard(ann) == [1]
    operator.ok("DELETE", "/api/v1/resources/queues/news")
    # The broker still takes both for queues, and stores them together.
    for topic in "news", "other":
        await bob.send(PUBLICATION, topic, [2])
    await publish(bob, "other", 3)
    assert [it["data"] for it in operator.ok("GET", "/api/v1/pop/queue/other?batch=9")["messages"]] == [2, 3]
    await ann.socket.close()
    ann = await link(broker, operator.ok("POST", "/api/v1/access/users/ann/keys", {})["apiKey"], "ann")
    await subscribe(ann)
    assert await ann.receive_kind(PUBLICATION, 0.5) is None
    assert not exists(operator, "news")


async def test_a_certificate_is_its_user_unless_there_is_a_token(tmp_path, monkeypatch):
    certify(tmp_path)
    openssl(tmp_path, "req", *CURVE, "-keyout", "ann.key", "-out", "ann.csr", "-subj", "/O=shop/CN=ann")
    (tmp_path / "use").write_text("extendedKeyUsage=clientAuth")
    openssl(tmp_path, "x509", "-req", "-in", "ann.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-extfile", "use", "-out", "ann.pem")
    monkeypatch.setattr(urllib.request, "_opener", None)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with TlsBroker(tmp_path, **USERS, QUEEN_TLS_CLIENT_CA=tmp_path / "ca.pem") as broker:
        operator, context = Operator(broker.url), ssl.create_default_context()
        context.load_cert_chain(tmp_path / "ann.pem", tmp_path / "ann.key")
        unlisted = await Link.open(broker, ssl=context)
        assert "User:CN=ann,O=shop needs" in (await unlisted.call("add"))[3]
        user(operator, "ann", read=["news"], subjects=["CN=ann,O=shop"])
        ann = await subscribe(await Link.open(broker, ssl=context), "news")
        bob = await Link.open(broker, ssl=context, additional_headers={"Authorization": f"Bearer {user(operator, 'bob')}"})
        assert "User:bob needs" in (await bob.command("subscribe", "news"))[3]
        operator.ok("PUT", "/api/v1/access/users/ann", {"subjects": []})
        assert await close_of(ann) == 1008


async def test_a_publication_reaches_a_queue_only_with_write_and_never_an_inbox(broker, operator):
    operator.ok("POST", "/api/v1/configure", {"queue": "kept"})
    operator.ok("POST", "/api/v1/ephemeral/push", {"queue": "quick", "messages": [{"payload": "first"}]})
    eve, ann = await link(broker, user(operator, "eve", read=["*"])), await link(broker, user(operator, "ann", write=["*"]))
    for queue in "kept", "quick":
        await eve.send(PUBLICATION | ACKED, new_id(), queue, ["forbidden"])
        await eve.call("rid")
        await publish(ann, queue, "allowed")
    assert eve.frames == []
    kept = operator.ok("GET", "/api/v1/pop/queue/kept?batch=9")["messages"]
    quick = operator.ok("GET", "/api/v1/ephemeral/pop?queue=quick&batch=9&autoAck=true")["messages"]
    assert [[it["data"] for it in kept], [it["payload"] for it in quick]] == [["allowed"], ["first", "allowed"]]
    await eventually_async("the warning", lambda: 'User:eve needs Write on Topic "kept"' in "".join(broker.log))

    body = {"queue": "jobs", "payload": 1, "replyTo": "_inbox.mine", "timeout": 60_000}
    request = asyncio.create_task(asyncio.to_thread(operator.ok, "POST", "/api/v1/ephemeral/request", body))
    await asyncio.to_thread(operator.ok, "GET", "/api/v1/ephemeral/pop?queue=jobs&wait=true&timeout=60000")
    await publish(ann, "_inbox.mine", "forged")
    operator.ok("POST", "/api/v1/ephemeral/push", {"queue": "_inbox.mine", "messages": [{"payload": "real"}]})
    assert "real" in repr(await request)


async def test_a_removed_or_expired_credential_closes_its_links_and_a_removed_user_loses_its_keys(tmp_path):
    with Broker(tmp_path, settings=USERS) as broker:
        operator = Operator(broker.url)
        first = user(operator, "ann", names=["one", "two"])
        keys = "/api/v1/access/users/ann/keys"
        short = await link(broker, operator.ok("POST", keys, {"ttlSeconds": 4})["apiKey"])
        assert [await register(broker, name, first) for name in ("one", "two")] == [[OK]] * 2
        by_api_key, one = await link(broker, first), await by_key(broker, "one")
        operator.ok("DELETE", f"{keys}/{first.split('_')[1]}")
        assert [await close_of(by_api_key), await close_of(short)] == [1008] * 2
        assert (await one.call("rid"))[2] == OK
        broker.stop()
        broker.start()
        operator = Operator(broker.url)
        one = await by_key(broker, "one")
        assert "User:ann needs" in (await one.call("add"))[3]
        operator.remove_user("ann")
        assert await close_of(one) == 1008
        again = user(operator, "ann")
        assert await by_key(broker, "two") is None

        async def is_free():
            return await register(broker, "two", again) == [OK]

        await eventually_awaited("a name without a key", is_free)


async def test_open_links_and_the_pin_are_anonymous_and_a_token_has_no_stored_role(start):  # noqa: F811
    broker = start(**USERS, QUEEN_REMBUS_LOOPBACK_OPEN="true", JWT_ENABLED="true", JWT_SECRET=SECRET)
    operator = Operator(broker.url)
    operator.deny("ANONYMOUS", "read", "closed")
    operator.deny("ANONYMOUS", "read", "from-here", host="127.0.0.1")
    operator.deny("ANONYMOUS", "read", "open", host="192.0.2.1")
    anonymous = await Link.open(broker, "any")
    assert [(await anonymous.command("subscribe", it))[2] for it in ("open", "closed", "from-here")] == [OK, REFUSED, REFUSED]
    user(operator, "ann", read=["open"], roles=["admin"])
    ann = await link(broker, token(sub="ann"))
    assert [(await ann.command("subscribe", it))[2] for it in ("open", "closed")] == [OK, REFUSED]

    broker = start(**USERS, QUEEN_REMBUS_PIN="a pin")
    Operator(broker.url).deny("ANONYMOUS", "read", "closed")
    assert await register(broker, "operator", "a pin") == [OK]
    pinned = await by_key(broker, "operator")
    assert [(await pinned.command("subscribe", it))[2] for it in ("open", "closed")] == [OK, REFUSED]


async def test_a_user_has_the_rules_of_its_own_tenant(start):  # noqa: F811
    broker = start(**USERS, QUEEN_TENANCY_HEADER="true")
    name = f"ann.{TENANTS[0]}"
    user(Operator(broker.url), "ann", read=["*"], names=["*"])
    operator = Operator(broker.url, TENANTS[0])
    key = user(operator, "ann", read=["own"], names=[name])
    operator.allow("ann", "all", resource_type="cluster")
    assert [(await register(broker, it, key))[0] for it in ("ann", name)] == [REFUSED, OK]
    for ann in await link(broker, key), await by_key(broker, name):
        assert [(await ann.command("subscribe", it))[2] for it in ("own", "other")] == [OK, REFUSED]
        assert [(await ann.command(it))[2] for it in ("save_config", "disable_debug")] == [OK, REFUSED]


@pytest.mark.parametrize("rate", ["producerByteRate", "consumerByteRate"])
@pytest.mark.parametrize("size", [10_000, 2_000_000])
async def test_a_client_quota_pauses_a_link_and_loses_nothing(broker, operator, rate, size):
    key = user(operator, "ann", read=["news"], write=["news"])
    operator.set_quota("ann", **{rate: 100})
    subscriber, publisher = await subscribe(await link(broker, key), "news"), await link(broker, key)
    payloads = [[number, bytes(size)] for number in range(3)]

    async def send_all():
        for payload in payloads:
            await publisher.send(PUBLICATION, "news", payload)

    sending = asyncio.create_task(send_all())
    assert await next_heard(subscriber) == payloads[0]
    assert await subscriber.receive_kind(PUBLICATION, 0.7) is None
    # Another link of the user is served its commands meanwhile.
    await subscribe(await link(broker, key))
    operator.set_quota("ann", **{rate: 100_000_000})
    assert [await next_heard(subscriber) for _ in range(2)] == payloads[1:]
    await sending


async def test_a_client_quota_holds_its_rate_for_a_link_with_a_key(broker, operator):
    assert await register(broker, "ann", user(operator, "ann", write=["news"], names=["ann"])) == [OK]
    operator.set_quota("ann", producerByteRate=10_000)
    ann, since = await by_key(broker, "ann"), time.monotonic()
    for _ in range(21):
        await publish(ann, "news", bytes(1000))
    # One second of the rate is a burst.
    assert time.monotonic() - since >= 1


async def test_each_of_two_brokers_decides_about_its_own_links(start, tmp_path):  # noqa: F811
    top = start(**USERS, QUEEN_REMBUS_NAME="top")
    above = Operator(top.url)
    assert await register(top, "plant", user(above, "plant", write=["up", "news"], read=["down"], names=["plant"])) == [OK]
    pem = KEY.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (tmp_path / "key.pem").write_bytes(pem)
    listener = await subscribe(await link(top), "up", "late")
    partial = await subscribe(await link(top, user(above, "ann", read=["late"])), "*")
    plant = start(**USERS, QUEEN_REMBUS_NAME="plant", QUEEN_REMBUS_LINKS=url(top), QUEEN_REMBUS_KEY=str(tmp_path / "key.pem"))
    below = Operator(plant.url)
    eventually("the link", lambda: "joined the broker above" in "".join(plant.log))
    bob, eve = await link(plant, user(below, "bob", write=["up", "late"])), await link(plant, user(below, "eve"))
    await eve.send(PUBLICATION, "up", ["of eve"])
    await eve.call("rid")
    await publish(bob, "late", "not through that link")
    await publish(bob, "up", "of bob")
    assert await next_heard(listener) == ["of bob"]

    reader = await subscribe(await link(plant, user(below, "reader", read=["down", "late"])), "down", "late")
    await publish(bob, "up", "after the subscriptions")
    assert await next_heard(listener) == ["after the subscriptions"]
    await publish(listener, "down", 1)
    assert await next_heard(reader) == [1]
    assert await heard(partial) == []

    # A replay that may not create its queue here does not have the other broker create it.
    above.allow("plant", "create", resource_type="cluster")
    above.allow("plant", "all", "late")
    eventually("a new link", lambda: "".join(plant.log).count("joined the broker above") > 1)

    async def crosses():
        await publish(bob, "late", "now")
        return await heard(partial)

    assert (await eventually_awaited("a topic that is now allowed", crosses))[0] == ["late", "now"]
    carol = await link(plant, user(below, "carol", read=["down"], names=["carol"]), "carol")
    assert (await carol.command("subscribe", "down", msg_from=MISSED))[2] == REFUSED
    await heard(listener)
    await publish(bob, "up", "last")
    while await next_heard(listener) != ["last"]:
        pass
    assert not exists(above, "down") and not exists(below, "down")
