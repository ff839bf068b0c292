"""The packages on a clean Debian, whose systemd runs the units as they are shipped."""

import contextlib
import json
import shutil

import pytest
from conftest import eventually, private_server
from credentials import certify
from package_machine import booted
from package_release import check_readme, clean_debian, run, shared_release

from perf.lib.harness.postgres import query
from perf.lib.place import ROOT

pytestmark = pytest.mark.full

INSTALL = "apt-get install --yes --no-install-recommends --reinstall /queen.deb"
KAFKA_ROUND_TRIP = """
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
KafkaProducer(bootstrap_servers="localhost:9092").send("events", b"one", partition=0).get(60)
consumer = KafkaConsumer(bootstrap_servers="localhost:9092", auto_offset_reset="earliest", consumer_timeout_ms=60000)
consumer.assign([TopicPartition("events", 0)])
print(next(consumer).value.decode())
"""


@pytest.fixture
def root(tmp_path, tmp_path_factory):
    release = shared_release(tmp_path_factory)
    root = clean_debian(tmp_path / "root")
    shutil.copy(release.deb, root / "queen.deb")
    shutil.copy(release.tar, root / "queen.tar.gz")
    return root


@pytest.fixture
def machine(root):
    with booted(root) as machine:
        machine.run(INSTALL)
        yield machine


def push(machine, payload, *options, **where):
    body = json.dumps({"items": [{"queue": "orders", "payload": payload}]})
    machine.curl("/api/v1/push", "-d", body, *options, **where)


def stored(machine, group):
    popped = machine.curl(f"/api/v1/pop/queue/orders?consumerGroup={group}&subscriptionMode=all&batch=10&autoAck=true")
    return [message["data"] for message in popped["messages"]]


def listeners(machine):
    return {line.split()[3] for line in run(*machine.into_network, "ss", "-Hltn").splitlines()}


def test_the_installed_broker_serves_the_readme_to_this_machine_from_its_sandbox(machine):
    assert machine.show("StatusText") == "Serving on 127.0.0.1:6632"
    assert listeners(machine) == {"127.0.0.1:6632"}
    check_readme(machine.root / "usr/bin/queen", 6632, machine.into_network)
    assert json.loads(machine.run("queen status"))
    assert machine.curl("/status")["io"] == "io_uring"
    pid = machine.show("MainPID")
    assert machine.run(f"stat --format=%U /proc/{pid}; grep Seccomp: /proc/{pid}/status").split() == ["queen", "Seccomp:", "2"]
    shard = machine.run(f"grep -l queen-data-0 /proc/{pid}/task/*/comm").replace("comm", "status")
    assert machine.run(f"grep Cpus_allowed_list {shard}").split()[1].isdigit(), "it is pinned to one core"
    fed = machine.show("WatchdogTimestampMonotonic")
    eventually("the watchdog to be fed", lambda: machine.show("WatchdogTimestampMonotonic") != fed)
    for unit in "queen", "queen-kafka":
        assert machine.run(f"systemd-analyze verify --man=no {unit}.service 2>&1") == ""
        machine.run(f"systemd-analyze security --offline=yes --threshold=16 {unit}.service")


def test_an_upgrade_restarts_the_broker_and_neither_remove_nor_purge_takes_its_data(machine):
    push(machine, "kept")
    machine.configure(QUEEN_JSON_DEPTH_MAX="64")
    before = machine.show("MainPID")
    machine.run(INSTALL)
    assert machine.show("MainPID") not in (before, "0")
    assert machine.show("ActiveState", "queen-kafka") == "inactive"
    machine.run("apt-get remove --yes queen")
    assert listeners(machine) == set()
    assert "QUEEN_JSON_DEPTH_MAX" in (machine.root / "etc/queen/queen.env").read_text()
    assert "the messages stay in /var/lib/queen" in machine.run("apt-get purge --yes queen")
    assert not (machine.root / "etc/queen").exists()
    machine.run(INSTALL)
    assert stored(machine, "after") == ["kept"]


def test_a_crash_is_restarted_and_a_wrong_setting_is_not(machine):
    machine.run(f"kill -KILL {machine.show('MainPID')}")
    eventually("a restart", lambda: (machine.show("NRestarts"), machine.show("ActiveState")) == ("1", "active"))
    machine.configure(PORT="many")
    machine.run("! systemctl restart queen")
    assert (machine.show("SubState"), machine.show("ExecMainStatus")) == ("failed", "2")
    eventually("the cause in the journal", lambda: "PORT" in machine.run("journalctl --unit=queen --lines=10"))


def test_root_backs_up_restores_and_checks_the_host_without_naming_a_setting(machine):
    push(machine, "before")
    machine.run("queen backup /var/backups/queen")
    push(machine, "after")
    machine.run("systemctl stop queen; queen backup /var/backups/stopped; systemctl start queen")
    assert stored(machine, "first") == ["before", "after"]
    machine.run("systemctl stop queen; queen restore /var/backups/queen --yes; systemctl start queen")
    assert stored(machine, "second") == ["before"]
    assert "queen.service" in machine.run(f"queen doctor --pid {machine.show('MainPID')} || [ $? = 1 ]")


def test_the_sandbox_allows_tls_a_reload_the_audit_log_and_the_child(machine):
    files = machine.root / "etc/queen"

    def renew():
        certify(files)
        machine.run("chgrp queen /etc/queen/key.pem; chmod 640 /etc/queen/key.pem")

    renew()
    machine.configure(
        QUEEN_TLS_CERT="/etc/queen/broker.pem", QUEEN_TLS_KEY="/etc/queen/key.pem",
        QUEEN_AUDIT_LOG="/var/log/queen/audit.log", QUEEN_KAFKA_EMBEDDED="true",
        QUEEN_KAFKA_ADVERTISED_ADDR="localhost:9092", QUEEN_KAFKA_DEFAULT_PARTITIONS="1",
    )
    machine.run("systemctl restart queen")
    assert "0.0.0.0:9092" in listeners(machine)
    assert machine.python(KAFKA_ROUND_TRIP) == "one"
    renew()
    machine.run("systemctl reload queen")
    eventually("the reload", lambda: "reloaded the certificate" in machine.run("journalctl --unit=queen"))
    push(machine, "over TLS", "--cacert", files / "ca.pem", base="https://localhost:6632")
    machine.run("systemctl stop queen")
    assert machine.show("Result") == "success"
    eventually("an orderly stop", lambda: "queen-kafka facade stopped" in machine.run("journalctl --unit=queen"))


def test_the_unit_of_the_facade_serves_kafka_and_follows_an_upgrade(machine):
    machine.run("systemctl enable --now queen-kafka")
    assert listeners(machine) == {"127.0.0.1:6632", "127.0.0.1:9092"}
    assert machine.python(KAFKA_ROUND_TRIP) == "one"
    before = machine.show("MainPID", "queen-kafka")
    machine.run(INSTALL)
    assert machine.show("MainPID", "queen-kafka") not in (before, "0")
    machine.run("apt-get remove --yes queen")
    assert listeners(machine) == set()


def test_the_sandbox_allows_the_unix_socket_of_postgresql(root):
    with contextlib.ExitStack() as server:
        url = server.enter_context(private_server())
        port = url.split(":")[-1].split("/")[0]
        sockets, name = query(url, "SHOW unix_socket_directories"), f".s.PGSQL.{port}"
        with booted(root, f"--bind={sockets}/{name}:/run/postgresql/{name}") as machine:
            machine.run(INSTALL)
            machine.configure(DATABASE_URL=f"postgres:///postgres?host=/run/postgresql&user=queen&password=secret&port={port}")
            machine.run("systemctl restart queen")
            push(machine, "in PostgreSQL")
            assert machine.show("StatusText") == "Serving on 127.0.0.1:6632"
            server.close()
            eventually("the status to say so", lambda: "wait for the database" in machine.show("StatusText"))


def test_the_tar_file_becomes_a_service_by_the_commands_of_the_manual(root):
    page = (ROOT / "docs/operate/deploy.md").read_text()
    commands = page.split("### From the tar file")[1].split("```bash\n")[1].split("```")[0]
    with booted(root) as machine:
        machine.run(commands.replace("sudo ", "").replace("queen-0.5.0-linux-x86_64.tar.gz", "/queen.tar.gz"))
        assert listeners(machine) == {"127.0.0.1:6632"}
        push(machine, "one")
        assert machine.run("stat --format=%a /etc/queen/queen.env") == "600"
