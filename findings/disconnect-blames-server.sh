#!/usr/bin/env bash
# Affects: Java share consumers that acknowledge records while their broker is unreachable, for example during a restart.
# The client reports its own connection failure as an unexpected error of the server, which never received the request.
# Workaround: after an UnknownServerException from an acknowledgement, expect the records to be delivered again.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "disconnect-blames-server: Apache Kafka 4.4.0 with kafka-clients 4.4.0"
echo "Expected: a DisconnectException, which the documentation of AcknowledgementCommitCallback names for this case."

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

cat > Acknowledge.java <<'JAVA'
import module java.base;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;

void main(String[] args) throws Exception {
    var command = new ProcessBuilder("java", "-Xmx512m", "-cp", "lib/*", "kafka.Kafka", "node.properties");
    Process broker = command.redirectErrorStream(true).redirectOutput(new File("node.log")).start();
    Runtime.getRuntime().addShutdownHook(new Thread(() -> broker.destroyForcibly().onExit().join()));

    Map<String, Object> config =
        Map.of("bootstrap.servers", args[0], "group.id", "workers", "share.acknowledgement.mode", "explicit");
    var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
    var consumer = new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    consumer.subscribe(List.of("jobs"));
    consumer.setAcknowledgementCommitCallback((_, error) -> IO.println("callback: " + error));

    // A new group starts at the end of the topic, so keep producing until it receives something.
    ConsumerRecords<String, String> records = ConsumerRecords.empty();
    while (records.isEmpty()) {
        producer.send(new ProducerRecord<>("jobs", "job")).get();
        records = consumer.poll(Duration.ofSeconds(5));
    }

    broker.destroyForcibly().waitFor();
    IO.println("the broker has stopped");

    records.forEach(consumer::acknowledge);
    consumer.commitSync().values().forEach(error -> IO.println("commitSync: " + error.orElse(null)));
    System.exit(0);
}
JAVA

mvn -B dependency:copy-dependencies -DoutputDirectory=lib > install.log 2>&1 || { cat install.log; exit 1; }

read -r port controller < <(python3 -c '
import socket
all = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
print(*(one.getsockname()[1] for one in all))')
cat > node.properties <<TEXT
process.roles=broker,controller
node.id=1
log.dirs=$dir/data
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$controller
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$controller
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
TEXT
java -cp "lib/*" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c node.properties > node.log 2>&1 || { cat node.log; exit 1; }

timeout 240 java -cp "lib/*" Acknowledge.java "127.0.0.1:$port" 2> client.log | tee seen || { cat client.log; exit 1; }
cat > recorded <<'TEXT'
the broker has stopped
callback: org.apache.kafka.common.errors.UnknownServerException: The server experienced an unexpected error when processing the request.
commitSync: org.apache.kafka.common.errors.UnknownServerException: The server experienced an unexpected error when processing the request.
TEXT
diff recorded seen || { echo "disconnect-blames-server: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "disconnect-blames-server: as recorded"
