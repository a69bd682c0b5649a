#!/usr/bin/env bash
# Affects: Kafka Connect users whose TimestampConverter transform parses strings with microseconds, as written by
# Python's isoformat() and PostgreSQL. The fraction is read as milliseconds, so timestamps shift by up to 16 minutes 40
# seconds.
# Workaround: truncate the fraction to three digits before the transform, or parse the strings in the sink.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "microseconds-become-minutes: org.apache.kafka:connect-transforms 4.4.0"
echo "Expected: the same instant, to the millisecond, or an error."

cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId>
  <artifactId>finding</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>connect-transforms</artifactId><version>4.4.0</version></dependency>
    <dependency><groupId>org.slf4j</groupId><artifactId>slf4j-nop</artifactId><version>1.7.36</version></dependency>
  </dependencies>
</project>
XML

cat > Convert.java <<'JAVA'
import java.util.Date;
import java.util.List;
import java.util.Map;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.SourceRecord;
import org.apache.kafka.connect.transforms.TimestampConverter;

public class Convert {
    public static void main(String[] args) {
        try (var converter = new TimestampConverter.Value<SourceRecord>()) {
            converter.configure(Map.of("target.type", "Timestamp", "format", "yyyy-MM-dd'T'HH:mm:ss.SSSSSS"));
            for (String text : List.of("2026-03-01T10:00:00.000250", "2026-03-01T10:00:00.123456", "2026-03-01T10:00:00.999999")) {
                var record = new SourceRecord(null, null, "orders", 0, Schema.STRING_SCHEMA, text);
                System.out.println(text + " -> " + ((Date) converter.apply(record).value()).toInstant());
            }
        }
    }
}
JAVA

mvn -B dependency:copy-dependencies -DoutputDirectory=lib > install.log 2>&1 || { cat install.log; exit 1; }

java -cp "lib/*" Convert.java | tee seen
cat > recorded <<'TEXT'
2026-03-01T10:00:00.000250 -> 2026-03-01T10:00:00.250Z
2026-03-01T10:00:00.123456 -> 2026-03-01T10:02:03.456Z
2026-03-01T10:00:00.999999 -> 2026-03-01T10:16:39.999Z
TEXT
diff recorded seen ||
  { echo "microseconds-become-minutes: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "microseconds-become-minutes: as recorded"
