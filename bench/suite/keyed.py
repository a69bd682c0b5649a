"""Builds and runs the franz-go clients in `bench/keyed`."""

import functools
import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

from cluster import EXIT_WITH_PARENT, BenchError
from results import PERCENTILES, ROOT, Round

SOURCE_DIR = ROOT / "bench/keyed"


@functools.cache
def build() -> Path:
    binary = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "bench-keyed"

    subprocess.run(["go", "build", "-o", binary], cwd=SOURCE_DIR, check=True)
    return binary


def run(options: dict[str, object], on_window_edge: Callable[[], None]) -> Round:
    """Runs one round. Calls `on_window_edge` when the measurement starts and when it ends."""
    options = options | {"percentiles": ",".join(f"{rank:g}" for rank in PERCENTILES)}
    command = [*EXIT_WITH_PARENT, str(build()), *(f"-{name}={value}" for name, value in options.items())]

    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        for line in process.stdout:
            if line != "window\n":
                return dict(json.loads(line))
            on_window_edge()

    raise BenchError("the franz-go clients failed")
