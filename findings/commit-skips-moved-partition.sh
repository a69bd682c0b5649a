#!/usr/bin/env bash
# Affects: Java consumers with group.protocol=consumer that call commitSync() or close() after a leader change, as in a
# rolling restart. Until the next poll has validated the position, the commit omits that partition and reports no error,
# so the next consumer processes the records again.
# Workaround: pass the offsets, as in commitSync(records.nextOffsets()).
set -euo pipefail
dir=$(mktemp -d)
nodes=()
trap '[ ${#nodes[@]} = 0 ] || { kill -9 "${nodes[@]}"; wait || true; } 2> /dev/null; rm -rf "$dir"' EXIT
cd "$dir"

echo "commit-skips-moved-partition: Apache Kafka 4.4.0 with kafka-clients 4.4.0"
echo "Expected: commitSync() commits the offsets that the last poll returned, or throws an exception."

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

cat > Commit.java <<'JAVA'
import module java.base;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

String broker;
Admin admin;

void main(String[] args) throws Exception {
    broker = args[0];
    admin = Admin.create(Map.of("bootstrap.servers", broker));
    while (admin.describeCluster().nodes().get().size() < 2) Thread.sleep(200);

    consumeAndCommit("same-leader", List.of(1));
    consumeAndCommit("new-leader", List.of(2));
    System.exit(0);
}

void consumeAndCommit(String topic, List<Integer> laterReplicas) throws Exception {
    var partition = new TopicPartition(topic, 0);
    admin.createTopics(List.of(new NewTopic(topic, Map.of(0, List.of(1))))).all().get();

    Map<String, Object> producerConfig = Map.of("bootstrap.servers", broker);
    try (var producer = new KafkaProducer<>(producerConfig, new StringSerializer(), new StringSerializer())) {
        producer.send(new ProducerRecord<>(topic, "order")).get();
    }

    // The long wait keeps the consumer's next fetch at the old leader until the partition has moved.
    Map<String, Object> config = Map.of("bootstrap.servers", broker, "group.id", topic, "group.protocol", "consumer",
        "enable.auto.commit", false, "auto.offset.reset", "earliest", "fetch.max.wait.ms", 10_000);
    var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
    consumer.subscribe(List.of(topic));

    ConsumerRecords<String, String> records = ConsumerRecords.empty();
    while (records.isEmpty()) records = consumer.poll(Duration.ofSeconds(30));

    // The partition moves while the application is processing the record.
    var target = Optional.of(new NewPartitionReassignment(laterReplicas));
    admin.alterPartitionReassignments(Map.of(partition, target)).all().get();
    Thread.sleep(15_000);

    consumer.commitSync();
    IO.println(topic + ", after commitSync(): " + committed(partition));

    consumer.commitSync(records.nextOffsets());
    IO.println(topic + ", after commitSync(records.nextOffsets()): " + committed(partition));
}

String committed(TopicPartition partition) throws Exception {
    var offset = admin.listConsumerGroupOffsets(partition.topic()).partitionsToOffsetAndMetadata().get().get(partition);
    return offset == null ? "no offset" : "offset " + offset.offset();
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
    controller.listener.names=CONTROLLER offsets.topic.replication.factor=1 offsets.topic.num.partitions=1 >> $id.properties
  java -cp "lib/*" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c $id.properties > $id.log 2>&1 || { cat $id.log; exit 1; }
  java -Xmx512m -cp "lib/*" kafka.Kafka $id.properties > $id.log 2>&1 &
  nodes+=($!)
done

timeout 240 java -cp "lib/*" Commit.java "127.0.0.1:$one" 2> client.log | tee seen || { cat client.log; exit 1; }
cat > recorded <<'TEXT'
same-leader, after commitSync(): offset 1
same-leader, after commitSync(records.nextOffsets()): offset 1
new-leader, after commitSync(): no offset
new-leader, after commitSync(records.nextOffsets()): offset 1
TEXT
diff recorded seen || { echo "commit-skips-moved-partition: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "commit-skips-moved-partition: as recorded"
