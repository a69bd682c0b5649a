"""Runs the bare program in `bench/floor`, with traffic in the shape that the real clients of a case produce."""

import json
import os
import subprocess
import tempfile
from argparse import Namespace
from pathlib import Path

from results import ROOT, Round

BINARY = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "release/bench-floor"

ORDINARY = {"partitions": 200, "producers": 8, "record-bytes": 1_000, "batch-records": 1, "request-batches": 1}
# A keyed record takes about 130 bytes. Each of two producers collects 83 records for each node while it lingers.
KEYED = {"producers": 2, "records-per-second": 50_000, "record-bytes": 130}
TRAFFIC = {
    "ordinary-200": ORDINARY | {"records-per-second": 200},
    "ordinary-2000": ORDINARY | {"records-per-second": 2_000},
    "keyed": KEYED | {"partitions": 200, "batch-records": 2, "request-batches": 42},
    "keyed-1000": KEYED | {"partitions": 1_000, "batch-records": 1, "request-batches": 83},
}


def measure(options: Namespace, case: str) -> Round:
    arguments = [f"--{name}={value}" for name, value in TRAFFIC[case].items()]

    with tempfile.TemporaryDirectory(prefix="floor-", dir=options.data_dir) as directory:
        command = [str(BINARY), f"--dir={directory}", f"--seconds={options.seconds}", *arguments]
        values: Round = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)

    return values | {"records_per_cpu_second": values["records_per_second"] / values["cores"]}
