#!/usr/bin/env bash
# Affects: backups, cleanups and table readers that list a SeaweedFS bucket by a prefix that does not end in a slash. If a
# page ends inside a directory whose name equals the prefix, the listing ends with that directory. The other keys with
# the prefix are missing, and there is no error. Small listings are complete, so the loss appears only with growth.
# Workaround: list by prefixes that end in a slash, and filter the keys in the client.
set -euo pipefail
dir=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -9 "$server"; wait "$server" 2> /dev/null || true; rm -f /tmp/seaweedfs-*-2871?.sock; }; rm -rf "$dir"' EXIT
cd "$dir"

echo "listing-ends-early: SeaweedFS 4.18, boto3 1.45.10"
echo "Expected: a listing with the prefix 'logs' returns the 3 objects under logs2/, however many are under logs/."

cat > install.py <<'PY'
import asyncio
import pathlib

import rattler


async def install():
    cache = pathlib.Path("cache").absolute()
    records = await rattler.solve(["conda-forge"], ["seaweedfs==4.18"], gateway=rattler.Gateway(cache_dir=cache))
    await rattler.install(records, pathlib.Path("seaweedfs").absolute(), cache_dir=cache, show_progress=False)


asyncio.run(install())
PY

cat > list.py <<'PY'
import boto3

s3 = boto3.client("s3", endpoint_url="http://127.0.0.1:28710", region_name="us-east-1")
s3.create_bucket(Bucket="data")


def put(keys):
    for key in keys:
        s3.put_object(Bucket="data", Key=key, Body=b"x")


def show(prefix):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket="data", Prefix=prefix)
    directories = [item["Key"].split("/")[0] for page in pages for item in page.get("Contents", [])]
    print(f"prefix '{prefix}': {directories.count('logs')} under logs/, {directories.count('logs2')} under logs2/")


put(f"logs2/{number}" for number in range(3))
put(f"logs/{number:04}" for number in range(900))
show("logs")
put(f"logs/{number:04}" for number in range(900, 1100))
show("logs")
show("")
PY

{
  python3 -m venv venv
  venv/bin/pip install py-rattler==0.30.0 boto3==1.45.10
  venv/bin/python install.py
} > install.log 2>&1 || { cat install.log; exit 1; }

export AWS_ACCESS_KEY_ID=finding AWS_SECRET_ACCESS_KEY=finding-secret
mkdir data
seaweedfs/bin/weed server -dir=data -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.volumeSizeLimitMB=64 -volume.max=50 \
  -s3 -s3.port=28710 -s3.port.grpc=28711 -s3.port.iceberg=0 -master.port=28712 -master.port.grpc=28713 \
  -volume.port=28714 -volume.port.grpc=28715 -filer.port=28716 -filer.port.grpc=28717 > server.log 2>&1 &
server=$!
curl -s -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused http://127.0.0.1:28710/ || { cat server.log; exit 1; }

venv/bin/python list.py 2> errors | tee seen || { cat errors; exit 1; }
cat > recorded <<'TEXT'
prefix 'logs': 900 under logs/, 3 under logs2/
prefix 'logs': 1100 under logs/, 0 under logs2/
prefix '': 1100 under logs/, 3 under logs2/
TEXT
diff recorded seen || { echo "listing-ends-early: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "listing-ends-early: as recorded"
