// The soak test's franz-go client. tests/crash/src/soak/clients.rs describes the workload and the journal.
package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	pause   = 50 * time.Millisecond
	timeout = time.Minute
)

var (
	servers, name, directory string
	journal                  *os.File
)

func main() {
	servers, name, directory = os.Args[1], os.Args[2], os.Args[3]
	journal = must(os.OpenFile(directory+"/"+name+".journal", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644))
	go write(name, transactionalProducer, writeTransaction)
	go write(name+"-plain", func(context.Context) (*kgo.Client, error) { return newClient(), nil }, writeRecord)
	consume()
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func record(format string, args ...any) {
	must(journal.WriteString(strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", " ") + "\n"))
}

func newClient(opts ...kgo.Opt) *kgo.Client {
	return must(kgo.NewClient(append(opts, kgo.SeedBrokers(strings.Split(servers, ",")...), kgo.MetadataMinAge(250*time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.DialTimeout(2*time.Second), kgo.RequestTimeoutOverhead(2*time.Second), kgo.ProduceRequestTimeout(5*time.Second))...))
}

func transactionalProducer(ctx context.Context) (*kgo.Client, error) {
	client := newClient(kgo.TransactionalID(name), kgo.TransactionTimeout(30*time.Second))
	_, _, err := client.ProducerID(ctx)
	return client, err
}

func newRecord(topic string, partition int, writer string, n, valueBytes int) *kgo.Record {
	r := &kgo.Record{Topic: topic, Partition: int32(partition), Key: fmt.Appendf(nil, "%s:%d", writer, n)}
	if valueBytes > 0 {
		r.Value = bytes.Repeat([]byte("x"), valueBytes)
	}
	return r
}

func writeTransaction(ctx context.Context, client *kgo.Client, n int) (string, error) {
	if err := client.BeginTransaction(); err != nil {
		return "", err
	}
	records := []*kgo.Record{newRecord("table", n%4, name, n, 1), newRecord("table", n%4, name, n-20, 0)}
	for step := range 3 {
		records = append(records, newRecord("events", (n+step)%6, name, n, 1000))
	}
	if err := client.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return "", err
	}
	if n%7 == 0 {
		return "aborted", client.EndTransaction(ctx, kgo.TryAbort)
	}
	return "committed", client.EndTransaction(ctx, kgo.TryCommit)
}

func writeRecord(ctx context.Context, client *kgo.Client, n int) (string, error) {
	return "committed", client.ProduceSync(ctx, newRecord("plain", n%3, name+"-plain", n, 100)).FirstErr()
}

func write(writer string, create func(context.Context) (*kgo.Client, error), writeOne func(context.Context, *kgo.Client, int) (string, error)) {
	var client *kgo.Client
	n := 0
	attempt := func() (err error) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		if client == nil {
			if client, err = create(ctx); err != nil {
				return err
			}
		}
		n++
		record("begin %s:%d", writer, n)
		outcome, err := writeOne(ctx, client, n)
		if err == nil {
			record("%s %s:%d", outcome, writer, n)
		}
		return err
	}
	for client == nil || !isStopping() {
		time.Sleep(pause)
		if err := attempt(); err != nil {
			record("error %s %v", writer, err)
			client.Close()
			client = nil
		}
	}
	record("stopped %s", writer)
}

func isStopping() bool {
	_, err := os.Stat(directory + "/stop")
	return err == nil
}

func consume() {
	client := newClient(kgo.ConsumerGroup(name), kgo.ConsumeTopics("events"), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.SessionTimeout(10*time.Second), kgo.FetchMaxWait(500*time.Millisecond))
	for {
		fetches := client.PollFetches(context.Background())
		fetches.EachError(func(_ string, _ int32, err error) { record("error consumer %v", err) })
		fetches.EachRecord(func(r *kgo.Record) { record("read %d %d %s", r.Partition, r.Offset, r.Key) })
	}
}
