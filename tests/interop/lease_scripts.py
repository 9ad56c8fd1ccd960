"""
Short client scripts for leases, locks and elections.

A script calls one server through a `Recorder`.  The same scripts run on Go etcd and on twistedetcd, and the
records must be equal except for `RULES`.
"""

import time
from collections.abc import Callable, Mapping
from typing import Any

import grpc  # type: ignore[import-untyped]

from tests.interop.servers import CALL_SECONDS_MAX, Server, wait_until
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseLeasesRequest,
    LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from twistedetcd.pb.services import METHODS
from twistedetcd.pb.v3election_pb2 import (
    CampaignRequest,
    LeaderKey,
    LeaderRequest,
    LeaderResponse,
    ProclaimRequest,
    ResignRequest,
)
from twistedetcd.pb.v3lock_pb2 import LockRequest, UnlockRequest

LEASE, KV = "/etcdserverpb.Lease/Lease", "/etcdserverpb.KV/"
LOCK, ELECTION = "/v3lockpb.Lock/", "/v3electionpb.Election/"
QUEUED_SECONDS = 0.3  # until a blocked call is queued

Record = tuple[str, Any]
"""A description of a request, and its response or its status code and message."""


class Recorder:
    """A client of one server that records each response in ``records``."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.records: list[Record] = []

    def request(self, path: str, request: Any) -> Any:
        """Make a call and record its response; return it, or ``None`` after an error."""
        return self.record_response(path, request, self.start_call(path, request))

    def start_call(self, path: str, request: Any) -> Any:
        """Start a call and return its future."""
        response = METHODS[path].response
        stub = self.server.channel.unary_unary(
            path,
            request_serializer=type(request).SerializeToString,
            response_deserializer=response.FromString,
        )
        return stub.future(request, timeout=CALL_SECONDS_MAX)

    def record_response(self, path: str, request: Any, pending: Any) -> Any:
        """Wait for a response and record it."""
        label = f"{path} {str(request).split()}"
        try:
            response = pending.result()
        except grpc.RpcError as error:
            status: Any = error
            self.records.append((label, (status.code().name, status.details())))
            return None
        self.records.append((label, comparable(response)))
        return response

    def record(self, label: str, observed: Any) -> None:
        """Record another observation."""
        self.records.append((label, observed))

    # Shortcuts.

    def grant(self, lease_id: int, ttl: int = 60) -> Any:
        return self.request(f"{LEASE}Grant", LeaseGrantRequest(ID=lease_id, TTL=ttl))

    def revoke(self, lease_id: int) -> None:
        self.request(f"{LEASE}Revoke", LeaseRevokeRequest(ID=lease_id))

    def time_to_live(self, lease_id: int, keys: bool = True) -> None:
        self.request(f"{LEASE}TimeToLive", LeaseTimeToLiveRequest(ID=lease_id, keys=keys))

    def leases(self) -> None:
        self.request(f"{LEASE}Leases", LeaseLeasesRequest())

    def put(self, key: bytes, lease: int = 0, value: bytes = b"v", **fields: Any) -> None:
        self.request(f"{KV}Put", PutRequest(key=key, value=value, lease=lease, **fields))

    def delete(self, key: bytes, end: bytes = b"", prev_kv: bool = False) -> None:
        self.request(f"{KV}DeleteRange", DeleteRangeRequest(key=key, range_end=end, prev_kv=prev_kv))

    def get(self, key: bytes = b"\0", end: bytes = b"\0") -> None:
        self.request(f"{KV}Range", RangeRequest(key=key, range_end=end))

    def txn(self, *success: RequestOp, compare: tuple[Compare, ...] = ()) -> None:
        self.request(f"{KV}Txn", TxnRequest(compare=compare, success=success))

    def keep_alive(self, *ids: int) -> None:
        """Renew leases on one stream."""
        call = self.server.channel.stream_stream(
            f"{LEASE}KeepAlive",
            request_serializer=LeaseKeepAliveRequest.SerializeToString,
            response_deserializer=LeaseKeepAliveResponse.FromString,
        )
        responses = call(iter([LeaseKeepAliveRequest(ID=each) for each in ids]), timeout=CALL_SECONDS_MAX)
        self.record(f"renew {ids}", [comparable(response) for response in responses])
        self.record("the stream's end", responses.code().name)

    def wait_for_expiry(self, lease_id: int) -> None:
        """Wait until a lease has expired."""
        leases = f"{LEASE}Leases"
        wait_until(
            lambda: all(
                lease_id != each.ID for each in self.server.call(leases, LeaseLeasesRequest()).leases
            ),
            f"lease {lease_id} to end",
            self.server.log,
        )

    def lock(self, name: bytes, lease: int) -> Any:
        return self.request(f"{LOCK}Lock", LockRequest(name=name, lease=lease))

    def unlock(self, key: bytes) -> None:
        self.request(f"{LOCK}Unlock", UnlockRequest(key=key))

    def queue(self, path: str, request: Any) -> Any:
        """Start a call that must block, and return once it is queued."""
        pending = self.start_call(path, request)
        time.sleep(QUEUED_SECONDS)
        self.record("it waits", not pending.done())
        return pending

    def clean_up(self) -> None:
        """Remove all leases and keys before the next script."""
        for each in self.server.call(f"{LEASE}Leases", LeaseLeasesRequest()).leases:
            self.server.call(f"{LEASE}Revoke", LeaseRevokeRequest(ID=each.ID))
        self.server.call(f"{KV}DeleteRange", DeleteRangeRequest(key=b"\0", range_end=b"\0"))


def comparable(response: Any) -> Any:
    """Clear the cluster-specific fields of a response."""
    header = response.header
    assert header.cluster_id and header.member_id and header.raft_term, header
    for name in ("cluster_id", "member_id", "raft_term"):
        header.ClearField(name)
    return response


def op_put(key: bytes, lease: int = 0, **fields: Any) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, value=b"v", lease=lease, **fields))


def op_txn(*success: RequestOp) -> RequestOp:
    return RequestOp(request_txn=TxnRequest(success=success))


# Allowed differences.

Rule = Callable[[Any, Any], bool]
"""Takes etcd's response and ours, and returns whether they are equivalent."""


def _ttl_off_by_one(theirs: Any, ours: Any) -> bool:
    return (
        isinstance(theirs, LeaseTimeToLiveResponse)
        and abs(theirs.TTL - ours.TTL) == 1
        and _equal_except(theirs, ours, "TTL")
    )


def _order_of_keys(theirs: Any, ours: Any) -> bool:
    return (
        isinstance(theirs, LeaseTimeToLiveResponse)
        and sorted(theirs.keys) == list(ours.keys)
        and abs(theirs.TTL - ours.TTL) <= 1
        and _equal_except(theirs, ours, "keys", "TTL")
    )


def _chosen_ids(theirs: Any, ours: Any) -> bool:
    name = {"LeaseGrantResponse": "ID", "LockResponse": "key"}.get(type(theirs).__name__)
    return name is not None and _equal_except(theirs, ours, name)


def _equal_except(theirs: Any, ours: Any, *names: str) -> bool:
    copies = [type(each)() for each in (theirs, ours)]
    for copy, each in zip(copies, (theirs, ours), strict=True):
        copy.CopyFrom(each)
        for name in names:
            copy.ClearField(name)
    return bool(copies[0] == copies[1])


RULES: Mapping[str, Rule] = {
    "what remains may differ by a second: the two were not asked at the same moment": _ttl_off_by_one,
    "etcd tells a lease's keys in no order, we in theirs": _order_of_keys,
    "an id that the server chose is its own": _chosen_ids,
}


def equivalent(theirs: Record, ours: Record, used: set[str]) -> bool:
    """Return whether two records are equivalent; add the rule that applied to ``used``."""
    if theirs == ours:
        return True
    if theirs[0] != ours[0] or type(theirs[1]) is not type(ours[1]):
        return False
    for name, rule in RULES.items():
        if rule(theirs[1], ours[1]):
            used.add(name)
            return True
    return False


# The scripts.


def grant_with_an_id(client: Recorder) -> None:
    client.grant(7)
    client.time_to_live(7)


def grant_without_an_id(client: Recorder) -> None:
    chosen = client.grant(0)
    client.record("positive", chosen.ID > 0)
    client.request(f"{LEASE}Grant", LeaseGrantRequest())


def grant_twice(client: Recorder) -> None:
    client.grant(7)
    client.grant(7, 5)
    client.time_to_live(7)


def short_ttls(client: Recorder) -> None:
    for number, ttl in enumerate((0, -1, 1, 2, 3, -(2**63)), 1):
        client.grant(number, ttl)


def long_ttls(client: Recorder) -> None:
    client.grant(1, 9_000_000_000)
    client.grant(2, 9_000_000_001)
    client.grant(3, 2**63 - 1)
    client.time_to_live(1)
    client.leases()


def special_ids(client: Recorder) -> None:
    for ttl, lease_id in enumerate((-1, -(2**63), 2**63 - 1, 1), 100):
        client.grant(lease_id, ttl * 10)
        client.put(b"k%d" % ttl, lease_id)
    client.leases()
    for lease_id in (-1, -(2**63), 2**63 - 1, 1):
        client.time_to_live(lease_id)
        client.revoke(lease_id)
    client.get()


def revoke_missing_lease(client: Recorder) -> None:
    client.revoke(7)
    client.revoke(0)
    client.grant(7)
    client.revoke(7)
    client.revoke(7)


def revoke_without_keys(client: Recorder) -> None:
    client.get(b"k", b"")
    client.grant(7)
    client.revoke(7)
    client.get(b"k", b"")


def revoke_with_keys(client: Recorder) -> None:
    client.grant(7)
    for key in (b"b", b"a", b"c"):
        client.put(key, 7)
    client.put(b"other")
    client.revoke(7)
    client.get()
    client.time_to_live(7)


def put_with_an_unknown_lease(client: Recorder) -> None:
    client.put(b"k", 7)
    client.put(b"k", 7, prev_kv=True)
    client.put(b"k", 7, b"", ignore_value=True)
    client.get()


def put_shows_its_lease(client: Recorder) -> None:
    client.grant(7)
    client.put(b"k", 7)
    client.get()
    client.put(b"k", 7, b"w", prev_kv=True)
    client.time_to_live(7)


def move_between_leases(client: Recorder) -> None:
    client.grant(7)
    client.grant(8)
    client.put(b"k", 7)
    client.put(b"k", 8)
    client.time_to_live(7)
    client.time_to_live(8)
    client.revoke(7)
    client.get()
    client.revoke(8)
    client.get()


def put_without_a_lease_detaches(client: Recorder) -> None:
    client.grant(7)
    client.put(b"k", 7)
    client.put(b"k")
    client.time_to_live(7)
    client.revoke(7)
    client.get()


def ignore_lease(client: Recorder) -> None:
    client.grant(7)
    client.put(b"k", 7)
    client.put(b"k", value=b"w", ignore_lease=True)
    client.put(b"k", 7, ignore_lease=True)
    client.put(b"missing", ignore_lease=True)
    client.get()
    client.time_to_live(7)
    client.revoke(7)
    client.get()


def ignore_value(client: Recorder) -> None:
    client.grant(7)
    client.grant(8)
    client.put(b"k", 7)
    client.put(b"k", 8, b"", ignore_value=True)
    client.put(b"k", 8, b"x", ignore_value=True)
    client.time_to_live(8)
    client.put(b"k", 0, b"", ignore_value=True)
    client.time_to_live(8)
    client.get()


def delete_detaches(client: Recorder) -> None:
    client.grant(7)
    client.put(b"k", 7)
    client.delete(b"k", prev_kv=True)
    client.time_to_live(7)
    client.put(b"k")
    client.revoke(7)
    client.get()


def delete_a_range(client: Recorder) -> None:
    client.grant(7)
    for key in (b"a", b"b", b"c", b"d"):
        client.put(key, 7)
    client.delete(b"b", b"d", prev_kv=True)
    client.time_to_live(7)
    client.revoke(7)
    client.get()


def transaction(client: Recorder) -> None:
    client.grant(7)
    client.grant(8)
    client.txn(op_put(b"a", 7), op_put(b"b", 8), op_txn(op_put(b"c", 7)))
    for lease_id in (7, 8):
        client.time_to_live(lease_id)
    delete = RequestOp(request_delete_range=DeleteRangeRequest(key=b"a"))
    client.txn(op_put(b"b", 7), delete)
    for lease_id in (7, 8):
        client.time_to_live(lease_id)
    client.get()


def transaction_with_an_unknown_lease(client: Recorder) -> None:
    client.grant(7)
    client.txn(op_put(b"a", 7), op_put(b"b", 9))
    client.txn(op_put(b"a"), op_txn(op_txn(op_put(b"b", 9))))
    client.time_to_live(7)
    client.get()


def compare_leases(client: Recorder) -> None:
    client.grant(7)
    client.put(b"k", 7)
    for result, lease in ((Compare.EQUAL, 7), (Compare.GREATER, 7), (Compare.LESS, 8), (Compare.EQUAL, 0)):
        for key in (b"k", b"missing"):
            message = Compare(key=key, target=Compare.LEASE, result=result, lease=lease)
            client.txn(RequestOp(request_range=RangeRequest(key=b"k")), compare=(message,))


def keys_of_a_lease(client: Recorder) -> None:
    client.grant(7)
    client.time_to_live(7)
    for number in (3, 1, 2, 0, 9, 5):
        client.put(b"k%d" % number, 7)
    client.time_to_live(7)
    client.time_to_live(7, keys=False)


def ttl_of_missing_lease(client: Recorder) -> None:
    for lease_id in (7, 0, -1):
        client.time_to_live(lease_id)
        client.time_to_live(lease_id, keys=False)


def listing(client: Recorder) -> None:
    client.leases()
    for lease_id, ttl in ((1, 300), (2, 100), (3, 200), (4, 400)):
        client.grant(lease_id, ttl)
    client.leases()
    client.revoke(3)
    client.leases()


def listing_after_a_renewal(client: Recorder) -> None:
    for lease_id, ttl in ((1, 100), (2, 101)):
        client.grant(lease_id, ttl)
    time.sleep(1.2)
    client.keep_alive(1)
    client.leases()


def renewals(client: Recorder) -> None:
    client.grant(7)
    client.grant(8, 1)
    client.keep_alive(7, 8, 7)
    client.keep_alive(9, 7, 0, -1)
    client.put(b"k", 7)
    client.keep_alive(7)
    client.revoke(7)
    client.keep_alive(7, 8)


def no_renewal_at_all(client: Recorder) -> None:
    client.keep_alive()


def expiry(client: Recorder) -> None:
    client.grant(7, 1)
    client.grant(8)
    for key in (b"b", b"a"):
        client.put(key, 7)
    client.put(b"c", 8)
    client.wait_for_expiry(7)
    client.time_to_live(7)
    client.keep_alive(7, 8)
    client.revoke(7)
    client.put(b"d", 7)
    client.get()


def grant_again_after_expiry(client: Recorder) -> None:
    client.grant(7, 2)
    client.put(b"k", 7)
    client.wait_for_expiry(7)
    client.grant(7)
    client.time_to_live(7)
    client.get()


def renew_beyond_the_first_ttl(client: Recorder) -> None:
    client.grant(7, 2)
    client.put(b"k", 7)
    for _ in range(3):
        time.sleep(1.0)
        client.keep_alive(7)
    client.get()


def move_key_before_expiry(client: Recorder) -> None:
    client.grant(7, 2)
    client.grant(8)
    for key in (b"stays", b"goes"):
        client.put(key, 7)
    client.put(b"stays", 8)
    client.wait_for_expiry(7)
    client.get()
    client.time_to_live(8)


def compaction(client: Recorder) -> None:
    client.grant(7)
    for value in (b"1", b"2"):
        client.put(b"k", 7, value)
    current = client.server.call(f"{KV}Range", RangeRequest(key=b"k")).header.revision
    client.request(f"{KV}Compact", CompactionRequest(revision=current))
    client.time_to_live(7)
    client.revoke(7)
    client.get()


def lock_and_unlock(client: Recorder) -> None:
    client.grant(7)
    client.lock(b"n", 7)
    client.get()
    client.put(b"k")
    client.unlock(b"n/7")
    client.unlock(b"n/7")
    client.get()
    client.lock(b"", 7)
    client.get()


def lock_errors(client: Recorder) -> None:
    client.lock(b"n", 7)
    client.unlock(b"")
    client.lock(b"n", 0)


def lock_in_turn(client: Recorder) -> None:
    for lease_id in (0xA, 0xB, 0xC):
        client.grant(lease_id)
    client.lock(b"n", 0xC)
    message = LockRequest(name=b"n", lease=0xB), LockRequest(name=b"n", lease=0xA)
    first, second = (client.queue(f"{LOCK}Lock", each) for each in message)
    client.unlock(b"n/c")
    client.record_response("first", message[0], first)
    client.record("the next one waits", not second.done())
    client.revoke(0xB)
    client.record_response("second", message[1], second)
    client.get()


def lock_wait_cancelled(client: Recorder) -> None:
    client.grant(7)
    client.grant(8)
    client.lock(b"n", 7)
    waiting = client.queue(f"{LOCK}Lock", LockRequest(name=b"n", lease=8))
    waiting.cancel()
    absent = RangeRequest(key=b"n/8", count_only=True)
    wait_until(
        lambda: client.server.call(f"{KV}Range", absent).count == 0, "its key to go", client.server.log
    )
    client.get()


def lock_lost_in_the_queue(client: Recorder) -> None:
    client.grant(7)
    client.grant(8)
    client.lock(b"n", 7)
    message = LockRequest(name=b"n", lease=8)
    waiting = client.queue(f"{LOCK}Lock", message)
    client.revoke(8)
    client.unlock(b"n/7")
    client.record_response("lost", message, waiting)


def election(client: Recorder) -> None:
    for lease_id in (7, 8):
        client.grant(lease_id)
    client.request(f"{ELECTION}Leader", LeaderRequest(name=b"e"))
    elected = client.request(f"{ELECTION}Campaign", CampaignRequest(name=b"e", lease=7, value=b"one"))
    client.request(f"{ELECTION}Leader", LeaderRequest(name=b"e"))
    client.request(f"{ELECTION}Proclaim", ProclaimRequest(leader=elected.leader, value=b"uno"))
    message = CampaignRequest(name=b"e", lease=8, value=b"two")
    waiting = client.queue(f"{ELECTION}Campaign", message)
    client.request(f"{ELECTION}Leader", LeaderRequest(name=b"e"))
    client.request(f"{ELECTION}Resign", ResignRequest(leader=elected.leader))
    client.record_response("the next", message, waiting)
    for again in range(2):
        client.request(f"{ELECTION}Resign", ResignRequest(leader=elected.leader))
        client.request(f"{ELECTION}Proclaim", ProclaimRequest(leader=elected.leader, value=b"%d" % again))
    client.get()


def election_errors(client: Recorder) -> None:
    client.request(f"{ELECTION}Campaign", CampaignRequest(name=b"e", lease=7))
    client.request(f"{ELECTION}Leader", LeaderRequest())
    for request in (
        ProclaimRequest(),
        ProclaimRequest(leader=LeaderKey(name=b"e", key=b"e/7", rev=1, lease=7)),
    ):
        client.request(f"{ELECTION}Proclaim", request)
    client.request(f"{ELECTION}Resign", ResignRequest())


def observation(client: Recorder) -> None:
    for lease_id in (7, 8):
        client.grant(lease_id)
    call = client.server.channel.unary_stream(
        f"{ELECTION}Observe",
        request_serializer=LeaderRequest.SerializeToString,
        response_deserializer=LeaderResponse.FromString,
    )
    observed = call(LeaderRequest(name=b"e"), timeout=CALL_SECONDS_MAX)
    time.sleep(QUEUED_SECONDS)
    elected = client.request(f"{ELECTION}Campaign", CampaignRequest(name=b"e", lease=7, value=b"one"))
    client.record("the leader", comparable(next(observed)))
    client.request(f"{ELECTION}Proclaim", ProclaimRequest(leader=elected.leader, value=b"uno"))
    client.record("its new value", comparable(next(observed)))
    waiting = client.queue(f"{ELECTION}Campaign", CampaignRequest(name=b"e", lease=8, value=b"two"))
    client.revoke(7)
    client.record("the next leader", comparable(next(observed)))
    client.record("it knows", comparable(waiting.result()))
    observed.cancel()


def repeated_calls(client: Recorder) -> None:
    """Run this last: unlike in etcd, a repeated call writes its key, so all later revisions differ."""
    client.grant(7)
    for value in (b"one", b"one", b"eins"):
        locked = client.server.call(f"{LOCK}Lock", LockRequest(name=b"n", lease=7))
        client.record("the lock's key", locked.key)
        elected = client.server.call(f"{ELECTION}Campaign", CampaignRequest(name=b"e", lease=7, value=value))
        client.record("the leader", elected.leader.key)
        stored = client.server.call(f"{ELECTION}Leader", LeaderRequest(name=b"e")).kv
        client.record(
            "its record", (stored.value, stored.lease, stored.create_revision == elected.leader.rev)
        )


SCRIPTS: tuple[Callable[[Recorder], None], ...] = (
    grant_with_an_id,
    grant_without_an_id,
    grant_twice,
    short_ttls,
    long_ttls,
    special_ids,
    revoke_missing_lease,
    revoke_without_keys,
    revoke_with_keys,
    put_with_an_unknown_lease,
    put_shows_its_lease,
    move_between_leases,
    put_without_a_lease_detaches,
    ignore_lease,
    ignore_value,
    delete_detaches,
    delete_a_range,
    transaction,
    transaction_with_an_unknown_lease,
    compare_leases,
    keys_of_a_lease,
    ttl_of_missing_lease,
    listing,
    renewals,
    no_renewal_at_all,
    expiry,
    compaction,
    lock_and_unlock,
    lock_errors,
    lock_in_turn,
    lock_wait_cancelled,
    lock_lost_in_the_queue,
    election,
    election_errors,
    observation,
)
SLOW_SCRIPTS: tuple[Callable[[Recorder], None], ...] = (
    listing_after_a_renewal,
    grant_again_after_expiry,
    renew_beyond_the_first_ttl,
    move_key_before_expiry,
)
"""Further scripts that wait for time to pass."""
