"""Runs generated queries on PostgreSQL and on Thalweg, with the same rows, and compares the results.

A query is right if both return the same column names, types and rows, or if both fail with the same class of error. It
is refused if only Thalweg fails, and wrong otherwise. The run fails if a query is wrong or more than 1% are refused.
Needs pg8000 and confluent-kafka.
"""

import argparse
import collections
import decimal
import math
import random
import sys

import pg8000.native

sys.dont_write_bytecode = True
import sql_queries
import sql_servers
from sql_servers import Record, Table

MAX_REFUSED_SHARE = 0.01
# Applies to floats, and to decimals with more than 12 places, which are rounded quotients.
TOLERANCE = 1e-11

FLOAT_OIDS, NUMERIC_OID, TEXT_OID, VARCHAR_OID = (700, 701), 1700, 25, 1043

Rows = collections.namedtuple("Rows", "names types rows")
Failure = collections.namedtuple("Failure", "sqlstate message")


def generated_tables(table_names, topic_suffix=""):
    """Returns the generator's tables. Thalweg reads those in `table_names` as tables, and the others as streams."""
    tables = []
    for name, columns in sql_queries.COLUMNS.items():
        kind = "TABLE" if name in table_names else "STREAM"
        tables.append(Table(name, columns, (sql_queries.KEYS[name],), kind, name + topic_suffix))
    return tables


def generated_records(rng):
    """Returns the generator's records by table name."""
    return {name: [Record((key,), row) for key, row in pairs] for name, pairs in sql_queries.records(rng).items()}


def parse_value(text, oid):
    if text is None:
        return None
    return float(text) if oid in FLOAT_OIDS else decimal.Decimal(text) if oid == NUMERIC_OID else text


def run(connection, query):
    try:
        rows = connection.run(query)
    except pg8000.native.DatabaseError as error:
        return Failure(error.args[0]["C"], error.args[0]["M"])
    if connection.columns is None:
        return Rows([], [], [])
    types = [TEXT_OID if column["type_oid"] == VARCHAR_OID else column["type_oid"] for column in connection.columns]
    rows = [tuple(map(parse_value, row, types)) for row in rows]
    return Rows([column["name"] for column in connection.columns], types, rows)


def same_value(a, b):
    if a == b or a is None or b is None or isinstance(a, str):
        return a == b
    is_exact = isinstance(a, decimal.Decimal) and min(a.as_tuple().exponent, b.as_tuple().exponent) >= -12
    return not is_exact and math.isclose(a, b, rel_tol=TOLERANCE, abs_tol=TOLERANCE)


def same_row(a, b):
    return all(map(same_value, a, b))


def difference(expected, found, is_ordered):
    """Returns a description of the first difference between two results, or None."""
    if (expected.names, expected.types) != (found.names, found.types):
        return f"expected columns {expected.names} {expected.types}, found {found.names} {found.types}"
    if len(expected.rows) != len(found.rows):
        return f"expected {len(expected.rows)} rows, found {len(found.rows)}"
    if is_ordered:
        pairs = zip(expected.rows, found.rows)
        return next((f"expected {a}, found {b}" for a, b in pairs if not same_row(a, b)), None)
    wanted, got = collections.Counter(expected.rows), collections.Counter(found.rows)
    unmatched = list((got - wanted).elements())
    for row in (wanted - got).elements():
        match = next((other for other in unmatched if same_row(row, other)), None)
        if match is None:
            return f"{row} is missing; unexpected rows include {unmatched[:3]}"
        unmatched.remove(match)
    return None


def classify(expected, found, is_ordered):
    if isinstance(found, Failure):
        is_right = isinstance(expected, Failure) and expected.sqlstate[:2] == found.sqlstate[:2]
        return ("right" if is_right else "refused"), f"{found.sqlstate} {found.message}"
    if isinstance(expected, Failure):
        return "wrong", f"PostgreSQL fails with: {expected.message}"
    reason = difference(expected, found, is_ordered)
    return ("wrong" if reason else "right"), reason


def compare(postgres, connect_thalweg, generator, count):
    totals, discarded, thalweg = collections.Counter(), 0, connect_thalweg()
    while totals.total() < count:
        query, is_ordered, may_fail = generator.query()
        expected = run(postgres, query)
        if isinstance(expected, Failure) and not may_fail:
            # Whether an accidental overflow is reached depends on the plan, so such a query has no single result.
            discarded += 1
            if discarded > 20 + count // 10:
                sys.exit(f"PostgreSQL rejects too many of the generated queries: {expected.message}\n  {query}")
            continue
        try:
            outcome, reason = classify(expected, run(thalweg, query), is_ordered)
        except sql_servers.CONNECTION_ERRORS as error:
            outcome, reason, thalweg = "wrong", f"the connection failed: {error}", connect_thalweg()
        totals[outcome] += 1
        if outcome != "right":
            print(f"{outcome}: {query}\n  {reason}", flush=True)
    summary = ", ".join(f"{totals[outcome]} {outcome}" for outcome in ("right", "wrong", "refused"))
    print(f"{summary} ({discarded} more failed in PostgreSQL and were discarded)")
    return totals["wrong"] == 0 and totals["refused"] <= count * MAX_REFUSED_SHARE


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    sql_servers.add_arguments(parser)
    parser.add_argument("--queries", type=int, default=5000, help="the number of queries (default: 5000)")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the rows and queries (default: 1)")
    options = parser.parse_args()

    rng = random.Random(options.seed)
    records = generated_records(rng)

    with sql_servers.cleanup_stack() as stack:
        postgres = sql_servers.start_postgres(stack, options)
        cluster = sql_servers.Cluster(stack, options)

        thalweg = cluster.connect()
        for table in generated_tables({"customers"}):
            sql_servers.load_postgres(postgres, table, records[table.name])
            thalweg.run(table.thalweg_declaration())
            cluster.send(table, records[table.name])
        cluster.flush()

        passed = compare(postgres, cluster.connect, sql_queries.Generator(rng), options.queries)

    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
