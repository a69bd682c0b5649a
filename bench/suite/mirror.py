"""Compares a mirror with MirrorMaker 2. docs/bench/mirroring.md describes the method."""

import argparse
import http.client
import itertools
import json
import os
import random
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import wire
from cluster import (
    EXIT_WITH_PARENT,
    KAFKA_FLAGS,
    KAFKA_JARS,
    BenchError,
    Cluster,
    free_port,
    process_cpu_seconds,
    wait_until,
)
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from markdown import median_and_range, number, table
from results import ROOT, Round

SOURCE_CLUSTER_ID = "bWlycm9yLXNvdXJjZS0wMQ"
PARTITIONS = 8
CODECS = ["none", "lz4"]
RECORDS_PER_SECOND = 1_000
# A measurement starts after this many records, or this part of a backlog, so that it excludes the startup.
LEAD_IN_RECORDS = 3_000
LEAD_IN_FRACTION = 0.1
TIMEOUT_SECONDS = 120
WORKER_FLAGS = [*KAFKA_FLAGS, "-Xms2G", "-Xmx2G", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
MIRROR, TUNED, DEFAULTS = SYSTEMS = ["mirror", "MirrorMaker 2, tuned", "MirrorMaker 2, defaults"]
BARE_COPY = "bare copy"
TUNING_FOR_THROUGHPUT = {
    "producer.override.batch.size": 512 << 10,
    "producer.override.enable.idempotence": "true",
    "producer.override.max.in.flight.requests.per.connection": 5,
    "producer.override.send.buffer.bytes": -1,
    "source.consumer.max.poll.records": 2_000,
    "source.consumer.receive.buffer.bytes": -1,
}
TUNING_FOR_DELAY = TUNING_FOR_THROUGHPUT | {"producer.override.batch.size": 16 << 10, "producer.override.linger.ms": 0}
# The label of each metric, and how many times better than the tuned MirrorMaker the mirror must be.
METRICS = {
    "throughput": "throughput, MB/s",
    "cpu": "CPU, s/GB",
    "source": "of which the source",
    "destination": "of which the destination",
    "worker": "of which MirrorMaker",
    "delay_p50": "delay p50, ms",
    "delay_p99": "delay p99, ms",
    "end_to_end_p99": "end-to-end latency p99, ms",
    "cores": f"cores at {RECORDS_PER_SECOND:,} records/s",
}
# The metrics whose row ends with the ratio to the tuned MirrorMaker.
COMPARED_METRICS = ("throughput", "cpu", "delay_p99")


def generate_orders() -> list[bytes]:
    """Returns JSON records of about 1 kB. There are too many for one to repeat within a batch."""
    generator = random.Random(1)
    words = ["".join(generator.choices("etaoinshrdlucmfw", k=generator.randint(3, 9))) for _ in range(500)]

    def text(count: int) -> str:
        return " ".join(generator.choices(words, k=count))

    def item() -> dict[str, object]:
        sku, quantity, cents = (generator.randrange(1, limit) for limit in (100_000, 5, 20_000))
        return {"sku": f"SKU-{sku}", "name": text(3), "quantity": quantity, "price": cents / 100, "currency": "EUR"}

    def order(index: int) -> dict[str, object]:
        return {
            "order_id": str(uuid.UUID(int=generator.getrandbits(128))),
            "created_at": 1_800_000_000_000 + 37 * index,
            "status": generator.choice(["created", "paid", "shipped"]),
            "customer": {"id": generator.randrange(1_000_000), "name": text(2), "address": text(5)},
            "items": [item() for _ in range(generator.randint(3, 12))],
        }

    return [json.dumps(order(index)).encode() for index in range(20_000)]


class MirrorMaker:
    """One Connect worker that runs MirrorMaker's source connector in all rounds, so that its JVM stays warm."""

    def __init__(self, destination: Cluster) -> None:
        self.address, config = f"127.0.0.1:{free_port()}", destination.directory / "worker.properties"
        converter = "org.apache.kafka.connect.converters.ByteArrayConverter"
        config.write_text(
            f"bootstrap.servers={destination.address}\nlisteners=http://{self.address}\nplugin.discovery=service_load\n"
            f"key.converter={converter}\nvalue.converter={converter}\nheader.converter={converter}\n"
            f"offset.storage.file.filename={config.with_suffix('.offsets')}\n"
        )
        java = ["java", "-cp", f"{KAFKA_JARS.parent}/mirror-maker-jars/*", *WORKER_FLAGS]
        command = [*EXIT_WITH_PARENT, *java, "org.apache.kafka.connect.cli.ConnectStandalone"]
        with config.with_suffix(".log").open("w") as log:
            self.process = subprocess.Popen([*command, config], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until("MirrorMaker", lambda: self.request("GET", "/connectors"))

    def close(self) -> None:
        self.process.kill()
        self.process.wait()

    def request(self, method: str, path: str, body: object = None) -> bytes:
        with closing(http.client.HTTPConnection(self.address, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
            response = connection.getresponse()
            if response.status >= 300:
                raise ConnectionError(f"{method} {path} failed: {response.read()!r}")
            return response.read()


class Benchmark:
    def __init__(self, options: argparse.Namespace, source: Cluster, destination: Cluster, worker: MirrorMaker) -> None:
        self.options, self.source, self.destination, self.worker = options, source, destination, worker
        self.orders = generate_orders()
        self.record_bytes = statistics.mean(map(len, self.orders))
        self.backlog_records = int(options.gigabytes * 1e9 / self.record_bytes)

    def cli(self, cluster: Cluster, line: str) -> None:
        command = [self.options.binary, *line.split(), "-b", cluster.address]
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        if done.returncode:
            raise BenchError(f"thalweg {line} failed: {done.stderr}")

    @contextmanager
    def source_topic(self, codec: str, linger_ms: int) -> Iterator[tuple[str, Producer]]:
        topic = f"orders-{time.time_ns()}"
        self.cli(self.source, f"topic create {topic} -p {PARTITIONS}")
        wait_until(topic, lambda: wire.end_offsets(self.source.address, [topic]))
        config = {"compression.type": codec, "linger.ms": linger_ms, "batch.size": 64 << 10, "enable.idempotence": True}
        yield topic, Producer(config | {"bootstrap.servers": self.source.address, "log_level": 0})
        self.cli(self.source, f"topic delete {topic} --yes")

    @contextmanager
    def backlog(self, codec: str) -> Iterator[str]:
        with self.source_topic(codec, linger_ms=100) as (topic, producer):
            for index, order in zip(range(self.backlog_records), itertools.cycle(self.orders)):
                producer.produce(topic, order, str(index), index % PARTITIONS)
                while len(producer) > 50_000:
                    producer.poll(0.01)
            producer.flush(TIMEOUT_SECONDS)
            if sum(wire.end_offsets(self.source.address, [topic]).values()) != self.backlog_records:
                raise BenchError(f"{topic} does not have the {self.backlog_records} records that were sent")
            stored = sum(file.stat().st_size for file in self.source.nodes[0].data.glob(f"{topic}-*/*.log"))
            print(f"\nCodec {codec}: {self.record_bytes:.0f} bytes per value, {stored / 1e9:.2f} GB stored.\n")
            yield topic

    @contextmanager
    def copying(self, system: str, topic: str, codec: str, tuning: dict[str, object]) -> Iterator[None]:
        """Copies a topic from its start, and deletes the copy afterward."""
        name = f"copy-{time.time_ns()}"
        os.sync()
        if system == MIRROR:
            # The command waits for the first results, by which time the measurement must have started.
            with ThreadPoolExecutor() as pool:
                line = f"mirror create {name} --source {self.source.address} --topics {topic}"
                line += " --set set.aside.enable=false"  # Otherwise each run would leave its copy on the disk.
                line += "".join(f" --set {setting}" for setting in self.options.set)
                created = pool.submit(self.cli, self.destination, line)
                try:
                    yield
                finally:
                    created.result()
            self.cli(self.destination, f"mirror delete {name} --delete-topics --yes")
        else:
            config = self.connector_config(topic, codec) | (tuning if system == TUNED else {})
            self.worker.request("PUT", f"/connectors/{name}/config", config)
            yield
            self.worker.request("DELETE", f"/connectors/{name}")
            self.cli(self.destination, f"topic delete {topic} --yes")
        wait_until("the copy's deletion", lambda: not any(self.destination.nodes[0].data.glob(f"{topic}-*")))

    def connector_config(self, topic: str, codec: str) -> dict[str, object]:
        return {
            "connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector",
            "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
            "source.cluster.alias": "source",
            "source.cluster.bootstrap.servers": self.source.address,
            "target.cluster.bootstrap.servers": self.destination.address,
            "topics": topic,
            "tasks.max": self.options.tasks,
            "replication.factor": 1,
            "offset-syncs.topic.replication.factor": 1,
            "producer.override.compression.type": codec,
        }

    def cpu_seconds(self, system: str) -> Round:
        worker = 0 if system == MIRROR else process_cpu_seconds(self.worker.process.pid)
        return {"source": self.source.cpu_seconds(), "destination": self.destination.cpu_seconds(), "worker": worker}

    def measure_backlog(self, system: str, topic: str, codec: str) -> Round:
        with self.copying(system, topic, codec, TUNING_FOR_THROUGHPUT), wire.connect(self.destination.address) as node:

            def copied() -> int:
                return sum(node.list_offsets([(topic, index) for index in range(PARTITIONS)]).values())

            wait_until("the lead-in", lambda: copied() >= self.backlog_records * LEAD_IN_FRACTION, interval=0.01)
            started, before, first = time.monotonic(), self.cpu_seconds(system), copied()
            while (last := copied()) < self.backlog_records and time.monotonic() - started < self.options.seconds:
                time.sleep(0.01)
            seconds, after = time.monotonic() - started, self.cpu_seconds(system)
        if not first < last <= self.backlog_records:
            raise BenchError(f"{system} went from {first} to {last} of {self.backlog_records} records")
        gigabytes = (last - first) * self.record_bytes / 1e9
        cpu = {process: (after[process] - before[process]) / gigabytes for process in after}
        return cpu | {"cpu": sum(cpu.values()), "throughput": gigabytes * 1000 / seconds}

    def measure_bare_copy(self, topic: str) -> Round:
        """Sends the source's segments through a socket into a file, without parsing, checking or syncing them."""
        copy, buffer = self.destination.directory / "bare-copy", memoryview(bytearray(1 << 20))

        def send(address: tuple[str, int]) -> None:
            with socket.create_connection(address) as sender:
                for path in self.source.nodes[0].data.glob(f"{topic}-*/*.log"):
                    with path.open("rb") as segment:
                        sender.sendfile(segment)

        os.sync()
        started, before = time.monotonic(), time.process_time()
        with ThreadPoolExecutor() as pool, socket.create_server(("127.0.0.1", 0)) as server, copy.open("wb") as file:
            sent = pool.submit(send, server.getsockname())
            with server.accept()[0] as receiver:
                while count := receiver.recv_into(buffer, 0, socket.MSG_WAITALL):
                    file.write(buffer[:count])
            sent.result()
        seconds, cpu = time.monotonic() - started, time.process_time() - before
        copy.unlink()
        return {"cpu": cpu / self.options.gigabytes, "throughput": self.options.gigabytes * 1000 / seconds}

    def measure_delay(self, system: str, codec: str) -> Round:
        count = LEAD_IN_RECORDS + int(self.options.seconds * RECORDS_PER_SECOND)
        with (
            self.source_topic(codec, linger_ms=5) as (topic, producer),
            self.copying(system, topic, codec, TUNING_FOR_DELAY),
            ThreadPoolExecutor() as pool,
        ):
            wait_until("the copy", lambda: wire.end_offsets(self.destination.address, [topic]))
            readers = [pool.submit(arrival_times, one.address, topic, count) for one in (self.source, self.destination)]
            generator, due = random.Random(1), [time.monotonic()]
            for index, order in zip(range(count), itertools.cycle(self.orders)):
                if index == LEAD_IN_RECORDS:
                    started, before = time.monotonic(), sum(self.cpu_seconds(system).values())
                time.sleep(max(0, due[-1] - time.monotonic()))
                producer.produce(topic, order, str(index))
                producer.poll(0)
                due.append(due[-1] + generator.expovariate(RECORDS_PER_SECOND))
            result = {"cores": (sum(self.cpu_seconds(system).values()) - before) / (time.monotonic() - started)}
            at_source, at_destination = (reader.result() for reader in readers)
        for name, start in [("delay", at_source), ("end_to_end", due)]:
            values = sorted(at_destination[index] - start[index] for index in range(LEAD_IN_RECORDS, count))
            result |= {f"{name}_p{rank}": values[len(values) * rank // 100] * 1000 for rank in (50, 99)}
        return result

    def compare(self, codec: str) -> dict[str, list[Round]]:
        rounds: dict[str, list[Round]] = {system: [] for system in [*SYSTEMS, BARE_COPY]}
        schedule = [SYSTEMS[:: -1 if index % 2 else 1] for index in range(self.options.rounds)]
        with self.backlog(codec) as topic:
            warm_at = time.monotonic() + self.options.warm_up
            while time.monotonic() < warm_at:
                self.measure_backlog(TUNED, topic, codec)
                self.measure_delay(TUNED, codec)
            for systems in schedule:
                for system in systems:
                    rounds[system].append(self.measure_backlog(system, topic, codec))
                rounds[BARE_COPY].append(self.measure_bare_copy(topic))
            # Deleting the copies of the backlog disturbs the next measurement of any system, so discard one.
            self.measure_delay(TUNED, codec)
            for index, systems in enumerate(schedule):
                for system in systems:
                    result = rounds[system][index]
                    result |= self.measure_delay(system, codec)
                    print(system, {name: number(value) for name, value in result.items()}, file=sys.stderr)
        return rounds


def arrival_times(address: str, topic: str, count: int) -> list[float]:
    """Returns the time at which a consumer received each record, by its key."""
    config = {"bootstrap.servers": address, "log_level": 0, "group.id": "unused", "enable.auto.commit": False}
    times = {}
    with closing(Consumer(config)) as consumer:
        consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(PARTITIONS)])
        while len(times) < count:
            message = consumer.poll(TIMEOUT_SECONDS)
            if message is None or message.error():
                raise BenchError(f"{address} returned {len(times)} of {count} records: {message and message.error()}")
            times[int(message.key())] = time.monotonic()
    return [times[index] for index in range(count)]


def format_row(metric: str, rounds: dict[str, list[Round]]) -> list[str]:
    values = {system: [one[metric] for one in rounds[system]] for system in SYSTEMS}
    bare = [one[metric] for one in rounds[BARE_COPY] if metric in one]

    advantage = ""
    if metric in COMPARED_METRICS:
        ours = statistics.median(values[MIRROR])
        theirs = statistics.median(values[TUNED])
        ratio = ours / theirs if metric == "throughput" else theirs / ours
        advantage = f"{ratio:.1f}x"

    return [METRICS[metric], *map(median_and_range, values.values()), median_and_range(bare) if bare else "", advantage]


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask bench mirror", description=__doc__, allow_abbrev=False)
    parser.add_argument("--binary", default=os.environ.get("THALWEG_CONFORMANCE_BINARY"), help="default: build it")
    parser.add_argument("--rounds", type=int, default=5, help="rounds per system and codec (default: 5)")
    parser.add_argument("--seconds", type=float, default=10, help="longest measurement (default: 10)")
    parser.add_argument("--warm-up", type=float, default=120, help="seconds of load per codec (default: 120)")
    parser.add_argument("--gigabytes", type=float, default=2, help="backlog before compression (default: 2)")
    parser.add_argument("--tasks", type=int, default=os.cpu_count(), help="MirrorMaker's tasks (default: one per core)")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="a setting of the mirror")
    parser.add_argument("--codec", action="append", help="may be repeated (default: none and lz4)")
    parser.add_argument("--durability", default="fsync", help="the destination's log.durability (default: fsync)")
    parser.add_argument("--data-dir", type=Path, default=ROOT / "target/bench-data", help="selects the disk under test")
    options = parser.parse_args()
    if not options.binary or not shutil.which(options.binary):
        parser.error(f"the Thalweg binary {options.binary} is not an executable file; check --binary")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    # Treat SIGTERM like Ctrl-C, so that the nodes' data is deleted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    options.data_dir.mkdir(parents=True, exist_ok=True)
    settings = {"offsets.topic.replication.factor": "1", "auto.create.topics.enable": "false"}
    with ExitStack() as stack:
        source = stack.enter_context(Cluster(None, options.data_dir, 1, settings))
        source.start(cluster_id=SOURCE_CLUSTER_ID)
        settings["log.durability"] = options.durability
        destination = stack.enter_context(Cluster(options.binary, options.data_dir, 1, settings))
        destination.start()
        benchmark = Benchmark(options, source, destination, stack.enter_context(closing(MirrorMaker(destination))))
        for codec in options.codec or CODECS:
            rounds = benchmark.compare(codec)
            rows = [format_row(metric, rounds) for metric in METRICS]
            print(table(["", *rounds, "better than tuned by"], rows), flush=True)


if __name__ == "__main__":
    main()
