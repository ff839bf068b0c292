"""confluent-kafka as the member of a share group that ../README.md describes."""

import json
import os
import select
import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer  # type: ignore[import-not-found]

ACKS = {"release": AcknowledgeType.RELEASE, "reject": AcknowledgeType.REJECT}


def work(client: ShareConsumer) -> None:
    for record in client.poll(0.1):
        value = record.value().decode()
        print(json.dumps([time.time_ns() // 1_000_000, "read", [value]]), flush=True)
        client.acknowledge(record, ACKS.get(value, AcknowledgeType.ACCEPT))


def main(topic: str, group: str) -> None:
    config = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP"], "group.id": group}
    config["max.poll.records"] = os.getenv("KAFKA_POLL_RECORDS", "500")
    with ShareConsumer(config | {"share.acknowledgement.mode": "explicit"}) as client:
        client.subscribe([topic])
        while not select.select([sys.stdin], [], [], 0)[0]:
            try:
                work(client)
            except KafkaException as failure:
                print(failure, file=sys.stderr)


if __name__ == "__main__":
    main(*sys.argv[1:3])
