#!/usr/bin/env bash
# Affects: share consumers written with franz-go that set MaxConcurrentFetches(0), so that a slow worker locks only the
# records that it has polled. The poll that returns records can start one more fetch. Its records stay locked to the
# busy worker while other workers are idle, and their delivery count rises if the lock expires.
# A hook that takes a few milliseconds makes this certain. Without one, it depends on the goroutines' timing.
# Workaround: none in the client. Allow for two polls' worth of work in the lock duration.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "fetch-after-poll: github.com/twmb/franz-go v1.22.3 (broker: its kfake package)"
echo "Expected: with MaxConcurrentFetches(0), a client that has polled once holds only the records of that poll."

cat > main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Stands for a tracing or metrics hook, which runs inside the poll.
type tracing struct{}

func (tracing) OnFetchRecordUnbuffered(*kgo.Record, bool) { time.Sleep(20 * time.Millisecond) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cluster := must(kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "jobs")))
	defer cluster.Close()
	brokers := kgo.SeedBrokers(cluster.ListenAddrs()...)

	producer := must(kgo.NewClient(brokers, kgo.DefaultProduceTopic("jobs")))
	send := func() { must(0, producer.ProduceSync(ctx, kgo.StringRecord("job")).FirstErr()) }
	worker := must(kgo.NewClient(brokers, kgo.ShareGroup("workers"), kgo.ConsumeTopics("jobs"),
		kgo.MaxConcurrentFetches(0), kgo.WithHooks(tracing{})))

	// The group starts at the log end, so the first job is sent once the worker is waiting.
	time.AfterFunc(2*time.Second, send)
	fmt.Println("polled:", worker.PollFetches(ctx).NumRecords())

	send()
	time.Sleep(time.Second)
	fmt.Println("acquired without a poll:", worker.BufferedFetchRecords())
}
GO

{
  go mod init finding
  go get github.com/twmb/franz-go@v1.22.3 github.com/twmb/franz-go/pkg/kfake@v0.0.0-20260918054303-01f206a7e32c
  go mod tidy
  go build -o poll .
} > install.log 2>&1 || { cat install.log; exit 1; }

./poll | tee seen
cat > recorded <<'TEXT'
polled: 1
acquired without a poll: 1
TEXT
diff recorded seen || { echo "fetch-after-poll: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "fetch-after-poll: as recorded"
