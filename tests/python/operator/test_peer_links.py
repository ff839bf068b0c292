"""Brokers whose certificate has a DNS name only, and how a broken link between them is shown."""

import contextlib

import pytest
from command import Cli
from conftest import eventually
from credentials import certify, openssl
from mesh_nodes import IDS, PATIENT
from tls_brokers import TlsBroker

from perf.lib.harness.broker import mesh_settings


def link_errors(node):
    return [member.get("linkError") for member in node.get("/status")["mesh"]["members"]]


@pytest.fixture
def start_cluster(tmp_path):
    certify(tmp_path)
    (tmp_path / "names").write_text("subjectAltName=DNS:localhost")
    openssl(tmp_path, "x509", "-req", "-in", "broker.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-days", "2",
            "-extfile", "names", "-out", "broker.pem")
    with contextlib.ExitStack() as stack:

        def start(host):
            shared = PATIENT | {"QUEEN_PEER_TLS_CA": tmp_path / "ca.pem"}
            members = zip(IDS, mesh_settings(IDS, host=host), strict=True)
            nodes = [stack.enter_context(TlsBroker(tmp_path, name, **mesh, **shared)) for name, mesh in members]
            eventually("all members", lambda: all(len(link_errors(node)) == 3 for node in nodes))
            return nodes

        yield start


def test_a_certificate_for_the_name_in_the_list_of_peers_is_accepted(start_cluster):
    node, *_ = start_cluster("localhost")
    eventually("all links", lambda: not node.get("/api/v1/ephemeral/queues?cluster=true")["failed"])
    eventually("no broken link", lambda: link_errors(node) == [None] * 3)


def test_status_and_the_check_of_health_show_a_broken_link(start_cluster, tmp_path):
    node, *_ = start_cluster("127.0.0.1")
    eventually("two broken links", lambda: sum("certificate" in (error or "") for error in link_errors(node)) == 2)
    out, _ = Cli(node.url, SSL_CERT_FILE=tmp_path / "ca.pem").run("check", "health", code=1)
    assert "the link to queen-2 is down" in out
