"""The files in deploy/ have settings that the programs take, and agree with each other."""

import os
import re
import subprocess
from pathlib import Path

import pytest
import yaml
from credentials import SECRET, certify
from kafka_facade import facade_program

from perf.lib.place import ROOT

DEPLOY = ROOT / "deploy"
SETTINGS = set(re.findall(r"^\| `(\w+)`", (ROOT / "docs/reference/settings.md").read_text(), re.MULTILINE))
SECRETS = {"DATABASE_URL": "postgres://queen:secret@db.invalid/queen", "QUEEN_SYNC_SECRET": SECRET, "JWT_SECRET": SECRET}


def effective(command, settings, others=()):
    """What `--check-config` prints. It only warns of unknown names, so these are checked here."""
    assert set(settings) - set(others) <= SETTINGS
    checked = subprocess.run(command, env=settings, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stderr
    return dict(re.findall(r"^(\w+)=(.*)", checked.stdout, re.MULTILINE))


def check_config(program=None):
    return [program or os.environ["QUEEN_BIN"], "--check-config"]


def unit_settings(name):
    [line] = re.findall(r"^Environment=(.*)", (DEPLOY / f"systemd/{name}.service").read_text(), re.MULTILINE)
    return dict(setting.split("=") for setting in line.split())


def file_settings(name, prefix=""):
    return dict(re.findall(rf"^{prefix}(\w+)=(.*)", (DEPLOY / f"systemd/{name}.env").read_text(), re.MULTILINE))


def manifests():
    base = DEPLOY / "kubernetes/base"
    files = yaml.safe_load((base / "kustomization.yaml").read_text())["resources"]
    found = [manifest for file in files for manifest in yaml.safe_load_all((base / file).read_text())]
    return {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in found}


def pod_settings(container, pod):
    """The environment as the kubelet makes it."""
    fields, settings = {"metadata.name": pod, "metadata.namespace": "shop"}, {}
    for variable in container["env"]:
        match variable:
            case {"value": str(value)}:
                settings[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: settings[name[1]], value)
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                settings[variable["name"]] = fields[path]
            case _:
                settings[variable["name"]] = SECRETS[variable["valueFrom"]["secretKeyRef"]["key"]]
    return settings


@pytest.mark.parametrize("with_file", [True, False])
def test_the_broker_of_the_package_takes_only_local_clients(with_file):
    settings = effective(check_config(), unit_settings("queen") | (file_settings("queen") if with_file else {}))
    assert (settings["QUEEN_BIND_ADDR"], settings["QUEEN_KAFKA"]) == ("127.0.0.1", "false")


def test_the_facade_of_the_package_takes_only_local_clients():
    settings = unit_settings("queen-kafka") | file_settings("queen-kafka")
    assert effective(check_config(facade_program()), settings)["QUEEN_KAFKA_ADDR"] == "127.0.0.1:9092"


@pytest.mark.parametrize("name", ["queen", "queen-kafka"])
def test_the_examples_in_a_settings_file_work_together(name, tmp_path):
    certify(tmp_path)
    own = {"_CERT": str(tmp_path / "broker.pem"), "_KEY": str(tmp_path / "key.pem"), "_SECRET": SECRET}
    own["_CPUS"] = str(min(os.sched_getaffinity(0)))
    settings = file_settings(name, prefix="#?")
    settings |= {setting: value for setting in settings for end, value in own.items() if setting.endswith(end)}
    program = Path(os.environ["QUEEN_BIN"]).with_name(name)
    assert effective(check_config(program), settings)["QUEEN_KAFKA_SASL"] == "plain"


def test_both_units_have_the_same_sandbox():
    broker, facade = ((DEPLOY / f"systemd/{name}.service").read_text() for name in ("queen", "queen-kafka"))
    assert broker[broker.index("CapabilityBoundingSet"):] == facade[facade.index("CapabilityBoundingSet"):]


def test_the_compose_file_has_a_broker_on_its_postgresql_for_this_machine():
    services = yaml.safe_load(re.sub(r"\$\{POSTGRES_PASSWORD.*", "secret", (DEPLOY / "compose.yaml").read_text()))["services"]
    settings = effective(check_config(), services["queen"]["environment"])
    assert settings["PG_HOST"] in services
    assert settings["PG_USER"] == services["postgres"]["environment"]["POSTGRES_USER"]
    assert services["queen"]["ports"] == [f"127.0.0.1:{port}:{port}" for port in (settings["PORT"], 9092)]
    assert "ports" not in services["postgres"]
    assert settings["QUEEN_KAFKA_ADVERTISED_ADDR"] == "localhost:9092"
    inside = re.fullmatch(r"inside addr=0\.0\.0\.0:(\d+) advertised=(\w+):\1", settings["QUEEN_KAFKA_EXTRA_LISTENERS"])
    assert services[inside[2]] is services["queen"]


def test_each_pod_has_its_own_ids_and_address_and_knows_all_others():
    found = manifests()
    brokers = found["StatefulSet", "queen"]["spec"]
    headless = found["Service", brokers["serviceName"]]["spec"]
    assert headless["clusterIP"] == "None" and headless["publishNotReadyAddresses"]
    [container] = brokers["template"]["spec"]["containers"]
    command = [word.replace("/app/bin/queen", " ".join(check_config())) for word in container["command"]]
    hosts = [f"queen-{ordinal}.{brokers['serviceName']}.shop.svc.cluster.local" for ordinal in range(brokers["replicas"])]
    for ordinal, host in enumerate(hosts):
        settings = effective(command, pod_settings(container, f"queen-{ordinal}"), others=["POD_NAME", "POD_NAMESPACE"])
        assert (settings["QUEEN_SERVER_ID"], settings["QUEEN_KAFKA_NODE_ID"]) == (f"queen-{ordinal}", str(ordinal + 1))
        assert settings["QUEEN_KAFKA_ADVERTISED_ADDR"] == f"{host}:9092"
        assert settings["QUEEN_MESH_PEERS"].split(",") == hosts
    ports = {port["name"]: str(port["containerPort"]) for port in container["ports"]}
    assert ports == {"http": settings["PORT"], "mesh": settings["QUEEN_MESH_PORT"], "kafka": "9092"}
    # Leaving the Kafka cluster may take half a grace period of its own.
    stop_ms = int(settings["QUEEN_DRAIN_MS"]) + 1.5 * int(settings["QUEEN_SHUTDOWN_GRACE_MS"])
    assert stop_ms < 1000 * brokers["template"]["spec"]["terminationGracePeriodSeconds"]
