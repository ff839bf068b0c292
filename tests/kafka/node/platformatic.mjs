import { Admin, Consumer, Producer, stringSerializers } from '@platformatic/kafka'
import { brokers, inputRecords, run, sasl, tls } from './command-line.mjs'

const options = { clientId: 'platformatic', bootstrapBrokers: brokers, tls, sasl }

await run({
  async create(topic, partitions) {
    const admin = new Admin(options)
    await admin.createTopics({ topics: [topic], partitions: Number(partitions) })
    await admin.close()
  },

  async produce(topic) {
    const producer = new Producer({ ...options, serializers: stringSerializers })
    await producer.send({ messages: await inputRecords(topic) })
    await producer.close()
  },

  async consume(topic, groupId, count) {
    const consumer = new Consumer({ ...options, groupId })
    const from = { topics: [topic], mode: 'committed', fallbackMode: 'earliest' }
    for await (const message of await consumer.consume({ ...from, autocommit: false })) {
      console.log(String(message.value))
      await message.commit()
      if (--count === 0) break
    }
    await consumer.close(true)
  },
})
