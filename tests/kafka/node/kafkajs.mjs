import { Kafka } from 'kafkajs'
import { brokers, inputRecords, run, sasl, tls } from './command-line.mjs'

const kafka = new Kafka({ brokers, ssl: tls, sasl })

await run({
  async create(topic, partitions) {
    const admin = kafka.admin()
    await admin.connect()
    await admin.createTopics({ topics: [{ topic, numPartitions: Number(partitions) }] })
    await admin.disconnect()
  },

  async produce(topic) {
    const producer = kafka.producer()
    await producer.connect()
    await producer.send({ topic, messages: await inputRecords(topic) })
    await producer.disconnect()
  },
})
