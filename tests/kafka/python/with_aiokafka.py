"""aiokafka."""

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from command_line import HEADERS, connection_options, input_records, print_record, run


async def create(topic, partitions):
    admin = AIOKafkaAdminClient(**connection_options())
    await admin.start()
    answer = await admin.create_topics([NewTopic(topic, partitions, 1)])
    await admin.close()
    [(_, code, *message)] = answer.topic_errors
    assert code == 0, message


async def produce(topic):
    async with AIOKafkaProducer(**connection_options()) as producer:
        for delivery in [await producer.send(topic, value, key, headers=HEADERS) for key, value in input_records()]:
            await delivery


async def read(topic, partitions, count):
    async with AIOKafkaConsumer(**connection_options(), auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition(topic, partition) for partition in range(partitions)])
        for _ in range(count):
            record = await consumer.getone()
            print_record(record.partition, record.offset, record.key, record.value, record.headers)


async def consume(topic, group, count):
    options = {**connection_options(), "group_id": group, "auto_offset_reset": "earliest"}
    async with AIOKafkaConsumer(topic, **options) as consumer:
        for _ in range(count):
            print((await consumer.getone()).value.decode())
        await consumer.commit()


async def copy(topic, group, output, partitions, ends):
    options = {**connection_options(), "group_id": group, "auto_offset_reset": "earliest", "enable_auto_commit": False}
    consumer = AIOKafkaConsumer(topic, **options, isolation_level="read_committed")
    async with AIOKafkaProducer(**connection_options(), transactional_id=group) as producer, consumer:
        for end in ends.split(","):
            record = await consumer.getone()
            source = TopicPartition(topic, record.partition)
            await producer.begin_transaction()
            for partition in range(partitions):
                await producer.send_and_wait(output, record.value, partition=partition)
            await producer.send_offsets_to_transaction({source: record.offset + 1}, group)
            if end == "commit":
                await producer.commit_transaction()
            else:
                await producer.abort_transaction()
                consumer.seek(source, record.offset)


run(create, produce, read, consume, copy)
