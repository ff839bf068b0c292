"""What a client quota and the other limits hold back, and what they charge, at the listener and at a facade."""

import fcntl
import termios

import pytest
from conftest import eventually
from credentials import certify
from kafka_batches import batch
from kafka_groups import Group
from kafka_rights import SETTINGS, TOPIC, TRANSACTION, WRITE, AclSessions, Rule
from kafka_transactions import TRANSACTIONAL
from kafka_wire import LATEST, Code, ok, produce_request, produced, request
from users import OPERATOR_KEY

TENANT_QUOTA = "/api/v1/system/durable/quota/00000000-0000-0000-0000-000000000001"
PRODUCES = 'queen_kafka_requests_total{api="Produce"}'
BOUNDED = {"queue": "orders", "options": {"maxSize": 1}}
UNBOUNDED = {"queue": "orders", "options": {"maxSize": 0}}
ORDERS, OTHER = Rule(WRITE, TOPIC, "orders"), Rule(WRITE, TOPIC, "other")


@pytest.fixture
def site(start_node):
    site = AclSessions(start_node(**SETTINGS, QUEEN_JOB_OPTIONS="true"))
    ok(site.admin.create())
    site.set_rules(ORDERS)
    return site


@pytest.fixture
def facade(site, start_facade):
    return start_facade(site.node.url, QUEEN_KAFKA_SASL="plain")


def tls_settings(directory):
    certify(directory)
    files = {"ca": "ca.pem", "QUEEN_KAFKA_TLS_CERT": "broker.pem", "QUEEN_KAFKA_TLS_KEY": "key.pem"}
    return {name: str(directory / file) for name, file in files.items()}


def outcome(wire, records, **options):
    answer = wire.ask(produce_request({0: records}, **options))
    return produced(answer)[0].error_code, answer.throttle_time_ms


def start_waiting(site, limit, message):
    """Sends a request that this limit holds back for hours."""
    if limit == "max_size":
        site.operator.ok("POST", "/api/v1/configure", BOUNDED)
    elif limit == "tenant_rate":
        site.operator.ok("PUT", TENANT_QUOTA, {"maxBytesPerSec": 1})
    else:
        site.operator.set_quota("test", producerByteRate=1)
    site.user.append(batch(bytes(10_000)))
    metric = f'queen_kafka_throttled_seconds_total{{limit="{limit}"}}'
    wire, before = site.node.connect(site.key), site.node.metric(metric)
    wire.send(message)
    eventually("the wait", lambda: site.node.metric(metric) > before)
    return wire


def test_new_connections_are_answered_at_once_up_to_five_minutes_of_debt(site):
    site.operator.set_quota("test", producerByteRate=100)
    for size in 20_000, 5_000, 90_000:
        assert outcome(site.node.connect(site.key), batch(bytes(size))) == (0, 30_000)
    site.user.send(produce_request({0: batch(b"held")}))
    eventually("the request", lambda: site.node.metric(PRODUCES) == 4)
    site.operator.add_user("unrelated")
    assert site.user.stays_silent(0.6) and site.admin.ends() == {0: 3}


@pytest.mark.parametrize("limit", ["max_size", "tenant_rate", "producer_quota"])
def test_a_waiting_produce_is_refused_when_its_rule_is_removed(site, limit):
    wire = start_waiting(site, limit, produce_request({0: batch(b"held")}))
    site.set_rules()
    assert produced(wire.receive())[0].error_code == Code.TOPIC_AUTHORIZATION_FAILED
    assert site.admin.ends() == {0: 1}


def test_the_other_topics_of_such_a_produce_are_stored(site):
    ok(site.admin.create("other"))
    site.set_rules(ORDERS, OTHER)
    message = produce_request({0: batch(b"held")})
    message.topic_data += produce_request({0: batch(b"beside")}, "other").topic_data
    wire = start_waiting(site, "max_size", message)
    site.operator.deny("test", "write", "orders")
    codes = [topic.partition_responses[0].error_code for topic in wire.receive().responses]
    assert (codes, site.admin.values(topic="other")) == ([Code.TOPIC_AUTHORIZATION_FAILED, 0], [b"beside"])


def test_a_waiting_produce_is_refused_when_it_loses_its_transactional_id(site):
    site.set_rules(ORDERS, Rule(WRITE, TRANSACTION, "t"))
    message = produce_request({0: batch(b"held", attributes=TRANSACTIONAL, producer=77, sequence=0)})
    message.transactional_id = "t"
    wire = start_waiting(site, "tenant_rate", message)
    site.operator.remove_rules("test", name="t")
    assert produced(wire.receive())[0].error_code == Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED


@pytest.mark.parametrize("limit", ["tenant_rate", "producer_quota"])
def test_refused_batches_cost_nothing(site, limit):
    wire, large, producer = site.user, bytes(500_000), site.user.new_producer()
    wire.append(batch(b"first", producer=producer, sequence=0))
    if limit == "tenant_rate":
        site.operator.ok("PUT", TENANT_QUOTA, {"maxBytesPerSec": 1000})
    else:
        site.operator.set_quota("test", producerByteRate=1000)
    assert outcome(wire, batch(large), topic="other") == (Code.TOPIC_AUTHORIZATION_FAILED, 0)
    assert outcome(wire, batch(large)[:-1] + b"x") == (Code.CORRUPT_MESSAGE, 0)
    assert outcome(wire, batch(large, producer=producer, sequence=5)) == (Code.OUT_OF_ORDER_SEQUENCE_NUMBER, 0)
    half_refused = wire.ask(produce_request({0: batch(b"small"), 9: batch(large)}))
    assert (produced(half_refused)[0].error_code, half_refused.throttle_time_ms) == (0, 0)
    assert outcome(wire, batch(large)) == (0, 30_000)


def test_a_pause_holds_back_no_request_without_messages(site):
    wire = site.node.connect(site.operator.add_user("ann", roles=["read-write"]).key)
    site.operator.set_quota("ann", producerByteRate=1)
    assert outcome(wire, batch(bytes(100))) == (0, 30_000)
    ok(wire.describe())
    ok(wire.offset(LATEST))
    ok(Group(wire).commit({0: 1}))
    # None of them has waited for the end of the pause.
    wire.send(produce_request({0: batch(b"held")}))
    assert wire.stays_silent(0.3) and site.node.metric(PRODUCES) == 1


@pytest.mark.parametrize("acks", [0, -1])
def test_a_facade_holds_what_is_above_a_quota_and_keeps_its_order(site, facade, acks):
    site.admin.grow(2)
    site.operator.set_quota("test", producerByteRate=50_000)
    wire, values = facade.connect(site.key), [b"%0300d" % number for number in range(300)]
    wire.send(*(produce_request({at % 2: batch(value)}, acks=acks) for at, value in enumerate(values)))
    if acks:
        assert {produced(wire.receive())[at % 2].error_code for at in range(len(values))} == {0}
    wire.socket.close()
    eventually("all records", lambda: site.admin.ends() == {0: 150, 1: 150})
    assert [site.admin.values(index) for index in (0, 1)] == [values[::2], values[1::2]]


def test_a_batch_that_a_facade_holds_delays_neither_other_users_nor_the_answer_to_a_new_connection(site, facade):
    site.operator.set_quota("test", producerByteRate=1)
    wire = facade.connect(site.key)
    wire.append(batch(bytes(10_000)))
    wire.send(produce_request({0: batch(b"held")}, acks=0))
    facade.wait_for_log("throttled by a quota")
    assert outcome(facade.connect(OPERATOR_KEY), batch(b"prompt")) == (0, 0)
    assert outcome(facade.connect(site.key), batch(b"late")) == (Code.REQUEST_TIMED_OUT, 30_000)
    assert wire.stays_silent()
    facade.kill()


def test_a_batch_that_a_facade_holds_is_refused_when_its_rule_is_removed(site, facade):
    site.operator.ok("POST", "/api/v1/configure", BOUNDED)
    site.user.append(batch(b"first"))
    wire = facade.connect(site.key)
    wire.send(produce_request({0: batch(b"held")}))
    facade.wait_for_log("throttled by the maxSize")
    site.set_rules()
    assert produced(wire.receive())[0].error_code == Code.TOPIC_AUTHORIZATION_FAILED


@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("is_facade", [False, True])
def test_the_held_records_of_a_producer_without_acks_outlive_it(start_node, start_facade, tmp_path, is_facade, has_tls):
    tls = tls_settings(tmp_path) if has_tls else {}
    site = AclSessions(start_node(**SETTINGS, **tls, QUEEN_JOB_OPTIONS="true"))
    ok(site.admin.create())
    site.operator.ok("POST", "/api/v1/configure", BOUNDED)
    server = start_facade(site.node.url, QUEEN_KAFKA_SASL="plain", **tls) if is_facade else site.node
    wire, values = server.connect(OPERATOR_KEY), [b"%0500d" % number for number in range(50)]
    first, *backlog = (produce_request({0: batch(value)}, acks=0) for value in values)
    # Closing with an unread response resets the connection, so the next response cannot be sent.
    wire.send(first, request("ApiVersions", 0))
    eventually("the response", lambda: not wire.stays_silent())
    server.freeze()
    wire.send(request("ApiVersions", 0), *backlog)
    eventually("an empty socket", lambda: not any(fcntl.ioctl(wire.socket, termios.TIOCOUTQ, bytes(4))))
    wire.socket.close()
    server.thaw()
    eventually("the wait", lambda: any("maxSize" in line and "throttled" in line for line in server.log))
    site.operator.ok("POST", "/api/v1/configure", UNBOUNDED)
    eventually("all records", lambda: site.admin.ends() == {0: len(values)})
    assert site.admin.values() == values


@pytest.mark.parametrize("partitions", [2, 4], ids=["once", "twice"])
def test_held_records_that_fill_the_memory_of_a_facade_stop_only_their_own_producers(site, start_facade, partitions):
    facade = start_facade(site.node.url, QUEEN_KAFKA_SASL="plain", QUEEN_KAFKA_MAX_BUFFERED_BYTES=str(1 << 20))
    ok(site.admin.create("other"))
    site.admin.grow(partitions)
    site.set_rules(ORDERS, OTHER)
    site.operator.ok("POST", "/api/v1/configure", BOUNDED)
    site.user.append(batch(b"first"))
    held, same_user = facade.connect(site.key), facade.connect(site.key)
    held.send(produce_request(dict.fromkeys(range(partitions), batch(bytes(700_000))), acks=0))
    facade.wait_for_log("throttled by the maxSize")
    # One token in a thousand shares its turn with the held one.
    others = [facade.connect(site.operator.add_user(name, roles=["read-write"]).key) for name in ("ann", "bob")]
    for wire in same_user, *others:
        wire.send(produce_request({0: batch(bytes(40_000))}, "other"))
    ok(produced(eventually("a response", lambda: [wire for wire in others if not wire.stays_silent()])[0].receive())[0])
    assert same_user.stays_silent()
    held.socket.close()
    site.operator.ok("POST", "/api/v1/configure", UNBOUNDED)
    ok(produced(same_user.receive())[0])
    eventually("all records", lambda: site.admin.ends() == dict.fromkeys(range(partitions), 1) | {0: 2})


@pytest.mark.full
def test_records_without_acks_wait_for_more_than_five_minutes_of_full_memory(site, start_facade, tmp_path):
    settings = {"QUEEN_KAFKA_SASL": "plain", "QUEEN_KAFKA_MAX_BUFFERED_BYTES": str(1 << 20), **tls_settings(tmp_path)}
    facade = start_facade(site.node.url, **settings)
    site.admin.grow(2)
    site.operator.ok("POST", "/api/v1/configure", BOUNDED)
    site.user.append(batch(b"first"))
    held, unread = facade.connect(site.key), facade.connect(site.key)
    held.send(produce_request(dict.fromkeys([0, 1], batch(bytes(700_000))), acks=0))
    facade.wait_for_log("throttled by the maxSize")
    # The end of this frame waits in the TLS session, and the socket is empty.
    unread.send(request("ApiVersions", 0), produce_request({0: batch(bytes(20_000))}, acks=0))
    assert held.stays_silent(310)
    site.operator.ok("POST", "/api/v1/configure", UNBOUNDED)
    eventually("all records", lambda: site.admin.ends() == {0: 3, 1: 1})
