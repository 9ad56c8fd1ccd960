"""
The wait queue underlying locks and elections, compatible with etcd's own clients.

Each candidate creates a key under the name, attached to its lease.  The candidate whose key has the lowest
create revision holds the lock or is the leader.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from twisted.internet.defer import Deferred

from twistedetcd.client.lease import Lease
from twistedetcd.client.txn import Key, get, prefix, put
from twistedetcd.errors import Code, CompactedError, EtcdError, SessionExpiredError
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import RangeRequest, RequestOp

if TYPE_CHECKING:
    from twistedetcd.client.client import EtcdClient

TTL_SECONDS = 60
T = TypeVar("T")
_UNKNOWN = {Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED}
"""Status codes that leave an RPC's outcome unknown.  Every step here is idempotent, so it is retried."""


class Place(NamedTuple):
    """
    A candidate's position in the queue of a lock or election.

    Attributes:
        key: The candidate's key.
        revision: The key's create revision.
    """

    key: bytes
    revision: int


def key_of(name: bytes, lease: Lease) -> bytes:
    """Return a candidate's key: the name, a slash, and the lease ID in hexadecimal."""
    return name + b"/%x" % lease.id


async def turn(client: EtcdClient, name: bytes, value: bytes, lease: Lease) -> Place:
    """
    Join the queue of a lock or election, and wait until all earlier candidates have left.

    Raises:
        SessionExpiredError: This candidate's key was deleted.
        EtcdError: A request was rejected.
    """
    key = key_of(name, lease)
    joined = await _retry(
        client,
        lambda: client.txn([Key(key).create_revision == 0], [put(key, value, lease.id)], [get(key)]),
    )
    revision = joined.header.revision
    if not joined.succeeded:
        revision = joined.responses[0].response_range.kvs[0].create_revision
    start, end = prefix(name + b"/")
    last_before = RangeRequest(
        key=start,
        range_end=end,
        limit=1,
        max_create_revision=revision - 1,
        sort_target=RangeRequest.CREATE,
        sort_order=RangeRequest.DESCEND,
        keys_only=True,
    )
    while True:
        found = await _retry(
            client,
            lambda: client.txn(
                [Key(key).create_revision == revision], [RequestOp(request_range=last_before)]
            ),
        )
        if not found.succeeded:
            raise SessionExpiredError
        others = found.responses[0].response_range.kvs
        if not others:
            return Place(key, revision)
        await _wait_for_delete(client, others[0].key, found.header.revision)


async def _retry(client: EtcdClient, ask: Callable[[], Deferred[T]]) -> T:
    """Return the result of an idempotent RPC, retrying while the cluster is unavailable or times out."""
    while True:
        try:
            return await ask()
        except EtcdError as error:
            if error.code not in _UNKNOWN or client.channel.closed:
                raise
        await client.pause()


async def _wait_for_delete(client: EtcdClient, key: bytes, revision: int) -> None:
    """Wait until a key is deleted after ``revision``, or a compaction may have hidden its deletion."""
    watch = client.watch(key, revision=revision + 1)
    try:
        async for event in watch:
            if event.type == Event.DELETE:
                return
    except CompactedError:
        return
    finally:
        watch.cancel()
