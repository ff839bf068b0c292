"""A small S3 in memory, on loopback, which a test can make misbehave. It checks no signature."""

import base64
import contextlib
import hashlib
import http.server
import re
import threading
import urllib.parse

BUCKET, PREFIX = "queen", "tier/"
MODIFIED = "Mon, 01 Jan 2024 00:00:00 GMT"


def error(code):
    return f"<Error><Code>{code}</Code><Message>Refused.</Message></Error>"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        # The broker may have been killed.
        with contextlib.suppress(OSError):
            super().handle()

    def log_message(self, *_):
        pass

    def serve(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = urllib.parse.urlsplit(self.path).path
        if not self.headers["Host"].startswith(f"{BUCKET}."):
            path = path.removeprefix(f"/{BUCKET}")
        self.name = path.removeprefix("/").removeprefix(PREFIX)
        self.server.requests.append((self.command, self.name))
        status, content, *headers = self.server.intercept(self) or getattr(self, self.command.lower())()
        content = content.encode() if isinstance(content, str) else content
        self.send_response_only(status)
        for header in [("ETag", '"e"'), ("Last-Modified", MODIFIED), ("Content-Length", len(content)), *headers]:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def get(self):
        objects = self.server.objects.copy()
        if not self.name:
            entry = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2024-01-01T00:00:00Z</LastModified></Contents>"
            entries = (entry.format(PREFIX + name, len(it)) for name, it in objects.items() if name.startswith("bodies/"))
            return 200, f"<ListBucketResult>{''.join(entries)}</ListBucketResult>"
        if self.name not in objects:
            return 404, error("NoSuchKey")
        content, (first, last) = objects[self.name], map(int, re.findall(r"\d+", self.headers["Range"]))
        if not (part := content[first:last + 1]):
            return 416, error("InvalidRange")
        return 206, part, ("Content-Range", f"bytes {first}-{first + len(part) - 1}/{len(content)}")

    def put(self):
        if self.headers["Content-MD5"] not in (None, base64.b64encode(hashlib.md5(self.body).digest()).decode()):
            return 400, error("BadDigest")
        if "If-None-Match" in self.headers and self.name in self.server.objects:
            return 412, error("PreconditionFailed")
        self.server.objects[self.name] = self.body
        return 200, ""

    def post(self):
        """As Garage, it reports a key that is gone already."""
        outcomes = []
        for name in re.findall(f"<Key>{PREFIX}(.*?)</Key>", self.body.decode()):
            key = f"<Key>{PREFIX}{name}</Key>"
            is_gone = self.server.objects.pop(name, None) is None
            outcomes.append(error("NoSuchKey").replace("<Code>", f"{key}<Code>") if is_gone else f"<Deleted>{key}</Deleted>")
        return 200, f"<DeleteResult>{''.join(outcomes)}</DeleteResult>"

    def delete(self):
        self.server.objects.pop(self.name, None)
        return 204, ""


class MemoryBucket(http.server.ThreadingHTTPServer):
    """A bucket for a `Site`, which serves within `with`. `intercept` gets each request, and may return a status and a body."""

    request_queue_size = 128

    def __init__(self, host="127.0.0.1"):
        super().__init__((host, 0), Handler)
        self.objects, self.requests, self.intercept = {}, [], lambda _: None
        self.settings = {
            "QUEEN_TIER_URL": f"s3://{BUCKET}/{PREFIX}", "QUEEN_TIER_ENDPOINT": f"http://{host}:{self.server_port}",
            "QUEEN_TIER_ACCESS_KEY_ID": "queen-test", "QUEEN_TIER_SECRET_ACCESS_KEY": "not-a-real-secret",
        }

    def server_bind(self):
        # Its parent would look up the name of the address.
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def names(self):
        return set(self.objects.copy())

    def read(self, name):
        return self.objects[name]

    def count(self, method):
        """The number of requests about objects with bodies."""
        return sum(it == method and name.startswith("bodies/") for it, name in self.requests)
