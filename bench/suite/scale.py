"""The cases that vary the number of brokers, threads, or the distance between brokers."""

import statistics
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, closing

import wire
from catalog import BROKER_COUNTS, LINK_MEGABITS, LONG_LINK_MB_PER_SECOND
from clients import BatchShape, SteadyLoad, bulk_load, fill_topic
from cluster import BenchError, Cluster, create_topic, free_port, wait_until
from network import DelayRelay, ShapedNetwork
from results import Round
from session import Session

# A saturated cluster of native processes reaches a steady state quickly, and longer rounds would fill the disk.
MAX_ROUND_SECONDS = 4
LEAD_IN_SECONDS = 1.5
BALANCER_SETTINGS = {"thalweg.balancer.enable": "true", "thalweg.balancer.interval.ms": "1000"}
BALANCING_TIMEOUT_SECONDS = 120


def round_seconds(session: Session) -> float:
    return float(min(session.options.seconds, MAX_ROUND_SECONDS))


def measure_throughput(cluster: Cluster, written: Callable[[], int], seconds: float) -> tuple[float, float]:
    """Returns the MB/s that producers write during the next `seconds`, and the nodes' CPU seconds per GB."""
    before, started = written(), time.monotonic()
    cores = cluster.cores_used(seconds)
    rate = (written() - before) / (time.monotonic() - started)
    if not rate:
        raise BenchError(f"no record was acknowledged in {seconds} s")
    return rate / 1e6, cores / rate * 1e9


def brokers(session: Session, system: str) -> list[Round]:
    rounds: list[Round] = [{} for _ in range(session.options.rounds)]
    for count in BROKER_COUNTS:
        with closing(ShapedNetwork()) as network:
            network.connect_nodes(count, LINK_MEGABITS)
            with session.cluster(system, count, network=network) as cluster:
                cluster.start()
                wait_until("all brokers", lambda: live_brokers(cluster) == len(cluster.nodes))
                create_topic(cluster.address, "load", 18 * count)
                with bulk_load(cluster.address, "load", 18 * count, producers=1, window=1) as written:
                    time.sleep(2 * LEAD_IN_SECONDS)
                    for values in rounds:
                        rate, cost = measure_throughput(cluster, written, round_seconds(session))
                        values |= {f"mb_per_second_{count}": rate, f"cpu_seconds_per_gb_{count}": cost}
                        # Each broker receives its share of three copies.
                        values[f"link_percent_{count}"] = 100 * (3 * rate / count) / (LINK_MEGABITS / 8)
                        print(f"{count} brokers: {rate:.1f} MB/s", flush=True)
    return rounds


def live_brokers(cluster: Cluster) -> int:
    with wire.connect(cluster.address) as connection:
        return len(connection.metadata([])[0])


def broker_failure(session: Session, system: str) -> list[Round]:
    topics = {f"topic-{number}": 100 for number in range(20)}
    with session.cluster(system, 10) as cluster:
        cluster.start()
        wait_until("all brokers", lambda: live_brokers(cluster) == 10)
        with wire.connect(cluster.address) as connection:
            connection.create_topics(topics)
        wait_until("the leaders", lambda: wire.end_offsets(cluster.address, topics))
        victim = cluster.nodes[-1]
        led = [key for key, one in wire.describe(cluster.address, topics).items() if one.leader == victim.id]
        killed = time.monotonic()
        victim.kill()
        wait_until("new leaders", lambda: wire.end_offsets(cluster.address, topics), interval=0.02)
        seconds, after = time.monotonic() - killed, wire.describe(cluster.address, topics)
        most = max(Counter(after[key].leader for key in led).values())
    return [{"led": len(led), "most_taken": most, "share": most / (len(led) / 9), "new_leaders_seconds": seconds}]


def expansion(session: Session, system: str) -> list[Round]:
    with session.cluster(system, 6, BALANCER_SETTINGS) as cluster:
        cluster.start(cluster.nodes[:3])
        create_topic(cluster.address, "load", 60)
        fill_topic(cluster.address, "load", 60, session.options.gigabytes * 0.25e9)

        def deviation_percent() -> float:
            sizes = [node.metrics()["thalweg_log_size_bytes"] for node in cluster.nodes]
            return 100 * max(abs(size / statistics.mean(sizes) - 1) for size in sizes)

        def is_reassigning() -> bool:
            partitions = wire.describe(cluster.address, ["load"]).values()
            return any(len(one.replicas) != 3 or len(one.isr) != 3 for one in partitions)

        with SteadyLoad(cluster.address, "load", 1000, producers=2) as load:
            started = time.monotonic()
            cluster.start(cluster.nodes[3:])
            # The balance must hold for three seconds, so that a pause between two moves does not count as the end.
            unbalanced = time.monotonic()
            while time.monotonic() < min(unbalanced + 3, started + BALANCING_TIMEOUT_SECONDS):
                time.sleep(0.5)
                if is_reassigning() or deviation_percent() > 10:
                    unbalanced = time.monotonic()
            values = {"deviation_percent": deviation_percent(), "balancing_seconds": unbalanced - started}
        if problems := load.problems():
            print(problems, flush=True)
        longest = max(max(part.seconds, default=0) for part in load.published)
    return [values | {"client_errors": problems.total(), "longest_publish_ms": longest * 1000}]


def busiest_thread_percent(cluster: Cluster, seconds: float) -> Round:
    """Returns the busiest thread's share of each pool's CPU time, on the node where that share is highest."""
    pools = [(node, prefix) for node in cluster.nodes for prefix in ("replica", "commit")]
    before = [node.thread_cpu_seconds(prefix) for node, prefix in pools]
    after = [dict(threads) for threads in before]
    # Sample repeatedly, because a pool's idle threads can exit.
    for _ in range(10):
        time.sleep(seconds / 10)
        for threads, (node, prefix) in zip(after, pools):
            threads.update(node.thread_cpu_seconds(prefix))
    values: Round = {}
    for start, end, (node, prefix) in zip(before, after, pools):
        used = [total - start.get(thread, 0) for thread, total in end.items()]
        if not sum(used):
            raise BenchError(f"node {node.id} has no busy thread whose name starts with {prefix}")
        values[f"{prefix}_percent"] = max(values.get(f"{prefix}_percent", 0), 100 * max(used) / sum(used))
        values[f"{prefix}_threads"] = min(values.get(f"{prefix}_threads", len(used)), len(used))
    return values


def threads(session: Session, system: str) -> list[Round]:
    rounds = []
    with session.cluster(system, 3, {"num.replica.fetchers": "8"} if system == "thalweg" else {}) as cluster:
        cluster.start()
        create_topic(cluster.address, "load", 192)
        with bulk_load(cluster.address, "load", 192, producers=8, window=1) as written:
            time.sleep(LEAD_IN_SECONDS)
            for _ in range(session.options.rounds):
                before, started = written(), time.monotonic()
                values = busiest_thread_percent(cluster, round_seconds(session))
                rounds.append(values | {"mb_per_second": (written() - before) / 1e6 / (time.monotonic() - started)})
    return rounds


def long_link(session: Session, system: str, batch: BatchShape) -> list[Round]:
    rounds: list[Round] = [{} for _ in range(session.options.rounds)]
    with ExitStack() as stack:
        cluster, relays = stack.enter_context(session.cluster(system, 3)), []
        for node in cluster.nodes:
            port = free_port()
            # The leader's relay carries the data of both followers.
            relays.append(stack.enter_context(closing(DelayRelay(port, 2 * LONG_LINK_MB_PER_SECOND * 1e6))))
            node.settings |= {
                "listeners": f"{node.settings['listeners']},REPLICATION://127.0.0.1:{port}",
                "advertised.listeners": f"PLAINTEXT://{node.address},REPLICATION://127.0.0.1:{relays[-1].port}",
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,REPLICATION:PLAINTEXT",
                "inter.broker.listener.name": "REPLICATION",
            }
        cluster.start()
        create_topic(cluster.address, "load", 1)
        with bulk_load(cluster.address, "load", 1, producers=1, window=16 * batch.records, batch=batch) as written:
            time.sleep(LEAD_IN_SECONDS)
            for values in rounds:
                for metric, delay_seconds in (("mb_per_second", 0.005), ("no_delay_mb_per_second", 0)):
                    for relay in relays:
                        relay.delay_seconds = delay_seconds
                    time.sleep(0.2)
                    values[metric], cpu_seconds_per_gb = measure_throughput(
                        cluster, written, round_seconds(session) / 2
                    )
                    if delay_seconds:
                        values["cpu_seconds_per_gb"] = cpu_seconds_per_gb
                values["link_percent"] = 100 * values["mb_per_second"] / LONG_LINK_MB_PER_SECOND
            if any(len(one.isr) != 3 for one in wire.describe(cluster.address, ["load"]).values()):
                raise BenchError("a follower left the ISR, so the throughput is not that of three replicas")
    return rounds
