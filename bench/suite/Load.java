import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import org.HdrHistogram.ConcurrentHistogram;
import org.HdrHistogram.Histogram;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Producers and a consumer group on an empty topic.
 *
 * <p>Each line of stdin describes one round, as NAME=VALUE pairs: see the constructor. The program prints "window" when
 * the measurement starts and ends, and then the results as JSON. With a rate of 0, it sends as fast as possible, and
 * the measurement ends when every record has been consumed. Any error ends the process.
 */
public final class Load {
    /** The prefix of the options that are passed to the producers. */
    private static final String PRODUCER_PREFIX = "producer.";
    /** The text from which values are cut. It compresses about as well as JSON events do. */
    private static final byte[] TEXT = generateText(4 << 20);
    /** The shortest pause of a producer thread. It adds up to this much latency, but leaves CPU for the brokers. */
    private static final long MIN_PAUSE_NS = 1_000_000;
    private static final long TIMEOUT_NS = 120_000_000_000L;

    private final String address;
    private final String topic;
    private final int partitions;
    private final int producerCount;
    private final int consumerCount;
    private final Map<String, Object> producerConfig = new HashMap<>();
    private final int valueBytes;
    private final double recordsPerSecond;
    private final long leadInNs;
    private final long durationNs;
    private final long maxRecords;
    private final String[] percentiles;
    private final Histogram publishUs = new ConcurrentHistogram(2 * TIMEOUT_NS / 1000, 3);
    private final Histogram endToEndUs = new ConcurrentHistogram(2 * TIMEOUT_NS / 1000, 3);
    private final AtomicLong sent = new AtomicLong();
    private final AtomicLong acknowledged = new AtomicLong();
    private final AtomicLong consumed = new AtomicLong();
    private final AtomicInteger assignedPartitions = new AtomicInteger();
    private final AtomicInteger assignedConsumers = new AtomicInteger();
    private volatile long windowStart;
    private volatile boolean isConsuming = true;

    private Load(String[] words) {
        var options = new HashMap<String, String>();
        for (String word : words) {
            String[] pair = word.split("=", 2);
            options.put(pair[0], pair[1]);
            if (pair[0].startsWith(PRODUCER_PREFIX)) {
                producerConfig.put(pair[0].substring(PRODUCER_PREFIX.length()), pair[1]);
            }
        }

        address = options.get("address");
        topic = options.get("topic");
        partitions = Integer.parseInt(options.get("partitions"));
        producerCount = Integer.parseInt(options.get("producers"));
        consumerCount = Integer.parseInt(options.get("consumers"));
        producerConfig.put("bootstrap.servers", address);

        valueBytes = Integer.parseInt(options.get("value_bytes"));
        recordsPerSecond = Double.parseDouble(options.get("records_per_second"));

        leadInNs = (long) (Double.parseDouble(options.get("lead_in_seconds")) * 1e9);
        durationNs = (long) (Double.parseDouble(options.get("seconds")) * 1e9);
        maxRecords = Long.parseLong(options.get("max_records"));
        percentiles = options.get("percentiles").split(",");
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> abort(error));
        var commands = new BufferedReader(new InputStreamReader(System.in));
        try {
            for (String line = commands.readLine(); line != null; line = commands.readLine()) {
                System.out.println(new Load(line.split(" ")).run());
            }
        } catch (RuntimeException error) {
            abort(error);
        }
    }

    private static void abort(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private String run() throws InterruptedException {
        var consumers = new ArrayList<Thread>();
        var producers = new ArrayList<KafkaProducer<byte[], byte[]>>();
        for (int index = 0; index < consumerCount; index++) {
            consumers.add(start(this::consume));
        }
        for (int index = 0; index < producerCount; index++) {
            producers.add(new KafkaProducer<>(producerConfig, new ByteArraySerializer(), new ByteArraySerializer()));
            producers.get(index).partitionsFor(topic);
        }
        await("a stable group",
                () -> assignedConsumers.get() == consumerCount && assignedPartitions.get() == partitions);

        // One record from each producer to each partition opens all connections, and waits for the followers to start.
        windowStart = System.nanoTime() + TIMEOUT_NS;
        for (int index = 0; index < producerCount * partitions; index++) {
            send(producers.get(index / partitions), index % partitions, new byte[valueBytes], System.nanoTime());
        }
        BooleanSupplier isDrained = () -> acknowledged.get() >= sent.get() && consumed.get() >= sent.get();
        await("the first records", isDrained);
        windowStart = System.nanoTime() + leadInNs;
        var senders = producers.stream().map(producer -> start(() -> produce(producer))).toList();
        Thread.sleep(leadInNs / 1_000_000);
        long consumedBefore = consumed.get();
        long started = System.nanoTime();
        System.out.println("window");
        for (Thread sender : senders) {
            sender.join();
        }
        if (recordsPerSecond == 0) {
            await("the last record", isDrained);
        }
        double rate = (consumed.get() - consumedBefore) * 1e9 / (System.nanoTime() - started);
        System.out.println("window");
        await("the last record", isDrained);
        producers.forEach(KafkaProducer::close);
        isConsuming = false;
        for (Thread consumer : consumers) {
            consumer.join();
        }
        if (consumed.get() != sent.get()) {
            throw new IllegalStateException("sent " + sent + " records, but consumed " + consumed);
        }
        return "{\"records_per_second\": " + rate + ", \"mb_per_second\": " + rate * valueBytes / 1e6
                + ", \"records\": " + endToEndUs.getTotalCount()
                + toJson("publish", publishUs) + toJson("end_to_end", endToEndUs) + "}";
    }

    private void produce(KafkaProducer<byte[], byte[]> producer) {
        // The producer copies the value before `send` returns.
        byte[] value = new byte[valueBytes];
        var random = new Random();

        for (long count = 0; count < maxRecords / producerCount; count++) {
            long now = System.nanoTime();
            long due = recordsPerSecond == 0
                    ? now
                    : windowStart - leadInNs + (long) (count * producerCount * 1e9 / recordsPerSecond);
            if (due - windowStart >= durationNs) {
                return;
            }
            for (; due - now > 0; now = System.nanoTime()) {
                LockSupport.parkNanos(Math.max(due - now, MIN_PAUSE_NS));
            }

            System.arraycopy(TEXT, random.nextInt(TEXT.length - valueBytes), value, 0, valueBytes);
            send(producer, null, value, due);
        }
    }

    private void send(KafkaProducer<byte[], byte[]> producer, Integer partition, byte[] value, long due) {
        ByteBuffer.wrap(value).putLong(due);
        sent.incrementAndGet();
        producer.send(new ProducerRecord<>(topic, partition, null, value), (metadata, error) -> {
            if (error != null) {
                abort(error);
            }
            recordLatency(publishUs, due);
            acknowledged.incrementAndGet();
        });
    }

    private void consume() {
        Map<String, Object> config =
                Map.of("bootstrap.servers", address, "group.id", topic, "auto.offset.reset", "earliest");
        try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
                @Override
                public void onPartitionsAssigned(Collection<TopicPartition> assigned) {
                    assigned.forEach(consumer::position);
                    assignedPartitions.addAndGet(assigned.size());
                    assignedConsumers.incrementAndGet();
                }

                @Override
                public void onPartitionsRevoked(Collection<TopicPartition> revoked) {
                    assignedPartitions.addAndGet(-revoked.size());
                    assignedConsumers.decrementAndGet();
                }
            });
            while (isConsuming) {
                var records = consumer.poll(Duration.ofMillis(100));
                records.forEach(record -> recordLatency(endToEndUs, ByteBuffer.wrap(record.value()).getLong()));
                consumed.addAndGet(records.count());
            }
        }
    }

    private void recordLatency(Histogram histogram, long due) {
        if (due - windowStart >= 0) {
            histogram.recordValue((System.nanoTime() - due) / 1000);
        }
    }

    private String toJson(String name, Histogram histogram) {
        var fields = new StringBuilder();
        for (String rank : percentiles) {
            double milliseconds = histogram.getValueAtPercentile(Double.parseDouble(rank)) / 1000.0;
            fields.append(", \"" + name + "_p" + rank + "\": " + milliseconds);
        }
        return fields.toString();
    }

    private static byte[] generateText(int bytes) {
        var random = new Random(1);
        var text = new StringBuilder();
        while (text.length() < bytes) {
            text.append("{\"customer\":").append(random.nextInt(1_000_000));
            text.append(",\"product\":\"/catalog/").append(random.nextInt(10_000));
            text.append("\",\"cents\":").append(random.nextInt(1_000)).append("}");
        }
        return text.toString().getBytes(StandardCharsets.US_ASCII);
    }

    private static Thread start(Runnable task) {
        var thread = new Thread(task);
        thread.start();
        return thread;
    }

    private static void await(String goal, BooleanSupplier isReached) throws InterruptedException {
        long started = System.nanoTime();
        while (!isReached.getAsBoolean()) {
            if (System.nanoTime() - started > TIMEOUT_NS) {
                throw new IllegalStateException("timed out waiting for " + goal);
            }
            Thread.sleep(5);
        }
    }
}
