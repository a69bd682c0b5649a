"""The soak test's librdkafka client. tests/crash/src/soak/clients.rs describes the workload and the journal."""
import os
import sys
import threading
import time

from confluent_kafka import Consumer, KafkaException, Producer

servers, name, directory = sys.argv[1:]
journal = os.open(f"{directory}/{name}.journal", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
COMMON = {"bootstrap.servers": servers, "socket.timeout.ms": 5000, "socket.connection.setup.timeout.ms": 2000, "log_level": 3}
PRODUCER = {**COMMON, "enable.idempotence": True, "request.timeout.ms": 5000, "message.timeout.ms": 30000}
PAUSE_SECONDS, TIMEOUT_SECONDS = 0.05, 60


def record(*words):
    os.write(journal, (" ".join(map(str, words)).replace("\n", " ") + "\n").encode())


def transactional_producer():
    producer = Producer({**PRODUCER, "transactional.id": name, "transaction.timeout.ms": 30000})
    producer.init_transactions(TIMEOUT_SECONDS)
    return producer


def write_transaction(producer, n):
    producer.begin_transaction()
    for step in range(3):
        producer.produce("events", b"x" * 1000, f"{name}:{n}", (n + step) % 6)
    producer.produce("table", b"x", f"{name}:{n}", n % 4)
    producer.produce("table", None, f"{name}:{n - 20}", n % 4)
    if n % 7:
        producer.commit_transaction(TIMEOUT_SECONDS)
        return "committed"
    producer.flush(TIMEOUT_SECONDS)
    producer.abort_transaction(TIMEOUT_SECONDS)
    return "aborted"


def write_record(producer, n):
    results = []
    producer.produce("plain", b"x" * 100, f"{name}-plain:{n}", n % 3, on_delivery=lambda error, _: results.append(error))
    while not results:
        producer.poll(1)
    if results[0]:
        raise KafkaException(results[0])
    return "committed"


def write(writer, create_producer, write_one):
    n, producer = 0, None
    while producer is None or not os.path.exists(f"{directory}/stop"):
        time.sleep(PAUSE_SECONDS)
        try:
            if producer is None:
                producer = create_producer()
            n += 1
            record("begin", f"{writer}:{n}")
            record(write_one(producer, n), f"{writer}:{n}")
        except KafkaException as error:
            record("error", writer, error)
            producer = None
    record("stopped", writer)


def consume():
    while True:
        consumer = Consumer({**COMMON, "group.id": name, "auto.offset.reset": "earliest", "session.timeout.ms": 10000, "check.crcs": True})
        consumer.subscribe(["events"])
        while (message := consumer.poll(1)) is None or not message.error():
            if message is not None:
                record("read", message.partition(), message.offset(), message.key().decode())
        record("error", "consumer", message.error())
        consumer.close()


# An unexpected exception in any thread ends the process, which fails the test.
threading.excepthook = lambda failure: (sys.excepthook(*failure[:3]), os._exit(1))
threading.Thread(target=write, args=(name, transactional_producer, write_transaction), daemon=True).start()
threading.Thread(target=write, args=(f"{name}-plain", lambda: Producer(PRODUCER), write_record), daemon=True).start()
consume()
