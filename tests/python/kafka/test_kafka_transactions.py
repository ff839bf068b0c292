"""Transactions at the level of the protocol. The tests with the fixture `brokers` hold for Apache Kafka too."""

import math
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import eventually
from kafka.record import MemoryRecords
from kafka_batches import Record, batch, envelope
from kafka_cluster import kill_and_expire, wait_for_coordinator, without
from kafka_groups import Group
from kafka_node import Oracle, create_ready, new_name
from kafka_transactions import COMMITTED, UNCOMMITTED, V1, V2, Brokers, Producer
from kafka_wire import (
    BROKER_RESOURCE,
    LARGEST_TIME,
    LATEST,
    TOPIC,
    VERSIONS,
    Code,
    fetch_request,
    fetched,
    ok,
    produced,
    request,
    retried,
)

WIDTH = 10
TIMEOUT_MS = 500
FENCED = Code.PRODUCER_FENCED
OLD_EPOCH = Code.INVALID_PRODUCER_EPOCH

protocols = pytest.mark.parametrize("versions", [pytest.param(V1, id="v1"), pytest.param(V2, id="v2")])


@pytest.fixture(scope="module")
def transaction_oracle():
    settings = {
        "offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1,
        "group.initial.rebalance.delay.ms": 0, "transaction.abort.timed.out.transaction.cleanup.interval.ms": 200,
    }
    with Oracle(settings) as oracle:
        yield oracle


@pytest.fixture
def single(node):
    """One broker with SQLite."""
    ok(node.connect().create(width=WIDTH))
    return Brokers([node], TOPIC)


@pytest.fixture
def three(cluster):
    """Three brokers with PostgreSQL."""
    return Brokers(cluster.values(), TOPIC)


@pytest.fixture
def apache(transaction_oracle):
    return Brokers([transaction_oracle], create_ready(transaction_oracle.connect(), WIDTH))


@pytest.fixture(params=["single", pytest.param("three", marks=pytest.mark.full)])
def queen(request):
    return request.getfixturevalue(request.param)


@pytest.fixture(params=["single", *(pytest.param(kind, marks=pytest.mark.full) for kind in ("three", "apache"))])
def brokers(request):
    return request.getfixturevalue(request.param)


def end_offset(brokers, isolation, partition=0, time_ms=LATEST):
    return ok(brokers.wires[-1].offset(time_ms, partition, topic=brokers.topic, isolation_level=isolation)).offset


# What readers see.


@protocols
def test_a_reader_of_committed_records_gets_exactly_the_transactions_that_were_not_aborted(brokers, versions):
    producer, rounds = Producer(brokers, versions).start(), range(4)
    for number in rounds:
        for partition in range(WIDTH):
            # Each marker takes an offset.
            assert producer.send(b"%d" % number, partition=partition) == 2 * number
        producer.finish(commits=number % 2 == 0)
    for partition in range(WIDTH):
        assert brokers.values(partition) == [b"0", b"2"]
    assert brokers.values(isolation=UNCOMMITTED) == [b"%d" % number for number in rounds]


@protocols
def test_an_open_transaction_stops_the_readers_of_committed_records_and_no_others(brokers, versions):
    wire, producer = brokers.wires[-1], Producer(brokers, versions).start()
    wire.append(batch(Record(b"before", time_ms=1)), topic=brokers.topic)
    producer.send(Record(b"open", time_ms=2))
    wire.append(batch(Record(b"behind", time_ms=3)), topic=brokers.topic)
    assert (brokers.values(), brokers.values(isolation=UNCOMMITTED)) == ([b"before"], [b"before", b"open", b"behind"])
    for isolation in UNCOMMITTED, COMMITTED:
        answer = ok(wire.fetch(topic=brokers.topic, isolation_level=isolation))
        assert (answer.last_stable_offset, answer.high_watermark) == (1, 3)
    for offset in 1, 2, 3:
        assert not ok(wire.fetch(offset, topic=brokers.topic, isolation_level=COMMITTED)).records
    assert wire.fetch(4, topic=brokers.topic, isolation_level=COMMITTED).error_code == Code.OFFSET_OUT_OF_RANGE
    for time_ms, offsets in {LATEST: [3, 1], 1: [0, 0], 2: [1, -1], LARGEST_TIME: [2, -1]}.items():
        assert [end_offset(brokers, level, time_ms=time_ms) for level in (UNCOMMITTED, COMMITTED)] == offsets
    producer.finish()
    assert (brokers.values(), end_offset(brokers, COMMITTED)) == ([b"before", b"open", b"behind"], 4)


def test_http_readers_stop_before_an_open_transaction_and_get_no_aborted_record(queen):
    node, (kept, dropped) = queen.servers[-1], (Producer(queen).start() for _ in range(2))
    node.push("before")
    dropped.send(b"dropped")
    kept.send(b"kept")
    node.push("behind")
    assert node.pop_data(1) == ["before"] and node.pop() == []
    dropped.finish(commits=False)
    assert node.pop() == []
    kept.finish()
    assert node.pop_data(2) == [envelope(b"kept"), "behind"] and node.pop() == []


@protocols
def test_the_answer_to_an_end_comes_after_its_markers_and_offsets(queen, versions):
    producer, group = Producer(queen, versions).start(), queen.new_group()
    producer.send(b"a", partition=1)
    producer.send_offset(group, 7)
    ok(retried(lambda: producer.end(commits=True)))
    assert (queen.values(1), ok(queen.stable_offset(group)).committed_offset) == ([b"a"], 7)


def test_aborted_batches_are_not_sent_and_a_last_marker_moves_the_position_to_the_end(single):
    producer = Producer(single).start()
    producer.send(b"aborted")
    producer.finish(commits=False)
    answer = ok(single.wires[0].fetch(isolation_level=COMMITTED))
    assert not answer.aborted_transactions
    assert [(one.is_control_batch, one.next_offset) for one in MemoryRecords(answer.records)] == [(True, 2)]


@pytest.mark.parametrize("session_epoch", [pytest.param(-1, id="no session"), pytest.param(0, id="session")])
def test_a_fetch_waits_behind_an_open_transaction_and_the_commit_wakes_it(queen, session_epoch):
    producer, reader = Producer(queen).start(), queen.servers[-1].connect()
    producer.send(b"a")
    first = ok(reader.ask(fetch_request({0: 0}, isolation_level=COMMITTED, max_wait_ms=1, session_epoch=session_epoch)))
    assert not fetched(first)[0].records
    session = {"session_id": first.session_id, "session_epoch": 1} if first.session_id else {}
    reader.start_waiting({} if session else {0: 0}, isolation_level=COMMITTED, **session)
    producer.send(b"b")
    assert reader.stays_silent()
    producer.finish()
    answer = fetched(ok(reader.receive_soon()))[0]
    assert answer.last_stable_offset == answer.high_watermark == 3
    assert [record.value for one in MemoryRecords(answer.records) for record in one][:2] == [b"a", b"b"]


def test_an_idle_answer_is_not_repeated_for_the_other_isolation_level(single):
    Producer(single).start().send(b"open")
    for isolation in COMMITTED, COMMITTED, UNCOMMITTED:
        answer = ok(single.wires[0].fetch(isolation_level=isolation, max_wait_ms=10))
        assert bool(answer.records) == (isolation == UNCOMMITTED)


def test_deleting_records_stops_at_an_open_transaction(queen):
    def delete(offset):
        topics = [{"name": TOPIC, "partitions": [{"partition_index": 0, "offset": offset}]}]
        return queen.wires[-1].ask(request("DeleteRecords", topics=topics)).topics[0].partitions[0]

    queen.wires[0].append(batch(b"old"))
    producer = Producer(queen).start()
    producer.send(b"a", b"b")
    assert [ok(delete(offset)).low_watermark for offset in (LATEST, 2, 3)] == [1, 1, 1]
    assert delete(4).error_code == Code.OFFSET_OUT_OF_RANGE
    producer.finish()
    assert ok(delete(LATEST)).low_watermark == 4


# Fencing, timeouts, and ends that are repeated.


@protocols
def test_a_second_producer_with_the_same_id_fences_the_first(brokers, versions):
    first, group = Producer(brokers, versions).start(), brokers.new_group()
    assert first.epoch == 0
    first.send(b"zombie")
    first.send_offset(group, 5)
    second = Producer(brokers, versions, first.name).start()
    assert second.id == first.id and second.epoch > first.epoch
    assert (brokers.values(), end_offset(brokers, COMMITTED)) == ([], 2)
    assert ok(brokers.stable_offset(group)).committed_offset == -1
    assert [first.produce(b"late", partition=partition).error_code for partition in (0, 1)] == [OLD_EPOCH] * 2
    assert first.stage(group, 6).error_code == OLD_EPOCH
    assert {first.end(True).error_code, first.end(False).error_code, first.init().error_code} == {FENCED}
    second.send(b"new")
    second.finish()
    assert brokers.values() == [b"new"]


def test_older_versions_get_the_older_code_for_a_fenced_producer(brokers):
    first, group = Producer(brokers).start(), brokers.new_group()
    Producer(brokers, name=first.name).start().start()
    for version in 0, 1, 2, 3:
        code = FENCED if version >= 2 else OLD_EPOCH
        assert first.add_partitions(0, version=version) == [code]
        assert first.add_group(group, version).error_code == first.end(True, version).error_code == code
    assert [first.init(version=version).error_code for version in (3, 4)] == [OLD_EPOCH, FENCED]
    assert {first.stage(group, 1, version).error_code for version in range(2, 6)} == {OLD_EPOCH}


@protocols
def test_a_producer_that_disappears_holds_readers_up_no_longer_than_its_timeout(brokers, versions, time_factor):
    producer, group = Producer(brokers, versions), brokers.new_group()
    # The first offsets of a group take Apache Kafka longer than the timeout.
    ok(retried(lambda: group.commit({0: 1}, topic=brokers.topic)))
    offset, due_s = producer.abandon(b"abandoned", TIMEOUT_MS)
    brokers.wires[-1].append(batch(b"behind"), topic=brokers.topic)
    eventually("the abort", lambda: end_offset(brokers, COMMITTED) > offset)
    assert 0 <= time.monotonic() - due_s < 2 * time_factor
    producer.wait_for("CompleteAbort")
    assert brokers.values() == [b"behind"]
    assert producer.produce(b"late").error_code == OLD_EPOCH
    assert producer.end(commits=True).error_code in (FENCED, Code.INVALID_TXN_STATE)
    assert producer.stage(group, 2).error_code == OLD_EPOCH


@protocols
def test_another_process_commits_with_the_saved_id_and_epoch_and_may_repeat_that(brokers, versions):
    producer = Producer(brokers, versions).start()
    producer.send(b"prepared")
    brokers.reconnect()
    first, second = producer.clone(), producer.clone()
    first.finish()
    second.finish()
    assert (first.id, first.epoch) == (second.id, second.epoch) == (producer.id, producer.epoch + (versions == V2))
    assert producer.end(commits=False).error_code == Code.INVALID_TXN_STATE
    assert (brokers.values(), end_offset(brokers, UNCOMMITTED)) == ([b"prepared"], 2)


def test_an_init_whose_answer_was_lost_gets_the_same_answer_again(brokers):
    producer = Producer(brokers).start()
    answers = [ok(retried(producer.init)) for _ in range(2)]
    assert [(answer.producer_id, answer.producer_epoch) for answer in answers] == [(producer.id, 1)] * 2
    assert Producer(brokers, name=producer.name).start().epoch == 2


def test_the_newer_protocol_keeps_a_late_batch_out_of_the_next_transaction(brokers):
    producer = Producer(brokers, V2).start()
    producer.send(b"a")
    late = producer.clone()
    producer.finish()
    assert [late.produce(b"late", partition=partition).error_code for partition in (0, 1)] == [OLD_EPOCH] * 2
    # An abort without a transaction gives a new epoch too.
    producer.finish(commits=False)
    assert producer.epoch == late.epoch + 2
    assert producer.end(commits=True).error_code == Code.INVALID_TXN_STATE


@protocols
def test_the_same_requests_at_once_end_a_transaction_once(queen, versions):
    producer = Producer(queen, versions).start()
    producer.send(b"a")
    others = [Producer(Brokers(queen.servers, TOPIC), versions, producer.name) for _ in range(6)]
    for other in others:
        other.id, other.epoch = producer.id, producer.epoch
    with ThreadPoolExecutor(len(others)) as pool:
        codes = list(pool.map(lambda n: retried(lambda: others[n].end(commits=n % 2 == 0)).error_code, range(6)))
        assert codes in ([0, Code.INVALID_TXN_STATE] * 3, [Code.INVALID_TXN_STATE, 0] * 3)
        assert (queen.values(), end_offset(queen, UNCOMMITTED)) == ([b"a"] if codes[0] == 0 else [], 2)
        name = new_name()
        rivals = list(pool.map(lambda other: Producer(other.brokers, versions, name).start(), others))
    assert len({rival.id for rival in rivals}) == 1 and sorted(rival.epoch for rival in rivals) == list(range(6))


def test_batches_in_flight_together_open_a_transaction_in_their_order(queen):
    producer, wire = Producer(queen, V2).start(), queen.wires[-1]
    messages = [producer.produce_request([b"%d" % number], in_flight=number) for number in range(5)]
    wire.send(*messages, messages[1])
    assert [ok(produced(wire.receive())[0]).base_offset for _ in range(6)] == [0, 1, 2, 3, 4, 1]
    producer.finish()
    assert queen.values() == [b"%d" % number for number in range(5)]


# Offsets.


@protocols
def test_offsets_are_unstable_until_their_transaction_ends(brokers, versions):
    producer, group = Producer(brokers, versions).start(), brokers.new_group()
    for offset, commits, expected in (5, False, (-1, "")), (6, True, (6, "é6")), (7, False, (6, "é6")):
        before = ok(brokers.stable_offset(group)).committed_offset
        producer.send_offset(group, offset, metadata=f"é{offset}")
        assert brokers.stable_offset(group).error_code == Code.UNSTABLE_OFFSET_COMMIT
        assert ok(brokers.stable_offset(group, require_stable=False)).committed_offset == before
        ok(brokers.stable_offset(group, partition=1))
        producer.finish(commits)
        answer = ok(brokers.stable_offset(group))
        assert (answer.committed_offset, answer.metadata) == expected
    producer.send_offset(group, 8)
    everything = request("OffsetFetch", groups=[{"group_id": group.name, "topics": None}], require_stable=True)
    [topic] = ok(brokers.coordinator(group.name, key_type=0).ask(everything).groups[0]).topics
    assert [one.error_code for one in topic.partitions] == [Code.UNSTABLE_OFFSET_COMMIT]


def test_the_offsets_of_a_commit_are_unstable_or_visible_at_every_moment(queen):
    producer, group, observer = Producer(queen, V2).start(), queen.new_group(), Brokers(queen.servers, TOPIC)
    for offset in range(1, 11):
        producer.send_offset(group, offset)
        wire = queen.coordinator(producer.name)
        wire.send(producer.end_request(commits=True))
        while (answer := observer.stable_offset(group)).error_code == Code.UNSTABLE_OFFSET_COMMIT:
            pass
        assert ok(answer).committed_offset == offset
        producer.epoch = ok(wire.receive()).producer_epoch


@protocols
def test_offsets_are_checked_against_the_members_of_their_group(brokers, versions):
    producer, name = Producer(brokers, versions).start(), brokers.new_group().name
    member = Group(brokers.coordinator(name, key_type=0), name, instance_id="static").enter()
    producer.send_offset(member, 1)
    for fields, code in [
        ({"member_id": "stranger"}, Code.UNKNOWN_MEMBER_ID),
        ({"generation_id": member.generation + 1}, Code.ILLEGAL_GENERATION),
        ({"member_id": "stranger", "group_instance_id": "static"}, Code.FENCED_INSTANCE_ID),
        ({"metadata": "x" * 4097}, Code.OFFSET_METADATA_TOO_LARGE),
        ({"partition": 1000}, Code.UNKNOWN_TOPIC_OR_PARTITION),
    ]:
        assert producer.stage(member, 9, **fields).error_code == code, fields
    # A producer that names no member passes, as all do before version 3.
    ok(producer.stage(member, 2, member_id="", generation_id=-1))
    ok(producer.stage(member, 3, version=2))
    producer.finish()
    assert ok(brokers.stable_offset(member)).committed_offset == 3


def test_every_version_of_the_calls_commits_records_and_offsets(brokers):
    group = brokers.new_group()
    for version in range(6):
        versions = {api: min(version, VERSIONS[api][-1]) for api in VERSIONS if "Txn" in api or "Init" in api}
        producer = Producer(brokers, {**versions, "Produce": [3, 7, 9, 10, 11, 12][version]}).start()
        producer.send(b"%d" % version)
        producer.send_offset(group, version)
        producer.finish()
        assert ok(brokers.stable_offset(group)).committed_offset == version
    assert brokers.values() == [b"%d" % version for version in range(6)]


# Refusals.


def test_a_timeout_has_to_be_within_the_limit_that_the_broker_shows(brokers):
    wire = brokers.wires[0]
    configs = wire.configs(str(wire.broker_ids()[0]), kind=BROKER_RESOURCE)
    assert (configs["transaction.max.timeout.ms"], configs["transactional.id.expiration.ms"]) == ("900000", "604800000")
    producer = Producer(brokers).start(900_000)
    assert {producer.init(timeout_ms).error_code for timeout_ms in (-1, 0, 900_001)} == {
        Code.INVALID_TRANSACTION_TIMEOUT
    }


def test_an_unknown_id_and_a_wrong_producer_id_are_refused(brokers):
    group, known = brokers.new_group(), Producer(brokers).start()
    unknown, wrong = Producer(brokers), known.clone()
    unknown.id, unknown.epoch, wrong.id = known.id, known.epoch, known.id + 1
    for producer in unknown, wrong:
        answers = producer.add_group(group), producer.end(True), producer.stage(group, 1), producer.produce(b"a")
        codes = [*producer.add_partitions(0), *(answer.error_code for answer in answers)]
        assert codes == [Code.INVALID_PRODUCER_ID_MAPPING] * 5
    assert unknown.describe().error_code == Code.TRANSACTIONAL_ID_NOT_FOUND
    assert wrong.init().error_code == FENCED


def test_one_unknown_partition_keeps_the_others_from_being_added(brokers):
    producer = Producer(brokers).start()
    assert producer.add_partitions(0, 1000) == [Code.OPERATION_NOT_ATTEMPTED, Code.UNKNOWN_TOPIC_OR_PARTITION]
    assert producer.describe().transaction_state == "Empty"


def test_the_older_protocol_takes_nothing_that_was_not_added(brokers):
    producer, group = Producer(brokers).start(), brokers.new_group()
    assert [producer.end(commits).error_code for commits in (True, False)] == [Code.INVALID_TXN_STATE] * 2
    producer.send(b"a", partition=1)
    expected = [Code.INVALID_TXN_STATE, Code.TRANSACTION_ABORTABLE]
    assert [producer.produce(b"not added", version=version).error_code for version in (10, 11)] == expected
    assert [producer.stage(group, 1, version).error_code for version in (3, 4)] == expected
    assert producer.produce(b"plain", partition=1, attributes=0).error_code == Code.INVALID_TXN_STATE
    producer.finish()
    assert producer.produce(b"late", partition=1).error_code == Code.TRANSACTION_ABORTABLE
    assert [end_offset(brokers, COMMITTED, partition) for partition in (0, 1)] == [0, 2]


def test_a_transactional_batch_needs_a_transactional_id(brokers):
    producer = Producer(brokers, V2).start()
    message = producer.produce_request([b"a"])
    message.transactional_id = None
    assert produced(brokers.wires[0].ask(message))[0].error_code == Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED


def test_an_id_is_any_text_of_up_to_255_characters(queen):
    for name in "\0", "a'\"\n%_", "\U0001f451" * 255:
        producer = Producer(queen, V2, name).start()
        producer.send(b"a")
        producer.finish()
        assert producer.describe().transactional_id == name
    too_long = Producer(queen, V2, "x" * 256)
    too_long.id, too_long.epoch = producer.id, producer.epoch
    assert too_long.init().error_code == too_long.end(True).error_code == Code.INVALID_REQUEST
    assert too_long.produce(b"a").error_code == Code.INVALID_PRODUCER_ID_MAPPING
    assert queen.values() == [b"a"] * 3


def test_a_transaction_ends_although_its_topic_is_deleted(queen):
    producer, group = Producer(queen).start(), queen.new_group()
    producer.send(b"a")
    producer.send_offset(group, 1)
    ok(queen.wires[0].delete())
    ok(queen.wires[0].create(width=1))
    producer.finish()
    assert (end_offset(queen, UNCOMMITTED), ok(queen.stable_offset(group)).committed_offset) == (0, -1)


# What tools ask.


def test_api_versions_announces_the_newer_protocol(brokers):
    for version in 3, 4:
        message = request("ApiVersions", version, client_software_name="test", client_software_version="1")
        answer = ok(brokers.wires[0].ask(message))
        levels = {feature.name: feature.max_version_level for feature in answer.finalized_features}
        assert levels["transaction.version"] == 2 and answer.finalized_features_epoch >= 0


def test_tools_see_an_open_transaction_and_its_producer(brokers):
    def listed(**filters):
        answers = [ok(wire.ask(request("ListTransactions", **filters))) for wire in brokers.wires]
        found = [one for answer in answers for one in answer.transaction_states]
        return sorted(one.transaction_state for one in found if one.transactional_id in (producer.name, idle.name))

    def producers(*partitions):
        topics = [{"name": brokers.topic, "partition_indexes": list(partitions)}]
        answer = brokers.wires[-1].ask(request("DescribeProducers", topics=topics))
        return sorted(answer.topics[0].partitions, key=lambda partition: partition.partition_index)

    started_s = time.time()
    producer, idle = Producer(brokers).start(500_000), Producer(brokers).start()
    brokers.wires[0].append(batch(b"plain"), topic=brokers.topic)
    producer.send(b"a", b"b")
    producer.send(b"c", partition=2)
    state = ok(producer.describe())
    assert (state.transaction_state, state.transaction_timeout_ms) == ("Ongoing", 500_000)
    assert (state.producer_id, state.producer_epoch) == (producer.id, 0)
    assert started_s - 1 < state.transaction_start_time_ms / 1000 < time.time() + 1
    assert [(topic.topic, sorted(topic.partitions)) for topic in state.topics] == [(brokers.topic, [0, 2])]
    assert idle.describe().transaction_start_time_ms == -1

    assert listed() == ["Empty", "Ongoing"]
    assert listed(state_filters=["Ongoing", "Dead"]) == listed(producer_id_filters=[producer.id]) == ["Ongoing"]
    assert listed(state_filters=["Ongoing"], duration_filter=500_000) == listed(state_filters=["Typo"]) == []
    eventually("an age", lambda: listed(state_filters=["Ongoing"], duration_filter=1))
    assert brokers.wires[0].ask(request("ListTransactions", state_filters=["Typo"])).unknown_state_filters == ["Typo"]

    written, empty, unknown = producers(0, 1, 1000)
    [active] = ok(written).active_producers
    assert (active.producer_id, active.last_sequence, active.current_txn_start_offset) == (producer.id, 1, 1)
    assert (ok(empty).active_producers, unknown.error_code) == ([], Code.UNKNOWN_TOPIC_OR_PARTITION)
    producer.finish()
    assert producers(0)[0].active_producers[0].current_txn_start_offset == -1
    assert (listed(), producer.describe().topics) == (["CompleteCommit", "Empty"], [])


# Three brokers. The default run has them only here, so that it starts them once.


def test_three_brokers_serve_a_transaction_as_one_does(cluster):
    def on_new_topic():
        return Brokers(cluster.values(), create_ready(cluster[1].connect(), WIDTH))

    test_a_reader_of_committed_records_gets_exactly_the_transactions_that_were_not_aborted(on_new_topic(), V1)
    test_an_open_transaction_stops_the_readers_of_committed_records_and_no_others(on_new_topic(), V2)
    test_a_second_producer_with_the_same_id_fences_the_first(on_new_topic(), V2)
    test_a_producer_that_disappears_holds_readers_up_no_longer_than_its_timeout(on_new_topic(), V1, math.inf)
    test_another_process_commits_with_the_saved_id_and_epoch_and_may_repeat_that(on_new_topic(), V1)
    test_http_readers_stop_before_an_open_transaction_and_get_no_aborted_record(Brokers(cluster.values(), TOPIC))
    check_that_only_coordinators_answer(on_new_topic())
    check_a_commit_at_the_next_coordinator(cluster, on_new_topic(), V2, lambda nodes, owner: nodes[owner].stop())


def check_that_only_coordinators_answer(brokers):
    producer, group = Producer(brokers).start(), brokers.new_group()
    for wire in set(brokers.wires) - {brokers.coordinator(producer.name)}:
        answers = producer.init(wire=wire), producer.add_group(group, wire=wire), producer.end(True, wire=wire)
        codes = [*producer.add_partitions(0, wire=wire), producer.describe(wire).error_code]
        assert {*codes, *(answer.error_code for answer in answers)} == {Code.NOT_COORDINATOR}
    ok(producer.add_group(group))
    for wire in set(brokers.wires) - {brokers.coordinator(group.name, key_type=0)}:
        assert producer.stage(group, 1, wire=wire).error_code == Code.NOT_COORDINATOR


def check_a_commit_at_the_next_coordinator(cluster, brokers, versions, end_node):
    producer, group = Producer(brokers, versions).start(), brokers.new_group()
    for partition in range(3):
        producer.send(b"a", partition=partition)
    producer.send_offset(group, 5)
    owner = list(cluster)[brokers.wires.index(brokers.coordinator(producer.name))]
    end_node(cluster, owner)
    wait_for_coordinator(without(cluster, owner))
    producer.brokers = brokers = Brokers(without(cluster, owner).values(), brokers.topic)
    producer.finish()
    assert [brokers.values(partition) for partition in range(3)] == [[b"a"]] * 3
    assert ok(brokers.stable_offset(group)).committed_offset == 5


@pytest.mark.full
@protocols
def test_a_transaction_outlives_its_killed_coordinator(cluster, three, versions):
    check_a_commit_at_the_next_coordinator(cluster, three, versions, kill_and_expire)


@pytest.mark.full
def test_a_transaction_times_out_although_its_coordinator_is_dead(cluster, three):
    producer = Producer(three)
    offset, _ = producer.abandon(b"abandoned", 2000)
    owner = list(cluster)[three.wires.index(three.coordinator(producer.name))]
    kill_and_expire(cluster, owner)
    others = Brokers(without(cluster, owner).values(), TOPIC)
    eventually("the abort", lambda: end_offset(others, COMMITTED) == offset + 2)
    assert others.values() == []
