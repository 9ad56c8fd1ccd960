"""gRPC method paths and encoded requests. Keys are 18 bytes and values 256 bytes."""

import random
from collections.abc import Iterable

from twistedetcd.pb import rpc_pb2

PUT, RANGE, TXN, DELETE = (b"/etcdserverpb.KV/" + name for name in (b"Put", b"Range", b"Txn", b"DeleteRange"))
GRANT, KEEP_ALIVE = (b"/etcdserverpb.Lease/Lease" + name for name in (b"Grant", b"KeepAlive"))
STATUS, SNAPSHOT = (b"/etcdserverpb.Maintenance/" + name for name in (b"Status", b"Snapshot"))
MOVE_LEADER = b"/etcdserverpb.Maintenance/MoveLeader"
VALUE = random.Random(256).randbytes(256)
FIRST_KEY, RANGE_END = b"bench/", b"bench0"
"""The range that holds every `key`."""
LEASE_TTL_SECONDS = 3600
"""Longer than the other rows of a group take, during which nothing renews the lease."""


def key(number: int) -> bytes:
    return b"bench/%012d" % number


def put(name: bytes, value: bytes = VALUE) -> bytes:
    return rpc_pb2.PutRequest(key=name, value=value).SerializeToString()


def put_many(numbers: Iterable[int], value: bytes) -> bytes:
    """Return a transaction that puts the keys with these numbers."""
    puts = [{"request_put": {"key": key(number), "value": value}} for number in numbers]
    return rpc_pb2.TxnRequest(success=puts).SerializeToString()


def range_one(name: bytes) -> bytes:
    return rpc_pb2.RangeRequest(key=name).SerializeToString()


def grant(lease_id: int) -> bytes:
    return rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=LEASE_TTL_SECONDS).SerializeToString()


def renew(lease_id: int) -> bytes:
    return rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()


def is_renewed(response: bytes) -> bool:
    """Return whether a serialized LeaseKeepAliveResponse has the whole TTL of a `grant`."""
    return rpc_pb2.LeaseKeepAliveResponse.FromString(response).TTL == LEASE_TTL_SECONDS


def revision_of(response: bytes) -> int:
    """Return the header revision of a serialized RangeResponse."""
    return rpc_pb2.RangeResponse.FromString(response).header.revision
