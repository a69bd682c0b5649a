// Share group commands of the scenario table.
package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"conformance-go-peer/words"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A share consumer with the records of its last poll.
type sharer struct {
	client *kgo.Client
	topic  string
	held   []*kgo.Record
	// The error of the last acknowledgements. Read after a flush, which waits for the callback.
	refused error
}

var (
	sharers  = map[string]*sharer{}
	verdicts = map[string]kgo.AckStatus{"accept": kgo.AckAccept, "release": kgo.AckRelease, "reject": kgo.AckReject}
)

func runOnShares(ctx context.Context, command string, w []string) (err error) {
	options := map[string]string{}
	for _, word := range w {
		if name, value, is := strings.Cut(word, "="); is {
			options[name] = value
		}
	}
	s, answer := sharers[w[0]], "unsupported"
	switch command {
	case "rules":
		err, answer = rules(ctx, w[0], options), "altered"
	case "batch":
		err, answer = batch(ctx, w[0], int(words.Number(w[1])), w[2], options["ts"]), "filled "+w[1]
	case "share":
		sharers[w[0]], err = newSharer(w[1], w[2], options)
		answer = "joined"
	case "hold", "quiet":
		err = s.acquire(ctx, func(polls int) (bool, error) { return command == "hold" || polls < 5, nil })
		answer = s.shown()
	case "follow":
		if err = s.acquire(ctx, func(int) (bool, error) { return true, batch(ctx, s.topic, 1, "new", "") }); err == nil {
			answer = "first " + string(s.held[0].Value)
		}
	case "settle":
		said := strings.Split(w[1], ",")
		for at, record := range s.held {
			record.Ack(verdicts[said[min(at, len(said)-1)]])
		}
		err = s.client.FlushAcks(ctx)
		err, answer = first(err, s.refused), "settled"
	case "part":
		delete(sharers, w[0])
		s.client.Close()
		answer = "left"
	}
	if err == nil {
		words.Say("%s", answer)
	}
	return err
}

func rules(ctx context.Context, group string, configs map[string]string) error {
	resource := kmsg.NewIncrementalAlterConfigsRequestResource()
	resource.ResourceType, resource.ResourceName = kmsg.ConfigResourceTypeGroupConfig, group
	for name, value := range configs {
		resource.Configs = append(resource.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: &value})
	}
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = append(request.Resources, resource)
	answer, err := request.RequestWith(ctx, client)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(answer.Resources[0].ErrorCode)
}

func batch(ctx context.Context, topic string, count int, value, at string) error {
	producer, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.ManualFlushing(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	if err != nil {
		return err
	}
	defer producer.Close()
	stamp := time.Now()
	if at != "" {
		stamp = time.UnixMilli(words.Number(at))
	}
	sent := kgo.AbortingFirstErrPromise(producer)
	for range count {
		producer.Produce(ctx, &kgo.Record{Topic: topic, Value: []byte(value), Timestamp: stamp}, sent.Promise())
	}
	if err := producer.Flush(ctx); err != nil {
		return err
	}
	return sent.Err()
}

func newSharer(group, topic string, options map[string]string) (s *sharer, err error) {
	s = &sharer{topic: topic}
	// Fetch only during a poll, as the Java client does. A poll that returns records may still start one more fetch
	// (findings/fetch-after-poll.sh), so a test case must let that end before it writes records for another member.
	all := []kgo.Opt{kgo.SeedBrokers(address), kgo.ShareGroup(group), kgo.ConsumeTopics(topic), kgo.MaxConcurrentFetches(0),
		kgo.FetchMaxWait(50 * time.Millisecond), kgo.MetadataMinAge(10 * time.Millisecond),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) { s.refused = results.Error() })}
	if most := options["max"]; most != "" {
		all = append(all, kgo.ShareMaxRecords(int32(words.Number(most))))
	}
	if options["mode"] == "record_limit" {
		all = append(all, kgo.ShareMaxRecordsStrict())
	}
	s.client, err = kgo.NewClient(all...)
	return s, err
}

// Polls until records arrive or `goesOn`, which is called before each poll, returns false.
func (s *sharer) acquire(ctx context.Context, goesOn func(polls int) (bool, error)) error {
	s.held = nil
	for polls := 0; len(s.held) == 0; polls++ {
		if more, err := goesOn(polls); !more || err != nil {
			return err
		}
		short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		fetches := s.client.PollFetches(short)
		cancel()
		if err := fetches.Err(); err != nil && (ctx.Err() != nil || !errors.Is(err, context.DeadlineExceeded)) {
			return err
		}
		s.held = fetches.Records()
	}
	return nil
}

func (s *sharer) shown() string {
	if len(s.held) == 0 {
		return "held nothing"
	}
	line := "held"
	for _, record := range s.held {
		line += fmt.Sprintf(" %d:%d", record.Offset, record.DeliveryCount())
	}
	return line
}
