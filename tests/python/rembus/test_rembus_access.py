"""With tokens, a Rembus link gets what its own credential gives, whatever name it takes."""

import asyncio
import contextlib
import json
import time
import urllib.request

import cbor2
import pytest
import websockets
from conftest import TIMEOUT_S
from credentials import SECRET, TENANTS, token
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from rembus_fixtures import start  # noqa: F401
from rembus_link import (
    ATTESTATION,
    CHALLENGE,
    NAME_TAKEN,
    OK,
    PUBLICATION,
    REFUSED,
    REGISTER,
    RESPONSE,
    UNKNOWN_METHOD,
    UNREGISTER,
    Link,
)

KEY = ec.generate_private_key(ec.SECP256R1())
PUBLIC_KEY = KEY.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
PIN = "a pin"


@pytest.fixture
def start_with_tokens(start):  # noqa: F811
    return lambda **settings: start(JWT_ENABLED="true", JWT_SECRET=SECRET, QUEEN_REMBUS_PIN=PIN, **settings)


async def link(broker, name=None, role="read-write", **claims):
    return await Link.open(broker, name, additional_headers={"Authorization": f"Bearer {token(role=role, **claims)}"})


async def register(broker, name, pin):
    """The status of a registration."""
    return (await (await Link.open(broker)).ask(REGISTER, name, pin, PUBLIC_KEY, 2))[2]


async def prove(opened, name, challenge=None):
    """Answers a challenge, by default the one for this name, and returns the status."""
    _, request, status, data = challenge or await opened.identify(name)
    if status != CHALLENGE:
        return status
    await opened.send(ATTESTATION, request, name, KEY.sign(cbor2.dumps([data, name]), ec.ECDSA(hashes.SHA256())))
    return (await opened.receive_kind(RESPONSE))[2]


async def by_key(broker, name):
    opened = await Link.open(broker)
    assert await prove(opened, name, await opened.receive()) == OK
    return opened


def push(broker, queue, payload):
    body = json.dumps({"items": [{"queue": queue, "payload": payload}]}).encode()
    request = urllib.request.Request(f"{broker.url}/api/v1/push", body, {"Authorization": f"Bearer {token(role='admin')}"})
    urllib.request.urlopen(request, timeout=TIMEOUT_S).close()


async def test_a_publisher_under_the_name_of_a_subscriber_neither_gets_nor_ends_what_it_missed(start_with_tokens):
    broker = start_with_tokens()
    ann = await link(broker, "ann")
    assert (await ann.command("subscribe", "news", msg_from=float("inf")))[2] == OK
    await ann.socket.close()
    push(broker, "news", "missed")
    publisher = await link(broker, "ann", "write-only")
    await publisher.command("reactive", status=True)
    assert await publisher.receive_kind(PUBLICATION, 0.3) is None
    await publisher.command("setup", exposers=[], subscribers=[])
    ann = await link(broker, "ann")
    await ann.command("reactive", status=True)
    assert (await ann.receive_kind(PUBLICATION))[-1] in ("missed", ["missed"])


async def test_a_publisher_does_not_replace_a_subscriber(start_with_tokens):
    broker = start_with_tokens(QUEEN_REMBUS_OVERWRITE="true")
    ann = await link(broker, "ann")
    assert (await (await link(broker, role="write-only")).identify("ann"))[2] == REFUSED
    assert (await ann.call("rid"))[2] == OK


async def test_a_name_with_a_right_is_for_its_subject_an_admin_and_the_pin(start_with_tokens):
    broker = start_with_tokens(QUEEN_REMBUS_ADMINS="boss,second,third", QUEEN_REMBUS_AUTHENTICATED="false")
    assert (await (await link(broker, role="admin")).command("authorize", "secret", cid="ann"))[2] == OK
    for name in "boss", "ann":
        for claims in {"role": "write-only", "sub": "eve"}, {"role": "read-write"}:
            assert await register(broker, name, token(**claims)) == REFUSED
            assert (await (await link(broker, **claims)).identify(name))[2] == REFUSED
        assert "subject" in (await (await Link.open(broker)).identify(name))[3]
    assert (await (await link(broker, "ann", sub="ann")).command("subscribe", "secret"))[2] == OK
    for name, pin in ("boss", token(role="write-only", sub="boss")), ("second", token(role="admin")), ("third", PIN):
        assert await register(broker, name, pin) == OK
        owner = await Link.open(broker)
        assert await prove(owner, name) == OK
        assert (await owner.command("broker_config"))[2] == OK


async def test_a_name_without_a_key_gains_no_right_that_it_is_given_later(start_with_tokens):
    broker = start_with_tokens()
    early = await link(broker, "ann")
    await (await link(broker, role="admin")).command("authorize", "secret", cid="ann")
    assert (await early.command("subscribe", "secret"))[2] == REFUSED


async def test_a_link_ends_with_its_token_unless_it_has_proved_a_key(start_with_tokens):
    broker = start_with_tokens()
    for name in "key", "both":
        assert await register(broker, name, token(role="read-write", exp=int(time.time()) + 3)) == OK
    expires = int(time.time()) + 3
    both = await link(broker, exp=expires)
    assert await prove(both, "both") == OK
    ending, lasting = await link(broker, "ending", exp=expires), await link(broker, "lasting")
    await asyncio.wait_for(ending.socket.wait_closed(), 15)
    assert ending.socket.close_code == 1008 and "token" in ending.socket.close_reason
    for other in lasting, both, await by_key(broker, "key"):
        assert (await other.call("rid"))[2] == OK


@pytest.mark.parametrize("opening", [{"QUEEN_REMBUS_AUTHENTICATED": "false"}, {"QUEEN_REMBUS_LOOPBACK_OPEN": "true"}])
async def test_a_header_alone_picks_no_tenant(start_with_tokens, opening):
    broker = start_with_tokens(QUEEN_TENANCY_HEADER="true", **opening)
    with pytest.raises(websockets.InvalidStatus, match="403"):
        await Link.open(broker, additional_headers={"x-queen-tenant": TENANTS[0]})
    assert (await (await Link.open(broker)).call("rid"))[2] == OK


async def test_no_answer_shows_the_methods_or_the_keys_of_another_tenant(start_with_tokens):
    broker = start_with_tokens(QUEEN_TENANCY_HEADER="true")
    own, other = (token(role="read-write", tenant_id=tenant) for tenant in TENANTS)
    taken, free = f"taken.{TENANTS[0]}", f"free.{TENANTS[0]}"
    assert [await register(broker, taken, own) for _ in range(2)] == [OK, NAME_TAKEN]
    server, stranger = await by_key(broker, taken), await link(broker, tenant_id=TENANTS[1])
    await server.command("expose", "add")
    assert (await stranger.call("add"))[2] == UNKNOWN_METHOD
    assert (await stranger.identify(taken))[2:] == (await stranger.identify(free))[2:]
    assert {await register(broker, name, pin) for name in (taken, free) for pin in (other, "wrong")} == {REFUSED}


async def test_a_key_whose_name_is_in_use_gives_no_right_under_another_name(start_with_tokens):
    broker = start_with_tokens()
    assert await register(broker, "ann", token(role="admin")) == OK
    holder, second = await by_key(broker, "ann"), await link(broker, "bob", "write-only")
    assert await prove(second, "ann") == REFUSED
    assert (await second.command("broker_config"))[2] == REFUSED
    assert (await holder.call("rid"))[2] == OK


async def test_a_publisher_cannot_register_the_name_of_a_subscriber(start_with_tokens):
    broker = start_with_tokens()
    ann = await link(broker, "ann")
    assert (await ann.command("subscribe", "news", msg_from=float("inf")))[2] == OK
    await ann.socket.close()
    assert await register(broker, "ann", token(role="write-only")) == REFUSED


async def test_a_link_whose_key_is_gone_ends_with_its_token(start_with_tokens):
    broker = start_with_tokens()
    assert await register(broker, "ann", PIN) == OK
    ann = await link(broker, exp=int(time.time()) + 5)
    # On a slow machine the token may end the link earlier.
    with contextlib.suppress(websockets.ConnectionClosed):
        assert await prove(ann, "ann") == OK
        assert (await ann.ask(UNREGISTER))[2] == OK
    assert await ann.close_code() == 1008
