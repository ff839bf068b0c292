import { Kafka } from 'kafkajs'
import { brokers, inputRecords, run, sasl, tls } from './command-line.mjs'

// By default the client logs to the standard output.
const kafka = new Kafka({ brokers, ssl: tls, sasl, logCreator: () => console.error })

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

  async consume(topic, groupId, count) {
    const consumer = kafka.consumer({ groupId })
    await consumer.connect()
    await consumer.subscribe({ topic, fromBeginning: true })
    const { promise: done, resolve } = Promise.withResolvers()
    await consumer.run({
      async eachMessage({ message }) {
        console.log(String(message.value))
        if (--count === 0) resolve()
      },
    })
    await done
    await consumer.disconnect()
  },
})
