"""An in-memory store applier, and shorthands for building requests."""

from typing import Any

from tests.mvcc.stores import Stack
from twistedetcd.apply import request as kinds
from twistedetcd.apply.request import Request
from twistedetcd.apply.responses import Header
from twistedetcd.apply.store import StoreApplier
from twistedetcd.auth.store import AuthStore
from twistedetcd.cluster.alarms import Alarms
from twistedetcd.cluster.members import Cluster
from twistedetcd.interfaces import Work
from twistedetcd.lease.lessor import Lessor
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    CompactionResponse,
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    LeaseCheckpoint,
    LeaseCheckpointRequest,
    LeaseCheckpointResponse,
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from twistedetcd.raft.types import Entry
from twistedetcd.util.work import run_to_completion

CLUSTER_ID, MEMBER_ID, TERM = 0xCDF818194E3A8C32, 0x8E9E05C52164694D, 3
ENTRY = Entry(TERM, 10)
TTL_MIN_SECONDS = 2
RESPONSES: dict[str, Any] = {
    kinds.PUT: PutResponse,
    kinds.DELETE_RANGE: DeleteRangeResponse,
    kinds.TXN: TxnResponse,
    kinds.COMPACTION: CompactionResponse,
    kinds.LEASE_GRANT: LeaseGrantResponse,
    kinds.LEASE_REVOKE: LeaseRevokeResponse,
    kinds.LEASE_CHECKPOINT: LeaseCheckpointResponse,
}


class ApplierHarness:
    """A `StoreApplier` with its store, lessor, cluster and auth store, all in memory."""

    def __init__(self, stack: Stack | None = None) -> None:
        self.stack = Stack() if stack is None else stack
        self.store = self.stack.store
        self.lessor = Lessor(self.stack.write_buffer, TTL_MIN_SECONDS)
        self.lessor.restore()
        for key, lease_id in self.stack.restored.items():
            self.lessor.attach(key, lease_id)
        self.cluster = Cluster(self.stack.write_buffer)
        self.auth, self.alarms = AuthStore(self.stack.write_buffer), Alarms(self.stack.write_buffer)
        self.compactions: list[tuple[int, Work[None]]] = []
        self.applier = StoreApplier(
            self.store,
            self.lessor,
            self.cluster,
            self.auth,
            self.alarms,
            Header(CLUSTER_ID, MEMBER_ID),
            lambda *work: self.compactions.append(work),
        )

    def apply(self, kind: str, message: Any, entry: Entry = ENTRY) -> Any:
        """Apply a request and return the parsed response."""
        response = self.applier.apply(Request(kind, message), entry)
        if not isinstance(response, bytes):
            response = run_to_completion(response)
        parsed = RESPONSES[kind].FromString(response)
        # The hand-encoded response must match protobuf's encoding.
        assert parsed.SerializeToString() == response
        return parsed

    def put(self, key: bytes, value: bytes = b"", **fields: Any) -> PutResponse:
        return self.apply(kinds.PUT, PutRequest(key=key, value=value, **fields))

    def delete(self, key: bytes, range_end: bytes = b"", prev_kv: bool = False) -> DeleteRangeResponse:
        request = DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv)
        return self.apply(kinds.DELETE_RANGE, request)

    def txn(
        self,
        *success: RequestOp,
        compare: list[Compare] | None = None,
        failure: list[RequestOp] | None = None,
    ) -> TxnResponse:
        return self.apply(
            kinds.TXN, TxnRequest(compare=compare or [], success=success, failure=failure or [])
        )

    def compact(self, revision: int) -> CompactionResponse:
        return self.apply(kinds.COMPACTION, CompactionRequest(revision=revision))

    def grant(self, lease_id: int, ttl: int = 60) -> LeaseGrantResponse:
        return self.apply(kinds.LEASE_GRANT, LeaseGrantRequest(ID=lease_id, TTL=ttl))

    def revoke(self, lease_id: int) -> LeaseRevokeResponse:
        return self.apply(kinds.LEASE_REVOKE, LeaseRevokeRequest(ID=lease_id))

    def checkpoint(self, lease_id: int, remaining: int) -> LeaseCheckpointResponse:
        checkpoints = [LeaseCheckpoint(ID=lease_id, remaining_TTL=remaining)]
        return self.apply(kinds.LEASE_CHECKPOINT, LeaseCheckpointRequest(checkpoints=checkpoints))

    def state(self) -> tuple[int, dict[bytes, bytes], int]:
        """Return everything that a request could have changed."""
        return self.store.revision, self.stack.stored(), self.stack.write_buffer.operations


def op_range(key: bytes, range_end: bytes = b"", **fields: Any) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=key, range_end=range_end, **fields))


def op_put(key: bytes, value: bytes = b"", **fields: Any) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, value=value, **fields))


def op_delete(key: bytes, range_end: bytes = b"", prev_kv: bool = False) -> RequestOp:
    return RequestOp(request_delete_range=DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv))


def op_txn(
    *success: RequestOp, compare: list[Compare] | None = None, failure: list[RequestOp] | None = None
) -> RequestOp:
    return RequestOp(request_txn=TxnRequest(compare=compare or [], success=success, failure=failure or []))


def compare(target: int, result: int, key: bytes, range_end: bytes = b"", **operand: Any) -> Compare:
    """Build a `Compare`; unknown enum values are allowed, as on the wire."""
    return Compare(target=target, result=result, key=key, range_end=range_end, **operand)  # type: ignore[arg-type]
