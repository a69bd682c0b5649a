import java.io.FileOutputStream;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The soak test's Java client. tests/crash/src/soak/clients.rs describes the workload and the journal. */
public final class Soak {
    private static final Duration PAUSE = Duration.ofMillis(50);

    private final String servers;
    private final String name;
    private final Path directory;
    private final PrintStream journal;

    /** Writes one transaction or record, and returns its outcome. */
    private interface Operation {
        String run(KafkaProducer<String, String> producer, int n) throws ExecutionException, InterruptedException;
    }

    private Soak(String[] args) throws Exception {
        servers = args[0];
        name = args[1];
        directory = Path.of(args[2]);
        journal = new PrintStream(new FileOutputStream(directory.resolve(name + ".journal").toFile(), true));
    }

    public static void main(String[] args) throws Exception {
        // An unexpected exception in any thread ends the process, which fails the test.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        Soak soak = new Soak(args);
        new Thread(() -> soak.write(soak.name, true, soak::writeTransaction)).start();
        new Thread(() -> soak.write(soak.name + "-plain", false, soak::writeRecord)).start();
        soak.consume();
    }

    private void record(String line) {
        journal.print(line.replace('\n', ' ') + "\n");
    }

    private Map<String, Object> config(Map<String, Object> specific) {
        Map<String, Object> config = new HashMap<>(specific);
        config.putAll(Map.of("bootstrap.servers", servers, "request.timeout.ms", 5000, "socket.connection.setup.timeout.ms", 2000));
        return config;
    }

    private String writeTransaction(KafkaProducer<String, String> producer, int n) {
        producer.beginTransaction();
        for (int step = 0; step < 3; step++) {
            producer.send(new ProducerRecord<>("events", (n + step) % 6, name + ":" + n, "x".repeat(1000)));
        }
        producer.send(new ProducerRecord<>("table", n % 4, name + ":" + n, "x"));
        producer.send(new ProducerRecord<>("table", n % 4, name + ":" + (n - 20), null));
        if (n % 7 != 0) {
            producer.commitTransaction();
            return "committed";
        }
        producer.flush();
        producer.abortTransaction();
        return "aborted";
    }

    private String writeRecord(KafkaProducer<String, String> producer, int n) throws ExecutionException, InterruptedException {
        producer.send(new ProducerRecord<>("plain", n % 3, name + "-plain:" + n, "x".repeat(100))).get();
        return "committed";
    }

    private void write(String writer, boolean isTransactional, Operation operation) {
        Map<String, Object> config = config(isTransactional ? Map.of("transactional.id", name, "transaction.timeout.ms", 30000) : Map.of());
        config.put("delivery.timeout.ms", 30000);
        int n = 0;
        while (true) {
            var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
            try {
                if (isTransactional) {
                    producer.initTransactions();
                }
                while (!Files.exists(directory.resolve("stop"))) {
                    LockSupport.parkNanos(PAUSE.toNanos());
                    n++;
                    record("begin " + writer + ":" + n);
                    record(operation.run(producer, n) + " " + writer + ":" + n);
                }
                record("stopped " + writer);
                return;
            } catch (KafkaException | ExecutionException | InterruptedException error) {
                record("error " + writer + " " + error + (error.getCause() == null ? "" : ": " + error.getCause()));
            } finally {
                producer.close(Duration.ZERO);
            }
        }
    }

    private void consume() {
        Map<String, Object> config =
            config(Map.of("group.id", name, "group.protocol", "consumer", "auto.offset.reset", "earliest", "isolation.level", "read_committed"));
        while (true) {
            try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
                consumer.subscribe(List.of("events"));
                while (true) {
                    consumer.poll(Duration.ofSeconds(1)).forEach(r -> record("read " + r.partition() + " " + r.offset() + " " + r.key()));
                }
            } catch (KafkaException error) {
                record("error consumer " + error);
            }
        }
    }
}
