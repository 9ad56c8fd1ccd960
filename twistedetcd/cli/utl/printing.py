"""Writes results as ``etcdutl`` does, in one of its formats."""

import json
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from twistedetcd.cli.printing import format_size, format_table
from twistedetcd.errors import MemberError

if TYPE_CHECKING:
    from twistedetcd.cli.utl.status import DatabaseStatus
    from twistedetcd.mvcc.hash import KeyValueHash

OUTPUT_FORMATS = ("simple", "fields", "json", "protobuf", "table")


def format_snapshot_status(status: DatabaseStatus, output_format: str) -> str:
    """Format the output of ``snapshot status``."""
    hash_value, revision, keys, size, version = status
    return _format_in_output_format(
        output_format,
        {"hash": hash_value, "revision": revision, "totalKey": keys, "totalSize": size, "version": version},
        {"Hash": hash_value, "Revision": revision, "Keys": keys, "Size": size, "Version": version},
        ("hash", "revision", "total keys", "total size", "version"),
        (f"{hash_value:x}", str(revision), str(keys), format_size(size), version),
    )


def format_kv_hash(kv_hash: KeyValueHash, output_format: str) -> str:
    """Format the output of ``hashkv``."""
    hash_value, compacted, revision = kv_hash
    return _format_in_output_format(
        output_format,
        {"hash": hash_value, "hashRevision": revision, "compactRevision": compacted},
        {"Hash": hash_value, "Hash revision": revision, "Compact revision": compacted},
        ("hash", "hash revision", "compact revision"),
        (str(hash_value), str(revision), str(compacted)),
    )


def _format_in_output_format(
    output_format: str,
    json_fields: Mapping[str, object],
    fields: Mapping[str, object],
    headers: Sequence[str],
    row: Sequence[str],
) -> str:
    if output_format == "json":
        return json.dumps(json_fields, separators=(",", ":"))
    if output_format == "fields":
        return "\n".join(f'"{name}" : {value}' for name, value in fields.items())
    if output_format == "table":
        return format_table(headers, [row])
    if output_format == "protobuf":
        raise MemberError("protobuf not supported as output format")
    return ", ".join(row)
