#!/usr/bin/env bash
# Affects: topics written both by Node producers that use @platformatic/kafka and by other clients (Java, kafkajs,
# franz-go). With 1, 2, 4, 8, 16, ... partitions, all clients agree. With 6 or 12, about half of all keys go to a
# different partition. Their ordering is lost, and joins by key miss them.
# Workaround: configure the producer with the package's compatibilityPartitioner.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "same-key-other-partition: @platformatic/kafka 1.35.0, kafkajs 2.2.4"
echo "Expected: both hash keys as Kafka's Java client does (murmur2), so each key maps to one partition."

cat > compare.mjs <<'JS'
import kafkajs from 'kafkajs'
import { compatibilityPartitioner, defaultPartitioner } from '@platformatic/kafka'

const kafkaJs = kafkajs.Partitioners.DefaultPartitioner()
const keys = Array.from({ length: 1000 }, (_, i) => Buffer.from(`customer-${i}`))
for (const partitions of [1, 4, 6, 8, 12, 16, 30]) {
  const partitionMetadata = Array.from({ length: partitions }, (_, partitionId) => ({ partitionId, leader: 1 }))
  const moved = partitioner => keys.filter(key =>
    partitioner({ key }, key) % partitions !== kafkaJs({ topic: 'orders', partitionMetadata, message: { key } })).length
  console.log(`${partitions} partitions: ${moved(defaultPartitioner)} of 1000 keys elsewhere by default,`,
    `${moved(compatibilityPartitioner)} with compatibilityPartitioner`)
}
JS

{
  npm init -y
  npm install --no-audit --no-fund @platformatic/kafka@1.35.0 kafkajs@2.2.4
} > install.log 2>&1 || { cat install.log; exit 1; }

node compare.mjs | tee seen
cat > recorded <<'TEXT'
1 partitions: 0 of 1000 keys elsewhere by default, 0 with compatibilityPartitioner
4 partitions: 0 of 1000 keys elsewhere by default, 0 with compatibilityPartitioner
6 partitions: 483 of 1000 keys elsewhere by default, 0 with compatibilityPartitioner
8 partitions: 0 of 1000 keys elsewhere by default, 0 with compatibilityPartitioner
12 partitions: 483 of 1000 keys elsewhere by default, 0 with compatibilityPartitioner
16 partitions: 0 of 1000 keys elsewhere by default, 0 with compatibilityPartitioner
30 partitions: 483 of 1000 keys elsewhere by default, 0 with compatibilityPartitioner
TEXT
diff recorded seen || { echo "same-key-other-partition: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "same-key-other-partition: as recorded"
