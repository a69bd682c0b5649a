import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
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
 * Four producers and a group of four consumers on an empty topic, in the style of the OpenMessaging benchmark.
 *
 * <p>Each line of stdin describes one round: ADDRESS TOPIC PARTITIONS RECORDS_PER_SECOND LEAD_IN_SECONDS SECONDS
 * MAX_RECORDS PERCENTILES. The program prints "window" when the measurement starts and ends, and then the results as
 * JSON. With a rate of 0, it sends as fast as possible, and the measurement ends when every record has been consumed.
 * Any error ends the process.
 */
public final class Load {
    private static final int CLIENTS = 4;
    private static final int RECORD_BYTES = 1_000;
    /** The shortest pause of a producer thread. It adds up to this much latency, but leaves CPU for the brokers. */
    private static final long MIN_PAUSE_NS = 1_000_000;
    private static final long TIMEOUT_NS = 120_000_000_000L;

    private final String address;
    private final String topic;
    private final int partitions;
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
        address = words[0];
        topic = words[1];
        partitions = Integer.parseInt(words[2]);
        recordsPerSecond = Double.parseDouble(words[3]);
        leadInNs = (long) (Double.parseDouble(words[4]) * 1e9);
        durationNs = (long) (Double.parseDouble(words[5]) * 1e9);
        maxRecords = Long.parseLong(words[6]);
        percentiles = words[7].split(",");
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
        for (int index = 0; index < CLIENTS; index++) {
            consumers.add(start(this::consume));
        }
        for (int index = 0; index < CLIENTS; index++) {
            Map<String, Object> config = Map.of("bootstrap.servers", address, "batch.size", 128 << 10);
            producers.add(new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer()));
            producers.get(index).partitionsFor(topic);
        }
        await("a stable group", () -> assignedConsumers.get() == CLIENTS && assignedPartitions.get() == partitions);
        // One record from each producer to each partition opens all connections, and waits for the followers to start.
        windowStart = System.nanoTime() + TIMEOUT_NS;
        for (int index = 0; index < CLIENTS * partitions; index++) {
            send(producers.get(index / partitions), index % partitions, new byte[RECORD_BYTES], System.nanoTime());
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
        double rate = (consumed.get() - consumedBefore) * RECORD_BYTES * 1e3 / (System.nanoTime() - started);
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
        return "{\"mb_per_second\": " + rate + ", \"records\": " + endToEndUs.getTotalCount()
                + toJson("publish", publishUs) + toJson("end_to_end", endToEndUs) + "}";
    }

    private void produce(KafkaProducer<byte[], byte[]> producer) {
        // The producer copies the value before `send` returns.
        byte[] value = new byte[RECORD_BYTES];
        new Random().nextBytes(value);
        for (long count = 0; count < maxRecords / CLIENTS; count++) {
            long now = System.nanoTime();
            long due = recordsPerSecond == 0
                    ? now
                    : windowStart - leadInNs + (long) (count * CLIENTS * 1e9 / recordsPerSecond);
            if (due - windowStart >= durationNs) {
                return;
            }
            for (; due - now > 0; now = System.nanoTime()) {
                LockSupport.parkNanos(Math.max(due - now, MIN_PAUSE_NS));
            }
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
