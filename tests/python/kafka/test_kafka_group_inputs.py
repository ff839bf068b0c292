"""Offsets, strings and sizes that Apache Kafka takes in requests about groups."""

import struct

import pytest
from conftest import TIMEOUT_S
from credentials import token
from kafka_batches import batch
from kafka_group_servers import new_group, servers
from kafka_groups import JOIN_FIELDS, Group
from kafka_node import SASL
from kafka_wire import (
    GROUP,
    MESSAGES,
    TOPIC,
    Code,
    encode,
    frame,
    header,
    metadata_request,
    new_topic,
    ok,
    produce_request,
    request,
)

OFFSET_COMMIT, OFFSET_FETCH = 8, 9
# Stands for bytes of the same length in a request.
PLACEHOLDER = "@@@"
NOT_UTF_8, REPLACED = b"\x08\x96\x01", "\x08\ufffd\x01"


@servers()
def test_a_negative_offset_comes_back_as_it_was_committed(server):
    group = new_group(server)
    group.wire.append(batch(b"a"))
    for offset in -2, 1, -1, 0, -3, -(2**63):
        ok(group.commit({0: offset, 1: offset}))
        assert group.offsets([0, 1, 2]) == {0: offset, 1: offset, 2: -1}
        assert group.offsets() == {0: offset, 1: offset}
    for offset in -1, -2:
        ok(group.commit({0: offset}, committed_metadata="reset"))
        [found] = group.fetch_offsets([0]).topics[0].partitions
        assert (found.committed_offset, found.metadata) == (offset, "reset")
    ok(group.delete_offset(0))
    assert group.offsets([0]) == {0: -1}


@pytest.mark.parametrize("store", ["sqlite", pytest.param("postgres", marks=pytest.mark.full)], indirect=True)
def test_http_reads_a_negative_offset_as_the_start_and_replaces_it(store, start_node):
    node = start_node(**store)
    group = Group(node.connect())
    ok(group.wire.create())
    node.push("a", "b")
    ok(group.commit({0: -2}))
    assert group.offsets() == {0: -2}
    assert [message["data"] for message in node.pop("autoAck=true&batch=2", GROUP)] == ["a", "b"]
    assert group.offsets() == {0: 2}
    node.call("POST", f"consumer-groups/{GROUP}/queues/{TOPIC}/partitions/0/seek", {"offset": 0})
    assert group.offsets() == {0: 0}


def ask_with_bytes(wire, message, replacement=NOT_UTF_8):
    """Sends a request with other bytes for each PLACEHOLDER, and for most of its client id."""
    payload = encode(message).replace(b"tes", PLACEHOLDER.encode(), 1).replace(PLACEHOLDER.encode(), replacement)
    wire.socket.sendall(frame(payload))
    kind = MESSAGES[message.name.replace("Request", "Response")]
    return kind.decode(wire.receive_frame(), message.version, header=True)


@servers()
def test_metadata_that_is_not_utf_8_is_committed_and_its_limit_counts_characters(server):
    group = new_group(server)

    def commit(version, metadata, replacement):
        topics = [{"name": TOPIC, "partitions": [{"committed_offset": 1, "committed_metadata": metadata}]}]
        message = request("OffsetCommit", version, group_id=group.name, topics=topics)
        return ask_with_bytes(group.wire, message, replacement).topics[0].partitions[0].error_code

    def stored():
        return group.fetch_offsets([0]).topics[0].partitions[0].metadata

    for version in 2, 9:
        assert (commit(version, PLACEHOLDER, NOT_UTF_8), stored()) == (0, REPLACED)
        assert (commit(version, PLACEHOLDER * 1365, b"\xff" * 3), stored()) == (0, "\ufffd" * 4095)
    assert group.commit({0: 1}, committed_metadata="é" * 4096).error_code == 0
    for metadata in "é" * 4097, "👑" * 2049:
        assert group.commit({0: 1}, committed_metadata=metadata).error_code == Code.OFFSET_METADATA_TOO_LARGE


@servers()
def test_other_strings_that_are_not_utf_8_are_taken_too(server):
    wire, name = server.connect(), new_group(server).name
    fields = JOIN_FIELDS | {"protocols": [{"name": PLACEHOLDER, "metadata": b""}], "protocol_type": PLACEHOLDER}
    join = request("JoinGroup", group_id=name + PLACEHOLDER, group_instance_id=PLACEHOLDER, reason=PLACEHOLDER, **fields)
    latin_1, replaced = "aüb".encode("latin-1"), "a\ufffdb"
    joined = ok(ask_with_bytes(wire, join, latin_1))
    assert (joined.protocol_type, joined.protocol_name) == (replaced, replaced)
    [member] = ok(Group(wire, name + replaced).describe()).members
    assert (member.group_instance_id, member.client_id) == (replaced, replaced + "t")

    [topic] = ask_with_bytes(wire, metadata_request([PLACEHOLDER], create=True), latin_1).topics
    assert (topic.name, topic.error_code) == (replaced, Code.INVALID_TOPIC)
    ok(ask_with_bytes(wire, produce_request({0: batch(b"a")})).responses[0].partition_responses[0])


def test_a_user_name_that_is_not_utf_8_logs_in(start_node):
    wire = start_node(**SASL).connect()
    ok(wire.ask(request("SaslHandshake", mechanism="PLAIN")))
    ok(wire.ask(request("SaslAuthenticate", auth_bytes=b"\0m\xfcller\0" + token(role="read-write").encode())))


# Large requests and responses are written and read by hand, which is far quicker.


def string(text):
    return struct.pack(">h", len(text)) + text.encode()


def topics_with(names, width, partition):
    partitions = struct.pack(">i", width) + b"".join(map(partition, range(width)))
    return struct.pack(">i", len(names)) + b"".join(string(name) + partitions for name in names)


def ask_by_hand(wire, api_key, version, body):
    wire.socket.sendall(frame(header(api_key, version) + body))
    return wire.receive_frame()[4:]


def fetch_offsets(group, names, width):
    """Asks in version 2, for all offsets if there are no names."""
    topics = topics_with(names, width, struct.Struct(">i").pack) if names else struct.pack(">i", -1)
    return ask_by_hand(group.wire, OFFSET_FETCH, 2, string(group.name) + topics)


def offsets_answer(names, width, offset):
    return topics_with(names, width, lambda index: struct.pack(">iqhh", index, offset, 0, 0)) + bytes(2)


def topic_names(count):
    return [f"wide-{number:04}" for number in range(count)]


@servers()
@pytest.mark.parametrize("topics", [260, pytest.param(2000, marks=pytest.mark.full)])
def test_an_offset_fetch_for_many_wide_topics_is_answered(server, topics):
    names = topic_names(topics)
    is_right = fetch_offsets(new_group(server), names, 1024) == offsets_answer(names, 1024, -1)
    assert is_right


@pytest.mark.full
def test_a_group_commits_and_fetches_all_offsets_of_260_wide_topics(store, start_node):
    group, names = Group(start_node(**store).connect()), topic_names(260)
    # A facade writes a key for each offset.
    group.wire.socket.settimeout(5 * TIMEOUT_S)
    for first in range(0, len(names), 100):
        topics = [new_topic(name, 1024) for name in names[first:first + 100]]
        assert not any(topic.error_code for topic in group.wire.ask(request("CreateTopics", topics=topics)).topics)
    outsider = string(group.name) + struct.pack(">ihq", -1, 0, -1)
    commit = outsider + topics_with(names, 1024, lambda index: struct.pack(">iqh", index, 0, 0))
    answers = [ask_by_hand(group.wire, OFFSET_COMMIT, 2, commit), *(fetch_offsets(group, n, 1024) for n in (names, []))]
    codes, offsets = topics_with(names, 1024, lambda index: struct.pack(">ih", index, 0)), offsets_answer(names, 1024, 0)
    assert [answer == right for answer, right in zip(answers, [codes, offsets, offsets])] == [True] * 3


def test_an_offset_fetch_whose_answer_would_not_fit_a_frame_is_refused_with_a_warning(node, group):
    refusal = struct.pack(">ih", 0, Code.COORDINATOR_NOT_AVAILABLE)
    assert fetch_offsets(group, topic_names(5200), 1024) == refusal
    node.stop()
    assert len([line for line in node.log if "refused a large Kafka OffsetFetch" in line]) == 1


@servers()
def test_a_session_timeout_beyond_the_limits_is_refused(server):
    for timeout_ms in -1, 1, 2**31 - 1:
        assert new_group(server).join(session_timeout_ms=timeout_ms).error_code == Code.INVALID_SESSION_TIMEOUT


def test_the_log_names_the_setting_that_refuses_a_session_timeout_once(node, group):
    for timeout_ms in [600_000, 1000] * 5:
        assert group.join_once(session_timeout_ms=timeout_ms).error_code == Code.INVALID_SESSION_TIMEOUT
        group.member_id = ""
    node.stop()
    for limit, asked_ms in ("MAX", 600_000), ("MIN", 1000):
        [line] = [line for line in node.log if f"QUEEN_KAFKA_GROUP_{limit}_SESSION_TIMEOUT_MS is" in line]
        assert f"session.timeout.ms={asked_ms}," in line and GROUP in line
