"""The parts of perf/tier about direct writes. Each starts its own PostgreSQL and brokers, and yields its figures."""

# mypy: allow-untyped-calls

import contextlib
import functools
import pathlib
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from .cluster.brokers import Member, planned, started
from .cluster.load import FAULTS, Load, target
from .cluster.row import Bench, Measured
from .harness.children import HOST, Failed, stat_fields
from .harness.postgres import url_at
from .harness.relay import Connection, Relay
from .kafka_servers import process_cpu_s
from .seaweed import Seaweed

MB = 1e6
RECORD_BYTES = 1000
# Batches of 1 MB.
BULK = f"push --size {RECORD_BYTES} --incompressible 1 --batch 1000 --partitions 12 --spread turns --connections 4"
PEAK = "--closed --depth 3"
PROBE = "durable-push --rate 400 --connections 16"
WARM_UP_S = 1
LINK_BYTES_PER_S = 5 * MB
BUCKET_DELAY_S = 0.2


class NarrowLink(Relay):
    """The requests of all connections share `LINK_BYTES_PER_S`, in the order of their arrival."""

    def __init__(self, server_port: int) -> None:
        self._lock, self._free_at_s = threading.Lock(), 0.0
        super().__init__(server_port)

    def send_request(self, connection: Connection, data: bytes) -> None:
        with self._lock:
            now_s = time.monotonic()
            arrival_s = self._free_at_s = max(self._free_at_s, now_s) + len(data) / LINK_BYTES_PER_S
        time.sleep(arrival_s - now_s)
        super().send_request(connection, data)


class Usage(NamedTuple):
    """Counters of a site, or their growth."""

    elapsed_s: float
    stored_bytes: float
    wal_bytes: float
    database_cpu_s: float
    brokers_cpu_s: float

    @property
    def mb_per_s(self) -> float:
        return self.stored_bytes / MB / self.elapsed_s

    def ms_per_mb(self, cpu_s: float) -> float:
        return 1e3 * cpu_s / (self.stored_bytes / MB)


def report_of(load: Load) -> Any:
    report = load.report()
    if faults := {name: report[name] for name in (*FAULTS, "errors") if report[name]}:
        raise Failed(f"loadgen reports {faults}: {report['errors_by_kind']}")
    return report


def is_tiering(broker: Member) -> bool:
    return broker.call("/status")["tier"]["phase"] in ("moving", "following")


class DirectCluster:
    """Brokers on one PostgreSQL and one bucket. Nothing gets old enough for the mover."""

    def __init__(self, bench: Bench, bucket: Seaweed, *, brokers: int = 1, is_narrow: bool = False, bucket_delay_s: float = 0) -> None:
        self._bench, self._database = bench, bench.database()
        port = bench.running.enter_context(NarrowLink(self._database.port)).port if is_narrow else self._database.port
        settings = bucket.settings() | {"DATABASE_URL": url_at(port)}
        if bucket_delay_s:
            settings["QUEEN_TIER_ENDPOINT"] = f"http://{HOST}:{bench.relay(bucket.port, bucket_delay_s).port}"
        self.brokers = started(planned(bench, brokers, **settings))
        for broker in self.brokers:
            broker.wait_for_kafka_nodes(brokers)
            broker.wait_until(functools.partial(is_tiering, broker))

    def metric(self, name: str) -> float:
        return sum(broker.metric(name) for broker in self.brokers)

    def fallbacks(self) -> Measured:
        """The proof that direct writes were measured."""
        if not self.metric("queen_tier_direct_uploads_total"):
            raise Failed(f"no batch went to the bucket:\n{self.brokers[0].output_text()[-2000:]}")
        return Measured("batches that fell back to the database meanwhile", self.metric("queen_tier_direct_fallbacks_total"), at_most=0)

    @contextlib.contextmanager
    def bulk(self, pace: str, seconds: float, *, is_direct: bool) -> Iterator[None]:
        """Meanwhile Kafka's producers write a new topic. `seconds` is how long the caller needs them."""
        scenario = f"{BULK} {pace} --warmup {WARM_UP_S}s --duration {seconds + 2:g}s --topic-configs direct.writes={is_direct}"
        load = Load(self._bench, scenario, target("kafka", *(broker.kafka_port for broker in self.brokers)))
        load.wait_until_measuring()
        yield
        report_of(load)

    def peak(self, *, is_direct: bool) -> Usage:
        """Leaves out the start of the load and the deletion of its topic."""
        with self.bulk(PEAK, self._bench.seconds, is_direct=is_direct):
            before = self._usage()
            time.sleep(self._bench.seconds)
            return Usage(*(now - earlier for now, earlier in zip(self._usage(), before, strict=True)))

    def push_p99_ms(self, bulk_mb_per_s: float = 0, *, is_direct: bool = True) -> float:
        """Of small pushes to a plain queue, alone or beside a bulk topic."""
        seconds, pace = self._bench.seconds / 2, f"--rate {bulk_mb_per_s * MB / RECORD_BYTES:.0f} --arrivals constant --depth 3"
        with self.bulk(pace, WARM_UP_S + seconds, is_direct=is_direct) if bulk_mb_per_s else contextlib.nullcontext():
            probe = Load(self._bench, f"{PROBE} --warmup {WARM_UP_S}s --duration {seconds:g}s", target("http", self.brokers[0].port))
            return float(report_of(probe)["latency_us"]["p99"]) / 1e3

    def _usage(self) -> Usage:
        wal_bytes = int(self._database.run("SELECT pg_current_wal_insert_lsn() - '0/0'"))
        stored_bytes = self.metric("queen_kafka_produced_bytes_total")
        brokers_cpu_s = sum(process_cpu_s(broker.pid) for broker in self.brokers)
        return Usage(time.monotonic(), stored_bytes, wal_bytes, family_cpu_s(self._database.server.pid), brokers_cpu_s)


def family_cpu_s(parent: int) -> float:
    """The CPU time of a process and its children."""
    total_s = 0.0
    for pid in (int(path.name) for path in pathlib.Path("/proc").glob("[0-9]*")):
        # A process may just have ended.
        with contextlib.suppress(OSError):
            total_s += process_cpu_s(pid) if parent in (pid, int(stat_fields(pid)[1])) else 0
    return total_s


def compared_p99(bench: Bench, sides: dict[str, Callable[[], float]], ratio_max: float) -> Iterator[Measured]:
    """Measures two sides in turns. The ratio is that of the second to the first."""
    rounds = [[measure() for measure in sides.values()] for _ in range(bench.rounds)]
    for name, times_ms in zip(sides, zip(*rounds, strict=True), strict=True):
        yield Measured(f"p99 of a small push {name}", statistics.median(times_ms), "ms", rounds=times_ms)
    yield Measured.ratio("the second p99 over the first", [second / first for first, second in rounds], at_most=ratio_max)


def three_brokers(bench: Bench, bucket: Seaweed) -> Iterator[Measured]:
    site = DirectCluster(bench, bucket, brokers=3)
    yield Measured("three brokers write one direct topic", site.peak(is_direct=True).mb_per_s, "MB/s")
    yield site.fallbacks()
    uploads = [broker.metric("queen_tier_direct_uploads_total") for broker in site.brokers]
    yield Measured("uploads of the least busy broker", min(uploads), at_least=1)
    yield Measured("repeated uploads", 100 * site.metric("queen_tier_direct_repeated_uploads_total") / sum(uploads), "%", at_most=0.99)


def costs(bench: Bench, bucket: Seaweed) -> Iterator[Measured]:
    """Direct writes come first, so that they do not pay for the clean-up after the others."""
    site = DirectCluster(bench, bucket)
    direct, plain = site.peak(is_direct=True), site.peak(is_direct=False)
    for name, usage, wal_share_max in ("plain", plain, None), ("direct", direct, 0.01):
        yield Measured(f"{name}: peak in batches of 1 MB", usage.mb_per_s, "MB/s")
        yield Measured(f"{name}: bytes of WAL for each byte", usage.wal_bytes / usage.stored_bytes, at_most=wal_share_max)
        yield Measured(f"{name}: the broker's CPU for each MB", usage.ms_per_mb(usage.brokers_cpu_s), "ms")
        yield Measured(f"{name}: PostgreSQL's CPU for each MB", usage.ms_per_mb(usage.database_cpu_s), "ms")
    ratio = direct.ms_per_mb(direct.database_cpu_s) / plain.ms_per_mb(plain.database_cpu_s)
    yield Measured("PostgreSQL's CPU, direct to plain", ratio, "×", at_most=0.2)
    yield site.fallbacks()


def narrow_link(bench: Bench, bucket: Seaweed) -> Iterator[Measured]:
    site = DirectCluster(bench, bucket, is_narrow=True)
    yield Measured("direct: peak with a link of 5 MB/s to PostgreSQL", site.peak(is_direct=True).mb_per_s, "MB/s", at_least=25)
    yield site.fallbacks()


def slow_bucket(bench: Bench, bucket: Seaweed) -> Iterator[Measured]:
    """At this rate, two uploads are under way at any time."""
    site = DirectCluster(bench, bucket, bucket_delay_s=BUCKET_DELAY_S)
    yield from compared_p99(bench, {"alone": site.push_p99_ms, "beside 10 MB/s in PUTs of 200 ms": lambda: site.push_p99_ms(10)}, 3)
    yield site.fallbacks()


def neighbour(bench: Bench, bucket: Seaweed) -> Iterator[Measured]:
    """The bulk topic fits through the link, so its rate is the same on both sides."""
    site = DirectCluster(bench, bucket, is_narrow=True)
    sides = {
        "beside a plain topic of 4 MB/s, with a link of 5 MB/s to PostgreSQL": lambda: site.push_p99_ms(4, is_direct=False),
        "beside the same with direct writes": lambda: site.push_p99_ms(4),
    }
    yield from compared_p99(bench, sides, 0.99)
    yield site.fallbacks()


RATES = {"direct-brokers": three_brokers, "direct-costs": costs, "direct-link": narrow_link}
LATENCIES = {"direct-slow-bucket": slow_bucket, "direct-neighbour": neighbour}
PARTS = RATES | LATENCIES
