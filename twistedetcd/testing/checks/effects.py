"""Classification of recorded operations: whether they are linearizable, and which keys they changed."""

from collections.abc import Iterator
from typing import NamedTuple

from google.protobuf.message import Message

from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from twistedetcd.pb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest
from twistedetcd.testing.checks.history import Operation, Refused, Unknown

KV_REQUEST_TYPES = (RangeRequest, PutRequest, DeleteRangeRequest, TxnRequest)
_LINEARIZABLE_REQUEST_TYPES = (
    PutRequest,
    DeleteRangeRequest,
    CompactionRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    LockRequest,
    UnlockRequest,
)


def _is_serializable_range(operation: RequestOp) -> bool:
    return operation.HasField("request_range") and operation.request_range.serializable


def is_linearizable(request: Message) -> bool:
    """Return whether a request is linearizable rather than served from a member's local state."""
    if isinstance(request, RangeRequest):
        return not request.serializable
    if isinstance(request, TxnRequest):
        return not all(map(_is_serializable_range, [*request.success, *request.failure]))
    return isinstance(request, _LINEARIZABLE_REQUEST_TYPES)


def _has_txn_modified_keys(response: TxnResponse) -> bool:
    return any(
        part.HasField("response_put")
        or part.response_delete_range.deleted > 0
        or (part.HasField("response_txn") and _has_txn_modified_keys(part.response_txn))
        for part in response.responses
    )


def has_created_revision(operation: Operation) -> bool:
    """Return whether an operation's response shows that it modified a key, creating a new revision."""
    match operation.outcome:
        case PutResponse():
            return True
        case DeleteRangeResponse(deleted=deleted):
            return bool(deleted)
        case TxnResponse() as response:
            return _has_txn_modified_keys(response)
    return False


class ReportedKeyChanges(NamedTuple):
    """
    The puts and deletes that a response reports.

    Attributes:
        puts: Keys and values; the value is ``None`` where the old one was kept.
        deleted: How many keys were deleted.
    """

    puts: list[tuple[bytes, bytes | None]]
    deleted: int


def reported_key_changes(operation: Operation) -> ReportedKeyChanges:
    """Return the changes that the response to a Put, DeleteRange or Txn reports."""
    puts: list[tuple[bytes, bytes | None]] = []
    deleted = 0
    for request, response in _flatten_txn_operations(operation.request, operation.outcome):
        if isinstance(request, PutRequest):
            puts.append((request.key, None if request.ignore_value else request.value))
        elif isinstance(response, DeleteRangeResponse):
            deleted += response.deleted
    return ReportedKeyChanges(puts, deleted)


def _flatten_txn_operations(request: Message, response: object) -> Iterator[tuple[Message, Message]]:
    if isinstance(request, TxnRequest) and isinstance(response, TxnResponse):
        taken = request.success if response.succeeded else request.failure
        for request_op, result in zip(taken, response.responses, strict=False):
            kind = request_op.WhichOneof("request") or ""
            yield from _flatten_txn_operations(
                getattr(request_op, kind), getattr(result, kind.replace("request", "response"))
            )
    elif isinstance(response, Message):
        yield request, response


def writes_of_unknown_revision(operation: Operation) -> list[Message]:
    """
    Return the writes that an operation may have made without its response reporting their revision.

    This covers writes of unknown outcome, and Lock, Unlock and LeaseRevoke requests.  A Lock call is several
    requests, so it can be refused after it has joined the queue, as when its token expires while it waits.
    """
    if isinstance(operation.outcome, Refused) and not isinstance(operation.request, LockRequest):
        return []
    response = operation.outcome
    match operation.request:
        case LeaseRevokeRequest():
            return [operation.request]
        case UnlockRequest(key=key):
            return [DeleteRangeRequest(key=key)]
        case LockRequest() as request:
            # If the request has no lease, only the server knows the key before the response.
            key = (
                response.key
                if isinstance(response, LockResponse)
                else b"%s/%x" % (request.name, request.lease)
            )
            absent = Compare(target=Compare.CREATE, key=key)
            put = PutRequest(key=key, lease=int(key.rpartition(b"/")[2], 16))
            # Calls with the same lease share the key.  Each writes it when it joins, and perhaps at its turn.
            touch = RequestOp(request_put=PutRequest(key=key, ignore_value=True, ignore_lease=True))
            writes: list[Message] = [
                TxnRequest(compare=[absent], success=[RequestOp(request_put=put)], failure=[touch]),
                TxnRequest(compare=[absent], failure=[touch]),
            ]
            if not isinstance(response, LockResponse):  # A failed call may also have deleted its key.
                writes.append(DeleteRangeRequest(key=key))
            return writes
        case PutRequest() | DeleteRangeRequest() | TxnRequest():
            return [operation.request] if isinstance(response, Unknown) else []
    return []


class WriteRange(NamedTuple):
    """
    A key range that a request may modify.

    Attributes:
        key: The start of the range.
        range_end: The end of the range, as in the etcd API.
        value: The value written; ``None`` for a delete or a put with ``ignore_value``.
    """

    key: bytes
    range_end: bytes
    value: bytes | None


def possibly_written_ranges(request: Message) -> Iterator[WriteRange]:
    """Yield every key range that a Put, DeleteRange or Txn may modify, in either branch."""
    match request:
        case PutRequest():
            yield WriteRange(request.key, b"", None if request.ignore_value else request.value)
        case DeleteRangeRequest():
            yield WriteRange(request.key, request.range_end, None)
        case TxnRequest():
            for operation in [*request.success, *request.failure]:
                kind = operation.WhichOneof("request")
                if kind is not None:
                    yield from possibly_written_ranges(getattr(operation, kind))
