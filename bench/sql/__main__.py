"""Measures the CPU time of SQL queries, checks their results against DuckDB, and prints Markdown tables."""

import argparse
import itertools
import sys
import tempfile
from pathlib import Path

import cluster
import duckdb
from bounded import run_join, run_scans, run_spill
from idle import run_idle
from markdown import paragraph
from measurements import BASELINE, THALWEG, Measurements
from nexmark import QUERIES, run_nexmark
from results import ROOT

CASES = {"scans": run_scans, "join": run_join, "spill": run_spill, "nexmark": run_nexmark, "idle": run_idle}
# Each size option has a description, a default, and a default for --quick.
SIZES = {
    "rounds": ("rounds per system", 3, 1),
    "records": ("records of the scans", 2_000_000, 20_000),
    "memory_limit": ("statement memory limit of the spill case in MiB, a tenth of its topic", 32, 8),
    "events": ("Nexmark events", 1_000_000, 3_000),
    "time_limit": ("seconds after which the baseline's run of a Nexmark query is stopped", 30, 30),
    "views": ("idle views; three times as many are created", 100, 8),
    "idle_seconds": ("seconds for which the idle views are measured", 30, 1),
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask bench sql", description=__doc__, allow_abbrev=False)
    parser.add_argument("cases", nargs="*", help=f"any of {', '.join(CASES)}, or q0 to q22 (default: all)")
    parser.add_argument("--binary", required=True, help="a `thalweg` with `thalweg-sql` next to it (default: build it)")
    parser.add_argument("--baseline", help="an older `thalweg` to compare with in the cases join, nexmark and idle")
    parser.add_argument("--quick", action="store_true", help="use small sizes, to check only the results")
    for name, (description, default, quick) in SIZES.items():
        text = f"{description} (default: {default:,}; with --quick: {quick:,})"
        parser.add_argument("--" + name.replace("_", "-"), type=int, metavar="N", help=text)
    parser.add_argument("--seed", type=int, default=1, help="the seed of the Nexmark events")
    parser.add_argument("--data-dir", type=Path, default=ROOT / "target/bench-data", help="where to store the data")
    parser.add_argument("--first-port", type=int, default=21_000, help="the lowest port that the nodes listen on")
    options = parser.parse_args()
    for name, (_, default, quick) in SIZES.items():
        if getattr(options, name) is None:
            setattr(options, name, quick if options.quick else default)
        elif getattr(options, name) < 1:
            parser.error(f"--{name.replace('_', '-')} must be positive")
    if unknown := set(options.cases) - {*CASES, *QUERIES}:
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")
    selected = options.cases or list(CASES)
    options.queries = [query for query in QUERIES if query in selected or "nexmark" in selected]
    options.cases = [case for case in CASES if case in selected or case == "nexmark" and options.queries]
    options.builds = {THALWEG: options.binary} | ({BASELINE: options.baseline} if options.baseline else {})
    return options


def main() -> int:
    options, results = parse_options(), Measurements()
    cluster.candidate_ports = itertools.count(options.first_port)
    options.data_dir.mkdir(parents=True, exist_ok=True)
    print(
        paragraph(f"""Thalweg's CPU time includes the broker and the SQL process. Times are medians, with the range in
            parentheses, and ratios are medians of the ratios within a round. Rounds: {options.rounds}. Each result is
            compared with that of DuckDB {duckdb.__version__}.""")
    )
    for case in options.cases:
        with tempfile.TemporaryDirectory(prefix="sql-", dir=options.data_dir) as directory:
            print(f"\n{CASES[case](options, Path(directory).resolve(), results)}", flush=True)
    return 1 if results.failures else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except cluster.BenchError as error:
        sys.exit(f"the benchmark failed: {error}")
