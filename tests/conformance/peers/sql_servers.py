"""Starts PostgreSQL and Thalweg for the SQL comparisons, and gives both the same tables."""

import collections
import contextlib
import dataclasses
import datetime
import decimal
import functools
import itertools
import json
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

import confluent_kafka
import confluent_kafka.admin
import pg8000.native

import sql_queries

STARTUP_SECONDS = 120
QUERY_SECONDS = 120
PARTITIONS = 4
CLUSTER_ID = "4L6g3nShT-eMCtK--X86sw"
# An outgoing connection cannot take a port below the ephemeral range while its node restarts.
PORTS = range(22_000, 32_000)

POSTGRES_TYPES = {"numeric": "numeric(10, 2)", "float": "double precision"}
THALWEG_TYPES = {"numeric": "DECIMAL(10, 2)", "float": "DOUBLE", "text": "STRING", "bool": "BOOLEAN",
                 "timestamptz": "TIMESTAMP"}
CONNECTION_ERRORS = (OSError, pg8000.native.InterfaceError)

# A record of a topic. `key` is a tuple with the values of the key columns. A `row` of None is a tombstone.
Record = collections.namedtuple("Record", "key row")


@dataclasses.dataclass
class Table:
    """A table in PostgreSQL, and a topic with JSON records in Thalweg."""

    name: str
    # The type of each column, as in `sql_queries.COLUMNS`.
    columns: dict
    key: tuple
    # How Thalweg reads the topic: "STREAM" or "TABLE".
    kind: str
    topic: str

    def postgres_declaration(self):
        columns = [f"{name} {POSTGRES_TYPES.get(kind, kind)}" for name, kind in self.columns.items()]
        return f"CREATE TABLE {self.name} ({', '.join(columns)}, PRIMARY KEY ({', '.join(self.key)}))"

    def thalweg_declaration(self):
        marker = " PRIMARY KEY" if self.kind == "TABLE" else " KEY"
        columns = [
            f"{name} {THALWEG_TYPES.get(kind, kind)}{marker if name in self.key else ''}"
            for name, kind in self.columns.items()
        ]
        properties = f"KAFKA_TOPIC = '{self.topic}', FORMAT = 'JSON', PARTITIONS = {PARTITIONS}"
        return f"CREATE {self.kind} {self.name} ({', '.join(columns)}) WITH ({properties})"

    def encode_key(self, key):
        return json_value(key[0]) if len(key) == 1 else json_object(zip(self.key, key))

    def encode_value(self, row):
        if row is None:
            return None
        return json_object((name, value) for name, value in row.items() if name not in self.key)


def json_value(value):
    if isinstance(value, datetime.datetime):
        return str(round(value.timestamp() * 1000))
    if isinstance(value, datetime.date):
        return str((value - datetime.date(1970, 1, 1)).days)
    return str(value) if isinstance(value, decimal.Decimal) else json.dumps(value)


def json_object(fields):
    return "{" + ",".join(f'"{name}":{json_value(value)}' for name, value in fields) + "}"


def add_arguments(parser):
    parser.add_argument("--thalweg", required=True, help="the thalweg executable, with thalweg-sql next to it")
    parser.add_argument("--postgres", help="the directory with initdb and postgres (default: the installed ones)")
    parser.add_argument("--ports", type=int, nargs="+", help="four ports for each node (default: any free ones)")
    parser.add_argument("--logs", type=pathlib.Path, help="a directory in which to keep the nodes' logs")


@contextlib.contextmanager
def cleanup_stack():
    """Returns an ExitStack that also unwinds when this process is terminated."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with contextlib.ExitStack() as stack:
        yield stack


class Server:
    """A child process with a log file."""

    def __init__(self, command, log, **options):
        self.command = command
        self.log = log
        self.options = options
        self.start()

    def start(self):
        with open(self.log, "a") as output:
            self.process = subprocess.Popen(self.command, stdout=output, stderr=output, **self.options)

    def stop(self, stop_signal):
        self.process.send_signal(stop_signal)
        try:
            self.process.wait(STARTUP_SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def children(self):
        pids = []
        for thread in pathlib.Path(f"/proc/{self.process.pid}/task").iterdir():
            # A thread can exit at any time.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                pids += map(int, (thread / "children").read_text().split())
        return pids

    def when_ready(self, attempt):
        """Repeats `attempt` until it succeeds, and returns its result. Exits if the server does not start."""
        deadline = time.monotonic() + STARTUP_SECONDS
        while True:
            try:
                return attempt()
            except (OSError, pg8000.native.Error) as error:
                if self.process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{self.command[0]} is not available: {error}\n{self.log.read_text()[-20_000:]}")
                time.sleep(0.1)


def connect(timeout=QUERY_SECONDS, **address):
    connection = pg8000.native.Connection(timeout=timeout, ssl_context=False, **address)
    # Keep every value in its text form.
    connection.pg_types = collections.defaultdict(lambda: str)
    return connection


def postgres_binaries(given):
    installed = sorted(pathlib.Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    initdb = shutil.which("initdb", path=given) or (installed and not given and installed[-1])
    if not initdb:
        sys.exit("PostgreSQL's initdb was not found. Install PostgreSQL, or pass --postgres DIRECTORY.")
    return pathlib.Path(initdb).resolve().parent


def start_postgres(stack, options):
    """Starts a server that runs until `stack` unwinds, and returns a connection to it."""
    binaries = postgres_binaries(options.postgres)
    home = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
    process_options = {"cwd": home}
    if os.geteuid() == 0:
        # PostgreSQL refuses to run as root.
        shutil.chown(home, "nobody")
        process_options["user"] = "nobody"

    locale = ["--encoding=UTF8", "--locale=C", "--lc-ctype=C.UTF-8"]
    initdb = [binaries / "initdb", "--no-sync", "--auth=trust", "--username=postgres", *locale, home / "data"]
    subprocess.run(initdb, check=True, stdout=subprocess.DEVNULL, **process_options)

    settings = ["--listen_addresses=", "--fsync=off", "--timezone=UTC", "--jit=off"]
    command = [binaries / "postgres", "-D", home / "data", "-k", home, "-p", "5432", *settings]
    server = Server(command, home / "log", **process_options)
    stack.callback(server.stop, signal.SIGINT)

    return server.when_ready(lambda: connect(user="postgres", unix_sock=f"{home}/.s.PGSQL.5432"))


def load_postgres(connection, table, records):
    """Creates a table with the latest row of each key in `records`."""
    connection.run(table.postgres_declaration())

    latest = (row for row in dict(records).values() if row)
    while rows := list(itertools.islice(latest, 1000)):
        values = ", ".join(f"({', '.join(map(sql_queries.literal, row.values()))})" for row in rows)
        connection.run(f"INSERT INTO {table.name} VALUES {values}")

    connection.run(f"ANALYZE {table.name}")


def free_ports():
    for port in random.sample(PORTS, len(PORTS)):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        yield port


NodePorts = collections.namedtuple("NodePorts", "broker controller http postgres")


class Cluster:
    """Thalweg nodes with the SQL service, which run until `stack` unwinds, and a producer."""

    def __init__(self, stack, options, size=1, has_backups=False):
        if options.ports and len(options.ports) != 4 * size:
            sys.exit(f"--ports needs {4 * size} ports, four for each node")
        ports = iter(options.ports or free_ports())
        self.ports = [NodePorts(*itertools.islice(ports, 4)) for _ in range(size)]

        self.executable = options.thalweg
        self.has_backups = has_backups
        self.bootstrap = ",".join(f"127.0.0.1:{node.broker}" for node in self.ports)

        self.home = home = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        logs = options.logs or home
        logs.mkdir(parents=True, exist_ok=True)

        self.nodes = []
        for index in range(size):
            config = home / f"node{index}.properties"
            config.write_text("".join(f"{name}={value}\n" for name, value in self.settings(index, home).items()))
            command = [options.thalweg, "server", "--config", config, "--default-cluster-id", CLUSTER_ID]
            self.nodes.append(Server(command, logs / f"node{index}.log"))
            stack.callback(self.nodes[-1].stop, signal.SIGTERM)

        self.wait_until_ready()
        self.renew_producer()

    def renew_producer(self):
        """Replaces the producer, whose sequence numbers are invalid after a topic has lost records."""
        self.delivery_errors = []
        self.producer = confluent_kafka.Producer({
            "bootstrap.servers": self.bootstrap,
            "enable.idempotence": True,
            "partitioner": "murmur2_random",
            "reconnect.backoff.max.ms": 500,
            "queue.buffering.max.messages": 0,
            "delivery.report.only.error": True,
            "on_delivery": lambda error, _: self.delivery_errors.append(error),
            "log_level": 0,
        })

    def settings(self, index, home):
        ports = self.ports[index]
        replicas = len(self.ports)
        voters = [f"{node_id}@127.0.0.1:{node.controller}" for node_id, node in enumerate(self.ports)]
        backups = {
            "remote.log.storage.system.enable": "true",
            "rsm.config.storage.backend.class": "FileSystemStorage",
            "rsm.config.storage.root": home / "bucket",
            "rlmm.config.remote.log.metadata.topic.num.partitions": replicas,
            "rlmm.config.remote.log.metadata.topic.replication.factor": replicas,
        }
        return {
            **(backups if self.has_backups else {}),
            "node.id": index,
            "process.roles": "broker,controller",
            "listeners": f"PLAINTEXT://127.0.0.1:{ports.broker},CONTROLLER://127.0.0.1:{ports.controller}",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": ",".join(voters),
            "log.dirs": home / f"data{index}",
            "default.replication.factor": replicas,
            "offsets.topic.replication.factor": replicas,
            "offsets.topic.num.partitions": replicas,
            "transaction.state.log.replication.factor": replicas,
            "transaction.state.log.min.isr": min(replicas, 2),
            "transaction.state.log.num.partitions": replicas,
            "group.initial.rebalance.delay.ms": 0,
            "thalweg.sql.state.dir": home / f"state{index}",
            "thalweg.sql.listen": f"127.0.0.1:{ports.http}",
            "thalweg.sql.postgres.listen": f"127.0.0.1:{ports.postgres}",
        }

    def connect(self, index=0, timeout=QUERY_SECONDS):
        """Returns a connection to a node, as soon as the node accepts one."""
        address = {"user": "diff", "host": "127.0.0.1", "port": self.ports[index].postgres}
        return self.nodes[index].when_ready(lambda: connect(timeout, **address))

    def wait_until_ready(self):
        def list_streams(index):
            with contextlib.closing(self.connect(index)) as connection:
                connection.run("SHOW STREAMS")

        for index, node in enumerate(self.nodes):
            node.when_ready(functools.partial(list_streams, index))

    def wait_until(self, condition, description):
        deadline = time.monotonic() + STARTUP_SECONDS
        while not condition():
            if time.monotonic() > deadline:
                sys.exit(f"timed out waiting until {description}")
            time.sleep(0.5)

    def thalweg(self, *arguments, check=True):
        """Runs a command against the cluster. Exits if it fails, unless `check` is false."""
        command = [self.executable, *map(str, arguments), "-b", self.bootstrap, "--timeout", f"{STARTUP_SECONDS}s"]
        result = subprocess.run(command, capture_output=True, text=True, stdin=subprocess.DEVNULL, check=False)
        if check and result.returncode:
            sys.exit(f"{' '.join(command)} failed:\n{result.stdout}{result.stderr}")

    def topics(self):
        """Returns the metadata of all topics by name."""
        admin = confluent_kafka.admin.AdminClient({"bootstrap.servers": self.bootstrap, "log_level": 0})
        return admin.list_topics(timeout=STARTUP_SECONDS).topics

    def send(self, table, records):
        for key, row in records:
            self.producer.produce(table.topic, table.encode_value(row), table.encode_key(key))

    def flush(self):
        """Waits until the brokers have acknowledged every record. Exits if one could not be written."""
        unsent = self.producer.flush(STARTUP_SECONDS)
        if unsent or self.delivery_errors:
            sys.exit(f"failed to produce: {unsent} records are not acknowledged; errors: {self.delivery_errors[:3]}")

    def kill(self, rng):
        """Sends SIGKILL to a random node or to its SQL process, and starts it again. Returns what it killed."""
        index = rng.randrange(len(self.nodes))
        node = self.nodes[index]

        if rng.random() < 0.5:
            node.stop(signal.SIGKILL)
            node.start()
            return f"node {index}"

        # The node restarts its SQL process.
        children = node.children()
        assert children, f"node {index} has no SQL process"
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        return f"the SQL process of node {index}"
