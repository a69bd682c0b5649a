// Starts a real Kafka-compatible cluster for a test, without Docker. index.d.ts documents the interface.
'use strict'

const { spawn } = require('node:child_process')
const { createInterface } = require('node:readline')

// The executable is in an optional dependency, which npm installs only on the platform that it is built for.
function findExecutable () {
  if (process.env.THALWEG_EXECUTABLE) return process.env.THALWEG_EXECUTABLE

  const name = `thalweg-test-broker-${process.platform}-${process.arch}`
  try {
    return require.resolve(`${name}/bin/thalweg`)
  } catch (cause) {
    const advice = 'It exists for Linux with glibc on x64 and arm64. Elsewhere, build thalweg and set THALWEG_EXECUTABLE'
    throw new Error(`the package ${name}, which contains the executable, is not installed. ${advice}`, { cause })
  }
}

// The `thalweg dev --control` process. It responds to requests in order, with one JSON line each.
class ControlledProcess {
  #child
  #pending = []
  #failure
  #closed

  constructor (args) {
    const executable = findExecutable()
    this.#child = spawn(executable, args, { stdio: ['pipe', 'pipe', 'inherit'] })
    this.#child.on('error', error => {
      this.#failure ??= `cannot run ${executable}: ${error.code}; check THALWEG_EXECUTABLE`
    })
    // Writing fails only if the process has exited, which the close event reports.
    this.#child.stdin.on('error', () => {})
    this.#closed = new Promise(resolve => this.#child.on('close', (status, signal) => {
      this.#failure ??= `thalweg dev exited with ${signal ?? `status ${status}`}; see its standard error`
      for (const { reject } of this.#pending.splice(0)) reject(new Error(this.#failure))
      resolve()
    }))
    createInterface({ input: this.#child.stdout }).on('line', line => {
      const response = JSON.parse(line)
      const waiting = this.#pending.shift()
      // An idle cluster must not keep Node.js running. It ends with this process.
      this.#keepRunning(this.#pending.length > 0 || this.#failure !== undefined)
      if (response.error === undefined) waiting?.resolve(response)
      else waiting?.reject(new Error(response.error))
    })
  }

  read () {
    this.#keepRunning(true)
    return new Promise((resolve, reject) => this.#pending.push({ resolve, reject }))
  }

  async call (request) {
    if (this.#failure) throw new Error(this.#failure)
    this.#child.stdin.write(`${JSON.stringify(request)}\n`)
    return (await this.read()).result
  }

  async stop () {
    this.#failure ??= 'the cluster has been stopped'
    this.#keepRunning(true)
    this.#child.stdin.end()
    await this.#closed
  }

  #keepRunning (isNeeded) {
    for (const handle of [this.#child, this.#child.stdin, this.#child.stdout]) handle[isNeeded ? 'ref' : 'unref']()
  }
}

async function startCluster ({ nodes = 1, configs = {}, schemaRegistry = false, ...unknown } = {}) {
  rejectUnknown(unknown)
  const child = new ControlledProcess([
    'dev', '--control', '--temporary', '--free-ports', `--nodes=${nodes}`,
    `--services=${schemaRegistry ? 'schema-registry' : 'none'}`,
    ...Object.entries(configs).map(([name, value]) => `--set=${name}=${value}`)
  ])
  const description = await child.read().catch(async error => {
    await child.stop()
    throw error
  })
  return {
    brokers: description.nodes.map(node => node.address),
    bootstrapServers: description.bootstrap_servers,
    schemaRegistryUrl: description.schema_registry_url,
    dataDir: description.data_dir,
    async createTopic (topic, { partitions, replicationFactor, configs = {}, ...unknown } = {}) {
      rejectUnknown(unknown)
      configs = Object.fromEntries(Object.entries(configs).map(([name, value]) => [name, String(value)]))
      await child.call({ command: 'create_topic', topic, partitions, replication_factor: replicationFactor, configs })
    },
    leader: (topic, partition = 0) => child.call({ command: 'leader', topic, partition }),
    moveLeader: (topic, partition = 0, to) => child.call({ command: 'move_leader', topic, partition, to }),
    killNode: async node => { await child.call({ command: 'kill_node', node }) },
    restartNode: async node => { await child.call({ command: 'restart_node', node }) },
    stop: () => child.stop()
  }
}

function rejectUnknown (options) {
  const [name] = Object.keys(options)
  if (name !== undefined) throw new TypeError(`unknown option ${name}`)
}

module.exports = { startCluster }
