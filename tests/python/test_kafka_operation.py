"""What an operator sees of the Kafka listener: settings, the log, /status, and a stop."""

import contextlib

import pytest
from credentials import SECRET, certify, token
from kafka_batches import batch
from kafka_node import OPERATOR, SASL
from kafka_wire import Code, fetched, frame, ok, produce_request, produced

from perf.lib.harness.broker import kafka_settings

# By the name without QUEEN_KAFKA_.
BAD_VALUES = {
    "ADDR": ["9092", "127.0.0.1:70000"],
    "ADVERTISED_ADDR": ["", " ", "0.0.0.0:9092", "[::]:9092", "host", "host:0", "host:70000", ":9092", "::1:9092"],
    "DEFAULT_PARTITIONS": ["0", "100001", "many"],
    "AUTO_CREATE_TOPICS": ["perhaps"],
    "MAX_CONNECTIONS": ["15", "1000001"],
    "TLS_CERT": ["without-a-key.pem"],
    "TLS_KEY": ["without-a-certificate.pem"],
    "SASL": ["gssapi", "plain,gssapi"],
    "FORWARD_SNI_HOST": ["true", "perhaps"],
    "GROUP_JOIN_DELAY_MS": ["-1", "3600001"],
    "GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS": ["9", "45000"],
    "GROUP_CONSUMER_SESSION_TIMEOUT_MS": ["5000", "3600001"],
    "GROUP_MIN_SESSION_TIMEOUT_MS": ["0", "300001"],
    "GROUP_MAX_SESSION_TIMEOUT_MS": ["5999", "3600001"],
    "OFFSETS_RETENTION_MINUTES": ["-1", "a week"],
    "TXN_MAX_BYTES": ["-1"],
    "TXN_MAX_RECORDS": ["-1"],
    "TXN_MAX_STAGED_BYTES": ["-1"],
    "TXN_MAX_OPEN": ["-1"],
    "TXN_MAX_TIMEOUT_MS": ["-1"],
    "NODE_ID": ["0", "65"],
    "CLUSTER": ["a b", "without-a-node-id"],
    "CLUSTER_HEARTBEAT_MS": ["499", "30001"],
    "CLUSTER_TTL_MS": ["2999", "120001"],
    "EMBEDDED": ["true"],
    "BIN": ["no-such-file"],
    "SHUTDOWN_GRACE_MS": ["-1"],
}


@pytest.mark.parametrize("suffix", BAD_VALUES)
def test_c36_a_bad_value_ends_the_boot_with_the_name_of_its_setting(boot_error, suffix):
    name = f"QUEEN_KAFKA_{suffix}"
    for value in BAD_VALUES[suffix]:
        assert name in boot_error(**{name: value}), value


def test_c36_settings_that_cannot_work_end_the_boot(boot_error, tmp_path):
    certify(tmp_path)
    mismatch = {"QUEEN_KAFKA_TLS_CERT": tmp_path / "broker.pem", "QUEEN_KAFKA_TLS_KEY": tmp_path / "ca.key"}
    assert "QUEEN_KAFKA_TLS_" in boot_error(**mismatch)
    assert "QUEEN_KAFKA_SASL" in boot_error(JWT_ENABLED="true", JWT_SECRET=SECRET)
    assert "QUEEN_KAFKA" in boot_error(QUEEN_KAFKA="perhaps")


def test_c36_a_cluster_needs_postgresql_and_a_ttl_of_three_heartbeats(boot_error, database):
    assert "QUEEN_KAFKA_NODE_ID" in boot_error(QUEEN_KAFKA_NODE_ID="1")
    log = boot_error(DATABASE_URL=database, QUEEN_KAFKA_NODE_ID="1", QUEEN_KAFKA_CLUSTER_TTL_MS="5999")
    assert "QUEEN_KAFKA_CLUSTER_TTL_MS" in log


def test_settings_that_do_not_act_yet_end_the_boot(boot_error):
    assert "QUEEN_KAFKA_TXN_MAX_BYTES" in boot_error(QUEEN_KAFKA_TXN_MAX_BYTES="1")


def test_a_second_broker_cannot_share_the_port(node, boot_error):
    assert str(node.port) in boot_error(**kafka_settings(node.port))


def test_while_kafka_is_off_a_bad_value_is_a_warning_and_nothing_listens(start_node):
    node = start_node(QUEEN_KAFKA="false", QUEEN_KAFKA_DEFAULT_PARTITIONS="0")
    assert "kafka" not in node.get("/status")
    with pytest.raises(ConnectionRefusedError):
        node.connect()
    node.stop()
    assert [line for line in node.log if "WARN" in line and "QUEEN_KAFKA_DEFAULT_PARTITIONS" in line]


def test_c36_no_token_appears_in_the_log_at_any_level(start_node):
    expired, own = token(role="admin", exp=1), token(sub="the broker")
    node = start_node(**SASL, LOG_LEVEL="trace", QUEEN_TOKEN=own)
    wire = node.connect(OPERATOR)
    ok(wire.create())
    wire.append(batch(b"a"))
    assert node.connect().log_in(expired).error_code == Code.SASL_AUTHENTICATION_FAILED
    without_handshake = node.connect()
    without_handshake.socket.sendall(frame(f"\0test\0{OPERATOR}".encode()))
    assert without_handshake.gets_closed()
    node.stop()
    log = "".join(node.log)
    assert node.address in log
    for secret in OPERATOR, expired, own, SECRET:
        assert secret[-20:] not in log


def test_status_shows_the_listener_and_counts_its_connections(node, wire):
    node.wait_for_connections(1)
    status = node.get("/status")["kafka"]
    assert status.keys() >= {"phase", "nodes"}
    assert (status["mode"], status["groups"], status["openTransactions"]) == ("shards", 0, 0)
    wire.start_waiting({0: 0})
    wire.socket.close()
    node.wait_for_connections(0)


def test_a_stop_answers_waiting_fetches_and_does_not_wait_for_idle_clients(start_node):
    node = start_node(QUEEN_SHUTDOWN_GRACE_MS="3600000")
    idle, consumer = node.connect(), node.connect()
    ok(idle.create())
    consumer.start_waiting({0: 0})
    assert node.stop() == 0
    assert fetched(consumer.receive_soon())[0].error_code in (0, Code.NOT_LEADER_OR_FOLLOWER)
    assert idle.gets_closed() and consumer.gets_closed()


def test_a_stop_acknowledges_every_batch_that_it_writes(node, wire):
    sent = [b"%d" % number for number in range(200)]
    wire.send(*(produce_request({0: batch(value)}) for value in sent))
    answers = [wire.receive()]
    assert node.stop() == 0
    with contextlib.suppress(ConnectionError):
        while len(answers) < len(sent):
            answers.append(wire.receive())
    node.restart()
    acknowledged = [value for value, answer in zip(sent, answers) if produced(answer)[0].error_code == 0]
    assert node.connect().values() == acknowledged
