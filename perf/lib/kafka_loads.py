"""The loads of perf/kafka. Each runs a client against a server and returns its figures by name."""

import base64
import contextlib
import functools
import itertools
import json
import os
import pathlib
import random
import re
import signal
import subprocess
import tempfile
import threading
import time

from .apache_kafka import java
from .harness.children import Child, Failed
from .kafka_servers import KAFKAS
from .numbers import median

PARTITIONS = 8
WIDE_PARTITIONS = 1024
GROUP_MEMBERS = 50
CLIENT_MAX_S = 180
WARM_UP_S = 0.5
# Records of 1 KB. The hot backlog fits into the broker's cache; the cold one is many times as large as any.
HOT_RECORDS = 100_000
COLD_RECORDS = 5_000_000
# A lagging consumer reads this many, and as many again are newer, which is more than the broker's cache holds.
LAGGING_RECORDS = 400_000
# The rate of the row end-to-end, and of the producer beside a lagging consumer.
STEADY_RECORDS_PER_S = 30_000
END_TO_END_LEAD_S, END_TO_END_S = 3, 180
# The client's pauses count as latency. They are shortest with one collecting thread and a heap that never grows.
END_TO_END_JVM = ("-XX:+UseSerialGC", "-Xms1g", "-Xmx1g", "-Xmn256m", "-XX:+AlwaysPreTouch", "-XX:+PerfDisableSharedMem")
# What ProducerPerformance sends for each second of a measurement, by the size of a record.
JAVA_RECORDS_PER_S = {100: 150_000, 1000: 30_000}
JSON_LINES = 10_000
# The row with retention: its rate in records of 1 KB, how long they are kept, and the seconds before and of the measurement.
RETENTION_RECORDS_PER_S = 50_000
RETENTION_MS = 10_000
RETENTION_LEAD_S, RETENTION_MEASURED_S = 120, 60
TRANSACTION_RECORDS = 100
TRANSACTION_PARTITIONS = 4
# A p99 needs some hundreds of commits, so these measurements are this many times as long as the others.
TRANSACTION_TIME_FACTOR = 5
CLIENT_WARM_UP_S = 20
# Ten fetches with the clients' default wait. The median of several windows leaves out a run of autovacuum.
# Long enough for each window to have one of the full refreshes, which come every 11 s on PostgreSQL.
IDLE_S = 11
IDLE_WINDOWS = 3
IDLE_CROWD = 20
# How each of the idle rows reads the CPU time.
IDLE_ROWS = {
    "idle": lambda server: server.cpu_s(),
    "idle-broker": lambda server: server.own_cpu_s() - (server.facade_cpu_s() or 0),
    "idle-facade": lambda server: server.facade_cpu_s(),
}


class JavaTools:
    """Kafka's tools in one JVM, so that they are warmed up only once. The JVM ends with this process."""

    def __init__(self, source="Tools.java", options=()):
        command = java(str(pathlib.Path(__file__).with_name(source)), options=options)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.process = subprocess.Popen(command, text=True, **pipes)

    def run(self, tool, arguments):
        """Runs a tool and returns its output."""
        print(tool, arguments, file=self.process.stdin, flush=True)
        output = "".join(itertools.takewhile(lambda line: line != "== done\n", self.process.stdout))
        # The tools print the exception of a failed request and carry on.
        if re.search("Exception|WARNING", output):
            raise Failed(f"{tool} {arguments} failed:\n{output[-2000:]}")
        return output


class Loads:
    def __init__(self, loadgen, seconds, idle_windows=IDLE_WINDOWS):
        self.idle_windows = idle_windows
        self.loadgen = loadgen
        self.seconds = seconds
        self.topic_numbers = itertools.count()
        self.cold_topics = {}
        self.warm_codecs = set()
        self.warm_coordinators = set()
        self.warm_groups = set()

    @functools.cached_property
    def tools(self):
        return JavaTools()

    def first_record(self, server):
        """The time from the start of the server's process to its first acknowledgement."""
        kcat(server, f"-P -t {self._new_topic(server, 1)} -X linger.ms=0 -X retry.backoff.ms=10", b"first\n")
        return {"start_ms": (time.monotonic() - server.child.started_s) * 1e3}

    def warm_up(self, server):
        """Produces and fetches small and large batches, and checks that every record arrives."""
        self._loadgen(server, f"push-pop --closed --size 100 --partitions {PARTITIONS}", server.warm_up_s)
        self._loadgen(server, f"durable-push --closed --size 100 --batch 100 --partitions {PARTITIONS}", 2)

    def produce(self, server, size_bytes, flags, partitions=PARTITIONS):
        """Produces with loadgen, which leaves most of the CPU time to the server."""
        arguments = f"push --size {size_bytes} --partitions {partitions} --spread turns {flags}"
        store_thread = Meter(server.store_thread_s, WARM_UP_S, self.seconds)
        report = self._loadgen(server, arguments, self.seconds, meter=store_thread)
        figures = reported_throughput(report, size_bytes) | reported_latencies(report)
        if store_thread.per_s is not None:
            figures["store_us_per_kb"] = store_thread.per_s * 1e3 / figures["mb_per_s"]
        return figures

    def produce_with_retention(self, server):
        """Writes at a fixed rate for minutes, while retention removes what was written. Only the end counts."""
        arguments = f"push --size 1000 --partitions {PARTITIONS} --spread turns --batch 256 --connections 4 --depth 5"
        arguments += f" --rate {RETENTION_RECORDS_PER_S} --arrivals constant"
        # It ends a second early, so that it is done before the load is.
        wal = Meter(server.wal_bytes, RETENTION_LEAD_S, RETENTION_MEASURED_S - 1, at_the_end=server.disk_bytes)
        configs = [f"retention.ms={RETENTION_MS}"]
        report = self._loadgen(server, arguments, RETENTION_MEASURED_S, RETENTION_LEAD_S, configs, wal)
        figures = reported_throughput(report, 1000) | reported_latencies(report) | {"disk_mb": wal.last / 1e6}
        if wal.per_s is not None:
            figures["wal_per_byte"] = wal.per_s / 1e6 / figures["mb_per_s"]
        return figures

    @functools.cached_property
    def end_to_end_client(self):
        return JavaTools("EndToEnd.java", END_TO_END_JVM)

    def end_to_end(self, server, seconds):
        """An open loop from a producer to a consumer group. A first run warms up the client and the server."""
        if server not in self.warm_groups:
            client_s = 0 if self.warm_groups else CLIENT_WARM_UP_S
            self.warm_groups.add(server)
            self._end_to_end(server, min(seconds, max(client_s, server.warm_up_s)))
            server.settle()
        return self._end_to_end(server, seconds)

    def _end_to_end(self, server, seconds):
        # Apache Kafka removes only whole segments, and would not fill one in this time.
        topic = self._new_topic(server, PARTITIONS, [f"retention.ms={RETENTION_MS}", f"segment.ms={RETENTION_MS}"])
        lead, records = (int(STEADY_RECORDS_PER_S * time_s) for time_s in (END_TO_END_LEAD_S, END_TO_END_LEAD_S + seconds))
        before_s = server.cpu_s()
        output = self.end_to_end_client.run(server.address, f"{topic} {STEADY_RECORDS_PER_S} {lead} {records}")
        figures = json.loads(output.splitlines()[-1])
        figures |= throughput(figures["records_per_s"], 1000, (server.cpu_s() - before_s) * 1e6 / records)
        figures["disk_mb"] = server.disk_bytes() / 1e6
        server.delete_topic(topic)
        return figures

    @functools.cached_property
    def json_file(self):
        """Lines of JSON with about 1 KB each, which compress as real records do."""
        chance, file = random.Random(1), tempfile.NamedTemporaryFile("w")
        for order in range(JSON_LINES):
            items = [
                {"sku": f"sku-{chance.randrange(10**5):05}", "quantity": chance.randint(1, 9), "cents": chance.randrange(10**4)}
                for _ in range(18)
            ]
            print(json.dumps({"order": order, "items": items}).ljust(1000), file=file)
        file.flush()
        return file

    def produce_with_java(self, server, load, sends_json=False):
        """Produces with ProducerPerformance. The first runs with a codec only warm up the tool, and Apache Kafka."""
        size_bytes, batch_kb, partitions, codec = load
        if codec not in self.warm_codecs:
            self.warm_codecs.add(codec)
            for size in 2 * list(JAVA_RECORDS_PER_S):
                self._produce_with_java(server, (size, *load[1:]))
        if codec != "none" and server.name in KAFKAS and (server.name, codec) not in self.warm_codecs:
            self.warm_codecs.add((server.name, codec))
            self._produce_with_java(server, load, sends_json)
        return self._produce_with_java(server, load, sends_json)

    def _produce_with_java(self, server, load, sends_json=False):
        size_bytes, batch_kb, partitions, codec = load
        payload = f"--payload-file {self.json_file.name}" if sends_json else f"--record-size {size_bytes}"
        topic, records = self._new_topic(server, partitions), int(JAVA_RECORDS_PER_S[size_bytes] * self.seconds)
        # Apache Kafka answers before the new partitions have leaders.
        kcat(server, f"-C -t {topic} -e -q -X fetch.wait.max.ms=1")
        check_before_s, before_s = server.check_s(), server.cpu_s()
        output = self.tools.run(
            "ProducerPerformance",
            f"--topic {topic} --num-records {records} {payload} --throughput -1 --producer-props"
            f" bootstrap.servers={server.address} acks=all batch.size={batch_kb * 1024} linger.ms=5"
            f" compression.type={codec}",
        )
        cpu_us = (server.cpu_s() - before_s) * 1e6 / records
        checks = {} if check_before_s is None else {"check_us": (server.check_s() - check_before_s) * 1e6 / records}
        server.delete_topic(topic)
        return throughput(float(re.findall(r"([\d.]+) records/sec", output)[-1]), size_bytes, cpu_us) | checks

    @functools.cached_property
    def transaction_client(self):
        return JavaTools("Transactions.java")

    def transactions(self, server, producers):
        """Commits transactions with the Java client. A first run warms up the client and the server's coordinator."""
        if server not in self.warm_coordinators:
            client_s = 0 if self.warm_coordinators else CLIENT_WARM_UP_S
            self.warm_coordinators.add(server)
            self._transactions(server, 16, max(client_s, server.warm_up_s))
            server.settle()
        return self._transactions(server, producers, TRANSACTION_TIME_FACTOR * self.seconds)

    def _transactions(self, server, producers, seconds):
        topic = self._new_topic(server, TRANSACTION_PARTITIONS)
        # Apache Kafka answers before the new partitions have leaders.
        kcat(server, f"-C -t {topic} -e -q -X fetch.wait.max.ms=1")
        before_s = server.cpu_s()
        load = f"{topic} {TRANSACTION_PARTITIONS} {TRANSACTION_RECORDS} {producers} {seconds}"
        figures = json.loads(self.transaction_client.run(server.address, load).splitlines()[-1])
        figures["cpu_us"] = (server.cpu_s() - before_s) * 1e6 / figures.pop("transactions") / TRANSACTION_RECORDS
        server.delete_topic(topic)
        return figures

    def consume_hot(self, server):
        """Reads records that were written just before."""
        topic = self._backlog(server, HOT_RECORDS)
        server.settle()
        return consume(server, topic, HOT_RECORDS)

    def consume_lagging(self, server):
        """Reads records that have left the broker's cache, beside a producer. The page cache is left as it is."""
        topic = self._backlog(server, 2 * LAGGING_RECORDS)
        server.settle()
        load = f"push --target kafka://{server.address} --size 1000 --incompressible 1 --batch 64 --partitions {PARTITIONS}"
        load += f" --rate {STEADY_RECORDS_PER_S} --warmup {WARM_UP_S}s --duration 10m --quiet --plot {os.devnull}"
        with tempfile.TemporaryDirectory() as scratch:
            report = pathlib.Path(scratch, "report.json")
            with Child("the producer", [self.loadgen, *load.split(), "--json", report]) as producer:
                time.sleep(WARM_UP_S)
                figures = consume(server, topic, LAGGING_RECORDS)
                producer.process.terminate()
                if producer.process.wait(CLIENT_MAX_S) != 128 + signal.SIGTERM:
                    raise Failed(f"the producer failed:\n{producer.output_text()}")
            figures["producer_p99_ms"] = reported_latencies(json.loads(report.read_text()))["p99_ms"]
        server.delete_topic(topic)
        return figures

    def consume_cold(self, server):
        """Reads records from the disk with ConsumerPerformance. The time for joining the group does not count."""
        if server not in self.cold_topics:
            self.cold_topics[server] = self._backlog(server, COLD_RECORDS)
        arguments = f"--bootstrap-server {server.address} --topic {self.cold_topics[server]} --timeout 60000 --messages"
        # This warms up the tool, and Apache Kafka's group coordinator.
        self.tools.run("ConsumerPerformance", f"{arguments} {COLD_RECORDS // 10}")
        server.drop_caches()
        before_s = server.cpu_s()
        output = self.tools.run("ConsumerPerformance", f"{arguments} {COLD_RECORDS}")
        figures = dict(zip(*(line.split(", ") for line in output.splitlines()[-2:])))
        return throughput(float(figures["fetch.nMsg.sec"]), 1000, (server.cpu_s() - before_s) * 1e6 / COLD_RECORDS)

    def group(self, server):
        """The time until all members of a group read: after they join together, and after one of them leaves."""
        topic = self._new_topic(server, GROUP_MEMBERS)
        kcat(server, f"-P -t {topic} -X sticky.partitioning.linger.ms=0", b"record\n" * 50 * GROUP_MEMBERS)
        source = str(pathlib.Path(__file__).with_name("Rebalance.java"))
        return json.loads(run(java(source, server.address, topic, GROUP_MEMBERS)))

    def idle(self, servers):
        """The CPU use of each server alone, with a waiting consumer, and just after that. All idle at the same time.

        The broker watches a topic for a minute after its last use. On PostgreSQL it asks for other brokers' writes once a
        second meanwhile, however many topics and consumers there are. Only a restart ends that at once."""
        source = str(pathlib.Path(__file__).with_name("IdleConsumer.java"))
        kcat_command = lambda server: ["kcat", "-b", server.address, "-C", "-t", "idle", "-o", "end"]
        consumers = {
            "java_percent": (1, lambda server: java(source, server.address, "idle")),
            "kcat_percent": (1, kcat_command),
            "crowd_percent": (IDLE_CROWD, kcat_command),
        }
        for server in servers:
            server.create_topic("idle", WIDE_PARTITIONS)
            kcat(server, "-P -t idle -X sticky.partitioning.linger.ms=0", b"record\n" * 10 * WIDE_PARTITIONS)
            server.drop_caches()
        figures = {(row, server): {} for row, read in IDLE_ROWS.items() for server in servers if read(server) is not None}
        record_core_percent(figures, "alone_percent", self.idle_windows)
        for name, (count, command) in consumers.items():
            with contextlib.ExitStack() as running:
                for server in count * servers:
                    client = Child(f"the idle consumer of {server.name}", command(server))
                    running.callback(client.kill)
                    client.wait_until(lambda: client.output_text().count("Reached end of topic") >= WIDE_PARTITIONS)
                record_core_percent(figures, name, self.idle_windows)
        record_core_percent(figures, "watching_percent", self.idle_windows)
        return figures

    def _new_topic(self, server, partitions, configs=()):
        topic = f"topic-{next(self.topic_numbers)}"
        server.create_topic(topic, partitions, configs)
        return topic

    def _backlog(self, server, records):
        """Creates a topic with this many random records of 1 KB."""
        topic = self._new_topic(server, PARTITIONS)
        lines = b"\n".join(base64.b64encode(os.urandom(750)) for _ in range(HOT_RECORDS))
        for _ in range(records // HOT_RECORDS):
            kcat(server, f"-P -t {topic} -X batch.size=262144 -X sticky.partitioning.linger.ms=0 -X linger.ms=20", lines)
        return topic

    def _loadgen(self, server, arguments, seconds, warm_up_s=WARM_UP_S, topic_configs=(), meter=None):
        arguments += f" --target kafka://{server.address} --duration {seconds * 1e3:.0f}ms --warmup {warm_up_s * 1e3:.0f}ms"
        arguments += " --incompressible 1"
        if configs := [*server.topic_configs, *topic_configs]:
            arguments += f" --topic-configs {','.join(configs)}"
        arguments += f" --server-pid {','.join(map(str, server.pids))} --quiet --json - --plot {os.devnull}"
        if server.postgres:
            arguments += f" --postgres-pid {server.postgres.server.pid}"
        with meter or contextlib.nullcontext():
            return json.loads(run([str(self.loadgen), *arguments.split()], timeout_s=warm_up_s + seconds + CLIENT_MAX_S))


class Meter(threading.Thread):
    """Reads a counter at both ends of a load's measured part: `per_s` is its rate, or None if there is no such counter.
    `last` is what `at_the_end` returned, while the load's topic was still there."""

    def __init__(self, read, lead_s, measured_s, at_the_end=lambda: None):
        super().__init__(daemon=True)
        self.read, self.lead_s, self.measured_s, self.at_the_end = read, lead_s, measured_s, at_the_end
        self.per_s = self.last = None
        self.is_over = threading.Event()

    def run(self):
        # The load begins and ends a little later than these times.
        if self.is_over.wait(self.lead_s):
            return
        started_s, before = time.monotonic(), self.read()
        if self.is_over.wait(self.measured_s):
            return
        if before is not None:
            elapsed_s = time.monotonic() - started_s
            self.per_s = (self.read() - before) / elapsed_s
        self.last = self.at_the_end()

    def __enter__(self):
        self.start()

    def __exit__(self, *_):
        self.is_over.set()
        self.join()


def consume(server, topic, records):
    """Reads all partitions of a topic with kcat."""
    # By default librdkafka pauses when its queue is full, and when a fetch names only drained partitions.
    settings = "-X queued.min.messages=10000000 -X queued.max.messages.kbytes=2000000 -X fetch.wait.max.ms=10"
    started_s, before_s = time.monotonic(), server.cpu_s()
    kcat(server, f"-C -t {topic} -o 0 -c {records} -q -f . {settings}")
    return throughput(records / (time.monotonic() - started_s), 1000, (server.cpu_s() - before_s) * 1e6 / records)


def record_core_percent(figures, name, windows):
    """Adds to the figures of each row and server the percentage of a core that it uses now."""
    for server in {server for _, server in figures}:
        server.settle()
    readings_s = {(row, server): [IDLE_ROWS[row](server)] for row, server in figures}
    for _ in range(windows):
        time.sleep(IDLE_S)
        for (row, server), times_s in readings_s.items():
            times_s.append(IDLE_ROWS[row](server))
    for key, times_s in readings_s.items():
        figures[key][name] = median(after - before for before, after in zip(times_s, times_s[1:])) / IDLE_S * 100


def reported_throughput(report, size_bytes):
    cpu_us = sum(report[part]["cpu_us_per_message"] for part in ("server", "postgres") if part in report)
    return throughput(report["rate_per_s"], size_bytes, cpu_us)


def reported_latencies(report):
    return {f"{name}_ms": report["latency_us"][name] / 1e3 for name in ("p50", "p99", "p999")}


def throughput(records_per_s, size_bytes, cpu_us):
    return {"records_per_s": records_per_s, "mb_per_s": records_per_s * size_bytes / 1e6, "cpu_us": cpu_us}


def kcat(server, arguments, lines=b""):
    run(["kcat", "-b", server.address, *arguments.split()], lines)


def run(command, stdin=b"", timeout_s=CLIENT_MAX_S):
    """Runs a client to its end and returns its output."""
    try:
        done = subprocess.run(command, input=stdin, capture_output=True, timeout=timeout_s)
    except subprocess.TimeoutExpired:
        raise Failed(f"{' '.join(command)} did not end within {timeout_s:.0f} s") from None
    if done.returncode != 0:
        raise Failed(f"{' '.join(command)} failed:\n{done.stderr[-2000:].decode(errors='replace')}")
    return done.stdout
