#!/usr/bin/env bash
# Affects: programs that load a topic into embedded ClickHouse (chDB) through a Kafka table and a materialized view.
# With chdb-core 26.12.0, all statements succeed, but the table never connects to its broker, so the view stays empty.
# Workaround: use chdb-core 26.11.1.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "embedded-clickhouse-never-consumes: chdb 4.6.0 with chdb-core 26.11.1 and 26.12.0"
echo "Expected: a Kafka table connects to its broker as soon as a materialized view reads from it."

cat > load.py <<'PYTHON'
import os
import socket
import sys

from chdb.session import Session

# The first connection is all that matters, so a listening socket stands in for the broker.
broker = socket.create_server(("127.0.0.1", 0))
broker.settimeout(30)
port = broker.getsockname()[1]

version = sys.argv[1]
session = Session(f"data-{version}")
session.query(f"""
    CREATE TABLE rides_topic (city String) ENGINE = Kafka SETTINGS
      kafka_broker_list = '127.0.0.1:{port}', kafka_topic_list = 'rides',
      kafka_group_name = 'loader', kafka_format = 'JSONEachRow';
    CREATE TABLE rides (city String) ENGINE = MergeTree ORDER BY city;
    CREATE MATERIALIZED VIEW loader TO rides AS SELECT city FROM rides_topic;
""")

try:
    broker.accept()
    print(f"chdb-core {version}: connects", flush=True)
except TimeoutError:
    print(f"chdb-core {version}: no connection in 30 seconds", flush=True)

# Skip the shutdown, in which the consumer would wait for the broker.
os._exit(0)
PYTHON

# On Python 3.15, chdb refuses chdb-core 26.11.1.
python3.14 -m venv venv
for version in 26.11.1 26.12.0; do
    venv/bin/pip install --quiet --disable-pip-version-check --only-binary=:all: chdb==4.6.0 "chdb-core==$version"
    timeout 120 venv/bin/python load.py "$version" | tee -a seen
done

cat > recorded <<'TEXT'
chdb-core 26.11.1: connects
chdb-core 26.12.0: no connection in 30 seconds
TEXT
diff recorded seen || { echo "embedded-clickhouse-never-consumes: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "embedded-clickhouse-never-consumes: as recorded"
