"""Headers that were pushed over HTTP, as Kafka's consumers on the shards get them."""

import base64

import pytest
from conftest import eventually
from kafka_compaction import HELD, read, release
from kafka_wire import TOPIC, ok
from rembus_link import PUBLICATION, Link

HEADERS = {"Type": "payé", "a": ""}
AS_BYTES = (("Type", "payé".encode()), ("a", b""))
ENVELOPE = {"h": [{"k": "own", "v": None}], "k": "aw==", "v": "dg=="}


def push(node, *payloads):
    items = [{"queue": TOPIC, "partition": "0", "payload": payload, "headers": HEADERS} for payload in payloads]
    node.call("POST", "push", {"items": items})


def contents(wire):
    return {offset: (record.value, record.headers) for offset, record in read(wire).items()}


def test_they_follow_those_of_an_envelope_and_outlast_redrives_and_compaction(start_node, store):
    node = start_node(**store)
    wire = node.connect()
    ok(wire.create(TOPIC, 1, HELD))
    node.configure(dedupWindowSeconds=0, kafkaPayload="plain")
    push(node, {"n": 1}, ENVELOPE)
    bare, wrapped = (b'{"n": 1}', AS_BYTES), (b"v", (("own", None), *AS_BYTES))
    assert contents(wire) == {0: bare, 1: wrapped}
    for _ in range(2):
        [message] = node.pop("batch=1")
        fields = {name: message[name] for name in ("transactionId", "partitionId", "leaseId", "consumerGroup")}
        node.call("POST", "ack", {**fields, "status": "dlq"})
    assert node.call("POST", "dlq/redrive", {"queue": TOPIC})["redriven"] == 2
    release(wire)
    eventually("compaction", lambda: 1 not in contents(wire))
    assert contents(wire) == {0: bare, 2: bare, 3: wrapped}


@pytest.mark.parametrize("payload, value", [(7, b"7"), (ENVELOPE, base64.b64decode(ENVELOPE["v"]))])
async def test_the_header_of_a_rembus_publication_is_not_among_them(node, payload, value):
    node.configure(kafkaPartitions="ranked")
    link = await Link.open(node, "p" * 55)
    await link.send(PUBLICATION, TOPIC, [payload])
    await link.call("rid")
    await link.socket.close()
    [message] = node.pop("wait=true&timeout=20000")
    [record] = node.connect().records()
    assert "headers" not in message
    assert (record.value, record.headers) == (value, (("own", None),) if payload == ENVELOPE else ())
