// The command line of ../README.md, for the Node clients.
import { readFileSync } from 'node:fs'
import { text } from 'node:stream/consumers'

const { KAFKA_BOOTSTRAP, KAFKA_CA, KAFKA_USERNAME, KAFKA_PASSWORD, KAFKA_MECHANISM = 'PLAIN' } = process.env

export const brokers = [KAFKA_BOOTSTRAP]
export const tls = KAFKA_CA && { ca: readFileSync(KAFKA_CA) }
export const sasl = KAFKA_CA && { mechanism: KAFKA_MECHANISM, username: KAFKA_USERNAME, password: KAFKA_PASSWORD }

export async function inputRecords(topic) {
  const lines = (await text(process.stdin)).trim().split('\n')
  return lines.map(line => line.split(' ')).map(([key, value]) => ({ topic, key, value, headers: { origin: 'test' } }))
}

export async function run(commands) {
  const [name, ...words] = process.argv.slice(2)
  try {
    await commands[name](...words)
  } catch (error) {
    new console.Console(process.stderr).dir(error, { depth: null })
    process.exit(1)
  }
}
