/** Kafka configs by name. */
export type Configs = Record<string, string | number | boolean>

export interface ClusterOptions {
  /** The number of nodes, from 1 to 9. Their IDs start at 1. Three nodes survive the loss of one. Default: 1. */
  nodes?: number
  /** Broker configs for every node. */
  configs?: Configs
  /** Whether to start a schema registry too. Default: false. */
  schemaRegistry?: boolean
}

export interface TopicOptions {
  /** Default: the cluster's `num.partitions`, which is 1. */
  partitions?: number
  /** Default: the number of nodes, up to 3. */
  replicationFactor?: number
  /** Topic configs. */
  configs?: Configs
}

/** A running cluster. Each operation resolves when all running nodes have applied it, or rejects with the reason. */
export interface Cluster {
  /** `HOST:PORT` of each node. */
  readonly brokers: string[]
  /** The addresses in `brokers`, separated by commas. */
  readonly bootstrapServers: string
  /** The registry's URL, or null if there is no registry. */
  readonly schemaRegistryUrl: string | null
  /** The temporary directory, in which node 1 logs to `node-1/log`. */
  readonly dataDir: string
  /** Creates a topic. */
  createTopic(topic: string, options?: TopicOptions): Promise<void>
  /** Returns the ID of the node that leads a partition (default: 0), or null if it has no leader. */
  leader(topic: string, partition?: number): Promise<number | null>
  /** Makes node `to`, or else another in-sync replica, the leader of a partition. Returns the new leader's ID. */
  moveLeader(topic: string, partition?: number, to?: number): Promise<number>
  /** Kills a node with SIGKILL. If a majority remains, waits until other nodes lead its partitions. */
  killNode(node: number): Promise<void>
  /** Restarts a killed node with its data and port. If a majority is then running, waits until it is in sync. */
  restartNode(node: number): Promise<void>
  /** Stops the cluster and deletes its data. The cluster also ends with this process. */
  stop(): Promise<void>
}

/** Starts a Kafka-compatible cluster with free ports and temporary storage. Resolves when it accepts records. */
export function startCluster(options?: ClusterOptions): Promise<Cluster>
