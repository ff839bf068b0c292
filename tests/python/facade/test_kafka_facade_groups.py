"""What is special to a facade's groups: offsets in keys, members in memory, and a broker that may be away."""

import os
import time

import pytest
from conftest import eventually
from kafka_batches import batch
from kafka_consumers import check_progress, wait_for_shares
from kafka_groups import Group
from kafka_keys import keys, put
from kafka_node import WIDTH
from kafka_proxy import KEYS, Proxy, forbidden
from kafka_wire import GROUP, TOPIC, Code, ok

OFFSETS = f"qk:group:{GROUP}:{TOPIC}:"
# Enough offsets for a facade to look for repeats.
MANY = dict.fromkeys(range(100), 1)


@pytest.fixture
def mode():
    return "facade"


def versions(node):
    return {int(key.removeprefix(OFFSETS)): row["version"] for key, row in keys(node, OFFSETS).items()}


def test_offsets_and_members_show_in_keys_and_no_partition_gets_a_row(node, group):
    ok(group.enter().commit({0: 5, 1: -2}, committed_metadata="é\0"))
    stored = {key: (row["value"]["offset"], row["value"]["metadata"]) for key, row in keys(node, OFFSETS).items()}
    assert stored == {f"{OFFSETS}0": (5, "é\0"), f"{OFFSETS}1": (-2, "é\0")}
    assert keys(node, "qk:groups:")[f"qk:groups:{GROUP}"]["value"]["pt"] == "consumer"
    live = keys(node, "qk:live:")[f"qk:live:{GROUP}"]
    assert (live["value"]["members"], live["value"]["state"], bool(live["expiresAt"])) == (1, "Stable", True)
    assert node.call("GET", f"resources/queues/{TOPIC}?view=topic")["partitions"] == []
    ok(group.leave())
    assert not keys(node, "qk:live:")
    ok(group.delete())
    assert not keys(node, "qk:group")


@pytest.mark.parametrize("is_member", [True, False])
def test_a_commit_of_1024_partitions_writes_only_the_offsets_that_have_changed(node, is_member):
    group, offsets = Group(node.connect()), {index: index for index in range(1024)}
    ok(group.wire.create(width=len(offsets)))
    ok((group.enter() if is_member else group).commit(offsets))
    first = versions(node)
    ok(group.commit(offsets))
    offsets[7] = 0
    ok(group.commit(offsets))
    assert [index for index, version in versions(node).items() if version != first[index]] == [7]
    assert group.offsets() == offsets


@pytest.mark.parametrize("scope", ["", f"/queues/{TOPIC}"])
def test_a_repeated_commit_is_stored_if_an_operator_has_deleted_the_offsets_in_between(node, scope):
    group = Group(node.connect())
    ok(group.wire.create(width=len(MANY)))
    ok(group.enter().commit(MANY))
    node.call("DELETE", f"consumer-groups/{GROUP}{scope}")
    assert (versions(node), group.wire.group_names()) == ({}, [GROUP])
    ok(group.commit(MANY))
    assert group.offsets() == MANY


def test_a_repeated_commit_is_stored_if_another_facade_has_committed_in_between(node, start_facade):
    group, other = Group(node.connect()), Group(start_facade(node.url).connect())
    ok(group.wire.create(width=len(MANY)))
    ok(group.enter().commit(MANY))
    ok(other.commit({0: 2}))
    ok(group.commit(MANY))
    assert other.offsets() == MANY


def test_an_offset_that_an_earlier_facade_has_stored_counts(node, group):
    put(node, f"{OFFSETS}1", {"offset": 7, "metadata": "old", "ts": 1})
    put(node, f"qk:groups:{GROUP}", {"pt": "consumer", "ts": 1})
    assert (group.offsets(), group.offsets([0, 1]), group.wire.group_names()) == ({1: 7}, {0: -1, 1: 7}, [GROUP])


@pytest.mark.parametrize("name", ["a:b %41", "é" * 255])
def test_any_name_of_a_group_works_with_the_longest_name_of_a_topic(wire, name):
    topic, group, namesake = "t" * 249, Group(wire, name), Group(wire, name[:-1])
    ok(wire.create(topic))
    ok(group.enter().commit({0: 1}, topic=topic))
    ok(namesake.commit({0: 2}, topic=topic))
    assert [one.name for one in group.fetch_offsets().topics] == [topic]
    assert (group.offsets(), namesake.offsets(), sorted(wire.group_names())) == ({0: 1}, {0: 2}, [name[:-1], name])


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.full)])
def both(request, start_node, start_facade):
    """The group at the listener of a broker, and at a facade in front of that broker."""
    store = {"DATABASE_URL": request.getfixturevalue("database")} if request.param == "postgres" else {}
    listener = start_node(mode="shards", **store)
    groups = Group(listener.connect()), Group(start_facade(listener.url).connect())
    ok(groups[0].wire.create(width=len(MANY)))
    groups[0].wire.append(batch(*[b"a"] * 20))
    return groups


def test_a_listener_and_a_facade_delete_nothing_of_a_group_that_has_members_at_the_other(both):
    for member, tool in both, reversed(both):
        ok(member.enter().commit({0: 9}))
        codes = tool.delete().error_code, tool.delete_offset().error_code
        assert (codes, member.offsets()) == ((Code.NON_EMPTY_GROUP, Code.GROUP_SUBSCRIBED_TO_TOPIC), {0: 9})
        ok(member.leave())
        ok(tool.delete_offset())
        ok(tool.delete())


def test_the_members_of_a_killed_facade_do_not_keep_the_next_from_deleting_their_group(node, group):
    ok(group.enter().commit({0: 3}))
    node.facade.kill()
    node.facade.restart()
    assert keys(node, "qk:live:")
    ok(Group(node.connect()).delete())


def test_a_group_starts_from_its_cursors_and_the_later_commit_counts(both):
    listener, facade = both
    ok(listener.commit({0: 9}, committed_metadata="note", committed_leader_epoch=0))
    ok(listener.commit({1: 0}))
    assert (facade.offsets(), facade.offsets([0, 2])) == ({0: 9, 1: 0}, {0: 9, 2: -1})
    first = facade.fetch_offsets().topics[0].partitions[0]
    assert (first.metadata, first.committed_leader_epoch) == ("note", 0)
    assert (facade.wire.group_names(), ok(facade.describe()).group_state) == ([GROUP], "Empty")
    for side, offset in (facade, 5), (listener, 12), (facade, 5), (listener, 12), (listener, 3), (facade, 15):
        ok(side.commit({0: offset}))
        assert facade.offsets() == listener.offsets() == {0: offset, 1: 0}
    for side, offsets in (facade, MANY), (listener, {0: 2}), (facade, MANY):
        ok(side.commit(offsets))
    assert facade.offsets() == listener.offsets() == MANY


def test_a_deleted_offset_or_group_does_not_come_back_from_the_cursors(both):
    listener, facade = both
    ok(listener.commit({0: 9, 1: 0, 2: 0}))
    ok(facade.commit({0: 10}))
    ok(facade.delete_offset(1))
    assert facade.offsets() == listener.offsets() == {0: 10, 2: 0}
    ok(facade.delete())
    assert (facade.offsets(), listener.offsets(), facade.wire.group_names()) == ({}, {}, [])
    assert facade.delete().error_code == Code.GROUP_ID_NOT_FOUND
    ok(listener.commit({0: 9}))
    assert facade.offsets() == {0: 9}


def test_after_a_restart_members_are_unknown_and_join_again_at_their_offsets(node, group):
    ok(group.enter().commit({0: 3}))
    node.facade.restart()
    survivor, group.wire = Group(node.connect()), node.connect()
    assert group.heartbeat().error_code == group.commit({0: 4}).error_code == Code.UNKNOWN_MEMBER_ID
    assert group.wire.group_names(states_filter=["Empty"]) == [GROUP]
    assert survivor.enter().offsets() == {0: 3}


def test_no_session_ends_while_the_broker_is_away_and_a_dead_member_goes_afterwards(start_node):
    node = start_node(QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS="1")
    group = Group(node.connect())
    ok(group.wire.create())
    ok(group.enter().commit({0: 1}))
    node.broker.kill()
    group.enter(session_timeout_ms=100)
    time.sleep(0.5)
    ok(group.heartbeat())
    assert group.commit({0: 2}).error_code == group.fetch_offsets().error_code == Code.COORDINATOR_NOT_AVAILABLE
    node.broker.restart()
    eventually("the member to expire", lambda: group.describe().group_state == "Empty")
    assert group.offsets() == {0: 1}


def test_heartbeats_are_answered_while_a_commit_waits_for_the_broker(node, group):
    ok(group.enter().commit({0: 1}))
    heart = Group(node.connect())
    heart.member_id, heart.generation = group.member_id, group.generation
    ok(heart.heartbeat())
    with node.broker.frozen():
        group.send_commit({0: 2})
        for _ in range(3):
            ok(heart.heartbeat())
            time.sleep(0.1)
        assert group.wire.stays_silent()
    ok(group.receive_commit())


def test_of_commits_that_come_together_each_is_stored_or_refused_for_its_own_key(start_node, start_facade):
    queen = start_node(mode="http", QUEEN_TENANCY_HEADER="true")
    with Proxy(queen.url) as proxy:
        facade, kept = start_facade(proxy.url, QUEEN_KAFKA_SASL="plain"), proxy.issue()
        revoked = proxy.issue(tenant=kept.tenant)
        groups = [Group(facade.connect(key.token)) for key in [kept, revoked] * 4]
        ok(groups[0].wire.create(width=len(groups)))
        member = groups[0].enter()
        for index, group in enumerate(groups):
            group.member_id, group.generation = member.member_id, member.generation
            ok(group.commit({index: 1}))
        with revoked.answered(forbidden("This key may no longer consume"), KEYS):
            with queen.frozen():
                for index, group in enumerate(groups):
                    group.send_commit({index: 2})
                assert member.wire.stays_silent()
            codes = [group.receive_commit().error_code for group in groups]
        assert codes == [0, Code.GROUP_AUTHORIZATION_FAILED] * 4
        assert list(member.offsets().values()) == [2, 1] * 4
        ok(member.heartbeat())
        facade.wait_for_log("This key may no longer consume")


@pytest.mark.full
def test_in_front_of_an_older_broker_offsets_and_groups_are_the_keys_alone(start_node):
    node = start_node(program=os.environ["QUEEN_BEFORE_FACADE_BIN"])
    group = Group(node.connect())
    ok(group.wire.create(width=WIDTH))
    ok(group.enter().commit({0: 3, 1: 4}))
    ok(group.leave())
    ok(group.delete_offset(1))
    assert (group.offsets(), group.wire.group_names(), group.describe().group_state) == ({0: 3}, [GROUP], "Empty")
    node.facade.wait_for_log("lacks a view of offsets")
    ok(Group(group.wire, "other").commit({0: 1}))
    ok(Group(group.wire, "other").delete())
    node.broker.restart()
    eventually("the upgraded broker", lambda: group.fetch_offsets().error_code == 0)
    assert (group.offsets(), group.wire.group_names()) == ({0: 3}, [GROUP])


@pytest.mark.full
@pytest.mark.parametrize("how", ["killed", "frozen"])
def test_members_of_a_real_client_stay_while_the_broker_is_away_for_30_s(node, group, start_consumer, how):
    consumers = [start_consumer(node, session_timeout_ms=45_000) for _ in range(2)]
    wait_for_shares(consumers, WIDTH)
    check_progress(group, consumers)
    members, memory_mib = {one.member_id for one in group.describe().members}, node.peak_memory_mib()
    if how == "killed":
        node.broker.kill()
        time.sleep(30)
        node.broker.restart()
    else:
        with node.broker.frozen():
            time.sleep(30)
    check_progress(group, consumers)
    assert {one.member_id for one in group.describe().members} == members
    assert node.peak_memory_mib() < memory_mib + 8
