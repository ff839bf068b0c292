"""The broker under strace and valgrind. test_package_container.py has deploy/seccomp.json under runc."""

import json
import os
import re
import shutil
import signal
import subprocess

import pytest
from conftest import TIMEOUT_S, Broker, eventually, free_ports
from credentials import certify
from kafka_batches import batch
from kafka_facade import is_listening
from kafka_wire import Wire, ok

from perf.lib.harness.broker import address_settings
from perf.lib.place import ROOT

# Without root's capabilities, as in a container.
AS_USER = [shutil.which("unshare"), "--map-user=1000", "--map-group=1000"]
# A load average of zero. On a busy machine, TLS handshakes would not get their thread of the lowest priority.
IDLE_MACHINE = "--inject=sysinfo:poke_exit=@arg1=" + "00" * 16


@pytest.mark.parametrize("kafka", ["QUEEN_KAFKA", "QUEEN_KAFKA_EMBEDDED"])
def test_the_seccomp_profile_names_every_call_that_is_made(tmp_path, monkeypatch, kafka):
    certify(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    [port] = free_ports(1)
    settings = {
        "PATH": os.environ["PATH"], kafka: "true", **address_settings(port),
        "QUEEN_TLS_CERT": tmp_path / "broker.pem", "QUEEN_TLS_KEY": tmp_path / "key.pem",
        "QUEEN_AUDIT_LOG": tmp_path / "audit.log", "SSL_CERT_FILE": tmp_path / "ca.pem",
    }
    strace = ["strace", "--daemonize", "-ff", "--raw=all", IDLE_MACHINE, "-o", tmp_path / "calls"]
    traced = [*AS_USER, *strace, os.environ["QUEEN_BIN"]]
    broker = Broker(tmp_path / "data", "https", settings, program=traced[0], arguments=traced[1:])

    def command(*arguments, data="data", statuses=(0,)):
        environment = settings | {"QUEEN_URL": broker.url, "QUEEN_DATA_DIR": tmp_path / data}
        ended = subprocess.run([*traced, *arguments], env=environment, capture_output=True, timeout=TIMEOUT_S, check=False)
        assert ended.returncode in statuses, ended.stderr

    # A backup into a directory that cannot be listed is synced in another way.
    unlisted = tmp_path / "unlisted"
    unlisted.mkdir(0o300)
    try:
        eventually("the Kafka port", lambda: is_listening(port))
        wire, values = Wire(port), [b"small", os.urandom(200_000)]
        ok(wire.create())
        for value in values:
            wire.append(batch(value))
        assert wire.values() == values
        broker.process.send_signal(signal.SIGHUP)
        command("status")
        command("doctor", statuses=(0, 1, 2))
        command("backup", unlisted / "backup")
        command("restore", unlisted / "backup", "--yes", data="restored")
        ok(wire.delete())
        assert broker.stop() == 0
    finally:
        broker.kill()
        unlisted.chmod(0o700)

    made = {name for file in tmp_path.glob("calls.*") for name in re.findall(r"(?m)^(\w+)\(", file.read_text())}
    assert {"setpriority", "syncfs"} <= made, "the rare paths were taken"
    rules = json.loads((ROOT / "deploy/seccomp.json").read_text())["syscalls"]
    assert made - {name for rule in rules for name in rule["names"]} == set()


@pytest.mark.full
def test_the_broker_runs_under_valgrind(tmp_path):
    valgrind = shutil.which("valgrind")
    assert valgrind, "./test --full kernels installs it"
    # valgrind lets no other thread run while one waits in a ring.
    arguments, settings = ["--tool=none", os.environ["QUEEN_BIN"]], {"QUEEN_IO": "epoll"}
    broker = Broker(tmp_path, settings=settings, program=valgrind, arguments=arguments)
    assert broker.stop() == 0
