"""Several facades in front of one broker: their registry, their fences, and what happens when one of them fails."""

import time
from statistics import median

import pytest
from conftest import eventually
from credentials import TENANTS, token
from kafka_batches import batch, values
from kafka_cluster import CLUSTER_WIDTH, OWNER, TTL_S, wait_for_coordinator, without
from kafka_consumers import check_progress, wait_for_shares
from kafka_groups import Group
from kafka_keys import NAMESPACE, keys, put
from kafka_node import SASL
from kafka_wire import GROUP, Code, metadata_request, ok, retried

HEARTBEAT_S = 0.5
# Such a node learns nothing new during a test.
STALE = {"QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS": "30000", "QUEEN_KAFKA_CLUSTER_TTL_MS": "120000"}
# Such a node keeps its lease on a busy machine.
PATIENT = {"QUEEN_KAFKA_CLUSTER_TTL_MS": "120000"}


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.full)])
def queen(request, start_node):
    store = {"DATABASE_URL": request.getfixturevalue("database")} if request.param == "postgres" else {}
    return start_node(mode="http", **store)


def node_settings(node_id):
    return {
        "QUEEN_TOKEN": "any", "QUEEN_KAFKA_NODE_ID": str(node_id),
        "QUEEN_KAFKA_CLUSTER_HEARTBEAT_MS": str(int(HEARTBEAT_S * 1000)), "QUEEN_KAFKA_CLUSTER_TTL_MS": str(TTL_S * 1000),
    }


@pytest.fixture
def start(queen, start_facade):
    return lambda node_id, **options: start_facade(queen.url, **node_settings(node_id) | options)


def form_cluster(start, short_leases=()):
    nodes = {node_id: start(node_id, **({} if node_id in short_leases else PATIENT)) for node_id in (1, 2, 3)}
    ok(wait_for_coordinator(nodes).wire.create(width=CLUSTER_WIDTH))
    return nodes


def row_key(node_id):
    return f"qk:node:queen:{node_id}"


def test_all_facades_serve_data_and_offsets_and_only_the_owner_serves_the_group(queen, start):
    nodes = form_cluster(start)
    rows = {key: (row["value"]["nodeId"], row["value"]["port"]) for key, row in keys(queen, "qk:node:").items()}
    assert rows == {row_key(node_id): (node_id, node.port) for node_id, node in nodes.items()}
    ok(Group(nodes[OWNER].connect()).enter().commit({0: 1}))
    for offset, node in enumerate(nodes.values()):
        group = Group(node.connect())
        assert ok(group.coordinator()).port == nodes[OWNER].port
        leaders = {one.partition_index: one.leader_id for one in ok(group.wire.describe()).partitions}
        assert (leaders[0], leaders[7], group.wire.ask(metadata_request([])).cluster_id) == (2, 1, "queen")
        assert group.wire.append(batch(b"a")) == offset
        assert values(ok(group.wire.fetch(offset)).records) == [b"a"]
        assert (group.wire.ends()[0], group.offsets()) == (offset + 1, {0: 1})
        assert group.wire.group_names() == ([GROUP] if node is nodes[OWNER] else [])
    for node in without(nodes, OWNER).values():
        assert Group(node.connect()).codes() == {Code.NOT_COORDINATOR}


def test_a_facade_without_an_id_writes_neither_a_row_nor_a_fence(queen, start_facade):
    group = Group(start_facade(queen.url).connect())
    ok(group.wire.create())
    ok(group.enter().commit({0: 1}))
    assert keys(queen, "qk:group:") and not keys(queen, "qk:node:") and not keys(queen, "qk:fence:")


def test_an_owner_whose_view_is_stale_writes_nothing_and_does_not_take_the_fence_back(queen, start):
    stale = wait_for_coordinator({1: start(1, **STALE)})
    ok(stale.wire.create())
    ok(stale.enter().commit({0: 16}))
    owner = Group(start(OWNER, **STALE).connect())
    eventually("the new owner", lambda: owner.describe().error_code == 0)
    ok(owner.enter().commit({0: 50}))
    before = keys(queen, "qk:fence:") | keys(queen, "qk:group:")
    assert ok(stale.coordinator()).node_id == 1
    assert stale.commit({0: 16}).error_code == Code.NOT_COORDINATOR
    outsider = Group(stale.wire)
    assert outsider.join().error_code == outsider.commit({0: 16}).error_code == Code.NOT_COORDINATOR
    assert keys(queen, "qk:fence:") | keys(queen, "qk:group:") == before
    assert stale.offsets() == {0: 50}
    ok(owner.commit({0: 51}))


def test_an_owner_that_was_frozen_cannot_commit_16_over_50(start):
    nodes = form_cluster(start, [OWNER])
    stale = wait_for_coordinator(nodes)
    eventually("a member's commit", lambda: commit_as_member(stale, 10))
    with nodes[OWNER].frozen():
        successor = wait_for_coordinator(without(nodes, OWNER))
        eventually("the successor's commit", lambda: Group(successor.wire).commit({0: 50}).error_code == 0)
        stale.send_commit({0: 16})
    assert stale.receive_commit().error_code in (Code.COORDINATOR_NOT_AVAILABLE, Code.NOT_COORDINATOR, Code.UNKNOWN_MEMBER_ID)
    wait_for_coordinator(nodes)
    assert stale.commit({0: 16}).error_code, "the node owns the group again, but has no such member"
    assert [Group(node.connect()).offsets() for node in nodes.values()] == [{0: 50}] * 3


def commit_as_member(group, offset):
    """Whether all steps have worked. A short lease may end between them on a busy machine."""
    steps = group.join, group.sync, lambda: group.commit({0: offset})
    code = next(filter(None, (step().error_code for step in steps)), 0)
    if code == Code.UNKNOWN_MEMBER_ID:
        group.member_id = ""
    return not code


def stable_members(group):
    described = group.describe()
    return len(described.members) if described.group_state == "Stable" else 0


def test_the_group_of_a_killed_facade_has_a_new_owner_within_four_seconds(start, start_consumer, record_property, time_factor):
    nodes, times_s = form_cluster(start, [OWNER]), []
    consumers = [start_consumer(*nodes.values()) for _ in range(2 if time_factor == 1 else 1)]

    def check_reading(group, may_repeat=False):
        eventually("all members at the coordinator", lambda: stable_members(group) == len(consumers))
        wait_for_shares(consumers, CLUSTER_WIDTH)
        check_progress(group, consumers, may_repeat)

    for _ in range(10 if time_factor == 1 else 1):
        if times_s:
            nodes[OWNER].restart()
        group = wait_for_coordinator(nodes)
        check_reading(group, may_repeat=True)
        before, started = group.offsets(), time.monotonic()
        nodes[OWNER].kill()
        group = wait_for_coordinator(without(nodes, OWNER))
        times_s.append(time.monotonic() - started)
        assert group.offsets() == before
        check_reading(group)
    record_property("failover", f"median {median(times_s):.2f} s, from {min(times_s):.2f} to {max(times_s):.2f} s")
    assert median(times_s) < 4 * time_factor


def test_a_stop_hands_the_id_back_and_neither_peers_nor_the_replacement_wait_for_the_ttl(queen, start):
    nodes = {node_id: start(node_id, **PATIENT) for node_id in (1, OWNER)}
    wait_for_coordinator(nodes)
    assert nodes[OWNER].stop() == 0
    assert list(keys(queen, "qk:node:")) == [row_key(1)]
    wait_for_coordinator(without(nodes, OWNER))
    nodes[OWNER].restart()
    wait_for_coordinator(nodes)


def test_a_stop_leaves_the_row_of_a_successor_alone(queen, start):
    node = start(1, **STALE)
    wait_for_coordinator({1: node})
    successor = keys(queen, "qk:node:")[row_key(1)]["value"] | {"incarnation": "another"}
    put(queen, row_key(1), successor)
    assert node.stop() == 0
    assert keys(queen, "qk:node:")[row_key(1)]["value"] == successor


@pytest.mark.full
def test_a_stop_gives_up_on_the_registry_after_two_seconds(queen, start, time_factor):
    node = start(1, **STALE, QUEEN_SHUTDOWN_GRACE_MS="3600000")
    wait_for_coordinator({1: node})
    with queen.frozen():
        started = time.monotonic()
        assert node.stop() == 0
        assert time.monotonic() - started < 4 * time_factor
    node.wait_for_log("could not leave the Kafka registry")


def test_a_second_facade_with_the_same_id_exits_with_its_proof_and_the_first_serves_on(queen, start):
    first = start(1, **PATIENT)
    member = wait_for_coordinator({1: first}).enter()
    twin = start(1, wait=False, **PATIENT)
    assert twin.wait() > 0
    [message] = [line for line in twin.log if "the same id" in line]
    assert "QUEEN_KAFKA_NODE_ID" in message and first.address in message and "moved from" in message
    ok(member.heartbeat())
    assert keys(queen, "qk:node:")[row_key(1)]["value"]["port"] == first.port


@pytest.mark.full
def test_a_replacement_adopts_a_row_that_stands_still_for_a_ttl_and_a_heartbeat(queen, start):
    put(queen, row_key(1), {"nodeId": 1, "host": "127.0.0.1", "port": 1, "incarnation": "gone"})
    started = time.monotonic()
    node = start(1)
    wait_for_coordinator({1: node}).enter()
    assert time.monotonic() - started > TTL_S + HEARTBEAT_S
    assert not [line for line in node.log if "ERROR" in line]


@pytest.mark.full
def test_a_replacement_of_a_killed_facade_waits_and_serves_data_meanwhile(queen, start):
    node = start(1, **PATIENT)
    ok(wait_for_coordinator({1: node}).wire.create())
    node.restart()
    node.wait_for_log("still registered")
    node.connect().append(batch(b"a"))
    queen.call("POST", "kv", [{"op": "delete", "ns": NAMESPACE, "key": row_key(1)}])
    wait_for_coordinator({1: node}).enter()


@pytest.mark.full
def test_without_the_registry_data_flows_and_groups_wait(start_node, start_facade):
    queen = start_node(mode="http", **{name: value for name, value in SASL.items() if "KAFKA" not in name})
    node = start_facade(queen.url, QUEEN_KAFKA_SASL="plain", **node_settings(1) | {"QUEEN_TOKEN": token(role="read-only")})
    assert "ERROR" in node.wait_for_log("COORDINATOR_NOT_AVAILABLE")
    group = Group(node.connect(token(role="admin")))
    ok(group.wire.create())
    assert values(ok(group.wire.fetch(group.wire.append(batch(b"a")))).records) == [b"a"]
    assert group.codes() == {group.coordinator().error_code} == {Code.COORDINATOR_NOT_AVAILABLE}


@pytest.mark.full
def test_members_outlive_an_outage_that_costs_all_facades_their_leases(queen, start):
    nodes = form_cluster(start, [1, 2, 3])
    member = wait_for_coordinator(nodes).enter()
    ok(retried(lambda: member.commit({0: 1})))
    logged = {node: len(node.log) for node in nodes.values()}
    queen.kill()
    eventually("the end of the leases", lambda: all(
        "cannot reach the Kafka registry" in "".join(node.log[lines:]) for node, lines in logged.items()
    ))
    assert member.heartbeat().error_code == member.commit({0: 2}).error_code == Code.COORDINATOR_NOT_AVAILABLE
    queen.restart()
    wait_for_coordinator(nodes)
    ok(retried(member.heartbeat))
    ok(retried(lambda: member.commit({0: 2})))


@pytest.mark.full
def test_groups_of_one_name_in_two_tenants_have_the_same_owner_and_share_nothing(start_node, start_facade):
    queen = start_node(mode="http", **{name: value for name, value in SASL.items() if "KAFKA" not in name})
    settings = PATIENT | {"QUEEN_KAFKA_SASL": "plain", "QUEEN_TOKEN": token(role="admin")}
    nodes = {node_id: start_facade(queen.url, **node_settings(node_id) | settings) for node_id in (1, OWNER)}
    groups = [Group(nodes[OWNER].connect(token(role="admin", tenant_id=tenant))) for tenant in TENANTS]
    for offset, (tenant, group) in enumerate(zip(TENANTS, groups)):
        elsewhere = Group(nodes[1].connect(token(role="admin", tenant_id=tenant)))
        eventually("one owner", lambda one=elsewhere, other=group: one.coordinator().node_id == other.coordinator().node_id == OWNER)
        ok(group.wire.create())
        ok(group.enter().commit({0: offset}))
    assert [(ok(group.heartbeat()) and group.offsets()) for group in groups] == [{0: 0}, {0: 1}]


@pytest.mark.full
def test_facades_and_listeners_do_not_form_one_cluster(database, start_node, start_facade):
    listener = start_node(DATABASE_URL=database, QUEEN_KAFKA_NODE_ID="1")
    facade = start_facade(listener.url, **node_settings(2) | PATIENT)
    wait_for_coordinator({2: facade})
    wait_for_coordinator({1: listener})
