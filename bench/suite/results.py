"""The contents of results.json: for each case and system, every round and the conditions of its run."""

import json
import os
import re
import statistics
from pathlib import Path
from typing import TypedDict

ROOT = Path(__file__).resolve().parents[2]
RELEASE_DIR = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "release"
PERCENTILES = [50, 75, 90, 95, 99, 99.5, 99.9, 99.95, 99.99]

# The values that one round measured, by metric.
Round = dict[str, float]


def with_efficiency(values: Round) -> Round:
    """Adds the records per CPU-second and the CPU time per batch, as far as they are known."""
    if "cores" not in values:
        return values

    efficiency = {"records_per_cpu_second": values["records_per_second"] / values["cores"]}
    if values.get("batches_per_second"):
        efficiency["cpu_us_per_batch"] = values["cores"] / values["batches_per_second"] * 1e6
    return values | efficiency


class Run(TypedDict):
    date: str
    commit: str
    command: str
    machine: str


class Measurement(TypedDict):
    run: Run
    label: str
    rounds: list[Round]


class Results:
    """The results in one output directory."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "results.json"
        self.cases: dict[str, dict[str, Measurement]] = json.loads(self.path.read_text()) if self.path.exists() else {}

    def merge(self, case: str, system: str, label: str, run: Run, rounds: list[Round]) -> None:
        """Replaces one system's results for one case, and keeps all others."""
        rounded = [{metric: float(f"{value:.6g}") for metric, value in one.items()} for one in rounds]
        self.cases.setdefault(case, {})[system] = {"run": run, "label": label, "rounds": rounded}

    def save(self) -> None:
        def one_line(match: "re.Match[str]") -> str:
            return json.dumps(json.loads(match.group()))

        # Each round takes one line.
        text = re.sub(r'\{(\s*"[\w.]+": [-+.\de]+,?)+\s*\}', one_line, json.dumps(self.cases, indent=1, sort_keys=True))
        self.path.parent.mkdir(parents=True, exist_ok=True)
        temporary = self.path.with_suffix(".tmp")
        temporary.write_text(text + "\n")
        temporary.replace(self.path)

    def values(self, case: str, system: str, metric: str) -> list[float]:
        """Returns the metric's value in each round. The list is empty if the metric was not measured."""
        measurement = self.cases.get(case, {}).get(system)
        return [one[metric] for one in measurement["rounds"] if metric in one] if measurement else []

    def median(self, case: str, system: str, metric: str) -> float:
        """Returns the median over the rounds. Raises KeyError if the metric was not measured."""
        values = self.values(case, system, metric)
        if not values:
            raise KeyError(f"{case}: {system}: {metric}")
        return statistics.median(values)
