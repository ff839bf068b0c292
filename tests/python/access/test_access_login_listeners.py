"""Several Kafka listeners: each has its own address, TLS and SASL, and tells its clients only its own addresses."""

import os
import ssl

import pytest
from conftest import eventually, free_ports
from credentials import SECRET, certify
from kafka_batches import batch
from kafka_cluster import patient_settings
from kafka_groups import Group
from kafka_wire import BROKER_RESOURCE, Code, Wire, metadata_request, ok, request
from logins import PASSWORD, SHA_512, Scram, is_served
from users import OPERATOR_KEY, USERS, Operator

from perf.lib.harness.postgres import query

EXTRA = "QUEEN_KAFKA_EXTRA_LISTENERS"


def listener(port, name="inside", more=""):
    return f"{name} addr=127.0.0.1:{port} advertised=localhost:{port} {more}"


def brokers(wire):
    """Each broker's address by its id, as Metadata names it."""
    return {broker.node_id: (broker.host, broker.port) for broker in wire.ask(metadata_request([])).brokers}


def wait_for_brokers(port, expected):
    wire = Wire(port)
    eventually(f"the brokers {expected}", lambda: brokers(wire) == expected)
    return wire


def check_addresses(port, expected):
    wire = wait_for_brokers(port, expected)
    assert {one.broker_id: (one.host, one.port) for one in wire.ask(request("DescribeCluster")).brokers} == expected
    coordinator = eventually("a coordinator", lambda: (found := Group(wire).coordinator()).error_code == 0 and found)
    assert (coordinator.host, coordinator.port) == expected[coordinator.node_id]


@pytest.mark.parametrize("mode", ["shards", "facade", "child"])
def test_a_client_is_told_the_address_of_the_listener_by_which_it_came(start_node, mode):
    inside, third = free_ports(2)
    node = start_node(mode=mode, **{EXTRA: f"{listener(inside)}; {listener(third, 'third')}"})
    for host, port in ("127.0.0.1", node.port), ("localhost", inside), ("localhost", third):
        check_addresses(port, {0: (host, port)})
    wire = Wire(inside)
    ok(wire.create())
    wire.append(batch(b"a"))
    assert node.connect().values() == [b"a"]
    assert wire.configs("0", kind=BROKER_RESOURCE)["advertised.listeners"] == (
        f"PLAINTEXT://{node.address},INSIDE://localhost:{inside},THIRD://localhost:{third}"
    )
    assert node.stop() == 0


def test_each_listener_has_its_own_tls_and_mechanisms(start_node, tmp_path):
    certify(tmp_path)
    [port], tls = free_ports(1), ssl.create_default_context(cafile=tmp_path / "ca.pem")
    outside = listener(port, "outside", f"sasl=scram-sha-512 cert={tmp_path}/broker.pem key={tmp_path}/key.pem")
    node = start_node(**USERS, QUEEN_KAFKA_SASL="plain", **{EXTRA: outside})
    Operator(node.url).add_user("ann", password=PASSWORD)
    wire = Wire(port, tls)
    ok(Scram("ann", mechanism=SHA_512).log_in(wire))
    assert brokers(wire) == {0: ("localhost", port)}
    assert brokers(node.connect(OPERATOR_KEY)) == {0: ("127.0.0.1", node.port)}
    for other, mechanism in (Wire(port, tls), "PLAIN"), (node.connect(), SHA_512):
        assert other.ask(request("SaslHandshake", mechanism=mechanism)).error_code == Code.UNSUPPORTED_SASL_MECHANISM
    assert not is_served(Wire(port, tls))


@pytest.fixture(params=["shards", "facade"])
def start_member(request, start_node, start_facade):
    """Starts a broker or a facade of one cluster."""
    if request.param == "shards":
        database = request.getfixturevalue("database")
        return lambda node_id, **more: start_node(**patient_settings(database, node_id), **more)
    queen, timing = start_node(mode="http"), {"QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS": "500", "QUEEN_KAFKA_CLUSTER_TTL_MS": "30000"}
    return lambda node_id, **more: start_facade(queen.url, QUEEN_TOKEN="any", QUEEN_KAFKA_NODE_ID=str(node_id), **timing, **more)


def test_the_brokers_of_a_cluster_match_their_listeners_by_name(start_member):
    inside, other = (dict(zip((1, 2), free_ports(2), strict=True)) for _ in range(2))
    nodes = {
        1: start_member(1, **{EXTRA: f"{listener(inside[1])};{listener(other[1], 'other')}"}),
        2: start_member(2, **{EXTRA: f"{listener(other[2], 'other')};{listener(inside[2])}"}),
    }
    for host, ports in ("localhost", inside), ("localhost", other), ("127.0.0.1", {n: nodes[n].port for n in nodes}):
        for port in ports.values():
            check_addresses(port, {node_id: (host, port) for node_id, port in ports.items()})
    assert nodes[2].stop() == 0
    wait_for_brokers(inside[1], {1: ("localhost", inside[1])})
    check_stand_in(nodes[1], inside[1], start_member(2))


def check_stand_in(node, port, lacking):
    """`node` serves the partitions of the node 2, which lacks the listener, and that sees nothing of it."""
    wire = wait_for_brokers(port, dict.fromkeys((1, 2), ("localhost", port)))
    wait_for_brokers(lacking.port, {1: ("127.0.0.1", node.port), 2: ("127.0.0.1", lacking.port)})
    ok(wire.create(width=2))
    [index] = [one.partition_index for one in ok(wire.describe()).partitions if one.leader_id == 2]
    wire.append(batch(b"a"), index)
    assert wire.values(index) == [b"a"]
    eventually("the warning", lambda: any("node 2 has no listener inside" in line for line in node.log))


@pytest.mark.full
def test_the_release_before_users_stays_in_a_cluster_with_several_listeners(start_node, database):
    [port] = free_ports(1)
    older = start_node(program=os.environ["QUEEN_BEFORE_USERS_BIN"], **patient_settings(database, 2))
    node = start_node(**patient_settings(database, 1), **{EXTRA: listener(port)})
    check_stand_in(node, port, older)
    assert node.stop() == 0
    assert query(database, "SELECT id FROM queen.kafka_node") == "2"


@pytest.mark.parametrize(("text", "settings", "cause"), [
    ("inside addr=127.0.0.1:0", {}, "needs advertised="),
    ("a addr=127.0.0.1:1 advertised=a:1; b addr=0.0.0.0:1 advertised=b:1", {}, "on another port"),
    ("a addr=127.0.0.1:0 advertised=a:1", {**USERS, "QUEEN_KAFKA_SASL": "plain"}, "unless there is a client CA"),
    ("a addr=127.0.0.1:0 advertised=a:1", {"JWT_ENABLED": "1", "JWT_SECRET": SECRET, "QUEEN_KAFKA_SASL": "plain"}, "need SASL"),
    ("a addr=127.0.0.1:0 advertised=a:1 sasl=plain", {"QUEEN_KAFKA": "0", "QUEEN_KAFKA_EMBEDDED": "1"}, "or none has"),
    ("a addr=127.0.0.1:0 advertised=a:1 cert=/missing.pem key=MIIEpastedKey", {}, "cert= of a in"),
])
def test_a_wrong_listener_stops_the_boot(boot_error, text, settings, cause):
    error = boot_error(**{EXTRA: text}, **settings)
    assert EXTRA in error and cause in error and "pastedKey" not in error
