"""The scaling targets, evaluated against the results."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from catalog import BROKER_COUNTS
from markdown import case_link, number, table
from results import Results

# Returns the median of a metric of the target's case, given the system and the metric.
Median = Callable[[str, str], float]


class Target(NamedTuple):
    case: str
    description: str
    evaluate: Callable[[Median], float]
    at_most: float | None = None
    at_least: float | None = None


def total(*metrics: str) -> Callable[[Median], float]:
    return lambda median: sum(median("thalweg", metric) for metric in metrics)


def ratio(metric: str, system: str = "other") -> Callable[[Median], float]:
    return lambda median: median("thalweg", metric) / median(system, metric)


def linearity(median: Median) -> float:
    per_broker = [median("thalweg", f"mb_per_second_{count}") / count for count in BROKER_COUNTS]
    return min(per_broker[1:]) / per_broker[0]


def cpu_spread(median: Median) -> float:
    costs = [median("thalweg", f"cpu_seconds_per_gb_{count}") for count in BROKER_COUNTS]
    return max(costs) / min(costs)


def isr_change_growth(median: Median) -> float:
    return median("thalweg", "large_change_cpu_us") / median("thalweg", "small_change_cpu_us")


GROWTH_INCIDENTS = total("creation_errors", "client_errors", "fencings", "controller_changes")
TARGETS = [
    Target("ordinary-200", "CPU at 200 records/s ÷ other build", ratio("cores"), 0.4),
    Target("ordinary-200", "End-to-end p99 at 200 records/s ÷ other build", ratio("end_to_end_p99"), 1),
    Target("ordinary-2000", "CPU at 2,000 records/s ÷ other build", ratio("cores"), 0.4),
    Target("ordinary-2000", "End-to-end p99 at 2,000 records/s ÷ other build", ratio("end_to_end_p99"), 1),
    # Reading a topic once also reads its indexes and file system metadata.
    Target("replay", "Bytes read from disk by five groups ÷ topic size", total("disk_reads"), 1.1),
    Target("replay", "Replay rate ÷ Kafka", ratio("mb_per_second", "kafka"), at_least=1),
    Target("partitions", "CPU of idle partitions ÷ other build", ratio("idle_cores"), 0.05),
    Target("partitions", "Time to new leaders ÷ other build", ratio("new_leaders_seconds"), 0.2),
    Target("partitions", "Time until back in sync ÷ other build", ratio("in_sync_seconds"), 0.2),
    Target("partitions", "Memory per replica ÷ other build", ratio("bytes_per_replica"), 1),
    Target("partition-growth", "Errors, fencings and elections while the partitions double", GROWTH_INCIDENTS, 0),
    Target("brokers", "Throughput of 5 and 10 brokers ÷ linear growth from 3", linearity, at_least=0.9),
    Target("brokers", "CPU per byte of 3, 5 and 10 brokers, highest ÷ lowest", cpu_spread, 1.2),
    Target("expansion", "Deviation from the mean bytes per broker, %", total("deviation_percent"), 10),
    Target("expansion", "Client errors while brokers are added", total("client_errors"), 0),
    Target("broker-failure", "Leaderships taken over by one survivor ÷ even share", total("share"), 2),
    Target("threads", "Share of the busiest replica fetcher thread, %", total("replica_percent"), 25),
    Target("threads", "Share of the busiest commit thread, %", total("commit_percent"), 25),
    Target("long-link", "Throughput over a long link ÷ other build", ratio("mb_per_second"), at_least=3),
    Target("long-link", "Alternatively, usage of that link, %", total("link_percent"), at_least=70),
    Target("metadata", "Controller failover, s", total("failover_seconds"), 1),
    Target("metadata", "CPU per ISR change ÷ CPU at 10,000 partitions", isr_change_growth, 2),
]


def target_table(results: Results) -> str:
    """Returns a table of the targets whose inputs were measured, or an empty string if there are none."""
    rows = []
    for case, description, evaluate, at_most, at_least in TARGETS:
        try:
            value = evaluate(partial(results.median, case))
        except KeyError:
            continue
        is_met = (at_most is None or value <= at_most) and (at_least is None or value >= at_least)
        limit = f"at least {at_least:g}" if at_most is None else f"at most {at_most:g}"
        rows.append([case_link(description, case), limit, number(value), "yes" if is_met else "**no**"])
    return table(["Measurement", "Target", "Result", "Met"], rows) if rows else ""
