"""Compares results with DuckDB's, and collects the CPU times of the rounds."""

import math
import statistics
import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from typing import Any

from cluster import BenchError
from markdown import median_and_range, number

THALWEG, BASELINE, DUCKDB = "Thalweg", "baseline", "DuckDB"

Row = tuple[Any, ...]


class WrongResult(BenchError):
    """A result differs from DuckDB's."""


def check_rows(actual: Iterable[Row], expected: Iterable[Row]) -> None:
    """Raises WrongResult unless the rows are equal in some order. Floats may differ by rounding errors."""

    def in_order(rows: Counter[Row]) -> list[Row]:
        return sorted(rows.elements(), key=lambda row: [(type(value).__name__, value) for value in row])

    def is_close(one: Any, other: Any) -> bool:
        are_floats = isinstance(one, float) and isinstance(other, float)
        return math.isclose(one, other, rel_tol=1e-12) if are_floats else one == other

    def matches(one: Row, other: Row) -> bool:
        return len(one) == len(other) and all(map(is_close, one, other))

    found, wanted = Counter(actual), Counter(expected)
    if not wanted:
        raise BenchError("DuckDB's result is empty, so the comparison proves nothing; use more records")
    extra, missing = in_order(found - wanted), in_order(wanted - found)
    if len(extra) != len(missing) or not all(map(matches, extra, missing)):
        raise WrongResult(
            f"{len(missing)} of {wanted.total()} rows are missing, such as {missing[:2]}, "
            f"and {len(extra)} are unexpected, such as {extra[:2]}"
        )


class Measurements:
    """The CPU seconds of each round, by case and system. A case that fails once has no figures for that system."""

    def __init__(self) -> None:
        self.seconds: dict[tuple[str, str], list[float]] = defaultdict(list)
        self.failures: dict[tuple[str, str], str] = {}

    def run_round(self, index: int, case: str, systems: dict[str, Callable[[], float]]) -> None:
        """Measures each system once. Odd rounds reverse the order of the systems."""
        for system in list(systems)[:: -1 if index % 2 else 1]:
            if (case, system) in self.failures:
                continue
            try:
                seconds = systems[system]()
                self.seconds[case, system].append(seconds)
                outcome = f"{seconds:.3f} CPU seconds"
            except (BenchError, OSError) as error:
                self.failures[case, system] = "wrong" if isinstance(error, WrongResult) else "failed"
                self.seconds.pop((case, system), None)
                outcome = f"FAILED: {error}"
            print(f"round {index + 1}, {case}, {system}: {outcome}", file=sys.stderr, flush=True)

    def cell(self, case: str, system: str, scale: float = 1) -> str:
        """Formats the median and the range, or the kind of failure."""
        values = [seconds * scale for seconds in self.seconds[case, system]]
        return self.failures.get((case, system)) or median_and_range(values)

    def ratio(self, case: str, other: str) -> float | None:
        """Returns the median over the rounds of Thalweg's CPU time divided by that of `other`."""
        ratios = [ours / theirs for ours, theirs in zip(self.seconds[case, THALWEG], self.seconds[case, other])]
        return statistics.median(ratios) if ratios else None

    def comparison(self, case: str, other: str, scale: float = 1) -> list[str]:
        """Returns the table cells for Thalweg, for `other`, and for their ratio."""
        ratio = self.ratio(case, other)
        return [self.cell(case, THALWEG, scale), self.cell(case, other, scale), "" if ratio is None else number(ratio)]
