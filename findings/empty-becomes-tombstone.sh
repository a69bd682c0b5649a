#!/usr/bin/env bash
# Affects: applications that copy or forward records with segmentio/kafka-go. An empty value is read as null, so it is
# written as a tombstone: in a compacted topic, the copy deletes keys that the original retains. An empty key becomes a
# null key.
# Workaround: copy with a client that distinguishes nil from empty (franz-go, sarama), or avoid empty values in topics
# that kafka-go forwards.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "empty-becomes-tombstone: github.com/segmentio/kafka-go v0.4.51 (control: franz-go v1.22.4)"
echo "Expected: the copy of a topic contains the same records as the original."

cat > main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func show(data []byte) string {
	if data == nil {
		return "null"
	}
	return fmt.Sprintf("%q", data)
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "notes", "copy"))
	must(err)
	defer cluster.Close()
	broker := cluster.ListenAddrs()[0]

	records := []*kgo.Record{
		{Topic: "notes", Key: []byte("order-1"), Value: []byte("ring twice")},
		{Topic: "notes", Key: []byte("order-2"), Value: []byte{}},
		{Topic: "notes", Key: []byte("order-3"), Value: nil},
		{Topic: "notes", Key: []byte{}, Value: []byte("for all orders")},
	}
	producer, err := kgo.NewClient(kgo.SeedBrokers(broker))
	must(err)
	must(producer.ProduceSync(ctx, records...).FirstErr())

	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{broker}, Topic: "notes", MaxWait: 100 * time.Millisecond})
	writer := kafka.Writer{Addr: kafka.TCP(broker), Topic: "copy", BatchTimeout: time.Millisecond}
	for range records {
		message, err := reader.ReadMessage(ctx)
		must(err)
		must(writer.WriteMessages(ctx, kafka.Message{Key: message.Key, Value: message.Value}))
	}

	for _, topic := range []string{"notes", "copy"} {
		consumer, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumeTopics(topic))
		must(err)
		for seen := 0; seen < len(records); {
			fetches := consumer.PollFetches(ctx)
			must(fetches.Err())
			fetches.EachRecord(func(r *kgo.Record) {
				fmt.Printf("%s: %s = %s\n", topic, show(r.Key), show(r.Value))
				seen++
			})
		}
	}
}
GO

{
  go mod init finding
  go get github.com/segmentio/kafka-go@v0.4.51 github.com/twmb/franz-go@v1.22.4 \
    github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c
} > install.log 2>&1 || { cat install.log; exit 1; }

go run . | tee seen
cat > recorded <<'TEXT'
notes: "order-1" = "ring twice"
notes: "order-2" = ""
notes: "order-3" = null
notes: "" = "for all orders"
copy: "order-1" = "ring twice"
copy: "order-2" = null
copy: "order-3" = null
copy: null = "for all orders"
TEXT
diff recorded seen || { echo "empty-becomes-tombstone: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "empty-becomes-tombstone: as recorded"
