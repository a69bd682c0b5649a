import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicIdPartition;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.errors.TimeoutException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Produced;

/**
 * Runs clients of every kind while brokers and controllers are replaced, and verifies what they observed.
 *
 * One idempotent producer writes numbered records. A classic group, a consumer-protocol group and a share group read
 * them. A mover copies them in transactions, some of which it aborts. A Kafka Streams application in a streams group
 * also copies them, exactly once. The check fails on a lost or duplicated record, on a group that restarts from the
 * beginning, and on an error that a client does not recover from by itself.
 */
final class Bystanders {
    private static final String FROM = "rides";
    private static final String TO = "copies";
    private static final String STREAMED = "streamed";
    private static final Duration POLL = Duration.ofMillis(50);
    /** The mover aborts every Nth transaction and repeats its work. */
    private static final int ABORTED = 7;

    private static Bystanders running;

    private final String address;
    private final int partitions;
    private final List<Thread> threads = new ArrayList<>();
    private final List<String> faults = new ArrayList<>();
    private final List<Reader> readers = new ArrayList<>();
    private final AtomicLong acked = new AtomicLong();
    private final Pause writing = new Pause();
    private volatile boolean writes = true;
    private volatile boolean works = true;
    private volatile long sent;

    private Bystanders(String address, int partitions) {
        this.address = address;
        this.partitions = partitions;
    }

    /** Starts the clients. Arguments: ADDRESS PARTITIONS PER_SECOND STATE_DIR. The three topics must exist. */
    static void start(String[] words) throws Exception {
        Bystanders all = new Bystanders(words[0], Integer.parseInt(words[1]));
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", all.address))) {
            ConfigResource group = new ConfigResource(ConfigResource.Type.GROUP, "sharing");
            AlterConfigOp earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(group, List.of(earliest))).all().get();
        }
        all.begin("writer", () -> all.write(Long.parseLong(words[2])));
        for (String protocol : List.of("classic", "consumer")) {
            Reader group = all.reader(protocol);
            all.begin(protocol + "-1", () -> all.read(protocol, group));
            all.begin(protocol + "-2", () -> all.read(protocol, group));
        }
        Reader sharing = all.reader("sharing");
        all.begin("sharing", () -> all.share(sharing));
        Reader moving = all.reader("moving");
        all.begin("moving", () -> all.move(moving));
        all.begin("streaming", () -> all.stream(words[3]));
        Reader streaming = all.reader("streaming");
        all.begin("streamed", () -> all.follow(streaming));
        running = all;
    }

    /**
     * Waits until {@code more} further records are acknowledged and each group has read all previously acknowledged
     * records.
     */
    static void await(long more, long seconds) throws InterruptedException {
        long wanted = running.acked.get() + more;
        running.until(seconds, () -> running.acked.get() >= wanted);
        long read = running.acked.get();
        running.until(seconds, () -> running.readers.stream().allMatch(reader -> reader.count() >= read));
        System.out.println(running.acked.get());
    }

    /**
     * Stops the producer, lets all clients read to the end, and verifies the result. Prints the totals and each
     * client's pauses.
     */
    static void finish(long seconds) throws InterruptedException {
        Bystanders all = running;
        all.writes = false;
        all.threads.get(0).join();
        all.until(seconds, () -> all.readers.stream().allMatch(reader -> reader.count() >= all.sent));
        all.works = false;
        for (Thread thread : all.threads) {
            thread.join();
        }
        all.compare(seconds);
        all.check();
        System.out.println("sent " + all.sent + " acked " + all.acked + "; longest pause ms: " + all.pauses());
    }

    /** Prints each client's longest pause since the previous call. */
    static void tellPauses() {
        System.out.println(running.pauses());
    }

    private String pauses() {
        StringBuilder said = new StringBuilder("writer " + writing.take());
        readers.forEach(reader -> said.append(", ").append(reader.group).append(' ').append(reader.pause.take()));
        return said.toString();
    }

    private interface Condition {
        boolean holds();
    }

    private void until(long seconds, Condition condition) {
        long deadline = System.nanoTime() + Duration.ofSeconds(seconds).toNanos();
        while (!condition.holds()) {
            check();
            if (System.nanoTime() > deadline) {
                StringBuilder said = new StringBuilder("sent " + sent + " acked " + acked);
                readers.forEach(reader -> said.append(", ").append(reader.group).append(" read ").append(reader.count()).append(reader.missing(sent)));
                throw new IllegalStateException("too late: " + said);
            }
            LockSupport.parkNanos(5_000_000);
        }
    }

    private void check() {
        synchronized (faults) {
            if (!faults.isEmpty()) {
                throw new IllegalStateException(faults.size() + " faults: " + faults.subList(0, Math.min(5, faults.size())));
            }
        }
    }

    private void fault(String what) {
        synchronized (faults) {
            faults.add(what);
        }
    }

    private interface Work {
        void run() throws Exception;
    }

    private void begin(String name, Work work) {
        Thread thread = new Thread(() -> {
            try {
                work.run();
            } catch (Throwable problem) {
                problem.printStackTrace();
                fault(name + " ended: " + problem);
            }
        }, name);
        thread.setDaemon(true);
        threads.add(thread);
        thread.start();
    }

    private Reader reader(String group) {
        Reader reader = new Reader(group);
        readers.add(reader);
        return reader;
    }

    /** Tracks the longest interval between two consecutive events. */
    private static final class Pause {
        private long last;
        private long longest;

        synchronized void over() {
            long now = System.nanoTime() / 1_000_000;
            longest = last == 0 ? 0 : Math.max(longest, now - last);
            last = now;
        }

        synchronized long take() {
            long taken = longest;
            longest = 0;
            return taken;
        }
    }

    /** The records read by all members of a group. */
    private final class Reader {
        final String group;
        final Pause pause = new Pause();
        private final BitSet seen = new BitSet();
        private final BitSet done = new BitSet();
        private final Map<Integer, Long> committed = new HashMap<>();

        Reader(String group) {
            this.group = group;
        }

        synchronized int count() {
            return seen.cardinality();
        }

        synchronized String missing(long sent) {
            int first = seen.nextClearBit(0);
            return first >= sent ? "" : " (first missing " + first + ", partition " + first % partitions + ")";
        }

        synchronized void saw(ConsumerRecord<byte[], byte[]> record) {
            if (record.offset() < committed.getOrDefault(record.partition(), 0L)) {
                fault(group + " began anew: read " + record.partition() + ":" + record.offset() + " after it had committed " + committed);
            }
            int number = number(record);
            if (done.get(number)) {
                fault(group + " got " + record.partition() + ":" + record.offset() + " again after it had confirmed it");
            }
            seen.set(number);
        }

        synchronized void committed(Map<TopicPartition, OffsetAndMetadata> offsets) {
            offsets.forEach((partition, at) -> committed.merge(partition.partition(), at.offset(), Math::max));
        }

        synchronized void confirmed(ConsumerRecord<byte[], byte[]> record) {
            done.set(number(record));
        }
    }

    private static int number(ConsumerRecord<byte[], byte[]> record) {
        return Integer.parseInt(new String(record.value(), StandardCharsets.UTF_8));
    }

    private Properties client(String name) {
        Properties config = new Properties();
        config.put("bootstrap.servers", address);
        config.put("client.id", name);
        config.put("reconnect.backoff.ms", "20");
        config.put("reconnect.backoff.max.ms", "200");
        config.put("retry.backoff.ms", "20");
        config.put("retry.backoff.max.ms", "200");
        return config;
    }

    private KafkaProducer<byte[], byte[]> producer(Properties config) {
        config.put("key.serializer", ByteArraySerializer.class.getName());
        config.put("value.serializer", ByteArraySerializer.class.getName());
        config.put("linger.ms", "2");
        config.put("delivery.timeout.ms", "300000");
        return new KafkaProducer<>(config);
    }

    private Properties consumer(String name, String group) {
        Properties config = client(name);
        config.put("group.id", group);
        config.put("key.deserializer", ByteArrayDeserializer.class.getName());
        config.put("value.deserializer", ByteArrayDeserializer.class.getName());
        config.put("fetch.max.wait.ms", "100");
        return config;
    }

    private KafkaConsumer<byte[], byte[]> member(String name, String group, String protocol) {
        Properties config = consumer(name, group);
        config.put("group.protocol", protocol);
        config.put("enable.auto.commit", "false");
        config.put("auto.offset.reset", "earliest");
        config.put("isolation.level", "read_committed");
        KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(config);
        consumer.subscribe(List.of(FROM));
        return consumer;
    }

    private void write(long perSecond) {
        try (KafkaProducer<byte[], byte[]> producer = producer(client("writer"))) {
            while (writes) {
                byte[] value = Long.toString(sent).getBytes(StandardCharsets.UTF_8);
                producer.send(new ProducerRecord<>(FROM, (int) (sent % partitions), null, value), (at, problem) -> {
                    if (problem != null) {
                        fault("a record was refused: " + problem);
                    }
                    acked.incrementAndGet();
                    writing.over();
                });
                sent++;
                LockSupport.parkNanos(1_000_000_000L / perSecond);
            }
        }
    }

    private void read(String protocol, Reader group) {
        try (KafkaConsumer<byte[], byte[]> consumer = member(Thread.currentThread().getName(), protocol, protocol)) {
            while (works) {
                ConsumerRecords<byte[], byte[]> records = consumer.poll(POLL);
                if (records.isEmpty()) {
                    continue;
                }
                records.forEach(group::saw);
                try {
                    consumer.commitSync(records.nextOffsets());
                    group.committed(records.nextOffsets());
                    group.pause.over();
                } catch (RetriableException | RebalanceInProgressException | CommitFailedException late) {
                    System.err.println(protocol + ": " + late);
                }
            }
        }
    }

    private void share(Reader group) {
        Properties config = consumer("sharing", "sharing");
        config.put("share.acknowledgement.mode", "explicit");
        try (KafkaShareConsumer<byte[], byte[]> consumer = new KafkaShareConsumer<>(config)) {
            consumer.subscribe(List.of(FROM));
            while (works) {
                ConsumerRecords<byte[], byte[]> records = consumer.poll(POLL);
                for (ConsumerRecord<byte[], byte[]> record : records) {
                    group.saw(record);
                    consumer.acknowledge(record);
                }
                Map<TopicIdPartition, Optional<KafkaException>> answers = consumer.commitSync();
                for (ConsumerRecord<byte[], byte[]> record : records) {
                    boolean confirmed = answers.entrySet().stream().anyMatch(one -> one.getKey().partition() == record.partition() && one.getValue().isEmpty());
                    if (confirmed) {
                        group.confirmed(record);
                        group.pause.over();
                    }
                }
            }
        }
    }

    private void move(Reader group) {
        Properties config = client("moving");
        config.put("transactional.id", "moving");
        try (KafkaProducer<byte[], byte[]> producer = producer(config); KafkaConsumer<byte[], byte[]> consumer = member("moving", "moving", "consumer")) {
            producer.initTransactions();
            for (int number = 1; works; number++) {
                ConsumerRecords<byte[], byte[]> records = consumer.poll(POLL);
                if (records.isEmpty()) {
                    continue;
                }
                producer.beginTransaction();
                try {
                    records.forEach(record -> producer.send(new ProducerRecord<>(TO, record.partition(), record.key(), record.value())));
                    producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                    if (number % ABORTED != 0) {
                        commit(producer);
                        records.forEach(group::saw);
                        group.committed(records.nextOffsets());
                        group.pause.over();
                        continue;
                    }
                } catch (KafkaException failed) {
                    System.err.println("moving: " + failed);
                }
                producer.abortTransaction();
                records.partitions().forEach(partition -> consumer.seek(partition, records.records(partition).get(0).offset()));
            }
        }
    }

    /** Commits, retrying on timeout. The test's deadline ends a commit that never gets a response. */
    private static void commit(KafkaProducer<byte[], byte[]> producer) {
        while (true) {
            try {
                producer.commitTransaction();
                return;
            } catch (TimeoutException late) {
                System.err.println("moving: " + late);
            }
        }
    }

    /** Copies each record to the same partition of the output topic. */
    private void stream(String stateDir) {
        Properties config = client("streaming");
        config.put("application.id", "streaming");
        config.put("group.protocol", "streams");
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("state.dir", stateDir);
        config.put("poll.ms", "50");
        config.put("fetch.max.wait.ms", "100");
        StreamsBuilder builder = new StreamsBuilder();
        builder.stream(FROM, Consumed.with(Serdes.ByteArray(), Serdes.String()))
            .to(STREAMED, Produced.with(Serdes.ByteArray(), Serdes.String(), (topic, key, value, count) -> Optional.of(Set.of(Integer.parseInt(value) % count))));
        try (KafkaStreams application = new KafkaStreams(builder.build(), config)) {
            application.setUncaughtExceptionHandler(problem -> {
                problem.printStackTrace();
                fault("streaming ended: " + problem);
                return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
            });
            application.start();
            while (works) {
                LockSupport.parkNanos(POLL.toNanos());
            }
        }
    }

    /**
     * Reads the Streams application's committed output. Duplicates would show that its group restarted from scratch.
     */
    private void follow(Reader group) {
        try (KafkaConsumer<byte[], byte[]> consumer = judge(STREAMED)) {
            while (works) {
                for (ConsumerRecord<byte[], byte[]> record : consumer.poll(POLL)) {
                    group.saw(record);
                    group.confirmed(record);
                    group.pause.over();
                }
            }
        }
    }

    /** Returns a consumer without a group that reads a topic's committed records from the beginning. */
    private KafkaConsumer<byte[], byte[]> judge(String topic) {
        Properties config = consumer("judge", "judge");
        config.remove("group.id");
        config.put("isolation.level", "read_committed");
        config.put("auto.offset.reset", "earliest");
        KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(config);
        consumer.assign(IntStream.range(0, partitions).mapToObj(partition -> new TopicPartition(topic, partition)).toList());
        return consumer;
    }

    /** Checks that every topic contains each record exactly once and in order. */
    private void compare(long seconds) {
        for (String topic : List.of(FROM, TO, STREAMED)) {
            Map<Integer, Integer> next = new TreeMap<>();
            IntStream.range(0, partitions).forEach(partition -> next.put(partition, partition));
            try (KafkaConsumer<byte[], byte[]> consumer = judge(topic)) {
                Set<TopicPartition> all = consumer.assignment();
                Map<TopicPartition, Long> ends = consumer.endOffsets(all);
                until(seconds, () -> {
                    for (ConsumerRecord<byte[], byte[]> record : consumer.poll(POLL)) {
                        int expected = next.merge(record.partition(), partitions, Integer::sum) - partitions;
                        if (number(record) != expected) {
                            fault(topic + "-" + record.partition() + ":" + record.offset() + " is " + number(record) + ", not " + expected);
                        }
                    }
                    return all.stream().allMatch(partition -> consumer.position(partition) >= ends.get(partition));
                });
            }
            long held = next.entrySet().stream().mapToLong(one -> (one.getValue() - one.getKey()) / partitions).sum();
            if (held != sent) {
                fault(topic + " holds " + held + " records of " + sent);
            }
        }
    }
}
