"""Client certificates on the HTTP port and on the Kafka port."""

import http.client
import json
import signal
import ssl
import subprocess
import urllib.parse
from datetime import UTC, datetime, timedelta

import pytest
import websockets
from confluent_kafka import Producer
from conftest import TIMEOUT_S, eventually
from credentials import certify
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from kafka_batches import batch
from kafka_wire import TOPIC, Code, Wire, fetch_request, ok, request
from logins import ALL_MECHANISMS, PASSWORD, Scram, certify_client, is_served, kafka_tls
from rembus_link import OK, REFUSED, Link
from tls_brokers import TlsBroker
from users import OPERATOR_KEY, USERS, Operator

# As OpenSSL takes a subject, and as Kafka writes it.
SUBJECTS = {
    "/O=shop/CN=ann": "CN=ann,O=shop",
    "/CN=ann/O=shop": "O=shop,CN=ann",
    "/DC=org/C=CH/ST=ZH/L=Zürich/street=Weg 1/OU=Sales, Inc./UID=7/CN= #1=<zoë>;":
        r"CN=\ \#1\=\<zoë\>\;,UID=7,OU=Sales\, Inc.,STREET=Weg 1,L=Zürich,ST=ZH,C=CH,DC=org",
    "/CN=a+OU=bb/serialNumber=1/emailAddress=a@b.c": "1.2.840.113549.1.9.1=#16056140622e63,2.5.4.5=#130131,CN=a+OU=bb",
}
PRINT_SUBJECTS = """
import java.io.*;
import java.security.cert.*;

class Subjects {
    public static void main(String[] files) throws Exception {
        for (var file : files) {
            var certificate = CertificateFactory.getInstance("X.509").generateCertificate(new FileInputStream(file));
            System.out.write((((X509Certificate) certificate).getSubjectX500Principal().getName() + "\\n").getBytes("UTF-8"));
        }
    }
}
"""


@pytest.fixture
def ca(tmp_path):
    certify(tmp_path)
    return tmp_path / "ca.pem"


@pytest.fixture
def ann(ca):
    return certify_client(ca.parent, "ann", "/O=shop/CN=ann")


@pytest.fixture
def start(start_node, ca):
    return lambda **more: start_node(ca=ca, **USERS | kafka_tls(ca.parent) | {"QUEEN_KAFKA_TLS_CLIENT_CA": ca} | more)


@pytest.fixture
def stranger(ca, tmp_path_factory):
    """Ann's subject from another authority, and the file of that."""
    other = tmp_path_factory.mktemp("authority")
    certify(other)
    return certify_client(ca.parent, "stranger", "/O=shop/CN=ann", signer=other), other / "ca.pem"


def test_a_certificate_is_the_user_that_lists_its_subject_until_that_ends(start, ca):
    node = start()
    operator = Operator(node.url)
    for number, (subject, written) in enumerate(SUBJECTS.items()):
        context = certify_client(ca.parent, "client", subject)
        assert Wire(node.port, context).create(f"topic-{number}").error_code == Code.TOPIC_AUTHORIZATION_FAILED
        operator.add_user(f"user-{number}", subjects=[written], roles=["admin"])
        wire = Wire(node.port, context)
        ok(wire.create(f"topic-{number}"))
    operator.ok("PUT", f"/api/v1/access/users/user-{number}", {"subjects": []})
    assert wire.gets_closed()


@pytest.mark.full
def test_java_writes_these_subjects_in_the_same_way(ca):
    for number, subject in enumerate(SUBJECTS):
        certify_client(ca.parent, str(number), subject)
    (ca.parent / "Subjects.java").write_text(PRINT_SUBJECTS)
    command = ["java", "Subjects.java", *(f"{number}.pem" for number in range(len(SUBJECTS)))]
    assert subprocess.check_output(command, cwd=ca.parent).decode().splitlines() == list(SUBJECTS.values())


def test_a_published_client_with_an_unlisted_certificate_has_the_rules_of_its_subject(start, ca, ann):
    node = start()
    for operation in "create", "write":
        Operator(node.url).allow("CN=ann,O=shop", operation, TOPIC)
    wire, errors = Wire(node.port, ann), []
    ok(wire.create())
    assert wire.fetch().error_code == Code.TOPIC_AUTHORIZATION_FAILED
    producer = Producer({
        "bootstrap.servers": node.address, "security.protocol": "SSL", "ssl.ca.location": str(ca),
        "ssl.certificate.location": str(ca.with_name("ann.pem")), "ssl.key.location": str(ca.with_name("ann.key")),
    })
    producer.produce(TOPIC, b"a", on_delivery=lambda error, _: errors.append(error))
    producer.flush(TIMEOUT_S)
    assert errors == [None]


def test_a_certificate_that_expires_closes_its_connection(start, ca, ann):
    node, path = start(), ca.with_name("ann.pem")
    held, now = x509.load_pem_x509_certificate(path.read_bytes()), datetime.now(UTC)
    brief = x509.CertificateBuilder(held.issuer, held.subject, held.public_key(), 1, now, now + timedelta(seconds=4))
    signer = serialization.load_pem_private_key(ca.with_name("ca.key").read_bytes(), None)
    path.write_bytes(brief.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    ann.load_cert_chain(path, ca.with_name("ann.key"))
    wire = Wire(node.port, ann)
    assert is_served(wire) and wire.gets_closed() and not is_served(Wire(node.port, ann))


def test_the_first_request_of_a_certificate_may_be_large(start, ann):
    node = start()
    Operator(node.url).add_user("ann", subjects=["CN=ann,O=shop"], roles=["admin"])
    ok(Wire(node.port, ann).create())
    Wire(node.port, ann).append(batch(b"x" * 200_000))


def test_a_listener_without_sasl_serves_nobody_without_a_trusted_certificate(start, ca, ann, stranger):
    node = start()
    nameless = certify_client(ca.parent, "nameless", "/")
    assert [is_served(Wire(node.port, context)) for context in (ann, stranger[0], nameless)] == [True, False, False]
    wire = node.connect()
    ok(wire.ask(request("ApiVersions")))
    assert not is_served(wire)
    eventually("the hint", lambda: any("need a certificate from its client CA" in line for line in node.log))


def test_sighup_reads_the_authorities_again(start, ca, ann, stranger):
    authorities = ca.with_name("authorities.pem")
    authorities.write_text(ca.read_text())
    node = start(QUEEN_KAFKA_TLS_CLIENT_CA=authorities)
    authorities.write_text(stranger[1].read_text())
    node.process.send_signal(signal.SIGHUP)
    eventually("the reload", lambda: any("SIGHUP: reloaded" in line for line in node.log))
    assert [is_served(Wire(node.port, context)) for context in (ann, stranger[0])] == [False, True]


def test_a_sasl_login_wins_over_a_certificate_and_needs_none(start, ann):
    node = start(QUEEN_KAFKA_SASL=ALL_MECHANISMS)
    operator = Operator(node.url)
    operator.add_user("ann", subjects=["CN=ann,O=shop"], roles=["admin"])
    operator.add_user("bob", password=PASSWORD, roles=["read-only"])
    ok(node.connect(OPERATOR_KEY).create())
    as_ann, as_bob, halfway = (Wire(node.port, ann) for _ in range(3))
    ok(Scram("bob").log_in(as_bob))
    assert [wire.produce(batch(b"a")).error_code for wire in (as_ann, as_bob)] == [0, Code.TOPIC_AUTHORIZATION_FAILED]
    ok(Scram("bob").start(halfway))
    assert not is_served(halfway)
    assert "cannot change its user" in Scram("bob").log_in(as_ann).error_message


@pytest.fixture
def broker(ca, monkeypatch):
    """A broker whose HTTP port takes certificates."""
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    with TlsBroker(ca.parent, **USERS, QUEEN_TLS_CLIENT_CA=ca) as broker:
        yield broker


def test_over_http_a_certificate_is_a_credential_and_a_token_wins(broker, ca, ann, stranger):
    def push(context, key=None):
        connection = http.client.HTTPSConnection(urllib.parse.urlsplit(broker.url).netloc, timeout=TIMEOUT_S, context=context)
        body = json.dumps({"items": [{"queue": TOPIC, "payload": 1}]})
        connection.request("POST", "/api/v1/push", body, {"authorization": f"Bearer {key}"} if key else {})
        return connection.getresponse().status

    operator, without = Operator(broker.url), ssl.create_default_context(cafile=ca)
    assert [push(without), push(ann)] == [401, 403]
    operator.add_user("ann", subjects=["CN=ann,O=shop"], roles=["read-write"])
    assert [push(ann), push(ann, operator.add_user("bob").key), push(ann, "wrong")] == [201, 403, 401]
    with pytest.raises((ssl.SSLError, ConnectionError)):
        push(stranger[0])


async def test_a_rembus_link_has_the_rights_of_its_certificate(broker, ann):
    Operator(broker.url).allow("CN=ann,O=shop", "read", TOPIC)
    link = await Link.open(broker, ssl=ann)
    assert [(await link.command("subscribe", topic))[2] for topic in (TOPIC, "other")] == [OK, REFUSED]
    await link.socket.close()


async def test_a_removed_authority_ends_its_connections_in_every_protocol(start, ca, ann, stranger, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    authorities = ca.with_name("authorities.pem")
    authorities.write_text(ca.read_text() + stranger[1].read_text())
    node = start(QUEEN_KAFKA_TLS_CLIENT_CA=authorities)
    with TlsBroker(ca.parent, "https", **USERS, QUEEN_TLS_CLIENT_CA=authorities) as broker:
        for server in node, broker:
            Operator(server.url).add_user("ann", subjects=["CN=ann,O=shop"], roles=["admin"])
        contexts, address = (ann, stranger[0], stranger[0]), urllib.parse.urlsplit(broker.url).netloc
        wires = [Wire(node.port, context) for context in contexts]
        assert all(map(is_served, wires))
        ok(wires[0].create())
        wires[2].send(fetch_request({0: 0}, max_wait_ms=3_600_000))
        connections = [http.client.HTTPSConnection(address, timeout=20, context=context) for context in contexts]
        for connection in connections:
            # Enough for it to move to the shard of the queue.
            for _ in range(100):
                connection.request("GET", "/api/v1/ephemeral/pop?queue=q")
                connection.getresponse().read()
        for connection in connections[2], connections[0]:
            connection.request("GET", "/api/v1/ephemeral/pop?queue=q&wait=true&autoAck=true&timeout=80000")
        eventually("both pops", lambda: Operator(broker.url).ok("GET", "/status")["parked"] == 2)
        links = [await Link.open(broker, ssl=context) for context in contexts[:2]]

        authorities.write_text(ca.read_text())
        for server in node, broker:
            server.process.send_signal(signal.SIGHUP)
            server.logged("SIGHUP: reloaded")
        Operator(broker.url).ok("POST", "/api/v1/ephemeral/push", {"queue": "q", "messages": [{"payload": 1}]})
        assert [connection.sock.recv(1) for connection in connections[:0:-1]] == [b"", b""]
        assert json.load(connections[0].getresponse())["messages"]
        assert is_served(wires[0]) and wires[1].gets_closed() and wires[2].gets_closed()
        with pytest.raises(websockets.ConnectionClosed):
            await links[1].receive()
        assert (await links[0].command("subscribe", TOPIC))[2] == OK
        await links[0].socket.close()


def test_a_subject_matches_as_tools_print_it_and_the_exact_one_wins(broker, ca):
    context = certify_client(ca.parent, "client", "/O=Sales, Inc./CN=ann/emailAddress=a@b.c")
    keytool, exact = 'EMAILADDRESS=a@b.c, CN=ann, O="Sales, Inc."', r"1.2.840.113549.1.9.1=#16056140622e63,CN=ann,O=Sales\, Inc."
    openssl = r"subject=emailAddress = a@b.c, CN = ann, O = Sales\, Inc."
    connection = http.client.HTTPSConnection(urllib.parse.urlsplit(broker.url).netloc, timeout=TIMEOUT_S, context=context)

    def push():
        connection.request("POST", "/api/v1/ephemeral/push", json.dumps({"queue": "q", "messages": [{"payload": "x" * 999}]}))
        return connection.getresponse().read().decode()

    operator = Operator(broker.url)
    operator.add_user("reversed", subjects=['O="Sales, Inc.", CN=ann, EMAILADDRESS=a@b.c'])
    operator.allow(keytool, "write", "q")
    operator.set_quota(keytool, producerByteRate=1)
    assert "pushed" in push() and "client quota" in push()
    operator.set_quota(keytool)
    operator.deny(openssl, "write", "q")
    assert "a rule denies it" in push() and operator.ok("GET", "/api/v1/access/rules")["total"] == 2
    assert [len(operator.remove_rules(name)) for name in (exact, keytool, openssl)] == [0, 1, 1]
    assert "no rule or role" in push()

    ann = operator.add_user("ann", subjects=[keytool])
    assert "User:ann needs Write" in push()
    operator.allow("ann", "alter", resource_type="cluster")
    for caller, subject in (ann, exact), (operator, openssl):
        assert caller.call("POST", "/api/v1/access/users", {"name": "bob", "subjects": [subject]})[0] == 409
    operator.add_user("bob", subjects=[exact])
    assert "User:bob" in push()
    operator.remove_user("bob")
    assert "User:ann" in push() and "revoked" not in push()


@pytest.mark.parametrize("prefix", ["QUEEN_TLS", "QUEEN_KAFKA_TLS"])
def test_a_client_ca_needs_users_tls_and_a_file_with_certificates(boot_error, ca, prefix):
    name, users = f"{prefix}_CLIENT_CA", USERS | {"QUEEN_KAFKA_SASL": "plain"}
    tls = {f"{prefix}_CERT": ca.with_name("broker.pem"), f"{prefix}_KEY": ca.with_name("key.pem")}
    for settings, cause in [
        (tls | {name: ca}, "QUEEN_USERS true"),
        (users | {name: ca}, f"{prefix}_CERT set too"),
        (users | tls | {name: ca.with_name("key.pem")}, "contains no PEM certificate"),
    ]:
        error = boot_error(**settings)
        assert name in error and cause in error


def test_a_facade_refuses_a_client_ca(boot_error, ca):
    child = {"QUEEN_KAFKA": "false", "QUEEN_KAFKA_EMBEDDED": "true", "QUEEN_KAFKA_TLS_CLIENT_CA": ca}
    assert "unset for a facade" in boot_error(**USERS, **kafka_tls(ca.parent), **child)
