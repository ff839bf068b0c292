"""The published Python client, unmodified, over TLS and with tokens, as two tenants of one broker."""

import time

import pytest
from credentials import SECRET, TENANTS, certify, token
from queen import Queen
from tls_brokers import TlsBroker


@pytest.fixture
def tls_broker(tmp_path, monkeypatch):
    certify(tmp_path)
    # The client trusts this authority.
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    tenants = {"QUEEN_TENANCY_HEADER": "true", "QUEEN_EPHEMERAL_REQUIRE_GRANT": "false"}
    with TlsBroker(tmp_path, JWT_ENABLED="true", JWT_SECRET=SECRET, **tenants) as broker:
        yield broker


def client(broker, **claims):
    return Queen(broker.url, bearer_token=token(**claims), retry_attempts=1)


async def test_two_tenants_push_and_pop_over_tls_with_tokens(tls_broker):
    until = int(time.time()) + 600
    clients = [client(tls_broker, role="admin", exp=until, tenant_id=tenant) for tenant in TENANTS]
    # Both tenants push first, to queues of the same names.
    for n, queen in enumerate(clients):
        await queen.ephemeral.push("q", [{"of": n}])
        await queen.queue("q").partition("p").push([{"data": {"of": n}}])
    for n, queen in enumerate(clients):
        popped = await queen.ephemeral.pop("q", batch=10, wait=True, timeout=30_000)
        assert [message["payload"] for message in popped["messages"]] == [{"of": n}]
        await queen.ephemeral.ack("q", popped["messages"])
        messages = await queen.queue("q").group("g").subscription_mode("all").batch(10).wait(True).pop()
        assert [message["data"] for message in messages] == [{"of": n}]
        await queen.ack(messages, True, {"group": "g"})
    for queen in clients:
        await queen.close()


async def test_an_invalid_token_is_rejected(tls_broker):
    for claims in ({"role": "admin", "exp": 1}, {"role": "read-only"}):
        async with client(tls_broker, **claims) as queen:
            with pytest.raises(Exception, match="expired|permissions"):
                await queen.queue("q").push([{"data": 1}])
