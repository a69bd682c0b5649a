import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * The applications of the mirroring scenarios. Arguments: ADDRESS STATE_DIR WORKLOAD...
 *
 * Each workload is named after the topic that it writes, and runs until SIGTERM. The scenarios check the topics.
 */
public final class MirrorLoad {
    private static final List<String> CODECS = List.of("none", "gzip", "snappy", "lz4", "zstd");
    private static final int PARTITIONS = 3;
    private static final long PAUSE_NS = 100_000_000;
    /** How long each transaction stays open after its records are written. */
    private static final long TRANSACTION_OPEN_NS = Long.getLong("transaction.open.ms", 0) * 1_000_000;
    /** Makes the values of this process differ from those of any other. */
    private static final long RUN = System.currentTimeMillis();

    private static String address;
    private static volatile boolean isRunning = true;

    public static void main(String[] args) {
        address = args[0];
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> abort(error));
        List<Runnable> tasks = new ArrayList<>();
        for (String workload : Arrays.copyOfRange(args, 2, args.length)) {
            switch (workload) {
                case "events" -> CODECS.forEach(codec -> tasks.add(() -> writeEvents(codec)));
                case "transfers" -> List.of("none", "lz4").forEach(codec -> tasks.add(() -> writeTransfers(codec)));
                case "counts" -> tasks.add(() -> countEvents(args[1]));
                default -> throw new IllegalArgumentException("unknown workload " + workload);
            }
        }
        List<Thread> threads = tasks.stream().map(Thread::new).toList();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            isRunning = false;
            while (threads.stream().anyMatch(Thread::isAlive)) {
                LockSupport.parkNanos(PAUSE_NS);
            }
        }));
        threads.forEach(Thread::start);
    }

    private static void abort(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private static KafkaProducer<String, String> producer(String codec, boolean isTransactional) {
        Properties config = new Properties();
        config.put("bootstrap.servers", address);
        config.put("compression.type", codec);
        config.put("delivery.timeout.ms", "300000");
        config.put("max.block.ms", "300000");
        // Kafka rejects a producer's first batch forever if a retry lets the second one overtake it.
        config.put("max.in.flight.requests.per.connection", "1");
        if (isTransactional) {
            config.put("transactional.id", "transfers-" + codec);
            // The first request of a transaction is retried until the previous transaction has all its markers.
            config.put("retry.backoff.ms", "2");
        }
        return new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    }

    /** Writes unique values with an idempotent producer. */
    private static void writeEvents(String codec) {
        try (var producer = producer(codec, false)) {
            for (int batch = 0; isRunning; batch++) {
                for (int index = 0; index < 2; index++) {
                    String value = RUN + "-" + codec + "-" + batch + "-" + index;
                    producer.send(new ProducerRecord<>("events", batch % PARTITIONS, codec, value), (metadata, error) -> {
                        if (error != null) {
                            abort(error);
                        }
                    });
                }
                producer.flush();
                LockSupport.parkNanos(PAUSE_NS);
            }
        }
    }

    /**
     * Runs transactions back to back, and aborts every fifth. Each one writes the same unique value to all
     * partitions, with its outcome as the key.
     */
    private static void writeTransfers(String codec) {
        int number = 0;
        while (true) {
            try (var producer = producer(codec, true)) {
                producer.initTransactions();
                while (isRunning) {
                    boolean commits = ++number % 5 != 0;
                    String value = RUN + "-" + codec + "-" + number;
                    producer.beginTransaction();
                    for (int partition = 0; partition < PARTITIONS; partition++) {
                        producer.send(new ProducerRecord<>("transfers", partition, commits ? "commit" : "abort", value));
                    }
                    producer.flush();
                    LockSupport.parkNanos(TRANSACTION_OPEN_NS);
                    if (commits) {
                        producer.commitTransaction();
                    } else {
                        producer.abortTransaction();
                    }
                }
                return;
            } catch (KafkaException error) {
                // A transaction can time out while a broker is down. The next producer aborts it.
                error.printStackTrace();
            }
        }
    }

    /** Counts events by a new key, exactly once. For each event, the output has the value "COUNT EVENT". */
    private static void countEvents(String stateDir) {
        Properties config = new Properties();
        config.put("bootstrap.servers", address);
        config.put("application.id", "counter");
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("state.dir", stateDir);
        config.put("statestore.cache.max.bytes", "0");
        config.put("repartition.purge.interval.ms", "1000");
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("events")
            .groupBy((key, event) -> "key" + Math.floorMod(event.hashCode(), 20))
            .aggregate(() -> "0", (key, event, last) -> (Long.parseLong(last.split(" ")[0]) + 1) + " " + event,
                Materialized.<String, String>as(Stores.inMemoryKeyValueStore("totals")))
            .toStream()
            .to("counts");
        try (KafkaStreams application = new KafkaStreams(builder.build(), config)) {
            application.setUncaughtExceptionHandler(error -> StreamThreadExceptionResponse.REPLACE_THREAD);
            application.start();
            while (isRunning) {
                LockSupport.parkNanos(PAUSE_NS);
            }
        }
    }
}
