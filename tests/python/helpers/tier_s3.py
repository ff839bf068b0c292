"""A small S3 in memory, on loopback, which a test can make misbehave. It checks no signature."""

import base64
import hashlib
import re
import urllib.parse

from perf.lib.harness.http_server import HttpServer, Response

BUCKET, PREFIX = "queen", "tier/"
MODIFIED = "Mon, 01 Jan 2024 00:00:00 GMT"


def error(code):
    return f"<Error><Code>{code}</Code><Message>Refused.</Message></Error>"


class MemoryBucket(HttpServer):
    """A bucket for a `TierSite`, which serves within `with`. `intercept` gets each request, and may return a status and a body."""

    def __init__(self, host="127.0.0.1"):
        super().__init__(self._respond, host)
        self.objects, self.requests, self.intercept = {}, [], lambda _: None
        self.settings = {
            "QUEEN_TIER_URL": f"s3://{BUCKET}/{PREFIX}", "QUEEN_TIER_ENDPOINT": self.url,
            "QUEEN_TIER_ACCESS_KEY_ID": "queen-test", "QUEEN_TIER_SECRET_ACCESS_KEY": "not-a-real-secret",
        }

    def names(self):
        return set(self.objects.copy())

    def read(self, name):
        return self.objects[name]

    def count(self, method):
        """The number of requests about objects with bodies."""
        return sum(it == method and name.startswith("bodies/") for it, name in self.requests)

    def _respond(self, request):
        path = urllib.parse.urlsplit(request.path).path
        if not request.headers["Host"].startswith(f"{BUCKET}."):
            path = path.removeprefix(f"/{BUCKET}")
        request.name = path.removeprefix("/").removeprefix(PREFIX)
        self.requests.append((request.command, request.name))
        status, content, *headers = self.intercept(request) or getattr(self, request.command.lower())(request)
        content = content.encode() if isinstance(content, str) else content
        return Response(status, {"ETag": '"e"', "Last-Modified": MODIFIED} | dict(headers), content)

    def get(self, request):
        objects = self.objects.copy()
        if not request.name:
            entry = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2024-01-01T00:00:00Z</LastModified></Contents>"
            entries = (entry.format(PREFIX + name, len(it)) for name, it in objects.items() if name.startswith("bodies/"))
            return 200, f"<ListBucketResult>{''.join(entries)}</ListBucketResult>"
        if request.name not in objects:
            return 404, error("NoSuchKey")
        if "Range" not in request.headers:
            return 200, objects[request.name]
        content, (first, last) = objects[request.name], map(int, re.findall(r"\d+", request.headers["Range"]))
        if not (part := content[first:last + 1]):
            return 416, error("InvalidRange")
        return 206, part, ("Content-Range", f"bytes {first}-{first + len(part) - 1}/{len(content)}")

    def put(self, request):
        if request.headers["Content-MD5"] not in (None, base64.b64encode(hashlib.md5(request.body).digest()).decode()):
            return 400, error("BadDigest")
        if "If-None-Match" in request.headers and request.name in self.objects:
            return 412, error("PreconditionFailed")
        self.objects[request.name] = request.body
        return 200, ""

    def post(self, request):
        """As Garage, it reports a key that is gone already."""
        outcomes = []
        for name in re.findall(f"<Key>{PREFIX}(.*?)</Key>", request.body.decode()):
            key = f"<Key>{PREFIX}{name}</Key>"
            is_gone = self.objects.pop(name, None) is None
            outcomes.append(error("NoSuchKey").replace("<Code>", f"{key}<Code>") if is_gone else f"<Deleted>{key}</Deleted>")
        return 200, f"<DeleteResult>{''.join(outcomes)}</DeleteResult>"

    def delete(self, request):
        self.objects.pop(request.name, None)
        return 204, ""
