"""A broker whose HTTP port has TLS."""

import json
import ssl
import urllib.request

from conftest import TIMEOUT_S, Broker


class TlsBroker(Broker):
    """Its certificate is the one that `certify` has put into `directory`, and its data is in `directory / name`."""

    def __init__(self, directory, name="data", **settings):
        self.ca = directory / "ca.pem"
        self._tls = ssl.create_default_context(cafile=self.ca)
        files = {"QUEEN_TLS_CERT": directory / "broker.pem", "QUEEN_TLS_KEY": directory / "key.pem"}
        super().__init__(directory / name, "https", files | settings)

    def send(self, target, body=None, headers=None):
        """A GET, or with a body a POST. Returns the text of the response."""
        request = urllib.request.Request(self.url + target, body and json.dumps(body).encode(), headers or {})
        with urllib.request.urlopen(request, timeout=TIMEOUT_S, context=self._tls) as response:
            return response.read().decode()

    def get(self, target):
        return json.loads(self.send(target))
