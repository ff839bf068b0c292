"""confluent-kafka, with the librdkafka that it brings."""

import os

from command_line import BOOTSTRAP, CA, CODEC, HEADERS, MECHANISM, PASSWORD, USERNAME, input_records, print_record, run
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic


def check(error, _message=None):
    if error:
        raise KafkaException(error)


CONFIG = {"bootstrap.servers": BOOTSTRAP, "error_cb": check}
if protocol := os.environ.get("KAFKA_GROUP_PROTOCOL"):
    CONFIG["group.protocol"] = protocol
if CA:
    CONFIG.update({
        "security.protocol": "SASL_SSL",
        "sasl.mechanisms": MECHANISM,
        "sasl.username": USERNAME,
        "sasl.password": PASSWORD,
        "ssl.ca.location": CA,
    })


def create(topic, partitions):
    admin = AdminClient(CONFIG)
    admin.create_topics([NewTopic(topic, partitions)])[topic].result()


def produce(topic):
    producer = Producer({**CONFIG, "compression.type": CODEC})
    for key, value in input_records():
        producer.produce(topic, value, key, headers=HEADERS, on_delivery=check)
    # Unlike `flush`, `poll` passes on at once what `error_cb` raises.
    while len(producer):
        producer.poll(0.1)


def read(topic, partitions, count):
    # The client demands the name of a group, even if it never joins.
    consumer = Consumer({**CONFIG, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(partitions)])
    for _ in range(count):
        record = consumer.poll()
        check(record.error())
        print_record(record.partition(), record.offset(), record.key(), record.value(), record.headers())
    consumer.close()


def consume(topic, group, count):
    consumer = Consumer({**CONFIG, "group.id": group, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    for _ in range(count):
        record = consumer.poll()
        check(record.error())
        print(record.value().decode())
    consumer.close()


def copy(topic, group, output, partitions, ends):
    producer = Producer({**CONFIG, "transactional.id": group})
    producer.init_transactions()
    consumer = Consumer({**CONFIG, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe([topic])
    for end in ends.split(","):
        record = consumer.poll()
        check(record.error())
        producer.begin_transaction()
        for partition in range(partitions):
            producer.produce(output, record.value(), partition=partition, on_delivery=check)
        producer.flush()
        offsets = [TopicPartition(topic, record.partition(), record.offset() + 1)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
        if end == "commit":
            producer.commit_transaction()
        else:
            producer.abort_transaction()
            consumer.seek(TopicPartition(topic, record.partition(), record.offset()))
    consumer.close()


run(create, produce, read, consume, copy)
