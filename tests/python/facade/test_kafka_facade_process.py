"""`queen-kafka` as a process: what it takes of the machine, how it starts and stops, and its ceilings."""

import contextlib
import os
import re
import shutil
import signal
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually, free_ports
from credentials import certify
from kafka_batches import batch
from kafka_facade import facade_environment, facade_program, is_listening, peak_memory_mib
from kafka_groups import Group
from kafka_wire import (
    Code,
    Wire,
    encode,
    fetch_request,
    fetched,
    frame,
    metadata_request,
    ok,
    produce_request,
    produced,
    request,
)


@pytest.fixture
def queen(start_node):
    return start_node(mode="http")


@pytest.fixture
def launch(queen, tmp_path):
    """Starts a command with the environment of a facade, in a process group that is killed after the test."""
    processes = []

    def start(*command, **settings):
        [port] = free_ports(1)
        folder = tmp_path / f"facade-{port}"
        folder.mkdir()
        with folder.with_suffix(".log").open("w") as log:
            process = subprocess.Popen(
                command, env=facade_environment(queen.url, port, settings), cwd=folder, start_new_session=True,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log,
            )
        processes.append(process)
        return process, port, folder

    yield start
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def wait_for_log(folder, text):
    log = folder.with_suffix(".log")
    eventually(f"{text!r} in the log", lambda: text in log.read_text())
    return log.read_text()


def executor_cpus(pid):
    threads = [thread.read_text() for thread in Path(f"/proc/{pid}/task").glob("*/status")]
    executors = [status for status in threads if status.startswith("Name:\tqueen-kafka-")]
    return sorted(re.search(r"Cpus_allowed_list:\t(\S+)", status)[1] for status in executors)


def is_served(port):
    with contextlib.suppress(ConnectionError):
        return ok(Wire(port).ask(request("ApiVersions")))


@pytest.mark.parametrize("io", ["auto", "epoll"])
def test_an_executor_is_pinned_to_each_named_core_and_no_file_is_written(launch, io):
    cpus = [str(cpu) for cpu in sorted(os.sched_getaffinity(0))[:2]]
    process, port, folder = launch(facade_program(), QUEEN_IO=io, QUEEN_AUDIT_LOG="audit", QUEEN_DATA_DIR="data")
    log = wait_for_log(folder, "serving clients")
    assert io == "auto" or "io: using epoll" in log
    assert executor_cpus(process.pid) == sorted(cpus)
    wire = Wire(port)
    ok(wire.create())
    wire.append(batch(b"a"))
    assert wire.values() == [b"a"]
    process.send_signal(signal.SIGINT)
    assert process.wait(TIMEOUT_S) == 0 and not list(folder.iterdir())


def test_it_starts_while_queen_is_away_and_serves_once_queen_is_there(queen, start_facade):
    queen.stop()
    wire = start_facade(queen.url).connect()
    assert wire.broker_ids() == [0]
    queen.restart()
    eventually("a topic", lambda: wire.create().error_code == 0)


def test_a_second_facade_cannot_share_the_port(queen, start_facade):
    first = start_facade(queen.url)
    second = start_facade(queen.url, port=first.port, wait=False)
    assert second.wait() == 2 and first.address in second.wait_for_log("QUEEN_KAFKA_ADDR: cannot listen")


def test_budgets_and_connections_shrink_to_the_limits_of_the_process(launch):
    _, port, folder = launch(shutil.which("prlimit"), "--nofile=1024", "--data=500000000", facade_program())
    log = wait_for_log(folder, "serving clients")
    assert "defaults shrunk because RLIMIT_DATA" in log and "do not fit" not in log
    assert 400 < int(re.search(r"connections: at most (\d+)", log)[1]) < 512
    ok(Wire(port).create())


def test_sighup_reloads_the_certificate(queen, start_facade, tmp_path):
    certify(tmp_path)
    tls = {"QUEEN_KAFKA_TLS_CERT": tmp_path / "broker.pem", "QUEEN_KAFKA_TLS_KEY": tmp_path / "key.pem"}
    facade = start_facade(queen.url, ca=tmp_path / "ca.pem", **tls)
    before = facade.connect()
    ok(before.ask(request("ApiVersions")))
    certify(tmp_path)
    os.kill(facade.pid, signal.SIGHUP)
    facade.wait_for_log("reloaded the certificate")
    assert facade.connect().broker_ids() == before.broker_ids() == [0]


def test_a_stop_answers_waiting_fetches_and_does_not_wait_for_idle_clients(queen, start_facade):
    facade = start_facade(queen.url, QUEEN_SHUTDOWN_GRACE_MS="3600000")
    idle = facade.connect()
    ok(idle.create())
    consumer = facade.connect()
    consumer.start_waiting({0: 0})
    assert facade.stop() == 0
    assert fetched(consumer.receive_soon())[0].error_code in (0, Code.NOT_LEADER_OR_FOLLOWER)
    assert idle.gets_closed() and consumer.gets_closed()


def test_a_stop_closes_the_port_and_then_acknowledges_every_batch_that_it_writes(queen, start_facade):
    facade = start_facade(queen.url)
    wire, sent = facade.connect(), [b"%d" % number for number in range(100)]
    ok(wire.create())
    wire.send(*(produce_request({0: batch(value)}) for value in sent))
    answers = [wire.receive()]
    with queen.frozen():
        os.kill(facade.pid, signal.SIGTERM)
        eventually("the port to close", lambda: not is_listening(facade.port))
    with contextlib.suppress(ConnectionError):
        while len(answers) < len(sent):
            answers.append(wire.receive())
    assert facade.wait() == 0
    facade.restart()
    acknowledged = [value for value, answer in zip(sent, answers) if produced(answer)[0].error_code == 0]
    assert facade.connect().values() == acknowledged


@pytest.mark.parametrize("command", ['"$0"', """/bin/sh -c '"$0"; exit' "$0" """], ids=["child", "behind a script"])
def test_a_child_ends_with_a_parent_that_is_killed(launch, command):
    parent, port, _ = launch("/bin/sh", "-c", f"QUEEN_KAFKA_PARENT_PID=$$ {command}; exit", facade_program())
    eventually("the facade's port", lambda: is_served(port))
    parent.kill()
    eventually("the facade's end", lambda: not is_listening(port))


def test_a_child_whose_parent_has_ended_does_not_start(launch):
    with subprocess.Popen("true") as parent:
        pass
    process, _, folder = launch(facade_program(), QUEEN_KAFKA_PARENT_PID=str(parent.pid))
    assert process.wait(TIMEOUT_S) == 1 and str(parent.pid) in wait_for_log(folder, "has ended")


def test_a_connection_beyond_the_maximum_is_closed_until_another_one_ends(queen, start_facade):
    facade = start_facade(queen.url, QUEEN_KAFKA_MAX_CONNECTIONS="16")

    def served():
        wire = facade.connect()
        with contextlib.suppress(ConnectionError):
            return ok(wire.ask(request("ApiVersions"))) and wire

    wires = [eventually("a connection", served) for _ in range(16)]
    assert not served()
    wires.pop().socket.close()
    eventually("room for a connection", served)


def test_the_variables_of_topics_and_groups_act(queen, start_facade):
    session = {"QUEEN_KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS": "50000", "QUEEN_KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS": "60000"}
    wire = start_facade(queen.url, QUEEN_KAFKA_DEFAULT_PARTITIONS="7", **session).connect()
    eventually("the topic", lambda: wire.describe("unasked", create=True).error_code == 0)
    ok(wire.create("declared", width=2))
    assert (wire.width("unasked"), wire.width("declared")) == (7, 2)
    codes = [Group(wire, f"g{ms}").join(session_timeout_ms=ms).error_code for ms in (49_999, 50_000, 60_000, 60_001)]
    assert codes == [Code.INVALID_SESSION_TIMEOUT, 0, 0, Code.INVALID_SESSION_TIMEOUT]


@pytest.mark.parametrize(("sasl", "size"), [(None, (100 << 20) + 1), ("plain", (64 << 10) + 1)])
def test_a_frame_above_its_ceiling_closes_the_connection(queen, start_facade, sasl, size):
    wire = start_facade(queen.url, QUEEN_KAFKA_SASL=sasl).connect()
    ok(wire.ask(request("ApiVersions")))
    wire.socket.sendall(struct.pack(">i", size))
    assert wire.gets_closed()


def test_one_metadata_request_creates_at_most_100_topics(queen, start_facade):
    wire = start_facade(queen.url, QUEEN_KAFKA_DEFAULT_PARTITIONS="1").connect()
    asked = metadata_request([f"topic-{number}" for number in range(101)], create=True)
    codes = [topic.error_code for topic in wire.ask(asked).topics]
    assert codes[100] == Code.LEADER_NOT_AVAILABLE and len(wire.topic_names()) <= 100
    eventually("all topics", lambda: not any(topic.error_code for topic in wire.ask(asked).topics))


@pytest.mark.full
def test_a_stop_ends_with_its_grace_period_if_queen_does_not_answer(queen, start_facade):
    facade = start_facade(queen.url, QUEEN_SHUTDOWN_GRACE_MS="100", QUEEN_KAFKA_NODE_ID="1", QUEEN_TOKEN="a-token")
    wire = facade.connect()
    ok(wire.create())
    wire.append(batch(b"a"))
    with queen.frozen():
        wire.send(produce_request({0: batch(b"b")}))
        assert wire.stays_silent(1)
        assert facade.stop() == 0
    assert "grace period expired" in "".join(facade.log) and wire.gets_closed()


@pytest.mark.full
def test_many_large_requests_at_once_stay_within_the_memory_limit(launch):
    process, port, folder = launch(shutil.which("prlimit"), "--data=250000000", facade_program())
    wait_for_log(folder, "serving clients")
    ok(Wire(port).create(width=2))
    large = produce_request(dict.fromkeys(range(2), batch(os.urandom(1_000_000))))
    payload = frame(encode(large))

    def produce_and_fetch(_):
        wire = Wire(port)
        wire.socket.settimeout(4 * TIMEOUT_S)
        wire.socket.sendall(payload)
        wire.receive_frame()
        return fetched(wire.ask(fetch_request(dict.fromkeys(range(2), 0), partition_max_bytes=4 << 20)))

    with ThreadPoolExecutor(24) as clients:
        assert all(clients.map(produce_and_fetch, range(24)))
    assert process.poll() is None and peak_memory_mib(process.pid) < 170


@pytest.mark.full
def test_a_topic_shows_at_most_100_000_partitions(queen, start_facade):
    wire = start_facade(queen.url).connect()
    assert wire.create("too-wide", width=100_001).error_code == Code.INVALID_PARTITIONS
    ok(wire.create(width=100_000))
    assert wire.width() == 100_000


@pytest.mark.full
def test_group_10_001_has_to_wait(queen, start_facade):
    facade = start_facade(queen.url, QUEEN_KAFKA_GROUP_MAX_SESSION_TIMEOUT_MS="3600000")
    wires = [facade.connect() for _ in range(100)]
    for number in range(100):
        groups = [Group(wire, f"group-{number}-{index}", version=3) for index, wire in enumerate(wires)]
        for group in groups:
            group.send_join(session_timeout_ms=3_600_000, rebalance_timeout_ms=3_600_000)
        assert {group.receive_join().error_code for group in groups} == {0}
    assert Group(wires[0], "one more", version=3).join().error_code == Code.COORDINATOR_NOT_AVAILABLE


@pytest.mark.full
def test_half_a_frame_is_given_30_seconds_and_an_idle_connection_more(queen, start_facade):
    facade = start_facade(queen.url)
    idle, stalled = facade.connect(), facade.connect()
    assert idle.broker_ids() == stalled.broker_ids()
    started = time.monotonic()
    stalled.socket.sendall(struct.pack(">i", 100) + b"half")
    assert stalled.gets_closed(TIMEOUT_S) and time.monotonic() - started > 25
    assert idle.broker_ids() == [0]


def test_the_log_names_a_url_that_leads_past_the_routes(start_node, start_facade):
    facade = start_facade(start_node(mode="http").url + "/api/v1")
    assert facade.connect().describe().error_code
    facade.wait_for_log("has to end before /api/v1")
