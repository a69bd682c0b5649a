"""Runs the client in `bench/shape`, whose requests have a fixed shape."""

import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

from catalog import ShapeLoad
from cluster import EXIT_WITH_PARENT, BenchError, disk_written_bytes
from results import RELEASE_DIR, Round

BINARY = RELEASE_DIR / "bench-shape"

LEAD_IN_SECONDS = 2
# A search divides the time and the volume of a round among about this many trials.
SEARCH_TRIALS = 8
SEARCH_LEAD_IN_SECONDS = 1


def traffic_options(load: ShapeLoad, seconds: float, max_records: int) -> dict[str, object]:
    """Returns the client's options for one round. `max_records` limits the rounds that have no fixed rate."""
    options = {name.replace("_", "-"): value for name, value in load._asdict().items() if value is not None}

    if load.search_p99_ms:
        limits = {"seconds": seconds / SEARCH_TRIALS, "max-records": max_records // SEARCH_TRIALS}
        return options | limits | {"lead-in-seconds": SEARCH_LEAD_IN_SECONDS}
    if not load.records_per_second:
        return options | {"seconds": seconds, "max-records": max_records, "lead-in-seconds": 0}
    return options | {"seconds": seconds, "lead-in-seconds": LEAD_IN_SECONDS}


def run(options: dict[str, object], on_window_edge: Callable[[], None], data_dir: Path | None) -> Round:
    """Runs one round. Calls `on_window_edge` when the measurement starts and when it ends, except in a search.

    `data_dir` is on the nodes' disk, or is None if they run elsewhere.
    """

    def settled_disk_bytes() -> int | None:
        """Includes the writes that the page cache has deferred."""
        if data_dir is None:
            return None
        os.sync()
        return disk_written_bytes(data_dir)

    before = settled_disk_bytes()
    values = run_client(options, on_window_edge)
    after = settled_disk_bytes()

    if before is not None and after is not None:
        values["disk_bytes_per_record"] = (after - before) / values["written_records"]
    return values


def run_client(options: dict[str, object], on_window_edge: Callable[[], None]) -> Round:
    arguments = [f"--{name}" if value is True else f"--{name}={value}" for name, value in options.items()]

    with subprocess.Popen([*EXIT_WITH_PARENT, str(BINARY), *arguments], stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        for line in process.stdout:
            if line != "window\n":
                return dict(json.loads(line))
            on_window_edge()

    raise BenchError("bench-shape failed")
