"""Records that outlive the response in which they arrived."""

from __future__ import annotations

from twistedetcd.pb.kv_pb2 import KeyValue


def detached(record: KeyValue) -> KeyValue:
    """Copy a record, which would otherwise keep its whole response in memory."""
    return KeyValue.FromString(record.SerializeToString())
