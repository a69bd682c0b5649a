"""A librdkafka client that is throttled by a quota.

  limited.py read|write ADDRESS TOPIC BYTES CLIENT_ID

Reads or writes records until their values total BYTES. Prints one JSON object with the number of bytes and the seconds
between the first and last record.
"""
import json
import sys
import time

from confluent_kafka import Consumer, Producer, TopicPartition

RECORD = 1000


def read(config, topic, wanted):
    consumer = Consumer({**config, "group.id": "limited", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    seen, began = 0, None
    while seen < wanted:
        for message in consumer.consume(1000, 0.1):
            if message.error():
                sys.exit(str(message.error()))
            began = began or time.monotonic()
            seen += len(message.value())
    return seen, time.monotonic() - began


def write(config, topic, wanted):
    # Matches how long Kafka's Java client waits for a throttled batch.
    producer = Producer({**config, "linger.ms": 5, "message.timeout.ms": 120_000})
    errors, value, began = [], b"x" * RECORD, time.monotonic()
    for _ in range(wanted // RECORD):
        producer.produce(topic, value, partition=0, on_delivery=lambda error, _: error and errors.append(error))
        producer.poll(0)
    left = producer.flush(120)
    if left or errors:
        sys.exit(f"{left} records not delivered, {errors[:1]}")
    return wanted // RECORD * RECORD, time.monotonic() - began


def main():
    way, address, topic, wanted, client_id = sys.argv[1:]
    config = {"bootstrap.servers": address, "client.id": client_id}
    done, seconds = {"read": read, "write": write}[way](config, topic, int(wanted))
    print(json.dumps({"bytes": done, "seconds": seconds}))


main()
