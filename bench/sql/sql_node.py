"""A single Thalweg node with the SQL service: its clients, and the CPU time of its processes."""

import http.client
import json
import shutil
import socket
import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from cluster import BenchError, Cluster, free_port, wait_until

PARTITIONS = 4
TIMEOUT_SECONDS = 300
LAST_LINE_BYTES_MAX = 65_536
# The node counts as idle while it uses less than this fraction of a core.
IDLE_CORES = 0.1
SETTINGS = {
    "offsets.topic.replication.factor": "1",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "transaction.state.log.num.partitions": "1",
    "group.initial.rebalance.delay.ms": "0",
    # The generated events have fixed times in the past.
    "log.retention.ms": "-1",
}


def process_tree(pid: int) -> list[int]:
    """Returns a process and all of its descendants."""
    children = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        # A thread can exit at any time.
        with suppress(FileNotFoundError, ProcessLookupError):
            children += (thread / "children").read_text().split()
    return [pid, *(descendant for child in children for descendant in process_tree(int(child)))]


class SqlNode:
    def __init__(self, cluster: Cluster, binary: str, http_port: int, postgres_port: int) -> None:
        self.binary, self.address = binary, cluster.address
        self.http_port, self.postgres_port = http_port, postgres_port
        wait_until("the SQL service", lambda: self.execute("SHOW STREAMS;"))
        self.pids = process_tree(cluster.nodes[0].pid)

    def cpu_seconds(self) -> float:
        """Returns the user and system time of the broker and its child processes."""
        try:
            # This is the clock ID that clock_getcpuclockid(3) returns.
            return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)
        except OSError as error:
            raise BenchError("the broker or its SQL process exited; see the node's log") from error

    def wait_until_idle(self) -> None:
        """Waits for background work, such as the cleanup after a query, so that the next measurement excludes it."""

        def is_idle() -> bool:
            before = self.cpu_seconds()
            time.sleep(0.05)
            return self.cpu_seconds() - before < 0.05 * IDLE_CORES

        wait_until("the node to become idle", is_idle, interval=0)

    def load(self, topic: str, path: Path) -> None:
        """Creates a topic with a record for each line of a file. The lines go to the partitions in turn."""
        self.create_topic(topic)
        lines = path.read_bytes().splitlines(keepends=True)
        for index in range(PARTITIONS):
            self.command("produce", topic, "--partition", str(index), stdin=b"".join(lines[index::PARTITIONS]))

    def create_topic(self, topic: str) -> None:
        self.command("topic", "create", topic, "--partitions", str(PARTITIONS))

    def command(self, *arguments: str, stdin: bytes = b"") -> None:
        done = subprocess.run([self.binary, *arguments, "--bootstrap", self.address], input=stdin, capture_output=True)
        if done.returncode:
            raise BenchError(f"`thalweg {' '.join(arguments)}` failed: {done.stderr.decode()}")

    @contextmanager
    def post(self, path: str, body: dict[str, str]) -> Iterator[http.client.HTTPResponse]:
        with closing(http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            if response.status != 200:
                raise BenchError(f"the statement was rejected: {json.load(response)['message']}")
            yield response

    def execute(self, statements: str) -> list[dict[str, Any]]:
        """Runs statements that return no rows, and returns the response to each."""
        with self.post("/ksql", {"ksql": statements}) as response:
            return json.load(response)

    def has_refresh(self) -> bool:
        """Returns whether the build can parse REFRESH MATERIALIZED VIEW."""
        try:
            self.execute("REFRESH MATERIALIZED VIEW no_such_view;")
        except BenchError as error:
            return "unknown statement REFRESH" not in str(error)
        raise BenchError("REFRESH of a view that does not exist succeeded")

    def download(self, query: str, path: Path) -> list[str]:
        """Writes the rows of a bounded query as lines of JSON arrays, and returns the column names in lowercase.

        A warning counts as an error.
        """
        with self.post("/query-stream", {"sql": query}) as response, path.open("w+b") as file:
            header = json.loads(response.readline())
            shutil.copyfileobj(response, file)

            # An error or a warning is a JSON object in the last line.
            file.seek(max(file.tell() - LAST_LINE_BYTES_MAX, 0))
            last_line = file.read().rstrip().rpartition(b"\n")[2]
            if last_line.startswith(b"{"):
                raise BenchError(f"the query ended with {last_line.decode()}")

        return [name.lower() for name in header["columnNames"]]

    def connect_postgres(self, timeout: int = TIMEOUT_SECONDS) -> "closing[PostgresConnection]":
        return closing(PostgresConnection(self.postgres_port, timeout))


class PostgresConnection:
    """A minimal client for PostgreSQL's simple query protocol, without authentication."""

    def __init__(self, port: int, timeout: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout)
        self.responses = self.socket.makefile("rb")
        startup = struct.pack(">hh", 3, 0) + b"user\0bench\0\0"
        self.socket.sendall(struct.pack(">i", len(startup) + 4) + startup)
        self.read_rows()

    def close(self) -> None:
        self.responses.close()
        self.socket.close()

    def query(self, text: str) -> list[tuple[str, ...]]:
        """Returns the rows as text, with an empty string for NULL."""
        body = text.encode() + b"\0"
        self.socket.sendall(b"Q" + struct.pack(">i", len(body) + 4) + body)
        return self.read_rows()

    def read_rows(self) -> list[tuple[str, ...]]:
        rows, error = [], None
        while header := self.responses.read(5):
            kind, length = struct.unpack(">ci", header)
            body = self.responses.read(length - 4)
            if kind == b"D":
                rows.append(tuple(decode_cells(body)))
            elif kind == b"E":
                error = next(field[1:].decode() for field in body.split(b"\0") if field.startswith(b"M"))
            elif kind == b"Z" and error is None:
                return rows
            elif kind == b"Z":
                break
        raise BenchError(f"the query failed: {error or 'the node closed the connection'}")


def decode_cells(data_row: bytes) -> Iterator[str]:
    position = 2
    while position < len(data_row):
        length = max(struct.unpack_from(">i", data_row, position)[0], 0)
        position += 4 + length
        yield data_row[position - length : position].decode()


@contextmanager
def start_node(binary: str, parent: Path) -> Iterator[SqlNode]:
    """Runs a node with an empty data directory under `parent`."""
    http_port, postgres_port = free_port(), free_port()
    listeners = {
        "thalweg.sql.listen": f"127.0.0.1:{http_port}",
        "thalweg.sql.postgres.listen": f"127.0.0.1:{postgres_port}",
    }
    with Cluster(binary, parent, 1, SETTINGS | listeners) as cluster:
        cluster.start()
        yield SqlNode(cluster, binary, http_port, postgres_port)
