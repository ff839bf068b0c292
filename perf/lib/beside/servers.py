"""The servers as a neighbour sees them. All threads of each are on one core."""

import base64
import contextlib
import dataclasses
import functools
import hmac
import json
import pathlib
import re
import shlex
import sqlite3
import ssl
import subprocess
import tempfile
import time
from collections.abc import Callable, Mapping
from typing import Any

from .. import apache_kafka, broker, kafka_servers, peers
from ..disk import DISK
from ..harness.broker import kafka_settings, local_settings, mesh_settings
from ..harness.children import HOST, Child, Failed, Process, free_port
from ..harness.postgres import Postgres
from . import http
from .link import TIMEOUT_S, Link

MEMBERS = ("q0", "q1")

# These modules have no types.
ApacheKafka: Callable[..., Any] = apache_kafka.ApacheKafka
process_cpu_s: Callable[[int], float] = kafka_servers.process_cpu_s
ready: Callable[..., Any] = peers.ready


def until(is_true: Callable[[], object]) -> None:
    """Polls, and less often as time passes, because a poll is a load too."""
    began_s = time.monotonic()
    while not is_true():
        waited_s = time.monotonic() - began_s
        if waited_s > TIMEOUT_S:
            raise Failed(f"the server has not done its work within {TIMEOUT_S} s")
        time.sleep(min(0.2, 0.02 + waited_s / 8))


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def unsigned(algorithm: str, claims: object) -> str:
    return ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": algorithm}, claims))


def signed(secret: str, claims: object) -> str:
    text = unsigned("HS256", claims)
    return f"{text}.{base64url(hmac.digest(secret.encode(), text.encode(), 'sha256'))}"


@dataclasses.dataclass(frozen=True)
class Needs:
    """What a neighbour needs of its server."""

    has_tls: bool = False
    # A second broker, on the load's core.
    has_peer: bool = False
    settings: Mapping[str, str] = dataclasses.field(default_factory=dict)
    memory_mib: int | None = None


class Server:
    """A server for one row. It is stopped when `running` ends."""

    child: Process
    port: int
    kafka_port: int
    # The arguments that lead loadgen to `port`.
    target: tuple[str, ...]
    token = ""

    def __init__(self, running: contextlib.ExitStack) -> None:
        self.running = running
        self.scratch = pathlib.Path(running.enter_context(tempfile.TemporaryDirectory(prefix="queen-neighbours.")))
        self.certificate, self.key = self.scratch / "certificate.pem", self.scratch / "key.pem"

    def link(self, port: int | None = None) -> Link:
        """A connection that stays open for the row."""
        return self.running.enter_context(contextlib.closing(Link(port or self.port)))

    @functools.cached_property
    def tls(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.certificate)
        # Otherwise the host's configuration of OpenSSL decides what a handshake costs.
        context.set_ecdh_curve("prime256v1")
        return context

    def cpu_s(self) -> float:
        return process_cpu_s(self.child.pid)

    def metrics(self) -> dict[str, float]:
        """The values of Queen's series."""
        return {}

    def counts_turns(self) -> bool:
        return False

    def settle(self) -> None:
        """Waits for the work that the set-up has left."""
        for _ in range(30):
            before_s = self.cpu_s()
            time.sleep(0.1)
            if self.cpu_s() - before_s < 0.01:
                break
        DISK.rest()

    def _create_certificate(self) -> None:
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=perf -addext subjectAltName=IP:{HOST}"
        command += f" -addext basicConstraints=CA:FALSE -keyout {self.key.name} -out {self.certificate.name}"
        subprocess.run(command.split(), cwd=self.scratch, check=True, capture_output=True)


class Queen(Server):
    """The broker, on a new database of `postgres` unless that is None."""

    def __init__(self, program: pathlib.Path, postgres: Postgres | None, cpu: int | str, running: contextlib.ExitStack, needs: Needs):
        super().__init__(running)
        self.program, self.postgres, self.cpu, self.has_tls = program, postgres, cpu, needs.has_tls
        if needs.memory_mib:
            self.program = self.scratch / "queen"
            self.program.write_text(f'#!/bin/sh\nexec prlimit --data={needs.memory_mib << 20} {shlex.quote(str(program))} "$@"\n')
            self.program.chmod(0o755)
        self.kafka_port, self.port = free_port(), free_port()
        self.target = ("--target", f"http://{HOST}:{self.port}")
        self.settings = {
            **broker.LIMITS,
            **local_settings(self.scratch / "data", self.port),
            **kafka_settings(self.kafka_port),
            **needs.settings,
        }
        if postgres:
            self.settings |= postgres.settings(running.enter_context(postgres.database()))
        if needs.has_tls:
            self._create_certificate()
            self.settings |= {"QUEEN_TLS_CERT": str(self.certificate), "QUEEN_TLS_KEY": str(self.key)}
            self.target = ("--target", f"https://{HOST}:{self.port}", "--ca-file", str(self.certificate))
        if "JWT_SECRET" in self.settings:
            self.token = signed(self.settings["JWT_SECRET"], {"role": "admin"})
        self.token = self.settings.get("QUEEN_OPERATOR_KEY", self.token)
        if needs.has_peer:
            self._plan_cluster()
        self._start()
        if needs.has_peer:
            self.start_peer()

    def _plan_cluster(self) -> None:
        first, second = mesh_settings(MEMBERS)
        own = {"PORT": "0", "QUEEN_DATA_DIR": str(self.scratch / "peer"), "QUEEN_KAFKA": "false"}
        self._peer_settings = self.settings | second | own
        self.settings |= first

    def start_peer(self) -> None:
        self.peer = broker.launch("the peer", self.program, self._peer_settings)
        self.running.callback(self.peer.kill)
        self.peer.wait_for_members(MEMBERS)

    def _start(self) -> None:
        self.child = broker.launch("the broker", self.program, self.settings, self.cpu)
        self.running.callback(self.child.kill)
        self.client = self.link()
        if self.has_tls:
            self.client.start_tls(self.tls)
        until(lambda: self.metric("queen_store_connected"))

    def settle(self) -> None:
        postgres_bytes = 0
        if self.postgres:
            # Once to the WAL, and once to the tables.
            postgres_bytes = 2 * int(self._ask_postgres("CHECKPOINT; SELECT pg_database_size(current_database())"))
        super().settle()
        # A disk that has acknowledged much data may stall seconds later, when it empties its own cache.
        counters = dict(line.split(": ") for line in pathlib.Path(f"/proc/{self.child.pid}/io").read_text().splitlines())
        time.sleep(min(10, (int(counters["write_bytes"]) + postgres_bytes) / 70e6))

    @functools.cached_property
    def _psql(self) -> subprocess.Popen[str]:
        """One session for all questions. Starting one would take the database's core for longer than a probe may wait."""
        command = ["psql", "-h", self.settings["PG_HOST"], "-U", "postgres", "-qXAt", "-v", "ON_ERROR_STOP=1"]
        command.append(self.settings["PG_DATABASE"])
        pipe = subprocess.PIPE
        return self.running.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, cwd="/"))

    def _ask_postgres(self, statements: str) -> str:
        """They must return one row."""
        print(f"{statements};", file=self._psql.stdin, flush=True)
        if not (row := self._psql.stdout and self._psql.stdout.readline()):
            raise Failed(f"psql has failed at: {statements}")
        return row.strip()

    def restart(self) -> None:
        """Empties its caches."""
        self.child.close()
        self._start()

    def call(self, path: str, body: object = None, method: str = "") -> bytes:
        return http.ask(self.client, http.request(path, body, method))

    def metrics(self) -> dict[str, float]:
        series = re.findall(r"^(queen_.*) (\S+)$", self.call("/metrics/prometheus").decode(), re.MULTILINE)
        return {name: float(value) for name, value in series}

    def metric(self, family: str) -> float:
        return sum(value for name, value in self.metrics().items() if name.partition("{")[0] == family)

    def counts_turns(self) -> bool:
        return b"queen_task_" in self.call("/metrics/prometheus")

    def has_rows(self, source: str, count: int) -> bool:
        """Looks into the database, for jobs whose end no route shows. `source` follows FROM, with @ for the schema."""
        query = f"SELECT 1 FROM {source} LIMIT 1 OFFSET {count - 1}"
        if self.postgres:
            return self._ask_postgres(f"SELECT EXISTS ({query.replace('@', 'queen.')})") == "t"
        with contextlib.closing(sqlite3.connect(f"file:{self.scratch}/data/queen.db?mode=ro", uri=True)) as database:
            return bool(database.execute(query.replace("@", "")).fetchall())


class Nats(Server):
    def __init__(self, program: pathlib.Path, cpu: int, running: contextlib.ExitStack, needs: Needs) -> None:
        super().__init__(running)
        self.port, self.monitor_port = free_port(), free_port()
        self.target = ("--target", f"nats://{HOST}:{self.port}")
        lines = [f"listen: {HOST}:{self.port}", f"http: {HOST}:{self.monitor_port}"]
        lines += ["max_payload: 64MB", "max_pending: 256MB"]
        if needs.has_tls:
            self._create_certificate()
            # loadgen does not speak TLS with NATS.
            lines += [f'tls {{ cert_file: "{self.certificate}", key_file: "{self.key}" }}', "allow_non_tls: true"]
        config = self.scratch / "nats.conf"
        config.write_text("\n".join(lines))
        self.child = ready(Child("nats", [program, "-c", config], cpu=cpu), self.port, b"", b"INFO")
        running.callback(self.child.kill)


class Kafka(Server):
    """One row's view of an Apache Kafka that stays up for all of them, because a JVM needs a warm-up."""

    def __init__(self, child: Any, running: contextlib.ExitStack, _needs: Needs) -> None:
        super().__init__(running)
        self.child, self.kafka_port = child, child.port
