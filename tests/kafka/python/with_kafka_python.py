"""kafka-python."""

from contextlib import closing
from itertools import islice

from command_line import HEADERS, PASSWORD, connection_options, input_records, print_record, run
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition


def create(topic, partitions):
    with closing(KafkaAdminClient(**connection_options())) as admin:
        admin.create_topics({topic: {"num_partitions": partitions, "replication_factor": 1}})


def produce(topic):
    # The client logs a refused login at once, but by default it retries for 30 seconds.
    impatient = {"bootstrap_timeout_ms": 3500} if PASSWORD == "wrong" else {}
    with closing(KafkaProducer(**connection_options(), **impatient)) as producer:
        for delivery in [producer.send(topic, value, key, HEADERS) for key, value in input_records()]:
            delivery.get()


def read(topic, partitions, count):
    with closing(KafkaConsumer(**connection_options(), auto_offset_reset="earliest")) as consumer:
        consumer.assign([TopicPartition(topic, partition) for partition in range(partitions)])
        for record in islice(consumer, count):
            print_record(record.partition, record.offset, record.key, record.value, record.headers)


def consume(topic, group, count):
    options = {**connection_options(), "group_id": group, "auto_offset_reset": "earliest"}
    with closing(KafkaConsumer(topic, **options)) as consumer:
        for record in islice(consumer, count):
            print(record.value.decode())
        consumer.commit()


def copy(topic, group, output, partitions, ends):
    options = {**connection_options(), "group_id": group, "auto_offset_reset": "earliest", "enable_auto_commit": False}
    consumer = KafkaConsumer(topic, **options, isolation_level="read_committed")
    with closing(KafkaProducer(**connection_options(), transactional_id=group)) as producer, closing(consumer):
        producer.init_transactions()
        for end, record in zip(ends.split(","), consumer):
            source = TopicPartition(topic, record.partition)
            producer.begin_transaction()
            for partition in range(partitions):
                producer.send(output, record.value, partition=partition).get()
            offsets = {source: OffsetAndMetadata(record.offset + 1, "", -1)}
            producer.send_offsets_to_transaction(offsets, consumer.group_metadata())
            if end == "commit":
                producer.commit_transaction()
            else:
                producer.abort_transaction()
                consumer.seek(source, record.offset)


run(create, produce, read, consume, copy)
