#!/usr/bin/env python3
"""Writes an archive beside this script: data directories and an object store, as the given release leaves them.

`check.py` must keep passing for the archives of all earlier releases. Add data here, but do not change or remove any.
"""

import argparse
import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import three_nodes
from nodes import Failure, Node, config_options, free_ports, tiered_configs, wait_until

ARCHIVED_DIRS = ["source", "main", "store"]
MAX_ARCHIVE_BYTES = 256 << 10


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the release's thalweg, with thalweg-sql beside it")
    parser.add_argument("--three-nodes", action="store_true", help="write VERSION-three-nodes.tar.xz, not VERSION.tar.xz")
    args = parser.parse_args()
    binary = args.binary.resolve()
    version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout.split()[1]

    with tempfile.TemporaryDirectory() as temporary_dir:
        work_dir = Path(temporary_dir)
        if args.three_nodes:
            three_nodes.write(binary, work_dir, free_ports(three_nodes.PORT_COUNT))
            paths = archived_paths(work_dir, three_nodes.ARCHIVED_DIRS)
            archive = Path(__file__).parent / f"{version}-three-nodes.tar.xz"
        else:
            write_data(binary, work_dir)
            paths = archived_paths(work_dir, ARCHIVED_DIRS)
            archive = Path(__file__).parent / f"{version}.tar.xz"

        check_has_no_machine_paths(work_dir, paths, [work_dir, binary.parent])
        write_archive(work_dir, paths, archive)

    print(f"wrote {archive}: {archive.stat().st_size} bytes")


def write_data(binary: Path, work_dir: Path):
    """Runs two clusters, of which `main` mirrors `source`."""
    ports = free_ports(5)
    main_configs = tiered_configs("main/") | {
        "thalweg.sql.listen": f"127.0.0.1:{ports[4]}",
        "log.retention.check.interval.ms": 200,
        "log.cleaner.backoff.ms": 200,
        "metadata.log.max.record.bytes.between.snapshots": 4096,
        "log.flush.offset.checkpoint.interval.ms": 1000,
    }
    (work_dir / "store").mkdir()
    source = Node(binary, work_dir, "source", ports[0:2], {})
    node = Node(binary, work_dir, "main", ports[2:4], main_configs)
    source.format()
    node.format()

    with source:
        with node:
            write_records_and_groups(node)
            write_compacted_topic(node)
            write_tiered_topic(node)
            write_mirror(source, node)
            write_sql(node)
            node.run("cluster", "backup", "--now")
            wait_until("the node has written a metadata snapshot", lambda: has_metadata_snapshot(node))

        crash_with_records_in_write_ahead_file(source)


def write_records_and_groups(node: Node):
    node.run("topic", "create", "orders")
    node.run("config", "set", "--group", "workers", "share.auto.offset.reset=earliest")

    orders = [json.dumps({"city": city, "price": price}) for city, price in [("oslo", 1), ("rome", 2), ("oslo", 4)]]
    node.produce("orders", orders[:2], "--compression", "zstd")
    node.consume("orders", "--group", "billing")
    node.run("consume", "orders", "--share", "workers", "--count", "2")
    node.produce("orders", orders[2:], "--transaction")

    node.run("user", "create", "alice", "--password-file", "-", stdin="alice-password\n")


def write_compacted_topic(node: Node):
    """Has the cleaner remove a tombstone, which creates the file with the tombstone removal offset."""
    configs = ["cleanup.policy=compact", "delete.retention.ms=0", "min.cleanable.dirty.ratio=0", "segment.ms=1"]
    node.run("topic", "create", "prices", *config_options(configs))
    node.produce("prices", ["tea:1", "jam:2", "tea:3", "jam:"], "--key-separator", ":", "--tombstones")

    def has_removed_tombstone():
        # Each record rolls the segment, so that the cleaner has another one to compact.
        node.produce("prices", ["rye:5"], "--key-separator", ":")
        return (node.data_dir / "prices-0/thalweg.tombstone-removal-offset").exists()

    wait_until("the cleaner has removed the tombstone", has_removed_tombstone)


def write_tiered_topic(node: Node):
    """Leaves the topic's first records only in the object store."""
    configs = ["remote.storage.enable=true", "local.retention.ms=1"]
    node.run("topic", "create", "archive", *config_options(configs))
    node.produce("archive", [f"remote-{number}" for number in range(100)])

    # A backup closes and uploads the active segment.
    node.run("cluster", "backup", "--now")

    first_segment = node.data_dir / "archive-0/00000000000000000000.log"
    wait_until("the local copy of the uploaded segment is deleted", lambda: not first_segment.exists())
    node.consume("archive", "--group", "readers")
    node.produce("archive", ["latest"])


def write_mirror(source: Node, node: Node):
    source.run("topic", "create", "events")
    source.produce("events", ["read"], "--transaction")
    source.consume("events", "--group", "audit")
    source.produce("events", ["unread"])

    node.run("mirror", "create", "standby", "--source", source.address, "--topics", "events", "--yes")

    wait_until("the mirror has caught up", lambda: node.succeeds("mirror", "verify", "standby"))


def write_sql(node: Node):
    node.sql(
        "CREATE STREAM orders (city STRING, price INT) WITH (KAFKA_TOPIC = 'orders', FORMAT = 'JSON')",
        "CREATE VIEW cities AS SELECT DISTINCT city FROM orders",
        "CREATE MATERIALIZED VIEW spending AS SELECT city, sum(price) AS total FROM orders GROUP BY city",
        "CREATE TABLE counts AS SELECT city, COUNT(*) AS n FROM orders GROUP BY city",
        "REFRESH MATERIALIZED VIEW spending",
    )

    def has_counted_all_orders():
        return node.sql("SELECT sum(n) AS n FROM counts") == [[3]]

    wait_until("the persistent query has caught up", has_counted_all_orders)


def has_metadata_snapshot(node: Node) -> bool:
    """Does not count the snapshot at offset 0, which formatting writes."""
    snapshots = node.data_dir.glob("__cluster_metadata-0/*.checkpoint")
    return any(not snapshot.name.startswith("0" * 20) for snapshot in snapshots)


def crash_with_records_in_write_ahead_file(source: Node):
    """Leaves records that only a replay of `thalweg.wal` can recover."""
    # Only a commit of several existing segments uses the write-ahead file.
    source.run("topic", "create", "journal", "--partitions", "4")
    for value in ["early", "late"]:
        source.produce("journal", [f"{key}:{value}" for key in range(20)], "--key-separator", ":")
    source.kill()

    segments = source.data_dir.glob("journal-*/*.log")
    if all(b"late" in segment.read_bytes() for segment in segments):
        raise Failure("the last records reached their segments before the crash; try again")


def archived_paths(work_dir: Path, directories: list[str]) -> list[Path]:
    paths = []
    for name in directories:
        paths.append(work_dir / name)
        paths.extend(sorted((work_dir / name).rglob("*")))
    return paths


def check_has_no_machine_paths(work_dir: Path, paths: list[Path], machine_paths: list[Path]):
    for path in filter(Path.is_file, paths):
        contents = path.read_bytes()

        for machine_path in machine_paths:
            if bytes(machine_path) in contents:
                raise Failure(f"{path.relative_to(work_dir)} contains the path {machine_path}")


def write_archive(work_dir: Path, paths: list[Path], archive: Path):
    """Fails if `archive` exists, because the data of a published release must never change."""

    def without_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        return entry

    with tarfile.open(archive, "x:xz") as tar:
        for path in paths:
            tar.add(path, path.relative_to(work_dir), recursive=False, filter=without_owner)

    size = archive.stat().st_size
    if size > MAX_ARCHIVE_BYTES:
        archive.unlink()
        raise Failure(f"the archive has {size} bytes, but the limit is {MAX_ARCHIVE_BYTES}")


if __name__ == "__main__":
    try:
        main()
    except (Failure, FileExistsError) as error:
        sys.exit(f"error: {error}")
