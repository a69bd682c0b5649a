"""The state that the cases of one invocation share."""

import traceback
from argparse import Namespace
from collections.abc import Iterator
from contextlib import contextmanager

from catalog import CASES, SYSTEMS
from cluster import Cluster
from network import ShapedNetwork
from report import write_pages
from results import Results, Round, Run


class Session:
    def __init__(self, options: Namespace, run: Run) -> None:
        self.options, self.run = options, run
        self.results = Results(options.out)
        self.failures: list[str] = []

    def systems(self, case: str) -> list[str]:
        """Returns the systems to measure in `case`, or none if the case is not selected."""
        is_selected = case in self.options.cases
        return [system for system in CASES[case].systems if is_selected and system in self.options.systems]

    def cluster(
        self, system: str, size: int, settings: dict[str, str] | None = None, network: ShapedNetwork | None = None
    ) -> Cluster:
        """Configures a cluster of `system`, without starting it."""
        build = SYSTEMS[system].build
        binary = {"thalweg": self.options.binary, "other": self.options.compare_with, "kafka": None}[build]
        overrides = self.options.settings if build == "thalweg" else {}
        cluster = Cluster(binary, self.options.data_dir, size, (settings or {}) | overrides, network)
        cluster.keep_data = self.options.keep_data
        return cluster

    def record(self, case: str, system: str, rounds: list[Round]) -> None:
        """Saves one system's results, so that they survive an interrupted run."""
        label = self.options.compare_name if system == "other" else SYSTEMS[system].label
        self.results.merge(case, system, label, self.run, rounds)
        self.results.save()
        write_pages(self.results)

    @contextmanager
    def attempt(self, step: str) -> Iterator[None]:
        """Reports a failure of the enclosed step, and lets the run continue unless it was interrupted."""
        try:
            yield
        except Exception as error:
            # Ctrl-C also stops the nodes, so the step's cleanup can fail and hide the interrupt.
            if follows_interrupt(error):
                raise KeyboardInterrupt from error

            print(f"{step} FAILED\n{traceback.format_exc()}", flush=True)
            self.failures.append(step)


def follows_interrupt(error: BaseException) -> bool:
    """Returns whether `error` was raised while a KeyboardInterrupt was being handled."""
    earlier = error.__context__
    while earlier is not None and not isinstance(earlier, KeyboardInterrupt):
        earlier = earlier.__context__

    return earlier is not None


def print_round(case: str, system: str, values: Round) -> None:
    metrics = [metric for metric in CASES[case].metrics if metric in values]
    print(f"{case} {system}:", *(f"{metric}={values[metric]:.4g}" for metric in metrics), flush=True)
