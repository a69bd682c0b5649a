#!/usr/bin/env bash
# Affects: group members that use kafka-python and call poll() with a short timeout. A rebalance that completes between
# two calls is discarded, and the member rejoins. If it then regains a partition, it resumes at its own old position
# instead of the committed offset. It rereads records that another member has since processed and committed.
# Workaround: after on_partitions_assigned, seek to committed().
set -euo pipefail
dir=$(mktemp -d)
kafka=
trap '[ -z "$kafka" ] || { kill "$kafka"; wait "$kafka" || true; }; rm -rf "$dir"' EXIT
cd "$dir"

echo "rejoin-reads-again: kafka-python 3.0.12 with Apache Kafka 4.4.0"
echo "Expected: a member that regains a partition starts at the committed offset, whatever its poll timeout."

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

cat > members.py <<'PYTHON'
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from kafka import ConsumerRebalanceListener, KafkaConsumer, KafkaProducer, TopicPartition

address = f"127.0.0.1:{sys.argv[1]}"
while socket.socket().connect_ex(("127.0.0.1", int(sys.argv[1]))) != 0:
    time.sleep(0.5)
producer = KafkaProducer(bootstrap_servers=address)


class Listener(ConsumerRebalanceListener):
    is_revoked = False

    def on_partitions_assigned(self, assigned):
        pass

    def on_partitions_revoked(self, revoked):
        self.is_revoked = self.is_revoked or bool(revoked)


def member(name, topic):
    consumer = KafkaConsumer(bootstrap_servers=address, client_id=name, group_id=topic, enable_auto_commit=False,
                             auto_offset_reset="earliest", heartbeat_interval_ms=200)
    listener = Listener()
    consumer.subscribe([topic], listener=listener)
    return consumer, listener


def write_ten(topic):
    for _ in range(10):
        producer.send(topic, b"order").get(60)


def read_ten(consumer):
    offsets = []
    while len(offsets) < 10:
        polled = consumer.poll(timeout_ms=10_000, max_records=10 - len(offsets))
        offsets += [record.offset for records in polled.values() for record in records]
    consumer.commit()
    return offsets[0]


def visit(topic):
    # The only partition goes to the member whose name comes first.
    visitor, _ = member("a", topic)
    read_ten(visitor)
    visitor.close()


for topic, timeout_ms in [("patient", 5_000), ("hasty", 0)]:
    write_ten(topic)
    resident, listener = member("b", topic)
    read_ten(resident)
    with ThreadPoolExecutor() as pool:
        visited = pool.submit(visit, topic)
        while not listener.is_revoked:
            resident.poll(timeout_ms=timeout_ms)
        write_ten(topic)
        visited.result()
    # A heartbeat tells the resident that the visitor has left.
    time.sleep(1)
    write_ten(topic)
    committed = resident.committed(TopicPartition(topic, 0))
    print(f"poll(timeout_ms={timeout_ms}): {committed} is committed, the member goes on at {read_ten(resident)}")
    resident.close()
PYTHON

{ python3 -m venv venv && venv/bin/pip install kafka-python==3.0.12; } > install.log 2>&1 || { cat install.log; exit 1; }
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
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
TEXT
java -cp "lib/*" kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAA -c server.properties > kafka.log 2>&1 || { cat kafka.log; exit 1; }
java -Xmx512m -cp "lib/*" kafka.Kafka server.properties > kafka.log 2>&1 &
kafka=$!

timeout 180 venv/bin/python members.py "$port" | tee seen
cat > recorded <<'TEXT'
poll(timeout_ms=5000): 20 is committed, the member goes on at 20
poll(timeout_ms=0): 20 is committed, the member goes on at 10
TEXT
diff recorded seen || { echo "rejoin-reads-again: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "rejoin-reads-again: as recorded"
