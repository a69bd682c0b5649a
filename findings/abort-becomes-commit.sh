#!/usr/bin/env bash
# Affects: transactions that end while one of their partitions has no leader, for example during the restart of its only
# replica. The coordinator reports success but writes no marker there, so the producer's next transaction decides the
# outcome of both. Kafka tracks the lost markers as KAFKA-20734.
# Workaround: keep a leader for every partition, with several replicas and one restart at a time.
set -euo pipefail
dir=$(mktemp -d)
nodes=()
trap '[ ${#nodes[@]} = 0 ] || { kill -9 "${nodes[@]}"; wait || true; } 2> /dev/null; rm -rf "$dir"' EXIT
cd "$dir"

echo "abort-becomes-commit: Apache Kafka 4.4.0 with kafka-clients 4.4.0"
echo "Expected: a read_committed consumer never receives a record whose transaction was aborted."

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

cat > Abort.java <<'JAVA'
import java.io.File;
import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

public class Abort {
    static final TopicPartition PAYMENTS = new TopicPartition("payments", 0);
    static volatile Process broker2;

    public static void main(String[] args) throws Exception {
        Runtime.getRuntime().addShutdownHook(new Thread(() -> broker2.destroyForcibly()));
        startBroker2();

        Admin admin = Admin.create(Map.of("bootstrap.servers", args[0]));
        while (admin.describeCluster().nodes().get().size() < 2) Thread.sleep(200);
        var coordinatorLog = new NewTopic("__transaction_state", Map.of(0, List.of(1)));
        admin.createTopics(List.of(coordinatorLog, new NewTopic("payments", Map.of(0, List.of(2))))).all().get();

        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "transactional.id", "billing");
        var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        producer.initTransactions();

        send(producer, "aborted while the partition has a leader");
        producer.abortTransaction();

        send(producer, "aborted while its broker restarts");
        broker2.destroy();
        broker2.waitFor();
        while (admin.describeCluster().nodes().get().size() > 1) Thread.sleep(200);
        producer.abortTransaction();
        startBroker2();

        send(producer, "committed");
        producer.commitTransaction();

        printUntil(args[0], "committed");
        System.exit(0);
    }

    static void startBroker2() throws Exception {
        var command = new ProcessBuilder("java", "-Xmx512m", "-cp", "lib/*", "kafka.Kafka", "2.properties");
        broker2 = command.redirectErrorStream(true).redirectOutput(new File("2.log")).start();
    }

    static void send(Producer<String, String> producer, String value) throws Exception {
        producer.beginTransaction();
        producer.send(new ProducerRecord<>("payments", value)).get();
    }

    static void printUntil(String broker, String last) {
        Map<String, Object> config = Map.of("bootstrap.servers", broker, "isolation.level", "read_committed");
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.assign(List.of(PAYMENTS));
        consumer.seek(PAYMENTS, 0);

        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                System.out.println("received: " + record.value());
                if (record.value().equals(last)) return;
            }
        }
    }
}
JAVA

mvn -B dependency:copy-dependencies -DoutputDirectory=lib > install.log 2>&1 || { cat install.log; exit 1; }

read -r one two controller < <(python3 -c '
import socket
all = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
print(*(one.getsockname()[1] for one in all))')
printf '%s\n' process.roles=broker,controller "listeners=PLAINTEXT://127.0.0.1:$one,CONTROLLER://127.0.0.1:$controller" > 1.properties
printf '%s\n' process.roles=broker "listeners=PLAINTEXT://127.0.0.1:$two" > 2.properties
for id in 1 2; do
  printf '%s\n' "node.id=$id" "log.dirs=$dir/data$id" "controller.quorum.voters=1@127.0.0.1:$controller" \
    controller.listener.names=CONTROLLER transaction.state.log.num.partitions=1 >> $id.properties
  java -cp "lib/*" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c $id.properties > $id.log 2>&1 || { cat $id.log; exit 1; }
done
java -Xmx512m -cp "lib/*" kafka.Kafka 1.properties > 1.log 2>&1 &
nodes+=($!)

timeout 240 java -cp "lib/*" Abort.java "127.0.0.1:$one" 2> client.log | tee seen || { cat client.log; exit 1; }
cat > recorded <<'TEXT'
received: aborted while its broker restarts
received: committed
TEXT
diff recorded seen || { echo "abort-becomes-commit: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "abort-becomes-commit: as recorded"
