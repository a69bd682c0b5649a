#!/usr/bin/env bash
# Affects: Java consumers that use assign(), when their only topic is deleted. poll() returns nothing and throws
# nothing, while the consumer sends hundreds of fetches per second: the broker responds immediately, and the client does
# not back off. This does not happen if a second topic is assigned.
# Workaround: close the consumer when partitionsFor() no longer finds its topic.
set -euo pipefail
dir=$(mktemp -d)
kafka=
trap '[ -z "$kafka" ] || { kill "$kafka"; wait "$kafka" || true; }; rm -rf "$dir"' EXIT
cd "$dir"

echo "fetches-without-pause: kafka-clients 4.4.0 with Apache Kafka 4.4.0 (auto.create.topics.enable=false)"
echo "Expected: about two fetches per second (fetch.max.wait.ms=500), or ten (retry.backoff.ms=100)."

cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId>
  <artifactId>finding</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version></dependency>
  </dependencies>
</project>
XML

cat > Count.java <<'JAVA'
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Count {
    public static void main(String[] args) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0]);
        try (Admin admin = Admin.create(config)) {
            count(admin, config, "one of two topics", List.of("orders", "payments"));
            count(admin, config, "the only topic", List.of("readings"));
        }
    }

    static void count(Admin admin, Map<String, Object> config, String what, List<String> topics) throws Exception {
        admin.createTopics(topics.stream().map(topic -> new NewTopic(topic, 1, (short) 1)).toList()).all().get();
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(topics.stream().map(topic -> new TopicPartition(topic, 0)).toList());
            consumer.poll(Duration.ofSeconds(3));
            admin.deleteTopics(topics.subList(0, 1)).all().get();
            double before = fetches(consumer);
            consumer.poll(Duration.ofSeconds(5));
            double rate = (fetches(consumer) - before) / 5;
            System.err.printf("(%.0f a second)%n", rate);
            System.out.println(what + " is deleted: " + (rate > 100 ? "over 100" : rate > 10 ? "over 10" : "at most 10") + " fetches a second");
        }
    }

    static double fetches(KafkaConsumer<?, ?> consumer) {
        var totals = consumer.metrics().entrySet().stream().filter(metric -> metric.getKey().name().equals("fetch-total"));
        return (Double) totals.findFirst().orElseThrow().getValue().metricValue();
    }
}
JAVA

mvn -B dependency:copy-dependencies -DoutputDirectory=lib > install.log 2>&1 || { cat install.log; exit 1; }

read -r port controller < <(python3 -c '
import socket
a, b = (socket.create_server(("127.0.0.1", 0)) for _ in range(2))
print(a.getsockname()[1], b.getsockname()[1])')
cat > server.properties <<TEXT
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$controller
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
log.dirs=$dir/data
auto.create.topics.enable=false
TEXT
java -cp "lib/*" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties > kafka.log 2>&1 || { cat kafka.log; exit 1; }
java -Xmx512m -cp "lib/*" kafka.Kafka server.properties > kafka.log 2>&1 &
kafka=$!

timeout 120 java -cp "lib/*" Count.java "127.0.0.1:$port" | tee seen
cat > recorded <<'TEXT'
one of two topics is deleted: at most 10 fetches a second
the only topic is deleted: over 100 fetches a second
TEXT
diff recorded seen || { echo "fetches-without-pause: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "fetches-without-pause: as recorded"
