"""Checks of the installed test broker wheel, beyond the guide's examples. Run by `scenarios/test_broker.rs`."""

import json
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from confluent_kafka import Producer
from thalweg_test_broker import Cluster, ClusterError


def send(cluster, topic):
    """Returns the offset of a new record."""
    producer, reports = Producer({"bootstrap.servers": cluster.bootstrap_servers}), []
    producer.produce(topic, b"x", on_delivery=lambda error, record: reports.append(error or record.offset()))
    producer.flush()
    return reports[0]


@pytest.mark.parametrize(
    "options, message",
    [
        ({"nodes": 0}, "from 1 to 9"),
        ({"configs": {"num.partitions": "many"}}, "num.partitions"),
        ({"configs": {"listeners": "PLAINTEXT://:1"}}, "cannot set listeners"),
    ],
)
def test_invalid_options_are_explained(options, message):
    with pytest.raises(ClusterError, match=message):
        Cluster(**options)


def test_missing_executable_is_explained(monkeypatch):
    monkeypatch.setenv("THALWEG_EXECUTABLE", "/no/such/file")
    with pytest.raises(ClusterError, match="cannot run /no/such/file"):
        Cluster()


def test_single_node_keeps_its_records_and_reports_errors():
    with Cluster() as cluster:
        assert send(cluster, "orders") == 0
        with pytest.raises(ClusterError, match="already exists"):
            cluster.create_topic("orders")
        with pytest.raises(ClusterError, match="no other in-sync replica"):
            cluster.move_leader("orders")
        with pytest.raises(ClusterError, match="it is running"):
            cluster.restart_node(1)
        cluster.kill_node(1)
        with pytest.raises(ClusterError, match="0 of 1 nodes are running"):
            cluster.leader("orders")
        cluster.restart_node(1)
        assert send(cluster, "orders") == 1
    assert not cluster.data_dir.exists()
    with pytest.raises(ClusterError, match="has been stopped"):
        cluster.leader("orders")


@pytest.mark.thalweg(nodes=3, schema_registry=True)
def test_registry_and_records_survive_killed_nodes(thalweg_cluster):
    assert send(thalweg_cluster, "orders") == 0
    thalweg_cluster.kill_node(1)
    url, body = f"{thalweg_cluster.schema_registry_url}/subjects/orders-value/versions", {"schema": '"string"'}
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        assert json.load(response)["id"] == 1
    for node in (2, 3):
        thalweg_cluster.kill_node(node)
    for node in (1, 2, 3):
        thalweg_cluster.restart_node(node)
    assert send(thalweg_cluster, "orders") == 1


def test_cluster_ends_with_a_killed_test_process():
    script = "import os, thalweg_test_broker as t; c = t.Cluster(); print(c.data_dir, flush=True)\n"
    script += "os.kill(os.getpid(), 9)"
    # The cluster inherits standard error, so this returns only after the cluster has exited.
    killed = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert (killed.returncode, killed.stderr) == (-9, "")
    assert not Path(killed.stdout.strip()).exists()
