"""Runs the Nexmark queries as materialized views, one at a time, over topics that already hold all events."""

import json
import re
import statistics
import time
from argparse import Namespace
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import duckdb
import wire
from cluster import BenchError, wait_until
from markdown import number, paragraph, table
from measurements import BASELINE, THALWEG, Measurements, WrongResult
from nexmark_events import START_MS, TOPICS, write_events
from sql_node import IDLE_CORES, TIMEOUT_SECONDS, SqlNode, start_node
from view_results import ExpectedResult

QUERIES = [f"q{index}" for index in range(23)]
POLL_SECONDS = 0.1
# Lag does not show records that wait in a state store, so the offsets must also stay unchanged for several commits.
SETTLE_SECONDS = 0.4
# A result that differs from DuckDB's is final after the node has been idle for this long.
STALL_SECONDS = 3


def read_script(name: str) -> dict[str, str]:
    """Returns the statements after each line such as `-- q3`. Those before the first have the key `declarations`."""
    parts = ["declarations", *re.split(r"^-- (q\d+)$", Path(__file__).with_name(name).read_text(), flags=re.M)]
    return {key: re.sub(r"^--.*\n", "", text, flags=re.M).strip() for key, text in zip(parts[::2], parts[1::2])}


class TimeLimitReached(Exception):
    """A view did not catch up within the time limit."""


class Offsets(NamedTuple):
    ends: dict[wire.TopicPartition, int]
    committed: dict[str, dict[wire.TopicPartition, int]]


class Progress:
    """Follows the offsets of the node's persistent queries, and notes the node's CPU time when they last changed.

    This is for builds without REFRESH MATERIALIZED VIEW.
    """

    def __init__(self, node: SqlNode, time_limit: int) -> None:
        self.node = node
        queries, streams, tables = node.execute("SHOW QUERIES; SHOW STREAMS; SHOW TABLES;")
        topics = {source["name"]: source["topic"] for source in streams["streams"] + tables["tables"]}
        self.ids = [query["id"] for query in queries["queries"]]
        self.sources = {one["consumerGroupId"]: {topics[name] for name in one["sources"]} for one in self.describe()}
        self.topics = set().union(*self.sources.values(), *(query["sinkKafkaTopics"] for query in queries["queries"]))
        self.offsets: Offsets | None = None
        self.cpu_seconds = node.cpu_seconds()
        self.deadline = time.monotonic() + time_limit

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
        raise TimeLimitReached


def finish_by_refresh(node: SqlNode, query: str, expected: ExpectedResult, time_limit: int) -> float:
    """Checks a view when it has caught up, and returns the node's CPU time at that moment."""
    with node.connect_postgres(time_limit) as connection:
        try:
            connection.query(f"REFRESH MATERIALIZED VIEW {query}")
        except TimeoutError:
            raise TimeLimitReached from None
    cpu_seconds = node.cpu_seconds()

    expected.check(node, query)
    return cpu_seconds


def finish_by_offsets(node: SqlNode, query: str, expected: ExpectedResult, time_limit: int) -> float:
    """Does the same as `finish_by_refresh` on a build without REFRESH."""
    progress = Progress(node, time_limit)
    progress.wait(SETTLE_SECONDS)

    before_check = node.cpu_seconds()
    with suppress(WrongResult):
        expected.check(node, query)
        return progress.cpu_seconds

    # The query may not have finished. The first check is not part of its cost.
    check_seconds = node.cpu_seconds() - before_check
    progress.deadline = time.monotonic() + TIMEOUT_SECONDS
    progress.wait(STALL_SECONDS)

    expected.check(node, query)
    return max(progress.cpu_seconds - check_seconds, before_check)


class Runner:
    """Runs the queries on one build."""

    def __init__(self, node: SqlNode, system: str, options: Namespace, stopped: set[str]) -> None:
        self.node = node
        self.is_baseline = system == BASELINE
        self.time_limit = options.time_limit if self.is_baseline else TIMEOUT_SECONDS
        self.finish = finish_by_refresh if node.has_refresh() else finish_by_offsets
        # The queries that the baseline did not finish within its time limit.
        self.stopped = stopped

    def measure(self, query: str, statement: str, expected: ExpectedResult) -> float:
        """Returns the node's CPU seconds from CREATE until the view has caught up, or until the baseline is stopped."""
        self.node.wait_until_idle()
        before = self.node.cpu_seconds()
        self.node.execute(statement)

        try:
            return self.finish(self.node, query, expected, self.time_limit) - before
        except TimeLimitReached:
            if not self.is_baseline:
                raise BenchError(f"the query did not finish in {self.time_limit} s") from None
            self.stopped.add(query)
            return self.node.cpu_seconds() - before
        finally:
            self.node.execute(f"DROP MATERIALIZED VIEW {query};")


def generate_events(directory: Path, count: int, seed: int) -> duckdb.DuckDBPyConnection:
    """Writes the events to `directory`, and returns a database with a table for each topic."""
    write_events(directory, count, seed)

    database = duckdb.connect()
    database.execute(f"SET file_search_path = '{directory}'; {read_script('nexmark_duckdb.sql')['declarations']}")
    return database


def load_events(node: SqlNode, directory: Path) -> None:
    """Fills the topics, and declares their streams and table."""
    for topic in ("person", "auction", "bid"):
        node.load(topic, directory / f"{topic}.json")

    # The side input is a table, whose rows need keys.
    lines = (directory / "side_input.json").read_text().splitlines()
    records = ({"key": str(json.loads(line)["key"]), "value": line, "timestamp": START_MS} for line in lines)
    node.create_topic("side_input")
    node.command("produce", "side_input", "--input", "json", stdin="\n".join(map(json.dumps, records)).encode())

    node.execute(read_script("nexmark.sql")["declarations"])


def run_nexmark(options: Namespace, directory: Path, results: Measurements) -> str:
    database = generate_events(directory, options.events, options.seed)
    views = read_script("nexmark.sql")
    batch_queries = read_script("nexmark_duckdb.sql")
    stopped: set[str] = set()

    with ExitStack() as stack:
        runners = {}
        for system, binary in options.builds.items():
            node = stack.enter_context(start_node(binary, options.data_dir))
            load_events(node, directory)
            runners[system] = Runner(node, system, options, stopped)

        for query in options.queries:
            expected = ExpectedResult(database, batch_queries[query], directory)
            systems = {name: partial(runner.measure, query, views[query], expected) for name, runner in runners.items()}
            for index in range(options.rounds):
                results.run_round(index, query, systems)

    return report(options, results, stopped)


def report(options: Namespace, results: Measurements, stopped: set[str]) -> str:
    rows = []
    for query in options.queries:
        ours, theirs, ratio = results.comparison(query, BASELINE, 1e6 / options.events)
        if query in stopped and ratio:
            theirs = f"at least {theirs}"
            ratio = f"at most {ratio}"
        rows.append([query, ours, theirs, ratio])

    right = sum((query, THALWEG) not in results.failures for query in options.queries)
    summary = f"{right} of {len(options.queries)} Nexmark results equal DuckDB's."

    ratios = {query: ratio for query in options.queries if (ratio := results.ratio(query, BASELINE))}
    unfinished = [query for query in ratios if query in stopped]
    if ratios:
        mean = number(statistics.geometric_mean(ratios.values()))
        summary += f""" Over the {len(ratios)} queries that both builds accept and neither gets wrong, the geometric
            mean of the ratios is {"at most" if unfinished else ""} {mean}."""
    if unfinished:
        summary += f""" The baseline was stopped after {options.time_limit} s in {", ".join(unfinished)}. Its CPU time
            until then is a lower bound, and its result was not checked."""

    title = f"Nexmark query, {options.events:,} events"
    header = [title, "Thalweg, CPU µs per event", "baseline, CPU µs per event", "ratio"]
    return f"{table(header, rows)}\n\n{paragraph(summary)}"
