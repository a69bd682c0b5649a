// Scenario table peer for kafkajs, for the transaction scenarios (see tests/conformance/README.md).
//
//   node kafkajs.mjs ADDRESS
import kafkajs from 'kafkajs'
import { optionsOf, say, serve, shown, unshown, until } from './words.mjs'

const [address] = process.argv.slice(2)
const kafka = new kafkajs.Kafka({
  clientId: 'conformance-kafkajs',
  brokers: [address],
  logLevel: kafkajs.logLevel.ERROR,
  retry: { initialRetryTime: 50, retries: 20 }
})
const admin = kafka.admin()
const plain = kafka.producer({ createPartitioner: kafkajs.Partitioners.DefaultPartitioner })
const transactions = new Map()
await admin.connect()
await plain.connect()

/** Returns the broker error's name from the error or, if the client retried, from its cause. */
const named = error => error.type ?? (error.cause ? named(error.cause) : undefined)

function parsed (word) {
  const record = {}
  for (const piece of word.split(';')) {
    const at = piece.indexOf('=')
    const [name, value] = [piece.slice(0, at), piece.slice(at + 1)]
    if (name === 'partition') record.partition = Number(value)
    else if (name === 'ts') record.timestamp = value
    else record[name] = unshown(value)
  }
  return record
}

/** Sends records one at a time, waiting for each response. */
async function send (by, topic, words) {
  for (const word of words) {
    const [sent] = await by.send({ topic, messages: [parsed(word)] })
    say('sent', sent.partition, sent.baseOffset)
  }
}

const COMMANDS = {
  async create (topic, partitions, ...words) {
    const { replicas, ...configs } = optionsOf(words)
    const configEntries = Object.entries(configs).map(([name, value]) => ({ name, value }))
    // The test harness waits for the leaders. The client would fail if a broker did not know the topic yet.
    await admin.createTopics({ waitForLeaders: false, topics: [{ topic, numPartitions: Number(partitions), replicationFactor: Number(replicas ?? 1), configEntries }] })
    say('created')
  },
  async send (topic, ...words) {
    await send(plain, topic, words)
  },
  async offsets (topic, partition) {
    const found = (await admin.fetchTopicOffsets(topic)).find(one => one.partition === Number(partition))
    say('offsets', partition, found.low, found.high)
  },
  async begin (name, transactionalId, ...words) {
    if (!transactions.has(name)) {
      const transactionTimeout = Number(optionsOf(words).timeout ?? 60_000)
      const by = kafka.producer({
        transactionalId,
        transactionTimeout,
        idempotent: true,
        maxInFlightRequests: 1,
        createPartitioner: kafkajs.Partitioners.DefaultPartitioner
      })
      await by.connect()
      transactions.set(name, { by })
    }
    const one = transactions.get(name)
    one.current = await one.by.transaction()
    say('begun')
  },
  async within (name, topic, ...words) {
    await send(transactions.get(name).current, topic, words)
  },
  async carry (name, consumerGroupId, topic, partition, offset) {
    const topics = [{ topic, partitions: [{ partition: Number(partition), offset }] }]
    await transactions.get(name).current.sendOffsets({ consumerGroupId, topics })
    say('carried')
  },
  async end (name, outcome) {
    const { current } = transactions.get(name)
    await (outcome === 'commit' ? current.commit() : current.abort())
    say('ended')
  },
  /** Commits offset -2, which lets the consumer choose its starting position. */
  async rewind (groupId, topic) {
    await admin.resetOffsets({ groupId, topic, earliest: true })
    say('rewound')
  },
  async committed (groupId, topic, partitions) {
    const [found] = await admin.fetchOffsets({ groupId, topics: [topic] })
    for (let partition = 0; partition < Number(partitions); partition++) {
      const one = found.partitions.find(one => one.partition === partition)
      say('committed', partition, !one || Number(one.offset) < 0 ? 'none' : one.offset)
    }
  },
  /** Reads the first records that a read_committed consumer receives. This client cannot consume without a group. */
  async stable (topic, wanted, count) {
    const found = []
    const consumer = kafka.consumer({ groupId: `${topic}-${wanted}-reader`, readUncommitted: false, maxWaitTimeInMs: 50 })
    await consumer.connect()
    await consumer.subscribe({ topic, fromBeginning: true })
    await consumer.run({
      autoCommit: false,
      eachMessage: async ({ partition, message: { offset, key, value, timestamp } }) => {
        if (partition === Number(wanted)) {
          found.push(`record ${partition} ${offset} key=${shown(key)} value=${shown(value)} ts=${timestamp} headers=`)
        }
      }
    })
    await until(`${count} committed records`, async () => {
      await new Promise(resolve => setTimeout(resolve, 5))
      return found.length >= Number(count)
    })
    await consumer.disconnect()
    found.slice(0, Number(count)).forEach(line => say(line))
  }
}

await serve(COMMANDS, named)
