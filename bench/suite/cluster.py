"""Starts Thalweg and Kafka clusters as child processes, and reads their resource usage from the kernel."""

import http.client
import itertools
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import wire
from network import SUBNET, ShapedNetwork
from results import ROOT

T = TypeVar("T")

CLUSTER_ID = "4L6g3nShT-eMCtK--X86sw"
# The Python environment and Kafka's jars are downloaded into the same directory.
KAFKA_JARS = Path(sys.prefix).parent / "kafka"
JAVA = ["java", "-cp", f"{KAFKA_JARS}/*", f"-Dlog4j2.configurationFile={ROOT}/tests/conformance/peers/log4j2.yaml"]
# The flags that kafka-server-start.sh gives a broker.
KAFKA_FLAGS = (
    "-Xms1G -Xmx1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 "
    "-XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15 -Djava.awt.headless=true"
).split()
# Ends a child process when this process ends, even by SIGKILL.
EXIT_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL"]
# These settings only shorten the pauses between rounds.
COMMON_SETTINGS = {"group.initial.rebalance.delay.ms": "500", "log.segment.delete.delay.ms": "500"}

# Ports below the ephemeral range cannot be taken by an outgoing connection while a node restarts.
candidate_ports = itertools.count(21_000)


class BenchError(Exception):
    """A case could not be measured."""


def free_port() -> int:
    while True:
        port = next(candidate_ports)
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


def wait_until(goal: str, attempt: Callable[[], T], timeout: float = 120, interval: float = 0.1) -> T:
    """Repeats `attempt` until it returns a true value. Connection errors and error responses are retried."""
    deadline, last_error = time.monotonic() + timeout, ""
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except (OSError, wire.BrokerError) as error:
            last_error = f": {error}"
        time.sleep(interval)
    raise BenchError(f"timed out after {timeout} s waiting for {goal}{last_error}")


def create_topic(address: str, topic: str, partitions: int) -> None:
    """Creates a topic, and waits until every partition has a leader that serves it."""
    with wire.connect(address) as connection:
        connection.create_topics({topic: partitions})
    wait_until(f"the leaders of {topic}", lambda: wire.end_offsets(address, [topic]))


def proc_field(path: str, name: str) -> int:
    """Returns the number after `name:` in a file under /proc."""
    return next(int(line.split()[1]) for line in Path(path).read_text().splitlines() if line.startswith(name + ":"))


def process_cpu_seconds(pid: int) -> float:
    """Returns the user and system time of all threads, including those that have exited."""
    # This is the clock ID that clock_getcpuclockid(3) returns.
    return time.clock_gettime(~pid << 3 | 2)


def disk_written_bytes(directory: Path) -> int | None:
    """Returns the bytes that all processes have written to the disk of `directory`, if it names a block device."""
    device = directory.stat().st_dev
    # Some file systems, such as overlayfs and btrfs, name none.
    device_stat = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(device_stat.read_text().split()[6]) * 512 if device_stat.exists() else None


class Node:
    """One broker or controller. `binary` is the Thalweg executable, or None for Kafka."""

    def __init__(self, node_id: int, binary: str | None, directory: Path, network: ShapedNetwork | None) -> None:
        self.id, self.binary = node_id, binary
        self.host = f"{SUBNET}.{node_id}" if network else "127.0.0.1"
        self.prefix = EXIT_WITH_PARENT + (network.command_prefix(node_id) if network else [])
        self.address = f"{self.host}:{free_port()}"
        self.controller_address = f"{self.host}:{free_port()}"
        self.metrics_address = f"{self.host}:{free_port()}"
        self.data = directory / f"data{node_id}"
        self.config = directory / f"node{node_id}.properties"
        self.log = directory / f"node{node_id}.log"
        self.settings: dict[str, str] = {}
        self.process: subprocess.Popen[bytes] | None = None
        self.log_start = 0

    @property
    def pid(self) -> int:
        if self.process is None or self.process.poll() is not None:
            raise BenchError(f"node {self.id} is not running; see {self.log}")
        return self.process.pid

    def format(self, cluster_id: str = CLUSTER_ID) -> None:
        self.config.write_text("".join(f"{key}={value}\n" for key, value in self.settings.items()))
        tool = (
            [self.binary, "storage"] if self.binary else [*JAVA, "-XX:TieredStopAtLevel=1", "kafka.tools.StorageTool"]
        )
        done = subprocess.run([*tool, "format", "-t", cluster_id, "-c", self.config], capture_output=True, text=True)
        if done.returncode:
            raise BenchError(f"failed to format {self.data}: {done.stdout}{done.stderr}")

    def start(self) -> None:
        server = [self.binary, "server", "--config"] if self.binary else [*JAVA, *KAFKA_FLAGS, "kafka.Kafka"]
        with self.log.open("ab") as log:
            self.log_start = log.tell()
            command = [*self.prefix, *server, str(self.config)]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait_until_ready(self) -> None:
        line = b"\nready " if self.binary else b"Kafka Server started"
        wait_until(f"node {self.id}", lambda: self.pid and line in b"\n" + self.log.read_bytes()[self.log_start :], 600)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def cpu_seconds(self) -> float:
        return process_cpu_seconds(self.pid)

    def memory_bytes(self) -> int:
        """Returns the anonymous resident memory, which excludes the page cache and the executable."""
        return proc_field(f"/proc/{self.pid}/status", "RssAnon") * 1024

    def thread_cpu_seconds(self, prefix: str | tuple[str, ...]) -> dict[str, float]:
        """Returns the CPU time of the threads whose name starts with `prefix`, by thread ID."""
        seconds = {}
        for thread in Path(f"/proc/{self.pid}/task").iterdir():
            # A thread can exit at any time.
            with suppress(FileNotFoundError, ProcessLookupError):
                if (thread / "comm").read_text().startswith(prefix):
                    seconds[thread.name] = int((thread / "schedstat").read_text().split()[0]) / 1e9
        return seconds

    def metrics(self) -> dict[str, float]:
        """Scrapes a Thalweg node. The keys include the labels."""
        connection = http.client.HTTPConnection(self.metrics_address, timeout=wire.TIMEOUT_SECONDS)
        try:
            connection.request("GET", "/metrics")
            lines = connection.getresponse().read().decode().splitlines()
        finally:
            connection.close()
        return {key: float(value) for key, value in (line.rsplit(" ", 1) for line in lines if line[:1].isalpha())}


class Cluster:
    """Nodes 1 to `size`, of which the first three are also controllers.

    Leaving the `with` block kills the nodes and deletes their data. After an error, their logs are kept.
    """

    def __init__(
        self,
        binary: str | None,
        parent: Path,
        size: int,
        settings: dict[str, str],
        network: ShapedNetwork | None = None,
    ) -> None:
        self.binary, self.keep_logs, self.keep_data = binary, False, False
        self.directory = Path(tempfile.mkdtemp(prefix="thalweg-" if binary else "kafka-", dir=parent))
        self.nodes = [Node(node_id, binary, self.directory, network) for node_id in range(1, size + 1)]
        self.address = self.nodes[0].address
        for node in self.nodes:
            node.settings = self.base_settings(node) | COMMON_SETTINGS | settings

    def base_settings(self, node: Node) -> dict[str, str]:
        is_controller = node.id <= 3
        settings = {
            "node.id": str(node.id),
            "process.roles": "broker,controller" if is_controller else "broker",
            "listeners": f"PLAINTEXT://{node.address}" + f",CONTROLLER://{node.controller_address}" * is_controller,
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": ",".join(f"{one.id}@{one.controller_address}" for one in self.nodes[:3]),
            "log.dirs": str(node.data),
        }
        if not self.binary:
            return settings | {"log.initial.task.delay.ms": "500"}
        return settings | {
            "thalweg.insecure.listeners": "true",
            "thalweg.metrics.listen": node.metrics_address,
            "thalweg.metrics.series.max": "0",
        }

    def __enter__(self) -> "Cluster":
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        for node in self.nodes:
            node.kill()
        if not self.keep_data:
            subprocess.run(["rm", "-rf", *(node.data for node in self.nodes)], check=True)
        if error_type or self.keep_logs or self.keep_data:
            print(f"node logs: {self.directory}", flush=True)
        else:
            shutil.rmtree(self.directory)
        os.sync()

    def start(self, nodes: Iterable[Node] | None = None, cluster_id: str = CLUSTER_ID) -> None:
        """Formats and starts `nodes`, or all nodes."""
        nodes = list(nodes or self.nodes)
        for node in nodes:
            node.format(cluster_id)
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_until_ready()

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)

    def cores_used(self, seconds: float) -> float:
        """Returns the mean number of cores that the nodes use during the next `seconds`."""
        before, started = self.cpu_seconds(), time.monotonic()
        time.sleep(seconds)
        return (self.cpu_seconds() - before) / (time.monotonic() - started)

    def memory_bytes(self) -> int:
        return sum(node.memory_bytes() for node in self.nodes)

    def metric_sum(self, name: str) -> float:
        return sum(node.metrics()[name] for node in self.nodes)

    def quorum_leader(self) -> tuple[int, int]:
        """Returns the ID and the epoch of the active controller."""

        def describe() -> tuple[int, int] | None:
            for node in self.nodes[:3]:
                # Controllers that are not active respond with an error.
                with suppress(wire.BrokerError), wire.connect(node.controller_address) as connection:
                    return connection.quorum_leader()
            return None

        leader = wait_until("an active controller", describe)
        assert leader is not None
        return leader
