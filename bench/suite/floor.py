"""Runs the bare program in `bench/floor`, with the traffic of a case."""

import subprocess
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path

import shape
from catalog import SHAPE_LOADS, ShapeLoad
from cluster import EXIT_WITH_PARENT, BenchError, process_cpu_seconds
from results import RELEASE_DIR, Round, with_efficiency

BINARY = RELEASE_DIR / "bench-floor"

# The shapes that the real clients of a case produce.
ORDINARY = ShapeLoad(producers=8, arrivals="random", request_batches=1, batch_records=1, value_bytes=1_000)
# Each of two producers collects 83 records for each node while it lingers.
KEYED = ShapeLoad(producers=2, arrivals="random")
IMITATED_LOADS = {
    "ordinary-200": ORDINARY._replace(records_per_second=200),
    "ordinary-2000": ORDINARY._replace(records_per_second=2_000),
    "keyed": KEYED._replace(request_batches=42),
    "keyed-1000": KEYED._replace(partitions=1_000, request_batches=83, batch_records=1),
}


def measure(options: Namespace, case: str, max_records: Callable[[int], int]) -> Round:
    """`max_records` returns the most records of a given size that a round without a fixed rate may write."""
    load = (SHAPE_LOADS | IMITATED_LOADS)[case]
    traffic = shape.traffic_options(load, options.seconds, max_records(load.value_bytes))

    with tempfile.TemporaryDirectory(prefix="floor-", dir=options.data_dir) as directory:
        command = [*EXIT_WITH_PARENT, str(BINARY), f"--dir={directory}", f"--partitions={load.partitions}"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as nodes:
            try:
                values = run_traffic(nodes, traffic, options.data_dir)
            finally:
                nodes.kill()

    if case in IMITATED_LOADS:
        # The real clients linger, so their latency is not comparable.
        values = {metric: value for metric, value in values.items() if not metric.startswith("end_to_end")}
    return with_efficiency(values)


def run_traffic(nodes: subprocess.Popen[str], traffic: dict[str, object], data_dir: Path) -> Round:
    assert nodes.stdout
    addresses = nodes.stdout.readline().strip()
    if not addresses:
        raise BenchError("the bare program failed to start")

    edges: list[tuple[float, float]] = []
    values = shape.run(
        traffic | {"bare": True, "address": addresses},
        lambda: edges.append((time.monotonic(), process_cpu_seconds(nodes.pid))),
        data_dir,
    )
    if not edges:
        return values

    (started, cpu_before), (ended, cpu_after) = edges
    return values | {"seconds": ended - started, "cores": (cpu_after - cpu_before) / (ended - started)}
