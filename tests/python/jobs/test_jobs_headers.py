"""Headers of durable messages: who gets them in which form, what keeps them, and what they count for."""

import base64
import json
import os

import confluent_kafka
import encrypted_queues
import kafka_compaction
import pytest
import rembus
from conftest import eventually, eventually_async
from kafka_batches import TIME_MS, Record, batch
from kafka_node import new_name
from kafka_wire import TOPIC, ok
from limited_memory import limited_program
from opentelemetry import propagate
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from raw_http import send
from rembus_link import url
from spool_node import SpoolNode
from store_features import OFF
from users import OPERATOR_KEY, USERS, Operator

HEADERS = {"type": "paid", "Type": "payé \"✓\"\n", 'a"\\': "", "": "x" * 300}
FOR_KAFKA = tuple((name, value.encode()) for name, value in HEADERS.items())
AS_LIST = [{"key": name, "value": value} for name, value in HEADERS.items()]
# A Kafka record with headers that an object of strings cannot have.
ENVELOPE = {"h": [{"k": "own", "v": "/w=="}, {"k": "own", "v": None}], "k": "aw==", "t": TIME_MS, "v": "MQ=="}
OWN = (("own", b"\xff"), ("own", None))
OWN_AS_LIST = [{"key": "own", "value": {"$base64": "/w=="}}, {"key": "own", "value": None}]
TENANT = "11111111-1111-4111-8111-111111111111"
USAGE = "/api/v1/system/durable/usage"
MISSING = object()


def item(payload=1, **members):
    return {"queue": TOPIC, "partition": "0", "payload": payload, **members}


def push(node, *items):
    answer = send(node, "push", {"items": items})
    assert (answer.status, answer.ignored) == (201, ""), answer
    return answer.json


def headers_of(messages):
    """Each object as a list, so that its order counts."""
    found = [message.get("headers", MISSING) for message in messages]
    return [list(headers.items()) if isinstance(headers, dict) else headers for headers in found]


def shown(*expected):
    return headers_of({} if headers is MISSING else {"headers": headers} for headers in expected)


def fetch(node, query=""):
    entries = [{"queue": TOPIC, "partition": "0", "offset": 0}]
    return node.call("POST", f"fetch?{query}", {"entries": entries})["entries"][0]["records"]


def settle(node, message, status):
    ack = {name: message[name] for name in ("transactionId", "partitionId", "leaseId", "consumerGroup")}
    assert node.call("POST", "ack", ack | {"status": status})[0]["success"]


def test_every_route_shows_the_headers_of_pushes_and_transactions_also_after_a_restart(store, start_node):
    node = start_node(**store)
    push(node, item(headers=HEADERS), item(), item(headers={}), item(headers=None))
    operations = [{"type": "push", **item(headers={"a": "1"})}, {"type": "push", "items": [item(headers={"b": "2"})]}]
    answer = send(node, "transaction", {"operations": operations})
    assert (answer.json["success"], answer.ignored) == (True, "")
    expected = shown(HEADERS, MISSING, MISSING, MISSING, {"a": "1"}, {"b": "2"})
    for _ in range(2):
        listed = node.call("GET", f"messages?queue={TOPIC}")["messages"][::-1]
        alone = [node.call("GET", f"messages/{row['partitionId']}/{row['transactionId']}") for row in listed]
        for messages in (node.pop(group=new_name()), fetch(node), listed, alone):
            assert headers_of(messages) == expected
        node.restart()


def test_headers_of_another_shape_are_named_and_their_message_is_stored(node):
    shapes = [[], "a", 1, True, {"a": 1}, {"a": "b", "c": None}, {"a": {"b": "c"}}, AS_LIST, {"a": "\ud800"}]
    for shape in shapes:
        message = item(headers=shape)
        for route, body in (("push", {"items": [message]}), ("transaction", {"operations": [{"type": "push", **message}]})):
            answer = send(node, route, body)
            assert answer.status < 300 and answer.ignored.startswith("headers (it must be an object of strings"), shape
    beside_items = {"items": [item()], "headers": HEADERS}
    assert send(node, "push", beside_items).ignored.startswith("headers (")
    assert send(node, "transaction", {"operations": [{"type": "push", **beside_items}]}).ignored.startswith("headers (")
    assert headers_of(node.pop()) == [MISSING] * (2 * len(shapes) + 2)


@pytest.mark.parametrize("server", ["shards", "facade"])
def test_kafkas_consumers_get_them_behind_those_of_an_envelope(store, start_node, server):
    node = start_node(server, **store)
    wire = node.connect()
    ok(wire.create())
    push(node, item({"n": 1}, headers=HEADERS), item(2), item(ENVELOPE, headers=HEADERS), item(ENVELOPE))
    assert [(record.value, record.key, record.headers) for record in wire.records()] == [
        (b'{"n": 1}', None, FOR_KAFKA), (b"2", None, ()), (b"1", b"k", OWN + FOR_KAFKA), (b"1", b"k", OWN),
    ]


@pytest.mark.full
def test_a_facade_with_little_memory_delivers_a_huge_message_with_its_headers(start_node, start_facade, tmp_path, monkeypatch):
    node, payload = start_node("http"), "0123456789" * 4_000_000
    with monkeypatch.context() as patch:
        patch.setenv("QUEEN_BIN", os.environ["QUEEN_BIN"] + "-kafka")
        os.rename(limited_program(tmp_path, 128), tmp_path / "queen-kafka")
        patch.setenv("QUEEN_BIN", str(tmp_path / "queen"))
        wire = start_facade(node.url).connect()
    ok(wire.create())
    push(node, item(payload, headers=HEADERS))
    eventually("the record", lambda: wire.fetch().records)
    [record] = wire.records()
    assert record.headers == FOR_KAFKA and (record.value == json.dumps(payload).encode()) is True


def test_kafkas_records_look_as_before_and_plain_payloads_have_a_list(node, wire):
    wire.append(batch(Record(b"1", b"k", OWN), Record(b"1")))
    push(node, item(headers=HEADERS), item(), item(ENVELOPE, headers=HEADERS))
    enveloped = fetch(node)
    assert headers_of(enveloped) == shown(MISSING, MISSING, HEADERS, MISSING, HEADERS)
    assert enveloped[0]["payload"] == enveloped[4]["payload"] == ENVELOPE
    lists = [OWN_AS_LIST, [], AS_LIST, MISSING, OWN_AS_LIST + AS_LIST]
    assert headers_of(fetch(node, "kafka=plain")) == lists
    node.configure(kafkaPayload="plain")
    for expected in lists:
        [message] = node.pop("batch=1&wait=true")
        assert (message["data"], headers_of([message])) == (1, [expected])
        settle(node, message, "dlq")
    letters = node.call("GET", f"dlq?queue={TOPIC}")["messages"]
    assert sorted(json.dumps([letter["data"], letter.get("headers")]) for letter in letters) == sorted(
        json.dumps([record["payload"], record.get("headers")]) for record in enveloped
    )


def test_retries_dead_letters_and_redrives_keep_them_and_add_none(store, start_node):
    node = start_node(**store)
    node.configure(retryLimit=1)
    for headers in (HEADERS, MISSING):
        push(node, item() if headers is MISSING else item(headers=headers))
        for _ in range(2):
            [message] = node.pop("wait=true")
            assert headers_of([message]) == shown(headers)
            settle(node, message, "failed")
        assert headers_of(node.call("GET", f"dlq?queue={TOPIC}")["messages"]) == shown(headers)
        assert node.call("POST", "dlq/redrive", {"queue": TOPIC})["redriven"] == 1
        assert headers_of(node.pop("wait=true&autoAck=true")) == shown(headers)


def test_compaction_keeps_them(store, start_node):
    node = start_node(**store)
    wire = node.connect()
    ok(wire.create(configs=kafka_compaction.HELD))
    push(node, item(ENVELOPE, headers={"old": "1"}), item(ENVELOPE, headers=HEADERS))
    kafka_compaction.release(wire)
    eventually("compaction", lambda: list(kafka_compaction.read(wire)) == [1])
    assert kafka_compaction.read(wire)[1].headers == OWN + FOR_KAFKA
    assert headers_of(node.pop()) == shown(HEADERS)


def test_the_spool_keeps_them_and_they_are_encrypted_wherever_the_payload_is(tmp_path):
    # Compression would hide a regular text.
    secret = {"token": base64.b64encode(os.urandom(48)).decode()}

    def files_with_secret():
        return [path for path in tmp_path.rglob("*") if path.is_file() and secret["token"].encode() in path.read_bytes()]

    with SpoolNode(tmp_path, **{encrypted_queues.KEY: encrypted_queues.OLD_KEY}) as node:
        encrypted_queues.configure(node)
        push(node, item(headers=secret))
        settle(node, node.pop("wait=true")[0], "dlq")
        node.maintenance(True)
        assert push(node, item(headers=secret))[0]["status"] == "buffered"
        assert node.files() and not files_with_secret()
        node.restart()
        node.drain()
        assert headers_of(node.messages(TOPIC) + node.call("GET", "dlq")["messages"]) == shown(secret, secret, secret)
        assert not files_with_secret()
        push(node, item(queue="open", headers=secret))
        node.stop()
        assert files_with_secret(), "this test would not find them"


def test_they_count_for_the_limits_of_tenants_clients_bodies_and_fetches(start_node):
    node = start_node("http", QUEEN_TENANCY_HEADER="true", QUEEN_MAX_BODY_BYTES="200000", **USERS)
    operator, heavy = Operator(node.url, TENANT), item(headers={"a": "x" * 60_000})
    login = {"authorization": f"Bearer {OPERATOR_KEY}", "x-queen-tenant": TENANT}
    assert send(node, "push", {"items": [heavy] * 4}, login).status == 413
    for _ in range(3):
        operator.ok("POST", "/api/v1/push", {"items": [heavy]})
    entries = [{"queue": TOPIC, "partition": "0", "offset": 0, "maxBytes": 70_000}]
    assert len(operator.ok("POST", "/api/v1/fetch", {"entries": entries})["entries"][0]["records"]) < 3
    eventually("the usage", lambda: any(row["bytes"] > 180_000 for row in operator.ok("GET", USAGE)["tenants"]))
    operator.ok("PUT", f"/api/v1/system/durable/quota/{TENANT}", {"maxStoredBytes": 50_000})
    eventually("the limit", lambda: send(node, "push", {"items": [heavy]}, login).status == 403)
    operator.ok("DELETE", f"/api/v1/system/durable/quota/{TENANT}")
    ann = operator.add_user("ann", roles=["read-write"])
    operator.set_quota("ann", producerByteRate=100)
    assert [ann.call("POST", "/api/v1/push", {"items": [heavy]})[0] for _ in range(2)] == [201, 429]


@pytest.mark.full
def test_the_release_before_users_delivers_such_messages_and_keeps_their_headers(store, start_node):
    node = start_node(**store, **OFF)
    ok(node.connect().create())
    push(node, item(headers=HEADERS), item(ENVELOPE, headers=HEADERS))
    node.stop()
    node.restart(os.environ["QUEEN_BEFORE_USERS_BIN"])
    first, second = node.pop("batch=2")
    assert (first["data"], second["data"], headers_of([first, second])) == (1, ENVELOPE, [MISSING, MISSING])
    assert [record.headers for record in node.connect().records()] == [(), OWN]
    settle(node, first, "dlq")
    node.stop()
    node.restart()
    assert headers_of(node.call("GET", f"dlq?queue={TOPIC}")["messages"] + fetch(node)) == shown(*[HEADERS] * 3)


async def test_rembus_gets_the_payload_only_and_its_publications_show_no_headers(node, wire):
    heard = []

    async def news(*arguments):
        heard.append(arguments)

    node.call("POST", "configure", {"queue": "news", "options": {"kafkaPartitions": "ranked"}})
    listener = await rembus.component(url(node, "listener"))
    await listener.subscribe(news, rembus.LastReceived)
    await listener.reactive()
    push(node, {"queue": "news", "payload": "pushed", "headers": HEADERS | {"rembus": "x"}})
    await eventually_async("the message", lambda: heard)
    assert heard == [("pushed",)]
    # Its name is stored with the publication.
    publisher = await rembus.component(url(node, "p" * 100))
    await publisher.publish("news", "published", qos=1)
    await eventually_async("the publication", lambda: ("published",) in heard)
    await publisher.close()
    await listener.close()
    newest = node.call("GET", "messages?queue=news")["messages"][0]
    assert (newest["data"], "headers" in newest) == ("published", False)
    assert wire.records(topic="news")[-1].headers == ()


@pytest.mark.parametrize("server", ["shards", "facade"])
def test_a_trace_goes_from_an_http_producer_to_a_kafka_consumer_and_back(start_node, server):
    node, spans, provider = start_node(server), InMemorySpanExporter(), TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    tracer, client = provider.get_tracer(__name__), {"bootstrap.servers": node.address}
    for topic in (TOPIC, "invoices"):
        ok(node.connect().create(topic))

    def carrier():
        headers = {}
        propagate.inject(headers)
        return headers

    with tracer.start_as_current_span("order"):
        push(node, item({"order": 7}, headers=carrier()))

    consumer = confluent_kafka.Consumer(client | {"group.id": "billing", "auto.offset.reset": "earliest"})
    consumer.subscribe([TOPIC])
    record = eventually("the record", lambda: consumer.poll(1))
    context = propagate.extract({name: value.decode() for name, value in record.headers()})
    with tracer.start_as_current_span("bill", context):
        producer = confluent_kafka.Producer(client)
        producer.produce("invoices", record.value(), headers=carrier())
        assert producer.flush(60) == 0
    consumer.close()

    [message] = node.call("GET", "pop/queue/invoices?kafka=plain&wait=true")["messages"]
    context = propagate.extract({header["key"]: header["value"] for header in message["headers"]})
    with tracer.start_as_current_span("mail", context):
        assert message["data"] == {"order": 7}

    order, bill, mail = spans.get_finished_spans()
    assert order.context.trace_id == bill.context.trace_id == mail.context.trace_id
    assert (bill.parent.span_id, mail.parent.span_id) == (order.context.span_id, bill.context.span_id)
