"""The cases that compare Thalweg with Kafka.

Each build gets one cluster, which runs until the last case ends, so that Kafka's JVMs warm up only once. Durability
variants share their build's cluster and differ in a topic config. A cluster has at most one benchmark topic at a time,
because Kafka's replica fetchers spend CPU time on idle partitions too.
"""

import math
import os
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import encoded
import floor
import keyed
import shape
import wire
from catalog import KEYED_LOADS, SHAPE_LOADS, SYSTEMS, KeyedLoad, ShapeLoad
from clients import LARGE_RECORD_BYTES, RECORD_BYTES, JavaLoad, SteadyLoad, fill_topic, percentiles, read_topic
from cluster import BenchError, Cluster, create_topic, disk_written_bytes, proc_field, wait_until
from results import Round, with_efficiency
from session import Session, print_round

ORDINARY_PARTITIONS = 200
JAVA_PARTITIONS = 100
ENCODED_PARTITIONS = 200
# The most data that a timed round without a rate limit writes, as a multiple of `--gigabytes`.
VOLUME_FACTOR = 4
UNLIMITED_RECORDS = 1 << 62
REPLAY_PARTITIONS = 12
REPLAY_GROUPS = 5
# The time for which a round's clients run before it is measured.
LEAD_IN_SECONDS = 2
# The warm-up of a Thalweg cluster, as a fraction of Kafka's. It mainly serves the JVM of the Java clients.
THALWEG_WARM_UP_FRACTION = 1 / 12
JIT_THREADS = ("C1 Compiler", "C2 Compiler")

# Runs one round with the given options, and calls the function when the measurement starts and when it ends.
LoadGenerator = Callable[[dict[str, object], Callable[[], None]], Round]


class Target:
    """A cluster under test, and its current topic. `cluster` is None for the user's own cluster."""

    def __init__(self, address: str, cluster: Cluster | None) -> None:
        self.address, self.cluster = address, cluster
        self.topic, self.partitions = "", 0

    def prepare_topic(self, system: str, partitions: int) -> str:
        """Returns a topic with the durability of `system`. Reuses the current topic if it has the requested size."""
        if partitions != self.partitions:
            self.delete_topic()
            self.topic, self.partitions = f"thalweg-bench-{time.time_ns()}", partitions
            create_topic(self.address, self.topic, partitions)
        if config := SYSTEMS[system].topic_config:
            with wire.connect(self.address) as connection:
                connection.set_topic_config(self.topic, *config)
        return self.topic

    def delete_topic(self) -> None:
        """Deletes the topic and waits until its files are gone, so that their removal does not disturb a round."""
        topic, self.topic, self.partitions = self.topic, "", 0
        if topic:
            with wire.connect(self.address) as connection:
                connection.delete_topic(topic)
            nodes = self.cluster.nodes if self.cluster else []
            wait_until(f"the removal of {topic}", lambda: not any(any(node.data.glob(f"{topic}-*")) for node in nodes))


def machine_counters(data_dir: Path) -> Round:
    ticks = [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]
    user, nice, system, _, _, interrupts, soft_interrupts, steal = (count / os.sysconf("SC_CLK_TCK") for count in ticks)
    counters = {
        "machine_cores": user + nice + system + interrupts + soft_interrupts,
        "steal_cores": steal,
        "network_mb_per_second": int(Path("/proc/net/dev").read_text().split(" lo:")[1].split()[0]) / 1e6,
    }
    if (written := disk_written_bytes(data_dir)) is not None:
        counters["disk_write_mb_per_second"] = written / 1e6
    return counters


class Comparison:
    """The running clusters, and one method for each kind of round."""

    def __init__(self, session: Session, stack: ExitStack, systems: list[str]) -> None:
        self.session, self.options = session, session.options
        self.java = JavaLoad(self.options.data_dir / "java-clients.log")
        stack.callback(self.java.close)
        self.targets: dict[str, Target] = {}
        for build in dict.fromkeys(SYSTEMS[system].build for system in systems):
            if build == "external":
                self.targets[build] = Target(self.options.bootstrap_server, None)
                stack.callback(self.targets[build].delete_topic)
            else:
                cluster = stack.enter_context(session.cluster(build, 3))
                cluster.start()
                self.targets[build] = Target(cluster.address, cluster)

    def counters(self, target: Target) -> Round:
        """Returns cumulative counters. Each one is named after the metric that its rate becomes."""
        counters = {"time": time.monotonic()}
        if cluster := target.cluster:
            others = [other.cluster for other in self.targets.values() if other.cluster and other is not target]
            counters |= machine_counters(self.options.data_dir)
            counters["cores"] = cluster.cpu_seconds()
            counters["other_cores"] = sum(other.cpu_seconds() for other in others)
            if cluster.binary:
                scrapes = [node.metrics() for node in cluster.nodes]
                counters["requests_per_second"] = sum(
                    m.get('thalweg_requests_total{api="Produce"}', 0) for m in scrapes
                )
                counters["stored_mb_per_second"] = sum(m["thalweg_log_size_bytes"] for m in scrapes) / 1e6
            else:
                counters["jit_cores"] = sum(sum(n.thread_cpu_seconds(JIT_THREADS).values()) for n in cluster.nodes)
        return counters

    def usage(self, target: Target, before: Round, after: Round) -> Round:
        seconds = after["time"] - before["time"]
        rates = {name: (after[name] - before[name]) / seconds for name in after if name != "time"}
        memory = {"memory_mb": target.cluster.memory_bytes() / 1e6} if target.cluster else {}
        return rates | memory | {"seconds": seconds, "replicas": 3 * target.partitions}

    def ordinary(self, system: str, seconds: float, records_per_second: int) -> Round:
        target = self.targets[SYSTEMS[system].build]
        is_new = target.partitions != ORDINARY_PARTITIONS
        topic = target.prepare_topic(system, ORDINARY_PARTITIONS)
        if is_new:
            # One record per partition waits for the followers to start.
            fill_topic(target.address, topic, ORDINARY_PARTITIONS, RECORD_BYTES, RECORD_BYTES)
        with SteadyLoad(target.address, topic, records_per_second, producers=8) as load:
            time.sleep(LEAD_IN_SECONDS)
            before = self.counters(target)
            time.sleep(seconds)
            after = self.counters(target)
            values = self.usage(target, before, after)
        if problems := load.problems():
            raise BenchError(f"the clients of {topic} reported problems: {problems}")
        start, end = before["time"], after["time"]
        values["records"] = sum(start <= due < end for due in load.consumed.due)
        values["mb_per_second"] = values["records"] * RECORD_BYTES / 1e6 / values["seconds"]
        values |= percentiles("publish", load.published, start, end)
        return values | percentiles("end_to_end", [load.consumed], start, end)

    def openmessaging(self, system: str, seconds: float, mb_per_second: float) -> Round:
        """With a rate of 0, the clients send a fixed volume as fast as they can."""
        options: dict[str, object] = {
            "producers": 4,
            "consumers": 4,
            "producer.batch.size": 128 << 10,
            "value_bytes": RECORD_BYTES,
            "records_per_second": mb_per_second * 1e6 / RECORD_BYTES,
            "max_records": UNLIMITED_RECORDS if mb_per_second else int(self.options.gigabytes * 1e9 / RECORD_BYTES),
            "seconds": seconds,
            "lead_in_seconds": LEAD_IN_SECONDS if mb_per_second else 0,
        }
        return self.round_on_new_topic(system, JAVA_PARTITIONS, self.java.run, options)

    def keyed(self, system: str, seconds: float, load: KeyedLoad) -> Round:
        has_rate = load.records_per_second > 0
        options: dict[str, object] = {
            "codec": load.codec,
            "value-bytes": load.value_bytes,
            "records-per-second": load.records_per_second,
            "max-records": UNLIMITED_RECORDS if has_rate else self.max_records(load.value_bytes),
            "duration": f"{seconds:f}s",
            "lead-in": f"{LEAD_IN_SECONDS if has_rate else 0}s",
        }
        return with_efficiency(self.round_on_new_topic(system, load.partitions, keyed.run, options))

    def fixed_shape(self, system: str, seconds: float, load: ShapeLoad) -> Round:
        options = shape.traffic_options(load, seconds, self.max_records(load.value_bytes))
        run_client = partial(shape.run, data_dir=None if system == "external" else self.options.data_dir)
        return with_efficiency(self.round_on_new_topic(system, load.partitions, run_client, options))

    def max_records(self, value_bytes: int) -> int:
        """Returns the number of records after which a round ends early, so that a fast cluster cannot fill its disk."""
        return int(VOLUME_FACTOR * self.options.gigabytes * 1e9 / value_bytes)

    def round_on_new_topic(
        self, system: str, partitions: int, run_clients: LoadGenerator, options: dict[str, object]
    ) -> Round:
        """`options` are those of the load generator that describe the traffic."""
        target = self.targets[SYSTEMS[system].build]
        target.delete_topic()
        topic = target.prepare_topic(system, partitions)
        options = options | {"address": target.address, "topic": topic, "partitions": partitions}

        edges: list[Round] = []
        try:
            values = run_clients(options, lambda: edges.append(self.counters(target)))
            # A search has no single measurement.
            return values | self.usage(target, *edges) if edges else values
        finally:
            target.delete_topic()

    def encoded(self, system: str) -> Round:
        target = self.targets[SYSTEMS[system].build]
        target.delete_topic()
        topic = target.prepare_topic(system, ENCODED_PARTITIONS)
        max_records = self.max_records(encoded.VALUE_BYTES)

        try:
            # One batch per partition waits for the followers to start.
            encoded.produce_until(target.address, topic, math.inf, max_records=0)

            before = self.counters(target)
            records = encoded.produce_until(target.address, topic, before["time"] + self.options.seconds, max_records)
            os.sync()
            values = self.usage(target, before, self.counters(target))
        finally:
            target.delete_topic()

        values["records_per_second"] = records / values["seconds"]
        values["mb_per_second"] = values["records_per_second"] * encoded.VALUE_BYTES / 1e6
        return with_efficiency(values)

    def replay(self, system: str) -> Round:
        target = self.targets[SYSTEMS[system].build]
        assert target.cluster
        nodes, is_new = target.cluster.nodes, target.partitions != REPLAY_PARTITIONS
        topic = target.prepare_topic(system, REPLAY_PARTITIONS)
        if is_new:
            fill_topic(target.address, topic, REPLAY_PARTITIONS, self.options.gigabytes * 1e9)
            os.sync()
        for path in (path for node in nodes for path in node.data.glob(f"{topic}-*/*.log")):
            with path.open("rb") as segment:
                os.posix_fadvise(segment.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

        def disk_read_bytes() -> int:
            return sum(proc_field(f"/proc/{node.pid}/io", "read_bytes") for node in nodes)

        records = sum(wire.end_offsets(target.address, [topic]).values())
        size, read_before, cpu_before = records * LARGE_RECORD_BYTES, disk_read_bytes(), target.cluster.cpu_seconds()
        seconds = [read_topic(target.address, topic, REPLAY_PARTITIONS, records) for _ in range(REPLAY_GROUPS)]
        return {
            "topic_mb": size / 1e6,
            "disk_reads": (disk_read_bytes() - read_before) / size,
            "first_mb_per_second": size / 1e6 / seconds[0],
            "mb_per_second": REPLAY_GROUPS * size / 1e6 / sum(seconds),
            "cpu_seconds_per_gb": (target.cluster.cpu_seconds() - cpu_before) / (REPLAY_GROUPS * size / 1e9),
        }

    def warm_up(self, systems: list[str], loads: list[Callable[[str, float], Round]]) -> None:
        """Divides each cluster's warm-up time among the loads and the durability variants that it will serve."""
        for load in loads:
            for system in systems:
                build = SYSTEMS[system].build
                total = self.options.warm_up * (1 if build in ("kafka", "external") else THALWEG_WARM_UP_FRACTION)
                variants = sum(SYSTEMS[other].build == build for other in systems)
                print(f"warming up {system}", flush=True)
                with self.session.attempt(f"warm-up of {system}"):
                    load(system, max(total / variants / len(loads), 1))

    def run_case(self, case: str, measure: Callable[[str], Round]) -> None:
        """Measures the systems in turn. Each round starts with another system, and a system that fails drops out."""
        rounds: dict[str, list[Round]] = {system: [] for system in self.session.systems(case)}
        systems = list(rounds)
        for number in range(self.options.rounds if systems else 0):
            first = number % len(systems)
            for system in systems[first:] + systems[:first]:
                if len(rounds[system]) == number:
                    # Write back the previous system's dirty pages before the next measurement.
                    os.sync()
                    with self.session.attempt(f"{case} {system}"):
                        is_floor = system == "floor"
                        values = floor.measure(self.options, case, self.max_records) if is_floor else measure(system)
                        rounds[system].append(values)
                        print_round(case, system, rounds[system][-1])
        for system in systems:
            if len(rounds[system]) == self.options.rounds:
                self.session.record(case, system, rounds[system])


def run(session: Session) -> None:
    """Runs the selected comparison cases."""

    def systems_of(*cases: str) -> list[str]:
        """Returns the systems that need a cluster."""
        systems = (system for case in cases for system in session.systems(case))
        return list(dict.fromkeys(system for system in systems if system != "floor"))

    uses_java = systems_of("openmessaging", "max-throughput")
    uses_ordinary = systems_of("ordinary-2000", "ordinary-200")
    uses_keyed = systems_of(*KEYED_LOADS)
    uses_shape = systems_of(*SHAPE_LOADS)
    systems = list(dict.fromkeys(uses_java + uses_ordinary + uses_keyed + uses_shape + systems_of("encoded", "replay")))
    options = session.options
    with session.attempt("the comparison clusters"), ExitStack() as stack:
        comparison = Comparison(session, stack, systems)
        loads: list[Callable[[str, float], Round]] = []
        if uses_ordinary:
            loads.append(lambda system, seconds: comparison.ordinary(system, seconds, 2000))
        if uses_keyed:
            loads.append(partial(comparison.keyed, load=KEYED_LOADS["keyed"]))
        if uses_shape:
            loads.append(partial(comparison.fixed_shape, load=SHAPE_LOADS["shape"]))
        if uses_java or not loads:
            loads.append(lambda system, seconds: comparison.openmessaging(system, seconds, options.rate))
        if options.warm_up:
            comparison.warm_up(systems, loads)
        comparison.run_case(
            "openmessaging", lambda system: comparison.openmessaging(system, options.seconds, options.rate)
        )
        comparison.run_case("ordinary-2000", lambda system: comparison.ordinary(system, options.seconds, 2000))
        comparison.run_case("ordinary-200", lambda system: comparison.ordinary(system, options.seconds, 200))
        # These cases run last, because the memory that they make a node allocate would count in the others.
        for case, load in KEYED_LOADS.items():
            comparison.run_case(case, partial(comparison.keyed, seconds=options.seconds, load=load))
        for case, shape_load in SHAPE_LOADS.items():
            comparison.run_case(case, partial(comparison.fixed_shape, seconds=options.seconds, load=shape_load))
        comparison.run_case("encoded", comparison.encoded)
        comparison.run_case("max-throughput", lambda system: comparison.openmessaging(system, options.seconds, 0))
        comparison.run_case("replay", comparison.replay)
        for target in comparison.targets.values():
            if target.cluster:
                target.cluster.keep_logs = bool(session.failures)
