"""The binary bodies of pushes and transactions. tests/live_client sends them with the published client's compressor."""

import json
import socket
import struct
import urllib.request
import uuid

import pytest
from conftest import TIMEOUT_S, eventually
from deployment import Deployment
from raw_http import ask, connect, send
from spool_node import SpoolNode
from users import USERS, Operator

ZSTD, COUNTS, IDS, FRAMES = 1, 2, 4, 8
MIB = 1 << 20
BLOCK_BYTES = 128 << 10
BAD_BODY, TOO_LARGE = (400, "bad_body"), (413, "payload_too_large")
TENANT, OTHER = "11111111-1111-4111-8111-111111111111", "22222222-2222-4222-8222-222222222222"
# A group is its queue, its partition, and its messages, each with its transaction id and its payload.
GOOD = ("q", "p", [("t", b'{"a":1}')])


def number(value):
    return struct.pack("<I", value)


def sized(data):
    return number(len(data)) + data


def text(value):
    data = value.encode() if isinstance(value, str) else value
    return struct.pack("<H", len(data)) + data


def zstd(*pieces, declared=None):
    """A frame with a block for each piece, which is bytes or a number of digits."""
    blocks = []
    for piece in pieces:
        for at in range(0, piece if isinstance(piece, int) else len(piece) or 1, BLOCK_BYTES):
            if isinstance(piece, int):
                blocks.append((1, min(BLOCK_BYTES, piece - at), b"1"))
            else:
                blocks.append((0, len(piece[at:at + BLOCK_BYTES]), piece[at:at + BLOCK_BYTES]))
    header = b"\x28\xb5\x2f\xfd\xa0" + number(sum(size for _, size, _ in blocks) if declared is None else declared)
    return header + b"".join(
        number(size << 3 | kind << 1 | (at == len(blocks)))[:3] + data for at, (kind, size, data) in enumerate(blocks, 1)
    )


def frame(transaction_id, payload, flags=0):
    return sized(bytes([flags]) + b"clients-own-uuid" + text(transaction_id) + payload)


def group(count, rest, queue="q", partition="p"):
    return text(queue) + text(partition) + number(count) + rest


def encoded(groups, flags):
    def messages(listed):
        if flags & FRAMES:
            return sized(zstd(b"".join(frame(*message) for message in listed)))
        return b"".join((text(own) if flags & IDS else b"") + sized(payload) for own, payload in listed)

    return number(len(groups)) + b"".join(group(len(listed), messages(listed), *names) for *names, listed in groups)


def push_body(flags, *groups):
    rest = encoded(groups, flags)
    return b"QPB1" + bytes([flags]) + (number(len(rest)) + zstd(rest) if flags & ZSTD else rest)


def transaction_body(head, *groups, flags=0):
    return b"QTB1" + bytes([flags]) + sized(json.dumps(head).encode() if head is not None else b"") + encoded(groups, FRAMES)


def with_frames(*frames, count=1):
    """A push whose groups have these zstd frames."""
    return b"QPB1\x08" + number(len(frames)) + b"".join(group(count, sized(each)) for each in frames)


def digits(count, form=b"QPB1\x08"):
    """A small body whose one payload has so many digits."""
    start = text(uuid.uuid4().hex)
    return form + with_frames(zstd(number(17 + len(start) + count) + bytes(17) + start, count))[5:]


def assert_polls_were_short(node):
    """The broker counts the work of each poll, so this needs no clock. A poll has 200 units, and may finish its last step."""
    with urllib.request.urlopen(f"{node.url}/metrics/prometheus", timeout=TIMEOUT_S) as response:
        polls = [line for line in response.read().decode().splitlines() if line.startswith("queen_task_largest_poll_units")]
    assert not [line for line in polls if float(line.split()[-1]) > 600]


def route_of(body):
    return "transaction" if body.startswith(b"QTB1") else "push"


FORMS = {
    "ids": lambda *groups: push_body(IDS, *groups),
    "zstd": lambda *groups: push_body(ZSTD | IDS, *groups),
    "frames": lambda *groups: push_body(FRAMES, *groups),
    "transaction": lambda *groups: transaction_body({}, *groups),
}


@pytest.fixture
def start(tmp_path):
    with Deployment(SpoolNode, tmp_path / "started") as deployment:
        yield deployment.start


def test_all_forms_store_the_same_messages_and_pops_stay_json(store, start):
    node = start(QUEEN_TENANCY_HEADER="true", **store)
    payloads = [None, "é\n", 1.5, [], {"a": {"b": [True]}}]
    messages = [(f"p{at // 100 % 3}", f"t{at}", [at, payloads[at % 5]]) for at in range(1000)]
    for form, encode in (FORMS | {"json": None}).items():
        if encode:
            runs = (messages[at:at + 100] for at in range(0, 1000, 100))
            body = encode(*((form, run[0][0], [(own, f" {json.dumps(data)}\n".encode()) for _, own, data in run]) for run in runs))
            answer = send(node, route_of(body), body).json
        else:
            items = [{"queue": form, "partition": at, "transactionId": own, "payload": data} for at, own, data in messages]
            answer = send(node, "push", {"items": items}).json
        if form == "transaction":
            results = [(result["index"], result["transactionId"], result["messageId"]) for result in answer["results"]]
        else:
            results = [(result["index"], result["transaction_id"], result["message_id"]) for result in answer]
        assert [result[:2] for result in results] == [(at, f"t{at}") for at in range(1000)]
        framed = send(node, f"pop/queue/{form}?consumerGroup=g&subscriptionMode=all&batch=1000&partitions=3&frames=true")
        assert framed.ignored == "frames (pops are always answered in JSON)"
        for popped in (framed.json["messages"], node.messages(form)):
            found = [(each["partition"], each["transactionId"], each["data"], each["id"]) for each in popped]
            expected = [(*message, result[2]) for message, result in zip(messages, results, strict=True)]
            assert sorted(found, key=lambda each: each[0]) == sorted(expected, key=lambda each: each[0])
        ack = {name: framed.json["messages"][0][name] for name in ("transactionId", "partitionId", "leaseId", "consumerGroup")}
        assert not send(node, "ack", ack, {"x-queen-tenant": OTHER}).json[0]["success"]
        # Only a framed pop would have told a client the number of a partition.
        assert not send(node, "ack", ack | {"partitionId": "1"}).json[0]["success"]
        assert send(node, "ack", ack).json[0]["success"]


def test_a_push_mints_missing_ids_finds_duplicates_and_can_answer_with_counts(store, start):
    node, twice = start(**store), ("q", "", [("", b"1"), ("t", b"2"), ("t", b"3")])
    results = send(node, "push", push_body(IDS, twice)).json
    assert [result["status"] for result in results] == ["queued", "queued", "duplicate"]
    assert results[0]["transaction_id"] == results[0]["message_id"]
    assert send(node, "push", push_body(IDS | COUNTS, twice))[:2] == (201, {"count": 3, "queued": 1, "duplicate": 2, "error": 0})
    assert send(node, "push", push_body(COUNTS, twice)).json["queued"] == 3
    for flags in (0, ZSTD, FRAMES):
        assert send(node, "push", push_body(flags))[:2] == (201, [])
        assert send(node, "push", push_body(flags | COUNTS, ("q", "", []))).json["count"] == 0
    node.maintenance(True)
    assert send(node, "push", push_body(FRAMES, GOOD)).json[0]["status"] == "buffered"
    assert send(node, "push", push_body(COUNTS, GOOD)).json == {"count": 1, "queued": 0, "duplicate": 0, "error": 0, "buffered": 1}
    node.drain()
    assert sorted(map(json.dumps, node.payloads())) == ["1", "1", "1", "2", "2", "3", '{"a": 1}', '{"a": 1}']


def test_a_transaction_counts_its_head_first_then_its_messages_then_its_keys(store, start):
    node = start(**store)
    put = {"op": "putIfAbsent", "ns": "n", "key": "k", "value": 1, "forever": True}

    def head(**members):
        node.offer({"queue": "in", "payload": 1})
        [message] = node.call("GET", "pop/queue/in?wait=true&batch=1")["messages"]
        return {"operations": [{"type": "ack"} | {name: message[name] for name in ("transactionId", "partitionId", "leaseId")}]} | members

    body = transaction_body(head(kv=[put]), ("q", "p", [("a", b"1"), ("b", b"2")]))
    for _ in range(2):
        results = send(node, "transaction", body).json["results"]
        assert [(result["index"], result["type"]) for result in results] == list(enumerate(["ack", "push", "push", "kv"]))
    answer = send(node, "transaction", transaction_body(head(kv=[put]), ("q", "p", [("c", b"3")]), flags=COUNTS)).json
    assert (answer["pushed"], answer["duplicate"], answer["acked"]) == (1, 0, 1)
    assert [(result["index"], result["type"]) for result in answer["results"]] == [(2, "kv")]
    assert send(node, "transaction", transaction_body(None, ("q", "p", [("d", b"4")]))).json["success"]
    leased = head()
    for members, last, expected in (({}, "a", ("duplicate", 2)), ({"kv": [put | {"required": True}]}, "f", ("kv_precondition", 3))):
        answer = send(node, "transaction", transaction_body(leased | members, ("q", "p", [("e", b"5"), (last, b"6")]))).json
        assert (answer["reason"], answer["failedIndex"]) == expected
    assert send(node, "transaction", transaction_body({"requiredLease": []}, GOOD)).refusal == BAD_BODY
    assert send(node, "transaction", transaction_body({"note": 1})).ignored == "note"
    assert node.payloads() == [1, 2, 3, 4]


def bad_bodies():
    """Each with a part of its error."""
    one, plain = frame("t", b"1"), encoded([GOOD], 0)
    for encode in FORMS.values():
        yield encode(GOOD) + b"\0", "follow the"
        for payload in (b"", b"1 2", b'{"a":}', b'"\xff"', b"\xef\xbb\xbf1", b"[" * 5000 + b"]" * 5000):
            yield encode(GOOD, ("q", "p", [("u", b"1"), ("v", payload)])), "in group 1: in message 1: the payload is not JSON"
        for names, error in (
            (("", "p", "t"), "`queue` is empty"), (("q" * 256, "p", "t"), "255 characters"), ((b"\xff", "p", "t"), "not UTF-8"),
            (("q", "\n", "t"), "`partition` holds a control"), (("q", "p" * 2049, "t"), "2048 bytes"),
            (("q", "p", "\0"), "`transactionId` holds a control"), (("q", "p", b"\xc3"), "`transactionId` is not UTF-8"),
        ):
            yield encode(GOOD, (*names[:2], [(names[2], b"1")])), error
    yield b"QPB1\x09" + plain, "exclude each other"
    yield b"QPB1\x10" + plain, "flags 16 are unknown"
    yield from ((transaction_body({}, GOOD, flags=flags), "are unknown") for flags in (ZSTD, IDS, FRAMES, 128))
    yield b"QPB1\0" + number(2**32 - 1) + plain[4:], "groups do not fit"
    yield b"QPB1\0" + number(1) + group(2**32 - 1, sized(b"1")), "more than 20000 messages"
    yield b"QPB1\0" + number(1) + group(1, number(2**32 - 1) + b"1"), "unexpected end in the payload"
    yield push_body(0, ("q", "p", [("", b"1")] * 20_000), GOOD), "more than 20000 messages"
    yield push_body(0, *[("q", "", [])] * 20_001), "more than 20000 groups"
    yield transaction_body({"operations": [{"type": "ack"}]}, ("q", "p", [("t", b"1")] * 50_000)), "49999 messages"
    yield b"QTB1\0" + sized(b"{") + number(0), "in the head: the body is not valid JSON"
    yield b"QPB1\x01" + number(len(plain) + 1) + zstd(plain), "another size"
    yield with_frames(zstd(one), count=2**32 - 1), "more than 20000 messages"
    yield with_frames(zstd(one), count=2), "do not fit"
    yield with_frames(zstd(one, one)), "follow the last message"
    yield with_frames(zstd(frame("t", b"1" * 50)), count=2), "unexpected end in the frame"
    yield with_frames(zstd(frame("t", b"1", flags=8))), "flags of a frame"
    yield with_frames(zstd(frame("", b"11"))), "must not be empty"
    yield with_frames(zstd(one) + zstd(b"")), "follow the zstd frame"
    yield with_frames(zstd(one)[:-1]), "unexpected end in the zstd frame"
    yield with_frames(b"\x50\x2a\x4d\x18" + number(0) + zstd(one)), "expected a zstd frame"
    yield with_frames(b"\x28\xb5\x2f\xfd\x00\x38" + zstd(one)[9:]), "must declare its content size"
    yield with_frames(b"\x28\xb5\x2f\xfd\xa1\x07" + zstd(one)[5:]), "zstd: Dictionary"
    yield from ((with_frames(zstd(one, declared=len(one) + off)), "zstd") for off in (-1, 1, 60 * MIB))
    yield with_frames(zstd(1024 * MIB, declared=10 << 10)), "zstd"


def test_a_bad_body_is_refused_with_its_cause_stores_nothing_and_takes_little_memory(start):
    node = start()
    before_mib = node.peak_memory_mib()
    for body, error in bad_bodies():
        answer = send(node, route_of(body), body)
        assert answer.refusal == BAD_BODY and error in answer.json["error"], (body[:80], error, answer)
    assert send(node, "push", transaction_body({}, GOOD)).refusal == BAD_BODY
    assert send(node, "transaction", push_body(FRAMES, GOOD)).refusal == BAD_BODY
    bomb = zstd(64 * MIB)
    for body in (with_frames(*[bomb] * 1000), with_frames(bomb, zstd(23)), b"QPB1\x01" + number(64 * MIB + 1) + bomb):
        answer = send(node, "push", body)
        assert answer.refusal == TOO_LARGE and "QUEEN_MAX_BODY_BYTES" in answer.json["error"]
    assert node.peak_memory_mib() - before_mib < 128
    assert_polls_were_short(node)
    assert node.call("GET", "resources/queues")["queues"] == []


@pytest.mark.parametrize("form", FORMS)
def test_a_body_that_is_cut_is_refused_and_one_with_a_flipped_byte_stores_only_valid_messages(start, form):
    node, body = start(), FORMS[form](GOOD, ("r", "", [("u", b"12"), ("v", b'"x"')]))
    with connect(node) as connection:
        assert {ask(connection, route_of(body), body[:length]).refusal for length in range(4, len(body))} == {BAD_BODY}
        assert node.call("GET", "resources/queues")["queues"] == []
        flipped = (body[:at] + bytes([body[at] ^ bits]) + body[at + 1:] for at in range(len(body)) for bits in (1, 0xff))
        statuses = {ask(connection, route_of(body), each).status for each in flipped}
    assert {400} < statuses <= {200, 201, 400, 413}
    stored = node.call("GET", "messages?limit=1000")["messages"]
    items = [{name: message[name] for name in ("queue", "partition", "transactionId", "payload")} for message in stored]
    assert items and {result["status"] for result in send(node, "push", {"items": items}).json} == {"duplicate"}


def test_a_small_body_that_unpacks_to_much_is_served_in_slices_and_in_its_turn(start):
    node, large = start(), digits(8 * MIB)
    assert len(large) < 1024
    requests = [push_body(0, ("q", "p", [("", b'"first"')])), large, push_body(0, ("q", "p", [("", b'"last"')]))]
    with socket.create_connection(("127.0.0.1", int(node.url.rpartition(":")[2])), TIMEOUT_S) as pipe:
        head = b"POST /api/v1/push HTTP/1.1\r\nhost: localhost\r\ncontent-length: %d\r\n\r\n"
        pipe.sendall(b"".join(head % len(body) + body for body in requests))
        pipe.shutdown(socket.SHUT_WR)
        assert pipe.makefile("rb").read().count(b"HTTP/1.1 201") == 3
    chunked = digits(8 * MIB)
    assert send(node, "push", [chunked[:3], chunked[3:]]).json[0]["offset"] == 3
    assert send(node, "transaction", digits(8 * MIB, b"QTB1\0" + number(0))).json["success"]
    assert send(node, "push", large, {"origin": "http://example.com"}).refusal == (403, "forbidden")
    for flags in (0, ZSTD, FRAMES):
        assert send(node, "push", push_body(flags | COUNTS, ("r", "p", [("t", b"1")] * 12_000))).json["count"] == 12_000
    assert_polls_were_short(node)
    entries = [{"queue": "q", "partition": "p", "offset": 2, "maxBytes": 1}]
    assert node.call("POST", "fetch", {"entries": entries})["entries"][0]["records"][0]["payload"] == "last"


def test_unpacked_bodies_stay_within_the_budget_for_requests(start):
    node = start(QUEEN_HTTP_MAX_BUFFERED_BYTES=str(16 * MIB), QUEEN_MAX_BODY_BYTES=str(8 * MIB))
    assert send(node, "push", digits(8 * MIB)).refusal == TOO_LARGE

    def refusal_beside_stalled_bodies():
        with connect(node) as one, connect(node) as other:
            for stalled in (one, other):
                stalled.request("POST", "/api/v1/push", b" " * 6 * MIB, {"content-length": str(7 * MIB)})
            answers = (send(node, "push", digits(7 * MIB)) for _ in range(5))
            refused = next((answer for answer in answers if answer.status != 201), None)
            assert send(node, "push", digits(10)).status == 201
            return refused

    # A push may have the room while a stalled body arrives. That body is refused then, so each try sends new ones.
    refused = eventually("a full budget", refusal_beside_stalled_bodies)
    assert refused.refusal == (503, "overloaded") and "QUEEN_HTTP_MAX_BUFFERED_BYTES" in refused.json["error"]
    eventually("room", lambda: send(node, "push", digits(7 * MIB)).status == 201)


@pytest.mark.parametrize("form", [b"QPB1\x08", b"QTB1\0" + number(0)], ids=["push", "transaction"])
def test_rules_apply_and_quotas_count_what_is_unpacked(start, form):
    node = start(QUEEN_TENANCY_HEADER="true", **USERS)
    operator, route = Operator(node.url, TENANT), route_of(form)
    ann = {"authorization": f"Bearer {operator.add_user('ann').key}"}
    operator.ok("POST", "/api/v1/configure", {"queue": "q"})
    assert send(node, route, digits(MIB, form), ann).refusal == (403, "forbidden")
    operator.allow("ann", "write", "q")
    operator.ok("PUT", f"/api/v1/system/durable/quota/{TENANT}", {"maxStoredBytes": MIB // 2})
    refused = eventually("the limit", lambda: (answer := send(node, route, digits(MIB, form), ann)).status > 201 and answer)
    assert refused.refusal == (403, "storage_quota_exceeded")
    operator.ok("DELETE", f"/api/v1/system/durable/quota/{TENANT}")
    operator.set_quota("ann", producerByteRate=10_000)
    assert send(node, route, digits(MIB, form), ann).status < 300
    assert send(node, route, digits(1, form), ann).refusal == (429, "rate_limited")
