"""Copies a bucket with versions as it was at a time: copy_bucket_at.py BUCKET TIME DIRECTORY"""

import os
import sys
from datetime import datetime
from pathlib import Path

import boto3

bucket, time, root = (
    sys.argv[1],
    datetime.fromisoformat(sys.argv[2]).astimezone(),
    Path(sys.argv[3]).resolve(),
)
s3, newest = boto3.client("s3"), {}
for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket):
    for version in (*page.get("DeleteMarkers", ()), *page.get("Versions", ())):
        known = newest.get(version["Key"])
        if version["LastModified"] <= time and (
            known is None or known["LastModified"] < version["LastModified"]
        ):
            newest[version["Key"]] = version

if not newest:
    sys.exit(f"{bucket} has no version from before {time}")
os.umask(0o077)  # A backup holds every value and password hash.
for key, version in newest.items():
    path = (root / key).resolve()
    # A delete marker has no size, and an attacker may have chosen a key that leads out of the directory.
    if "Size" in version and not key.endswith("/") and path.is_relative_to(root):
        path.parent.mkdir(parents=True, exist_ok=True)
        s3.download_file(bucket, key, str(path), ExtraArgs={"VersionId": version["VersionId"]})
