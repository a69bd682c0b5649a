"""Runs the benchmarks and generates their page. See bench/README.md."""

import argparse
import os
import platform
import resource
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import comparison
import floor
import partitions
import quorum
import scale
import shape
import stalled_disk
from catalog import CASES, SHAPE_LOADS, SYSTEMS
from clients import BatchShape
from cluster import proc_field
from report import GENERATED_FILES, PUBLISHED_DIR, write_pages
from results import ROOT, Results, Round, Run
from session import Session, print_round

STANDALONE_CASES: dict[str, Callable[[Session, str], list[Round]]] = {
    "brokers": scale.brokers,
    "broker-failure": scale.broker_failure,
    "expansion": scale.expansion,
    "threads": scale.threads,
    "long-link": partial(scale.long_link, batch=BatchShape(4, 250_000)),
    "long-link-5": partial(scale.long_link, batch=BatchShape(1, 1_000_000)),
    "stalled-disk": stalled_disk.measure,
    "metadata": quorum.metadata,
}
# The recorded command shows placeholders instead of these options' values, which are specific to one machine.
PLACEHOLDERS = {"--binary": "BINARY", "--compare-with": "OTHER", "--data-dir": "DIR", "--bootstrap-server": "HOST:PORT"}


def positive(convert: Callable[[str], float]) -> Callable[[str], float]:
    def positive_number(text: str) -> float:
        if convert(text) <= 0:
            raise ValueError(text)
        return convert(text)

    return positive_number


def argument_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="cargo xtask bench", description=__doc__, allow_abbrev=False)
    add, count, number = parser.add_argument, positive(int), positive(float)
    add("cases", nargs="*", metavar="CASE", help="cases to run (default: all)")
    add("--list", action="store_true", help="list the cases")
    add("--page", nargs="?", const=PUBLISHED_DIR, type=Path, metavar="DIR", help="only regenerate the page")
    add("--out", type=Path, default=ROOT / "target/bench", metavar="DIR", help="output (default: target/bench)")
    add("--rounds", type=count, default=3, help="rounds per system (default: 3)")
    add("--seconds", type=number, default=60, help="length of a round (default: 60)")
    add("--warm-up", type=float, default=120, metavar="SECONDS", help="Kafka's warm-up (default: 120)")
    add("--systems", metavar="NAME,..", help=f"systems to measure, from {', '.join(SYSTEMS)} (default: all available)")
    add("--binary", default=os.environ.get("THALWEG_CONFORMANCE_BINARY"), help="Thalweg binary (default: build it)")
    add("--compare-with", metavar="BINARY", help="another Thalweg binary, measured as the system `other`")
    add("--compare-name", default=SYSTEMS["other"].label, metavar="NAME", help="the other build's name on the page")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="broker config for the system `thalweg`")
    add("--bootstrap-server", metavar="HOST:PORT", help="run the client workloads against your own cluster")
    add("--data-dir", type=Path, default=ROOT / "target/bench-data", metavar="DIR", help="where nodes store their data")
    add("--keep-data", action="store_true", help="do not delete the data of the nodes, which can take minutes")
    add("--rate", type=number, default=10, metavar="MB/S", help="write rate of `openmessaging` (default: 10)")
    add("--gigabytes", type=number, default=1, help="data of the cases without a rate limit (default: 1)")
    add("--partitions", type=count, default=150_000, help="size of `partitions` (default: 150000)")
    add("--metadata-partitions", type=count, default=1_000_000, help="size of `metadata` (default: 1000000)")
    return parser


def check_options(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Rejects inconsistent options, and fills in the lists of cases, systems and settings."""
    if options.bootstrap_server:
        available = ["external"]
        if options.compare_with or options.set or "," in options.bootstrap_server:
            parser.error("--bootstrap-server takes one HOST:PORT, and cannot be used with --compare-with or --set")
    else:
        available = [name for name in SYSTEMS if name != "external" and (name != "other" or options.compare_with)]
        for binary in [options.binary] + [options.compare_with] * bool(options.compare_with):
            if not binary or not shutil.which(binary):
                parser.error(
                    f"the Thalweg binary {binary} is not an executable file; check --binary and --compare-with"
                )
    if options.compare_with and options.out.resolve() == PUBLISHED_DIR:
        parser.error("the published page does not compare Thalweg builds; use another --out with --compare-with")
    options.systems = options.systems.split(",") if options.systems else available
    if unknown := set(options.systems) - set(available):
        parser.error(f"unavailable systems: {', '.join(unknown)}; choose from {', '.join(available)}")
    runnable = [name for name, case in CASES.items() if set(case.systems) & set(options.systems)]
    if unknown := set(options.cases) - set(runnable):
        parser.error(f"unavailable cases: {', '.join(unknown)}; choose from {', '.join(runnable)}")
    options.cases = options.cases or runnable
    uses_floor = "floor" in options.systems and any("floor" in CASES[case].systems for case in options.cases)
    uses_shape = uses_floor or any(case in SHAPE_LOADS for case in options.cases)
    for program in [floor.BINARY] * uses_floor + [shape.BINARY] * uses_shape:
        if not program.exists():
            parser.error(f"{program.name} is not built; run `cargo build --release -p {program.name}`")
    if not all("=" in setting for setting in options.set):
        parser.error("--set takes KEY=VALUE")
    options.settings = dict(setting.split("=", 1) for setting in options.set)
    options.data_dir = options.data_dir.resolve()


def describe_run(options: argparse.Namespace) -> Run:
    def output(*command: str) -> str:
        return subprocess.run(command, cwd=ROOT, capture_output=True, text=True).stdout.strip()

    placeholders = PLACEHOLDERS | {"--out": "docs/bench" if options.out.resolve() == PUBLISHED_DIR else "DIR"}
    words = [part for word in sys.argv[1:] for part in (word.split("=", 1) if word.startswith("--") else [word])]
    words = [placeholders.get(previous, word) for previous, word in zip(["", *words], words)]
    changes = output("git", "status", "--porcelain", "--", ".", *(f":!{path}" for path in GENERATED_FILES))
    models = [line for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")]
    machine = [
        f"{len(os.sched_getaffinity(0))} cores ({models[0].split(': ')[1] if models else platform.machine()})",
        f"{proc_field('/proc/meminfo', 'MemTotal') / 2**20:.0f} GiB of memory",
        output("findmnt", "--first-only", "--noheadings", "--output", "FSTYPE", "--target", str(options.data_dir)),
        f"Linux {platform.release().split('-')[0]}",
        " ".join(output("java", "--version").split()[:2]),
    ]
    return {
        "date": time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime()),
        "commit": (output("git", "rev-parse", "--short", "HEAD") or "unknown") + " with local changes" * bool(changes),
        "command": shlex.join(["cargo", "xtask", "bench", *words]),
        "machine": ", ".join(machine),
    }


def run_cases(session: Session) -> None:
    comparison.run(session)
    for case, measure in STANDALONE_CASES.items():
        for system in session.systems(case):
            with session.attempt(f"{case} {system}"):
                rounds = measure(session, system)
                for values in rounds:
                    print_round(case, system, values)
                session.record(case, system, rounds)
    # These cases run last, because the file system stays busy after their files are deleted.
    partitions.run(session)


def main() -> None:
    parser = argument_parser()
    options = parser.parse_intermixed_args()
    if options.list:
        print("\n".join(f"{name:<18}{case.title}" for name, case in CASES.items()))
        return
    if options.page:
        if not (options.page / "results.json").exists():
            parser.error(f"{options.page} has no results.json; run the benchmarks with --out {options.page} first")
        write_pages(Results(options.page))
        return
    check_options(parser, options)
    options.data_dir.mkdir(parents=True, exist_ok=True)
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    # Treat SIGTERM like Ctrl-C, so that the nodes' data is deleted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # The clients' threads share one interpreter. By default, one could delay another's timestamp by 5 ms.
    sys.setswitchinterval(0.0005)
    session, started = Session(options, describe_run(options)), time.monotonic()
    run_cases(session)
    print(f"finished in {time.monotonic() - started:.0f} s: {options.out / 'README.md'}")
    if session.failures:
        sys.exit(f"failed: {', '.join(session.failures)}")


main()
