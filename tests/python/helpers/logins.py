"""Logs in at the Kafka port by hand: with SCRAM, or with a certificate."""

import base64
import hashlib
import hmac
import os
import ssl

from credentials import CURVE, openssl
from kafka_wire import frame, metadata_request, ok, request

SHA_256, SHA_512 = MECHANISMS = "SCRAM-SHA-256", "SCRAM-SHA-512"
PASSWORD = "pässword, with=signs and ﬁ"
ALL_MECHANISMS = "plain,oauthbearer,scram-sha-256,scram-sha-512"


def text(data):
    return base64.b64encode(data).decode()


class Scram:
    """A client's side of one exchange."""

    def __init__(self, name, password=PASSWORD, mechanism=SHA_256, header="n,,", extensions=""):
        self.mechanism, self._hash = mechanism, mechanism.removeprefix("SCRAM-").replace("-", "").lower()
        self.nonce, self._password, self._header = os.urandom(12).hex(), password, header
        self._bare = f"n={name.replace('=', '=3D').replace(',', '=2C')},r={self.nonce}{extensions}"
        self.first = (header + self._bare).encode()

    def final(self, challenge, nonce=lambda combined: combined):
        """The second message. Afterwards `signature` is the answer that proves the broker."""
        parts = dict(part.split("=", 1) for part in challenge.decode().split(","))
        assert parts["r"].startswith(self.nonce) and parts["r"] != self.nonce
        salted = hashlib.pbkdf2_hmac(self._hash, self._password.encode(), base64.b64decode(parts["s"]), int(parts["i"]))
        unsigned = f"c={text(self._header.encode())},r={nonce(parts['r'])}"
        signed = f"{self._bare},{challenge.decode()},{unsigned}".encode()
        client_key, server_key = (hmac.digest(salted, name, self._hash) for name in (b"Client Key", b"Server Key"))
        signature = hmac.digest(hashlib.new(self._hash, client_key).digest(), signed, self._hash)
        self.signature = f"v={text(hmac.digest(server_key, signed, self._hash))}".encode()
        return f"{unsigned},p={text(bytes(a ^ b for a, b in zip(client_key, signature, strict=True)))}".encode()

    def start(self, wire):
        ok(wire.ask(request("SaslHandshake", mechanism=self.mechanism)))
        return authenticate(wire, self.first)

    def log_in(self, wire, **options):
        """Returns the last answer."""
        answer = authenticate(wire, self.final(ok(self.start(wire)).auth_bytes, **options))
        assert answer.error_code or answer.auth_bytes == self.signature
        return answer


def authenticate(wire, message):
    return wire.ask(request("SaslAuthenticate", auth_bytes=message))


def ask_bare(wire, message):
    wire.socket.sendall(frame(message))
    return wire.receive_frame()


def logged_in(node, name, **options):
    wire = node.connect()
    ok(Scram(name, **options).log_in(wire))
    return wire


def is_served(wire):
    """Whether the broker answers a request that needs a credential."""
    try:
        return bool(wire.ask(metadata_request([])).brokers)
    except (ConnectionError, ssl.SSLError):
        return False


def certify_client(directory, name, subject, signer=None):
    """Makes NAME.pem, signed by the authority in `signer` or in `directory`. Returns a TLS context that shows it."""
    signer = signer or directory
    (directory / "usage").write_text("extendedKeyUsage=clientAuth")
    openssl(directory, "req", *CURVE, "-keyout", f"{name}.key", "-out", f"{name}.csr", "-utf8", "-subj", subject)
    openssl(directory, "x509", "-req", "-in", f"{name}.csr", "-CA", signer / "ca.pem", "-CAkey", signer / "ca.key",
            "-CAcreateserial", "-days", "2", "-extfile", "usage", "-out", f"{name}.pem")
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    context.load_cert_chain(directory / f"{name}.pem", directory / f"{name}.key")
    return context


def kafka_tls(directory):
    return {"QUEEN_KAFKA_TLS_CERT": directory / "broker.pem", "QUEEN_KAFKA_TLS_KEY": directory / "key.pem"}
