#!/usr/bin/env bash
# Affects: tests that use moto to check that two writers of one S3 object, such as a table manifest or a lease, detect
# conflicts. S3 rejects a write with If-Match if the object has changed. Moto does so for PutObject, but not for
# multipart uploads, and not for CopyObject's If-None-Match: the test passes, and the other writer's object is lost.
# Workaround: test such writers against a store that supports these conditions, or write with PutObject.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

echo "lost-update-passes: moto 5.2.7, boto3 1.45.6"
echo "Expected: all four writes fail with PreconditionFailed, and the other writer's object is unchanged."

cat > write.py <<'PY'
import boto3
from botocore.exceptions import ClientError
from moto import mock_aws

OBJECT = {"Bucket": "tables", "Key": "manifest"}


def tell(how, write):
    try:
        write()
        told = "accepted"
    except ClientError as error:
        told = error.response["Error"]["Code"]
    print(f"{how}: {told}, the object is {s3.get_object(**OBJECT)['Body'].read().decode()!r}")


def in_parts(**condition):
    upload = {**OBJECT, "UploadId": s3.create_multipart_upload(**OBJECT)["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"in parts")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]}, **condition)


with mock_aws():
    s3 = boto3.client("s3", "us-east-1", aws_access_key_id="id", aws_secret_access_key="key")
    s3.create_bucket(Bucket="tables")
    seen = s3.put_object(**OBJECT, Body=b"mine")["ETag"]
    s3.put_object(Bucket="tables", Key="draft", Body=b"a copy")
    s3.put_object(**OBJECT, Body=b"the other's")
    tell("PutObject, If-Match", lambda: s3.put_object(**OBJECT, Body=b"mine again", IfMatch=seen))
    tell("in parts, If-None-Match", lambda: in_parts(IfNoneMatch="*"))
    tell("in parts, If-Match", lambda: in_parts(IfMatch=seen))
    tell("CopyObject, If-None-Match", lambda: s3.copy_object(**OBJECT, CopySource="tables/draft", IfNoneMatch="*"))
PY

{
  python3 -m venv venv
  venv/bin/pip install "moto[s3]==5.2.7" boto3==1.45.6
} > install.log 2>&1 || { cat install.log; exit 1; }

venv/bin/python write.py 2> errors | tee seen || { cat errors; exit 1; }
cat > recorded <<'TEXT'
PutObject, If-Match: PreconditionFailed, the object is "the other's"
in parts, If-None-Match: PreconditionFailed, the object is "the other's"
in parts, If-Match: accepted, the object is 'in parts'
CopyObject, If-None-Match: accepted, the object is 'a copy'
TEXT
diff recorded seen || { echo "lost-update-passes: CHANGED, see the lines above (<: recorded, >: now)"; exit 1; }
echo "lost-update-passes: as recorded"
