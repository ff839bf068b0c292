"""Brokers whose certificate has a DNS name only, and how a broken link between them is shown."""

import contextlib
import json
import ssl
import urllib.request

import pytest
from command import Cli
from conftest import TIMEOUT_S, Broker, eventually, free_ports
from credentials import certify, openssl
from mesh_nodes import IDS, PATIENT


class TlsBroker(Broker):
    def __init__(self, data_dir, ca, settings):
        self._context = ssl.create_default_context(cafile=ca)
        super().__init__(data_dir, "https", settings)

    def get(self, target, body=None):
        data = body and json.dumps(body).encode()
        with urllib.request.urlopen(self.url + target, data, TIMEOUT_S, context=self._context) as response:
            return json.load(response)

    def link_errors(self):
        return [member.get("linkError") for member in self.get("/status")["mesh"]["members"]]


@pytest.fixture
def start_cluster(tmp_path):
    certify(tmp_path)
    (tmp_path / "names").write_text("subjectAltName=DNS:localhost")
    openssl(tmp_path, "x509", "-req", "-in", "broker.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-days", "2",
            "-extfile", "names", "-out", "broker.pem")
    with contextlib.ExitStack() as stack:

        def start(host):
            ports, nodes = free_ports(3), []
            for name, port in zip(IDS, ports, strict=True):
                nodes.append(TlsBroker(tmp_path / name, tmp_path / "ca.pem", {
                    "QUEEN_SERVER_ID": name, "QUEEN_MESH_PORT": str(port), "QUEEN_MESH_BIND_ADDR": "127.0.0.1",
                    "QUEEN_MESH_PEERS": ",".join(f"{host}:{other}" for other in ports if other != port),
                    "QUEEN_SYNC_SECRET": "what all of them know", "QUEEN_PEER_TLS_CA": tmp_path / "ca.pem",
                    "QUEEN_TLS_CERT": tmp_path / "broker.pem", "QUEEN_TLS_KEY": tmp_path / "key.pem", **PATIENT,
                }))
                stack.callback(nodes[-1].kill)
            eventually("all members", lambda: all(len(node.link_errors()) == 3 for node in nodes))
            return nodes

        yield start


def test_a_certificate_for_the_name_in_the_list_of_peers_is_accepted(start_cluster):
    node, *_ = start_cluster("localhost")
    eventually("all links", lambda: not node.get("/api/v1/ephemeral/queues?cluster=true")["failed"])
    eventually("no broken link", lambda: node.link_errors() == [None] * 3)


def test_status_and_the_check_of_health_show_a_broken_link(start_cluster, tmp_path):
    node, *_ = start_cluster("127.0.0.1")
    eventually("two broken links", lambda: sum("certificate" in (error or "") for error in node.link_errors()) == 2)
    out, _ = Cli(node.url, SSL_CERT_FILE=tmp_path / "ca.pem").run("check", "health", code=1)
    assert "the link to queen-2 is down" in out
