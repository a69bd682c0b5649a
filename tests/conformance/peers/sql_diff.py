"""Runs generated queries on PostgreSQL and on Thalweg, with the same rows, and compares the results.

A query is right if both return the same column names, types and rows, or if both fail with the same class of error. It
is refused if only Thalweg fails, and wrong otherwise. The run fails if a query is wrong or more than 1% are refused.
Needs pg8000.
"""

import argparse
import collections
import contextlib
import datetime
import decimal
import json
import math
import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request

import pg8000.native

sys.dont_write_bytecode = True
import sql_queries

STARTUP_SECONDS = 120
QUERY_SECONDS = 120
MAX_REFUSED_SHARE = 0.01
# Applies to floats, and to decimals with more than 12 places, which are rounded quotients.
TOLERANCE = 1e-11

POSTGRES_TYPES = {"numeric": "numeric(10, 2)", "float": "double precision"}
THALWEG_TYPES = {"numeric": "DECIMAL(10, 2)", "float": "DOUBLE", "text": "STRING", "bool": "BOOLEAN",
                 "timestamptz": "TIMESTAMP"}
FLOAT_OIDS, NUMERIC_OID, TEXT_OID, VARCHAR_OID = (700, 701), 1700, 25, 1043

Rows = collections.namedtuple("Rows", "names types rows")
Failure = collections.namedtuple("Failure", "sqlstate message")


def postgres_binaries(given):
    installed = sorted(pathlib.Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    initdb = shutil.which("initdb", path=given) or (installed and not given and installed[-1])
    if not initdb:
        sys.exit("PostgreSQL's initdb was not found. Install PostgreSQL, or pass --postgres DIRECTORY.")
    return pathlib.Path(initdb).resolve().parent


@contextlib.contextmanager
def server(command, log, stop_signal, **options):
    with open(log, "w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output, **options)
    try:
        yield process
    finally:
        process.send_signal(stop_signal)
        try:
            process.wait(STARTUP_SECONDS)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def when_ready(process, log, attempt):
    deadline = time.monotonic() + STARTUP_SECONDS
    while True:
        try:
            return attempt()
        except (OSError, pg8000.native.Error) as error:
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{process.args[0]} did not start: {error}\n{log.read_text()}")
            time.sleep(0.1)


def connect(**address):
    connection = pg8000.native.Connection(timeout=QUERY_SECONDS, ssl_context=False, **address)
    # Keep every value in its text form.
    connection.pg_types = collections.defaultdict(lambda: str)
    return connection


def start_postgres(stack, binaries, records):
    home = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    options = {"cwd": home}
    if os.geteuid() == 0:
        # PostgreSQL refuses to run as root.
        shutil.chown(home, "nobody")
        options["user"] = "nobody"
    locale = ["--encoding=UTF8", "--locale=C", "--lc-ctype=C.UTF-8"]
    initdb = [binaries / "initdb", "--no-sync", "--auth=trust", "--username=postgres", *locale, home / "data"]
    subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **options)
    settings = ["--listen_addresses=", "--fsync=off", "--timezone=UTC", "--jit=off"]
    command = [binaries / "postgres", "-D", home / "data", "-k", home, "-p", "5432", *settings]
    process = stack.enter_context(server(command, home / "log", signal.SIGINT, **options))
    connection = when_ready(process, home / "log", lambda: connect(user="postgres", unix_sock=f"{home}/.s.PGSQL.5432"))
    for table, columns in sql_queries.COLUMNS.items():
        declared = ", ".join(f"{name} {POSTGRES_TYPES.get(kind, kind)}" for name, kind in columns.items())
        latest = [row for row in dict(records[table]).values() if row]
        values = ", ".join(f"({', '.join(map(sql_queries.literal, row.values()))})" for row in latest)
        connection.run(f"CREATE TABLE {table} ({declared}); INSERT INTO {table} VALUES {values}; ANALYZE {table}")
    return connection


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def json_value(value):
    if isinstance(value, datetime.datetime):
        return str(round(value.timestamp() * 1000))
    if isinstance(value, datetime.date):
        return str((value - datetime.date(1970, 1, 1)).days)
    return str(value) if isinstance(value, decimal.Decimal) else json.dumps(value)


def record_line(table, key, row):
    fields = [f'"{name}":{json_value(value)}' for name, value in (row or {}).items() if name != sql_queries.KEYS[table]]
    return json.dumps({"key": str(key), "value": row and "{" + ",".join(fields) + "}"}) + "\n"


def start_thalweg(stack, binary, records, ports):
    """Starts a node with the records, and returns a function that connects to it."""
    home = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    broker, http, postgres = (f"127.0.0.1:{port}" for port in ports)
    command = [binary, "server", "--data", home / "data", "--listen", broker, "--sql", http, "--postgres", postgres]
    process = stack.enter_context(server(command, home / "log", signal.SIGTERM))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def execute(statement):
        body, headers = json.dumps({"ksql": statement + ";"}).encode(), {"Content-Type": "application/json"}
        opener.open(urllib.request.Request(f"http://{http}/ksql", body, headers), timeout=QUERY_SECONDS).close()

    when_ready(process, home / "log", lambda: execute("SHOW STREAMS"))
    for table, columns in sql_queries.COLUMNS.items():
        kind, key = ("TABLE", " PRIMARY KEY") if table == "customers" else ("STREAM", " KEY")
        declared = ", ".join(
            f"{name} {THALWEG_TYPES.get(ty, ty)}{key if name == sql_queries.KEYS[table] else ''}"
            for name, ty in columns.items()
        )
        execute(f"CREATE {kind} {table} ({declared}) WITH (KAFKA_TOPIC = '{table}', FORMAT = 'JSON', PARTITIONS = 4)")
        lines = "".join(record_line(table, *record) for record in records[table])
        subprocess.run([binary, "produce", table, "-b", broker, "-i", "json"], input=lines, text=True, check=True)
    return lambda: when_ready(process, home / "log", lambda: connect(user="diff", host="127.0.0.1", port=ports[2]))


def parse_value(text, oid):
    if text is None:
        return None
    return float(text) if oid in FLOAT_OIDS else decimal.Decimal(text) if oid == NUMERIC_OID else text


def run(connection, query):
    try:
        rows = connection.run(query)
    except pg8000.native.DatabaseError as error:
        return Failure(error.args[0]["C"], error.args[0]["M"])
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
        except (OSError, pg8000.native.InterfaceError) as error:
            outcome, reason, thalweg = "wrong", f"the connection failed: {error}", connect_thalweg()
        totals[outcome] += 1
        if outcome != "right":
            print(f"{outcome}: {query}\n  {reason}", flush=True)
    summary = ", ".join(f"{totals[outcome]} {outcome}" for outcome in ("right", "wrong", "refused"))
    print(f"{summary} ({discarded} more failed in PostgreSQL and were discarded)")
    return totals["wrong"] == 0 and totals["refused"] <= count * MAX_REFUSED_SHARE


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--thalweg", required=True, help="the thalweg executable, with thalweg-sql next to it")
    parser.add_argument("--postgres", help="the directory with initdb and postgres (default: the installed ones)")
    parser.add_argument("--queries", type=int, default=5000, help="the number of queries (default: 5000)")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the rows and queries (default: 1)")
    parser.add_argument("--ports", type=int, nargs=3, help="the node's ports (default: any free ones)")
    options = parser.parse_args()
    # Stop the servers when this process is terminated.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    rng = random.Random(options.seed)
    records = sql_queries.records(rng)
    with contextlib.ExitStack() as stack:
        postgres = start_postgres(stack, postgres_binaries(options.postgres), records)
        connect_thalweg = start_thalweg(stack, options.thalweg, records, options.ports or free_ports(3))
        passed = compare(postgres, connect_thalweg, sql_queries.Generator(rng), options.queries)
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
