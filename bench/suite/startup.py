"""Measures the time from starting a test cluster to its first acknowledged record. See bench/README.md."""

import argparse
import os
import shutil
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from cluster import BenchError, Cluster
from confluent_kafka import Producer
from results import ROOT

sys.path.insert(0, str(ROOT / "packaging/test-broker/python"))
import thalweg_test_broker  # noqa: E402

# Kafka must take at least this many times as long.
TARGET_RATIO = 50
TIMEOUT_SECONDS = 120


def first_record(bootstrap: str, started: float) -> float:
    """Writes to a new topic with acks=all. Returns the seconds from `started` to the acknowledgement."""
    producer, reports = Producer({"bootstrap.servers": bootstrap, "acks": "all", "linger.ms": 0}), []
    producer.produce("first", b"record", on_delivery=lambda error, _: reports.append((error, time.monotonic())))
    producer.flush(TIMEOUT_SECONDS)
    if not reports or reports[0][0]:
        raise BenchError(f"the record was not acknowledged: {reports[0][0] if reports else 'timed out'}")
    return reports[0][1] - started


def time_thalweg(nodes: int) -> float:
    started = time.monotonic()
    with thalweg_test_broker.Cluster(nodes) as cluster:
        return first_record(cluster.bootstrap_servers, started)


def time_kafka(nodes: int) -> float:
    with Cluster(None, Path(tempfile.gettempdir()), nodes, {"default.replication.factor": str(nodes)}) as cluster:
        started = time.monotonic()
        cluster.start()
        return first_record(",".join(node.address for node in cluster.nodes), started)


def summarize(seconds: list[float]) -> str:
    return f"{statistics.median(seconds) * 1000:,.0f} ms ({min(seconds) * 1000:,.0f} to {max(seconds) * 1000:,.0f})"


def main() -> None:
    parser = argparse.ArgumentParser(prog="cargo xtask bench startup", description=__doc__, allow_abbrev=False)
    parser.add_argument("--binary", default=os.environ.get("THALWEG_CONFORMANCE_BINARY"), help="default: build it")
    parser.add_argument("--rounds", type=int, default=5, help="rounds per system and cluster size (default: 5)")
    parser.add_argument("--nodes", type=int, choices=[1, 3], action="append", help="cluster size (default: both)")
    options = parser.parse_args()
    if not options.binary or not shutil.which(options.binary):
        parser.error(f"the Thalweg binary {options.binary} is not an executable file; check --binary")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    os.environ["THALWEG_EXECUTABLE"] = options.binary
    # Treat SIGTERM like Ctrl-C, so that the nodes' data is deleted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(f"| nodes | Thalweg | Kafka | ratio of the medians | target of {TARGET_RATIO} |\n|--:|--:|--:|--:|---|")
    for nodes in options.nodes or [1, 3]:
        times: dict[Callable[[int], float], list[float]] = {time_thalweg: [], time_kafka: []}
        for _ in range(options.rounds):
            for measure, seconds in times.items():
                seconds.append(measure(nodes))
        thalweg, kafka = times.values()
        ratio = statistics.median(kafka) / statistics.median(thalweg)
        outcome = "met" if ratio >= TARGET_RATIO else "missed"
        print(f"| {nodes} | {summarize(thalweg)} | {summarize(kafka)} | {ratio:.1f} | {outcome} |", flush=True)


if __name__ == "__main__":
    main()
