"""The `metadata` case: a real controller quorum whose brokers are simulated over the wire protocol."""

import random
import socket
import statistics
import threading
import time
from contextlib import suppress

import wire
from clients import start_thread
from cluster import CLUSTER_ID, BenchError, Cluster, Node, wait_until
from results import Round
from session import Session

BROKERS = range(101, 151)
TOPIC_PARTITIONS = 1_000
TOPICS_PER_REQUEST = 10
SMALL_PARTITIONS = 10_000
CHANGES_PER_ROUND = 300
# The brokers share one connection for their heartbeats, so they get a longer interval and session than the default.
HEARTBEAT_SECONDS = 2
SESSION_SETTINGS = {"broker.session.timeout.ms": "60000"}
# Every topic has these replicas.
REPLICAS = [random.Random(index).sample(BROKERS, 3) for index in range(TOPIC_PARTITIONS)]


class SimulatedBrokers:
    """Brokers that register, send heartbeats and change ISRs, but have no logs and do not fetch metadata."""

    def __init__(self, cluster: Cluster, port: int) -> None:
        self.cluster, self.stopped = cluster, threading.Event()
        self.topic_ids: list[bytes] = []
        self.changed: set[tuple[bytes, int]] = set()
        self.random = random.Random(1)
        with wire.connect(self.active_controller().controller_address) as connection:
            self.epochs = {broker: connection.register_broker(broker, CLUSTER_ID, port) for broker in BROKERS}
        self.send_heartbeats()
        start_thread(self.keep_sessions)

    def active_controller(self) -> Node:
        return self.cluster.nodes[self.cluster.quorum_leader()[0] - 1]

    def send_heartbeats(self) -> None:
        for node in self.cluster.nodes:
            # Only the active controller accepts heartbeats. A broker that is fenced fails a later ISR change.
            with suppress(OSError, wire.BrokerError), wire.connect(node.controller_address) as connection:
                for broker, epoch in self.epochs.items():
                    connection.heartbeat(broker, epoch)

    def keep_sessions(self) -> None:
        while not self.stopped.wait(HEARTBEAT_SECONDS):
            self.send_heartbeats()

    def grow(self, partitions: int) -> None:
        assignment, topics = wire.encode_assignment(REPLICAS), partitions // TOPIC_PARTITIONS
        with wire.connect(self.active_controller().controller_address) as connection:
            for first in range(len(self.topic_ids), topics, TOPICS_PER_REQUEST):
                names = [f"topic-{number}" for number in range(first, min(first + TOPICS_PER_REQUEST, topics))]
                self.topic_ids += connection.create_topics(dict.fromkeys(names, TOPIC_PARTITIONS), assignment).values()

    def wait_until_idle(self) -> None:
        """Waits for the controllers to finish replaying records and writing snapshots."""
        wait_until("idle controllers", lambda: self.cluster.cores_used(0.5) < 0.25, interval=0)

    def change_isr(self, connection: wire.Connection) -> float:
        """Shrinks the ISR of a random partition that has not changed yet, and returns the request's latency."""
        if len(self.changed) == len(self.topic_ids) * TOPIC_PARTITIONS:
            raise BenchError("every partition has already changed; use fewer rounds or more partitions")
        while True:
            topic_id, index = self.random.choice(self.topic_ids), self.random.randrange(TOPIC_PARTITIONS)
            if (topic_id, index) not in self.changed:
                break
        isr, started = REPLICAS[index][:2], time.monotonic()
        try:
            connection.shrink_isr(self.epochs[isr[0]], topic_id, index, isr)
        finally:
            self.changed.add((topic_id, index))
        return time.monotonic() - started

    def measure_isr_changes(self, size: str) -> Round:
        self.wait_until_idle()
        with wire.connect(self.active_controller().controller_address) as connection:
            before = self.cluster.cpu_seconds()
            latencies = [self.change_isr(connection) for _ in range(CHANGES_PER_ROUND)]
            cpu_us = (self.cluster.cpu_seconds() - before) / CHANGES_PER_ROUND * 1e6
        return {f"{size}_change_cpu_us": cpu_us, f"{size}_change_ms": statistics.median(latencies) * 1000}

    def measure_failover(self) -> float:
        """Kills the active controller, and returns the seconds until another one has committed an ISR change."""
        self.wait_until_idle()
        victim = self.active_controller()

        def commits_change() -> bool:
            for node in self.cluster.nodes:
                with suppress(OSError, wire.BrokerError), wire.connect(node.controller_address) as connection:
                    return node is not victim and self.change_isr(connection) > 0
            return False

        killed = time.monotonic()
        assert victim.process
        # Poll while the kernel is still freeing the victim's memory.
        victim.process.kill()
        wait_until("a new active controller", commits_change, interval=0.01)
        seconds = time.monotonic() - killed
        victim.kill()
        victim.start()
        victim.wait_until_ready()
        return seconds


def metadata(session: Session, system: str) -> list[Round]:
    rounds, partitions = range(session.options.rounds), session.options.metadata_partitions
    # The active controller fences a broker that refuses connections. The kernel accepts them on this socket.
    with session.cluster(system, 3, SESSION_SETTINGS) as cluster, socket.create_server(("127.0.0.1", 0)) as listener:
        listener.listen(4096)
        for node in cluster.nodes:
            node.settings |= {"process.roles": "controller", "listeners": f"CONTROLLER://{node.controller_address}"}
        cluster.start()
        brokers = SimulatedBrokers(cluster, listener.getsockname()[1])
        try:
            brokers.grow(SMALL_PARTITIONS)
            small = [brokers.measure_isr_changes("small") for _ in rounds]
            brokers.grow(partitions)
            large = [brokers.measure_isr_changes("large") for _ in rounds]
            size = {"partitions": len(brokers.topic_ids) * TOPIC_PARTITIONS, "memory_mb": cluster.memory_bytes() / 1e6}
            return [size | small[at] | large[at] | {"failover_seconds": brokers.measure_failover()} for at in rounds]
        finally:
            brokers.stopped.set()
