"""Compares materialized views with PostgreSQL's results while their inputs change in waves.

A wave has a list of records for each table. PostgreSQL has a schema with the rows after each wave, so all expected
results are known before the first view is created. After each wave, every view is refreshed and compared.

A view is refused if only Thalweg rejects its query. It is right if:
- it has PostgreSQL's column names, types and rows after every wave, in any order;
- it has counted a skipped record after each wave for which PostgreSQL fails on a row; or
- CREATE fails with the same class of error as PostgreSQL.
After a fault that loses records, PostgreSQL's rows no longer apply. A view is then right if it equals its own SELECT,
and has failed if SHOW QUERIES says so and it cannot be queried.

Any other view is wrong, including one that fails without such a fault or does not catch up.
"""

import collections
import contextlib
import dataclasses
import sys
import time

import sql_diff
import sql_servers
import view_faults
from sql_diff import Failure

# The time for one more attempt after a wave's time limit has passed, so that many stuck views do not add up.
LAST_ATTEMPT_SECONDS = 5
# Nodes report their counts of skipped records every second.
SKIP_REPORT_SECONDS = 15
RETRY_SECONDS = 0.25
# The time in which a view must notice a fault, and recover or fail.
NOTICE_SECONDS = 90
CONNECTION_FAILURE = "08006"
OUT_OF_DATE = "55000"

QueryStatus = collections.namedtuple("QueryStatus", "state topic skipped error")


@dataclasses.dataclass
class View:
    name: str
    query: str
    # PostgreSQL's result after each wave.
    expected: list
    # The view is created after this wave.
    first_wave: int
    exists: bool = False
    outcome: str = "right"
    reason: str = ""


def add_arguments(parser):
    sql_servers.add_arguments(parser)
    parser.add_argument("--seed", type=int, default=1, help="the seed of the random choices (default: 1)")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1, help="the size of the cluster (default: 1)")
    parser.add_argument("--kills", action="store_true", help="kill a node or its SQL process in a wave of each round")
    parser.add_argument("--only", nargs="+", metavar="VIEW", help="create only these views, with the same records")
    timeout_help = "how long the views may take to catch up with a wave (default: 300)"
    parser.add_argument("--timeout", type=int, default=300, metavar="SECONDS", help=timeout_help)


class Oracle:
    """PostgreSQL with the rows after each wave."""

    def __init__(self, connection, tables, waves):
        self.connection = connection
        self.schemas = [f"wave{index}" for index in range(len(waves))]

        records = collections.defaultdict(list)
        for schema, wave in zip(self.schemas, waves):
            connection.run(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
            connection.run(f"CREATE SCHEMA {schema}; SET search_path = {schema}")
            for table in tables:
                records[table.name] += wave.get(table.name, [])
                sql_servers.load_postgres(connection, table, records[table.name])

    def results(self, query):
        """Returns the rows or the failure of a query after each wave."""
        results = []
        for schema in self.schemas:
            self.connection.run(f"SET search_path = {schema}")
            results.append(sql_diff.run(self.connection, query))
        return results


class Session:
    """A connection to one node that reports its own failure as a failed statement, and then reconnects."""

    def __init__(self, cluster, node, timeout):
        self.cluster = cluster
        self.node = node
        self.timeout = timeout
        self.connection = None

    def run(self, statement):
        self.connection = self.connection or self.cluster.connect(self.node, self.timeout)
        try:
            return sql_diff.run(self.connection, statement)
        except sql_servers.CONNECTION_ERRORS as error:
            self.close()
            self.timeout = LAST_ATTEMPT_SECONDS
            return Failure(CONNECTION_FAILURE, f"no response: {error.__cause__ or error}")

    def require(self, statement):
        result = self.run(statement)
        if isinstance(result, Failure):
            sys.exit(f"{statement} failed: {result.sqlstate} {result.message}")
        return result

    def close(self):
        if self.connection:
            with contextlib.suppress(*sql_servers.CONNECTION_ERRORS):
                self.connection.close()
        self.connection = None

    def statuses(self):
        """Returns the status of each view's query by the view's name."""
        rows = self.require("SHOW QUERIES").rows
        return {name.lower(): QueryStatus(state, *rest) for _, state, name, *rest in rows}


def has_skipped(status):
    return any(character in "123456789" for character in status.skipped or "")


def create(session, view):
    result = session.run(f"CREATE MATERIALIZED VIEW {view.name} AS {view.query}")
    failures = [expected for expected in view.expected if isinstance(expected, Failure)]

    if not isinstance(result, Failure):
        view.exists = True
        is_invalid = len(failures) == len(view.expected)
        if is_invalid:
            view.outcome = "wrong"
            view.reason = f"PostgreSQL rejects the query: {failures[0].message}"
    elif not any(failure.sqlstate[:2] == result.sqlstate[:2] for failure in failures):
        view.outcome = "wrong" if result.sqlstate == CONNECTION_FAILURE else "refused"
        view.reason = f"{result.sqlstate} {result.message}"


def read_at_rest(session, view, retry_until):
    """Returns the rows of a view when it has caught up, or the last failure before the time `retry_until`."""
    while True:
        result = session.run(f"REFRESH MATERIALIZED VIEW {view.name}")
        if not isinstance(result, Failure):
            result = session.run(f"SELECT * FROM {view.name}")

        if not isinstance(result, Failure) or time.monotonic() > retry_until:
            return result
        time.sleep(RETRY_SECONDS)


def difference(session, view, expected, retry_until):
    """Returns the reason why a view is wrong, or None."""
    found = read_at_rest(session, view, retry_until)
    if isinstance(found, Failure):
        return f"{found.sqlstate} {found.message}"
    if not isinstance(expected, Failure):
        return sql_diff.difference(expected, found, is_ordered=False)

    deadline = time.monotonic() + SKIP_REPORT_SECONDS
    while not has_skipped(session.statuses()[view.name]):
        if time.monotonic() > deadline:
            return f"no record was skipped, but PostgreSQL fails with: {expected.message}"
        time.sleep(RETRY_SECONDS)
    return None


def judge_after_loss(session, view):
    """Returns the outcome and the reason for a view whose sources may have lost records."""
    found = read_at_rest(session, view, retry_until=0)

    if isinstance(found, Failure):
        status = session.statuses()[view.name]
        selected = session.run(f"SELECT * FROM {view.name}")
        if status.state == "ERROR" and isinstance(selected, Failure) and selected.sqlstate == OUT_OF_DATE:
            return "failed", status.error
        return "wrong", f"{found.sqlstate} {found.message}"

    expected = session.run(view.query)
    if isinstance(expected, Failure):
        is_skipped = has_skipped(session.statuses()[view.name])
        return ("right", "") if is_skipped else ("wrong", f"its SELECT fails with: {expected.message}")

    reason = sql_diff.difference(expected, found, is_ordered=False)
    return ("wrong", reason) if reason else ("right", "")


def compare_after_loss(session, views, wave):
    """Compares views with their SELECT. One that has failed is checked again, because it must not return wrong."""
    deadline = time.monotonic() + NOTICE_SECONDS

    for view in views:
        if not view.exists or view.outcome not in ("right", "failed"):
            continue

        view.outcome, reason = judge_after_loss(session, view)
        while view.outcome == "wrong" and time.monotonic() < deadline:
            time.sleep(RETRY_SECONDS)
            view.outcome, reason = judge_after_loss(session, view)
        view.reason = f"after wave {wave}: {reason}"


def compare(session, views, wave, retry_until):
    """Compares the views that are right so far with their expected results after a wave."""
    running = [view for view in views if view.exists and view.outcome == "right"]
    reasons = {view.name: difference(session, view, view.expected[wave], retry_until) for view in running}

    # A query that failed because of a kill reports its error until shortly after it has restarted.
    statuses = session.statuses()
    unexplained = [view.name for view in running if not reasons[view.name]]
    while time.monotonic() < retry_until and any(statuses[name].state == "ERROR" for name in unexplained):
        time.sleep(RETRY_SECONDS)
        statuses = session.statuses()

    for view in running:
        status = statuses[view.name]
        if reasons[view.name] or status.state == "ERROR":
            view.outcome = "wrong"
            details = [reasons[view.name], status.error, has_skipped(status) and f"skipped: {status.skipped}"]
            view.reason = f"after wave {wave}: " + "; ".join(filter(None, details))


def send_wave(cluster, tables, wave):
    for table in tables:
        cluster.send(table, wave.get(table.name, []))
    cluster.flush()


def halves(wave):
    first = {name: records[: len(records) // 2] for name, records in wave.items()}
    second = {name: records[len(records) // 2 :] for name, records in wave.items()}
    return first, second


def send_wave_with_fault(cluster, options, tables, wave, views, rng, fault):
    """Injects a fault while the views work on the first half of a wave."""
    first, second = halves(wave)
    running = [view for view in views if view.exists]

    def open_session():
        node = next(index for index, node in enumerate(cluster.nodes) if node.process.poll() is None)
        return contextlib.closing(Session(cluster, node, options.timeout))

    def catch_up():
        retry_until = time.monotonic() + options.timeout
        with open_session() as session:
            for view in running:
                read_at_rest(session, view, retry_until)

    with open_session() as session:
        results = sorted(status.topic for status in session.statuses().values())

    sources = [table.topic for table in tables]
    round_ = view_faults.Round(cluster, rng, sources, results, lambda: send_wave(cluster, tables, first), catch_up)
    print(fault.inject(round_), file=sys.stderr, flush=True)

    cluster.wait_until_ready()
    cluster.renew_producer()
    send_wave(cluster, tables, second)


def send_wave_with_kill(cluster, tables, wave, rng):
    """Kills a process while the views work on the first half of a wave."""
    first, second = halves(wave)
    send_wave(cluster, tables, first)

    time.sleep(rng.uniform(0, 0.4))
    print(f"killed {cluster.kill(rng)}", file=sys.stderr, flush=True)

    send_wave(cluster, tables, second)
    cluster.wait_until_ready()


def run_round(cluster, options, tables, waves, views, rng, fault=None):
    """Declares the tables, sets the outcome of each view, and drops everything again. The first wave must be empty."""
    assert not waves[0], "the tables do not exist before the first wave"

    def open_session():
        return contextlib.closing(Session(cluster, rng.randrange(options.nodes), options.timeout))

    with open_session() as session:
        for table in tables:
            session.require(table.thalweg_declaration())

            # A backup has the records of only compacted and tiered topics.
            if cluster.has_backups and table.kind == "STREAM":
                cluster.thalweg("config", "set", "--topic", table.topic, "remote.storage.enable=true")

    killed_wave = rng.randrange(1, len(waves)) if options.kills else None
    faulty_wave = rng.randrange(2, len(waves)) if fault else None
    has_lost_records = False

    for index, wave in enumerate(waves):
        if index == faulty_wave:
            send_wave_with_fault(cluster, options, tables, wave, views, rng, fault)
            has_lost_records = fault.loses_records
        elif index == killed_wave:
            send_wave_with_kill(cluster, tables, wave, rng)
        else:
            send_wave(cluster, tables, wave)

        # Only a kill or a fault excuses a failed statement.
        retry_until = time.monotonic() + (options.timeout if index in (killed_wave, faulty_wave) else 0)
        with open_session() as session:
            for view in views:
                if view.first_wave == index:
                    create(session, view)

            if has_lost_records:
                compare_after_loss(session, views, index)
            else:
                compare(session, views, index, retry_until)

    with open_session() as session:
        for view in views:
            if view.exists:
                session.require(f"DROP MATERIALIZED VIEW {view.name} DELETE TOPIC")
        for table in tables:
            session.require(f"DROP {table.kind} {table.name} DELETE TOPIC")


def summary(totals):
    return ", ".join(f"{totals[outcome]} {outcome}" for outcome in ("right", "failed", "wrong", "refused"))
