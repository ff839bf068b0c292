"""How many groups a facade coordinates for the clients that log in."""

import os

import pytest
from credentials import SECRET, TENANTS, token
from kafka_groups import Group

TOKENS = {"JWT_ENABLED": "true", "JWT_SECRET": SECRET}


@pytest.mark.parametrize(("settings", "claims", "groups"), [
    pytest.param(TOKENS, {}, 1050, id="tokens"),
    pytest.param({}, {}, 1050, id="open", marks=pytest.mark.full),
    pytest.param(TOKENS | {"QUEEN_TENANCY_HEADER": "true"}, {"tenant_id": TENANTS[0]}, 1000, id="tenant", marks=pytest.mark.full),
])
def test_only_a_tenant_is_limited_to_a_tenth_of_the_groups(start_node, start_facade, settings, claims, groups):
    one_executor = {"QUEEN_DATA_CPUS": str(min(os.sched_getaffinity(0)))}
    facade = start_facade(start_node(mode="http", **settings).url, QUEEN_KAFKA_SASL="plain", **one_executor)
    password = token(role="admin", **claims)
    wires, joined = [facade.connect(password) for _ in range(50)], 0
    for turn in range(21):
        members = [Group(wire, f"group-{turn}-{number}", version=3) for number, wire in enumerate(wires)]
        for member in members:
            member.send_join()
        joined += sum(member.receive_join().error_code == 0 for member in members)
    assert joined == groups
