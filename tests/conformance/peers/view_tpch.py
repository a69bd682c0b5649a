"""Creates the 22 TPC-H queries as materialized views, changes their tables, and compares them with PostgreSQL.

The rows and the unchanged query text come from DuckDB's tpch extension. view_checks.py defines the outcomes. The run
fails unless every view is right. This checks results, and is not a TPC-H benchmark. Needs pg8000, confluent-kafka and
the packages in tpch.txt.
"""

import argparse
import collections
import importlib.resources
import random
import sys

import duckdb

sys.dont_write_bytecode = True
import sql_servers
import view_checks
from sql_diff import Failure
from sql_servers import Record, Table

KEYS = {
    "region": ("r_regionkey",),
    "nation": ("n_nationkey",),
    "supplier": ("s_suppkey",),
    "customer": ("c_custkey",),
    "part": ("p_partkey",),
    "partsupp": ("ps_partkey", "ps_suppkey"),
    "orders": ("o_orderkey",),
    "lineitem": ("l_orderkey", "l_linenumber"),
}
TYPES = {"INTEGER": "int", "BIGINT": "bigint", "VARCHAR": "text", "DATE": "date", "DECIMAL(15,2)": "decimal(15, 2)"}
# The share of a table's rows that each kind of change affects.
CHANGED_SHARE = 0.05


def open_generator(scale):
    package = importlib.resources.files("duckdb_extension_tpch")
    database = duckdb.connect()
    database.load_extension(str(package / "extensions" / f"v{duckdb.__version__}" / "tpch.duckdb_extension"))
    database.execute(f"CALL dbgen(sf = {scale})")
    return database


def read_table(database, name):
    """Returns a table's definition and its records."""
    relation = database.sql(f"SELECT * FROM {name} ORDER BY ALL")
    columns = {column: TYPES[str(kind)] for column, kind in zip(relation.columns, relation.types)}
    table = Table(name, columns, KEYS[name], "TABLE", name)

    rows = [dict(zip(columns, values)) for values in relation.fetchall()]
    return table, [Record(tuple(row[column] for column in table.key), row) for row in rows]


def table_waves(rng, table, records):
    """Returns a table's records for a load, for a wave of changes, and for a wave that restores the generated rows."""
    count = max(1, round(len(records) * CHANGED_SHARE))
    changed = rng.sample(records, 3 * count)
    inserted = changed[:count]
    deleted = changed[count : 2 * count]
    updated = changed[2 * count :]

    late_keys = {record.key for record in inserted}
    load = [record for record in records if record.key not in late_keys]

    # An update copies two columns from another row, so that the row can move to other groups and join partners.
    changes = inserted + [Record(record.key, None) for record in deleted]
    values = [column for column in table.columns if column not in table.key]
    for key, row in updated:
        donor = rng.choice(records).row
        changes.append(Record(key, row | {column: donor[column] for column in rng.sample(values, 2)}))
    rng.shuffle(changes)

    return [load, changes, deleted + updated]


def has_values(result):
    return any(value is not None for row in result.rows for value in row)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    view_checks.add_arguments(parser)
    parser.add_argument("--scale", type=float, default=0.02, help="the scale factor (default: 0.02)")
    options = parser.parse_args()

    database = open_generator(options.scale)
    queries = {f"q{number}": text for number, text in database.sql("FROM tpch_queries()").fetchall()}
    if unknown := set(options.only or []) - set(queries):
        parser.error(f"unknown views: {', '.join(sorted(unknown))}")

    rng = random.Random(options.seed)
    tables = []
    waves = [{}, {}, {}, {}]
    for name in KEYS:
        table, records = read_table(database, name)
        tables.append(table)
        for wave, changes in zip(waves[1:], table_waves(rng, table, records)):
            wave[name] = changes

    with sql_servers.cleanup_stack() as stack:
        postgres = sql_servers.start_postgres(stack, options)
        oracle = view_checks.Oracle(postgres, tables, waves)
        for schema in oracle.schemas:
            # Without this index, the correlated subqueries of q17 and q20 take quadratic time.
            postgres.run(f"CREATE INDEX ON {schema}.lineitem (l_partkey)")

        first_waves = {name: rng.choice([0, 1]) for name in queries}
        views = [
            view_checks.View(name, queries[name], oracle.results(queries[name]), first_waves[name])
            for name in options.only or queries
        ]
        for view in views:
            if failure := next((result for result in view.expected if isinstance(result, Failure)), None):
                sys.exit(f"{view.name} fails in PostgreSQL: {failure.message}")

        view_checks.run_round(sql_servers.Cluster(stack, options, options.nodes), options, tables, waves, views, rng)

    for view in views:
        if view.outcome != "right":
            print(f"{view.outcome} ({view.name}, created after wave {view.first_wave}): {view.reason}")
    if empty := [view.name for view in views if not any(map(has_values, view.expected))]:
        print(f"empty after every wave at this scale: {', '.join(empty)}")

    totals = collections.Counter(view.outcome for view in views)
    print(view_checks.summary(totals))
    sys.exit(0 if totals["right"] == len(views) else 1)


if __name__ == "__main__":
    main()
