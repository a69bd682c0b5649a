"""The load generators: librdkafka in this process, and Java clients in a child process (`Load.java`)."""

import json
import os
import random
import struct
import subprocess
import threading
import time
from array import array
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition

import wire
from cluster import EXIT_WITH_PARENT, JAVA, BenchError, wait_until
from results import PERCENTILES, Round

RECORD_BYTES = 1_000
LARGE_RECORD_BYTES = 250_000
DRAIN_SECONDS = 60
POLL_SECONDS = 0.1
# A record's value starts with the time at which it was due to be sent.
DUE_TIME = struct.Struct("d")


def start_thread(target: Callable[..., None], *args: Any) -> threading.Thread:
    thread = threading.Thread(target=target, args=args, daemon=True)
    thread.start()
    return thread


def new_group() -> str:
    return f"thalweg-bench-{time.time_ns()}"


class Latencies:
    """The due time and the latency of each record. Only one thread may add to an instance."""

    def __init__(self) -> None:
        self.due, self.seconds = array("d"), array("d")

    def add(self, message: Message) -> None:
        (due,) = DUE_TIME.unpack_from(message.value() or b"")
        self.seconds.append(time.monotonic() - due)
        self.due.append(due)


def percentiles(name: str, parts: list[Latencies], start: float, end: float) -> Round:
    """Returns the latency percentiles, in ms, of the records that were due between `start` and `end`."""
    values = sorted(value for part in parts for due, value in zip(part.due, part.seconds) if start <= due < end)
    return {f"{name}_p{rank:g}": values[int(len(values) * rank / 100)] * 1000 for rank in PERCENTILES}


class SteadyLoad:
    """Idempotent producers with default settings, and a consumer group with one member.

    Keyed records are due at random times (a Poisson process), regardless of how fast the cluster responds. The load
    runs inside the `with` block. Leaving the block waits for the outstanding records.
    """

    def __init__(self, address: str, topic: str, records_per_second: float, producers: int) -> None:
        self.topic, self.records_per_second = topic, records_per_second
        self.errors: list[str] = []
        self.sent = 0
        self.stop_sending, self.stop_polling = threading.Event(), threading.Event()
        self.published, self.consumed = [Latencies() for _ in range(producers)], Latencies()
        self.start_offsets = wait_until(f"the offsets of {topic}", lambda: wire.end_offsets(address, [topic]))
        config: dict[str, Any] = {"bootstrap.servers": address, "log_level": 0, "error_cb": self.record_error}
        self.consumer = Consumer(config | {"group.id": new_group()})
        self.producers = [
            Producer(config | {"enable.idempotence": True, "on_delivery": self.delivery_callback(latencies)})
            for latencies in self.published
        ]

    def __enter__(self) -> "SteadyLoad":
        assigned = threading.Event()

        def on_assign(consumer: Consumer, partitions: list[TopicPartition]) -> None:
            # After a later rebalance, the consumer continues from its committed offsets.
            if not assigned.is_set():
                offsets = self.start_offsets
                consumer.assign(
                    [TopicPartition(p.topic, p.partition, offsets[p.topic, p.partition]) for p in partitions]
                )
            assigned.set()

        self.consumer.subscribe([self.topic], on_assign=on_assign)
        for producer in self.producers:
            producer.list_topics(self.topic, DRAIN_SECONDS)
        self.pollers = [start_thread(self.consume), *(start_thread(self.poll, one) for one in self.producers)]
        if not assigned.wait(DRAIN_SECONDS):
            self.stop_polling.set()
            raise BenchError(f"the consumer of {self.topic} received no partitions: {self.errors}")
        self.sender = start_thread(self.send)
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        self.stop_sending.set()
        self.sender.join()
        deadline = time.monotonic() + (0 if error_type else DRAIN_SECONDS)
        while min(self.acknowledged(), len(self.consumed.due)) < self.sent and time.monotonic() < deadline:
            time.sleep(0.02)
        self.stop_polling.set()
        for thread in self.pollers:
            thread.join()
        self.consumer.close()
        # The callbacks refer to this object, so the clients would otherwise stay connected until a garbage collection.
        self.producers.clear()

    def acknowledged(self) -> int:
        return sum(len(latencies.due) for latencies in self.published)

    def problems(self) -> Counter[str]:
        """Returns the errors that the clients reported, and the records that were not delivered exactly once."""
        unacknowledged, miscounted = self.sent - self.acknowledged(), abs(self.sent - len(self.consumed.due))
        return Counter(self.errors) + Counter({"not acknowledged": unacknowledged, "not consumed once": miscounted})

    def record_error(self, error: KafkaError | None) -> None:
        self.errors.append(str(error))

    def delivery_callback(self, latencies: Latencies) -> Callable[[KafkaError | None, Message], None]:
        return lambda error, message: self.record_error(error) if error else latencies.add(message)

    def send(self) -> None:
        generator, padding = random.Random(1), os.urandom(RECORD_BYTES - DUE_TIME.size)
        due = time.monotonic()
        while not self.stop_sending.is_set():
            due += generator.expovariate(self.records_per_second)
            if (remaining := due - time.monotonic()) > 0:
                time.sleep(remaining)
            producer = self.producers[self.sent % len(self.producers)]
            # A record counts as sent even if the producer rejects it, so that it is reported as missing.
            self.sent += 1
            producer.produce(self.topic, DUE_TIME.pack(due) + padding, generator.randbytes(8))

    def poll(self, producer: Producer) -> None:
        while not self.stop_polling.is_set():
            producer.poll(POLL_SECONDS)

    def consume(self) -> None:
        while not self.stop_polling.is_set():
            message = self.consumer.poll(POLL_SECONDS)
            if message is not None and message.error():
                self.record_error(message.error())
            elif message is not None:
                self.consumed.add(message)


class BatchShape(NamedTuple):
    records: int
    record_bytes: int


ONE_LARGE_RECORD = BatchShape(1, LARGE_RECORD_BYTES)


class BulkProducer:
    """An idempotent producer that keeps `window` large records outstanding for each of its partitions."""

    def __init__(self, address: str, topic: str, partitions: range, window: int, batch: BatchShape) -> None:
        self.topic, self.value = topic, os.urandom(batch.record_bytes)
        self.acknowledged, self.is_sending = 0, True
        self.errors: list[KafkaError] = []
        config = {"bootstrap.servers": address, "log_level": 0, "enable.idempotence": True, "linger.ms": 0}
        limits = {"batch.num.messages": batch.records, "batch.size": 1 << 20, "message.max.bytes": 1 << 20}
        self.producer = Producer(config | limits | {"message.timeout.ms": DRAIN_SECONDS * 1000})
        self.producer.list_topics(topic, DRAIN_SECONDS)
        for partition in [*partitions] * window:
            self.send(partition)
        self.thread = start_thread(self.poll)

    def send(self, partition: int) -> None:
        def on_delivery(error: KafkaError | None, _: Message) -> None:
            if error:
                self.errors.append(error)
            else:
                self.acknowledged += 1
                if self.is_sending:
                    self.send(partition)

        self.producer.produce(self.topic, self.value, partition=partition, on_delivery=on_delivery)

    def poll(self) -> None:
        while len(self.producer):
            self.producer.poll(POLL_SECONDS)


@contextmanager
def bulk_load(
    address: str, topic: str, partitions: int, producers: int, window: int, batch: BatchShape = ONE_LARGE_RECORD
) -> Iterator[Callable[[], int]]:
    """Writes to an empty topic as fast as it accepts records. Yields a function that returns the acknowledged bytes.

    Afterward, checks that the topic contains exactly the acknowledged number of records.
    """
    running: list[BulkProducer] = []
    try:
        for first in range(producers):
            running.append(BulkProducer(address, topic, range(first, partitions, producers), window, batch))
        yield lambda: sum(producer.acknowledged for producer in running) * batch.record_bytes
    finally:
        for producer in running:
            producer.is_sending = False
        for producer in running:
            producer.thread.join()
    errors = [error for producer in running for error in producer.errors]
    acknowledged = sum(producer.acknowledged for producer in running)
    stored = sum(wire.end_offsets(address, [topic]).values())
    if errors or stored != acknowledged:
        raise BenchError(f"{topic} has {stored} records, but {acknowledged} were acknowledged; errors: {errors[:3]}")


def fill_topic(
    address: str, topic: str, partitions: int, size_bytes: float, record_bytes: int = LARGE_RECORD_BYTES
) -> None:
    """Writes at least `size_bytes` to an empty topic, divided equally among its partitions."""
    producer = Producer({"bootstrap.servers": address, "log_level": 0, "enable.idempotence": True})
    value, rounds = os.urandom(record_bytes), int(size_bytes / record_bytes / partitions) + 1
    for _ in range(rounds):
        for partition in range(partitions):
            producer.produce(topic, value, partition=partition)
        while len(producer) > 200:
            producer.poll(POLL_SECONDS)
    producer.flush(DRAIN_SECONDS)
    stored = sum(wire.end_offsets(address, [topic]).values())
    if stored != rounds * partitions:
        raise BenchError(f"{topic} has {stored} records, but {rounds * partitions} were sent")


def read_topic(address: str, topic: str, partitions: int, records: int) -> float:
    """Reads a topic from the start as a new group, and returns the seconds that this took."""
    config = {"bootstrap.servers": address, "log_level": 0, "group.id": new_group(), "enable.auto.commit": False}
    # By default, librdkafka pauses for a second whenever its queue is full.
    consumer = Consumer(config | {"fetch.queue.backoff.ms": 1})
    try:
        consumer.list_topics(topic, DRAIN_SECONDS)
        started = time.monotonic()
        consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(partitions)])
        for count in range(records):
            message = consumer.poll(DRAIN_SECONDS)
            if message is None or message.error():
                raise BenchError(f"read only {count} of {records} records of {topic}: {message and message.error()}")
        return time.monotonic() - started
    finally:
        consumer.close()


class JavaLoad:
    """The JVM that runs `Load.java`. It serves all rounds, so that the clients' code is compiled only once."""

    def __init__(self, log: Path) -> None:
        self.log = log
        self.process: subprocess.Popen[str] | None = None

    def close(self) -> None:
        if self.process:
            self.process.kill()
            self.process.communicate()
            self.process = None

    def run(self, options: dict[str, object], on_window_edge: Callable[[], None]) -> Round:
        """Runs one round. Calls `on_window_edge` when the measurement starts and when it ends."""
        if self.process is None:
            source = str(Path(__file__).with_name("Load.java"))
            command = [*EXIT_WITH_PARENT, *JAVA, "-Xms1G", "-Xmx1G", "-XX:+UseParallelGC", source]
            with self.log.open("a") as log:
                pipe = subprocess.PIPE
                self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True)
        assert self.process.stdin and self.process.stdout
        with ExitStack() as on_failure:
            on_failure.callback(self.close)
            options = options | {"percentiles": ",".join(f"{rank:g}" for rank in PERCENTILES)}
            print(*(f"{name}={value}" for name, value in options.items()), file=self.process.stdin, flush=True)
            for line in self.process.stdout:
                if line == "window\n":
                    on_window_edge()
                elif line.startswith("{"):
                    on_failure.pop_all()
                    return dict(json.loads(line))
            raise BenchError(f"the Java clients failed; see {self.log}")
