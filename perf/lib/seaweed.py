"""SeaweedFS as an object store with S3's API: on loopback, with static keys and one bucket."""

import contextlib
import datetime
import hashlib
import hmac
import http.client
import json
import os
import pathlib
import shutil
import tempfile
import urllib.parse
from collections.abc import Iterator
from typing import Self
from xml.etree import ElementTree

from .harness.children import HOST, Child, Failed, free_port
from .need import target_dir

BUCKET, REGION = "queen", "us-east-1"
ACCESS_KEY_ID, SECRET_ACCESS_KEY = "queen-test", "not-a-real-secret"
TIMEOUT_S = 60

_SERVICES = ("master", "volume", "filer", "s3")


def program() -> pathlib.Path:
    """The path of `weed`."""
    prefix = pathlib.Path(target_dir()) / "seaweedfs"  # type: ignore[no-untyped-call]
    if not os.access(prefix / "bin/weed", os.X_OK):
        command = f"micromamba create --prefix {prefix} --override-channels --channel conda-forge seaweedfs"
        raise Failed(f"SeaweedFS is missing; run: {command}")
    return prefix / "bin/weed"


def signed_headers(method: str, host: str, path: str, query: str) -> dict[str, str]:
    """The headers of Signature Version 4. `path` and `query` are encoded, and the latter is sorted."""
    now = datetime.datetime.now(datetime.UTC)
    headers = {"host": host, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": f"{now:%Y%m%dT%H%M%SZ}"}
    names, scope = ";".join(headers), f"{now:%Y%m%d}/{REGION}/s3/aws4_request"
    lines = [method, path, query, *(f"{name}:{value}" for name, value in headers.items()), "", names, "UNSIGNED-PAYLOAD"]
    text = "\n".join(["AWS4-HMAC-SHA256", headers["x-amz-date"], scope, hashlib.sha256("\n".join(lines).encode()).hexdigest()])
    signature = f"AWS4{SECRET_ACCESS_KEY}".encode()
    for part in [*scope.split("/"), text]:
        signature = hmac.digest(signature, part.encode(), "sha256")
    fields = f"Credential={ACCESS_KEY_ID}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
    return headers | {"authorization": f"AWS4-HMAC-SHA256 {fields}"}


class Seaweed:
    """A server that keeps its ports and its objects when it is started again. `with` starts it, and removes all at the end.

    Its files are in a new directory below `parent`. `cpu` confines it as `taskset -c` does.
    """

    def __init__(self, parent: pathlib.Path | None = None, cpu: int | str | None = None) -> None:
        self._program, self._cpu = program(), cpu
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="seaweed-", dir=parent)).resolve()
        self.child: Child | None = None
        self._reserved = contextlib.ExitStack()
        self._ports = {f"{service}.{kind}": free_port(self._reserved) for service in _SERVICES for kind in ("port", "port.grpc")}
        self.port = self._ports["s3.port"]
        self.endpoint = f"http://{HOST}:{self.port}"

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def settings(self, prefix: str = "tier") -> dict[str, str]:
        """The settings of a broker that uses this prefix of the bucket."""
        return {
            "QUEEN_TIER_URL": f"s3://{BUCKET}/{prefix}",
            "QUEEN_TIER_ENDPOINT": self.endpoint,
            "QUEEN_TIER_REGION": REGION,
            "QUEEN_TIER_ACCESS_KEY_ID": ACCESS_KEY_ID,
            "QUEEN_TIER_SECRET_ACCESS_KEY": SECRET_ACCESS_KEY,
        }

    def start(self) -> None:
        """Starts it, and waits until the bucket takes and serves an object."""
        keys = [{"accessKey": ACCESS_KEY_ID, "secretKey": SECRET_ACCESS_KEY}]
        identity = {"name": "queen", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        options = self._ports | {
            "dir": self.directory,
            "ip": HOST,
            "ip.bind": HOST,
            "master.telemetry": "false",
            "master.peers": "none",
            "master.volumeSizeLimitMB": 1024,
            "volume.max": 200,
            "volume.minFreeSpace": "100MiB",
            "volume.preStopSeconds": 0,
            "s3": "true",
            "s3.config": self.directory / "s3.json",
            "s3.ip.bind": HOST,
            "s3.iam": "false",
            "s3.port.iceberg": 0,
        }
        command = [self._program, "-logtostderr", "server", *(f"-{name}={value}" for name, value in options.items())]
        self.child = Child("SeaweedFS", command, {"PATH": os.defpath}, self._cpu)
        self.child.wait_until(self._serves)

    def stop(self) -> None:
        """Kills it. Its files are in the kernel's cache, so it loses nothing."""
        if self.child:
            self.child.kill()
            self.child = None

    def close(self) -> None:
        """Stops it, and removes its files."""
        self.stop()
        self._reserved.close()
        shutil.rmtree(self.directory)
        for port in self._ports.values():
            for path in pathlib.Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                path.unlink()

    @contextlib.contextmanager
    def stopped(self) -> Iterator[None]:
        """Meanwhile connections are refused."""
        self.stop()
        yield
        self.start()

    def frozen(self) -> contextlib.AbstractContextManager[None]:
        """Meanwhile the kernel accepts connections, and nothing answers."""
        assert self.child, "it is not running"
        return self.child.frozen()

    def request(self, method: str, key: str = "", body: bytes = b"", query: dict[str, str] | None = None) -> bytes:
        """Sends a request about an object, or about the bucket. Fails unless it succeeds."""
        path = urllib.parse.quote(f"/{BUCKET}/{key}" if key else f"/{BUCKET}")
        encoded = urllib.parse.urlencode(sorted((query or {}).items()), quote_via=urllib.parse.quote)
        headers = signed_headers(method, f"{HOST}:{self.port}", path, encoded)
        with contextlib.closing(http.client.HTTPConnection(HOST, self.port, timeout=TIMEOUT_S)) as connection:
            connection.request(method, f"{path}?{encoded}" if encoded else path, body, headers)
            answer = connection.getresponse()
            content = answer.read()
        if answer.status >= http.HTTPStatus.MULTIPLE_CHOICES:
            raise Failed(f"SeaweedFS answers {method} {path} with {answer.status}: {content!r}")
        return content

    def sizes(self, prefix: str = "tier") -> dict[str, int]:
        """The sizes in bytes of all objects below a prefix, by their names without it."""
        found, query = {}, {"list-type": "2", "prefix": f"{prefix}/"}
        while True:
            page = ElementTree.fromstring(self.request("GET", query=query))
            for entry in page.iterfind("{*}Contents"):
                found[entry.findtext("{*}Key", "").removeprefix(f"{prefix}/")] = int(entry.findtext("{*}Size", ""))
            if page.findtext("{*}IsTruncated") != "true":
                return found
            query["continuation-token"] = page.findtext("{*}NextContinuationToken", "")

    def _serves(self) -> bool:
        try:
            with contextlib.suppress(Failed):
                self.request("PUT")
            self.request("PUT", "ready", b"ready")
            return self.request("GET", "ready") == b"ready"
        except (OSError, http.client.HTTPException, Failed):
            return False
