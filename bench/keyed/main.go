// The load generator of the keyed benchmarks: franz-go producers and one consumer on an empty topic. The Java clients
// would need more CPU time than the brokers for such small batches.
//
// The program prints "window" when the measurement starts and when it ends, and then the results as JSON. With a rate
// of 0, it sends as fast as possible, and the measurement ends when every record has been consumed. Any error ends the
// process.
package main

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	producerCount = 2
	linger        = 10 * time.Millisecond
	keyBytes      = 8
	textBytes     = 4 << 20
	// The limits of one producer's unacknowledged records. The size is the Java producer's default.
	maxBufferedRecords = 100_000
	maxBufferedBytes   = 32 << 20
	// The shortest pause of the sender. It adds up to this much latency, but leaves CPU for the brokers.
	minPause = time.Millisecond
	timeout  = 2 * time.Minute
)

var (
	address          = flag.String("address", "", "a broker, as HOST:PORT")
	topic            = flag.String("topic", "", "an empty topic")
	partitions       = flag.Int("partitions", 0, "the number of partitions that the topic has")
	valueBytes       = flag.Int("value-bytes", 100, "the size of a value, at least 8")
	codecName        = flag.String("codec", "none", "none or zstd")
	recordsPerSecond = flag.Float64("records-per-second", 0, "the rate of both producers, or 0 for no limit")
	maxRecords       = flag.Int64("max-records", 1<<62, "the number of records after which the round ends early")
	leadIn           = flag.Duration("lead-in", 0, "the time before the measurement")
	duration         = flag.Duration("duration", time.Minute, "the length of the measurement")
	percentiles      = flag.String("percentiles", "50,99", "the latency percentiles to report")
)

// A round has the clients and their counters. A value starts with the time at which its record was due, relative to
// the start of the measurement.
type round struct {
	producers   []*producer
	windowStart atomic.Pointer[time.Time]
	sent        int64
	consumed    atomic.Int64
	endToEnd    *hdrhistogram.Histogram
}

type producer struct {
	client       *kgo.Client
	onResult     func(*kgo.Record, error)
	acknowledged atomic.Int64
	latencies    *hdrhistogram.Histogram
}

func main() {
	flag.Parse()
	debug.SetGCPercent(400)

	round := &round{endToEnd: newHistogram()}
	round.startWindowIn(timeout)
	for range producerCount {
		round.producers = append(round.producers, round.newProducer())
	}
	go round.consume()

	round.writeToEveryPartition()
	rate := round.measure()

	check(json.NewEncoder(os.Stdout).Encode(round.results(rate)))
}

// measure sends the load, and returns the records per second that were consumed during the measurement.
func (r *round) measure() float64 {
	text := generateText()
	r.startWindowIn(*leadIn)

	sentAll := make(chan struct{})
	go func() {
		r.send(text)
		close(sentAll)
	}()

	time.Sleep(*leadIn)
	consumedBefore := r.consumed.Load()
	fmt.Println("window")

	<-sentAll
	if *recordsPerSecond == 0 {
		r.awaitAllRecords()
	}
	rate := float64(r.consumed.Load()-consumedBefore) / r.now().Seconds()
	fmt.Println("window")

	r.awaitAllRecords()
	return rate
}

func (r *round) startWindowIn(delay time.Duration) {
	start := time.Now().Add(delay)
	r.windowStart.Store(&start)
}

// now returns the time since the start of the measurement. It is negative before that.
func (r *round) now() time.Duration {
	return time.Since(*r.windowStart.Load())
}

func (r *round) newProducer() *producer {
	codecs := map[string]kgo.CompressionCodec{"none": kgo.NoCompression(), "zstd": kgo.ZstdCompression()}
	codec, isKnown := codecs[*codecName]
	if !isKnown {
		log.Fatalf("unknown codec %s", *codecName)
	}

	p := &producer{latencies: newHistogram()}
	p.client = newClient(
		kgo.ProducerLinger(linger),
		kgo.ProducerBatchCompression(codec),
		kgo.MaxBufferedRecords(min(maxBufferedRecords, maxBufferedBytes / *valueBytes)),
	)

	// A client reports its results one at a time, so the histogram needs no lock.
	p.onResult = func(record *kgo.Record, err error) {
		check(err)
		if *recordsPerSecond > 0 {
			recordLatency(p.latencies, record, r.now())
		}
		p.acknowledged.Add(1)
	}

	return p
}

// writeToEveryPartition waits until the followers have started and the consumer reads all partitions.
func (r *round) writeToEveryPartition() {
	client := newClient(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.RecordDeliveryTimeout(timeout))
	defer client.Close()

	var records []*kgo.Record
	for partition := range int32(*partitions) {
		records = append(records, &kgo.Record{Partition: partition, Value: newValue(make([]byte, 8), -timeout)})
	}
	check(client.ProduceSync(context.Background(), records...).FirstErr())

	await("the first records", func() bool { return r.consumed.Load() == int64(*partitions) })
	r.consumed.Store(0)
}

// send runs the load. With a rate, it is open-loop: a record is due at a fixed time, however slow the cluster is.
func (r *round) send(text []byte) {
	for ; r.sent < *maxRecords; r.sent++ {
		now := r.now()
		due := now
		if *recordsPerSecond > 0 {
			due = time.Duration(float64(r.sent) / *recordsPerSecond * float64(time.Second)) - *leadIn
		}

		if due >= *duration {
			return
		}
		if due > now {
			time.Sleep(max(due-now, minPause))
		}

		key := binary.BigEndian.AppendUint64(make([]byte, 0, keyBytes), rand.Uint64())
		start := rand.IntN(len(text) - *valueBytes)
		record := &kgo.Record{Key: key, Value: newValue(text[start:start+*valueBytes], due)}

		p := r.producers[r.sent%producerCount]
		p.client.Produce(context.Background(), record, p.onResult)
	}
}

func (r *round) consume() {
	client := newClient(kgo.ConsumeTopics(*topic))

	for {
		fetches := client.PollFetches(context.Background())
		check(fetches.Err())

		if *recordsPerSecond > 0 {
			now := r.now()
			fetches.EachRecord(func(record *kgo.Record) { recordLatency(r.endToEnd, record, now) })
		}
		r.consumed.Add(int64(fetches.NumRecords()))
	}
}

func (r *round) awaitAllRecords() {
	await("the last record", func() bool {
		acknowledged := int64(0)
		for _, p := range r.producers {
			acknowledged += p.acknowledged.Load()
		}

		return acknowledged == r.sent && r.consumed.Load() >= r.sent
	})

	if consumed := r.consumed.Load(); consumed != r.sent {
		log.Fatalf("sent %d records, but consumed %d", r.sent, consumed)
	}
}

func (r *round) results(rate float64) map[string]float64 {
	results := map[string]float64{"records_per_second": rate, "mb_per_second": rate * float64(*valueBytes) / 1e6}
	if *recordsPerSecond == 0 {
		return results
	}

	publish := newHistogram()
	for _, p := range r.producers {
		publish.Merge(p.latencies)
	}

	results["records"] = float64(r.endToEnd.TotalCount())
	for name := range strings.SplitSeq(*percentiles, ",") {
		rank, err := strconv.ParseFloat(name, 64)
		check(err)

		results["publish_p"+name] = float64(publish.ValueAtPercentile(rank)) / 1000
		results["end_to_end_p"+name] = float64(r.endToEnd.ValueAtPercentile(rank)) / 1000
	}

	return results
}

func newClient(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(*address), kgo.DefaultProduceTopic(*topic))...)
	check(err)

	return client
}

func newValue(text []byte, due time.Duration) []byte {
	value := append([]byte(nil), text...)
	binary.BigEndian.PutUint64(value, uint64(due))

	return value
}

// newHistogram returns a histogram of microseconds.
func newHistogram() *hdrhistogram.Histogram {
	return hdrhistogram.New(1, 2*timeout.Microseconds(), 3)
}

// recordLatency counts a record that was due during the measurement.
func recordLatency(histogram *hdrhistogram.Histogram, record *kgo.Record, now time.Duration) {
	due := time.Duration(binary.BigEndian.Uint64(record.Value))

	if due >= 0 {
		check(histogram.RecordValue((now - due).Microseconds()))
	}
}

// generateText returns the text from which values are cut. It compresses about as well as JSON events do.
func generateText() []byte {
	const event = `{"customer":%d,"product":"/catalog/%d","cents":%d}`

	var text []byte
	for len(text) < textBytes {
		text = fmt.Appendf(text, event, rand.IntN(1_000_000), rand.IntN(10_000), rand.IntN(1_000))
	}

	return text
}

func await(goal string, isReached func() bool) {
	deadline := time.Now().Add(timeout)

	for !isReached() {
		if time.Now().After(deadline) {
			log.Fatalf("timed out waiting for %s", goal)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
