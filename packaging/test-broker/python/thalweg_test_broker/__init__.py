"""Starts a real Kafka-compatible cluster for a test, without Docker. With pytest, use the `thalweg_cluster` fixture."""

from __future__ import annotations

import json
import os
import subprocess
import threading
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

__all__ = ["Cluster", "ClusterError"]


class ClusterError(Exception):
    """The cluster did not start, or an operation failed."""


class Cluster:
    """A running cluster with free ports and temporary storage.

    The constructor returns when the cluster accepts records, and each operation returns when all running nodes have
    applied it. Both raise `ClusterError`. The cluster ends with `stop()`, with its `with` block, or with this process.

    Args:
        nodes: The number of nodes, from 1 to 9. Their IDs start at 1. Three nodes survive the loss of one.
        configs: Broker configs for every node, such as `{"auto.create.topics.enable": False}`.
        schema_registry: Whether to start a schema registry too.

    Attributes:
        bootstrap_servers: `HOST:PORT` of each node, separated by commas.
        schema_registry_url: The registry's URL, or None if there is no registry.
        data_dir: The temporary directory, in which node 1 logs to `node-1/log`.
    """

    def __init__(
        self, nodes: int = 1, *, configs: Mapping[str, object] | None = None, schema_registry: bool = False
    ) -> None:
        executable = os.environ.get("THALWEG_EXECUTABLE") or str(Path(__file__).with_name("bin") / "thalweg")
        command = [executable, "dev", "--control", "--temporary", "--free-ports", f"--nodes={nodes}"]
        command += ["--services", "schema-registry" if schema_registry else "none"]
        command += [f"--set={name}={value}" for name, value in _as_strings(configs).items()]
        self._lock = threading.Lock()
        try:
            self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")
        except OSError as error:
            raise ClusterError(f"cannot run {executable}: {error.strerror}; check THALWEG_EXECUTABLE") from error
        try:
            description = self._read()
        except BaseException:
            self.stop()
            raise
        self.bootstrap_servers: str = description["bootstrap_servers"]
        self.schema_registry_url: str | None = description["schema_registry_url"]
        self.data_dir = Path(description["data_dir"])

    def create_topic(
        self,
        topic: str,
        partitions: int | None = None,
        *,
        replication_factor: int | None = None,
        configs: Mapping[str, object] | None = None,
    ) -> None:
        """Creates a topic. By default, it has one partition, with a replica on each node up to three."""
        options = {"partitions": partitions, "replication_factor": replication_factor, "configs": _as_strings(configs)}
        self._call("create_topic", topic=topic, **options)

    def leader(self, topic: str, partition: int = 0) -> int | None:
        """Returns the ID of the node that leads a partition, or None if it has no leader."""
        return self._call("leader", topic=topic, partition=partition)

    def move_leader(self, topic: str, partition: int = 0, to: int | None = None) -> int:
        """Makes node `to`, or else another in-sync replica, the leader of a partition. Returns the new leader's ID."""
        return self._call("move_leader", topic=topic, partition=partition, to=to)

    def kill_node(self, node: int) -> None:
        """Kills a node with SIGKILL. If a majority remains, waits until other nodes lead its partitions."""
        self._call("kill_node", node=node)

    def restart_node(self, node: int) -> None:
        """Restarts a killed node with its data and port. If a majority is then running, waits until it is in sync."""
        self._call("restart_node", node=node)

    def stop(self) -> None:
        """Stops the cluster and deletes its data. Does nothing if it has stopped already."""
        with self._lock:
            if self._process.returncode is None:
                self._process.communicate('{"command": "stop"}\n')

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _call(self, command: str, **arguments: object) -> Any:
        with self._lock:
            if self._process.returncode is not None:
                raise ClusterError("the cluster has been stopped")
            # If the process has exited, reading reports that.
            with suppress(BrokenPipeError):
                request = json.dumps({"command": command, **arguments})
                os.write(self._process.stdin.fileno(), f"{request}\n".encode())
            return self._read()["result"]

    def _read(self) -> Any:
        line = self._process.stdout.readline()
        if not line:
            self._process.communicate()
            raise ClusterError(f"thalweg dev exited with status {self._process.returncode}; see its standard error")
        response = json.loads(line)
        if "error" in response:
            raise ClusterError(response["error"])
        return response


def _as_strings(configs: Mapping[str, object] | None) -> dict[str, str]:
    items = (configs or {}).items()
    return {name: str(value).lower() if isinstance(value, bool) else str(value) for name, value in items}
