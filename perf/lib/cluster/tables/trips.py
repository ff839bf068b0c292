"""The serial round trips to PostgreSQL that a client waits for. They are counted, so the machine need not be quiet."""

# mypy: allow-untyped-calls

import collections
import itertools
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

from ...harness.children import Failed
from ...harness.relay import DatabaseProxy
from ..brokers import Member, planned, started
from ..kafka_client import TIMEOUT_S, config_for, library, new_topic
from ..row import Bench, Measured, Row

REPEATS = 3
# For what the previous step has left to do in the background. Not 0.1: then a write's hint arrives just as the
# next step begins, and the round trip that it starts would be counted for that step.
SETTLE_S = 0.06
# A name, the trips that are wanted, and the action. The code between two steps is not counted.
Steps = Iterator[tuple[str, int, Callable[[], object]]]


def count(steps: Callable[[Bench, list[Member]], Steps], size: int, bench: Bench) -> Iterator[Measured]:
    proxy = bench.running.enter_context(DatabaseProxy(bench.database().url))
    counts: dict[tuple[str, int], list[int]] = collections.defaultdict(list)
    for name, wanted, action in steps(bench, started(planned(bench, size, DATABASE_URL=proxy.url))):
        time.sleep(SETTLE_S)
        counts[name, wanted].append(proxy.round_trips(action))
    for (name, wanted), found in counts.items():
        yield Measured(name, statistics.median(found), at_most=wanted, rounds=found, note=str(found))


def http(bench: Bench, brokers: list[Member]) -> Steps:
    turns, pool = itertools.cycle(brokers), bench.running.enter_context(ThreadPoolExecutor(1))

    def wanted(across: int) -> int:
        return across if len(brokers) > 1 else 1

    def cycle() -> Steps:
        """It takes thirteen turns, so the next one begins at the broker that has no part in its last step."""
        acks: list[dict[str, str]] = []
        yield "push", wanted(2), lambda: next(turns).push("jobs")
        yield "pop", wanted(3), lambda: acks.append(next(turns).pop("jobs"))
        yield "ack", wanted(2), lambda: next(turns).call("ack", acks[0])
        for earlier in "push", "pop":
            yield f"empty pop, where the {earlier} was", 2, lambda: next(turns).call("pop/queue/jobs")
        next(turns).push("jobs")
        operations = [{"type": "ack", **next(turns).pop("jobs")}, {"type": "push", "items": [{"queue": "done", "payload": 1}]}]
        body = {"operations": operations, "kv": [{"op": "put", "ns": "n", "key": "k", "value": 1, "forever": True}]}
        yield "transaction with an ack, a push and a key", wanted(3), lambda: next(turns).call("transaction", body)

        def deliver(waiting: Future[dict[str, str]]) -> None:
            next(turns).push("jobs")
            acks.append(waiting.result())

        yield "push to a waiting pop", wanted(2), partial(deliver, pool.submit(next(turns).pop, "jobs", "wait=true"))
        next(turns).call("ack", acks[1])
        waiting = pool.submit(next(turns).pop, "jobs", "wait=true&autoAck=true")
        yield "push to a waiting pop with autoAck", wanted(3), partial(deliver, waiting)

    return warmed([cycle] * REPEATS)


def kafka(bench: Bench, brokers: list[Member]) -> Steps:
    """Each repeat takes the partition of another leader, so that most are not at the coordinator."""
    for broker in brokers:
        broker.wait_for_kafka_nodes(len(brokers))
    config = config_for(*(broker.kafka_port for broker in brokers))
    source, sink = (new_topic(config, REPEATS, len(brokers)) for _ in range(2))
    consumer = library().Consumer(config | {"group.id": "g", "enable.auto.commit": False, "fetch.wait.max.ms": 10_000})
    bench.running.callback(consumer.close)
    consumer.assign([library().TopicPartition(source, number, 0) for number in range(REPEATS)])
    partitions = consumer.list_topics(source, TIMEOUT_S).topics[source].partitions
    producer = library().Producer(config | {"transactional.id": "t", "linger.ms": 0})
    producer.init_transactions(TIMEOUT_S)
    offsets = itertools.count(1)

    def cycle(number: int) -> Steps:
        def position() -> list[object]:
            return [library().TopicPartition(source, number, next(offsets))]

        def deliver() -> None:
            # Node ids count from 1, so this is the broker after the leader.
            brokers[partitions[number].leader % len(brokers)].push(source, str(number))
            record = consumer.poll(TIMEOUT_S)
            if record is None or record.error():
                raise Failed("a push has not reached Kafka's consumer")

        def transact(has_offsets: bool) -> None:
            producer.begin_transaction()
            producer.produce(sink, b"1", partition=number)
            if has_offsets:
                producer.send_offsets_to_transaction(position(), consumer.consumer_group_metadata(), TIMEOUT_S)
            producer.commit_transaction(TIMEOUT_S)

        yield "HTTP push to a waiting fetch", 2, deliver
        yield "offset commit", 2, lambda: consumer.commit(offsets=position(), asynchronous=False)
        yield "transaction", 8, partial(transact, False)
        yield "transaction with offsets", 12, partial(transact, True)

    return warmed([partial(cycle, number) for number in range(REPEATS)])


def warmed(cycles: list[Callable[[], Steps]]) -> Steps:
    """The steps of the cycles, after uncounted passes that open connections and prepare statements."""
    for cycle in cycles * 4:
        for _, _, action in cycle():
            action()
    for cycle in cycles:
        yield from cycle()


ROWS = [
    Row("trips", "http-one", "Round trips of HTTP at one broker", partial(count, http, 1)),
    Row("trips", "http-three", "Round trips of HTTP, each step at another broker", partial(count, http, 3)),
    Row("trips", "kafka-one", "Round trips of Kafka at one broker", partial(count, kafka, 1)),
    Row("trips", "kafka-three", "Round trips of Kafka at three brokers", partial(count, kafka, 3)),
]
