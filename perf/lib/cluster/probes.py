"""Light open loops on a dozen queues or partitions, which find the longest time without service in an event."""

import contextlib
import dataclasses
import itertools
import math
import threading
import time
from collections.abc import Sequence
from typing import Protocol

from ..harness.children import Failed
from .kafka_client import TIMEOUT_S, Config, library, new_topic
from .load import FAULTS, Load
from .row import Bench

WIDTH = 12
# Each queue gets a message every 0.2 s, so a gap may be longer by that much.
RATE_PER_S = 60
# A partition is in service if it has delivered a message that is no older.
FRESH_S = 1


@dataclasses.dataclass(frozen=True)
class Outage:
    longest_s: float
    is_over: bool
    # By their causes. Those that were retried count too.
    failed_requests: dict[str, int]
    # Messages that were not treated as the protocol promises.
    faults: dict[str, int]
    # When each message was due, and how long it took. loadgen does not tell.
    latencies_s: Sequence[tuple[float, float]] = ()


class Probe(Protocol):
    def begin(self) -> None:
        """Returns once it measures."""

    def is_waiting(self) -> bool:
        """Whether it knows that service is not back."""

    def stop(self) -> None:
        """Ends the measured time."""

    def outage(self) -> Outage:
        """Waits for the last messages."""


class LoadProbe:
    """loadgen, which reports its gap only at its end."""

    def __init__(self, bench: Bench, scenario: str, flags: list[str]) -> None:
        pace = f"--spread turns --rate {RATE_PER_S} --arrivals constant --warmup 900ms --duration 3600s"
        self._load = Load(bench, f"{scenario} {pace}", flags)

    def begin(self) -> None:
        self._load.wait_until_measuring()

    def is_waiting(self) -> bool:
        return False

    def stop(self) -> None:
        self._load.child.process.terminate()

    def outage(self) -> Outage:
        report = self._load.report()
        length_s, left_s = report["gap"]["length_us"] / 1e6, report["duration_s"] - report["gap"]["from_s"]
        is_over = length_s < FRESH_S or length_s < left_s - 0.01
        errors, retries = report["errors_by_kind"], report["retries_by_kind"]
        failed = {kind: errors.get(kind, 0) + retries.get(kind, 0) for kind in errors | retries}
        return Outage(length_s if is_over else left_s, is_over, failed, {fault: report[fault] for fault in FAULTS if report[fault]})


class KafkaProbe:
    """A producer and a consumer of librdkafka. The consumer assigns itself all partitions, so it needs no coordinator.

    With a `group`, it subscribes instead, and waits for a commit ten times a second.
    """

    def __init__(self, bench: Bench, config: Config, group: str = "") -> None:
        self._topic, self._commit_at_s = new_topic(config, WIDTH, 3), 0 if group else math.inf
        self._producer = library().Producer(config)
        self._consumer = library().Consumer(config | {"group.id": group or self._topic, "enable.auto.commit": False, "auto.offset.reset": "earliest"})
        if group:
            self._consumer.subscribe([self._topic])
        else:
            self._consumer.assign([library().TopicPartition(self._topic, number, 0) for number in range(WIDTH)])
        self._started_s = time.monotonic()
        # For each partition: when it last delivered, and when its newest delivered record was due.
        self._served_s, self._newest_s = [0.0] * WIDTH, [0.0] * WIDTH
        self._longest_s = 0.0
        self._sent = 0
        # The time at which each record first arrived, by its number.
        self._received: dict[int, float] = {}
        self._stopped, self._closed = threading.Event(), threading.Event()
        bench.running.callback(self._consumer.close)
        for work, end in (self._produce, self._stopped), (self._consume, self._closed):
            thread = threading.Thread(target=work, daemon=True)
            thread.start()
            bench.running.callback(thread.join)
            bench.running.callback(end.set)

    def begin(self) -> None:
        while self.is_waiting():
            if time.monotonic() > self._started_s + TIMEOUT_S:
                raise Failed(f"even before the event, Kafka has delivered only {len(self._received)} of {self._sent} records; is the machine busy?")
            time.sleep(0.05)
        self._longest_s = 0

    def is_waiting(self) -> bool:
        return min(self._newest_s) < time.monotonic() - FRESH_S

    def stop(self) -> None:
        self._stopped.set()
        open_s = time.monotonic() - min(self._served_s) if self.is_waiting() else 0
        self._outage = Outage(max(self._longest_s, open_s), open_s <= self._longest_s, {}, {})

    def outage(self) -> Outage:
        """The producer retries for five minutes, so every record has to arrive."""
        deadline = time.monotonic() + TIMEOUT_S
        while (missing := self._sent - len(self._received)) > 0 and time.monotonic() < deadline:
            time.sleep(0.05)
        latencies_s = [(self._due_s(number), at_s - self._due_s(number)) for number, at_s in self._received.copy().items()]
        return dataclasses.replace(self._outage, faults={"missing": missing} if missing > 0 else {}, latencies_s=latencies_s)

    def _due_s(self, number: int) -> float:
        return self._started_s + number / RATE_PER_S

    def _produce(self) -> None:
        for number in itertools.count():
            if self._stopped.wait(self._due_s(number) - time.monotonic()):
                return
            self._producer.produce(self._topic, b"%256d" % number, partition=number % WIDTH)
            self._producer.poll(0)
            self._sent += 1

    def _consume(self) -> None:
        while not self._closed.is_set():
            record = self._consumer.poll(0.1)
            if record is not None and not record.error():
                number, at, now_s = int(record.value()), record.partition(), time.monotonic()
                wanted_s = max(self._served_s[at], self._newest_s[at] + WIDTH / RATE_PER_S)
                self._longest_s = max(self._longest_s, now_s - wanted_s)
                self._served_s[at], self._newest_s[at] = now_s, max(self._newest_s[at], self._due_s(number))
                self._received.setdefault(number, now_s)
                if now_s >= self._commit_at_s:
                    with contextlib.suppress(library().KafkaException):
                        self._consumer.commit(asynchronous=False)
                    self._commit_at_s = time.monotonic() + 0.1
