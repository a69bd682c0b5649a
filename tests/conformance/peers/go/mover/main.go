// A transactional consume-transform-produce application, for scenarios that kill it and its cluster.
//
//	mover ADDRESSES make                 creates the topics `in`, `out` and `accounts`
//	mover ADDRESSES fill FROM TO         writes the records FROM to TO to `in`, once each
//	mover ADDRESSES move once|apart LOG  processes records until it is stopped
//
// Each record is a number that represents a money transfer. The application writes the number to the same partition of
// `out`, debits one account and credits another. It commits the consumed offsets in the same transaction. With `apart`,
// it instead commits them periodically, as consumers do by default. A test must detect this deliberate bug.
//
// Each record's key is the ID of its transaction. The application appends `ID RECORDS` to the file LOG before a
// transaction writes, and `ID committed` or `ID aborted` once the outcome is acknowledged. With `once`, every seventh
// transaction is aborted on purpose.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	partitions = 3
	accounts   = 100
	// Maximum number of records per transaction.
	polled = 10
	name   = "mover"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if err := run(ctx, strings.Split(os.Args[1], ","), os.Args[2:]); err != nil && ctx.Err() == nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

func run(ctx context.Context, addresses []string, w []string) error {
	common := []kgo.Opt{kgo.SeedBrokers(addresses...), kgo.MetadataMinAge(100 * time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerBatchCompression(kgo.NoCompression()),
		// With the defaults, each request to an unresponsive node takes 10 to 20 s, and 50 power cuts take an hour.
		kgo.DialTimeout(time.Second), kgo.RequestTimeoutOverhead(time.Second), kgo.ProduceRequestTimeout(2 * time.Second),
		kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond })}
	switch w[0] {
	case "make":
		return create(ctx, common)
	case "fill":
		return fill(ctx, common, w[1], w[2])
	default:
		return move(ctx, common, w[1] == "apart", w[2])
	}
}

func create(ctx context.Context, opts []kgo.Opt) error {
	client, err := kgo.NewClient(opts...)
	if err != nil {
		return err
	}
	defer client.Close()
	quorum := "2"
	configs := map[string]*string{"min.insync.replicas": &quorum}
	for topic, count := range map[string]int32{"in": partitions, "out": partitions, "accounts": 1} {
		if _, err := kadm.NewClient(client).CreateTopic(ctx, count, 3, configs, topic); err != nil {
			return err
		}
	}
	return nil
}

func fill(ctx context.Context, opts []kgo.Opt, from, to string) error {
	client, err := kgo.NewClient(opts...)
	if err != nil {
		return err
	}
	defer client.Close()
	first, _ := strconv.Atoi(from)
	end, _ := strconv.Atoi(to)
	var records []*kgo.Record
	for n := first; n < end; n++ {
		records = append(records, &kgo.Record{Topic: "in", Partition: int32(n % partitions), Value: []byte(strconv.Itoa(n))})
	}
	return client.ProduceSync(ctx, records...).FirstErr()
}

// Uses one of the client's two modes: a combined session, or an independent consumer and producer.
type application struct {
	consumer, producer *kgo.Client
	begin              func() error
	end                func(context.Context, kgo.TransactionEndTry) (bool, error)
}

func start(opts []kgo.Opt, apart bool) (*application, error) {
	// As a static member, it immediately takes over the partitions of the killed process.
	reads := []kgo.Opt{kgo.ConsumerGroup(name), kgo.InstanceID(name), kgo.ConsumeTopics("in"), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.FetchMaxWait(50 * time.Millisecond)}
	writes := kgo.TransactionalID(name)
	if !apart {
		session, err := kgo.NewGroupTransactSession(append(append(opts, reads...), writes, kgo.RequireStableFetchOffsets())...)
		if err != nil {
			return nil, err
		}
		return &application{session.Client(), session.Client(), session.Begin, session.End}, nil
	}
	consumer, err := kgo.NewClient(append(append(opts, reads...), kgo.AutoCommitInterval(time.Hour))...)
	if err != nil {
		return nil, err
	}
	producer, err := kgo.NewClient(append(opts, writes)...)
	if err != nil {
		return nil, err
	}
	end := func(ctx context.Context, try kgo.TransactionEndTry) (bool, error) {
		return bool(try), producer.EndTransaction(ctx, try)
	}
	return &application{consumer, producer, producer.BeginTransaction, end}, nil
}

func move(ctx context.Context, opts []kgo.Opt, apart bool, path string) error {
	log, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	app, err := start(opts, apart)
	if err != nil {
		return err
	}
	// Aborts any transaction that an earlier process left open. The committed offsets are unknown until then.
	if _, _, err := app.producer.ProducerID(ctx); err != nil {
		return err
	}
	fmt.Println("moving")
	started, count := time.Now().UnixNano(), 0
	for ctx.Err() == nil {
		fetches := app.consumer.PollRecords(ctx, polled)
		if fetches.Empty() {
			continue
		}
		if err := app.begin(); err != nil {
			return err
		}
		count++
		id := fmt.Sprintf("%d-%d", started, count)
		if _, err := fmt.Fprintln(log, id, 3*fetches.NumRecords()); err != nil {
			return err
		}
		// Always finish a started transaction, even when the application is stopping.
		try := kgo.TransactionEndTry(apart || count%7 != 0)
		if err := write(context.Background(), app.producer, []byte(id), fetches.Records()); err != nil {
			fmt.Println("aborting:", err)
			try = kgo.TryAbort
		}
		committed, err := app.end(context.Background(), try)
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintln(log, id, map[bool]string{true: "committed", false: "aborted"}[committed]); err != nil {
			return err
		}
	}
	return nil
}

// Writes the debits, then the credits once the debits are in flight. A read_uncommitted consumer sees money missing.
func write(ctx context.Context, producer *kgo.Client, id []byte, records []*kgo.Record) error {
	var taken, given []*kgo.Record
	for _, record := range records {
		n, err := strconv.Atoi(string(record.Value))
		if err != nil {
			return err
		}
		amount := 1 + n%500
		taken = append(taken, change(id, n%accounts, -amount))
		given = append(given, change(id, (n+1+n%(accounts-1))%accounts, amount), &kgo.Record{Topic: "out", Partition: record.Partition, Key: id, Value: record.Value})
	}
	if err := producer.ProduceSync(ctx, taken...).FirstErr(); err != nil {
		return err
	}
	return producer.ProduceSync(ctx, given...).FirstErr()
}

func change(id []byte, account, amount int) *kgo.Record {
	return &kgo.Record{Topic: "accounts", Key: id, Value: []byte(fmt.Sprintf("%d %d", account, amount))}
}
