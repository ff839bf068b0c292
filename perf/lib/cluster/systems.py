"""The clusters of three that events happen to, and the probes of their protocols."""

# mypy: allow-untyped-calls

import contextlib
import functools
import os
import pathlib
import tempfile
import time
from typing import Protocol

from ..harness.children import HOST, Failed, Process
from ..harness.postgres import Postgres, pooler, url_at
from ..need import need_commands
from ..peers import nats_server
from ..secured import PASSWORD, USER, Cluster, SecuredServers
from .brokers import planned, started
from .call_probes import call_probes
from .kafka_client import Config, config_for, group_elsewhere
from .load import target
from .probes import WIDTH, KafkaProbe, LoadProbe, Probe
from .row import Bench

DURABLE, EPHEMERAL, REMBUS, KAFKA = "durable", "ephemeral", "Rembus", "Kafka"
NATS, JETSTREAM = "NATS", "JetStream"
TUNED = "Kafka with short timeouts"
GROUP = "a Kafka group that it coordinates"
SHORT_TIMEOUTS: Config = {"socket.timeout.ms": 5000, "request.timeout.ms": 5000, "topic.metadata.refresh.interval.ms": 3000}

JOBS = f"jobs --queues {WIDTH} --connections {WIDTH} --partitions 1 --work 1ms"
MESSAGES = f"push-pop --queues {WIDTH} --connections {WIDTH}"
LINKED = "joined the broker above"


class System(Protocol):
    def server(self, at: int) -> Process: ...

    def start_again(self, at: int) -> None:
        """Returns once that server is ready."""

    def probes(self, has_tuned_client: bool) -> dict[str, Probe]:
        """Starts them. Their clients know the first two servers, and Kafka's find the third."""

    def probes_at_all(self) -> dict[str, Probe]:
        """Starts those that have clients at the third server too."""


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
        self.bench, self.database, self._first_stays_up = bench, bench.database(), first_stays_up
        if has_standby:
            self.standby = bench.database(primary=self.database)
            self.database.run("ALTER SYSTEM SET synchronous_standby_names = '*'")
            self.database.run("SELECT pg_reload_conf()")
        port = pooled_port(bench, self.database) if has_pooler else self.database.port
        self.brokers = first, second, third = planned(bench, 3, DATABASE_URL=url_at(port))
        # The way to the database for the brokers in `relayed`.
        self.path = bench.relay(port)
        for at in relayed:
            self.brokers[at].settings["DATABASE_URL"] = url_at(self.path.port)
        self.mesh_paths = [bench.relay(broker.mesh_port) for broker in (third, first) if has_mesh_relays]
        for broker, path in zip((first, third), self.mesh_paths):
            broker.list_peers([second.mesh_port, path.port])
        # Rembus prefers its oldest route. The direct link comes last, so that calls pass the third broker.
        self._direct_link = bench.relay(second.port)
        self._direct_link.cut()
        for broker, ports in (first, [third.port, self._direct_link.port]), (second, [third.port]), (third, []):
            broker.settings |= {"QUEEN_REMBUS_NAME": broker.name, "QUEEN_REMBUS_LINKS": " ".join(f"ws://{HOST}:{to}" for to in ports)}
        started(self.brokers)
        for broker in first, second:
            broker.wait_for_output(LINKED)
        for broker in self.brokers:
            broker.wait_for_kafka_nodes(3)

    def server(self, at: int) -> Process:
        return self.brokers[at]

    def start_again(self, at: int) -> None:
        self.brokers[at].start()
        self.server(at).wait_until(self.brokers[at].is_ready)

    def probes(self, has_tuned_client: bool) -> dict[str, Probe]:
        first, second, third = self.brokers
        # A client that moves on to the second broker would not notice a cut between the other two.
        fallback = first if self.mesh_paths else second
        to_worker = self.bench.relay(second.port)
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
        first.wait_until(lambda: first.output_text().count(LINKED) >= 2)
        return probes

    def probes_at_all(self) -> dict[str, Probe]:
        config = config_for(*(broker.kafka_port for broker in self.brokers[:2]))
        calls = call_probes(self.bench, [f"http://{HOST}:{broker.port}" for broker in self.brokers])
        return calls | {GROUP: KafkaProbe(self.bench, config, group_elsewhere(config))}


def pooled_port(bench: Bench, database: Postgres) -> int:
    os.environ["PATH"] += ":/usr/sbin"
    need_commands({"pgbouncer": "pgbouncer"})
    # By default it waits 15 s after a failed login.
    return bench.running.enter_context(pooler(database.url, server_login_retry=1))


@functools.cache
def lasting_kafka(running: contextlib.ExitStack) -> tuple[SecuredServers, Cluster]:
    """One cluster serves all rows, because its start takes longer than most events."""
    # The optimising compilers of three new JVMs would occupy the cores, and a light load does not need them.
    os.environ["JAVA_TOOL_OPTIONS"] = "-XX:TieredStopAtLevel=1"
    site = SecuredServers(running, pathlib.Path(running.enter_context(tempfile.TemporaryDirectory())))
    return site, site.kafka()


class Peer:
    """NATS with JetStream, or Apache Kafka. Streams and topics have three replicas."""

    def __init__(self, bench: Bench, name: str) -> None:
        self._bench, self._is_kafka = bench, name == "kafka"
        if self._is_kafka:
            self._site, cluster = lasting_kafka(bench.lasting)
        else:
            self._site = SecuredServers(bench.running, bench.directory)
            cluster = self._site.jetstream(str(nats_server()))
        self._servers = cluster.servers
        _, targets, *self._login = cluster.flags[name]
        *self._ports, self._third_port = [int(url.rpartition(":")[2]) for url in targets.split(",")]
        for at, server in enumerate(self._servers):
            server.thaw()
            if not server.is_running():
                self.start_again(at)

    def server(self, at: int) -> Process:
        return self._servers[at]

    def start_again(self, at: int) -> None:
        self.server(at).start()
        self.server(at).wait_for_output("Kafka Server started" if self._is_kafka else "Server is ready")
        # Its replicas have to catch up.
        time.sleep(2)

    def probes(self, has_tuned_client: bool) -> dict[str, Probe]:
        if self._is_kafka:
            tls: Config = {"security.protocol": "sasl_ssl", "ssl.ca.location": str(self._site.ca)}
            login: Config = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": USER, "sasl.password": PASSWORD}
            return kafka_probes(self._bench, config_for(*self._ports) | tls | login, has_tuned_client)
        flags = target("nats+tls", *self._ports) + self._login
        return {NATS: LoadProbe(self._bench, MESSAGES, flags), JETSTREAM: LoadProbe(self._bench, f"{JOBS} --replicas 3", flags)}

    def probes_at_all(self) -> dict[str, Probe]:
        return call_probes(self._bench, [f"tls://{HOST}:{port}" for port in (*self._ports, self._third_port)], [self._site.ca, USER, PASSWORD])
