"""Generates the results page and its plots, and the blocks of other pages that quote it."""

from pathlib import Path

from catalog import CASES, SYSTEMS
from markdown import NOT_MEASURED, case_link, median_and_range, number, paragraph, replace_block, table
from plot import latency_plot
from results import ROOT, Results
from sizing import capacity_model

PUBLISHED_DIR = ROOT / "docs/bench"
GENERATED_FILES = ["docs/bench", "README.md", "docs/book/sizing.md"]
SUMMARY_SYSTEMS = ["thalweg", "kafka-fsync", "thalweg-pagecache", "kafka"]
SUMMARY_ROWS = [
    ("keyed", "cores", "CPU, 50,000 keyed records/s on 200 partitions", "cores"),
    ("keyed", "end_to_end_p99", "End-to-end p99, the same keyed records", "ms"),
    ("ordinary-2000", "cores", "CPU, 2,000 records/s on 200 partitions", "cores"),
    ("openmessaging", "cores", "CPU, OpenMessaging workload", "cores"),
    ("openmessaging", "end_to_end_p99", "End-to-end p99, OpenMessaging workload", "ms"),
    ("openmessaging", "memory_mb", "Memory, OpenMessaging workload", "MB"),
    ("max-throughput", "mb_per_second", "Maximum throughput of a burst", "MB/s"),
]

INTRODUCTION = """\
# Benchmarks

This page compares Thalweg with Apache Kafka 4.4.0, and shows how Thalweg scales with partitions and brokers.
`cargo xtask bench` generates it from [results.json](results.json), which has every round. Each case names the command,
commit and machine that produced it. `bench/README.md` explains how to run the benchmarks on your own machines.

## Scope and limits

All nodes and clients of a case share one machine, one disk and one page cache. The published results come from a
virtual machine with two cores.

Two shared cores **can** show:

- How much CPU time and memory each broker needs for the same work, and how that grows with partitions and brokers.
- Whether work is spread evenly over brokers and threads, and whether a protocol waits for round trips.
- Whether a cluster stays available while it grows or loses a node.

They **cannot** show:

- The throughput or latency of a production cluster. Clients and brokers compete for the cores, so a broker that needs
  more CPU also gets worse latency here. With spare cores, the differences in latency and throughput will be smaller.
- Contention between many cores, or the effects of real networks and separate disks. Three replicas sync to one virtual
  disk, whose host may also cache data that the guest has evicted.
- Kafka at its best. It runs with the JVM flags of its start script, including a 1 GiB heap, and is not tuned.
- Behavior over hours or days, such as retention, compaction and a full page cache.

## Method

- **Clusters** have three nodes that are both brokers and controllers, unless a case says otherwise. Topics have three
  replicas and `min.insync.replicas=2`. Producers use `acks=all`, without TLS, and without compression unless a case
  says otherwise.
- **Durability** differs by default: Thalweg acknowledges a record once it is on disk, and Kafka once it is in the page
  cache. For a like-for-like comparison, Kafka also runs with `flush.messages=1`, and Thalweg with
  `durability=pagecache`.
- **Values** are medians over the rounds, followed by the lowest and the highest round. In the comparisons with Kafka,
  the systems take turns in each round while the other clusters are idle.
- **Latency** is measured with an open-loop load, from the time at which a record was due to be sent. Publish latency
  ends at the acknowledgement, and end-to-end latency when the consumer has the record. Both include the producer's
  linger time. A round fails unless the numbers of records sent, acknowledged and consumed are equal.
- **CPU** is the user and system time of all nodes together, from the kernel. It excludes the kernel's own threads, such
  as those for writeback. **Memory** is the nodes' total anonymous resident memory.
- **Bytes written to disk** are those of all replicas, as the block device counts them, from before a round until the
  page cache has been written back after it.
- **The bare program** has the design of Thalweg's data path, but no Kafka protocol, validation, indexes or quorum. It
  shows what the network, the threads and the syncs alone cost on the machine.
- **Warm-up.** Kafka's JVMs first run the same workloads, for 120 s unless the command sets `--warm-up`, and stay up for
  all cases. Each case lists Kafka's CPU usage by round, so that you can see whether it was still falling.
- **Order.** A cluster keeps its memory from earlier cases of the same command.
- **Build.** Without `--binary`, the command measures the executable that the packages contain. In the published
  results, `BINARY` is that executable too."""


def labels(results: Results, case: str) -> dict[str, str]:
    measured = results.cases.get(case, {})
    return {system: measured[system]["label"] for system in SYSTEMS if system in measured}


def plotted_labels(results: Results, case: str) -> dict[str, str]:
    """Returns the labels of the systems whose latency was measured."""
    return {name: label for name, label in labels(results, case).items() if results.values(case, name, "publish_p99")}


def has_plot(results: Results, case: str) -> bool:
    return "publish_p99" in CASES[case].metrics and bool(plotted_labels(results, case))


def warm_up_evidence(results: Results, case: str) -> list[str]:
    rows = []
    for system, label in labels(results, case).items():
        if compiling := results.values(case, system, "jit_cores"):
            cores = results.values(case, system, "cores")
            series = [", ".join(map(number, values)) for values in (cores, compiling)]
            rows.append([label, *series, f"{cores[-1] / cores[0] - 1:+.0%}"])
    header = ["Warm-up check", "CPU by round, cores", "JIT compilers' part, cores", "Last round against first"]
    return [table(header, rows)] if rows else []


def conditions(results: Results, case: str) -> list[str]:
    """Describes each run that contributed to a case."""
    runs: dict[str, list[str]] = {}
    for system, label in labels(results, case).items():
        run, rounds = results.cases[case][system]["run"], len(results.cases[case][system]["rounds"])
        text = f"Measured in {rounds} round{'s' * (rounds > 1)} on {run['date']}, at commit {run['commit']}. "
        text = paragraph(f"{text}Machine: {run['machine']}.") + f"\n\n```text\n{run['command']}\n```"
        runs.setdefault(text, []).append(label)
    return [f"**{'; '.join(names)}:**\n{text}" if len(runs) > 1 else text for text, names in runs.items()]


def case_section(results: Results, name: str) -> list[str]:
    case, systems = CASES[name], labels(results, name)
    blocks = [f"## {case.title}", paragraph(case.description)]
    if not systems:
        return [*blocks, f"This case has no results yet. Run `cargo xtask bench {name}`."]
    rows = [
        [label, *(median_and_range(results.values(name, system, metric)) for system in systems)]
        for metric, label in case.metrics.items()
    ]
    blocks.append(table(["", *systems.values()], [row for row in rows if any(row[1:])]))
    if has_plot(results, name):
        blocks.append(f"![Publish and end-to-end latency by percentile]({name}.svg)")
    return blocks + warm_up_evidence(results, name) + conditions(results, name)


def results_page(results: Results) -> str:
    blocks = [INTRODUCTION]
    for case in CASES:
        blocks += case_section(results, case)
    return "\n\n".join(blocks) + "\n"


def summary(results: Results, page: str) -> str:
    """Returns the rows that the README quotes. `page` is its path to the results page."""

    def cell(case: str, system: str, metric: str, unit: str) -> str:
        is_measured = results.values(case, system, metric)
        return f"{number(results.median(case, system, metric))} {unit}" if is_measured else NOT_MEASURED

    rows = [
        [case_link(text, case, page), *(cell(case, system, metric, unit) for system in SUMMARY_SYSTEMS)]
        for case, metric, text, unit in SUMMARY_ROWS
    ]
    return table(["Three nodes", *(SYSTEMS[system].label for system in SUMMARY_SYSTEMS)], rows)


def partition_summary(results: Results) -> str:
    if not results.values("partitions", "thalweg", "partitions"):
        return "The `partitions` case has no results yet."
    metrics = ["partitions", "idle_cores", "create_topic_ms", "new_leaders_seconds", "in_sync_seconds"]
    row = [number(results.median("partitions", "thalweg", metric)) for metric in metrics]
    return table([CASES["partitions"].metrics[metric] for metric in metrics], [row], text_columns=0)


def render_pages(results: Results) -> dict[Path, str]:
    """Returns the content of every generated file. Only the results in docs/bench are quoted by other pages."""
    directory = results.path.parent.resolve()
    pages = {directory / "README.md": results_page(results)}
    for case in CASES:
        if has_plot(results, case):
            pages[directory / f"{case}.svg"] = latency_plot(results, case, plotted_labels(results, case))
    if directory == PUBLISHED_DIR:
        for name, block, content in [
            ("README.md", "the benchmark summary", summary(results, "docs/bench/README.md")),
            ("docs/book/sizing.md", "the partition costs", partition_summary(results)),
            ("docs/book/sizing.md", "the capacity model", capacity_model(results)),
        ]:
            path = ROOT / name
            pages[path] = replace_block(pages.get(path) or path.read_text("utf-8"), block, content)
    return pages


def write_pages(results: Results) -> None:
    for path, content in render_pages(results).items():
        path.write_text(content, "utf-8")
