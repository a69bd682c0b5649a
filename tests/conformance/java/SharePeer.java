import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Share group commands of the scenario table (see tests/conformance/README.md). Each responds with one line. */
final class SharePeer {
    private final Map<String, Member> members = new HashMap<>();

    String answer(String command, String[] words, String address, Admin admin) throws Exception {
        Map<String, String> options = TablePeer.options(words);
        Member member = members.get(words[0]);
        switch (command) {
            case "rules":
                Collection<AlterConfigOp> changes = new ArrayList<>();
                options.forEach((name, value) -> changes.add(new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET)));
                admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, words[0]), changes)).all().get();
                return "altered";
            case "batch":
                batch(address, words[0], Integer.parseInt(words[1]), words[2], options.containsKey("ts") ? Long.valueOf(options.get("ts")) : null);
                return "filled " + words[1];
            case "share":
                members.put(words[0], new Member(address, words[1], words[2], options));
                return "joined";
            case "hold":
                TablePeer.until("records", member::acquire);
                return member.shown();
            case "quiet":
                for (int polls = 0; polls < 5 && !member.acquire(); polls++) { }
                return member.shown();
            case "follow":
                for (int polls = 0; polls < 300 && !member.acquire(); polls++) {
                    batch(address, member.topic, 1, "new", null);
                }
                return "first " + member.held.get(0).value();
            case "settle":
                member.settle(words[1].toUpperCase(Locale.ROOT).split(","));
                return "settled";
            case "part":
                members.remove(words[0]).consumer.close();
                return "left";
            default:
                return "unsupported";
        }
    }

    private static void batch(String address, String topic, int count, String value, Long time) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", address, "linger.ms", "20000", "retry.backoff.ms", "20");
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            Future<RecordMetadata> last = null;
            for (int i = 0; i < count; i++) {
                last = producer.send(new ProducerRecord<>(topic, 0, time, null, value));
            }
            producer.flush();
            last.get();
        }
    }

    /** A share consumer with the records of its last poll. */
    private static final class Member {
        final KafkaShareConsumer<String, String> consumer;
        final String topic;
        final List<ConsumerRecord<String, String>> held = new ArrayList<>();

        Member(String address, String group, String topic, Map<String, String> options) {
            Map<String, Object> config = Map.of("bootstrap.servers", address, "group.id", group, "share.acknowledgement.mode", "explicit",
                "max.poll.records", options.getOrDefault("max", "500"), "share.acquire.mode", options.getOrDefault("mode", "batch_optimized"),
                "fetch.max.wait.ms", "50", "retry.backoff.ms", "20");
            this.consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
            this.topic = topic;
            consumer.subscribe(List.of(topic));
        }

        boolean acquire() {
            held.clear();
            consumer.poll(Duration.ofMillis(100)).forEach(held::add);
            return !held.isEmpty();
        }

        String shown() {
            String records = held.stream().map(record -> record.offset() + ":" + record.deliveryCount().orElseThrow()).collect(Collectors.joining(" "));
            return "held " + (held.isEmpty() ? "nothing" : records);
        }

        void settle(String[] verdicts) {
            for (int at = 0; at < held.size(); at++) {
                consumer.acknowledge(held.get(at), AcknowledgeType.valueOf(verdicts[Math.min(at, verdicts.length - 1)]));
            }
            for (Optional<KafkaException> problem : consumer.commitSync(Duration.ofSeconds(30)).values()) {
                if (problem.isPresent()) {
                    throw problem.get();
                }
            }
        }
    }
}
