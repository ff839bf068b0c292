"""Twelve clients use one partition without a pause: all at one broker, and spread over three.

Both sides go through HAProxy, because loadgen gives its messages ids as soon as it has several targets.
"""

# mypy: allow-untyped-calls

import dataclasses
import statistics
import time
from collections.abc import Iterator
from typing import Any

from ...harness.children import HOST, Child, answers, free_port
from ...harness.postgres import url_at
from ...need import need_commands
from ..brokers import Member, planned, started
from ..load import FAULTS, Load, target
from ..row import Bench, Measured, Row

# More than one partition delivers in a second.
BACKLOG_PER_S = 20_000
WARM_UP_S = 0.5


@dataclasses.dataclass(frozen=True)
class Contest:
    verb: str = "push"
    delay_s: float = 0
    has_ids: bool = False
    is_encrypted: bool = False

    def __call__(self, bench: Bench) -> Iterator[Measured]:
        database = bench.database()
        url = url_at(bench.relay(database.port, self.delay_s).port) if self.delay_s else database.url
        brokers = started(planned(bench, 3, DATABASE_URL=url, QUEEN_ENCRYPTION_KEY="5a" * 32))
        ports = balancer(bench, brokers[:1]), balancer(bench, brokers)
        pairs = [[self._run(bench, brokers, port) for port in ports] for _ in range(bench.rounds)]

        def ratios(metric: str) -> list[float]:
            return [three[metric] / one[metric] for one, three in pairs]

        for side, reports in zip(("at one broker", "over three"), zip(*pairs)):
            yield Measured(f"rate {side}", statistics.median(report["rate_per_s"] for report in reports), "/s")
            longest = f"longest: {max(report['max'] for report in reports) / 1e3:.0f} ms"
            yield Measured(f"p99 {side}", statistics.median(report["p99"] for report in reports) / 1e3, "ms", note=longest)
            if self.delay_s:
                yield Measured(f"CPU of the delaying proxy {side}", max(report["own_cores"] for report in reports), "cores")
        # No home serves pops with autoAck.
        rate_min, p99_max = (0.8, 2) if self.verb == "push" else (0.5, 4)
        yield Measured.ratio("rate, three over one", ratios("rate_per_s"), at_least=rate_min)
        yield Measured.ratio("p99, three over one", ratios("p99"), at_most=p99_max)
        served = min((three["served"] for _, three in pairs), key=lambda counts: min(counts) / sum(counts))
        yield Measured("smallest share of a broker", min(served) / sum(served), at_least=0.2, note=" : ".join(map(str, served)))
        for name, counts in ("failed requests", ("errors", "retries")), ("faulty messages", FAULTS):
            yield Measured(name, sum(report[count] for pair in pairs for report in pair for count in counts), at_most=0)

    def _run(self, bench: Bench, brokers: list[Member], port: int) -> Any:
        """loadgen's report, with the requests that each broker has `served`, and the load of this process."""

        def counts() -> list[float]:
            return [broker.metric(f"queen_process_{self.verb}_requests_total") for broker in brokers]

        scenario = f"durable-{self.verb} --closed --connections 12 --warmup {WARM_UP_S * 1000:.0f}ms --duration {bench.seconds * 1000:.0f}ms"
        if self.verb == "pop":
            scenario += f" --prefill {BACKLOG_PER_S * (bench.seconds + WARM_UP_S):.0f}"
        before, cpu_s = counts(), time.process_time()
        load = Load(bench, scenario, target("http", *[port] * (2 if self.has_ids else 1)))
        if self.is_encrypted:
            for queue in load.child.wait_until(lambda: brokers[0].call("resources/queues")["queues"]):
                brokers[0].call("configure", {"queue": queue["name"], "options": {"encryptionEnabled": True}})
        report = load.report()
        report["own_cores"] = (time.process_time() - cpu_s) / (bench.seconds + WARM_UP_S)
        return report | report["latency_us"] | {"served": [int(now - then) for now, then in zip(counts(), before)]}


def balancer(bench: Bench, brokers: list[Member]) -> int:
    """Returns a port whose connections go to these brokers in turn."""
    need_commands({"haproxy": "haproxy"})
    port = free_port(bench.running)
    lines = ["global", "nbthread 1", "maxconn 1000", "listen brokers", f"bind {HOST}:{port}", "mode tcp", "balance roundrobin"]
    lines += [f"server {broker.name} {HOST}:{broker.port}" for broker in brokers]
    file = bench.directory / f"haproxy-{port}.cfg"
    file.write_text("\n".join(lines) + "\n")
    proxy = Child("HAProxy", ["haproxy", "-db", "-f", file])
    bench.running.callback(proxy.kill)
    proxy.wait_until(lambda: answers(port))
    return port


ROWS = [
    Row("contention", "pushes", "Pushes to one partition", Contest()),
    Row("contention", "far", "Pushes, with the database 2 ms away", Contest(delay_s=0.002)),
    Row("contention", "ids", "Pushes with transaction ids", Contest(has_ids=True)),
    Row("contention", "encrypted", "Pushes to an encrypted queue", Contest(is_encrypted=True)),
    Row("contention", "pops", "Pops of one partition", Contest("pop")),
]
