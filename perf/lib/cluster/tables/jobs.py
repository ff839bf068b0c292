"""Workers take empty jobs from one queue: 64 at one broker, and 64 at each of three behind a balancer.

CPU time, statements and conflicts are read twice while the load runs, and divided by the jobs that were acked in between.
"""

# mypy: allow-untyped-calls

import contextlib
import dataclasses
import json
import os
import pathlib
import re
import socket
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from ... import apache_kafka
from ...harness.broker import environment
from ...harness.children import HOST, Child, Failed, Process, free_ports
from ...harness.postgres import Postgres
from ...kafka_servers import process_cpu_s
from ...peers import nats_server
from ..brokers import Member, planned, started
from ..load import FAULTS, Load, target
from ..row import Bench, Measured, Row
from .contention import balancer

WORKERS = 64
WARM_UP_S = 1.5
# More than the brokers finish in a second on two cores.
BACKLOG_PER_S = 25_000
# Enough to split a group.
FAILURE_RATE_PER_S = 1200
# The JVM optimises a method only after many thousands of calls.
KAFKA_WARM_UP_S = 40

Counts = dict[str, float]


def for_each_job(read: Callable[[], Counts], seconds: float) -> Counts:
    """How much each count grows for a job, and the `rate` of jobs."""
    before, began_s = read(), time.monotonic()
    time.sleep(seconds)
    after = read()
    jobs = after["jobs"] - before["jobs"]
    if not jobs:
        raise Failed("no job was acked")
    return {name: (after[name] - before[name]) / jobs for name in after} | {"rate": jobs / (time.monotonic() - began_s)}


def median_of(runs: Sequence[Counts], count: str, name: str, unit: str, note: str = "") -> Measured:
    rounds = [run[count] for run in runs]
    return Measured(name, statistics.median(rounds), unit, rounds=rounds, note=note)


def peer_figures(runs: Sequence[Counts]) -> Iterator[Measured]:
    yield median_of(runs, "rate", "rate over three", "/s")
    yield median_of(runs, "cpu", "CPU a job over three", "µs")


def database_us(database: Postgres) -> float:
    pid = database.server.pid
    total_s = process_cpu_s(pid)
    for child in pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        with contextlib.suppress(OSError):
            total_s += process_cpu_s(int(child))
    return float(1e6 * total_s)


def store_thread_us(broker: Member) -> float:
    threads = pathlib.Path(f"/proc/{broker.pid}/task").iterdir()
    own = (thread for thread in threads if (thread / "comm").read_text() == "queen-store\n")
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in own) / 1e3


def counts(brokers: list[Member], database: Postgres) -> Counts:
    pages = "".join(broker.ask("/metrics/prometheus")[1].decode() for broker in brokers)

    def total(name: str) -> float:
        return sum(map(float, re.findall(rf"(?m)^{name} (\S+)$", pages)))

    return {
        "jobs": total(r'queen_durable_messages_total\{.*verb="acked".*\}'),
        "conflicts": total("queen_store_conflicts_total"),
        "commits": total("queen_store_commits_total"),
        "brokers": 1e6 * sum(process_cpu_s(broker.pid) for broker in brokers),
        "database": database_us(database),
        "statements": float(database.run("SELECT sum(calls) FROM pg_stat_statements")),
    } | {f"store {broker.name}": store_thread_us(broker) for broker in brokers}


@dataclasses.dataclass(frozen=True)
class Jobs:
    flags: str
    # Without one, the workers drain a backlog.
    rate_per_s: int = 0
    has_store_threads: bool = False

    def __call__(self, bench: Bench) -> Iterator[Measured]:
        database = bench.database("shared_preload_libraries=pg_stat_statements")
        database.run("CREATE EXTENSION pg_stat_statements")
        pairs = [[self._run(bench, database, size) for size in (1, 3)] for _ in range(bench.rounds)]
        for side, runs in zip(("at one broker", "over three"), zip(*pairs)):
            found = {name: statistics.median(run[name] for run in runs) for name in runs[0]}
            is_judged = side == "over three"
            yield median_of(runs, "rate", f"rate {side}", "/s", note=f"{1 / found['commits']:.1f} jobs a commit")
            yield median_of(runs, "cpu", f"CPU a job {side}", "µs")
            yield median_of(runs, "database", f"of that, PostgreSQL's {side}", "µs")
            yield Measured(f"statements a job {side}", found["statements"], at_most=5 if is_judged else None)
            yield Measured(f"conflicts a job {side}", found["conflicts"], at_most=0.05 if is_judged else None)
            if self.has_store_threads:
                yield median_of(runs, "store", f"busiest store thread {side}", "µs")
        if self.has_store_threads:
            yield Measured.ratio("busiest store thread, three over one", [three["store"] / one["store"] for one, three in pairs], at_most=0.6)
        elif not self.rate_per_s:
            yield Measured.ratio("CPU a job, three over one", [three["cpu"] / one["cpu"] for one, three in pairs], at_most=1.5)
        yield Measured("failed requests and faulty messages", sum(run["faults"] for pair in pairs for run in pair), at_most=0)

    def _run(self, bench: Bench, database: Postgres, size: int) -> Counts:
        with database.database() as name, contextlib.ExitStack() as running:
            own = dataclasses.replace(bench, running=running)
            settings = {"QUEEN_STORE_CPU": str(max(os.sched_getaffinity(0)))} if self.has_store_threads else {}
            brokers = started(planned(own, size, DATABASE_URL=f"{database.url.rpartition('/')[0]}/{name}", **settings))
            load = start_load(own, size, self.flags, self.rate_per_s, target("http", balancer(own, brokers)))
            found = for_each_job(lambda: counts(brokers, database), bench.seconds)
            report = load.report()
        stores = [value for name, value in found.items() if name.startswith("store ")]
        faults = sum(report[count] for count in ("errors", "retries", *FAULTS))
        return found | {"cpu": found["brokers"] + found["database"], "store": max(stores), "faults": faults}


def failure(flags: str, fault: str, bench: Bench) -> Iterator[Measured]:
    """The clients are at two brokers. The third is the home of some of their queues, or has a share of a split one."""
    *brokers, third = started(planned(bench, 3, DATABASE_URL=bench.database().url))
    load = start_load(bench, 1, flags, FAILURE_RATE_PER_S, target("http", balancer(bench, brokers)))
    time.sleep(bench.seconds / 2)
    commits = third.metric("queen_store_commits_total")
    if fault == "kill":
        third.kill()
    else:
        with third.frozen():
            time.sleep(bench.seconds / 3)
    report = load.report()
    yield Measured("commits of the third broker before", commits, at_least=1)
    yield Measured("longest time of a job, from its push to its ack", report["latency_us"]["max"] / 1e6, "s", at_most=0.6)
    yield Measured("failed requests and faulty messages", sum(report[count] for count in ("errors", "retries", *FAULTS)), at_most=0)


def start_load(bench: Bench, servers: int, flags: str, rate_per_s: int, targets: list[str]) -> Load:
    """Returns after the warm-up. The load goes on for a second longer than it is measured."""
    length_s = WARM_UP_S + bench.seconds + 1
    flags += f" --rate {rate_per_s}" if rate_per_s else f" --closed --prefill {BACKLOG_PER_S * length_s:.0f}"
    timing = f"--warmup {WARM_UP_S * 1000:.0f}ms --duration {(bench.seconds + 1) * 1000:.0f}ms"
    load = Load(bench, f"jobs --connections {servers * WORKERS} --work 0s --size 128 {timing} {flags}", targets)
    load.wait_until_measuring()
    return load


def start_server(bench: Bench, name: str, command: list[str]) -> Process:
    server = Child(name, command, environment())
    bench.running.callback(server.kill)
    return server


def nats_cluster(bench: Bench, *flags: str) -> list[Process]:
    """Returns once each of the three has a route to the others."""
    clients, routes = free_ports(3, bench.running), free_ports(3, bench.running)
    cluster = f"--cluster_name bench --routes {','.join(f'nats://{HOST}:{port}' for port in routes)}"
    servers = []
    for at in range(3):
        own = f"-n nats-{at} -a {HOST} -p {clients[at]} --cluster nats://{HOST}:{routes[at]} {cluster}"
        servers.append(start_server(bench, "NATS", [str(nats_server()), *flags, *own.split(), "-sd", str(bench.directory / f"nats-{at}")]))
        servers[at].port = clients[at]
    for server in servers:
        server.wait_until(partial(knows_all, server.port))
    return servers


def knows_all(port: int) -> bool:
    """Whether a NATS server's greeting has the addresses of all three."""
    with contextlib.suppress(OSError), socket.create_connection((HOST, port), timeout=1) as connection, connection.makefile() as lines:
        return len(json.loads(lines.readline().removeprefix("INFO ")).get("connect_urls", [])) == 3
    return False


def jetstream(bench: Bench) -> Iterator[Measured]:
    servers = nats_cluster(bench, "-js")
    for server in servers:
        server.wait_for_output("metadata leader")
    pids = ["--server-pid", ",".join(str(server.pid) for server in servers)]
    flags = target("nats", *(server.port for server in servers)) + pids
    reports = [start_load(bench, 3, "--driver jetstream --partitions 1", 0, flags).report() for _ in range(bench.rounds)]
    yield from peer_figures([{"rate": report["rate_per_s"], "cpu": report["server"]["cpu_us_per_message"]} for report in reports])


def share_consumers(bench: Bench) -> Iterator[Measured]:
    clients, controllers = free_ports(3, bench.running), free_ports(3, bench.running)
    shared = {
        "controller.quorum.voters": ",".join(f"{at}@{HOST}:{port}" for at, port in enumerate(controllers)),
        "default.replication.factor": "3",
        "min.insync.replicas": "2",
    }
    listeners = (f"PLAINTEXT://{HOST}:{client},CONTROLLER://{HOST}:{controller}" for client, controller in zip(clients, controllers))
    nodes = [shared | {"node.id": str(at), "listeners": own} for at, own in enumerate(listeners)]
    commands = apache_kafka.format_cluster(bench.directory, nodes, version=apache_kafka.SHARE_VERSION)
    servers = [start_server(bench, "Apache Kafka", command) for command in commands]
    for server in servers:
        server.wait_for_output("Kafka Server started")
    program, quiet = pathlib.Path(apache_kafka.__file__).with_name("ShareWorkers.java"), ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    command = apache_kafka.java(program, f"{HOST}:{clients[0]}", "jobs", 3 * WORKERS, 1, options=quiet, version=apache_kafka.SHARE_VERSION)
    workers = start_server(bench, "the share consumers", command)

    def read() -> Counts:
        confirmed = workers.wait_until(lambda: re.findall(r"confirmed (\d+)\n", workers.output_text()))
        return {"jobs": int(confirmed[-1]), "cpu": 1e6 * sum(process_cpu_s(server.pid) for server in servers)}

    read()
    time.sleep(min(KAFKA_WARM_UP_S, bench.patience_s))
    yield from peer_figures([for_each_job(read, bench.seconds) for _ in range(bench.rounds)])


MANY, ONE = "--partitions 128", "--lease-mode message"
ROWS = [
    Row("jobs", "partitions", "A backlog in 128 partitions", Jobs(MANY)),
    Row("jobs", "messages", "A backlog in one partition, with leases per message", Jobs(ONE)),
    Row("jobs", "messages", "The same on JetStream, with three replicas", jetstream, "nats"),
    Row("jobs", "messages", "The same with Apache Kafka's share consumers, with three replicas", share_consumers, "kafka"),
    Row("jobs", "slow-partitions", "200 jobs a second in 128 partitions", Jobs(MANY, 200)),
    Row("jobs", "slow-messages", "200 jobs a second in one partition", Jobs(ONE, 200)),
    Row("jobs", "store-threads", "A backlog in 128 partitions, with a thread for each store role", Jobs(MANY, has_store_threads=True)),
    *(
        Row("jobs", f"{name}-{fault}", f"A {fault} of a broker that has no clients, with {title}", partial(failure, flags, fault))
        for name, title, flags in (("home", "16 queues", f"{ONE} --queues 16"), ("share", "128 partitions", MANY))
        for fault in ("kill", "hang")
    ),
]
