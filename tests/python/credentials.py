"""Certificates and tokens for tests."""

import base64
import hashlib
import hmac
import json
import subprocess

SECRET = "a-secret-that-no-log-may-ever-show-0123456789"
TENANTS = ("6f2c1f0a-3a5e-4a8c-9d2e-0123456789ab", "7f2c1f0a-3a5e-4a8c-9d2e-0123456789ab")
CURVE = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]


def openssl(directory, *arguments):
    subprocess.run(["openssl", *arguments], cwd=directory, check=True, capture_output=True)


def certify(directory):
    """Creates a certificate authority and a certificate for localhost in this directory."""
    openssl(directory, "req", "-x509", *CURVE, "-keyout", "ca.key", "-out", "ca.pem", "-days", "2", "-subj", "/CN=ca",
            "-addext", "keyUsage=keyCertSign,cRLSign")
    openssl(directory, "req", *CURVE, "-keyout", "key.pem", "-out", "broker.csr", "-subj", "/CN=localhost")
    (directory / "names").write_text("subjectAltName=DNS:localhost,IP:127.0.0.1")
    openssl(directory, "x509", "-req", "-in", "broker.csr", "-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial",
            "-days", "2", "-extfile", "names", "-out", "broker.pem")


def token(**claims):
    def text(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=")

    signed = text(b'{"alg":"HS256","typ":"JWT"}') + b"." + text(json.dumps(claims).encode())
    return (signed + b"." + text(hmac.new(SECRET.encode(), signed, hashlib.sha256).digest())).decode()
