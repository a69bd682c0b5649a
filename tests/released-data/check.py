#!/usr/bin/env python3
"""Checks that a build opens every archive beside this script, and serves what `generate.py` has stored in it."""

import argparse
import json
import sys
import tarfile
from pathlib import Path

import three_nodes
from nodes import Failure, Node, expect, free_ports, tiered_configs, wait_until

PORT_COUNT = three_nodes.PORT_COUNT
ORDERS = ['{"city": "oslo", "price": 1}', '{"city": "rome", "price": 2}', '{"city": "oslo", "price": 4}']
ARCHIVE_RECORDS = [f"remote-{number}" for number in range(100)] + ["latest"]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="thalweg, with thalweg-sql beside it")
    parser.add_argument("--work-dir", type=Path, required=True, help="where to unpack the archives and write logs")
    parser.add_argument("--ports", type=int, nargs=PORT_COUNT, help="ports of 127.0.0.1 [default: free ones]")
    args = parser.parse_args()

    archives = sorted(Path(__file__).parent.glob("*.tar.xz"))
    if not archives:
        raise Failure("found no archives")

    for archive in archives:
        work_dir = args.work_dir.resolve() / archive.name.removesuffix(".tar.xz")
        work_dir.mkdir(parents=True)
        with tarfile.open(archive) as tar:
            tar.extractall(work_dir)

        check = three_nodes.check if archive.name.endswith("-three-nodes.tar.xz") else check_release
        check(args.binary.resolve(), work_dir, args.ports or free_ports(PORT_COUNT))
        print(f"{archive.name}: ok")


def check_release(binary: Path, work_dir: Path, ports: list[int]):
    main_configs = tiered_configs("main/") | {"thalweg.sql.listen": f"127.0.0.1:{ports[4]}"}
    source = Node(binary, work_dir, "source", ports[0:2], {})
    node = Node(binary, work_dir, "main", ports[2:4], main_configs)

    with source, node:
        journal = sorted(source.consume("journal"))
        expect("the records of the crashed node", journal, ["early"] * 20 + ["late"] * 20)

        check_records(node)
        expect("the untiered records", node.consume("orders"), ORDERS)
        check_groups(node)
        check_mirror(source, node)
        check_sql(node)

    restored = Node(binary, work_dir, "restored", ports[2:4], tiered_configs("restored/"))
    restored.format()
    with restored:
        check_restore(restored)

    check_newer_directory_is_refused(source)


def check_records(node: Node):
    """Checks what both the original cluster and a restored one have."""
    expect("the tiered records", node.consume("archive"), ARCHIVE_RECORDS)

    prices = dict(line.split(":") for line in node.consume("prices", "--key-separator", ":"))
    expect("the compacted records", prices, {"tea": "3", "rye": "5"})

    if "alice" not in node.run("user", "list"):
        raise Failure("the user alice is missing")


def check_groups(node: Node):
    expect("the records after the group's offset", node.consume("orders", "--group", "billing"), ORDERS[2:])

    unacknowledged = node.run("consume", "orders", "--share", "workers", "--count", "1").splitlines()
    expect("the share group's next record", unacknowledged, ORDERS[2:])


def check_mirror(source: Node, node: Node):
    expect("the mirrored records", node.consume("events"), ["read", "unread"])

    # The mirror still has the source's former port, so what it reports comes from its stored progress.
    def has_loaded_progress():
        progress = json.loads(node.run("mirror", "describe", "standby", "--output", "json"))["progress"]
        return progress is not None and progress["recovery_point_time"] is not None and progress["groups"] == 1

    wait_until("the mirror has loaded its progress", has_loaded_progress)

    node.run("mirror", "alter", "standby", "--source", source.address)
    source.produce("events", ["new"])
    wait_until("the mirror copies a new record", lambda: node.consume("events") == ["read", "unread", "new"])


def check_sql(node: Node):
    """Adds an order, which the view and the persistent query must combine with their stored state."""
    node.produce("orders", ['{"city": "oslo", "price": 8}'])

    expect("the plain view", node.sql("SELECT * FROM cities ORDER BY city"), [["oslo"], ["rome"]])

    spending = node.sql("REFRESH MATERIALIZED VIEW spending", "SELECT city, total FROM spending ORDER BY city")
    expect("the materialized view", spending, [["oslo", 13], ["rome", 2]])

    def has_counted_the_order():
        return node.sql("SELECT city, n FROM counts ORDER BY city") == [["oslo", 3], ["rome", 1]]

    wait_until("the persistent query has counted the new order", has_counted_the_order)


def check_restore(node: Node):
    node.run("cluster", "restore", "--config", node.config_file, "--from-prefix", "main/")

    check_records(node)
    expect("the records after the restored offset", node.consume("archive", "--group", "readers"), ["latest"])


def check_newer_directory_is_refused(node: Node):
    with (node.data_dir / "meta.properties").open("a") as properties:
        properties.write("thalweg.format.version=999\n")
    files_before = read_files(node.data_dir)

    try:
        node.run_offline("server", "--config", node.config_file)
    except Failure as error:
        if "has format version 999" not in str(error):
            raise
    else:
        raise Failure("the node accepted a directory of a later release")

    if read_files(node.data_dir) != files_before:
        raise Failure("the node changed a directory of a later release")


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


if __name__ == "__main__":
    try:
        main()
    except Failure as error:
        sys.exit(f"error: {error}")
