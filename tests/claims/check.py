"""Tests claims of the guide that need large records or a real load balancer. `cargo xtask claims` runs this.

Usage: check.py THALWEG HAPROXY [CHECK..]
"""

import contextlib
import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer

THALWEG, HAPROXY, *SELECTED = sys.argv[1:]

RECORD_BYTES = 10_000_000
RECORD_COUNT = 4
# The size limit of topics and producers, which includes a batch's headers.
MESSAGE_BYTES_MAX = 11_000_000
DEADLINE_SECONDS = 180


class Cluster:
    """A cluster of `thalweg dev --control`."""

    def __init__(self, data_dir: Path, nodes: int, configs: dict[str, object]):
        command = [THALWEG, "dev", "--control", "--free-ports", "--services=none", f"--data={data_dir}"]
        command += [f"--nodes={nodes}", *(f"--set={name}={value}" for name, value in configs.items())]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

        description = json.loads(self.process.stdout.readline())
        self.bootstrap = description["bootstrap_servers"]
        self.addresses = [node["address"] for node in description["nodes"]]

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, *_: object) -> None:
        self.process.stdin.close()
        self.process.wait()

    def call(self, command: str, **arguments: object):
        print(json.dumps({"command": command, **arguments}), file=self.process.stdin, flush=True)

        response = json.loads(self.process.stdout.readline())
        assert "error" not in response, response
        return response.get("result")

    def cli(self, *arguments: str) -> None:
        subprocess.run([THALWEG, *arguments, "--bootstrap", self.bootstrap], check=True, stdout=subprocess.DEVNULL)


def produce(bootstrap: str, topic: str, values: list[bytes]) -> None:
    config = {"bootstrap.servers": bootstrap, "message.max.bytes": MESSAGE_BYTES_MAX, "enable.idempotence": True}
    producer = Producer(config)

    errors = []
    for value in values:
        producer.produce(topic, value, partition=0, on_delivery=lambda error, _: errors.append(error))
        producer.flush(DEADLINE_SECONDS)

    assert errors == [None] * len(values), errors


def expect_records(bootstrap: str, topic: str, values: list[bytes]) -> None:
    """Consumes the topic in a new group with the default fetch sizes, compares its first records, and commits."""
    config = {"bootstrap.servers": bootstrap, "group.id": os.urandom(8).hex(), "auto.offset.reset": "earliest"}

    with contextlib.closing(Consumer(config)) as consumer:
        consumer.subscribe([topic])

        for offset, value in enumerate(values):
            record = consumer.poll(DEADLINE_SECONDS)
            assert record is not None and record.error() is None, f"offset {offset}: {record and record.error()}"
            assert record.offset() == offset and record.value() == value, f"offset {offset} has the wrong record"

        consumer.commit(asynchronous=False)


def wait_until(condition, what: str) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)


def large_values() -> list[bytes]:
    return [random.Random(seed).randbytes(RECORD_BYTES) for seed in range(RECORD_COUNT)]


def large_records_survive_their_leader(work_dir: Path) -> None:
    values = large_values()

    with Cluster(work_dir / "data", 3, {}) as cluster:
        configs = {"max.message.bytes": str(MESSAGE_BYTES_MAX), "min.insync.replicas": "2"}
        cluster.call("create_topic", topic="large", partitions=1, replication_factor=3, configs=configs)
        produce(cluster.bootstrap, "large", values)

        cluster.call("kill_node", node=cluster.call("leader", topic="large", partition=0))
        expect_records(cluster.bootstrap, "large", values)


def large_records_are_read_from_tiered_storage(work_dir: Path) -> None:
    values = large_values()
    store = work_dir / "store"
    store.mkdir()

    node_configs = {
        "remote.log.storage.system.enable": "true",
        "rsm.config.storage.backend.class": "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage",
        "rsm.config.storage.root": store,
        "rlmm.config.remote.log.metadata.topic.replication.factor": 1,
        "remote.log.manager.task.interval.ms": 200,
        "log.retention.check.interval.ms": 200,
    }
    topic_configs = {
        "max.message.bytes": str(MESSAGE_BYTES_MAX),
        "segment.bytes": str(MESSAGE_BYTES_MAX),
        "remote.storage.enable": "true",
        "local.retention.bytes": "1",
    }

    with Cluster(work_dir / "data", 1, node_configs) as cluster:
        cluster.call("create_topic", topic="large", partitions=1, configs=topic_configs)
        produce(cluster.bootstrap, "large", values)

        def first_local_offset() -> int:
            return min(int(segment.stem) for segment in (work_dir / "data").glob("**/large-0/*.log"))

        wait_until(lambda: first_local_offset() >= 2, "the first segments are only in the store")
        expect_records(cluster.bootstrap, "large", values)


def large_records_are_mirrored(work_dir: Path) -> None:
    values = large_values()

    with Cluster(work_dir / "source", 1, {}) as source, Cluster(work_dir / "destination", 1, {}) as destination:
        # Only the source's broker default allows these records, so the mirror cannot rely on copying a topic config.
        source.cli("config", "set", "--broker=default", f"message.max.bytes={MESSAGE_BYTES_MAX}")
        source.call("create_topic", topic="large", partitions=1, configs={})
        produce(source.bootstrap, "large", values)

        destination.cli("mirror", "create", "copy", "--source", source.bootstrap)
        wait_until(lambda: any((work_dir / "destination").glob("**/large-0")), "the mirror has created the topic")
        expect_records(destination.bootstrap, "large", values)


@contextlib.contextmanager
def load_balancer(work_dir: Path, addresses: list[str]):
    """Runs HAProxy with the guide's configuration, and yields its address."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]

    page = (Path(__file__).resolve().parents[2] / "docs/book/network.md").read_text()
    config = page.split("```haproxy\n")[1].split("```")[0].replace("bind :9092", f"bind 127.0.0.1:{port}")
    for number, address in enumerate(addresses, start=1):
        config = config.replace(f"node{number}.example:9092", address)
    (work_dir / "haproxy.cfg").write_text(config)

    with subprocess.Popen([HAPROXY, "-db", "-q", "-f", work_dir / "haproxy.cfg"]) as process:
        try:
            yield f"127.0.0.1:{port}"
        finally:
            process.terminate()


def clients_bootstrap_through_haproxy(work_dir: Path) -> None:
    with Cluster(work_dir / "data", 3, {}) as cluster, load_balancer(work_dir, cluster.addresses) as bootstrap:
        cluster.call("create_topic", topic="orders", partitions=1, replication_factor=3, configs={})

        # Each round has new clients, which must find the cluster while another node is down.
        values = []
        for node in (1, 2, 3):
            cluster.call("kill_node", node=node)

            values.append(f"without node {node}".encode())
            produce(bootstrap, "orders", values[-1:])
            expect_records(bootstrap, "orders", values)

            cluster.call("restart_node", node=node)


CHECKS = [
    large_records_survive_their_leader,
    large_records_are_read_from_tiered_storage,
    large_records_are_mirrored,
    clients_bootstrap_through_haproxy,
]

unknown = set(SELECTED) - {check.__name__ for check in CHECKS}
assert not unknown, f"there is no check {unknown}"

for check in CHECKS:
    if not SELECTED or check.__name__ in SELECTED:
        with tempfile.TemporaryDirectory() as directory:
            check(Path(directory))
        print(f"test {check.__name__} ... ok", flush=True)
