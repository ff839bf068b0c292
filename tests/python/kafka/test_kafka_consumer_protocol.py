"""Groups with `group.protocol=consumer`, request by request. What holds for Apache Kafka too also runs against that."""

import os
import struct
import time

import pytest
from conftest import eventually
from credentials import TENANTS, token
from kafka_cluster import CLUSTER_WIDTH, OWNER, kill_and_expire, patient_settings, wait_for_coordinator, without
from kafka_consumer_protocol import AWAY, Member, describe, pairs, settle
from kafka_groups import Group
from kafka_members import QUICK_HEARTBEATS
from kafka_node import NODES, OPERATOR, SASL, WIDTH, new_name
from kafka_wire import GROUP, TOPIC, Code, ok, request, retried


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory, mode):
    node = NODES[mode](tmp_path_factory.mktemp("node"), **QUICK_HEARTBEATS)
    yield node
    node.kill()
    assert not [line for line in node.log if "panicked" in line]


@pytest.fixture(params=["queen", pytest.param("apache", marks=pytest.mark.full)])
def either(request, mode):
    """A connection to a server that tests share. TOPIC exists."""
    wire = request.getfixturevalue("group_oracle" if request.param == "apache" else "shared_node").connect()
    assert wire.create(width=WIDTH).error_code in (0, Code.TOPIC_ALREADY_EXISTS)
    eventually("the topic", lambda: wire.describe().error_code == 0)
    return wire


def new_members(wire, count, **fields):
    """A stable group."""
    name = new_name()
    members = [Member(wire, name).enter(**fields) for _ in range(count)]
    settle(*members)
    return members


def listed(wire, name, **filters):
    groups = ok(wire.ask(request("ListGroups", **filters))).groups
    return [(one.group_type.lower(), one.group_state, one.protocol_type) for one in groups if one.group_id == name]


def test_a_partition_goes_to_a_new_member_only_when_its_owner_has_given_it_up(either):
    [first] = new_members(either, 1)
    assert (first.indexes(), ok(first.beat()).assignment) == ([0, 1, 2], None)
    epoch, everything = first.epoch, first.owned()
    second = Member(either, first.name).enter()
    assert (second.epoch, second.assigned, second.describe().group_state) == (epoch + 1, set(), "Reconciling")
    ok(first.beat())
    assert (first.epoch, len(first.assigned)) == (epoch, 2)
    ok(first.beat(topic_partitions=everything))
    assert (first.epoch, ok(second.beat()).assignment) == (epoch, None)
    ok(first.confirm())
    ok(second.beat())
    assert (first.epoch, sorted(first.indexes() + second.indexes())) == (epoch + 1, [0, 1, 2])
    assert second.describe().group_state == "Stable"


def test_the_others_keep_their_partitions_when_a_member_leaves_and_get_its_own_with_one_heartbeat(either):
    leaver, *others = new_members(either, 3)
    before = [member.assigned for member in others]
    assert (ok(leaver.leave()).member_epoch, leaver.describe().group_state) == (-1, "Assigning")
    for member, had in zip(others, before, strict=True):
        ok(member.beat())
        assert member.assigned >= had
    assert sorted(others[0].indexes() + others[1].indexes()) == [0, 1, 2]
    assert leaver.beat().error_code == Code.UNKNOWN_MEMBER_ID


def test_a_member_that_has_missed_a_response_goes_on_and_any_other_epoch_is_fenced(either):
    member, leaver = new_members(either, 2)
    ok(leaver.leave())
    missed = ok(member.send())
    assert missed.member_epoch == member.epoch + 1
    foreign = [{"topic_id": either.describe().topic_id, "partitions": [WIDTH]}]
    wrong = [{"member_epoch": member.epoch + 2}, {"topic_partitions": foreign}]
    assert {member.send(**fields).error_code for fields in wrong} == {Code.FENCED_MEMBER_EPOCH}
    ok(member.beat(rebalance_timeout_ms=300_000, subscribed_topic_names=[TOPIC], topic_partitions=member.owned()))
    assert (member.epoch, member.assigned) == (missed.member_epoch, pairs(missed.assignment))


def test_a_malformed_heartbeat_gets_the_code_and_a_message_for_its_fault(either):
    member = Member(either, new_name())
    faults = {
        Code.INVALID_REQUEST: [
            {"member_id": ""}, {"group_id": ""}, {"instance_id": ""}, {"rack_id": ""}, {"rebalance_timeout_ms": -1},
            {"topic_partitions": None}, {"subscribed_topic_names": None}, {"member_epoch": AWAY}, {"member_epoch": -3},
            {"topic_partitions": [{"topic_id": either.describe().topic_id, "partitions": [0]}]},
        ],
        Code.UNSUPPORTED_ASSIGNOR: [{"server_assignor": "sticky"}],
        Code.INVALID_REGULAR_EXPRESSION: [{"subscribed_topic_regex": regex} for regex in ("(", "a)|(b", "(?=a)")],
    }
    for code, cases in faults.items():
        for fields in cases:
            answer = member.join(**fields)
            assert (answer.error_code, bool(answer.error_message)) == (code, True), fields


def test_in_version_0_the_broker_chooses_the_member_id(either):
    member = Member(either, new_name()).enter(version=0, member_id="")
    assert [one.member_id for one in member.describe().members] == [member.id]
    ok(member.beat(version=0))


def test_range_gives_a_member_the_same_indexes_of_each_topic(either):
    topics = [new_name(), new_name()]
    for topic in topics:
        ok(either.create(topic, 5))
    members = new_members(either, 2, subscribed_topic_names=topics, server_assignor="range")
    settle(*members, partitions=10)
    assert sorted(member.indexes() for member in members) == [[0, 0, 1, 1, 2, 2], [3, 3, 4, 4]]
    assert members[0].describe().assignor_name == "range"


def test_a_group_follows_a_topic_that_is_created_grown_deleted_and_created_again(either):
    topic = new_name()
    members = new_members(either, 2, subscribed_topic_names=[topic])
    ok(either.create(topic, 2))
    settle(*members, partitions=2)
    before = [member.assigned for member in members]
    ok(either.grow(6, topic))
    settle(*members, partitions=6)
    assert all(member.assigned > had and len(member.assigned) == 3 for member, had in zip(members, before, strict=True))
    ok(either.delete(topic))
    settle(*members, partitions=0)
    created = ok(either.create(topic, 4))
    settle(*members, partitions=4)
    assert {topic_id for member in members for topic_id, _ in member.assigned} == {created.topic_id}


def test_a_pattern_matches_whole_names_and_new_topics(either):
    prefix = new_name()
    for name in (f"{prefix}.a", f"x{prefix}.a", f"{prefix}.ab"):
        ok(either.create(name, 1))
    [member] = new_members(either, 1, subscribed_topic_regex=rf"\Q{prefix}.\E[a-z]")
    settle(member, partitions=WIDTH + 1)
    ok(either.create(f"{prefix}.b", 2))
    settle(member, partitions=WIDTH + 3)


def test_a_member_gives_up_the_topics_of_a_pattern_that_it_withdraws(wire):
    member = Member(wire).enter(subscribed_topic_names=[], subscribed_topic_regex="ord.*")
    assert member.indexes() == [0, 1, 2]
    ok(member.beat(subscribed_topic_regex=""))
    assert member.indexes() == []


def test_a_static_member_that_comes_back_gets_its_partitions_without_a_new_epoch(either):
    name = new_name()
    first, other = Member(either, name, "one").enter(), Member(either, name, "other").enter()
    settle(first, other)
    successor = Member(either, name, "one")
    assert successor.join().error_code == Code.UNRELEASED_INSTANCE_ID
    assert ok(first.leave(AWAY)).member_epoch == AWAY
    assert ok(other.beat()).assignment is None
    successor.enter()
    assert (successor.epoch, successor.assigned) == (first.epoch, first.assigned)
    assert first.beat().error_code == Code.FENCED_INSTANCE_ID
    # An administrator removes it by its instance id.
    assert ok(Group(either, name, "one").leave()).members[0].error_code == 0
    settle(other, partitions=WIDTH)


def test_a_member_that_does_not_give_up_a_partition_in_time_is_removed(either):
    [slow] = new_members(either, 1, rebalance_timeout_ms=100)
    waiting = Member(either, slow.name).enter()
    eventually("its removal", lambda: slow.beat().error_code == Code.UNKNOWN_MEMBER_ID)
    settle(waiting, partitions=WIDTH)


def test_offsets_are_committed_and_fetched_with_the_current_epoch_only(either):
    member, _ = new_members(either, 2)
    ok(member.as_committer().commit({0: 5}))
    assert member.as_committer(member.epoch - 1).commit({0: 6}).error_code == Code.STALE_MEMBER_EPOCH
    assert member.fetch_offsets(member_epoch=member.epoch - 1).error_code == Code.STALE_MEMBER_EPOCH
    assert member.fetch_offsets(member_id="stranger").error_code == Code.UNKNOWN_MEMBER_ID
    outsider = Group(either, member.name)
    assert outsider.commit({0: 7}).error_code == Code.UNKNOWN_MEMBER_ID
    assert member.offsets() == outsider.offsets() == {0: 5}


def test_a_transaction_commits_offsets_with_the_current_epoch_only(either):
    member, _ = new_members(either, 2)
    name = new_name()
    ask_id = request("InitProducerId", transactional_id=name, transaction_timeout_ms=60_000)
    either.ask(request("FindCoordinator", key_type=1, coordinator_keys=[name]))
    [given] = eventually("a producer", lambda: [answer] if (answer := either.ask(ask_id)).error_code == 0 else None)
    producer = {"transactional_id": name, "producer_id": given.producer_id, "producer_epoch": given.producer_epoch}

    def stage(epoch):
        topics = [{"name": TOPIC, "partitions": [{"partition_index": 0, "committed_offset": epoch}]}]
        fields = {"group_id": member.name, "member_id": member.id, "generation_id": epoch, "topics": topics}
        return either.ask(request("TxnOffsetCommit", **producer, **fields)).topics[0].partitions[0].error_code

    eventually("staged offsets", lambda: stage(member.epoch) == 0)
    assert stage(member.epoch - 1) == Code.ILLEGAL_GENERATION
    ok(retried(lambda: either.ask(request("EndTxn", **producer, committed=True))))
    eventually("the offsets", lambda: member.offsets() == {0: member.epoch})


def test_a_group_is_listed_described_and_deleted_by_its_type(either):
    member = Member(either, new_name(), "one").enter(rack_id="east")
    name, admin = member.name, Group(either, member.name)
    settle(member, partitions=WIDTH)
    ok(member.as_committer().commit({0: 1}))
    described = ok(member.describe())
    [one] = described.members
    assert (described.group_epoch, described.assignment_epoch) == (member.epoch, member.epoch)
    assert described.assignor_name == "uniform"
    assert (one.instance_id, one.rack_id, one.client_id, one.client_host) == ("one", "east", "test", "/127.0.0.1")
    assert (one.subscribed_topic_names, one.subscribed_topic_regex, one.member_type) == ([TOPIC], "", 1)
    assert pairs(one.assignment) == pairs(one.target_assignment) == member.assigned
    assert one.assignment.topic_partitions[0].topic_name == TOPIC
    assert listed(either, name, types_filter=["Consumer"]) == [("consumer", "Stable", "consumer")]
    assert listed(either, name, types_filter=["classic"]) == []
    assert admin.describe().error_code == describe(either, new_name()).error_code == Code.GROUP_ID_NOT_FOUND
    assert admin.delete().error_code == Code.NON_EMPTY_GROUP
    assert admin.delete_offset().error_code == Code.GROUP_SUBSCRIBED_TO_TOPIC
    ok(member.leave())
    ok(admin.commit({0: 2}))
    assert (ok(member.describe()).group_state, listed(either, name)) == ("Empty", [("consumer", "Empty", "consumer")])
    ok(admin.delete())
    assert (member.describe().error_code, listed(either, name)) == (Code.GROUP_ID_NOT_FOUND, [])


def test_an_empty_group_takes_the_type_of_its_next_member_and_keeps_its_offsets(either):
    [member] = new_members(either, 1)
    ok(member.as_committer().commit({0: 1}))
    ok(member.leave())
    classic = Group(either, member.name).enter()
    assert (member.describe().error_code, ok(classic.describe()).group_state) == (Code.GROUP_ID_NOT_FOUND, "Stable")
    ok(classic.leave())
    assert listed(either, member.name) == [("classic", "Empty", "consumer")]
    assert Member(either, member.name).enter().offsets() == {0: 1}


def test_a_classic_member_keeps_its_partition_while_its_group_changes_its_type_and_back(either):
    classic = Group(either, new_name()).enter()
    member = Member(either, classic.name).enter()
    assert 0 not in member.indexes()
    assert sorted(one.member_type for one in ok(member.describe()).members) == [0, 1]
    assert classic.heartbeat().error_code == Code.REBALANCE_IN_PROGRESS
    ok(classic.commit({0: 1}))
    assert (ok(classic.join()).leader, classic.generation) == ("", member.epoch)
    given = bytes(ok(classic.sync()).assignment)
    start = len(TOPIC) + 8
    indexes = struct.unpack_from(f">{given[start + 3]}i", given, start + 4)
    settle(member)
    assert 0 in indexes and sorted([*indexes, *member.indexes()]) == [0, 1, 2]
    ok(classic.heartbeat())
    ok(member.leave())
    assert classic.heartbeat().error_code == Code.REBALANCE_IN_PROGRESS
    ok(classic.commit({0: 2}))
    assert ok(classic.join()).leader == classic.member_id
    assert listed(either, classic.name) == [("classic", "CompletingRebalance", "consumer")]


def test_consumers_and_other_members_do_not_share_a_group(either):
    connector = Group(either, new_name())
    ok(connector.join(protocol_type="connect"))
    assert Member(either, connector.name).join().error_code == Code.GROUP_ID_NOT_FOUND
    [member] = new_members(either, 1)
    assert Group(either, member.name).join(protocol_type="connect").error_code == Code.INCONSISTENT_GROUP_PROTOCOL


@pytest.mark.parametrize("starts_to_read", [True, False])
def test_partitions_that_a_member_has_not_listed_yet_are_not_handed_over_at_once(shared_node, starts_to_read):
    wire, topic = shared_node.connect(), new_name()
    ok(wire.create(topic, 2))
    first = Member(wire, topic).enter(subscribed_topic_names=[topic])
    everything, second = first.owned(), Member(wire, topic).enter(subscribed_topic_names=[topic])
    ok(first.beat(topic_partitions=[]))
    assert (len(first.assigned), ok(second.beat()).assignment) == (1, None)
    if starts_to_read:
        ok(first.beat(topic_partitions=everything))
        time.sleep(0.2)
        assert (ok(first.beat()).assignment, ok(second.beat()).assignment) == (None, None)
        ok(first.confirm())
    eventually("the handover", lambda: ok(first.beat()) and ok(second.beat()).assignment)


def test_a_member_is_told_the_interval_and_a_silent_one_loses_its_partitions(start_node):
    wire = start_node(**QUICK_HEARTBEATS, QUEEN_KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS="1500").connect()
    ok(wire.create(width=WIDTH))
    silent, member = Member(wire).enter(), Member(wire)
    last_sent_s = time.monotonic()
    assert ok(member.join()).heartbeat_interval_ms == 200

    def has_all_partitions():
        nonlocal last_sent_s
        sent_s, answer = time.monotonic(), member.confirm()
        # A stall of the machine has made it silent too.
        ok(member.join() if answer.error_code and time.monotonic() - last_sent_s > 1.5 else answer)
        last_sent_s = sent_s
        return len(member.assigned) == WIDTH

    eventually("the partitions of the silent member", has_all_partitions)
    assert silent.beat().error_code == Code.UNKNOWN_MEMBER_ID


def test_a_group_that_would_be_too_large_refuses_the_member_and_names_the_limit(node, wire):
    wide = [f"wide-{number}" for number in range(3)]
    for topic in wide:
        ok(wire.create(topic, 100_000))
    member = Member(wire)
    assert ok(member.join()).heartbeat_interval_ms == 5000
    for fields, code, limit in [
        ({"subscribed_topic_names": wide}, Code.GROUP_MAX_SIZE_REACHED, "250000 partitions"),
        ({"subscribed_topic_regex": "wide-.*"}, Code.GROUP_MAX_SIZE_REACHED, "250000 partitions"),
        ({"subscribed_topic_names": list(map(str, range(10_001)))}, Code.GROUP_MAX_SIZE_REACHED, "10000 topics"),
        ({"subscribed_topic_regex": "(a{999}){999}"}, Code.INVALID_REGULAR_EXPRESSION, "size limit"),
    ]:
        for answer in Member(wire).join(**fields), member.beat(**fields):
            assert answer.error_code == code and limit in answer.error_message
    assert (ok(member.beat()).member_epoch, len(member.describe().members)) == (1, 1)


def test_http_shows_the_type_and_the_members_and_leaves_the_group_its_offsets(node, wire):
    node.push("a", "b")
    member = Member(wire).enter()
    ok(member.as_committer().commit({0: 1}))
    [row] = node.call("GET", "consumer-groups")
    shown = [row[name] for name in ("kind", "groupType", "state", "members", "totalLag")]
    assert shown == ["kafka", "consumer", "Stable", 1, 1]
    with pytest.raises(OSError, match="409"):
        node.pop(group=GROUP)
    ok(member.leave())
    assert [row["groupType"] for row in node.call("GET", "resources/queues?view=groups")["groups"]] == ["consumer"]


def test_a_role_decides_who_joins_and_a_pattern_sees_only_the_topics_of_its_tenant(start_node, mode):
    node = start_node(**SASL)
    ok(node.connect(OPERATOR).create("of-the-operator"))
    one, other = (Member(node.connect(token(role="read-write", tenant_id=tenant))) for tenant in TENANTS)
    ok(one.wire.create(width=WIDTH))
    assert [len(member.enter(subscribed_topic_regex=".*").assigned) for member in (one, other)] == [WIDTH, 0]
    viewer = Member(node.connect(token(role="read-only", tenant_id=TENANTS[0])))
    assert [member.member_id for member in ok(viewer.describe()).members] == [one.id]
    refused = [viewer.join(), viewer.send(member_id=one.id, member_epoch=-1)]
    # A facade does not let such a token log in.
    if mode == "shards":
        writer = Member(node.connect(token(role="write-only", tenant_id=TENANTS[0])))
        refused += [writer.join(), writer.describe()]
    assert {answer.error_code for answer in refused} == {Code.GROUP_AUTHORIZATION_FAILED}


def test_a_restart_in_the_middle_of_a_handover_changes_nothing(start_node, store):
    node = start_node(**store)
    wire = node.connect()
    ok(wire.create(width=WIDTH))
    owner, waiting = Member(wire).enter(subscribed_topic_regex="none"), Member(wire, instance_id="i").enter()
    ok(owner.beat())
    before = ok(owner.describe())
    node.restart()
    owner.wire = waiting.wire = node.connect()
    assert (ok(waiting.beat()).assignment, owner.describe()) == (None, before)
    ok(owner.as_committer().commit({0: 1}))
    settle(owner, waiting, partitions=WIDTH)
    assert owner.epoch == before.group_epoch
    for member in owner, waiting:
        ok(member.leave())
    node.restart()
    wire = node.connect()
    ok(Group(wire).commit({0: 2}))
    assert listed(wire, GROUP) == [("consumer", "Empty", "consumer")]
    assert Member(wire).enter().epoch == before.group_epoch + 3


def test_after_the_restart_of_a_facade_a_member_is_unknown_and_joins_with_a_higher_epoch(start_node):
    node = start_node("facade")
    ok(node.connect().create(width=WIDTH))
    member = Member(node.connect()).enter()
    ok(member.as_committer().commit({0: 1}))
    node.restart()
    member.wire, epoch = node.connect(), member.epoch
    assert member.beat().error_code == member.as_committer().commit({0: 2}).error_code == Code.UNKNOWN_MEMBER_ID
    assert (member.enter().epoch, member.indexes(), member.offsets()) == (epoch + 1, [0, 1, 2], {0: 1})


@pytest.mark.full
def test_members_follow_their_group_to_another_broker(cluster):
    members = [Member(cluster[OWNER].connect()).enter() for _ in range(3)]
    settle(*members, partitions=CLUSTER_WIDTH)
    assert Member(cluster[1].connect()).join().error_code == Code.NOT_COORDINATOR
    before = members[0].describe()
    kill_and_expire(cluster, OWNER)
    wire = wait_for_coordinator(without(cluster, OWNER)).wire
    for member in members:
        member.wire = wire
        assert (ok(member.confirm()).assignment, member.epoch) == (None, before.group_epoch)
    assert members[0].describe() == before


@pytest.mark.full
def test_an_older_broker_forgets_the_members_and_keeps_the_offsets(database, start_node):
    settings = patient_settings(database, 1) | {"QUEEN_STORE_FEATURES": "none"}
    node = start_node(**settings)
    wire = wait_for_coordinator({1: node}).wire
    ok(wire.create(width=WIDTH))
    member = Member(wire).enter()
    ok(member.as_committer().commit({0: 1}))
    assert node.stop() == 0
    older = start_node(program=os.environ["QUEEN_BEFORE_FACADE_BIN"], **settings)
    classic = wait_for_coordinator({1: older}).enter()
    assert (classic.generation, classic.offsets()) == (member.epoch + 1, {0: 1})
    assert older.stop() == 0
    node.restart()
    member.wire = wait_for_coordinator({1: node}).wire
    assert member.beat().error_code == Code.UNKNOWN_MEMBER_ID
    assert [group_type for group_type, _, _ in listed(member.wire, GROUP)] == ["classic"]
