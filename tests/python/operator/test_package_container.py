"""deploy/seccomp.json under runc, which Docker and Kubernetes use. The container has the image's layout.

Here a call that the profile lacks kills the process, so that none fails unnoticed.
"""

import json
import os
import shutil
import subprocess
import time
import uuid

import pytest
from conftest import TIMEOUT_S, eventually, free_ports
from credentials import certify
from kafka_batches import batch
from kafka_facade import is_listening
from kafka_wire import Wire, ok
from package_release import clean_debian, run, shared_release

from perf.lib.harness.broker import address_settings
from perf.lib.place import ROOT

pytestmark = pytest.mark.full

USER = 10001


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    root = clean_debian(tmp_path_factory.mktemp("image") / "root")
    (root / "app/data").mkdir(parents=True)
    run("tar", "-xf", shared_release(tmp_path_factory).tar, "-C", root / "app", "--strip-components=1")
    certify(root / "app")
    os.chown(root / "app/key.pem", USER, USER)
    yield root
    shutil.rmtree(root)


class Container:
    """It has this machine's network, and nothing else of it."""

    def __init__(self, image, bundle, command, settings, new_privileges=False, kills=True):
        self._name = f"queen-test-{uuid.uuid4().hex}"
        self._runc = ["runc", "--root", bundle / "state"]
        (bundle / "data").mkdir(parents=True)
        os.chown(bundle / "data", USER, USER)
        run("runc", "spec", cwd=bundle)
        config = json.loads((bundle / "config.json").read_text())
        environment = {"PATH": "/app/bin:/usr/bin", "QUEEN_DATA_DIR": "/app/data/store", **settings}
        config["root"] = {"path": str(image), "readonly": True}
        config["mounts"].append({"destination": "/app/data", "source": str(bundle / "data"), "options": ["bind"]})
        config["process"] = {
            "args": command, "cwd": "/app", "env": [f"{name}={value}" for name, value in environment.items()],
            "user": {"uid": USER, "gid": USER}, "capabilities": {}, "noNewPrivileges": not new_privileges,
        }
        linux = config["linux"]
        linux["namespaces"].remove({"type": "network"})
        linux["seccomp"] = json.loads((ROOT / "deploy/seccomp.json").read_text())
        if kills:
            linux["seccomp"] = {"defaultAction": "SCMP_ACT_KILL_PROCESS", "syscalls": linux["seccomp"]["syscalls"]}
        (bundle / "config.json").write_text(json.dumps(config))
        self.process = subprocess.Popen([*self._runc, "run", self._name], cwd=bundle, stdin=subprocess.DEVNULL)

    def exec(self, *command):
        return run(*self._runc, "exec", self._name, *command)

    def wait_for(self, port):
        eventually("the port", lambda: self.process.poll() is not None or is_listening(port))
        assert self.process.poll() is None

    def signal(self, name):
        run(*self._runc, "kill", self._name, name)

    def remove(self):
        run(*self._runc, "delete", "--force", self._name)
        self.process.wait(TIMEOUT_S)


@pytest.fixture
def start(image, tmp_path):
    containers = []

    def start(command, settings, **options):
        containers.append(Container(image, tmp_path / str(len(containers)), command, settings, **options))
        return containers[-1]

    yield start
    for container in containers:
        container.remove()


@pytest.mark.parametrize(("store", "kafka", "io"), [
    ("sqlite", "QUEEN_KAFKA", "io_uring"),
    ("sqlite", "QUEEN_KAFKA_EMBEDDED", "epoll"),
    ("postgres", "QUEEN_KAFKA", "epoll"),
    ("postgres", "QUEEN_KAFKA_EMBEDDED", "io_uring"),
])
def test_the_profile_has_every_call_of_a_broker_and_its_commands(request, start, image, store, kafka, io):
    http, kafka_port, mesh = free_ports(3)
    url = f"https://localhost:{http}"
    settings = {
        "PORT": http, "QUEEN_BIND_ADDR": "127.0.0.1", "QUEEN_IO": io, kafka: "true", **address_settings(kafka_port),
        "QUEEN_TLS_CERT": "broker.pem", "QUEEN_TLS_KEY": "key.pem", "SSL_CERT_FILE": "ca.pem", "QUEEN_URL": url,
        "QUEEN_MESH_BIND_ADDR": "127.0.0.1", "QUEEN_MESH_PORT": mesh, "QUEEN_MESH_PEERS": f"localhost:{mesh}",
        "QUEEN_AUDIT_LOG": "/app/data/audit.log", "RETENTION_INTERVAL_MS": 1000,
    }
    if store == "postgres":
        settings["DATABASE_URL"] = request.getfixturevalue("database").replace("127.0.0.1", "localhost") + "?sslmode=require"
    # Docker allows new privileges by default. runc then loads the profile earlier, and makes more calls under it.
    broker = start(["sh", "-c", "exec ./bin/queen"], settings, new_privileges=io == "epoll")
    broker.wait_for(http)
    broker.wait_for(kafka_port)

    def curl(target, *options):
        return json.loads(run("curl", "--fail-with-body", "-sS", "--cacert", image / "app/ca.pem", url + target, *options))

    wire = Wire(kafka_port)
    ok(wire.create())
    # The second is large enough to lie outside of the database's rows.
    values = [b"small", os.urandom(200_000)]
    for value in values:
        wire.append(batch(value))
    assert wire.values() == values
    curl("/api/v1/ephemeral/push", "-d", '{"queue":"q","messages":[{"payload":1}]}')
    assert curl("/status")["io"] == io
    for route in "live", "slow":
        assert curl(f"/api/v1/{route}")["serverId"]
    broker.signal("HUP")
    broker.exec("queen", "check", "health")
    broker.exec("queen", "status")
    broker.exec("sh", "-c", "queen doctor || [ $? = 1 ]")
    if store == "sqlite":
        broker.exec("queen", "backup", "/app/data/backup")
        broker.exec("sh", "-c", "QUEEN_DATA_DIR=/app/data/restored queen restore /app/data/backup --yes")
    ok(wire.delete())
    # What runs by the clock has to have its turn.
    time.sleep(2)
    assert curl("/status")["kafka"].get("restarts", 0) == 0
    broker.signal("TERM")
    assert broker.process.wait(TIMEOUT_S) == 0


def test_the_profile_as_it_is_shipped_refuses_what_the_broker_does_not_need(start, capfd):
    assert start(["unshare", "--user", "true"], {}, kills=False).process.wait(TIMEOUT_S) == 1
    assert "Function not implemented" in capfd.readouterr().err
