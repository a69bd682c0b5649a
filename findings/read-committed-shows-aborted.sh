#!/usr/bin/env bash
# Affects: read_committed consumers that read a transactional topic with segmentio/kafka-go or @platformatic/kafka. An
# aborted payment is processed like any other. kafka-go also returns transaction markers, as records of six zero bytes.
# The same behavior was observed with Apache Kafka 4.4.0.
# Workaround: consume such topics with a client that skips aborted records (franz-go, sarama, Kafka's own).
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "read-committed-shows-aborted: github.com/segmentio/kafka-go v0.4.51, @platformatic/kafka 1.35.0 (control: franz-go v1.22.4)"
echo "Expected: with read_committed, three transactions, the second of them aborted, yield two records."

cat > consume.mjs <<'JS'
import { Consumer, stringDeserializers } from '@platformatic/kafka'

const consumer = new Consumer({ clientId: 'c', groupId: 'g', bootstrapBrokers: [process.argv[2]], deserializers: stringDeserializers })
const stream = await consumer.consume({ topics: ['payments'], mode: 'earliest', isolationLevel: 'READ_COMMITTED', maxWaitTime: 100 })
for await (const record of stream) {
  console.log(`@platformatic/kafka: "${record.value}"`)
  if (record.value === 'third, committed') break
}
process.exit(0)
JS

cat > main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

const last = "third, committed"

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "payments"))
	must(err)
	defer cluster.Close()
	broker := cluster.ListenAddrs()[0]

	producer, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.TransactionalID("shop"), kgo.DefaultProduceTopic("payments"))
	must(err)
	for _, t := range []struct {
		value string
		end   kgo.TransactionEndTry
	}{{"first, committed", kgo.TryCommit}, {"second, ABORTED", kgo.TryAbort}, {last, kgo.TryCommit}} {
		must(producer.BeginTransaction())
		must(producer.ProduceSync(ctx, kgo.StringRecord(t.value)).FirstErr())
		must(producer.EndTransaction(ctx, t.end))
	}

	control, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumeTopics("payments"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	must(err)
	for done := false; !done; {
		fetches := control.PollFetches(ctx)
		must(fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) {
			fmt.Printf("franz-go: %q\n", r.Value)
			done = done || string(r.Value) == last
		})
	}

	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: []string{broker}, Topic: "payments", IsolationLevel: kafka.ReadCommitted, MaxWait: 100 * time.Millisecond,
	})
	for done := false; !done; {
		message, err := reader.ReadMessage(ctx)
		must(err)
		fmt.Printf("kafka-go: %q\n", message.Value)
		done = string(message.Value) == last
	}

	node := exec.CommandContext(ctx, "node", "consume.mjs", broker)
	node.Stdout, node.Stderr = os.Stdout, os.Stderr
	must(node.Run())
}
GO

{
  npm init -y
  npm install --no-audit --no-fund @platformatic/kafka@1.35.0
  go mod init finding
  go get github.com/segmentio/kafka-go@v0.4.51 github.com/twmb/franz-go@v1.22.4 \
    github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c
} > install.log 2>&1 || { cat install.log; exit 1; }

go run . | tee seen
cat > recorded <<'TEXT'
franz-go: "first, committed"
franz-go: "third, committed"
kafka-go: "first, committed"
kafka-go: "\x00\x00\x00\x00\x00\x00"
kafka-go: "second, ABORTED"
kafka-go: "\x00\x00\x00\x00\x00\x00"
kafka-go: "third, committed"
@platformatic/kafka: "first, committed"
@platformatic/kafka: "second, ABORTED"
@platformatic/kafka: "third, committed"
TEXT
diff recorded seen ||
  { echo "read-committed-shows-aborted: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "read-committed-shows-aborted: as recorded"
