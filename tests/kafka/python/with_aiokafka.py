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


run(create, produce, read, consume)
