"""The cases for bounded queries. They run through the PostgreSQL port, and every result is compared with DuckDB's."""

import csv
import time
from argparse import Namespace
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import duckdb
from cluster import BenchError
from markdown import table
from measurements import BASELINE, DUCKDB, THALWEG, Measurements, Row, WrongResult, check_rows
from sql_node import SqlNode, start_node

ORDER_COLUMNS = {
    "id": "BIGINT",
    "customer": "STRING",
    "region": "STRING",
    "amount": "BIGINT",
    "weight": "DOUBLE",
    "note": "STRING",
}
# Multiplying by a prime scatters the customers, and gives each the same number of orders.
ORDERS = """
    SELECT i AS id, 'customer-' || i * 7919 % {customers} AS customer, 'region-' || hash(i, 1) % 100 AS region,
        (hash(i, 2) % 1000000)::BIGINT AS amount, hash(i, 3) % 10000 / 100 AS weight, md5(i::STRING) AS note
    FROM range({records}) AS numbers(i)"""
JOIN_ROWS = 5_000
JOIN = "SELECT count(*), sum(a.amount * b.amount) FROM a JOIN b ON a.id = b.id"
# Each visitor has two records, half a topic apart, so the groups are several times larger than the memory limit. The
# outer query reduces them to sums that change if a group is lost, split or merged.
VISITS = "SELECT sha256((i % {visitors})::STRING) AS visitor, i % 997 AS amount FROM range({visitors} * 2) AS n(i)"
MIN_VISIT_BYTES = 89
SPILL = """
    SELECT count(*), min(n), max(n), sum(total), sum(total * total), min(visitor), max(visitor)
    FROM (SELECT visitor, count(*) AS n, sum(amount) AS total FROM visits GROUP BY visitor) AS visitors"""


class Dataset:
    """A file of JSON lines that DuckDB reads through a view, and a node reads from a topic of the same name."""

    def __init__(self, database: duckdb.DuckDBPyConnection, path: Path, columns: dict[str, str], rows: str) -> None:
        self.name, self.path, self.columns = path.stem, path, columns
        database.execute(f"COPY ({rows}) TO '{path}' (FORMAT json)")
        # Declared columns spare DuckDB the inference of types.
        source = f"read_json('{path}', format = 'newline_delimited', columns = {columns})"
        database.execute(f"CREATE VIEW {self.name} AS FROM {source}")

    def load_into(self, node: SqlNode) -> None:
        node.load(self.name, self.path)
        columns = ", ".join(f"{name} {kind}" for name, kind in self.columns.items())
        node.execute(f"CREATE STREAM {self.name} ({columns}) WITH (KAFKA_TOPIC='{self.name}', VALUE_FORMAT='JSON');")


def measure_duckdb(database: duckdb.DuckDBPyConnection, query: str, output: Path) -> float:
    """Writes the result as text, as the node does, without the cost of creating Python objects."""
    before = time.process_time()
    database.execute(f"COPY ({query}) TO '{output}' (FORMAT csv, HEADER false)")
    return time.process_time() - before


def expected_rows(database: duckdb.DuckDBPyConnection, query: str, output: Path) -> list[Row]:
    measure_duckdb(database, query, output)
    with output.open(newline="") as lines:
        return [tuple(row) for row in csv.reader(lines)]


def measure_node(node: SqlNode, query: str, expected: list[Row], memory_limit: str | None = None) -> float:
    with node.connect_postgres() as connection:
        if memory_limit:
            connection.query(f"SET statement_memory_limit = '{memory_limit}'")
            if connection.query("SHOW statement_memory_limit") != [(memory_limit,)]:
                raise BenchError("the node did not apply statement_memory_limit")
        node.wait_until_idle()
        before = node.cpu_seconds()
        rows = connection.query(query)
        seconds = node.cpu_seconds() - before
    check_rows(rows, expected)
    if "ORDER BY" in query and rows != expected:
        raise WrongResult("the rows are in the wrong order")
    return seconds


def run_scans(options: Namespace, directory: Path, results: Measurements) -> str:
    database, output, customers = duckdb.connect(), directory / "result.csv", options.records // 10
    rows = ORDERS.format(records=options.records, customers=customers)
    orders = Dataset(database, directory / "orders.json", ORDER_COLUMNS, rows)
    queries = {
        "count": "SELECT count(*) FROM orders",
        "100 groups": "SELECT region, count(*), sum(amount) FROM orders GROUP BY region",
        f"{customers:,} groups": "SELECT customer, count(*), sum(amount) FROM orders GROUP BY customer",
        "top 10": "SELECT id, customer, amount FROM orders ORDER BY amount DESC, id LIMIT 10",
    }
    with start_node(options.binary, options.data_dir) as node:
        orders.load_into(node)
        for case, query in queries.items():
            systems = {
                THALWEG: partial(measure_node, node, query, expected_rows(database, query, output)),
                DUCKDB: partial(measure_duckdb, database, query, output),
            }
            for index in range(options.rounds):
                results.run_round(index, case, systems)
    title = f"{options.records:,} JSON records, {orders.path.stat().st_size / 1e6:.0f} MB"
    cells = [[case, *results.comparison(case, DUCKDB)] for case in queries]
    return table([title, "Thalweg, CPU seconds", "DuckDB, CPU seconds", "ratio"], cells)


def run_join(options: Namespace, directory: Path, results: Measurements) -> str:
    database, case = duckdb.connect(), f"{JOIN_ROWS:,} by {JOIN_ROWS:,} rows"
    rows = "SELECT 'order-' || i * {0} % {1} AS id, i AS amount FROM range({1}) AS numbers(i)"
    columns = {"id": "STRING", "amount": "BIGINT"}
    sides = [
        Dataset(database, directory / f"{name}.json", columns, rows.format(step, JOIN_ROWS))
        for name, step in [("a", 1), ("b", 7919)]
    ]
    expected, systems = expected_rows(database, JOIN, directory / "result.csv"), {}
    with ExitStack() as nodes:
        for system, binary in options.builds.items():
            node = nodes.enter_context(start_node(binary, options.data_dir))
            for side in sides:
                side.load_into(node)
            systems[system] = partial(measure_node, node, JOIN, expected)
        for index in range(options.rounds):
            results.run_round(index, case, systems)
    header = ["equality join", "Thalweg, CPU seconds", "baseline, CPU seconds", "ratio"]
    return table(header, [[case, *results.comparison(case, BASELINE)]])


def run_spill(options: Namespace, directory: Path, results: Measurements) -> str:
    database, visitors = duckdb.connect(), 10 * options.memory_limit * 2**20 // (2 * MIN_VISIT_BYTES) + 1
    columns = {"visitor": "STRING", "amount": "BIGINT"}
    visits = Dataset(database, directory / "visits.json", columns, VISITS.format(visitors=visitors))
    expected = expected_rows(database, SPILL, directory / "result.csv")
    case = f"{visitors:,} groups, {visits.path.stat().st_size / 2**20:.0f} MiB of JSON"
    memory_limit = f"{options.memory_limit}MB"
    with start_node(options.binary, options.data_dir) as node:
        visits.load_into(node)
        results.run_round(0, case, {THALWEG: partial(measure_node, node, SPILL, expected, memory_limit)})
    header = [f"grouping with a memory limit of {options.memory_limit} MiB", "Thalweg, CPU seconds"]
    return table(header, [[case, results.cell(case, THALWEG)]])
