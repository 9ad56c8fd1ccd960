"""The jobs of applications: writes, leases, reads and watches.  Each function is one step of its job."""

from queue import SimpleQueue

import grpc

from tests.interop.clusters import RANGE, STATUS
from tests.interop.storm.checks import check_revision, check_watch_response
from tests.interop.storm.client import ALL_KEYS, Client
from tests.interop.storm.cluster import QUOTA_BYTES, TXN_OPERATIONS_MAX
from twistedetcd.pb import rpc_pb2 as pb

BUSY_KEYS = [b"busy/%d" % number for number in range(30)]
UNIQUE_KEY_SHARE = 0.15
"""A key that is written only once shows a lost write for ever, because no later write hides it."""
BALLAST_KEYS = [b"ballast/%d" % number for number in range(50)]
BALLAST_VALUE_BYTES = QUOTA_BYTES // 45
INITIAL_BALLAST_KEYS = BALLAST_KEYS[:36]
FILLED_SHARE_MIN, FILLED_SHARE_MAX = 0.91, 0.97
"""From 90% of its quota on, a member measures, compacts and defragments by itself."""
BULK_KEYS = [b"bulk/%d" % number for number in range(2 * TXN_OPERATIONS_MAX)]
"""A member applies the deletion of over 1,000 keys in several turns."""
LONG_TTL_SECONDS, SHORT_TTL_SECONDS = 24 * 3600, 2


def put(client: Client) -> None:
    """Overwrite a key, or add one."""
    random = client.random
    if random.random() < UNIQUE_KEY_SHARE:
        client.put(b"unique/%x" % random.getrandbits(64), random.randbytes(8))
    else:
        size_bytes = random.choice((8, 8, 300, 3000))
        client.put(random.choice(BUSY_KEYS), random.randbytes(size_bytes))


def transact(client: Client) -> None:
    """Put and delete a few keys together."""
    random = client.random
    keys = random.sample(BUSY_KEYS, 3)
    client.commit({key: random.choice((None, random.randbytes(20))) for key in keys})


def add_initial_ballast(client: Client) -> None:
    """Fill most of the quota, before the jobs begin."""
    for key in INITIAL_BALLAST_KEYS:
        client.put(key, client.random.randbytes(BALLAST_VALUE_BYTES))


def adjust_ballast(client: Client) -> None:
    """Keep the store near its quota."""
    status = client.call(STATUS, pb.StatusRequest())
    share = status.dbSizeInUse / QUOTA_BYTES
    key = client.random.choice(BALLAST_KEYS)
    has_alarm = any("NOSPACE" in error for error in status.errors)
    if share > FILLED_SHARE_MAX or has_alarm:
        client.commit({key: None})
    elif share < FILLED_SHARE_MIN:
        client.put(key, client.random.randbytes(BALLAST_VALUE_BYTES))


def _grant(client: Client, ttl_seconds: int) -> int:
    return client.call("/etcdserverpb.Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=ttl_seconds)).ID


def _revoke(client: Client, lease: int) -> None:
    client.call("/etcdserverpb.Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease))
    client.ledger.revoked_leases.add(lease)


def use_lease(client: Client) -> None:
    """Put a key with a new lease, and then keep the lease, revoke it, or let it expire."""
    ending = client.random.choice(("keep", "revoke", "revoke", "expire"))
    lease = _grant(client, SHORT_TTL_SECONDS if ending == "expire" else LONG_TTL_SECONDS)
    key = b"lease/%x" % lease
    if ending == "keep":
        client.ledger.kept_leases.add(lease)
    else:
        client.ledger.on_sending({key: None})
    client.put(key, client.random.randbytes(8), lease)
    if ending == "revoke":
        _revoke(client, lease)


def write_in_bulk(client: Client) -> None:
    """Add many keys, and remove them with one request."""
    lease = _grant(client, LONG_TTL_SECONDS) if client.random.random() < 0.5 else 0
    deletions = dict.fromkeys(BULK_KEYS)
    for first in range(0, len(BULK_KEYS), TXN_OPERATIONS_MAX):
        keys = BULK_KEYS[first : first + TXN_OPERATIONS_MAX]
        client.commit(dict.fromkeys(keys, client.random.randbytes(4)), lease)
    client.ledger.on_sending(deletions)
    if lease:
        _revoke(client, lease)
        return
    request = pb.DeleteRangeRequest(key=b"bulk/", range_end=b"bulk0")
    response = client.call("/etcdserverpb.KV/DeleteRange", request)
    if response.deleted == len(BULK_KEYS):  # Otherwise an earlier attempt has taken effect late.
        client.ledger.on_acknowledged(deletions, response.header.revision)


def read(client: Client) -> None:
    """Read all keys, at the current revision or a recent one."""
    kind = client.random.choice(("linearizable", "serializable", "historical"))
    source = f"a {kind} read of {client.name}"
    request = pb.RangeRequest(**ALL_KEYS, serializable=kind == "serializable")
    if kind == "historical":
        request.revision = max(1, client.revision() - client.random.randrange(10))
    acknowledged_revision = client.ledger.revision
    response = client.call(RANGE, request)
    if kind == "linearizable":
        check_revision(source, response.header.revision, acknowledged_revision)
    client.ledger.observe(source, request.revision or response.header.revision, response.kvs)


def watch(client: Client) -> None:
    """Watch all keys for some seconds, from the next revision or from one that must be read from disk."""
    source = f"a watch of {client.name}"
    first_written_revision = 2
    revisions_back = client.random.choice((0, 0, 5, 30))
    next_revision = max(first_written_revision, client.revision() + 1 - revisions_back)
    requests: SimpleQueue[pb.WatchRequest | None] = SimpleQueue()
    requests.put(pb.WatchRequest(create_request={**ALL_KEYS, "start_revision": next_revision}))
    open_stream = client.channel.stream_stream(
        "/etcdserverpb.Watch/Watch", pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString
    )
    responses = open_stream(iter(requests.get, None), timeout=client.random.uniform(1, 10))
    try:
        for response in responses:
            next_revision = check_watch_response(source, response, next_revision)
            for event in response.events:
                value = None if event.type == event.DELETE else event.kv.value
                client.ledger.record_write(source, event.kv.key, event.kv.mod_revision, value)
            if response.canceled:
                return
    except grpc.RpcError as error:
        if error.code() != grpc.StatusCode.DEADLINE_EXCEEDED:  # That is how the step ends.
            raise
    finally:
        requests.put(None)
        responses.cancel()
