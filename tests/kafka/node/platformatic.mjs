import { Admin, Producer, stringSerializers } from '@platformatic/kafka'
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
})
