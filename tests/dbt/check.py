"""Runs the dbt project in this directory against a new node, and checks the views that it creates.

Usage: check.py THALWEG, with the Python of an environment that has the packages in requirements.txt.
"""

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psycopg2

TIMEOUT_S = 300

SOURCES = """
CREATE STREAM orders (customer STRING, price INT) WITH (KAFKA_TOPIC = 'orders', FORMAT = 'JSON', PARTITIONS = 2);
CREATE TABLE customers (name STRING PRIMARY KEY, city STRING)
    WITH (KAFKA_TOPIC = 'customers', FORMAT = 'JSON', PARTITIONS = 1);
INSERT INTO customers VALUES ('ann', 'Ulm'), ('bob', 'Lagos');
INSERT INTO orders VALUES ('ann', 4), ('ann', 20), ('bob', 6), ('bob', 0);
"""

RELATION_KINDS = {
    "busy_cities": "m",
    "customers": "r",
    "order_counts": "m",
    "orders": "r",
    "paid_orders": "v",
    "report": "v",
    "revenue": "m",
}


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


@contextlib.contextmanager
def running_node(thalweg, directory, port):
    command = [thalweg, "server", "--data", "data", "--listen", "127.0.0.1:0"]
    command += ["--sql", f"127.0.0.1:{free_port()}", "--postgres", f"127.0.0.1:{port}"]
    command += ["--set", "thalweg.sql.state.dir=sql-state", "--set", "group.initial.rebalance.delay.ms=0"]

    with subprocess.Popen(command, cwd=directory) as node:
        try:
            yield
        finally:
            node.terminate()


def connect(port):
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            connection = psycopg2.connect(host="127.0.0.1", port=port, user="check", dbname="thalweg")
        except psycopg2.OperationalError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)
        else:
            connection.autocommit = True
            return connection


def expect(subject, actual, expected):
    if actual != expected:
        sys.exit(f"{subject}: expected {expected!r}, got {actual!r}")


class Project:
    def __init__(self, directory, port):
        self.directory = shutil.copytree(Path(__file__).parent / "project", directory / "project")
        self.port = port
        self.cursor = connect(port).cursor()

    def dbt(self, *arguments, error=None):
        """Runs dbt, which must succeed unless `error` is a part of the expected message."""
        print("dbt", *arguments, flush=True)
        result = subprocess.run(
            [Path(sys.executable).parent / "dbt", *arguments],
            cwd=self.directory,
            env={**os.environ, "THALWEG_POSTGRES_PORT": str(self.port)},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )

        has_succeeded = result.returncode == 0
        if has_succeeded != (error is None) or (error or "") not in result.stdout:
            sys.exit(f"expected {error or 'success'}, got:\n{result.stdout}{result.stderr}")

    def rows(self, query):
        self.cursor.execute(query)
        return sorted(self.cursor.fetchall())

    def expect_models(self, report, busy_cities, **kinds):
        """Checks the rows of the last models, and that no other relation or topic of a view remains."""
        for view in ["revenue", "busy_cities"]:
            self.cursor.execute(f"REFRESH MATERIALIZED VIEW {view}")
        expect("report", self.rows("SELECT * FROM report"), report)
        expect("busy_cities", self.rows("SELECT * FROM busy_cities"), busy_cities)

        relations = self.rows("SELECT relname, relkind FROM pg_class WHERE relkind <> 'i'")
        expect("relations", dict(relations), {**RELATION_KINDS, **kinds})

        models = {name.upper() for name in RELATION_KINDS} - {"ORDERS", "CUSTOMERS"}
        topics = {topic for topic, _ in self.rows("SHOW TOPICS") if topic.upper() in models}
        expect("topics", topics, {topic for _, _, topic in self.rows("SHOW VIEWS") if topic})


def check_runs(project):
    project.dbt("run")
    project.expect_models([("LAGOS", 6), ("ULM", 24)], [("Ulm", 24)])

    project.cursor.execute("INSERT INTO orders VALUES ('bob', 10)")
    project.expect_models([("LAGOS", 16), ("ULM", 24)], [("Lagos", 16), ("Ulm", 24)])

    queries = project.rows("SHOW QUERIES")
    project.dbt("run")
    expect("the queries after an unchanged run", project.rows("SHOW QUERIES"), queries)
    project.expect_models([("LAGOS", 16), ("ULM", 24)], [("Lagos", 16), ("Ulm", 24)])

    project.dbt("run", "--vars", "min_price: 5")
    project.expect_models([("LAGOS", 16), ("ULM", 20)], [("Lagos", 16)])

    project.dbt("run", "--full-refresh")
    project.expect_models([("LAGOS", 16), ("ULM", 24)], [("Lagos", 16), ("Ulm", 24)])

    for materialization, kind in [("view", "v"), ("materialized_view", "m")]:
        project.dbt("run", "--select", "order_counts", "--vars", f"counts_as: {materialization}")
        project.expect_models([("LAGOS", 16), ("ULM", 24)], [("Lagos", 16), ("Ulm", 24)], order_counts=kind)

    project.cursor.execute("REFRESH MATERIALIZED VIEW order_counts")
    expect("order_counts", project.rows("SELECT * FROM order_counts"), [("ann", 2), ("bob", 3)])


def check_tests(project):
    project.dbt("test")

    project.cursor.execute("INSERT INTO orders VALUES ('nobody', 1)")
    project.dbt("test", error="Got 1 result, configured to fail")


def check_docs(project):
    project.dbt("docs", "generate")

    catalog = json.loads((project.directory / "target/catalog.json").read_text())
    revenue = catalog["nodes"]["model.shop.revenue"]
    types = {name: column["type"] for name, column in revenue["columns"].items()}
    expect("the type of revenue", revenue["metadata"]["type"], "MATERIALIZED VIEW")
    expect("the columns of revenue", types, {"city": "text", "sales": "bigint", "total": "bigint"})
    expect("the documented models and sources", (len(catalog["nodes"]), len(catalog["sources"])), (5, 2))


def check_unsupported(project):
    advice = "use the view and materialized_view materializations"

    for materialization in ["table", "incremental"]:
        project.dbt("run", "--select", "unsupported", "--vars", f"unsupported: {materialization}", error=advice)
    project.dbt("seed", error=advice)


def main():
    thalweg = Path(sys.argv[1]).absolute()
    port = free_port()

    with tempfile.TemporaryDirectory() as directory, running_node(thalweg, directory, port):
        project = Project(Path(directory), port)
        project.cursor.execute(SOURCES)

        for check in [check_runs, check_tests, check_docs, check_unsupported]:
            check(project)

    print("dbt works")


if __name__ == "__main__":
    main()
