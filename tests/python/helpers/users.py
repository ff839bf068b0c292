"""Starts brokers with users, and manages those over HTTP."""

import json
import urllib.error
import urllib.parse
import urllib.request

OPERATOR_KEY = "an-operator-key-that-no-log-may-ever-show-0123456789"
USERS = {"QUEEN_USERS": "true", "QUEEN_OPERATOR_KEY": OPERATOR_KEY}


def quoted(name):
    return urllib.parse.quote(name, safe="")


class Caller:
    """Calls a broker's routes with one credential."""

    def __init__(self, url, key, tenant=None):
        self.url, self.key, self.tenant = url, key, tenant

    def call(self, method, target, body=None):
        """Returns the status and the body, which is parsed if it is JSON."""
        headers = {"authorization": f"Bearer {self.key}"} if self.key else {}
        if self.tenant:
            headers["x-queen-tenant"] = self.tenant
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + target, data, headers, method=method)
        try:
            response = urllib.request.urlopen(request, timeout=90)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            text = response.read().decode()
            is_json = text and "json" in response.headers.get("content-type", "")
            return response.status, json.loads(text) if is_json else text

    def ok(self, method, target, body=None):
        status, answer = self.call(method, target, body)
        assert status < 300, (method, target, status, answer)
        return answer


class Operator(Caller):
    """Manages the users and rules of one tenant."""

    def __init__(self, url, tenant=None):
        super().__init__(url, OPERATOR_KEY, tenant)

    def add_user(self, name, **members):
        """Returns a caller with the user's new API key. `members` may have `roles`, `password` and `subjects`."""
        user = self.ok("POST", "/api/v1/access/users", {"name": name, "apiKey": True, **members})
        return Caller(self.url, user["apiKey"])

    def remove_user(self, name):
        self.ok("DELETE", f"/api/v1/access/users/{quoted(name)}")

    def allow(self, user, operation, name=None, resource_type="topic", **members):
        """`members` may have `pattern` and `host`."""
        rule = {"principal": f"User:{user}", "operation": operation, "resourceType": resource_type, "name": name}
        self.ok("POST", "/api/v1/access/rules", {"rules": [rule | members]})

    def deny(self, user, operation, name=None, resource_type="topic", **members):
        self.allow(user, operation, name, resource_type, permission="deny", **members)

    def remove_rules(self, user, **more):
        query = urllib.parse.urlencode({"principal": f"User:{user}", **more})
        return self.ok("DELETE", f"/api/v1/access/rules?{query}")["rules"]

    def set_quota(self, user, **rates):
        """`rates` may have `producerByteRate` and `consumerByteRate`."""
        self.ok("PUT", "/api/v1/access/quotas", {"user": user, **rates})
