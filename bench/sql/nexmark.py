"""Runs the Nexmark queries as persistent queries, one at a time, over topics that already hold all events."""

import json
import re
import statistics
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import ExitStack
from datetime import datetime, timezone
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import duckdb
import wire
from cluster import BenchError, wait_until
from markdown import number, paragraph, table
from measurements import BASELINE, THALWEG, Measurements, Row, WrongResult, check_rows
from nexmark_events import START_MS, TOPICS, write_events
from sql_node import IDLE_CORES, TIMEOUT_SECONDS, SqlNode, start_node

QUERIES = [f"q{index}" for index in range(23)]
# COUNT_DISTINCT takes quadratic time in the baseline, so both builds run these queries on fewer events.
BASELINE_MAX_EVENTS = {"q15": 10_000, "q16": 10_000}
POLL_SECONDS = 0.1
# Lag does not show records that wait in a state store, so the offsets must also stay unchanged for several commits.
SETTLE_SECONDS = 0.4
# A result that differs from DuckDB's is final after the node has been idle for this long.
STALL_SECONDS = 3


def read_script(name: str) -> dict[str, str]:
    """Returns the statements after each line such as `-- q3`. Those before the first have the key `declarations`."""
    parts = ["declarations", *re.split(r"^-- (q\d+)$", Path(__file__).with_name(name).read_text(), flags=re.M)]
    return {key: re.sub(r"^--.*\n", "", text, flags=re.M).strip() for key, text in zip(parts[::2], parts[1::2])}


def epoch_ms(value: datetime | str | int) -> int:
    if isinstance(value, str):
        value = datetime.fromisoformat(value.removesuffix("Z"))
    return round(value.replace(tzinfo=timezone.utc).timestamp() * 1000) if isinstance(value, datetime) else value


class ExpectedResult:
    """DuckDB's result of a query. Columns are matched by name, and those that only Thalweg has are ignored."""

    def __init__(self, relation: duckdb.DuckDBPyRelation) -> None:
        self.names = [name.lower() for name in relation.columns]
        converters = {"timestamp": epoch_ms, "decimal": float, "double": float}
        self.converters: list[Callable[[Any], Any] | None] = [converters.get(kind.id) for kind in relation.types]
        self.rows = self.normalize(self.names, relation.fetchall())

    def normalize(self, names: list[str], rows: list[Any]) -> list[Row]:
        columns = []
        for name, convert in zip(self.names, self.converters):
            if name not in names:
                raise BenchError(f"the result has no column {name}, only {names}")
            index = names.index(name)
            values = [row[index] for row in rows]
            columns.append([value if value is None else convert(value) for value in values] if convert else values)
        return list(zip(*columns))

    def check(self, node: SqlNode, source: str) -> None:
        check_rows(self.normalize(*node.select_over_http(f"SELECT * FROM {source};")), self.rows)


class Offsets(NamedTuple):
    ends: dict[wire.TopicPartition, int]
    committed: dict[str, dict[wire.TopicPartition, int]]


class Progress:
    """Follows the offsets of the node's persistent queries, and notes the node's CPU time when they last changed."""

    def __init__(self, node: SqlNode) -> None:
        self.node = node
        queries, streams, tables = node.execute("SHOW QUERIES; SHOW STREAMS; SHOW TABLES;")
        topics = {source["name"]: source["topic"] for source in streams["streams"] + tables["tables"]}
        self.ids = [query["id"] for query in queries["queries"]]
        self.sources = {one["consumerGroupId"]: {topics[name] for name in one["sources"]} for one in self.describe()}
        self.topics = set().union(*self.sources.values(), *(query["sinkKafkaTopics"] for query in queries["queries"]))
        self.offsets: Offsets | None = None
        self.cpu_seconds = node.cpu_seconds()
        self.deadline = time.monotonic() + TIMEOUT_SECONDS

    def describe(self) -> list[dict[str, Any]]:
        return [self.node.execute(f"EXPLAIN {query};")[0]["queryDescription"] for query in self.ids]

    def fetch_offsets(self) -> Offsets:
        prefixes = tuple(f"{group}-" for group in self.sources)
        with wire.connect(self.node.address) as connection:
            committed = {group: connection.committed_offsets(group) for group in self.sources}
            partitions = [
                key for key in connection.metadata(None)[1] if key[0] in self.topics or key[0].startswith(prefixes)
            ]
            return Offsets(connection.list_offsets(partitions), committed)

    def has_lag(self, offsets: Offsets) -> bool:
        for group, sources in self.sources.items():
            for (topic, index), end in offsets.ends.items():
                is_input = topic in sources or topic.startswith(f"{group}-") and not topic.endswith("-changelog")
                # A topic that a query writes ends with a transaction marker, which a reader need not commit.
                marker = 0 if topic in TOPICS else 1
                if is_input and offsets.committed[group].get((topic, index), 0) < end - marker:
                    return True
        return False

    def wait(self, settle_seconds: float) -> None:
        """Waits until the queries have had no lag for `settle_seconds`, or have stalled."""
        active_at = polled_at = time.monotonic()
        cpu_seconds = self.node.cpu_seconds()
        while polled_at < self.deadline:
            time.sleep(POLL_SECONDS)
            offsets = wait_until("the offsets of the query", self.fetch_offsets)
            idle_limit = cpu_seconds + IDLE_CORES * (time.monotonic() - polled_at)
            polled_at, cpu_seconds = time.monotonic(), self.node.cpu_seconds()
            if offsets != self.offsets:
                self.offsets, self.cpu_seconds, active_at = offsets, cpu_seconds, polled_at
            elif cpu_seconds > idle_limit:
                active_at = polled_at
            elif polled_at - active_at >= (STALL_SECONDS if self.has_lag(offsets) else settle_seconds):
                if errors := [error["errorMessage"] for one in self.describe() for error in one["queryErrors"]]:
                    raise BenchError(f"the query failed: {errors[0]}")
                return
        raise BenchError(f"the query did not finish in {TIMEOUT_SECONDS} s")


def measure(node: SqlNode, query: str, statements: str, expected: ExpectedResult) -> float:
    """Returns the node's CPU seconds from the first statement to the last commit."""
    node.wait_until_idle()
    before = node.cpu_seconds()
    try:
        node.execute(statements)
        progress = Progress(node)
        progress.wait(SETTLE_SECONDS)
        try:
            expected.check(node, query)
        except WrongResult:
            # The query may not have finished. In that case, its CPU time includes that of the first check.
            progress.wait(STALL_SECONDS)
            expected.check(node, query)
        return progress.cpu_seconds - before
    finally:
        node.execute("TERMINATE ALL;")


def load_events(node: SqlNode, directory: Path) -> None:
    for topic in ("person", "auction", "bid"):
        node.load(topic, directory / f"{topic}.json")
    # The side input is a table, whose rows need keys and must be older than the bids.
    lines = (directory / "side_input.json").read_text().splitlines()
    records = ({"key": str(json.loads(line)["key"]), "value": line, "timestamp": START_MS} for line in lines)
    node.create_topic("side_input")
    node.command("produce", "side_input", "--input", "json", stdin="\n".join(map(json.dumps, records)).encode())


def run_queries(options: Namespace, queries: list[str], events: int, directory: Path, results: Measurements) -> None:
    """Runs all rounds of `queries`. Each round has new nodes."""
    write_events(directory, events, options.seed)
    database, batch = duckdb.connect(), read_script("nexmark_duckdb.sql")
    database.execute(f"SET file_search_path = '{directory}'; {batch['declarations']}")
    expected = {query: ExpectedResult(database.sql(batch[query])) for query in queries}
    scripts = {THALWEG: read_script("nexmark.sql"), BASELINE: read_script(options.baseline_script)}
    for index in range(options.rounds):
        with ExitStack() as stack:
            nodes = {}
            for system, binary in options.builds.items():
                nodes[system] = stack.enter_context(start_node(binary, options.data_dir))
                load_events(nodes[system], directory)
                nodes[system].execute(scripts[system]["declarations"])
            for query in queries:
                systems = {
                    system: partial(measure, node, query, scripts[system][query], expected[query])
                    for system, node in nodes.items()
                    if system == THALWEG or query in scripts[system]
                }
                results.run_round(index, query, systems)


def run_nexmark(options: Namespace, directory: Path, results: Measurements) -> str:
    limits = BASELINE_MAX_EVENTS if options.baseline else {}
    sizes = {query: min(options.events, limits.get(query, options.events)) for query in options.queries}
    for events in sorted(set(sizes.values())):
        run_queries(options, [query for query in sizes if sizes[query] == events], events, directory, results)
    header = ["Nexmark query", "events", "Thalweg, CPU µs per event", "baseline, CPU µs per event", "ratio"]
    rows = [[query, f"{size:,}", *results.comparison(query, BASELINE, 1e6 / size)] for query, size in sizes.items()]
    right = sum((query, THALWEG) not in results.failures for query in sizes)
    summary = f"{right} of {len(sizes)} Nexmark results equal DuckDB's."
    if ratios := [ratio for query in sizes if (ratio := results.ratio(query, BASELINE))]:
        summary += f""" Over the {len(ratios)} queries that both builds answer correctly, the geometric mean of the
            ratios is {number(statistics.geometric_mean(ratios))}."""
    return f"{table(header, rows)}\n\n{paragraph(summary)}"
