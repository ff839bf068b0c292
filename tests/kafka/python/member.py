"""confluent-kafka as the member of a group that ../README.md describes."""

import json
import os
import select
import sys
import time

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition  # type: ignore[import-not-found]

PROTOCOLS = {
    "consumer": {"group.protocol": "consumer"},
    "cooperative": {"partition.assignment.strategy": "cooperative-sticky", "heartbeat.interval.ms": "300"},
    "eager": {"partition.assignment.strategy": "range", "heartbeat.interval.ms": "300"},
}


def report(kind: str, values: list[object]) -> None:
    print(json.dumps([time.time_ns() // 1_000_000, kind, values]), flush=True)


def commit(client: Consumer) -> None:
    """A commit fails during a rebalance or a failover. The next one has its offsets too."""
    try:
        client.commit(asynchronous=False)
    except KafkaException as failure:
        if failure.args[0].code() != KafkaError._NO_OFFSET:
            print(failure, file=sys.stderr)


class Member:
    def __init__(self, group: str, protocol: str) -> None:
        config = {
            "bootstrap.servers": os.environ["KAFKA_BOOTSTRAP"], "group.id": group, **PROTOCOLS[protocol],
            "auto.offset.reset": "earliest", "enable.auto.commit": "false",
            "reconnect.backoff.max.ms": "200", "topic.metadata.refresh.interval.ms": "2000",
        }
        if instance_id := os.environ.get("KAFKA_INSTANCE_ID"):
            config["group.instance.id"] = instance_id
        self._client = Consumer(config)
        self._unreported: list[object] = []

    def run(self, topic: str) -> None:
        self._client.subscribe([topic], on_assign=self._assigned, on_revoke=self._revoked, on_lost=self._lost)
        while not select.select([sys.stdin], [], [], 0)[0]:
            deadline = time.monotonic() + 0.2
            while time.monotonic() < deadline:
                self._poll()
            self._commit()
        self._client.close()

    def _poll(self) -> None:
        record = self._client.poll(0.1)
        if record is not None and record.error():
            print(record.error(), file=sys.stderr)
        elif record is not None:
            self._unreported.append((record.value() or b"").decode())

    def _commit(self) -> None:
        if self._unreported:
            report("read", self._unreported)
            self._unreported = []
        commit(self._client)

    def _assigned(self, _client: Consumer, partitions: list[TopicPartition]) -> None:
        report("assigned", [[one.topic, one.partition] for one in partitions])

    def _revoked(self, _client: Consumer, partitions: list[TopicPartition]) -> None:
        self._commit()
        report("revoked", [[one.topic, one.partition] for one in partitions])

    def _lost(self, _client: Consumer, partitions: list[TopicPartition]) -> None:
        report("lost", [[one.topic, one.partition] for one in partitions])


if __name__ == "__main__":
    Member(*sys.argv[2:4]).run(sys.argv[1])
