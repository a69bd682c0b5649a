"""Measures one user's latency while another user exhausts each budget of the services. See docs/bench/budgets.md."""

import argparse
import itertools
import json
import multiprocessing
import os
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from multiprocessing.synchronize import Event
from pathlib import Path

from cluster import BenchError, Cluster, free_port, process_cpu_seconds, wait_until
from service_clients import HttpClient, PostgresClient, Rejected, User

# The p99 under load must be at most this many times the normal p99.
TARGET_RATIO = 3
# The users connect from different addresses, so that the limits for one address do not decide the result.
LIGHT_USER = User("light", "light-secret", "127.0.0.1")
HEAVY_USER = User("heavy", "heavy-secret", "127.0.0.2")
# The light user sends at most 200 requests per second, and normally waits for a response a quarter of the time.
MIN_INTERVAL_SECONDS = 0.005
INTERVAL_PER_LATENCY = 4
RETRY_SECONDS = 0.1
# The node counts as idle while it uses less than this fraction of a core.
IDLE_CORES = 0.2

SQL = "thalweg.sql.listen"
POSTGRES = "thalweg.sql.postgres.listen"
REST_PROXY = "thalweg.rest.proxy.listen"
CONSOLE = "thalweg.console.listen"
REGISTRY = "thalweg.schema.registry.listen"
SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    # The node connects to itself without a login, and must be a super user to impersonate the users.
    "super.users": "User:ANONYMOUS",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT",
    "inter.broker.listener.name": "PLAINTEXT",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "transaction.state.log.num.partitions": "1",
    # Small budgets are exhausted quickly.
    "thalweg.sql.memory.max.bytes": str(768 << 20),
    "thalweg.sql.spill.max.bytes": str(16 << 20),
}
V2_JSON = {"Content-Type": "application/vnd.kafka.json.v2+json"}

Client = HttpClient | PostgresClient
unique_numbers = itertools.count()


@dataclass(frozen=True)
class Case:
    budget: str
    port: str
    # One request of the light user.
    probe: Callable[..., object]
    # One request of the heavy user, who repeats it on each connection.
    load: Callable[..., object]
    connections: int
    # A part of the error with which the service enforces the budget. None if the budget delays requests instead.
    rejection: str | None
    # Releases what the heavy user still holds after disconnecting.
    clean_up: Callable[[HttpClient], None] | None = None


def run_statement(client: HttpClient, sql: str, **properties: str) -> None:
    response = client.request("POST", "/statement", {"sql": sql, "properties": properties})
    last_line = json.loads(response.splitlines()[-1])
    if not last_line.get("end"):
        raise Rejected(str(last_line))


def count_rows(client: HttpClient) -> None:
    run_statement(client, "SELECT count(*) FROM small")


def costly_push_query(client: HttpClient) -> None:
    total = "REDUCE(GENERATE_SERIES(1, 20000 + n), 0, (s, x) => s + 1)"
    run_statement(client, f"SELECT n FROM large WHERE {total} < 0 EMIT CHANGES")


def endless_sort(client: HttpClient) -> None:
    sql = "SELECT n, repeat('x', 200) || n FROM generate_series(1, 1000000000000) AS g(n) ORDER BY n DESC"
    run_statement(client, sql, statement_memory_limit="16MB")


def endless_window(client: HttpClient) -> None:
    rows = "SELECT repeat('x', 200) || n AS k FROM generate_series(1, 1000000000000) AS g(n)"
    run_statement(client, f"SELECT max(k) OVER () FROM ({rows}) AS q")


def change_catalog(client: HttpClient) -> None:
    name = f"type_{os.getpid()}_{next(unique_numbers)}"
    client.request("POST", "/ksql", {"ksql": f"CREATE TYPE {name} AS INT; DROP TYPE {name};"})


def list_tables(client: PostgresClient) -> None:
    client.query("SELECT relname FROM pg_class ORDER BY relname")


def large_catalog_query(client: PostgresClient) -> None:
    client.query("SELECT count(*) FROM pg_type, generate_series(1, 1000) a, generate_series(1, 1000) b")


def use_small_cursor(client: PostgresClient) -> None:
    client.query("BEGIN; DECLARE c CURSOR FOR SELECT * FROM generate_series(1, 100); FETCH 10 FROM c; COMMIT")


def open_large_cursor(client: PostgresClient) -> None:
    rows = "SELECT repeat('x', 10000) || n FROM generate_series(1, 500) AS n"
    client.query(f"DECLARE c{next(unique_numbers)} CURSOR WITH HOLD FOR {rows}")


def use_consumer(client: HttpClient) -> None:
    client.request("POST", "/consumers/light", {"name": "one"}, V2_JSON)
    client.request("DELETE", "/consumers/light/instances/one")


def create_consumer(client: HttpClient) -> None:
    client.request("POST", "/consumers/heavy", {"name": f"c{next(unique_numbers)}"}, V2_JSON)


def delete_consumers(client: HttpClient) -> None:
    for number in range(1000):
        try:
            client.request("DELETE", f"/consumers/heavy/instances/c{number}")
        except Rejected as error:
            if "not found" not in str(error):
                raise


def read_records(client: HttpClient) -> None:
    client.request("GET", "/topics/small/partitions/0/records?offset=0&count=10")


def hold_request_body(client: HttpClient) -> None:
    """Sends most of a body that needs about 20 MB when it is parsed, and waits for the service to give up."""
    client.request("POST", "/topics/small", b"[" + b"0," * 200_000, V2_JSON | {"Content-Length": "500000"})


def browse_topic(client: HttpClient) -> None:
    if b'"end"' not in client.request("GET", "/api/topics/small/records?limit=10"):
        raise Rejected("the search did not end")


def scan_topic(client: HttpClient) -> None:
    client.request("GET", "/api/topics/large/records?where=value.n%3C0")


def avro_schema(fields: int, name: str) -> dict[str, str]:
    declared = [{"name": f"f{number}", "type": "int", "default": 0} for number in range(fields)]
    return {"schema": json.dumps({"type": "record", "name": name, "fields": declared})}


SMALL_SCHEMA = avro_schema(10, "Small")
LARGE_SCHEMA = json.dumps(avro_schema(3000, "Large")).encode()


def look_up_schema(client: HttpClient) -> None:
    client.request("POST", "/subjects/small", SMALL_SCHEMA)


def check_large_schema(client: HttpClient) -> None:
    client.request("POST", "/compatibility/subjects/large/versions/latest", LARGE_SCHEMA)


CASES = {
    "push-queries": Case("CPU time and running queries", SQL, count_rows, costly_push_query, 26, "you are already"),
    "query-memory": Case("query memory", SQL, count_rows, endless_window, 4, "for one user"),
    "spill": Case("spill space", SQL, count_rows, endless_sort, 2, "your spill files"),
    "changes": Case("the queue of changes", SQL, change_catalog, change_catalog, 32, None),
    "catalog": Case("memory of catalog queries", POSTGRES, list_tables, large_catalog_query, 4, "for one user"),
    "cursors": Case("cursor memory", POSTGRES, use_small_cursor, open_large_cursor, 2, "your cursors"),
    "consumers": Case("consumers", REST_PROXY, use_consumer, create_consumer, 2, "for one user", delete_consumers),
    "bodies": Case("memory of request bodies", REST_PROXY, read_records, hold_request_body, 8, "per-client memory"),
    "scans": Case("CPU time of searches", CONSOLE, browse_topic, scan_topic, 8, None),
    "schemas": Case("CPU time of compilation", REGISTRY, look_up_schema, check_large_schema, 8, None),
}


def connect(ports: dict[str, int], port: str, user: User) -> "closing[Client]":
    return closing((PostgresClient if port == POSTGRES else HttpClient)(ports[port], user))


def generate_load(case: Case, ports: dict[str, int], is_exhausted: Event) -> None:
    """Runs the heavy user's connections until this process is killed."""
    # The clients stand for another machine, so they must not take the CPU from the node.
    os.nice(19)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def repeat(client: Client) -> None:
        while True:
            try:
                case.load(client)
                if case.rejection is None:
                    is_exhausted.set()
            except (Rejected, ConnectionError) as error:
                if case.rejection and case.rejection in str(error):
                    is_exhausted.set()
                elif not is_exhausted.is_set() and os.environ.get("BENCH_VERBOSE"):
                    print(f"heavy user: {error}", file=sys.stderr)
                time.sleep(RETRY_SECONDS)

    def run_connection() -> None:
        with connect(ports, case.port, HEAVY_USER) as client:
            repeat(client)

    for _ in range(case.connections):
        threading.Thread(target=run_connection, daemon=True).start()

    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()


@contextmanager
def exhausted_budget(case: Case, ports: dict[str, int]) -> Iterator[None]:
    """Keeps the heavy user at the limit of a budget for the duration of a `with` block."""
    is_exhausted = multiprocessing.Event()
    process = multiprocessing.Process(target=generate_load, args=(case, ports, is_exhausted))
    process.start()

    try:
        if not is_exhausted.wait(120):
            raise BenchError(f"the heavy user did not exhaust the budget ({case.budget}); set BENCH_VERBOSE=1")
        # The service takes up to two measurements of 200 ms to lower the user's priority.
        time.sleep(0.4)
        yield
    finally:
        process.kill()
        process.join()

    if case.clean_up:
        with closing(HttpClient(ports[case.port], HEAVY_USER)) as client:
            case.clean_up(client)


def measure_p99(probe: Callable[[], object], interval: float, seconds: float) -> float:
    """Sends requests on a fixed schedule. Each latency counts from the time at which its request was due."""
    started = time.monotonic()
    latencies = []

    for number in range(max(int(seconds / interval), 2)):
        due = started + number * interval
        time.sleep(max(due - time.monotonic(), 0))
        probe()
        latencies.append(time.monotonic() - due)

    return statistics.quantiles(latencies, n=100, method="inclusive")[98]


def choose_interval(probe: Callable[[], object]) -> float:
    """Warms up the service, and returns the time between two requests of the light user."""
    latencies = []
    for _ in range(20):
        started = time.monotonic()
        probe()
        latencies.append(time.monotonic() - started)

    return max(statistics.median(latencies) * INTERVAL_PER_LATENCY, MIN_INTERVAL_SECONDS)


def service_pids(cluster: Cluster) -> set[int]:
    children = Path(f"/proc/{cluster.nodes[0].pid}/task").glob("*/children")
    return {int(pid) for file in children for pid in file.read_text().split()}


def wait_until_idle(pids: set[int]) -> None:
    def is_idle() -> bool:
        before = sum(map(process_cpu_seconds, pids))
        time.sleep(0.1)
        return sum(map(process_cpu_seconds, pids)) - before < 0.1 * IDLE_CORES

    wait_until("the services to stop the heavy user's work", is_idle, interval=0)


def run_case(name: str, cluster: Cluster, ports: dict[str, int], options: argparse.Namespace) -> bool:
    """Prints the row of one case, and returns whether it met the target."""
    case = CASES[name]
    pids = service_pids(cluster)
    normal, loaded = [], []

    with connect(ports, case.port, LIGHT_USER) as client:

        def probe() -> None:
            case.probe(client)

        interval = choose_interval(probe)
        for _ in range(options.rounds):
            wait_until_idle(pids)
            normal.append(measure_p99(probe, interval, options.seconds))

            with exhausted_budget(case, ports):
                loaded.append(measure_p99(probe, interval, options.seconds))

            if service_pids(cluster) != pids:
                raise BenchError(f"a service restarted in the case {name}")

    ratio = statistics.median(loaded) / statistics.median(normal)
    outcome = "met" if ratio <= TARGET_RATIO else "missed"
    cells = [f"`{name}`", f"{1 / interval:.0f}", summarize(normal), summarize(loaded), f"{ratio:.1f}", outcome]
    print(f"| {' | '.join(cells)} |", flush=True)

    return ratio <= TARGET_RATIO


def summarize(seconds: list[float]) -> str:
    return f"{statistics.median(seconds) * 1000:.1f} ({min(seconds) * 1000:.1f} to {max(seconds) * 1000:.1f})"


def start_node(cluster: Cluster, binary: str) -> dict[str, int]:
    """Starts the node with all services, and creates the users and their data. Returns the services' ports."""
    node = cluster.nodes[0]
    ports = {name: free_port() for name in (SQL, POSTGRES, REST_PROXY, CONSOLE, REGISTRY)}
    node.settings |= {name: f"127.0.0.1:{port}" for name, port in ports.items()}
    node.settings["listeners"] += f",USERS://127.0.0.1:{free_port()}"
    cluster.start()

    def command(*arguments: str, stdin: str = "") -> None:
        done = subprocess.run([binary, *arguments, "-b", node.address], input=stdin, capture_output=True, text=True)
        if done.returncode:
            raise BenchError(f"`thalweg {' '.join(arguments)}` failed: {done.stderr}")

    for user in (LIGHT_USER, HEAVY_USER):
        command("user", "create", user.name, stdin=user.password)

    for topic, count in (("small", 100), ("large", 200_000)):
        command("topic", "create", topic, "--partitions", "1")
        command("produce", topic, stdin="".join(f'{{"n": {number % 100}}}\n' for number in range(count)))

    def send(port: str, user: User, path: str, body: dict[str, str] | bytes) -> None:
        with closing(HttpClient(ports[port], user)) as client:
            wait_until(f"the service at {port}", lambda: client.request("POST", path, body))

    for topic, user in (("small", LIGHT_USER), ("large", HEAVY_USER)):
        create = f"CREATE STREAM {topic} (n INT) WITH (KAFKA_TOPIC = '{topic}', VALUE_FORMAT = 'JSON');"
        send(SQL, user, "/ksql", {"ksql": create})
    send(REGISTRY, LIGHT_USER, "/subjects/small/versions", SMALL_SCHEMA)
    send(REGISTRY, HEAVY_USER, "/subjects/large/versions", LARGE_SCHEMA)

    return ports


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask bench budgets", description=__doc__, allow_abbrev=False)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"default: all of {', '.join(CASES)}")
    parser.add_argument("--binary", default=os.environ.get("THALWEG_CONFORMANCE_BINARY"), help="default: build it")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per case (default: 3)")
    parser.add_argument("--seconds", type=float, default=2, help="length of each half of a round (default: 2)")
    options = parser.parse_args()

    if not options.binary or not shutil.which(options.binary):
        parser.error(f"the Thalweg binary {options.binary} is not an executable file; check --binary")
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    if unknown := set(options.cases) - set(CASES):
        parser.error(f"unknown cases: {', '.join(sorted(unknown))}")

    return options


def main() -> None:
    options = parse_options()
    # Treat SIGTERM like Ctrl-C, so that the node's data is deleted.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    multiprocessing.set_start_method("spawn")

    with Cluster(options.binary, Path(tempfile.gettempdir()), 1, SETTINGS) as cluster:
        ports = start_node(cluster, options.binary)

        print(f"| case | requests/s | normal p99, ms | p99 under load, ms | ratio | target of {TARGET_RATIO} |")
        print("|---|--:|--:|--:|--:|---|")
        outcomes = [run_case(name, cluster, ports, options) for name in options.cases or CASES]

    sys.exit(0 if all(outcomes) else 1)


if __name__ == "__main__":
    main()
