#!/usr/bin/env bash
# Affects: codecs that are generated from Kafka's JSON message schemas. Most schemas write a null default as "null", but
# four tagged fields of the group coordinator's records have "default": null. Kafka's own generator takes that for no
# default. A record without the tag therefore holds an empty value for Kafka, and null for a codec that follows the schema.
# Workaround: treat an unquoted null as an absent "default".
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "unquoted-null-default: kafka-group-coordinator 4.4.0"
echo "Expected: a field whose schema has the default null is null in a new message."

cat > pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>finding</groupId>
  <artifactId>finding</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-group-coordinator</artifactId><version>4.4.0</version></dependency>
  </dependencies>
</project>
XML

cat > Defaults.java <<'JAVA'
import org.apache.kafka.coordinator.group.generated.ConsumerGroupCurrentMemberAssignmentValue;
import org.apache.kafka.coordinator.group.generated.ConsumerGroupMemberMetadataValue;
import org.apache.kafka.coordinator.group.generated.StreamsGroupCurrentMemberAssignmentValue;
import org.apache.kafka.coordinator.group.generated.StreamsGroupMetadataValue;

public class Defaults {
    public static void main(String[] args) {
        System.out.println("class: " + new ConsumerGroupCurrentMemberAssignmentValue.TopicPartitions().assignmentEpochs());
        System.out.println("class: " + new ConsumerGroupMemberMetadataValue().classicMemberMetadata());
        System.out.println("class: " + new StreamsGroupCurrentMemberAssignmentValue.TaskIds().assignmentEpochs());
        System.out.println("class: " + new StreamsGroupMetadataValue().lastAssignmentConfigs());
    }
}
JAVA

cat > schemas.py <<'PYTHON'
import json
import re
import zipfile

def print_null_defaults(message, fields):
    for field in fields:
        if field.get("default", "") is None:
            print(f"schema: {message}.{field['name']} has the default null")
        print_null_defaults(message, field.get("fields", []))

jar = zipfile.ZipFile("lib/kafka-group-coordinator-4.4.0.jar")
for path in sorted(name for name in jar.namelist() if name.endswith(".json")):
    schema = json.loads(re.sub(r"(?m)^\s*//.*", "", jar.read(path).decode()))
    print_null_defaults(schema["name"], schema["fields"] + schema.get("commonStructs", []))
PYTHON

mvn -B dependency:copy-dependencies -DoutputDirectory=lib > install.log 2>&1 || { cat install.log; exit 1; }

{ python3 schemas.py; java -cp "lib/*" Defaults.java; } | tee seen
cat > recorded <<'TEXT'
schema: ConsumerGroupCurrentMemberAssignmentValue.AssignmentEpochs has the default null
schema: ConsumerGroupMemberMetadataValue.ClassicMemberMetadata has the default null
schema: StreamsGroupCurrentMemberAssignmentValue.AssignmentEpochs has the default null
schema: StreamsGroupMetadataValue.LastAssignmentConfigs has the default null
class: []
class: ClassicMemberMetadata(sessionTimeoutMs=0, supportedProtocols=[])
class: []
class: []
TEXT
diff recorded seen || { echo "unquoted-null-default: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "unquoted-null-default: as recorded"
