#!/usr/bin/env bash
# Affects: consumers that assign partitions manually and start at the group's committed offset. A broker that is
# partitioned from the controller keeps responding as coordinator after it was replaced. It returns its stale offset, so
# records are processed twice.
# Workaround: make the partitioned broker unreachable for clients.
set -euo pipefail
dir=$(mktemp -d)
nodes=()
trap '[ ${#nodes[@]} = 0 ] || { kill -9 "${nodes[@]}"; wait || true; } 2> /dev/null; rm -rf "$dir"' EXIT
cd "$dir"

echo "deposed-coordinator: Apache Kafka 4.4.0 with kafka-clients 4.4.0"
echo "Expected: once offset 9 is committed, a new consumer gets 9 or an error."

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

cat > Deposed.java <<'JAVA'
import java.io.IOException;
import java.net.*;
import java.util.*;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Deposed {
    static final TopicPartition ORDERS = new TopicPartition("orders", 0);
    static final Queue<AutoCloseable> LINK = new ConcurrentLinkedQueue<>();

    public static void main(String[] args) throws Exception {
        String one = args[0], two = args[1];
        relay(Integer.parseInt(args[2]), Integer.parseInt(args[3]));
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", one))) {
            while (admin.describeCluster().nodes().get().size() < 2) Thread.sleep(200);
            var offsets = new NewTopic("__consumer_offsets", Map.of(0, List.of(2, 1)));
            admin.createTopics(List.of(new NewTopic("orders", Map.of(0, List.of(1))), offsets)).all().get();
        }
        try (var consumer = consumer(two)) { consumer.commitSync(Map.of(ORDERS, new OffsetAndMetadata(5))); }
        for (var part : LINK) part.close();
        while (coordinator(one) != 1) Thread.sleep(500);
        try (var consumer = consumer(one)) { consumer.commitSync(Map.of(ORDERS, new OffsetAndMetadata(9))); }
        for (String broker : List.of(one, two)) {
            try (var consumer = consumer(broker)) {
                long offset = consumer.committed(Set.of(ORDERS)).get(ORDERS).offset();
                System.out.println("by way of the broker that " + (broker == one ? "took over" : "is cut off") + ": " + offset);
            }
        }
        System.exit(0);
    }

    static int coordinator(String broker) {
        try (var consumer = consumer(broker)) { return consumer.partitionsFor("__consumer_offsets").get(0).leader().id(); }
    }

    static KafkaConsumer<String, String> consumer(String broker) {
        Map<String, Object> config = Map.of("bootstrap.servers", broker, "group.id", "billing", "enable.auto.commit", false, "isolation.level", "read_committed");
        return new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    }

    /** Broker 2's link to the controller. */
    static void relay(int from, int to) throws IOException {
        var listener = new ServerSocket(from, 50, InetAddress.getLoopbackAddress());
        LINK.add(listener);
        new Thread(() -> {
            while (!listener.isClosed()) {
                try {
                    Socket far = new Socket("127.0.0.1", to), near = listener.accept();
                    LINK.addAll(List.of(near, far));
                    pass(near, far);
                    pass(far, near);
                } catch (IOException notUpYetOrCut) {
                    java.util.concurrent.locks.LockSupport.parkNanos(100_000_000);
                }
            }
        }).start();
    }

    static void pass(Socket from, Socket to) {
        new Thread(() -> {
            try (from; to) { from.getInputStream().transferTo(to.getOutputStream()); } catch (IOException cut) { /* Both ends are closed. */ }
        }).start();
    }
}
JAVA

mvn -B dependency:copy-dependencies -DoutputDirectory=lib > install.log 2>&1 || { cat install.log; exit 1; }

read -r one two controller far relay < <(python3 -c '
import socket
all = [socket.create_server(("127.0.0.1", 0)) for _ in range(5)]
print(*(one.getsockname()[1] for one in all))')
cat > 1.properties <<TEXT
process.roles=broker,controller
controller.quorum.voters=1@127.0.0.1:$controller
controller.listener.names=CONTROLLER,FAR
listeners=PLAINTEXT://127.0.0.1:$one,CONTROLLER://127.0.0.1:$controller,FAR://127.0.0.1:$far
advertised.listeners=PLAINTEXT://127.0.0.1:$one,CONTROLLER://127.0.0.1:$controller,FAR://127.0.0.1:$relay
TEXT
cat > 2.properties <<TEXT
process.roles=broker
controller.quorum.voters=1@127.0.0.1:$relay
controller.listener.names=FAR
listeners=PLAINTEXT://127.0.0.1:$two
TEXT
for id in 1 2; do
  printf '%s\n' "node.id=$id" "log.dirs=$dir/data$id" offsets.topic.num.partitions=1 >> $id.properties
  java -cp "lib/*" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c $id.properties > $id.log 2>&1 || { cat $id.log; exit 1; }
  java -Xmx512m -cp "lib/*" kafka.Kafka $id.properties > $id.log 2>&1 &
  nodes+=($!)
done

timeout 240 java -cp "lib/*" Deposed.java "127.0.0.1:$one" "127.0.0.1:$two" "$relay" "$far" 2> client.log | tee seen || { cat client.log; exit 1; }
cat > recorded <<'TEXT'
by way of the broker that took over: 9
by way of the broker that is cut off: 5
TEXT
diff recorded seen || { echo "deposed-coordinator: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "deposed-coordinator: as recorded"
