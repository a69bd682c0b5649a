#!/usr/bin/env bash
# Affects: Kafka Connect workers that run Apache Iceberg's sink and are upgraded to Kafka 4.4.0. The sink's task uses
# an internal class of kafka-clients, AppInfoParser, which 4.4.0 no longer has in that package. The connector is
# accepted, and then every task fails when it starts.
# Workaround: run the sink on a 4.3 worker.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "iceberg-sink-needs-moved-class: iceberg-kafka-connect 1.12.0 with Kafka Connect 4.3.2 and 4.4.0"
echo "Expected: a task of the sink starts on both workers."

cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId>
  <artifactId>finding</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-api</artifactId><version>${kafka}</version></dependency>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-json</artifactId><version>${kafka}</version></dependency>
    <dependency><groupId>org.apache.iceberg</groupId><artifactId>iceberg-kafka-connect</artifactId><version>1.12.0</version></dependency>
  </dependencies>
</project>
XML

cat > Start.java <<'JAVA'
import org.apache.iceberg.connect.IcebergSinkTask;

void main(String[] args) {
    var config = Map.of(
        "name", "rides",
        "topics", "rides",
        "iceberg.tables", "db.rides",
        "iceberg.catalog.catalog-impl", "org.apache.iceberg.inmemory.InMemoryCatalog",
        "iceberg.kafka.bootstrap.servers", "localhost:9092");

    try {
        new IcebergSinkTask().start(config);
        IO.println("Kafka " + args[0] + ": the task starts");
    } catch (NoClassDefFoundError error) {
        IO.println("Kafka " + args[0] + ": " + error);
    }
}
JAVA

for version in 4.3.2 4.4.0; do
    mvn -B dependency:copy-dependencies "-Dkafka=$version" "-DoutputDirectory=$version" > install.log 2>&1 ||
        { cat install.log; exit 1; }
    java -cp "$version/*" Start.java "$version" 2> errors.log | tee -a seen || { cat errors.log; exit 1; }
done

cat > recorded <<'TEXT'
Kafka 4.3.2: the task starts
Kafka 4.4.0: java.lang.NoClassDefFoundError: org/apache/kafka/common/utils/AppInfoParser
TEXT
diff recorded seen || { echo "iceberg-sink-needs-moved-class: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "iceberg-sink-needs-moved-class: as recorded"
