// Scenario table peer for franz-go. Reads commands and prints canonical output lines (see tests/conformance/README.md).
package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"sort"
	"strconv"
	"strings"
	"sync"
	"time"

	"conformance-go-peer/words"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const firstTime = 1_700_000_000_000

type member struct {
	client   *kgo.Client
	topic    string
	mutex    sync.Mutex
	assigned map[int32]bool
	position map[int32]kgo.EpochOffset
	buffer   []*kgo.Record
}

var (
	address       string
	client        *kgo.Client
	admin         *kadm.Client
	members       = map[string]*member{}
	producers     = map[string]*kgo.Client{}
	transactional = map[string]*kgo.Client{}
)

func main() {
	address = os.Args[1]
	var err error
	client, err = kgo.NewClient(kgo.SeedBrokers(address), kgo.MetadataMinAge(10*time.Millisecond), kgo.UnknownTopicRetries(-1))
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	admin = kadm.NewClient(client)
	words.Serve(run, refusal)
}

// Returns the protocol name of a broker error.
func refusal(err error) string {
	var known *kerr.Error
	if errors.As(err, &known) {
		return known.Message
	}
	if strings.Contains(err.Error(), "invalid crc") || strings.Contains(err.Error(), "encoded crc") {
		return "CORRUPT_MESSAGE"
	}
	return ""
}

func run(ctx context.Context, command string, w []string) error {
	switch command {
	case "create":
		return create(ctx, w)
	case "grow":
		answer, err := admin.UpdatePartitions(ctx, int(words.Number(w[1])), w[0])
		return done(err, answer.Error, "grown")
	case "describe":
		return describe(ctx, w[0])
	case "delete":
		answer, err := admin.DeleteTopics(ctx, w[0])
		return done(err, answer.Error, "deleted")
	case "list":
		topics, err := admin.ListTopics(ctx)
		if err != nil {
			return err
		}
		for _, name := range topics.Names() {
			if strings.HasPrefix(name, w[0]) {
				words.Say("topic %s", name)
			}
		}
		return nil
	case "configs":
		return configs(ctx, w)
	case "alter":
		return alter(ctx, w)
	case "cut":
		return cut(ctx, w[0], int32(words.Number(w[1])), words.Number(w[2]))
	case "send":
		return send(ctx, w)
	case "fill":
		return fill(ctx, w)
	case "read":
		records, err := read(ctx, w[0], int32(words.Number(w[1])), words.Number(w[2]), words.Number(w[3]))
		for _, record := range records {
			words.Say("%s", shown(record))
		}
		return err
	case "digest":
		return digest(ctx, w[0], int(words.Number(w[1])))
	case "offsets":
		first, end, err := bounds(ctx, w[0], int32(words.Number(w[1])))
		if err == nil {
			words.Say("offsets %s %d %d", w[1], first, end)
		}
		return err
	case "at":
		offset, err := listOffset(ctx, w[0], int32(words.Number(w[1])), words.Number(w[2]))
		if err == nil && offset < 0 {
			words.Say("at %s none", w[1])
		} else if err == nil {
			words.Say("at %s %d", w[1], offset)
		}
		return err
	case "begin":
		return begin(ctx, w)
	case "within":
		for _, word := range w[2:] {
			record := parsed(w[1], word)
			if err := transactional[w[0]].ProduceSync(ctx, record).FirstErr(); err != nil {
				return err
			}
			words.Say("sent %d %d", record.Partition, record.Offset)
		}
		return nil
	case "end":
		return done(transactional[w[0]].EndTransaction(ctx, kgo.TransactionEndTry(w[1] == "commit")), func() error { return nil }, "ended")
	case "stable":
		return stable(ctx, w[0], int32(words.Number(w[1])), int(words.Number(w[2])))
	case "open":
		return open(w)
	case "join":
		return join(w)
	default:
		return runOnMembers(ctx, command, w)
	}
}

func runOnMembers(ctx context.Context, command string, w []string) error {
	switch command {
	case "shares":
		return shares(ctx, strings.Split(w[0], ","), w[1])
	case "take":
		return take(ctx, strings.Split(w[0], ","), int(words.Number(w[1])))
	case "idle":
		m := members[w[0]]
		for i := 0; i < 5 && len(m.buffer) == 0; i++ {
			m.poll(ctx, 40*time.Millisecond)
		}
		if len(m.buffer) == 0 {
			words.Say("nothing")
		} else {
			words.Say("something: %s", shown(m.buffer[0]))
		}
	case "pause":
		members[w[0]].client.PauseFetchPartitions(members[w[0]].partition(w[1]))
		words.Say("paused")
	case "resume":
		members[w[0]].client.ResumeFetchPartitions(members[w[0]].partition(w[1]))
		words.Say("resumed")
	case "seek":
		m := members[w[0]]
		to := kgo.EpochOffset{Epoch: -1, Offset: words.Number(w[2])}
		m.client.SetOffsets(map[string]map[int32]kgo.EpochOffset{m.topic: {int32(words.Number(w[1])): to}})
		m.position[int32(words.Number(w[1]))] = to
		words.Say("sought")
	case "position":
		words.Say("position %s %d", w[1], members[w[0]].position[int32(words.Number(w[1]))].Offset)
	case "commit":
		for _, name := range strings.Split(w[0], ",") {
			if err := members[name].commit(ctx); err != nil {
				return err
			}
		}
		words.Say("committed")
	case "leave":
		m := members[w[0]]
		delete(members, w[0])
		m.client.Close()
		words.Say("left")
	case "committed":
		return committed(ctx, w[0], w[1], int(words.Number(w[2])))
	case "reset":
		offsets := kadm.Offsets{}
		offsets.AddOffset(w[1], int32(words.Number(w[2])), words.Number(w[3]), -1)
		answer, err := admin.CommitOffsets(ctx, w[0], offsets)
		return done(err, answer.Error, "reset")
	case "groups":
		return groups(ctx, w[0])
	case "group":
		found, err := admin.DescribeGroups(ctx, w[0])
		if err := first(err, found.Error()); err != nil {
			return err
		}
		words.Say("group %s members=%d", found[w[0]].State, len(found[w[0]].Members))
	case "delete-group":
		answer, err := admin.DeleteGroups(ctx, w[0])
		return done(err, answer.Error, "deleted")
	default:
		return runOnShares(ctx, command, w)
	}
	return nil
}

func first(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

func done(err error, inside func() error, what string) error {
	if err := first(err); err != nil {
		return err
	}
	if err := inside(); err != nil {
		return err
	}
	words.Say("%s", what)
	return nil
}

func create(ctx context.Context, w []string) error {
	configs := map[string]*string{}
	replicas := int16(1)
	for _, word := range w[2:] {
		name, value, _ := strings.Cut(word, "=")
		if name == "replicas" {
			replicas = int16(words.Number(value))
		} else {
			configs[name] = &value
		}
	}
	answer, err := admin.CreateTopics(ctx, int32(words.Number(w[1])), replicas, configs, words.Text(w[0]))
	return done(err, answer.Error, "created")
}

func describe(ctx context.Context, topic string) error {
	found, err := admin.ListTopics(ctx, topic)
	if err := first(err, found.Error()); err != nil {
		return err
	}
	for _, one := range found[topic].Partitions.Sorted() {
		words.Say("partition %d leader=%d replicas=%d isr=%d", one.Partition, one.Leader, len(one.Replicas), len(one.ISR))
	}
	return nil
}

func configs(ctx context.Context, w []string) error {
	found, err := admin.DescribeTopicConfigs(ctx, w[0])
	if err != nil {
		return err
	}
	of, err := found.On(w[0], nil)
	if err := first(err, of.Err); err != nil {
		return err
	}
	for _, name := range w[1:] {
		for _, config := range of.Configs {
			if config.Key == name {
				source := "default"
				if config.Source == kmsg.ConfigSourceDynamicTopicConfig {
					source = "topic"
				}
				words.Say("config %s=%s %s", name, config.MaybeValue(), source)
			}
		}
	}
	return nil
}

func alter(ctx context.Context, w []string) error {
	var changes []kadm.AlterConfig
	for _, word := range w[1:] {
		name, value, _ := strings.Cut(word, "=")
		change := kadm.AlterConfig{Op: kadm.SetConfig, Name: name, Value: &value}
		if value == "" {
			change.Op = kadm.DeleteConfig
		}
		changes = append(changes, change)
	}
	answer, err := admin.AlterTopicConfigs(ctx, changes, w[0])
	if err != nil {
		return err
	}
	one, err := answer.On(w[0], nil)
	return done(err, func() error { return one.Err }, "altered")
}

func cut(ctx context.Context, topic string, partition int32, offset int64) error {
	offsets := kadm.Offsets{}
	offsets.AddOffset(topic, partition, offset, -1)
	answer, err := admin.DeleteRecords(ctx, offsets)
	if err := first(err, answer.Error()); err != nil {
		return err
	}
	words.Say("low %d %d", partition, answer[topic][partition].LowWatermark)
	return nil
}

func shown(r *kgo.Record) string {
	record := words.Record{Partition: r.Partition, Offset: r.Offset, Key: r.Key, Value: r.Value, Time: r.Timestamp}
	for _, header := range r.Headers {
		record.Headers = append(record.Headers, words.Header{Key: header.Key, Value: header.Value})
	}
	return record.String()
}

// Returns a producer, cached per set of options as in a real application.
func producer(w []string, manual bool) *kgo.Client {
	options := map[string]string{"acks": "all", "codec": "none"}
	for _, word := range w {
		if name, value, found := strings.Cut(word, "="); found && !strings.Contains(word, ";") {
			options[name] = value
		}
	}
	name := fmt.Sprint(options, manual)
	if known := producers[name]; known != nil {
		return known
	}
	codecs := map[string]kgo.CompressionCodec{"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression()}
	acks := map[string]kgo.Acks{"all": kgo.AllISRAcks(), "1": kgo.LeaderAck(), "0": kgo.NoAck()}
	opts := []kgo.Opt{kgo.SeedBrokers(address), kgo.MetadataMinAge(10 * time.Millisecond), kgo.ProducerBatchCompression(codecs[options["codec"]]), kgo.RequiredAcks(acks[options["acks"]]),
		kgo.ProducerBatchMaxBytes(4 << 20)}
	if options["acks"] != "all" || options["idempotent"] == "false" {
		opts = append(opts, kgo.DisableIdempotentWrite())
	}
	if manual {
		opts = append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	}
	made, err := kgo.NewClient(opts...)
	if err != nil {
		panic(err)
	}
	producers[name] = made
	return made
}

func parsed(topic, word string) *kgo.Record {
	named := words.Parse(word)
	record := &kgo.Record{Topic: topic, Partition: named.Partition, Key: named.Key, Value: named.Value, Timestamp: named.Time}
	for _, header := range named.Headers {
		record.Headers = append(record.Headers, kgo.RecordHeader{Key: header.Key, Value: header.Value})
	}
	return record
}

// Sends records one at a time, waiting for each response. Words that contain `;` are records.
func send(ctx context.Context, w []string) error {
	for _, word := range w[1:] {
		if !strings.Contains(word, ";") {
			continue
		}
		record := parsed(w[0], word)
		if err := producer(w[1:], record.Partition >= 0).ProduceSync(ctx, record).FirstErr(); err != nil {
			return err
		}
		offset := strconv.FormatInt(record.Offset, 10)
		for _, option := range w[1:] {
			if option == "acks=0" {
				offset = "unknown"
			}
		}
		words.Say("sent %d %s", record.Partition, offset)
	}
	return nil
}

func fill(ctx context.Context, w []string) error {
	made := producer(w[3:], false)
	count, size := int(words.Number(w[1])), int(words.Number(w[2]))
	var records []*kgo.Record
	for i := 0; i < count; i++ {
		value := fmt.Sprintf("value-%d-", i)
		value += strings.Repeat("x", max(0, size-len(value)))
		records = append(records, &kgo.Record{Topic: w[0], Key: []byte(fmt.Sprintf("key-%d", i%23)), Value: []byte(value),
			Timestamp: time.UnixMilli(firstTime + int64(i)*1000)})
	}
	if err := made.ProduceSync(ctx, records...).FirstErr(); err != nil {
		return err
	}
	words.Say("filled %d", count)
	return nil
}

func listOffset(ctx context.Context, topic string, partition int32, time int64) (int64, error) {
	part := kmsg.NewListOffsetsRequestTopicPartition()
	part.Partition, part.Timestamp = partition, time
	asked := kmsg.NewListOffsetsRequestTopic()
	asked.Topic, asked.Partitions = topic, []kmsg.ListOffsetsRequestTopicPartition{part}
	request := kmsg.NewPtrListOffsetsRequest()
	request.ReplicaID, request.Topics = -1, []kmsg.ListOffsetsRequestTopic{asked}
	answer, err := request.RequestWith(ctx, client)
	if err != nil {
		return 0, err
	}
	found := answer.Topics[0].Partitions[0]
	return found.Offset, kerr.ErrorForCode(found.ErrorCode)
}

func bounds(ctx context.Context, topic string, partition int32) (int64, int64, error) {
	earliest, err := listOffset(ctx, topic, partition, -2)
	if err != nil {
		return 0, 0, err
	}
	latest, err := listOffset(ctx, topic, partition, -1)
	return earliest, latest, err
}

func read(ctx context.Context, topic string, partition int32, from, to int64) ([]*kgo.Record, error) {
	start := map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().At(from)}}
	reader, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.MetadataMinAge(10*time.Millisecond), kgo.UnknownTopicRetries(-1), kgo.ConsumePartitions(start), kgo.ConsumeResetOffset(kgo.NoResetOffset()),
		kgo.FetchMaxWait(50*time.Millisecond))
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	var records []*kgo.Record
	for at := from; at < to; {
		fetches := reader.PollFetches(ctx)
		for _, record := range fetches.Records() {
			at = record.Offset + 1
			if record.Offset < to {
				records = append(records, record)
			}
		}
		if err := fetches.Err(); err != nil {
			return records, err
		}
	}
	return records, nil
}

// Begins a transaction on the named producer. Its first transaction sets the transactional ID.
func begin(ctx context.Context, w []string) error {
	made := transactional[w[0]]
	if made == nil {
		timeout := 60 * time.Second
		for _, word := range w[2:] {
			if value, found := strings.CutPrefix(word, "timeout="); found {
				timeout = time.Duration(words.Number(value)) * time.Millisecond
			}
		}
		var err error
		made, err = kgo.NewClient(kgo.SeedBrokers(address), kgo.MetadataMinAge(10*time.Millisecond), kgo.TransactionalID(w[1]),
			kgo.TransactionTimeout(timeout), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		if err != nil {
			return err
		}
		// The client normally requests its producer ID with the first record. Request it now to fence any other producer with
		// the same transactional ID.
		if _, _, err := made.ProducerID(ctx); err != nil {
			return err
		}
		transactional[w[0]] = made
	}
	return done(made.BeginTransaction(), func() error { return nil }, "begun")
}

// Reads the first records that a read_committed consumer receives.
func stable(ctx context.Context, topic string, partition int32, count int) error {
	start := map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().At(0)}}
	reader, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.MetadataMinAge(10*time.Millisecond), kgo.ConsumePartitions(start),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(50*time.Millisecond))
	if err != nil {
		return err
	}
	defer reader.Close()
	for count > 0 {
		fetches := reader.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return err
		}
		for _, record := range fetches.Records() {
			if count > 0 {
				words.Say("%s", shown(record))
			}
			count--
		}
	}
	return nil
}

func digest(ctx context.Context, topic string, partitions int) error {
	for partition := 0; partition < partitions; partition++ {
		first, end, err := bounds(ctx, topic, int32(partition))
		if err != nil {
			return err
		}
		records, err := read(ctx, topic, int32(partition), first, end)
		if err != nil {
			return err
		}
		hash := sha256.New()
		for _, record := range records {
			hash.Write([]byte(shown(record) + "\n"))
		}
		words.Say("digest %d %d %.16s", partition, len(records), fmt.Sprintf("%x", hash.Sum(nil)))
	}
	return nil
}

func (m *member) partition(word string) map[string][]int32 {
	return map[string][]int32{m.topic: {int32(words.Number(word))}}
}

// Polls at most one record, so that the position is just after the last delivered record.
func (m *member) poll(ctx context.Context, wait time.Duration) error {
	short, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	fetches := m.client.PollRecords(short, 1)
	m.mutex.Lock()
	defer m.mutex.Unlock()
	for _, record := range fetches.Records() {
		m.buffer = append(m.buffer, record)
		m.position[record.Partition] = kgo.EpochOffset{Epoch: record.LeaderEpoch, Offset: record.Offset + 1}
	}
	kept := m.buffer[:0]
	for _, record := range m.buffer {
		if m.assigned[record.Partition] {
			kept = append(kept, record)
		}
	}
	m.buffer = kept
	if err := fetches.Err(); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

func (m *member) commit(ctx context.Context) error {
	offsets := map[int32]kgo.EpochOffset{}
	for partition, offset := range m.position {
		offsets[partition] = offset
	}
	var refused error
	m.client.CommitOffsetsSync(ctx, map[string]map[int32]kgo.EpochOffset{m.topic: offsets},
		func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, answer *kmsg.OffsetCommitResponse, err error) {
			refused = err
			if answer == nil {
				return
			}
			for _, topic := range answer.Topics {
				for _, partition := range topic.Partitions {
					refused = first(refused, kerr.ErrorForCode(partition.ErrorCode))
				}
			}
		})
	return refused
}

func open(w []string) error {
	m := &member{topic: w[1], assigned: map[int32]bool{}, position: map[int32]kgo.EpochOffset{}}
	start := map[int32]kgo.Offset{}
	for _, word := range strings.Split(w[2], ",") {
		start[int32(words.Number(word))] = kgo.NewOffset().AtStart()
		m.assigned[int32(words.Number(word))] = true
	}
	topics := map[string]map[int32]kgo.Offset{w[1]: start}
	for _, other := range w[3:] {
		topics[other] = map[int32]kgo.Offset{0: kgo.NewOffset().AtStart()}
	}
	made, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.MetadataMinAge(10*time.Millisecond), kgo.UnknownTopicRetries(-1), kgo.ConsumePartitions(topics),
		kgo.FetchMaxWait(50*time.Millisecond))
	if err != nil {
		return err
	}
	m.client = made
	members[w[0]] = m
	words.Say("opened")
	return nil
}

func (m *member) change(has bool) func(context.Context, *kgo.Client, map[string][]int32) {
	return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
		m.mutex.Lock()
		defer m.mutex.Unlock()
		for _, partition := range partitions[m.topic] {
			if has {
				m.assigned[partition] = true
			} else {
				delete(m.assigned, partition)
				delete(m.position, partition)
			}
		}
	}
}

func join(w []string) error {
	m := &member{topic: w[2], assigned: map[int32]bool{}, position: map[int32]kgo.EpochOffset{}}
	ctx := context.Background()
	balancers := map[string]kgo.GroupBalancer{"range": kgo.RangeBalancer(), "roundrobin": kgo.RoundRobinBalancer(),
		"cooperative": kgo.CooperativeStickyBalancer()}
	opts := []kgo.Opt{kgo.SeedBrokers(address), kgo.ConsumerGroup(w[1]), kgo.ConsumeTopics(w[2]), kgo.DisableAutoCommit(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.FetchMaxWait(50 * time.Millisecond), kgo.MetadataMinAge(10 * time.Millisecond),
		kgo.OnPartitionsAssigned(m.change(true)), kgo.OnPartitionsRevoked(m.change(false)), kgo.OnPartitionsLost(m.change(false))}
	balancer := "range"
	for _, word := range w[3:] {
		name, value, _ := strings.Cut(word, "=")
		switch name {
		case "protocol":
			ctx = context.WithValue(ctx, "opt_in_kafka_next_gen_balancer_beta", true)
		case "instance":
			opts = append(opts, kgo.InstanceID(value))
		case "assignor":
			balancer = value
		}
	}
	opts = append(opts, kgo.WithContext(ctx), kgo.Balancers(balancers[balancer]))
	if ctx == context.Background() {
		opts = append(opts, kgo.HeartbeatInterval(100*time.Millisecond), kgo.SessionTimeout(10*time.Second))
	}
	made, err := kgo.NewClient(opts...)
	if err != nil {
		return err
	}
	m.client = made
	members[w[0]] = m
	words.Say("joined")
	return nil
}

// Waits until the members have the expected partition counts, in any order, with no partition assigned twice.
func shares(ctx context.Context, names []string, wanted string) error {
	var want []int
	all := 0
	for _, word := range strings.Split(wanted, ",") {
		want = append(want, int(words.Number(word)))
		all += int(words.Number(word))
	}
	sort.Ints(want)
	for {
		var have []int
		distinct := map[int32]bool{}
		for _, name := range names {
			m := members[name]
			if err := m.poll(ctx, 20*time.Millisecond); err != nil {
				return err
			}
			m.mutex.Lock()
			have = append(have, len(m.assigned))
			for partition := range m.assigned {
				distinct[partition] = true
			}
			m.mutex.Unlock()
		}
		sort.Ints(have)
		if fmt.Sprint(have) == fmt.Sprint(want) && len(distinct) == all {
			words.Say("shares %s", wanted)
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("no shares in time: %v of %d", have, len(distinct))
		}
	}
}

func take(ctx context.Context, names []string, count int) error {
	var taken []string
	for len(taken) < count {
		for _, name := range names {
			m := members[name]
			if len(m.buffer) == 0 && len(taken) < count {
				if err := m.poll(ctx, 50*time.Millisecond); err != nil {
					return err
				}
			}
			for len(m.buffer) > 0 && len(taken) < count {
				taken = append(taken, shown(m.buffer[0]))
				m.buffer = m.buffer[1:]
			}
		}
		if ctx.Err() != nil {
			return fmt.Errorf("no %d records in time, only %v", count, taken)
		}
	}
	sort.Strings(taken)
	for _, line := range taken {
		words.Say("%s", line)
	}
	return nil
}

func committed(ctx context.Context, group, topic string, partitions int) error {
	found, err := admin.FetchOffsets(ctx, group)
	if err := first(err, found.Error()); err != nil {
		return err
	}
	for partition := 0; partition < partitions; partition++ {
		offset, there := found.Lookup(topic, int32(partition))
		if there && offset.At >= 0 {
			words.Say("committed %d %d", partition, offset.At)
		} else {
			words.Say("committed %d none", partition)
		}
	}
	return nil
}

func groups(ctx context.Context, prefix string) error {
	found, err := admin.ListGroups(ctx)
	if err != nil {
		return err
	}
	for _, group := range found.Sorted() {
		if strings.HasPrefix(group.Group, prefix) {
			words.Say("group %s %s", group.Group, group.State)
		}
	}
	return nil
}
