"""Writes results as ``etcdutl`` does, in one of its formats."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from twistedetcd.cli.printing import human, table
from twistedetcd.cli.utl.status import Status
from twistedetcd.errors import MemberError
from twistedetcd.mvcc.hash import KeyValueHash

FORMATS = ("simple", "fields", "json", "protobuf", "table")


def status_text(status: Status, form: str) -> str:
    """Format the output of ``snapshot status``."""
    hashed, revision, keys, size, version = status
    return _text(
        form,
        {"hash": hashed, "revision": revision, "totalKey": keys, "totalSize": size, "version": version},
        {"Hash": hashed, "Revision": revision, "Keys": keys, "Size": size, "Version": version},
        ("hash", "revision", "total keys", "total size", "version"),
        (f"{hashed:x}", str(revision), str(keys), human(size), version),
    )


def hash_text(found: KeyValueHash, form: str) -> str:
    """Format the output of ``hashkv``."""
    hashed, compacted, revision = found
    return _text(
        form,
        {"hash": hashed, "hashRevision": revision, "compactRevision": compacted},
        {"Hash": hashed, "Hash revision": revision, "Compact revision": compacted},
        ("hash", "hash revision", "compact revision"),
        (str(hashed), str(revision), str(compacted)),
    )


def _text(
    form: str,
    named: Mapping[str, object],
    fields: Mapping[str, object],
    heads: Sequence[str],
    row: Sequence[str],
) -> str:
    if form == "json":
        return json.dumps(named, separators=(",", ":"))
    if form == "fields":
        return "\n".join(f'"{name}" : {value}' for name, value in fields.items())
    if form == "table":
        return table(heads, [row])
    if form == "protobuf":
        raise MemberError("protobuf not supported as output format")
    return ", ".join(row)
