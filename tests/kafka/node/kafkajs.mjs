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

  async copy(topic, groupId, output, partitions, endList) {
    const ends = endList.split(',')
    const producer = kafka.producer({ transactionalId: groupId, idempotent: true, maxInFlightRequests: 1 })
    const consumer = kafka.consumer({ groupId })
    await Promise.all([producer.connect(), consumer.connect()])
    await consumer.subscribe({ topic, fromBeginning: true })
    const { promise: done, resolve, reject } = Promise.withResolvers()

    async function copyUntilCommitted({ partition, message: { value, offset } }) {
      const messages = Array.from({ length: Number(partitions) }, (_, partition) => ({ partition, value }))
      const topics = [{ topic, partitions: [{ partition, offset: String(Number(offset) + 1) }] }]
      for (let end; end !== 'commit' && ends.length > 0; ) {
        end = ends.shift()
        const transaction = await producer.transaction()
        await transaction.send({ topic: output, messages })
        await transaction.sendOffsets({ consumerGroupId: groupId, topics })
        await transaction[end]()
      }
      if (ends.length === 0) resolve()
    }

    // The consumer would answer an error by delivering the record again.
    await consumer.run({ autoCommit: false, eachMessage: record => copyUntilCommitted(record).catch(reject) })
    await done
    await Promise.all([producer.disconnect(), consumer.disconnect()])
  },
})
