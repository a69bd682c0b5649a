"""client.py BOOTSTRAP TOPIC COUNT: produces a record, then expects a new consumer group to read COUNT records.

Without arguments, does so against each mode of Testcontainers' Kafka module.
"""

import sys
import time
import uuid

from confluent_kafka import Consumer, Producer

DEADLINE_SECONDS = 120


def round_trip(bootstrap, topic, count):
    value, results = uuid.uuid4().hex.encode(), []
    producer = Producer({"bootstrap.servers": bootstrap})
    producer.produce(topic, value, on_delivery=lambda error, _: results.append(error))
    producer.flush(DEADLINE_SECONDS)
    assert results == [None], results
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": value.decode(), "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    values, end = [], time.monotonic() + DEADLINE_SECONDS
    while len(values) < count and time.monotonic() < end:
        values += [record.value() for record in consumer.consume(timeout=0.2) if not record.error()]
    consumer.close()
    assert len(values) == count and value in values, values
    print(f"{bootstrap}: produced 1 record and consumed {count}")


if len(sys.argv) > 1:
    round_trip(sys.argv[1], sys.argv[2], int(sys.argv[3]))
else:
    from testcontainers.community.kafka import KafkaContainer

    for container in [KafkaContainer("thalweg-kafka:0.1.0"), KafkaContainer("thalweg-kafka:8.4.0").with_kraft()]:
        with container as kafka:
            round_trip(kafka.get_bootstrap_server(), "events", 1)
