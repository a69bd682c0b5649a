"""Writes and checks the archive of a secured cluster of three nodes, which were killed at the same moment."""

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from nodes import Failure, Node, config_options, expect, tiered_configs, wait_until

ARCHIVED_DIRS = ["node-1", "node-2", "node-3", "store", "keys"]
PORT_COUNT = 9

KEYS = 200
JOURNAL = ["early"] * KEYS + ["late"] * KEYS
SECRETS = [f"secret-{number}" for number in range(100)]
ACLS = [
    ["allow", "alice", "consume", "--topic", "journal*", "--group", "billing"],
    ["allow", "alice", "consume", "--topic", "secrets", "--group", "billing"],
    ["deny", "alice", "read", "--topic", "journal-private"],
]
SECURITY_CONFIGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    # The nodes and the scripts use the listener without a login.
    "super.users": "User:ANONYMOUS",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512",
    "rsm.config.encryption.enabled": "true",
    "rsm.config.encryption.key.pair.id": "test",
    "rsm.config.encryption.key.pairs": "test",
    "rsm.config.encryption.key.pairs.test.public.key.file": "keys/public.pem",
    "rsm.config.encryption.key.pairs.test.private.key.file": "keys/private.pem",
}
REPLICATION_CONFIGS = {
    "default.replication.factor": 3,
    "min.insync.replicas": 2,
    "offsets.topic.replication.factor": 3,
    "transaction.state.log.replication.factor": 3,
    "rlmm.config.remote.log.metadata.topic.replication.factor": 3,
}


def write(binary: Path, work_dir: Path, ports: list[int]):
    """Leaves `ARCHIVED_DIRS` in `work_dir`."""
    (work_dir / "store").mkdir()
    write_key_pair(work_dir / "keys")

    nodes = configure(binary, work_dir, ports, {"log.retention.check.interval.ms": 3000})
    cluster_id = nodes[0].run_offline("storage", "random-uuid").strip()
    for node in nodes:
        node.format(cluster_id)

    with running(nodes):
        write_access_rules(nodes[0])
        write_encrypted_topic(nodes)
        crash_with_records_in_write_ahead_files(nodes)

    if any(b"secret-" in path.read_bytes() for path in (work_dir / "store").rglob("*") if path.is_file()):
        raise Failure("the object store has records in the clear")


def check(binary: Path, work_dir: Path, ports: list[int]):
    """Checks the unpacked archive in `work_dir`."""
    nodes = configure(binary, work_dir, ports, {})

    with running(nodes):
        wait_until("the cluster is healthy", lambda: nodes[0].succeeds("cluster", "health"))
        expect("the replicated records", sorted(nodes[0].consume("journal")), JOURNAL)
        check_restorable_data(nodes[0])

        nodes[0].produce("journal", ["new"])
        unread = sorted(consume_as_alice(nodes[0], "journal"))
        expect("the records after the group's offsets", unread, ["late"] * KEYS + ["new"])

    # After a clean shutdown, each node must have every record in its segments.
    for node in nodes:
        segments = b"".join(path.read_bytes() for path in node.data_dir.glob("journal-[0-9]*/*.log"))
        expect(f"the records on {node.data_dir.name}", [segments.count(b"early"), segments.count(b"late")], [KEYS] * 2)

    restored_configs = tiered_configs("restored/") | SECURITY_CONFIGS
    restored = Node(binary, work_dir, "restored", ports[0:3], restored_configs)
    restored.format()
    with restored:
        restored.run("cluster", "restore", "--config", restored.config_file, "--from-prefix", "cluster/")
        check_restorable_data(restored)


def configure(binary: Path, work_dir: Path, ports: list[int], extra_configs: dict) -> list[Node]:
    ports_by_id = {1: ports[0:3], 2: ports[3:6], 3: ports[6:9]}
    voters = ",".join(f"{node_id}@127.0.0.1:{own_ports[1]}" for node_id, own_ports in ports_by_id.items())
    configs = tiered_configs("cluster/") | SECURITY_CONFIGS | REPLICATION_CONFIGS | extra_configs
    configs["controller.quorum.voters"] = voters

    return [
        Node(binary, work_dir, f"node-{node_id}", own_ports, configs | {"node.id": node_id})
        for node_id, own_ports in ports_by_id.items()
    ]


@contextmanager
def running(nodes: list[Node]) -> Iterator[None]:
    """Starts all nodes before it waits for any, because none is ready without a quorum."""
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_until_ready()

        yield

        for node in nodes:
            node.stop()
    finally:
        for node in nodes:
            node.kill()


def write_key_pair(directory: Path):
    directory.mkdir()
    for command in ["genpkey -quiet -algorithm RSA -out private.pem", "pkey -in private.pem -pubout -out public.pem"]:
        subprocess.run(["openssl", *command.split()], cwd=directory, check=True)


def write_access_rules(node: Node):
    node.run("user", "create", "alice", "--password-file", "-", stdin="alice-password\n")
    node.run("quota", "set", "--user", "alice", "consumer_byte_rate=50000000")
    for acl in ACLS:
        node.run("acl", *acl)

    for topic in ["journal-private", "other"]:
        node.run("topic", "create", topic, "--config=cleanup.policy=compact")
        node.produce(topic, ["key:secret-value"], "--key-separator", ":")


def write_encrypted_topic(nodes: list[Node]):
    """Leaves the topic's records only in the object store."""
    configs = ["remote.storage.enable=true", "local.retention.ms=1"]
    nodes[0].run("topic", "create", "secrets", *config_options(configs))
    nodes[0].produce("secrets", SECRETS, "--transaction")

    # A backup closes and uploads the active segment. Only the next record makes the followers close theirs.
    nodes[0].run("cluster", "backup", "--now")

    first_segments = [node.data_dir / "secrets-0/00000000000000000000.log" for node in nodes]
    wait_until("a local copy is deleted", lambda: not all(segment.exists() for segment in first_segments))


def crash_with_records_in_write_ahead_files(nodes: list[Node]):
    """Leaves records that only a replay of `thalweg.wal` can recover, on every node."""

    def produce(value: str):
        nodes[0].produce("journal", [f"{key}:{value}" for key in range(KEYS)], "--key-separator", ":")

    # Only a commit of several existing segments uses the write-ahead file.
    nodes[0].run("topic", "create", "journal", "--partitions", "24")
    produce("early")
    nodes[0].consume("journal", "--group", "billing")
    produce("late")

    # No node may see another one die.
    for node in nodes:
        node.process.send_signal(signal.SIGSTOP)
    for node in nodes:
        node.kill()

    for node in nodes:
        in_segments = sum(path.read_bytes().count(b"late") for path in node.data_dir.glob("journal-[0-9]*/*.log"))
        if in_segments == KEYS:
            raise Failure(f"the last records reached the segments of {node.data_dir.name} before the crash; try again")


def check_restorable_data(node: Node):
    """Checks what both the original cluster and a restored one have."""
    expect("the encrypted records", consume_as_alice(node, "secrets"), SECRETS)
    expect("the compacted records", node.consume("other"), ["secret-value"])

    quota = json.loads(node.run("quota", "list", "--output", "json"))
    if "50000000" not in json.dumps(quota):
        raise Failure(f"the quota of alice is missing: {quota}")

    # One topic has a DENY, and the other one no ACL.
    for topic in ["journal-private", "other"]:
        try:
            consume_as_alice(node, topic)
        except Failure as error:
            if "TOPIC_AUTHORIZATION_FAILED" not in str(error):
                raise
        else:
            raise Failure(f"alice can read {topic}")


def consume_as_alice(node: Node, topic: str) -> list[str]:
    jaas = 'org.apache.kafka.common.security.scram.ScramLoginModule required username="alice" password="alice-password";'
    lines = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-256", f"sasl.jaas.config={jaas}"]
    (node.work_dir / "alice.properties").write_text("\n".join(lines))

    login = ["--bootstrap", node.login_address, "--command-config", "alice.properties"]
    records = node.run_offline("consume", topic, "--group", "billing", "--isolation", "read_committed", *login)
    return records.splitlines()
