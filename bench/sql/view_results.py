"""Compares a view with DuckDB's result. DuckDB does the comparison, because a view can have millions of rows."""

from pathlib import Path

import duckdb
from cluster import BenchError
from measurements import Row, WrongResult, check_rows
from sql_node import SqlNode

# The most rows that are compared again in Python, where floats may differ by rounding errors.
INEXACT_ROWS_MAX = 200_000


class ExpectedResult:
    """DuckDB's result of a query. Columns are matched by name, and those that only Thalweg has are ignored."""

    def __init__(self, database: duckdb.DuckDBPyConnection, query: str, directory: Path) -> None:
        self.database = database
        self.download = directory / "view.json"

        relation = database.sql(query)
        self.types = {
            name.lower(): "DOUBLE" if kind.id == "decimal" else str(kind)
            for name, kind in zip(relation.columns, relation.types)
        }
        self.rows = relation.project(", ".join(f'"{name}"::{kind} AS "{name}"' for name, kind in self.types.items()))

        self.fingerprint = fingerprint(self.rows)
        if self.fingerprint[0] == 0:
            raise BenchError("DuckDB's result is empty, so the comparison proves nothing; use more records")

    def check(self, node: SqlNode, view: str) -> None:
        """Raises WrongResult unless the view has the expected rows."""
        found = self.read(node, view)
        found_fingerprint = fingerprint(found)
        if found_fingerprint == self.fingerprint:
            return
        if found_fingerprint[0] != self.fingerprint[0]:
            raise WrongResult(f"expected {self.fingerprint[0]} rows, found {found_fingerprint[0]}")

        # The relational API's `except_` is EXCEPT ALL.
        extra = found.except_(self.rows).limit(INEXACT_ROWS_MAX + 1).fetchall()
        if len(extra) > INEXACT_ROWS_MAX:
            raise WrongResult(f"more than {INEXACT_ROWS_MAX} rows are unexpected, such as {extra[:2]}")
        if extra:
            check_rows(extra, self.rows.except_(found).fetchall())

    def read(self, node: SqlNode, view: str) -> duckdb.DuckDBPyRelation:
        names = node.download(f"SELECT * FROM {view};", self.download)
        if missing := set(self.types) - set(names):
            raise BenchError(f"the result has no column {min(missing)}, only {names}")

        columns = [f'cells[{names.index(name) + 1}]::{kind} AS "{name}"' for name, kind in self.types.items()]
        lines = f"read_json('{self.download}', format = 'nd', records = false, columns = {{cells: 'VARCHAR[]'}})"
        return self.database.sql(f"SELECT {', '.join(columns)} FROM {lines}")


def fingerprint(rows: duckdb.DuckDBPyRelation) -> Row:
    """Returns the number of rows, and a hash that does not depend on their order."""
    return rows.aggregate("count(*), sum(hash(*COLUMNS(*)))").fetchall()[0]
