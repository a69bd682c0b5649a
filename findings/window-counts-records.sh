#!/usr/bin/env bash
# Affects: idempotent librdkafka producers with few partitions and a slow acknowledgement, such as over a long link.
# The documented limit is five requests in flight, but for one partition, the limit behaves as if it counted records.
# With five or more records in a batch, only one request is in flight, so throughput is one batch per round trip.
# Workaround: use larger batches (batch.size, linger.ms) or more partitions.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "window-counts-records: confluent-kafka 2.16.2 (broker: its own mock, with a round trip of 300 ms)"
echo "Expected: five Produce requests in flight, however many records a batch has."

cat > produce.py <<'PY'
import logging

from confluent_kafka import Producer


class InFlight(logging.Handler):
    """Follows the client's own log of requests and responses."""

    current = 0
    most = 0

    def emit(self, record):
        self.current += "Sent ProduceRequest" in record.getMessage()
        self.current -= "Received ProduceResponse" in record.getMessage()
        self.most = max(self.most, self.current)


def most_in_flight(is_idempotent, batch_records):
    requests = InFlight()
    logger = logging.Logger("client", logging.DEBUG)
    logger.addHandler(requests)

    mock = {"test.mock.num.brokers": 1, "test.mock.broker.rtt": 300, "debug": "protocol", "logger": logger}
    limits = {"max.in.flight": 5, "batch.num.messages": batch_records, "linger.ms": 0}
    producer = Producer(mock | limits | {"enable.idempotence": is_idempotent})

    for _ in range(12 * batch_records):
        producer.produce("readings", b"21.5", partition=0)
    assert producer.flush(60) == 0

    return requests.most


for is_idempotent, batch_records in [(False, 10), (True, 1), (True, 4), (True, 10)]:
    count = most_in_flight(is_idempotent, batch_records)
    print(f"idempotent={is_idempotent} records per batch={batch_records}: {count} in flight")
PY

{
  python3 -m venv venv
  venv/bin/pip install confluent-kafka==2.16.2
} > install.log 2>&1 || { cat install.log; exit 1; }

venv/bin/python produce.py 2> errors | tee seen || { cat errors; exit 1; }
cat > recorded <<'TEXT'
idempotent=False records per batch=10: 5 in flight
idempotent=True records per batch=1: 5 in flight
idempotent=True records per batch=4: 2 in flight
idempotent=True records per batch=10: 1 in flight
TEXT
diff recorded seen || { echo "window-counts-records: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "window-counts-records: as recorded"
