"""Starts the nodes whose data directories are in an archive, and runs commands against them."""

import json
import socket
import subprocess
import time
from pathlib import Path

DEADLINE_SECONDS = 60
POLL_SECONDS = 0.1

# All paths are relative to the node's working directory, so that no file names a path of the machine.
COMMON_CONFIGS = {
    "process.roles": "broker,controller",
    "node.id": 1,
    "controller.listener.names": "CONTROLLER",
    # Nothing may expire, however old the archive is.
    "log.retention.ms": -1,
    "offsets.retention.minutes": 2**31 - 1,
    "transactional.id.expiration.ms": 2**31 - 1,
    # The rest keeps the directories small and the nodes fast.
    "thalweg.disk.reserve.bytes": 0,
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 1,
    "offsets.topic.replication.factor": 1,
    "transaction.state.log.num.partitions": 1,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "share.coordinator.state.topic.replication.factor": 1,
    "share.coordinator.state.topic.min.isr": 1,
}


class Failure(Exception):
    """A command has failed, or the data is not as expected."""


class Node:
    """A node, which keeps its data in `work_dir/name`. As a context manager, it runs the node.

    It is a cluster of its own, unless `configs` name other voters. `ports` are those for clients, for controllers and,
    optionally, for clients that log in.
    """

    def __init__(self, binary: Path, work_dir: Path, name: str, ports: list[int], configs: dict):
        client_port, controller_port = ports[:2]
        self.binary = binary
        self.work_dir = work_dir
        self.data_dir = work_dir / name
        self.address = f"127.0.0.1:{client_port}"
        self.config_file = f"{name}.properties"
        self.log_path = work_dir / f"{name}.log"
        self.process = None

        properties = COMMON_CONFIGS | configs
        properties["log.dirs"] = name
        properties["listeners"] = f"PLAINTEXT://{self.address},CONTROLLER://127.0.0.1:{controller_port}"
        properties.setdefault("controller.quorum.voters", f"1@127.0.0.1:{controller_port}")
        if len(ports) > 2:
            self.login_address = f"127.0.0.1:{ports[2]}"
            properties["listeners"] += f",SASL_PLAINTEXT://{self.login_address}"
            properties["listener.security.protocol.map"] = (
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT"
            )

        lines = [f"{key}={value}\n" for key, value in properties.items()]
        (work_dir / self.config_file).write_text("".join(lines))

    def __enter__(self):
        self.start()

        try:
            self.wait_until_ready()
        except Failure:
            self.kill()
            raise
        return self

    def __exit__(self, error_type, *_):
        if error_type is not None:
            self.kill()
        else:
            self.stop()

    def start(self):
        command = [self.binary, "server", "--config", self.config_file]
        with self.log_path.open("w") as log:
            self.process = subprocess.Popen(command, cwd=self.work_dir, stdout=log, stderr=log)

    def wait_until_ready(self):
        wait_until(f"{self.log_path} says that the node is ready", self._is_ready)

    def format(self, cluster_id: str | None = None):
        """Formats the data directory, by default for a new cluster."""
        cluster_id = cluster_id or self.run_offline("storage", "random-uuid").strip()
        self.run_offline("storage", "format", f"--cluster-id={cluster_id}", "--config", self.config_file)

    def kill(self):
        """Ends the node without a clean shutdown."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def run(self, *args: str, stdin: str = "") -> str:
        """Runs a command against this node, and returns its output."""
        return self.run_offline(*args, "--bootstrap", self.address, stdin=stdin)

    def succeeds(self, *args: str) -> bool:
        try:
            self.run(*args)
        except Failure:
            return False
        return True

    def run_offline(self, *args: str, stdin: str = "") -> str:
        """Runs a command in the working directory, and returns its output."""
        result = subprocess.run(
            [self.binary, *args],
            cwd=self.work_dir,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=DEADLINE_SECONDS,
        )
        if result.returncode != 0:
            raise Failure(f"thalweg {' '.join(args)} failed: {result.stdout}{result.stderr}")
        return result.stdout

    def produce(self, topic: str, lines: list[str], *options: str):
        self.run("produce", topic, *options, stdin="\n".join(lines) + "\n")

    def consume(self, topic: str, *options: str) -> list[str]:
        return self.run("consume", topic, "--isolation", "read_committed", *options).splitlines()

    def sql(self, *statements: str) -> list[list]:
        """Runs statements, and returns the values of each row."""
        output = self.run("sql", "--output", "json", "--execute", "; ".join(statements))
        return [list(json.loads(line).values()) for line in output.splitlines()]

    def _is_ready(self) -> bool:
        log = self.log_path.read_text()
        if self.process.poll() is not None:
            raise Failure(f"the node exited during startup:\n{log}")

        return any(line.startswith("ready") for line in log.splitlines())

    def stop(self):
        """Shuts the node down cleanly, unless it has been killed."""
        if self.process is None:
            return

        self.process.terminate()
        try:
            status = self.process.wait(DEADLINE_SECONDS)
        finally:
            self.kill()

        if status != 0:
            raise Failure(f"the node exited with status {status}; see {self.log_path}")


def tiered_configs(key_prefix: str) -> dict:
    """Returns the configs of a node that uses the directory `store` for tiered storage and backups."""
    return {
        "remote.log.storage.system.enable": "true",
        "rsm.config.storage.backend.class": "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage",
        "rsm.config.storage.root": "store",
        "rsm.config.key.prefix": key_prefix,
        "rlmm.config.remote.log.metadata.topic.num.partitions": 1,
        "rlmm.config.remote.log.metadata.topic.replication.factor": 1,
        "remote.log.manager.task.interval.ms": 200,
        "thalweg.backup.interval.ms": 0,
    }


def config_options(configs: list[str]) -> list[str]:
    return [f"--config={config}" for config in configs]


def expect(description: str, actual, expected):
    if actual != expected:
        raise Failure(f"{description}: expected {expected}, but found {actual}")


def free_ports(count: int) -> list[int]:
    """Returns distinct ports of 127.0.0.1 that are free now."""
    listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [listener.getsockname()[1] for listener in listeners]

    for listener in listeners:
        listener.close()
    return ports


def wait_until(description: str, condition):
    """Calls `condition` until it returns true. Fails at the deadline."""
    deadline = time.monotonic() + DEADLINE_SECONDS

    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"timed out waiting until {description}")
        time.sleep(POLL_SECONDS)
