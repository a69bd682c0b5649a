"""The cases with many partitions on three nodes.

Large topics hold most of the partitions. A small topic follows each request's large ones, and only the small topics
are polled, because requesting all metadata in a loop would be a heavy load of its own.
"""

import os
import time

import wire
from clients import SteadyLoad
from cluster import BenchError, Cluster, create_topic, wait_until
from results import Round
from session import Session, print_round

LARGE_TOPIC_PARTITIONS = 1_000
SAMPLE_TOPIC_PARTITIONS = 6
PARTITIONS_PER_REQUEST = 5_000
TIMEOUT_SECONDS = 900
FENCING_LOG_LINE = b"fencing a broker"


class LargeCluster:
    def __init__(self, cluster: Cluster, idle_seconds: float) -> None:
        self.cluster, self.idle_seconds = cluster, idle_seconds
        self.topics, self.partitions, self.creation_errors = 0, 0, 0
        self.samples: list[str] = []
        cluster.start()
        self.empty_cores = cluster.cores_used(min(idle_seconds, 3))
        self.empty_memory = cluster.memory_bytes()

    def new_topic_name(self) -> str:
        self.topics += 1
        return f"topic-{self.topics:05}"

    def is_in_sync(self) -> bool:
        scrapes = [node.metrics() for node in self.cluster.nodes]
        has_replicas = all(scrape["thalweg_partitions"] >= self.partitions for scrape in scrapes)
        has_leaders = sum(scrape["thalweg_leader_partitions"] for scrape in scrapes) >= self.partitions
        return has_replicas and has_leaders and not any(s["thalweg_under_replicated_partitions"] for s in scrapes)

    def grow(self, total: int) -> float:
        """Creates topics until the cluster has `total` partitions. Returns the seconds until all are in sync."""
        started = time.monotonic()
        while self.partitions < total:
            count = min(PARTITIONS_PER_REQUEST, total - self.partitions)
            sample = min(SAMPLE_TOPIC_PARTITIONS, count)
            sizes = [min(LARGE_TOPIC_PARTITIONS, left) for left in range(count - sample, 0, -LARGE_TOPIC_PARTITIONS)]
            topics = {self.new_topic_name(): size for size in [*sizes, sample]}
            self.samples.append(list(topics)[-1])
            try:
                with wire.connect(self.cluster.address) as connection:
                    connection.create_topics(topics)
            except (OSError, wire.BrokerError) as error:
                print(error, flush=True)
                self.creation_errors += 1
                self.create_missing(topics)
            self.partitions += count
        wait_until("the new leaders", lambda: wire.end_offsets(self.cluster.address, self.samples), TIMEOUT_SECONDS)
        wait_until("the new replicas", self.is_in_sync, TIMEOUT_SECONDS, 1)
        return time.monotonic() - started

    def create_missing(self, topics: dict[str, int]) -> None:
        """Completes a failed request, which may have created some of its topics."""

        def exists(name: str) -> bool:
            with wire.connect(self.cluster.address) as connection:
                try:
                    return bool(connection.metadata([name])[1])
                except wire.BrokerError:
                    return bool(connection.create_topics({name: topics[name]}))

        wait_until("a topic to be created", lambda: all(map(exists, topics)), TIMEOUT_SECONDS, 1)

    def idle_usage(self) -> Round:
        os.sync()
        time.sleep(self.idle_seconds / 3)
        cores, memory = self.cluster.cores_used(self.idle_seconds), self.cluster.memory_bytes()
        return {
            "partitions": self.partitions,
            "idle_cores": cores,
            "memory_mb": memory / 1e6,
            "bytes_per_replica": (memory - self.empty_memory) / (3 * self.partitions),
        }

    def disk_bytes_per_replica(self) -> float:
        directories = [path for node in self.cluster.nodes for path in node.data.glob(f"{self.samples[-1]}-*")]
        blocks = sum(path.stat().st_blocks for directory in directories for path in [directory, *directory.iterdir()])
        return blocks * 512 / max(len(directories), 1)

    def create_topic_ms(self) -> float:
        """Returns the median time of five requests that each create a topic with one partition."""
        times = []
        with wire.connect(self.cluster.address) as connection:
            for _ in range(5):
                started = time.monotonic()
                connection.create_topics({self.new_topic_name(): 1})
                times.append(time.monotonic() - started)
                self.partitions += 1
                time.sleep(0.2)
        return sorted(times)[2] * 1000

    def kill_and_restart(self) -> Round:
        """Kills a node that is not the active controller, and restarts it once its partitions have new leaders."""
        controller, _ = self.cluster.quorum_leader()
        # If a node was fenced while the topics were created, it leads too few partitions to be a fair victim.
        led = {
            node: node.metrics()["thalweg_leader_partitions"] for node in self.cluster.nodes if node.id != controller
        }
        victim = max(led, key=lambda node: led[node])
        survivors = [node for node in self.cluster.nodes if node is not victim]

        # Both checks confirm their samples with the nodes' metrics, but return the time before that slower step.
        def time_of_new_leaders() -> float:
            for node in survivors:
                wire.end_offsets(node.address, self.samples)
            now = time.monotonic()
            return now * (sum(node.metrics()["thalweg_leader_partitions"] for node in survivors) >= self.partitions)

        def time_in_sync() -> float:
            sampled = wire.describe(survivors[0].address, self.samples).values()
            now = time.monotonic()
            return now * (victim.pid > 0 and all(len(one.isr) == 3 for one in sampled) and self.is_in_sync())

        killed = time.monotonic()
        victim.kill()
        has_leaders = wait_until("new leaders", time_of_new_leaders, TIMEOUT_SECONDS, 0.05)
        time.sleep(2)
        restarted = time.monotonic()
        victim.start()
        in_sync = wait_until("the killed node", time_in_sync, TIMEOUT_SECONDS, 0.25)
        if not self.fencings():
            raise BenchError(f"no log contains {FENCING_LOG_LINE!r} after a kill, so fencings cannot be counted")
        return {"led": led[victim], "new_leaders_seconds": has_leaders - killed, "in_sync_seconds": in_sync - restarted}

    def fencings(self) -> int:
        return sum(node.log.read_bytes().count(FENCING_LOG_LINE) for node in self.cluster.nodes)

    def measure(self, creation_seconds: float) -> Round:
        values = {"creation_seconds": creation_seconds, "creation_errors": self.creation_errors} | self.idle_usage()
        values |= {"empty_cores": self.empty_cores, "empty_memory_mb": self.empty_memory / 1e6}
        values |= {"disk_bytes_per_replica": self.disk_bytes_per_replica(), "create_topic_ms": self.create_topic_ms()}
        return values | self.kill_and_restart()

    def measure_growth(self, total: int) -> Round:
        create_topic(self.cluster.address, "traffic", 12)
        self.partitions += 12
        self.creation_errors, fencings, (_, epoch) = 0, self.fencings(), self.cluster.quorum_leader()
        with SteadyLoad(self.cluster.address, "traffic", 100, producers=1) as load:
            creation_seconds = self.grow(total)
        if problems := load.problems():
            print(problems, flush=True)
        values = self.idle_usage()
        return values | {
            "creation_seconds": creation_seconds,
            "creation_errors": self.creation_errors,
            "client_errors": problems.total(),
            "longest_publish_ms": max(load.published[0].seconds, default=0) * 1000,
            "fencings": self.fencings() - fencings,
            "controller_changes": self.cluster.quorum_leader()[1] - epoch,
        }


def run(session: Session) -> None:
    """Runs `partitions` and `partition-growth`, which share a cluster."""
    total = session.options.partitions
    for system in dict.fromkeys(session.systems("partitions") + session.systems("partition-growth")):
        with session.attempt(f"partitions {system}"), session.cluster(system, 3) as cluster:
            large = LargeCluster(cluster, min(session.options.seconds, 15))
            creation_seconds = large.grow(total)
            for case in ("partitions", "partition-growth"):
                if system in session.systems(case):
                    values = (
                        large.measure(creation_seconds) if case == "partitions" else large.measure_growth(2 * total)
                    )
                    print_round(case, system, values)
                    session.record(case, system, [values])
