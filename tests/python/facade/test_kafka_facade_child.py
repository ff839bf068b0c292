"""The broker runs the facade as its child. Where the facade itself does not matter, a shell script stands in for it."""

import os
import re
import shutil
import signal
import socket
import subprocess
import time
import urllib.parse
import urllib.request
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, eventually, free_ports
from credentials import SECRET, certify, token
from kafka_batches import batch
from kafka_facade import facade_program, is_listening, peak_memory_mib
from kafka_groups import Group
from kafka_keys import keys
from kafka_node import HttpNode
from kafka_retention import HOUR_MS
from kafka_wire import Code, Wire, ok, produce_request, produced
from tls_brokers import TlsBroker

from perf.lib.harness.broker import address_settings

STARTED = "queen-kafka facade started (embedded)"
# Scripts cannot ask the kernel to end them with their broker, so they watch it.
STAY = "while kill -0 $QUEEN_KAFKA_PARENT_PID; do /bin/sleep 0.2; done 2>/dev/null"


@pytest.fixture
def start_script(start_node, tmp_path):
    """Starts a broker whose child is a script with this text. It runs in `tmp_path`."""

    def start(text, **settings):
        script = tmp_path / "child.sh"
        script.write_text(f"#!/bin/sh\ncd {tmp_path}\n{text}\n")
        script.chmod(0o755)
        return start_node(mode="child", wait=False, QUEEN_KAFKA_BIN=script, **settings)

    return start


def child_status(node, is_awaited=lambda status: status["phase"] == "running"):
    return eventually("the child's state", lambda: is_awaited(status := node.get("/status")["kafka"]) and status)


def forwarded(node):
    return [line.rstrip("\n").partition(" queen-kafka: ")[2] for line in node.log if " queen-kafka: " in line]


def process_status(pid):
    return dict(re.findall(r"(\w+):\s*(.*)", Path(f"/proc/{pid}/status").read_text()))


def has_ended(pid):
    try:
        return process_status(pid)["State"].startswith("Z")
    except (FileNotFoundError, ProcessLookupError):
        return True


def number_in(path):
    return int(eventually(f"the file {path.name}", lambda: path.exists() and path.read_text()))


def check_round_trip(wire):
    ok(eventually("a topic", lambda: (answer := wire.create()).error_code != Code.LEADER_NOT_AVAILABLE and answer))
    wire.append(batch(b"a"))
    assert wire.values() == [b"a"]


# The boot.


def test_a_child_finds_the_port_that_its_broker_has_bound_and_ends_when_that_is_killed(start_node):
    node = start_node(mode="child", PORT="0", QUEEN_URL="")
    status = child_status(node)
    assert status | {"pid": 0, "uptimeMs": 0} == {
        "mode": "embedded", "phase": "running", "pid": 0, "restarts": 0, "lastExit": None, "uptimeMs": 0, "backoffMs": 0,
    }
    fields = f'pid={status["pid"]} bin={facade_program().resolve()} queen_url={node.url}'
    assert f'{STARTED} {fields} queen_url_from="loopback (bound listener)"' in node.wait_for_log(STARTED)
    assert f"queen_url={node.url} " in node.wait_for_log("queen-kafka starting")
    check_round_trip(node.connect())
    node.kill()
    eventually("the child's end", lambda: has_ended(status["pid"]))


def test_without_the_switch_there_is_no_child_and_its_settings_are_not_read(start_node):
    node = start_node(mode="http", QUEEN_KAFKA_BIN="/no/such/file")
    assert "kafka" not in node.get("/status")
    assert node.stop() == 0
    assert not [line for line in node.log if STARTED in line]


@pytest.mark.parametrize(
    ("bound", "dialled"),
    [("0.0.0.0", "127.0.0.1"), pytest.param("::", "[::1]", marks=pytest.mark.full)],
)
def test_a_wildcard_is_reached_over_loopback(start_script, bound, dialled):
    if bound == "::":
        with socket.socket(socket.AF_INET6) as probe:
            try:
                probe.bind(("::1", 0))
            except OSError:
                pytest.skip("this machine has no ::1")
    node = start_script(f'echo "at $QUEEN_URL."; {STAY}', PORT="0", QUEEN_URL=" ", QUEEN_BIND_ADDR=bound)
    node.wait_for_log(f"at http://{dialled}:{node.url.rpartition(':')[2]}.")


@pytest.mark.parametrize("is_explicit", [False, pytest.param(True, marks=pytest.mark.full)])
def test_a_child_takes_the_certificate_of_its_broker_only_at_the_bound_address(tmp_path, is_explicit):
    (other := tmp_path / "other").mkdir()
    certify(tmp_path)
    certify(other)
    port, http_port = free_ports(2)
    url = f"https://127.0.0.1:{http_port}"
    explicit = {"QUEEN_URL": url, "QUEEN_KAFKA_PARENT_URL": url} if is_explicit else {}
    child = {"QUEEN_KAFKA_EMBEDDED": "true", "SSL_CERT_FILE": other / "ca.pem"} | address_settings(port) | explicit
    with TlsBroker(tmp_path, PORT=str(http_port), **child) as broker:
        assert f"queen_url={url} " in broker.wait_for_log(STARTED)
        eventually("the child's port", lambda: is_listening(port))
        if is_explicit:
            assert Wire(port).create().error_code != 0
            broker.wait_for_log("TLS failed")
        else:
            check_round_trip(Wire(port))


def test_a_child_gets_the_environment_without_secrets_and_nothing_else_of_its_broker(start_script, tmp_path):
    withheld = dict.fromkeys([
        "JWT_SECRET", "JWT_SECRET_PREVIOUS", "QUEEN_SYNC_SECRET", "QUEEN_SYNC_SECRET_PREVIOUS",
        "QUEEN_ENCRYPTION_KEY", "QUEEN_ENCRYPTION_KEY_PREVIOUS", "QUEEN_ENCRYPTION_KEYS", "QUEEN_REMBUS_PIN",
    ])
    withheld = {name: f"{SECRET}-{number}" for number, name in enumerate(withheld)}
    key = os.urandom(32).hex()
    withheld |= {"QUEEN_ENCRYPTION_KEY": key, "QUEEN_ENCRYPTION_KEY_PREVIOUS": key}
    certify(tmp_path)
    passed = {
        "QUEEN_TOKEN": "its-own", "QUEEN_KAFKA_DEFAULT_PARTITIONS": "7", "ANY_OTHER": "two words",
        "QUEEN_KAFKA_TLS_CERT": str(tmp_path / "broker.pem"), "QUEEN_KAFKA_TLS_KEY": str(tmp_path / "key.pem"),
    }
    node = start_script(f"echo ready; {STAY.removesuffix('2>/dev/null')}", **withheld, **passed)
    node.wait_for_log("queen-kafka: ready")
    pid = node.child_pid()
    text = Path(f"/proc/{pid}/environ").read_text()
    environment = dict(entry.split("=", 1) for entry in text.split("\0")[:-1])
    assert key not in text
    assert SECRET not in text and environment.items() >= (passed | {"QUEEN_URL": node.url}).items()
    assert 'queen_url_from="QUEEN_URL (explicit)"' in node.wait_for_log(STARTED)

    assert os.getpgid(pid) == pid
    assert os.sched_getaffinity(pid) == os.sched_getaffinity(0)
    files = {os.readlink(link) for link in Path(f"/proc/{pid}/fd").iterdir()} - {str(tmp_path / "child.sh")}
    assert files == {"/dev/null", os.readlink(f"/proc/{pid}/fd/1")}


@pytest.mark.full
def test_a_child_gets_neither_the_url_nor_the_password_of_the_database(start_script, database):
    url = urllib.parse.urlsplit(database)
    parts = {"PG_HOST": url.hostname, "PG_PORT": str(url.port), "PG_USER": url.username, "PG_DATABASE": url.path[1:]}
    for settings in {"DATABASE_URL": database}, {**parts, "PG_PASSWORD": url.password or SECRET}:
        node = start_script(f'echo "it has [$DATABASE_URL$PG_PASSWORD]"; {STAY}', **settings)
        assert "it has []" in node.wait_for_log("it has")
        assert node.stop() == 0


def test_mistakes_are_refused_at_boot_and_by_the_check_of_the_settings(tmp_path):
    (plain := tmp_path / "plain").write_text("")
    for wrong, message in [
        ({"QUEEN_KAFKA_BIN": tmp_path / "missing"}, "QUEEN_KAFKA_BIN: .*missing.* is not a file"),
        ({"QUEEN_KAFKA_BIN": tmp_path}, "QUEEN_KAFKA_BIN: .* is not a file"),
        ({"QUEEN_KAFKA_BIN": plain}, "QUEEN_KAFKA_BIN: .* is not executable"),
        ({"QUEEN_KAFKA_ADVERTISED_ADDR": ""}, "QUEEN_KAFKA_ADVERTISED_ADDR"),
        ({"QUEEN_KAFKA_TLS_CERT": tmp_path / "missing", "QUEEN_KAFKA_TLS_KEY": plain}, "QUEEN_KAFKA_TLS_CERT"),
    ]:
        environment = {
            "PORT": "0", "QUEEN_BIND_ADDR": "127.0.0.1", "QUEEN_DATA_DIR": tmp_path / "data",
            "QUEEN_KAFKA_EMBEDDED": "true", **address_settings(*free_ports(1)), **wrong,
        }
        for arguments in [], ["--check-config"]:
            command = [os.environ["QUEEN_BIN"], *arguments]
            ended = subprocess.run(
                command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
            )
            assert ended.returncode == 2 and re.search(message, ended.stderr) and STARTED not in ended.stderr


@pytest.mark.parametrize(
    "access",
    [{}, {"QUEEN_TOKEN": token(role="admin")}, pytest.param({"QUEEN_KAFKA_SASL": "plain"}, marks=pytest.mark.full)],
)
def test_a_child_without_any_token_for_a_broker_that_needs_one_is_a_warning(start_script, access):
    node = start_script(STAY, JWT_ENABLED="true", JWT_SECRET=SECRET, **access)
    node.wait_for_log(STARTED)
    assert any("WARN" in line and "answered 401" in line for line in node.log) == (not access)


def test_a_broker_without_queen_kafka_runs_its_own_executable_even_after_that_is_replaced(start_node, tmp_path):
    program = tmp_path / "queen"
    try:
        os.link(os.environ["QUEEN_BIN"], program)
    except OSError:
        shutil.copy(os.environ["QUEEN_BIN"], program)
    node = start_node(mode="child", program=program)
    assert f"bin={program.resolve()} " in node.wait_for_log(STARTED)
    node.wait_for_log("kafka: serving clients")
    program.unlink()
    program.write_text("another release")

    first = node.child_pid()
    os.kill(first, signal.SIGKILL)
    status = child_status(node, lambda status: status["pid"] not in (None, first))
    assert (status["restarts"], status["lastExit"]) == (1, "signal 9")
    eventually("the second child", lambda: sum("kafka: serving clients" in line for line in node.log) == 2)
    check_round_trip(node.connect())


# Its life.


@pytest.mark.parametrize("pauses_s", [[1, 2], pytest.param([1, 2, 4, 8, 16, 30], marks=pytest.mark.full)])
def test_a_child_that_ends_is_started_again_after_longer_and_longer_pauses(start_script, tmp_path, pauses_s):
    began = time.monotonic()
    node = start_script(f"({STAY}) & echo $! >> left; printf unfinished; exit 3")

    def pauses():
        return [int(pause_ms) // 1000 for pause_ms in re.findall(r"backoff_ms=(\d+)", "".join(node.log))]

    status = child_status(node, lambda status: status["phase"] == "backoff" and status["restarts"] >= len(pauses_s) - 1)
    assert (status["pid"], status["lastExit"], status["uptimeMs"]) == (None, "exit code 3", 0)
    assert status["backoffMs"] == 1000 * min(2 ** status["restarts"], 30)
    eventually("the pauses", lambda: pauses()[:len(pauses_s)] == pauses_s)
    assert time.monotonic() - began >= sum(pauses_s[:-1])
    eventually("the end of what it left behind", lambda: has_ended((tmp_path / "left").read_text().split()[0]))
    node.push("the broker serves on")
    assert node.stop() == 0
    assert set(forwarded(node)) == {"unfinished"}


def test_the_lines_of_a_child_are_cleaned_cut_and_limited(start_script, tmp_path):
    node = start_script(rf"""
        printf '\033[31mred\033[0m\007\000 text\r\n'
        echo 'now ERROR from stderr' >&2
        /usr/bin/head -c 5000 /dev/zero | /usr/bin/tr '\0' x; echo
        i=4; while [ $i -le 201 ]; do echo "line $i"; i=$((i + 1)); done
        echo 1 > written; {STAY}""")
    node.wait_for_log("line 200")
    number_in(tmp_path / "written")
    assert node.stop() == 0
    assert forwarded(node)[:3] == ["red text", "now ERROR from stderr", "x" * 4096]
    assert forwarded(node)[3:] == [f"line {number}" for number in range(4, 201)]
    assert " ERROR queen-kafka: " in node.wait_for_log("from stderr")
    assert node.wait_for_log("suppressed=").endswith("suppressed=1\n")


@pytest.mark.full
def test_suppressed_lines_are_counted_when_their_ten_seconds_are_over(start_script):
    node = start_script(f"/usr/bin/seq 250; /bin/sleep 12; echo later; {STAY}")
    assert node.wait_for_log("suppressed=").endswith("suppressed=50\n")
    node.wait_for_log("queen-kafka: later")


@pytest.mark.full
def test_an_endless_line_takes_no_memory(start_script, tmp_path):
    node = start_script(rf"/usr/bin/head -c 200000000 /dev/zero | /usr/bin/tr '\0' x; echo 1 > written; {STAY}")
    number_in(tmp_path / "written")
    assert forwarded(node) == ["x" * 4096]
    assert peak_memory_mib(process_status(node.child_pid())["PPid"]) < 120


# Its end.


def test_a_stop_signals_the_whole_group_after_the_broker_has_drained(start_script, tmp_path):
    grandchild = f"(trap '/bin/sleep 0.2; echo grandchild done; exit' TERM; echo 1 > ready; {STAY})"
    node = start_script(f"{grandchild} & wait", QUEEN_KAFKA_SHUTDOWN_GRACE_MS=HOUR_MS, QUEEN_DRAIN_MS="100")
    number_in(tmp_path / "ready")
    assert node.stop() == 0
    lines = [node.wait_for_log(text) for text in ("drained: no new clients", "grandchild done", "facade stopped")]
    assert node.log.index(lines[0]) < min(map(node.log.index, lines[1:]))


def test_a_child_and_a_grandchild_that_ignore_the_stop_are_killed_after_the_grace(start_script, tmp_path):
    node = start_script("trap '' TERM; /bin/sleep 100 & echo $! > grandchild; wait", QUEEN_KAFKA_SHUTDOWN_GRACE_MS="0")
    pids = number_in(tmp_path / "grandchild"), node.child_pid()
    assert node.stop() == 0
    assert "grace_ms=100" in node.wait_for_log("killing it")
    eventually("their end", lambda: all(map(has_ended, pids)))


def test_a_stop_does_not_wait_for_long_polls_and_keeps_what_was_acknowledged(start_node):
    node = start_node(mode="child", QUEEN_SHUTDOWN_GRACE_MS=HOUR_MS, QUEEN_KAFKA_SHUTDOWN_GRACE_MS=HOUR_MS)
    consumer, producer = node.connect(), node.connect()
    ok(producer.create(width=2))
    consumer.start_waiting({1: 0})
    producer.append(batch(b"0"))
    values = [str(number).encode() for number in range(1, 10)]
    producer.send(*(produce_request({0: batch(value)}) for value in values))
    assert node.stop() == 0
    consumer.receive_soon()
    assert 'exit="exit code 0"' in node.wait_for_log("facade stopped")
    acknowledged = {b"0"}
    for value in values:
        try:
            if produced(producer.receive())[0].error_code == 0:
                acknowledged.add(value)
        except ConnectionError:
            break
    node.restart()
    assert acknowledged <= set(node.connect().values())


def test_a_child_in_a_cluster_plans_its_stop_by_the_time_until_it_is_killed(start_script):
    cluster = {"QUEEN_KAFKA_NODE_ID": "1", "QUEEN_TOKEN": "any"}
    graces = {"QUEEN_SHUTDOWN_GRACE_MS": "60000", "QUEEN_KAFKA_SHUTDOWN_GRACE_MS": "4000"}
    node = start_script(f"echo own grace $QUEEN_SHUTDOWN_GRACE_MS; {STAY}", **cluster, **graces)
    assert "own grace 4000" in node.wait_for_log("own grace")


def test_a_child_in_a_cluster_hands_its_id_back_before_its_broker_stops(start_node):
    cluster = {"QUEEN_KAFKA_NODE_ID": "1", "QUEEN_TOKEN": "any", "QUEEN_KAFKA_CLUSTER_TTL_MS": "120000"}
    node = start_node(mode="child", QUEEN_KAFKA_SHUTDOWN_GRACE_MS=HOUR_MS, **cluster)
    group = Group(node.connect())
    eventually("its place in the cluster", lambda: group.coordinator().error_code == 0)
    assert keys(node, "qk:node:")
    assert node.stop() == 0
    with HttpNode(node.data_dir) as broker:
        assert keys(broker, "qk:node:") == {}
