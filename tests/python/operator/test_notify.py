"""What the broker and the facade tell a service manager, whose socket the test holds."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
import uuid
from pathlib import Path

import pytest
from conftest import TIMEOUT_S, Broker, eventually, free_ports
from kafka_facade import Facade, facade_program, is_listening

from perf.lib.harness.broker import address_settings, kafka_settings


class Manager:
    """A socket as systemd has it. It knows who has sent each message."""

    def __init__(self, name):
        self.name = str(name)
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        self.socket.bind(self.name.replace("@", "\0", 1) if self.name.startswith("@") else self.name)
        self.senders = set()

    def receive(self, within_s=TIMEOUT_S):
        """The fields of the next message, or None."""
        self.socket.settimeout(within_s)
        try:
            message, [(_, _, credentials)], _, _ = self.socket.recvmsg(4096, socket.CMSG_SPACE(12))
        except TimeoutError:
            return None
        self.senders.add(int.from_bytes(credentials[:4], sys.byteorder))
        return dict(line.split("=", 1) for line in message.decode().splitlines())

    def rest(self):
        return list(iter(lambda: self.receive(0.01), None))


class StartingBroker(Broker):
    def __init__(self, data_dir, **settings):
        [self.port] = free_ports(1)
        super().__init__(data_dir, settings={"PORT": self.port} | settings)

    def wait_until_serving(self):
        """The tests wait for what it tells its manager."""


@pytest.fixture
def manager():
    manager = Manager(f"@queen-test-{uuid.uuid4()}")
    with manager.socket:
        yield manager


@pytest.fixture
def start(tmp_path, manager):
    """Starts a broker without waiting for it."""
    with contextlib.ExitStack() as stack:
        yield lambda **settings: stack.enter_context(StartingBroker(tmp_path / "data", **{"NOTIFY_SOCKET": manager.name} | settings))


def script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return str(path)


def test_a_broker_is_ready_when_all_its_ports_serve_and_says_when_it_stops(start, manager):
    kafka, rembus, mesh = free_ports(3)
    broker = start(
        **kafka_settings(kafka), QUEEN_REMBUS_ADDR=f"127.0.0.1:{rembus}", QUEEN_MESH_PORT=str(mesh),
        QUEEN_MESH_BIND_ADDR="127.0.0.1", QUEEN_MESH_PEERS=f"127.0.0.1:{mesh}",
    )
    assert manager.receive() == {"READY": "1", "STATUS": f"Serving on 127.0.0.1:{broker.port}"}
    assert all(map(is_listening, (broker.port, kafka, rembus, mesh)))
    broker.process.terminate()
    assert manager.receive()["STOPPING"] == "1"
    assert broker.wait() == 0
    assert manager.rest() == []


def test_a_socket_may_be_a_file_and_a_long_drain_asks_for_its_time(start, tmp_path):
    manager = Manager(tmp_path / "n")
    with manager.socket:
        broker = start(NOTIFY_SOCKET=manager.name, QUEEN_DRAIN_MS="60000")
        assert manager.receive()["READY"] == "1"
        broker.process.terminate()
        assert int(manager.receive()["EXTEND_TIMEOUT_USEC"]) > 70_000_000
        assert is_listening(broker.port)


def test_a_broker_that_cannot_start_is_never_ready(start, manager):
    assert start(QUEEN_DATA_DIR="/dev/null/data").wait() == 2
    assert manager.rest() == []


def test_a_broker_waits_for_the_port_of_its_child_which_says_nothing_itself(start, manager, tmp_path):
    [port] = free_ports(1)
    gate, seen = tmp_path / "gate", tmp_path / "environment"
    held_child = script(tmp_path / "child", f"env >{seen}; until [ -e {gate} ]; do sleep 0.02; done; exec {facade_program()}")
    broker = start(QUEEN_KAFKA_EMBEDDED="true", QUEEN_KAFKA_BIN=held_child, WATCHDOG_USEC="9000000", **address_settings(port))
    eventually("the child", seen.exists)
    assert manager.receive(0.2) is None
    gate.touch()
    assert manager.receive()["READY"] == "1"
    assert is_listening(port)
    broker.process.terminate()
    assert broker.wait() == 0
    manager.rest()
    assert manager.senders == {broker.pid}
    assert "NOTIFY_SOCKET" not in seen.read_text() and "WATCHDOG" not in seen.read_text()


@pytest.mark.full
def test_a_child_that_never_listens_only_delays_the_broker(start, manager, tmp_path):
    start(QUEEN_KAFKA_EMBEDDED="true", QUEEN_KAFKA_BIN=script(tmp_path / "child", "exit 1"), **address_settings(*free_ports(1)))
    assert manager.receive()["READY"] == "1"


def test_a_broker_without_its_postgresql_is_ready_and_says_what_it_lacks(start, manager, tmp_path):
    start(PG_HOST=str(tmp_path))
    message = manager.receive()
    assert message["READY"] == "1" and message["STATUS"].endswith("durable queues wait for the database")


@pytest.mark.parametrize("name", ["relative", "vsock:nonsense", "/" + "long" * 40, "{tmp}/absent"])
def test_a_wrong_socket_costs_one_warning(tmp_path, name):
    broker = Broker(tmp_path, settings={"NOTIFY_SOCKET": name.format(tmp=tmp_path), "WATCHDOG_USEC": "1000000"})
    assert broker.stop() == 0
    assert len([line for line in broker.log if "NOTIFY_SOCKET" in line]) == 1


def test_the_watchdog_of_another_process_is_not_fed(start, manager):
    broker = start(WATCHDOG_USEC="9000000", WATCHDOG_PID=str(os.getpid()))
    assert manager.receive()["READY"] == "1"
    broker.process.terminate()
    assert manager.receive()["STOPPING"] == "1"


def test_the_watchdog_is_fed_again_and_again(start, manager):
    start(WATCHDOG_USEC="9000000")
    assert manager.receive()["READY"] == "1"
    assert [manager.receive() for _ in range(2)] == [{"WATCHDOG": "1"}] * 2


@pytest.mark.full
def test_the_watchdog_starves_while_one_shard_stands_still(start, manager):
    broker = start(WATCHDOG_USEC="9000000")
    assert [manager.receive() for _ in range(3)][1:] == [{"WATCHDOG": "1"}] * 2
    threads = Path(f"/proc/{broker.pid}/task").iterdir()
    shard = next(thread.name for thread in threads if (thread / "comm").read_text() == "queen-data-0\n")
    # This holds one thread at its next system call, and no other.
    with subprocess.Popen(["strace", "-qo/dev/null", "--inject=all:delay_enter=60s", "-p", shard]) as holder:
        deadline = time.monotonic() + TIMEOUT_S / 2
        while manager.receive(3) is not None and time.monotonic() < deadline:
            pass
        holder.send_signal(signal.SIGKILL)
    assert time.monotonic() < deadline
    assert manager.receive() == {"WATCHDOG": "1"}


def test_a_facade_is_ready_when_its_port_serves_even_without_its_broker(manager):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        with Facade(url, wait=False, NOTIFY_SOCKET=manager.name, WATCHDOG_USEC="9000000") as facade:
            assert manager.receive() == {"READY": "1", "STATUS": f"Serving on {facade.address}"}
            assert is_listening(facade.port)
            assert [manager.receive() for _ in range(2)] == [{"WATCHDOG": "1"}] * 2
            assert facade.stop() == 0
            assert manager.rest()[-1]["STOPPING"] == "1"
