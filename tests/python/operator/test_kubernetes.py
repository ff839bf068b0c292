"""The manifests in deploy/kubernetes, under the real controllers of Kubernetes."""

import re
import time

import pytest
from conftest import eventually
from control_plane import PODS, STATEFUL_SET, ControlPlane
from shipped import DEPLOY, code_block, replaced

pytestmark = [pytest.mark.full, pytest.mark.each_runs]


@pytest.fixture
def cluster(tmp_path):
    with ControlPlane() as cluster:
        cluster.start(tmp_path)
        yield cluster


def settle(cluster, script):
    """Runs commands, and waits until three pods of the newest revision are available. Returns what happened to the pods."""
    def is_settled():
        found = cluster.call(STATEFUL_SET)
        wanted = {"observedGeneration": found["metadata"]["generation"], "updatedReplicas": 3, "availableReplicas": 3}
        return wanted.items() <= found["status"].items()

    cluster.events.clear()
    cluster.shell(script)
    eventually("three available pods", is_settled)
    return [event[1:] for event in cluster.events]


def wake_controller(cluster):
    return cluster.call(STATEFUL_SET, "PATCH", {"metadata": {"annotations": {"second": str(int(time.time()))}}})


def one_at_a_time(*numbers):
    return [(event, f"queen-{number}") for number in numbers for event in ("stopped", "ready")]


def test_a_rollout_waits_before_it_stops_the_next_broker(cluster):
    # It begins with the manifests of a release that had parallel pods, which are replaced as the manual says.
    settle(cluster, "kubectl kustomize deploy/kubernetes/base | sed s/OrderedReady/Parallel/ | kubectl apply -f -")
    orphan = "kubectl delete statefulset queen --cascade=orphan\n"
    assert settle(cluster, orphan + code_block("deploy.md", "kubectl apply -k")) == []

    cluster.head_start_s = 0
    cluster.shell("kubectl apply -k deploy/kubernetes/io-uring")
    eventually("the first new pod", lambda: len(cluster.events) >= 2)
    cluster.head_start_s = ControlPlane.head_start_s
    # The controller keeps one timer for the set, so by itself it may look only after twice minReadySeconds.
    eventually("the next pod's stop", lambda: wake_controller(cluster) and len(cluster.events) >= 3)
    eventually("the other pods", lambda: len(cluster.events) == 6)
    assert [event[1:] for event in cluster.events] == one_at_a_time(2, 1, 0)
    assert cluster.events[2][0] - cluster.events[1][0] >= 40


def test_the_commands_in_the_spools_overlay_give_every_running_pod_a_volume(cluster):
    settle(cluster, code_block("deploy.md", "kubectl apply -k"))
    commands = "".join(re.findall(r"(?m)^#   (.*\n)", (DEPLOY / "kubernetes/spool/kustomization.yaml").read_text()))
    wait = f"sleep {cluster.call(STATEFUL_SET)['spec']['minReadySeconds']}"
    assert settle(cluster, replaced(commands, {wait: ""})) == one_at_a_time(0, 1, 2)
    volumes = [volume for pod in cluster.call(PODS)["items"] for volume in pod["spec"]["volumes"]]
    claims = [volume["persistentVolumeClaim"]["claimName"] for volume in volumes if volume["name"] == "spool"]
    assert claims == [f"spool-queen-{number}" for number in range(3)]
