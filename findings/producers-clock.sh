#!/usr/bin/env bash
# Affects: users who set message.timestamp.type=LogAppendTime because producers' clocks can't be trusted, and consume
# with segmentio/kafka-go or @platformatic/kafka. Both still return the producer's timestamp, so windows, delays and
# "since" filters depend on the untrusted clocks.
# Workaround: consume with a client that supports the timestamp type (kafkajs, sarama, franz-go, Kafka's own).
set -euo pipefail
dir=$(mktemp -d)
kafka=
trap '[ -z "$kafka" ] || { kill "$kafka"; wait "$kafka" || true; }; rm -rf "$dir"' EXIT
cd "$dir"

echo "producers-clock: github.com/segmentio/kafka-go v0.4.51, @platformatic/kafka 1.35.0 (control: kafkajs 2.2.4; broker: Apache Kafka 4.4.0)"
echo "Expected: in a topic with LogAppendTime, a record produced with a 2001 timestamp has the broker's timestamp."

cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId>
  <artifactId>finding</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version></dependency>
  </dependencies>
</project>
XML

cat > read.mjs <<'JS'
import kafkajs from 'kafkajs'
import { Consumer } from '@platformatic/kafka'

const topic = 'readings'
const say = (client, timestamp) =>
  console.log(`${client}: ${new Date(Number(timestamp)).getUTCFullYear() === 2001 ? "the producer's time" : "the broker's time"}`)
const client = new kafkajs.Kafka({ brokers: [process.argv[2]], logLevel: kafkajs.logLevel.NOTHING, retry: { retries: 20, maxRetryTime: 1000 } })

const admin = client.admin()
await admin.connect()
await admin.createTopics({ topics: [{ topic, numPartitions: 1, configEntries: [{ name: 'message.timestamp.type', value: 'LogAppendTime' }] }] })
await admin.disconnect()
const producer = client.producer()
await producer.connect()
await producer.send({ topic, messages: [{ value: '21.5', timestamp: String(Date.UTC(2001, 6, 1)) }] })
await producer.disconnect()

const control = client.consumer({ groupId: 'control' })
await control.connect()
await control.subscribe({ topic, fromBeginning: true })
await new Promise(resolve => control.run({ eachMessage: async ({ message }) => resolve(say('kafkajs', message.timestamp)) }))

const consumer = new Consumer({ clientId: 'c', groupId: 'g', bootstrapBrokers: [process.argv[2]] })
for await (const record of await consumer.consume({ topics: [topic], mode: 'earliest', maxWaitTime: 100 })) {
  say('@platformatic/kafka', record.timestamp)
  process.exit(0)
}
JS

cat > main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/segmentio/kafka-go"
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	message, err := kafka.NewReader(kafka.ReaderConfig{Brokers: os.Args[1:], Topic: "readings"}).ReadMessage(ctx)
	if err != nil {
		panic(err)
	}
	whose := "the broker's time"
	if message.Time.UTC().Year() == 2001 {
		whose = "the producer's time"
	}
	fmt.Println("kafka-go:", whose)
}
GO

{
  mvn -B dependency:copy-dependencies -DoutputDirectory=lib
  npm init -y
  npm install --no-audit --no-fund @platformatic/kafka@1.35.0 kafkajs@2.2.4
  go mod init finding
  go get github.com/segmentio/kafka-go@v0.4.51
  go build -o read .
} > install.log 2>&1 || { cat install.log; exit 1; }

read -r port controller < <(node -e '
const [a, b] = [0, 0].map(() => require("net").createServer().listen(0, "127.0.0.1"))
b.on("listening", () => { console.log(a.address().port, b.address().port); a.close(); b.close() })')
cat > server.properties <<TEXT
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$controller
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
log.dirs=$dir/data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
TEXT
java -cp "lib/*" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties > kafka.log 2>&1 || { cat kafka.log; exit 1; }
java -Xmx512m -cp "lib/*" kafka.Kafka server.properties > kafka.log 2>&1 &
kafka=$!

{
  timeout 120 node read.mjs "127.0.0.1:$port"
  ./read "127.0.0.1:$port"
} | tee seen
cat > recorded <<'TEXT'
kafkajs: the broker's time
@platformatic/kafka: the producer's time
kafka-go: the producer's time
TEXT
diff recorded seen || { echo "producers-clock: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "producers-clock: as recorded"
