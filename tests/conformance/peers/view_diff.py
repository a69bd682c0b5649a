"""Creates generated queries as materialized views, changes their inputs, and compares them with PostgreSQL's results.

The queries are those of sql_diff.py, and view_checks.py defines the outcomes. The run fails if a view is wrong or more
than 3% are refused. Needs pg8000 and confluent-kafka.
"""

import argparse
import collections
import random
import sys

sys.dont_write_bytecode = True
import sql_diff
import sql_queries
import sql_servers
import view_checks
import view_faults
from sql_diff import Failure
from sql_servers import Record

MAX_REFUSED_SHARE = 0.03
# The inputs that Thalweg reads as tables, with updates and deletes. The others are streams.
INPUTS = {"streams": {"customers"}, "tables": set(sql_queries.COLUMNS)}


def changes(rng, table, earlier):
    """Returns inserts for a stream, and inserts, updates and tombstones for a table."""
    key_count = max(key for (key,), _ in earlier) + 1
    if table.kind == "STREAM":
        keys = range(key_count, key_count + rng.randint(1, 15))
        return [Record((key,), sql_queries.random_row(rng, table.name, key)) for key in keys]

    latest = dict(earlier)
    records = []
    for _ in range(30):
        key = rng.randrange(key_count + 5)
        row = sql_queries.random_row(rng, table.name, key)

        choice = rng.random()
        if choice < 0.3:
            row = None
        elif choice < 0.6 and latest.get((key,)):
            # A change of one column leaves the row in most of its groups and joins.
            column = rng.choice(list(row))
            row = {**latest[key,], column: row[column]}

        latest[key,] = row
        records.append(Record((key,), row))
    return records


def generate_waves(rng, tables):
    """Returns an empty wave, the rows of sql_diff.py, and two waves of changes."""
    waves = [{}, sql_diff.generated_records(rng), {}, {}]

    for table in tables:
        records = list(waves[1][table.name])
        for wave in waves[2:]:
            wave[table.name] = changes(rng, table, records)
            records += wave[table.name]

        # Deleting every row empties the groups, and makes outer joins and global aggregates return NULL again.
        if table.kind == "TABLE" and rng.random() < 0.15:
            waves[-1][table.name] += [Record(key, None) for key in dict(records)]

    return waves


def with_unique_names(query, names):
    """Renames repeated columns, which PostgreSQL allows in a query but not in a view."""
    if len(set(names)) == len(names):
        return query

    unique = [f'"{name}_{index}"' if name in names[:index] else f'"{name}"' for index, name in enumerate(names)]
    return f"SELECT * FROM ({query}) AS renamed ({', '.join(unique)})"


def generate_views(rng, oracle, numbers):
    generator = sql_queries.Generator(rng)
    views = []
    discarded = 0

    while len(views) < len(numbers):
        query, _, may_fail = generator.query()
        expected = oracle.results(query)

        failures = [result for result in expected if isinstance(result, Failure)]
        if failures and not may_fail:
            # Whether an accidental overflow is reached depends on the plan, so such a query has no single result.
            discarded += 1
            if discarded > 20 + len(numbers):
                sys.exit(f"PostgreSQL rejects too many of the generated queries: {failures[0].message}\n  {query}")
            continue

        if not failures:
            query = with_unique_names(query, expected[0].names)
            expected = oracle.results(query)
        views.append(view_checks.View(f"v{numbers[len(views)]}", query, expected, first_wave=rng.choice([0, 0, 1, 2])))

    return views


def run_round(postgres, cluster, options, index):
    """Returns the views of a round with their outcomes. A round does not depend on the rounds before it."""
    first = index * options.round_size
    numbers = range(first, min(first + options.round_size, options.views))
    if options.only and not any(f"v{number}" in options.only for number in numbers):
        return []

    rng = random.Random(f"{options.seed}/{index}")
    inputs = options.inputs or list(INPUTS)[index % len(INPUTS)]
    tables = sql_diff.generated_tables(INPUTS[inputs], topic_suffix=f"-{index}")
    waves = generate_waves(rng, tables)

    views = generate_views(rng, view_checks.Oracle(postgres, tables, waves), numbers)
    views = [view for view in views if not options.only or view.name in options.only]
    fault = view_faults.FAULTS[options.faults[index % len(options.faults)]] if options.faults else None
    view_checks.run_round(cluster, options, tables, waves, views, rng, fault)

    for view in views:
        if view.outcome != "right":
            context = f"{view.name}, over {inputs}, created after wave {view.first_wave}"
            print(f"{view.outcome} ({context}): {view.query}\n  {view.reason}", flush=True)
    return views


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    view_checks.add_arguments(parser)
    parser.add_argument("--views", type=int, default=2000, help="the number of views (default: 2000)")
    parser.add_argument("--round-size", type=int, default=25, help="the views that exist at a time (default: 25)")
    inputs_help = "whether orders and events are streams or tables (default: each in every other round)"
    parser.add_argument("--inputs", choices=INPUTS, help=inputs_help)
    faults_help = "inject one of these faults into each round, in turn (without a value: all that the nodes allow)"
    parser.add_argument("--faults", nargs="*", choices=view_faults.FAULTS, help=faults_help)
    options = parser.parse_args()

    possible = [name for name, fault in view_faults.FAULTS.items() if fault.nodes <= options.nodes]
    if options.faults == []:
        options.faults = possible
    if impossible := set(options.faults or []) - set(possible):
        parser.error(f"these faults need --nodes 3: {', '.join(sorted(impossible))}")
    if min(options.views, options.round_size) < 1:
        parser.error("--views and --round-size must be positive")
    if unknown := set(options.only or []) - {f"v{number}" for number in range(options.views)}:
        parser.error(f"unknown views: {', '.join(sorted(unknown))}")

    totals = collections.Counter()
    with sql_servers.cleanup_stack() as stack:
        postgres = sql_servers.start_postgres(stack, options)
        cluster = sql_servers.Cluster(stack, options, options.nodes, has_backups="restore" in (options.faults or []))

        for index, _ in enumerate(range(0, options.views, options.round_size)):
            if views := run_round(postgres, cluster, options, index):
                totals.update(view.outcome for view in views)
                print(f"after round {index}: {view_checks.summary(totals)}", file=sys.stderr, flush=True)

    print(view_checks.summary(totals))
    passed = totals["wrong"] == 0 and totals["refused"] <= totals.total() * MAX_REFUSED_SHARE
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
