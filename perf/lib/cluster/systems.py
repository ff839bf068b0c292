"""The clusters of three that events happen to, and the probes of their protocols."""

# mypy: allow-untyped-calls

from __future__ import annotations

import contextlib
import functools
import os
import pathlib
import signal
import tempfile
import time
from typing import Protocol

from ..children import HOST, Child, Failed, answers
from ..need import need_commands
from ..peers import nats_server, postgres_user
from ..secured import PASSWORD, USER, Cluster, Site, reserved_port, wait_for_output
from .brokers import planned, started
from .database import Database, url_at
from .kafka_client import Config, config_for
from .load import target
from .probes import WIDTH, KafkaProbe, LoadProbe, Probe
from .relay import Relay
from .row import Bench

DURABLE, EPHEMERAL, REMBUS, KAFKA = "durable", "ephemeral", "Rembus", "Kafka"
NATS, JETSTREAM = "NATS", "JetStream"
TUNED = "Kafka with short timeouts"
SHORT_TIMEOUTS: Config = {"socket.timeout.ms": 5000, "request.timeout.ms": 5000, "topic.metadata.refresh.interval.ms": 3000}

JOBS = f"jobs --queues {WIDTH} --connections {WIDTH} --partitions 1 --work 1ms"
MESSAGES = f"push-pop --queues {WIDTH} --connections {WIDTH}"
LINKED = "joined the broker above"


class System(Protocol):
    def server(self, at: int) -> Child: ...

    def start_again(self, at: int) -> None:
        """Returns once that server is ready."""

    def probes(self, has_tuned_client: bool) -> dict[str, Probe]:
        """Starts them. Their clients know the first two servers, and Kafka's find the third."""


def kafka_probes(bench: Bench, config: Config, has_tuned_client: bool) -> dict[str, Probe]:
    configs = {KAFKA: config} | ({TUNED: config | SHORT_TIMEOUTS} if has_tuned_client else {})
    return {name: KafkaProbe(bench, each) for name, each in configs.items()}


class Queen:
    """Each broker has a Rembus link to each other. Only the paths that an event needs go through relays."""

    def __init__(
        self,
        bench: Bench,
        relayed: tuple[int, ...] = (),
        has_mesh_relays: bool = False,
        has_standby: bool = False,
        has_pooler: bool = False,
        first_stays_up: bool = True,
    ) -> None:
        self.bench, self.database, self._first_stays_up = bench, Database(bench), first_stays_up
        if has_standby:
            self.standby = Database(bench, primary=self.database)
            self.database.query("ALTER SYSTEM SET synchronous_standby_names = '*'")
            self.database.query("SELECT pg_reload_conf()")
        port = pooler(bench, self.database) if has_pooler else self.database.port
        self.brokers = first, second, third = planned(bench, 3, DATABASE_URL=url_at(port))
        # The way to the database for the brokers in `relayed`.
        self.path = Relay(bench.running, port)
        for at in relayed:
            self.brokers[at].settings["DATABASE_URL"] = url_at(self.path.port)
        self.mesh_paths = [Relay(bench.running, broker.mesh_port) for broker in (third, first) if has_mesh_relays]
        for broker, path in zip((first, third), self.mesh_paths):
            broker.list_peers([second.mesh_port, path.port])
        # Rembus prefers its oldest route. The direct link comes last, so that calls pass the third broker.
        self._direct_link = Relay(bench.running, second.port)
        self._direct_link.cut()
        for broker, ports in (first, [third.port, self._direct_link.port]), (second, [third.port]), (third, []):
            broker.settings |= {"QUEEN_REMBUS_NAME": broker.name, "QUEEN_REMBUS_LINKS": " ".join(f"ws://{HOST}:{to}" for to in ports)}
        started(self.brokers)
        wait_for_output([first.child, second.child], LINKED)
        for broker in self.brokers:
            broker.child.wait_until(lambda broker=broker: broker.metric("queen_kafka_nodes") == 3)

    def server(self, at: int) -> Child:
        return self.brokers[at].child

    def start_again(self, at: int) -> None:
        self.brokers[at].start()
        self.server(at).wait_until(self.brokers[at].is_ready)

    def probes(self, has_tuned_client: bool) -> dict[str, Probe]:
        first, second, third = self.brokers
        # A client that moves on to the second broker would not notice a cut between the other two.
        fallback = first if self.mesh_paths else second
        to_worker = Relay(self.bench.running, second.port)
        probes: dict[str, Probe] = {
            DURABLE: LoadProbe(self.bench, JOBS, target("http", first.port, second.port)),
            EPHEMERAL: LoadProbe(self.bench, MESSAGES, target("http", first.port, fallback.port)),
            # A second caller would be at the worker's broker, and hide the first one's outage.
            REMBUS: LoadProbe(self.bench, "request-reply --pairs 1", target("ws", first.port, to_worker.port)),
            **kafka_probes(self.bench, config_for(first.kafka_port, second.kafka_port), has_tuned_client),
        }
        probes[EPHEMERAL].begin()
        if not any(queue["groups"] for queue in third.call("ephemeral/queues")["queues"]):
            raise Failed("the third broker owns none of the queues, as in one of 130 runs; repeat this row")
        probes[REMBUS].begin()
        if self._first_stays_up:
            # After a timeout, the caller moves on to this target.
            to_worker.server_port = first.port
        self._direct_link.mend()
        first.child.wait_until(lambda: first.child.output_text().count(LINKED) >= 2)
        return probes


def pooler(bench: Bench, database: Database) -> int:
    """Starts PgBouncer in transaction mode, and returns its port."""
    os.environ["PATH"] += ":/usr/sbin"
    need_commands({"pgbouncer": "pgbouncer"})
    port, file = reserved_port(bench.running), bench.directory / "pgbouncer.ini"
    file.write_text(
        f"[databases]\npostgres = host={HOST} port={database.port} user=postgres\n"
        f"[pgbouncer]\nlisten_addr = {HOST}\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\npool_mode = transaction\n"
        # By default it waits 15 s after a failed login.
        "server_login_retry = 1\n"
    )
    bench.directory.chmod(0o755)
    child = Child("PgBouncer", ["pgbouncer", file], user=postgres_user())
    bench.running.callback(child.stop, signal.SIGKILL)
    child.wait_until(lambda: answers(port))
    return port


@functools.cache
def lasting_kafka(running: contextlib.ExitStack) -> tuple[Site, Cluster]:
    """One cluster serves all rows, because its start takes longer than most events."""
    # The optimising compilers of three new JVMs would occupy the cores, and a light load does not need them.
    os.environ["JAVA_TOOL_OPTIONS"] = "-XX:TieredStopAtLevel=1"
    site = Site(running, pathlib.Path(running.enter_context(tempfile.TemporaryDirectory())))
    return site, site.kafka()


class Peer:
    """NATS with JetStream, or Apache Kafka. Streams and topics have three replicas."""

    def __init__(self, bench: Bench, name: str) -> None:
        self._bench, self._is_kafka = bench, name == "kafka"
        if self._is_kafka:
            self._site, cluster = lasting_kafka(bench.lasting)
        else:
            self._site = Site(bench.running, bench.directory)
            cluster = self._site.jetstream(str(nats_server()))
        self._servers = cluster.servers
        _, targets, *self._login = cluster.flags[name]
        self._ports = [int(url.rpartition(":")[2]) for url in targets.split(",")[:2]]
        for at, server in enumerate(self._servers):
            server.process.send_signal(signal.SIGCONT)
            if server.process.poll() is not None:
                self.start_again(at)

    def server(self, at: int) -> Child:
        return self._servers[at]

    def start_again(self, at: int) -> None:
        self._servers[at] = self._site.start(self.server(at).name, self.server(at).command)
        wait_for_output([self.server(at)], "Kafka Server started" if self._is_kafka else "Server is ready")
        # Its replicas have to catch up.
        time.sleep(2)

    def probes(self, has_tuned_client: bool) -> dict[str, Probe]:
        if self._is_kafka:
            tls: Config = {"security.protocol": "sasl_ssl", "ssl.ca.location": str(self._site.ca)}
            login: Config = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": USER, "sasl.password": PASSWORD}
            return kafka_probes(self._bench, config_for(*self._ports) | tls | login, has_tuned_client)
        flags = target("nats+tls", *self._ports) + self._login
        return {NATS: LoadProbe(self._bench, MESSAGES, flags), JETSTREAM: LoadProbe(self._bench, f"{JOBS} --replicas 3", flags)}
