"""The applications of the mirroring scenarios that use librdkafka. Each runs until SIGTERM, and then stops cleanly.

  python_mirror.py shop CONFIG NAME            writes orders in transactions, and prints `committed ID` for each
  python_mirror.py billing CONFIG NAME         turns each order into a payment, exactly once, and prints `committed ID`
  python_mirror.py sink CONFIG NAME TOPIC      prints `received ID` for each record
  python_mirror.py transfers CONFIG NAME       writes to three partitions in each transaction, which lasts 100 ms, and
                                               prints `committed ID SECONDS` with the time of the monotonic clock
  python_mirror.py probe CONFIG NAME TOPIC..   prints `received TOPIC` for each topic that it may read, and exits

CONFIG is a JSON object with librdkafka's settings, and the schema registry's under `registry`. NAME is the
transactional ID and the group ID.

The writers of orders and payments keep registering schemas. Each schema has a field with a unique name, which its
records repeat as a value, so a reader notices if a schema ID stands for another schema.
"""
import itertools
import json
import signal
import sys
import threading
import time
import uuid

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import MessageField, SerializationContext

PARTITIONS = 3
TRANSACTION_SECONDS = 0.1
TIMEOUT_SECONDS = 120
RECORDS_PER_SCHEMA = 30
TRANSACTIONS_PER_ABORT = 5
SCHEMA_NOT_FOUND = 40403

role, config_text, name, *arguments = sys.argv[1:]
config = json.loads(config_text)
registry_config = config.pop("registry", None)

stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())


class Encoder:
    """Encodes the records of a topic, and changes their schema regularly."""

    def __init__(self, topic):
        self.registry = SchemaRegistryClient(registry_config)
        self.context = SerializationContext(topic, MessageField.VALUE)
        self.count = 0

    def encode(self, record_id):
        if self.count % RECORDS_PER_SCHEMA == 0:
            self.change_schema()
        self.count += 1

        return self.serializer({"id": record_id, "unique_field": self.field, self.field: record_id}, self.context)

    def change_schema(self):
        self.field = f"field_{uuid.uuid4().hex}"
        fields = [{"name": field, "type": "string", "default": ""} for field in ["id", "unique_field", self.field]]
        schema = {"type": "record", "name": "Entry", "fields": fields}

        self.serializer = AvroSerializer(self.registry, json.dumps(schema))


class Decoder:
    """Decodes records, and fails unless the registry returns the schema that each was written with."""

    def __init__(self):
        self.deserializer = AvroDeserializer(SchemaRegistryClient(registry_config))

    def decode(self, message):
        if message.error():
            raise KafkaException(message.error())

        record = self.deserialize(message)
        if record.get(record["unique_field"]) != record["id"]:
            raise ValueError(f"{record} was decoded with the wrong schema")

        return record["id"]

    def deserialize(self, message):
        """Retries as the guide says, because a mirrored record can arrive before its schema."""
        deadline = time.monotonic() + TIMEOUT_SECONDS

        while True:
            try:
                return self.deserializer(message.value(), SerializationContext(message.topic(), MessageField.VALUE))
            except SchemaRegistryError as error:
                if error.error_code != SCHEMA_NOT_FOUND or time.monotonic() > deadline:
                    raise
                print(f"retrying {error}", flush=True)
                time.sleep(TRANSACTION_SECONDS)


def start_producer():
    producer = Producer({**config, "transactional.id": name})
    producer.init_transactions(TIMEOUT_SECONDS)
    return producer


def start_consumer(topic):
    settings = {
        "group.id": name,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "isolation.level": "read_committed",
    }
    consumer = Consumer({**config, **settings})
    consumer.subscribe([topic])
    return consumer


def report(event, record_ids):
    for record_id in record_ids:
        print(event, record_id, flush=True)


def shop():
    producer = start_producer()
    encoder = Encoder("orders")

    for number in itertools.count(1):
        order_ids = [uuid.uuid4().hex for _ in range(PARTITIONS)]

        producer.begin_transaction()
        for partition, order_id in enumerate(order_ids):
            producer.produce("orders", encoder.encode(order_id), partition=partition)
        time.sleep(TRANSACTION_SECONDS)

        if number % TRANSACTIONS_PER_ABORT == 0:
            producer.flush(TIMEOUT_SECONDS)
            producer.abort_transaction(TIMEOUT_SECONDS)
        else:
            producer.commit_transaction(TIMEOUT_SECONDS)
            report("committed", order_ids)

        if stopping.is_set():
            return


def billing():
    producer = start_producer()
    consumer = start_consumer("orders")
    decoder = Decoder()
    encoder = Encoder("payments")

    while not stopping.is_set():
        orders = consumer.consume(100, TRANSACTION_SECONDS)
        if not orders:
            continue

        order_ids = [decoder.decode(order) for order in orders]

        producer.begin_transaction()
        for order, order_id in zip(orders, order_ids):
            producer.produce("payments", encoder.encode(order_id), partition=order.partition())

        positions = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), TIMEOUT_SECONDS)
        producer.commit_transaction(TIMEOUT_SECONDS)
        report("committed", order_ids)

    consumer.close()


def sink(topic):
    consumer = start_consumer(topic)
    decoder = Decoder()

    while not stopping.is_set():
        messages = consumer.consume(100, TRANSACTION_SECONDS)
        if messages:
            report("received", [decoder.decode(message) for message in messages])
            consumer.commit(asynchronous=False)

    consumer.close()


def transfers():
    producer = start_producer()

    for number in itertools.count():
        transfer_id = f"{name}-{number}"

        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.produce("transfers", transfer_id, "commit", partition=partition)
        time.sleep(TRANSACTION_SECONDS)

        producer.commit_transaction(TIMEOUT_SECONDS)
        print("committed", transfer_id, time.monotonic(), flush=True)

        if stopping.is_set():
            return


def can_read(topic):
    """Waits for a record or a denial, without joining a group."""
    consumer = Consumer({**config, "group.id": name, "enable.auto.commit": False, "fetch.wait.max.ms": 10})

    # librdkafka reports no error for an assigned topic that the user may not even describe.
    error = consumer.list_topics(topic, TIMEOUT_SECONDS).topics[topic].error
    if error is None:
        consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
        error = next_fetch_error(consumer)
    consumer.close()

    if error is not None and error.code() != KafkaError.TOPIC_AUTHORIZATION_FAILED:
        raise KafkaException(error)
    return error is None


def next_fetch_error(consumer):
    """Returns None if the consumer receives a record."""
    while True:
        error = consumer.poll().error()
        if error is None or error.code() != KafkaError.GROUP_AUTHORIZATION_FAILED:
            return error


def probe(*topics):
    report("received", filter(can_read, topics))


{"shop": shop, "billing": billing, "sink": sink, "transfers": transfers, "probe": probe}[role](*arguments)
