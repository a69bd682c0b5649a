"""The systems and cases, with the text that describes them on the results page."""

from typing import NamedTuple

BROKER_COUNTS = (3, 5, 10)
LINK_MEGABITS = 80
LONG_LINK_MB_PER_SECOND = 125
SEARCH_P99_MS = 100
STALL_PARTITIONS = 10_000
STALL_PRODUCERS_PER_NODE = 4
STALL_SECONDS = 40


class System(NamedTuple):
    label: str
    # Systems with the same build share a cluster.
    build: str
    topic_config: tuple[str, str] | None = None


class Case(NamedTuple):
    title: str
    systems: list[str]
    description: str
    # The label of each metric in the case's table.
    metrics: dict[str, str]


class KeyedLoad(NamedTuple):
    partitions: int
    # With a rate of 0, the producers send as fast as they can.
    records_per_second: int
    value_bytes: int = 100
    codec: str = "none"


class ShapeLoad(NamedTuple):
    """The options of `bench-shape`."""

    partitions: int = 200
    # With a rate of 0, the producers send as fast as they can. A search starts at this rate.
    records_per_second: int = 50_000
    request_batches: int = 40
    batch_records: int = 2
    value_bytes: int = 100
    producers: int = 4
    arrivals: str = "even"
    search_p99_ms: int | None = None


KEYED_LOADS = {
    "keyed": KeyedLoad(200, 50_000),
    "keyed-1000": KeyedLoad(1_000, 50_000),
    "keyed-max": KeyedLoad(200, 0),
    "keyed-zstd": KeyedLoad(200, 0, codec="zstd"),
    "keyed-1kb": KeyedLoad(200, 0, value_bytes=1_000),
}
SHAPE_LOADS = {
    "shape": ShapeLoad(),
    "shape-single": ShapeLoad(records_per_second=500, request_batches=1, batch_records=1),
    # More producers keep the limit of five requests per connection from bounding the rate.
    "shape-limit": ShapeLoad(producers=8, search_p99_ms=SEARCH_P99_MS),
    "shape-limit-1000": ShapeLoad(partitions=1_000, producers=8, search_p99_ms=SEARCH_P99_MS),
    "shape-max": ShapeLoad(records_per_second=0, batch_records=25),
    "shape-large": ShapeLoad(records_per_second=0, request_batches=1, batch_records=128, value_bytes=1_000),
}

# Systems with the same durability are neighbors.
SYSTEMS = {
    "thalweg": System("Thalweg, fsync (default)", "thalweg", ("durability", "fsync")),
    "kafka-fsync": System("Kafka, fsync", "kafka", ("flush.messages", "1")),
    "thalweg-pagecache": System("Thalweg, page cache", "thalweg", ("durability", "pagecache")),
    "kafka": System("Kafka, page cache (default)", "kafka", ("flush.messages", str(2**63 - 1))),
    "floor": System("Bare program", "floor"),
    "other": System("Other Thalweg build", "other"),
    "external": System("Your cluster", "external"),
}
BUILDS = ["thalweg", "other"]
JAVA_SYSTEMS = [name for name in SYSTEMS if name not in ("floor", "other")]
DEFAULT_DURABILITY_SYSTEMS = ["thalweg", "kafka", "other", "external"]

USAGE = {
    "cores": "Broker CPU, cores",
    "memory_mb": "Broker memory, MB",
    "seconds": "Length of a round, s",
    "machine_cores": "CPU of the whole machine, cores",
    "other_cores": "CPU of the idle clusters, cores",
    "steal_cores": "CPU taken by the hypervisor, cores",
}
LATENCY = {
    "mb_per_second": "Throughput, MB/s",
    "publish_p50": "Publish latency p50, ms",
    "publish_p99": "Publish latency p99, ms",
    "end_to_end_p50": "End-to-end latency p50, ms",
    "end_to_end_p99": "End-to-end latency p99, ms",
}
RECORD_RATE = {"records_per_second": "Records per second", "records_per_cpu_second": "Records per broker CPU-second"}
END_TO_END = {metric: label for metric, label in LATENCY.items() if metric.startswith("end_to_end")}
BATCH_COST = RECORD_RATE | {
    "cpu_us_per_batch": "Broker CPU per batch, µs",
    "disk_bytes_per_record": "Bytes written to disk per record",
}
HIGHEST_RATE = {"records_per_second": "Records per second"} | END_TO_END
IDLE = {
    "partitions": "Partitions",
    "idle_cores": "CPU with no traffic, cores",
    "memory_mb": "Memory, MB",
    "bytes_per_replica": "Memory per replica, bytes",
    "creation_seconds": "Time to create the partitions, s",
    "creation_errors": "Failed CreateTopics requests",
}
LONG_LINK = {
    "mb_per_second": "Throughput, MB/s",
    "link_percent": "Link usage, %",
    "cpu_seconds_per_gb": "Broker CPU, seconds per GB",
    "no_delay_mb_per_second": "Throughput through the relay without delay, MB/s",
}
CLIENT_HEALTH = {"client_errors": "Client errors", "longest_publish_ms": "Longest publish latency, ms"}

CASES = {
    "ordinary-200": Case(
        "Ordinary workload at 200 records per second",
        [*DEFAULT_DURABILITY_SYSTEMS, "floor"],
        """Eight idempotent librdkafka producers with default settings send keyed 1 KB records to 200 partitions, at
        random times. One librdkafka consumer reads them in a group. Almost every batch holds a single record.""",
        LATENCY | USAGE,
    ),
    "ordinary-2000": Case(
        "Ordinary workload at 2,000 records per second",
        list(SYSTEMS),
        """The clients and the topic are those of the ordinary workload above, at ten times the rate. If a system cannot
        serve one request per record, records queue in the producers until the batches are larger. Its latency then
        shows that overload, and its CPU usage covers fewer requests.""",
        LATENCY | USAGE,
    ),
    "openmessaging": Case(
        "OpenMessaging workload",
        JAVA_SYSTEMS,
        """Four Java producers send 1 KB records without keys to 100 partitions at a fixed rate, and a group of four
        Java consumers reads them. The producers use `batch.size=131072` and otherwise default settings, which include
        `linger.ms=5`. This is the shape of an OpenMessaging benchmark workload, run by our own load generator.""",
        LATENCY | USAGE,
    ),
    "max-throughput": Case(
        "Maximum throughput",
        JAVA_SYSTEMS,
        """The clients of the OpenMessaging workload send a fixed volume as fast as they can. A round ends when the last
        record has been consumed. This is a burst: without fsync, much of the data is still in memory at that time.""",
        {"mb_per_second": "Throughput, MB/s"} | USAGE,
    ),
    "keyed": Case(
        "Keyed records on 200 partitions",
        list(SYSTEMS),
        """Two idempotent franz-go producers send 50,000 records per second, with random keys and 100-byte values, to
        200 partitions. One franz-go consumer reads them. The producers linger for 10 ms, so a batch holds only a few
        records. A round of the default length includes a checkpoint.""",
        RECORD_RATE | LATENCY | USAGE,
    ),
    "keyed-1000": Case(
        "Keyed records on 1,000 partitions",
        [*DEFAULT_DURABILITY_SYSTEMS, "floor"],
        "The keyed records are spread over five times as many partitions, at the same rate.",
        RECORD_RATE | LATENCY | USAGE,
    ),
    "keyed-max": Case(
        "Maximum rate of keyed records",
        DEFAULT_DURABILITY_SYSTEMS,
        """The producers send keyed 100-byte records to 200 partitions as fast as they can. A round ends when the last
        record has been consumed. On two cores, the clients take about half of the CPU time, so the records per
        CPU-second say more about a broker than the rate does.""",
        RECORD_RATE | USAGE,
    ),
    "keyed-zstd": Case(
        "Maximum rate of keyed records with zstd",
        DEFAULT_DURABILITY_SYSTEMS,
        "The producers also compress their batches. The values are text that resembles JSON events.",
        RECORD_RATE | USAGE,
    ),
    "keyed-1kb": Case(
        "Maximum rate of keyed 1 KB records",
        DEFAULT_DURABILITY_SYSTEMS,
        "The producers send keyed 1 KB records to 200 partitions as fast as they can, without compression.",
        RECORD_RATE | USAGE,
    ),
    "shape": Case(
        "Small batches of a fixed shape",
        [*DEFAULT_DURABILITY_SYSTEMS, "floor"],
        """Four idempotent producers send 50,000 keyed 100-byte records per second to 200 partitions, and one consumer
        reads them with fetch sessions. Every request has 40 batches of two records, so each partition gets a batch
        every 8 ms. Unlike a client library's, the batches do not shrink when a broker responds sooner.""",
        BATCH_COST | END_TO_END | USAGE,
    ),
    "shape-single": Case(
        "One record per request",
        [*DEFAULT_DURABILITY_SYSTEMS, "floor"],
        "The producers of the fixed shape send 500 requests per second at equal intervals, each with one record.",
        BATCH_COST | END_TO_END | USAGE,
    ),
    "shape-limit": Case(
        "Highest rate of small batches on 200 partitions",
        [*DEFAULT_DURABILITY_SYSTEMS, "floor"],
        f"""Eight producers send requests with 40 batches of two records. A search finds the highest rate, to within 5%,
        at which the end-to-end p99 is at most {SEARCH_P99_MS} ms. Each rate is tried for an eighth of a round.""",
        HIGHEST_RATE,
    ),
    "shape-limit-1000": Case(
        "Highest rate of small batches on 1,000 partitions",
        [*DEFAULT_DURABILITY_SYSTEMS, "floor"],
        "The same search runs on five times as many partitions.",
        HIGHEST_RATE,
    ),
    "shape-max": Case(
        "Maximum rate of batches with 25 records",
        [*DEFAULT_DURABILITY_SYSTEMS, "floor"],
        """Four producers keep five requests in flight to each leader of 200 partitions, while one consumer reads. Every
        request has 40 batches of 25 keyed 100-byte records.""",
        BATCH_COST | USAGE,
    ),
    "shape-large": Case(
        "Maximum rate of large batches",
        DEFAULT_DURABILITY_SYSTEMS,
        "The clients are those of the previous case, but every request has one batch of 128 records of 1 KB.",
        {"mb_per_second": "Throughput, MB/s"} | BATCH_COST | USAGE,
    ),
    "encoded": Case(
        "Highest sustained record rate",
        ["thalweg", "kafka", "other"],
        """A producer repeats requests that it has encoded in advance, so that it needs almost no CPU time. Each request
        has a 16 KB batch of keyed 100-byte records for each of its leader's share of 200 partitions. The producer is
        not idempotent, and there is no consumer. A round ends when the kernel has written all data to disk, so the
        page cache cannot absorb it.""",
        RECORD_RATE | {"mb_per_second": "Throughput, MB/s"} | USAGE,
    ),
    "replay": Case(
        "Replay of a topic that is not cached",
        ["thalweg", "kafka", "other"],
        """A topic with 12 partitions and 250 KB records is evicted from the page cache. Five librdkafka consumers with
        different group IDs then read all of it, one after another. The topic fits in free memory.""",
        {
            "topic_mb": "Topic size, MB",
            "disk_reads": "Bytes read from disk ÷ topic size",
            "first_mb_per_second": "Rate of the first group, MB/s",
            "mb_per_second": "Rate of all five groups, MB/s",
            "cpu_seconds_per_gb": "Broker CPU, seconds per GB",
        },
    ),
    "partitions": Case(
        "Many partitions",
        BUILDS,
        """Three nodes hold empty partitions with three replicas. A node that is not the active controller is then
        killed and restarted. A partition has a new leader when that leader responds to ListOffsets for it. The times
        come from polling a sample of small topics, confirmed by the nodes' metrics. This case has one round.""",
        IDLE
        | {
            "create_topic_ms": "Time to create one more topic, ms",
            "led": "Partitions that the killed node led",
            "new_leaders_seconds": "New leaders after `kill -9`, s",
            "in_sync_seconds": "From restart until back in sync, s",
        },
    ),
    "partition-growth": Case(
        "Doubling the partitions",
        ["thalweg"],
        """The cluster of the previous case grows to twice its size, in requests of 5,000 partitions, while a producer
        and a consumer exchange 100 records per second. This case has one round.""",
        IDLE | CLIENT_HEALTH | {"fencings": "Brokers fenced", "controller_changes": "Controller elections"},
    ),
    "brokers": Case(
        "Throughput of 3, 5 and 10 brokers",
        BUILDS,
        f"""Each broker runs in its own network namespace, behind a link of {LINK_MEGABITS} Mbit/s in each direction.
        A librdkafka producer writes 250 KB batches to 18 partitions per broker as fast as they are acknowledged. The
        links are slow so that they, and not the shared cores, are the limit.""",
        {f"mb_per_second_{count}": f"Throughput of {count} brokers, MB/s" for count in BROKER_COUNTS}
        | {f"link_percent_{count}": f"Inbound link usage of {count} brokers, %" for count in BROKER_COUNTS}
        | {f"cpu_seconds_per_gb_{count}": f"CPU of {count} brokers, seconds per GB" for count in BROKER_COUNTS},
    ),
    "expansion": Case(
        "Growing from 3 to 6 brokers",
        ["thalweg"],
        """Three brokers join a cluster whose only busy topic has 60 partitions and receives 1,000 records per second.
        Automatic balancing is enabled with an interval of one second, and no command is given. The case ends when the
        brokers are balanced, or after two minutes. It has one round.""",
        {"deviation_percent": "Largest deviation from the mean bytes per broker, %", "balancing_seconds": "Time, s"}
        | CLIENT_HEALTH,
    ),
    "broker-failure": Case(
        "Failure of one broker in ten",
        BUILDS,
        "Ten brokers hold 20 topics with 100 partitions each, and one broker is killed. This case has one round.",
        {
            "led": "Partitions that the broker led",
            "most_taken": "Most taken over by one survivor",
            "share": "Most taken over ÷ even share",
            "new_leaders_seconds": "New leaders after `kill -9`, s",
        },
    ),
    "threads": Case(
        "Replication and commit threads",
        BUILDS,
        """Eight librdkafka producers write 250 KB batches to 192 partitions on three nodes, as fast as they are
        acknowledged. The build under test has `num.replica.fetchers=8`. Each share is that of the worst node.""",
        {
            "mb_per_second": "Throughput, MB/s",
            "replica_threads": "Replica fetcher threads per node",
            "replica_percent": "Busiest thread's share of their CPU time, %",
            "commit_threads": "Commit threads per node",
            "commit_percent": "Busiest thread's share of their CPU time, %",
        },
    ),
    "long-link": Case(
        "One partition over a long link",
        BUILDS,
        """An idempotent librdkafka producer writes batches of up to 1 MB to one partition. Replication passes through a
        relay that adds a round trip of 10 ms and allows 1 Gbit/s per follower. The relay terminates TCP, so the case
        shows the limits of the replication protocol, but not those of TCP's windows. On two cores, the relay itself
        needs about one, so compare the result with the throughput without delay. A batch has four records, so librdkafka
        keeps only two requests in flight, and the round trip slows the producer with any broker.""",
        LONG_LINK,
    ),
    "long-link-5": Case(
        "One partition over a long link, with five requests in flight",
        BUILDS,
        """A batch is one record of 1 MB. librdkafka then keeps five requests in flight, as the Java producer does with
        any batches.""",
        LONG_LINK,
    ),
    "stalled-disk": Case(
        "Memory while a disk has stalled",
        BUILDS,
        f"""Each of three nodes has {STALL_PRODUCERS_PER_NODE} producers, which write to its share of
        {STALL_PARTITIONS:,} partitions as fast as they can. Every request has one record for each partition. One node's
        disk then hangs for {STALL_SECONDS} s. The producers retry on new connections, and stop when the disk returns.
        Each figure is the highest memory usage of one node. This case has one round.""",
        {
            "idle_mb": "Without traffic, MB",
            "before_mb": "With traffic, MB",
            "stalled_mb": "While its disk hangs, MB",
            "others_mb": "While another node's disk hangs, MB",
            "in_sync_seconds": "From the end of the stall until back in sync, s",
        },
    ),
    "metadata": Case(
        "Large metadata",
        BUILDS,
        """Three real controllers manage 50 simulated brokers, which register, send heartbeats and change ISRs, but have
        no logs and do not fetch metadata. Each ISR change is one AlterPartition request, and its CPU time is that of
        all three controllers. A failover lasts from `kill -9` until another controller has committed an ISR change.""",
        {
            "partitions": "Partitions",
            "memory_mb": "Memory of the three controllers, MB",
            "failover_seconds": "Controller failover, s",
            "small_change_cpu_us": "CPU per ISR change at 10,000 partitions, µs",
            "large_change_cpu_us": "CPU per ISR change at full size, µs",
            "small_change_ms": "Latency of an ISR change at 10,000 partitions, ms",
            "large_change_ms": "Latency of an ISR change at full size, ms",
        },
    ),
}
