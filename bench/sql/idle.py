"""Measures what views cost while no records arrive, and how the time of CREATE grows with their number."""

import statistics
import time
from argparse import Namespace
from collections import defaultdict
from functools import partial
from pathlib import Path

import wire
from cluster import wait_until
from markdown import median_and_range, number, table
from measurements import BASELINE, THALWEG, Measurements, WrongResult
from nexmark import generate_events, load_events
from sql_node import TIMEOUT_SECONDS, SqlNode, start_node
from view_results import ExpectedResult

CASE = "idle"
SYSTEMS = [THALWEG, BASELINE]
EVENTS = 2_000
# The views that exist at the end, as a multiple of those that are idle.
CREATED_PER_IDLE_VIEW = 3
TIMED_VIEWS = 10
# A query keeps working for up to 10 seconds after its last record, until its partitions count as idle.
SETTLE_SECONDS_MAX = 15

# Each view is a pair of queries, for Thalweg and for DuckDB. `{}` stands for a number that makes the view unique.
FILTER = "SELECT auction, price FROM bid WHERE price > {}"
AGGREGATE = "SELECT bidder, count(*) AS bids, sum(price) AS total FROM bid WHERE price > {} GROUP BY bidder"
JOIN = "SELECT a.id, p.name FROM auction a JOIN person p ON a.seller = p.id WHERE a.reserve > {}"
WINDOW = "SELECT auction, count(*) AS bids FROM bid WINDOW TUMBLING (SIZE 10 SECONDS) WHERE price > {} GROUP BY auction"
BATCH_WINDOW = "SELECT auction, count(*) AS bids FROM bid WHERE price > {} GROUP BY auction, window_start(dateTime, 10)"
VIEWS = [(FILTER, FILTER), (AGGREGATE, AGGREGATE), (JOIN, JOIN), (WINDOW, BATCH_WINDOW)]

# The values of each round, by table row and system.
Figures = dict[str, dict[str, list[float]]]


def view_queries(index: int) -> list[str]:
    return [query.format(1_000 + index) for query in VIEWS[index % len(VIEWS)]]


def create_views(node: SqlNode, indexes: range) -> list[float]:
    """Returns the milliseconds that each CREATE took."""
    times_ms = []
    for index in indexes:
        query, _ = view_queries(index)
        started = time.monotonic()
        node.execute(f"CREATE MATERIALIZED VIEW v{index} AS {query};")
        times_ms.append(1000 * (time.monotonic() - started))
    return times_ms


def wait_for_results(node: SqlNode, expected: list[ExpectedResult]) -> None:
    """Waits until every view is right, so that a view cannot be cheap by not running."""

    def is_right(index: int) -> bool:
        try:
            expected[index].check(node, f"v{index}")
        except WrongResult:
            return False
        return True

    for index in range(len(expected)):
        wait_until(f"the result of view v{index}", partial(is_right, index), TIMEOUT_SECONDS, interval=0.5)


def count_topics(node: SqlNode) -> int:
    """Returns the number of topics, apart from those of the broker and the SQL service, which start with `_`."""
    with wire.connect(node.address) as connection:
        return len({topic for topic, _ in connection.metadata(None)[1] if not topic.startswith("_")})


def percent_of_a_core(node: SqlNode, seconds: int) -> float:
    time.sleep(min(seconds, SETTLE_SECONDS_MAX))

    started = time.monotonic()
    before = node.cpu_seconds()
    time.sleep(seconds)
    return 100 * (node.cpu_seconds() - before) / (time.monotonic() - started)


def measure(
    options: Namespace, directory: Path, expected: list[ExpectedResult], figures: Figures, system: str
) -> float:
    """Adds the figures of one round on a new node, and returns the CPU seconds of the idle period."""
    idle_views = len(expected)
    all_views = CREATED_PER_IDLE_VIEW * idle_views

    with start_node(options.builds[system], options.data_dir) as node:
        load_events(node, directory)
        source_topics = count_topics(node)
        without_views = percent_of_a_core(node, max(options.idle_seconds // 2, 1))

        times_ms = create_views(node, range(idle_views))
        wait_for_results(node, expected)
        with_views = percent_of_a_core(node, options.idle_seconds)
        internal_topics = count_topics(node) - source_topics - idle_views

        times_ms += create_views(node, range(idle_views, all_views))

    values = {
        f"CPU with {idle_views} idle views, % of a core": with_views,
        "CPU without views, % of a core": without_views,
        "CPU that the views add, % of a core": max(with_views - without_views, 0),
        f"internal topics of {idle_views} views": internal_topics,
        f"CREATE of the first {TIMED_VIEWS} views, median ms": statistics.median(times_ms[:TIMED_VIEWS]),
        f"CREATE of the last {TIMED_VIEWS} of {all_views}, median ms": statistics.median(times_ms[-TIMED_VIEWS:]),
    }
    for name, value in values.items():
        figures[name][system].append(value)

    return with_views / 100 * options.idle_seconds


def run_idle(options: Namespace, directory: Path, results: Measurements) -> str:
    database = generate_events(directory, EVENTS, options.seed)
    expected = [ExpectedResult(database, view_queries(index)[1], directory) for index in range(options.views)]

    figures: Figures = defaultdict(lambda: defaultdict(list))
    systems = {system: partial(measure, options, directory, expected, figures, system) for system in options.builds}
    for index in range(options.rounds):
        results.run_round(index, CASE, systems)

    rows = []
    for name, values in figures.items():
        cells = [results.failures.get((CASE, system)) or median_and_range(values[system]) for system in SYSTEMS]
        ratios = [ours / theirs for ours, theirs in zip(values[THALWEG], values[BASELINE]) if theirs]
        rows.append([name, *cells, number(statistics.median(ratios)) if ratios else ""])
    return table(["many views", *SYSTEMS, "ratio"], rows)
