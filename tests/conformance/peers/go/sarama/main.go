// Scenario table peer for IBM/sarama, for the transaction scenarios (see tests/conformance/README.md).
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"conformance-go-peer/words"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kerr"
)

var (
	address       []string
	admin         sarama.ClusterAdmin
	client        sarama.Client
	plain         sarama.SyncProducer
	transactional = map[string]sarama.SyncProducer{}
)

func main() {
	address = os.Args[1:2]
	if err := connect(); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	words.Serve(run, refusal)
}

func connect() (err error) {
	if client, err = sarama.NewClient(address, settings()); err != nil {
		return err
	}
	if admin, err = sarama.NewClusterAdminFromClient(client); err != nil {
		return err
	}
	plain, err = sarama.NewSyncProducerFromClient(client)
	return err
}

func settings() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Consumer.MaxWaitTime = 50 * time.Millisecond
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	return config
}

func refusal(err error) string {
	var known sarama.KError
	if !errors.As(err, &known) {
		return ""
	}
	var named *kerr.Error
	if errors.As(kerr.ErrorForCode(int16(known)), &named) {
		return named.Message
	}
	return ""
}

func run(ctx context.Context, command string, w []string) error {
	switch command {
	case "create":
		return create(w)
	case "send":
		return send(plain, w)
	case "offsets":
		return offsets(w[0], int32(words.Number(w[1])))
	case "begin":
		return begin(w)
	case "within":
		return send(transactional[w[0]], w[1:])
	case "carry":
		offset := &sarama.PartitionOffsetMetadata{Partition: int32(words.Number(w[3])), Offset: words.Number(w[4])}
		return said(transactional[w[0]].AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{w[2]: {offset}}, w[1]), "carried")
	case "end":
		if w[1] == "commit" {
			return said(transactional[w[0]].CommitTxn(), "ended")
		}
		return said(transactional[w[0]].AbortTxn(), "ended")
	case "stable":
		return stable(ctx, w[0], int32(words.Number(w[1])), int(words.Number(w[2])))
	case "committed":
		return committed(w[0], w[1], int(words.Number(w[2])))
	default:
		words.Say("unsupported")
		return nil
	}
}

func said(err error, what string) error {
	if err == nil {
		words.Say("%s", what)
	}
	return err
}

func create(w []string) error {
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
	detail := &sarama.TopicDetail{NumPartitions: int32(words.Number(w[1])), ReplicationFactor: replicas, ConfigEntries: configs}
	return said(admin.CreateTopic(w[0], detail, false), "created")
}

// Sends records one at a time, waiting for each response.
func send(producer sarama.SyncProducer, w []string) error {
	for _, word := range w[1:] {
		record := words.Parse(word)
		message := &sarama.ProducerMessage{Topic: w[0], Partition: record.Partition, Value: sarama.ByteEncoder(record.Value), Timestamp: record.Time}
		partition, offset, err := producer.SendMessage(message)
		if err != nil {
			return err
		}
		words.Say("sent %d %d", partition, offset)
	}
	return nil
}

func offsets(topic string, partition int32) error {
	first, err := client.GetOffset(topic, partition, sarama.OffsetOldest)
	if err != nil {
		return err
	}
	end, err := client.GetOffset(topic, partition, sarama.OffsetNewest)
	return said(err, fmt.Sprintf("offsets %d %d %d", partition, first, end))
}

// Begins a transaction on the named producer. Its first transaction sets the transactional ID.
func begin(w []string) error {
	if transactional[w[0]] == nil {
		config := settings()
		config.Net.MaxOpenRequests = 1
		config.Producer.Idempotent = true
		config.Producer.Transaction.ID = w[1]
		for _, word := range w[2:] {
			if value, found := strings.CutPrefix(word, "timeout="); found {
				config.Producer.Transaction.Timeout = time.Duration(words.Number(value)) * time.Millisecond
			}
		}
		made, err := sarama.NewSyncProducer(address, config)
		if err != nil {
			return err
		}
		transactional[w[0]] = made
	}
	return said(transactional[w[0]].BeginTxn(), "begun")
}

// Reads the first records that a read_committed consumer receives.
func stable(ctx context.Context, topic string, partition int32, count int) error {
	consumer, err := sarama.NewConsumerFromClient(client)
	if err != nil {
		return err
	}
	defer consumer.Close()
	reader, err := consumer.ConsumePartition(topic, partition, 0)
	if err != nil {
		return err
	}
	defer reader.Close()
	for ; count > 0; count-- {
		select {
		case message := <-reader.Messages():
			record := words.Record{Partition: partition, Offset: message.Offset, Key: message.Key, Value: message.Value, Time: message.Timestamp}
			words.Say("%s", record)
		case err := <-reader.Errors():
			return err
		case <-ctx.Done():
			return fmt.Errorf("%d committed records are missing", count)
		}
	}
	return nil
}

func committed(group, topic string, partitions int) error {
	asked := map[string][]int32{topic: {}}
	for partition := range partitions {
		asked[topic] = append(asked[topic], int32(partition))
	}
	found, err := admin.ListConsumerGroupOffsets(group, asked)
	if err != nil {
		return err
	}
	for _, partition := range asked[topic] {
		if block := found.GetBlock(topic, partition); block != nil && block.Offset >= 0 {
			words.Say("committed %d %d", partition, block.Offset)
		} else {
			words.Say("committed %d none", partition)
		}
	}
	return nil
}
