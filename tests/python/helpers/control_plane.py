"""A real API server and controller manager of Kubernetes on loopback, and a thread in place of the scheduler and the kubelet."""

import contextlib
import datetime
import json
import os
import ssl
import subprocess
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

from conftest import TIMEOUT_S
from credentials import SECRET, certify
from shipped import program

from perf.lib.harness.children import HOST, Child, free_ports
from perf.lib.place import ROOT

PODS = "api/v1/namespaces/default/pods"
STATEFUL_SET = "apis/apps/v1/namespaces/default/statefulsets/queen"


class ControlPlane(contextlib.ExitStack):
    """Its pods run nothing, and are ready at once. `events` has (time, "ready" or "stopped", pod), in order."""

    # How long ago a new pod claims to have become ready. That saves the waits for minReadySeconds.
    head_start_s = 3600

    def start(self, directory):
        certify(directory)
        self.events, self._tls = [], ssl.create_default_context(cafile=directory / "ca.pem")
        ports = free_ports(3, self)
        etcd, peer, self._url = f"http://{HOST}:{ports[0]}", f"http://{HOST}:{ports[1]}", f"https://{HOST}:{ports[2]}"
        (directory / "tokens").write_text(f"{SECRET},admin,admin,system:masters\n")
        (directory / "kubeconfig").write_text(json.dumps({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "clusters": [{"name": "test", "cluster": {"server": self._url, "certificate-authority": "ca.pem"}}],
            "users": [{"name": "test", "user": {"token": SECRET}}],
        }))
        self._environment = {
            "KUBECONFIG": str(directory / "kubeconfig"), "HOME": str(directory),
            "PATH": f"{os.path.dirname(program('kubectl'))}:{os.defpath}",
        }
        self._run("etcd", data_dir=directory / "etcd", listen_client_urls=etcd, advertise_client_urls=etcd, listen_peer_urls=peer)
        certificate, key = directory / "broker.pem", directory / "key.pem"
        server = self._run(
            "kube-apiserver", etcd_servers=etcd, bind_address=HOST, secure_port=ports[2], advertise_address=HOST,
            endpoint_reconciler_type="none", tls_cert_file=certificate, tls_private_key_file=key,
            token_auth_file=directory / "tokens", service_cluster_ip_range="192.0.2.0/24", service_account_issuer=self._url,
            service_account_key_file=certificate, service_account_signing_key_file=key,
        )
        server.wait_until(self._has_namespace)
        self.shell("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
        self._run(
            "kube-controller-manager", kubeconfig=directory / "kubeconfig", secure_port=0, leader_elect="false",
            controllers="statefulset,garbagecollector,serviceaccount", flex_volume_plugin_dir=directory,
        )
        self._stopping = threading.Event()
        self.callback(self.enter_context(ThreadPoolExecutor(1)).submit(self._play_kubelet).result)
        self.callback(self._stopping.set)

    def shell(self, script):
        """Runs commands in the repository, with a kubectl that knows only this cluster."""
        subprocess.run(["bash", "-ec", script], cwd=ROOT, env=self._environment, timeout=3 * TIMEOUT_S, check=True)

    def call(self, path, method="GET", body=None):
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": f"Bearer {SECRET}", "content-type": content_type}
        request = urllib.request.Request(f"{self._url}/{path}", body and json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, timeout=TIMEOUT_S, context=self._tls) as response:
            return json.load(response)

    def _has_namespace(self):
        time.sleep(0.2)
        with contextlib.suppress(OSError):
            return self.call("api/v1/namespaces/default")
        return None

    def _run(self, name, **flags):
        command = [program(name), *(f"--{flag.replace('_', '-')}={value}" for flag, value in flags.items())]
        child = Child(name, command, self._environment)
        # pytest shows the output only for tests that fail.
        self.callback(lambda: print(f"--- {name}\n{''.join(child.log[-30:])}"))
        self.callback(child.kill)
        return child

    def _play_kubelet(self):
        while not self._stopping.wait(0.3):
            for pod in self.call(PODS)["items"]:
                self._advance(pod, pod["metadata"]["name"])

    def _advance(self, pod, name):
        if "deletionTimestamp" in pod["metadata"]:
            self.events.append((time.time(), "stopped", name))
            self.call(f"{PODS}/{name}", "DELETE", {"gracePeriodSeconds": 0})
        elif "nodeName" not in pod["spec"]:
            self.call(f"{PODS}/{name}/binding", "POST", {"metadata": {"name": name}, "target": {"name": "node"}})
            # Kubernetes keeps whole seconds.
            now_s = int(time.time())
            since = datetime.datetime.fromtimestamp(now_s - self.head_start_s, datetime.UTC).isoformat()
            ready = {"type": "Ready", "status": "True", "lastTransitionTime": since}
            self.events.append((now_s, "ready", name))
            self.call(f"{PODS}/{name}/status", "PATCH", {"status": {"phase": "Running", "conditions": [ready]}})
