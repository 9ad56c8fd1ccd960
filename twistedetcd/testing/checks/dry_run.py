"""Dry run of a request against the reference model, producing its response and events."""

from collections.abc import Iterable, Sequence
from typing import Any, Protocol

from google.protobuf.message import Message

from twistedetcd.errors import CompactedError, FutureRevisionError, KeyNotFoundError, LeaseNotFoundError
from twistedetcd.pb.kv_pb2 import Event, KeyValue
from twistedetcd.pb.rpc_pb2 import (
    DeleteRangeRequest,
    DeleteRangeResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    RequestOp,
    ResponseHeader,
    ResponseOp,
    TxnRequest,
    TxnResponse,
)
from twistedetcd.testing.checks.ranges import build_range_response, is_in_range, is_txn_compare_true


class ReadOnlyStoreModel(Protocol):
    """The read-only view of the model that a `RequestDryRun` needs."""

    revision: int
    compact_revision: int

    def get(self, key: bytes) -> KeyValue | None:
        """Return a key's current record, or ``None`` if the key does not exist."""

    def scan(self, key: bytes, range_end: bytes, revision: int) -> list[KeyValue]:
        """Return the records in a key range at a revision, sorted by key."""

    def has_lease(self, lease: int) -> bool:
        """Return whether the lease exists."""

    def keys_of_lease(self, lease: int) -> Iterable[bytes]:
        """Return the keys attached to a lease."""


class RequestDryRun:
    """
    A dry run of one request.  The request is assumed well-formed, so only state-dependent errors occur.

    Attributes:
        events: The events that the request would produce, in order.
    """

    def __init__(self, state: ReadOnlyStoreModel) -> None:
        self._committed_state = state
        self._uncommitted_key_values: dict[bytes, KeyValue | None] = {}
        self.events: list[Event] = []

    def run(self, request: Message) -> Message:
        """
        Evaluate a Range, Put, DeleteRange, Txn or LeaseRevoke request without changing the model.

        Returns:
            The response, whose header has only a revision.

        Raises:
            EtcdError: The server would reject the request.
        """
        match request:
            case PutRequest():
                self._check_lease_exists(request)
                self._check_key_exists(request)
                return self._run_put(request)
            case RangeRequest():
                self._check_range_revision(request)
                return self._run_range(request)
            case TxnRequest():
                taken = self._choose_txn_branches(request)
                self._validate_txn_branch(taken)
                response = self._run_txn(request, taken)
                response.header.revision = self._current_revision
                return response
            case DeleteRangeRequest():
                return self._run_delete_range(request)
            case LeaseRevokeRequest():
                return self._run_lease_revoke(request)
        raise TypeError(f"the model does not support requests of type {type(request).__name__}")

    # The model's state, overlaid with this request's pending changes.

    @property
    def _current_revision(self) -> int:
        return self._committed_state.revision + bool(self.events)

    def _response_header(self) -> ResponseHeader:
        return ResponseHeader(revision=self._current_revision)

    def _get_key_value(self, key: bytes) -> KeyValue | None:
        return (
            self._uncommitted_key_values[key]
            if key in self._uncommitted_key_values
            else self._committed_state.get(key)
        )

    def _scan_range(self, key: bytes, range_end: bytes) -> list[KeyValue]:
        items = self._committed_state.scan(key, range_end, self._committed_state.revision)
        if not self._uncommitted_key_values:
            return items
        found: dict[bytes, KeyValue | None] = {item.key: item for item in items}
        found |= {
            name: item
            for name, item in self._uncommitted_key_values.items()
            if is_in_range(name, key, range_end)
        }
        return [item for _, item in sorted(found.items()) if item is not None]

    def _record_write_event(self, event: Event) -> None:
        self.events.append(event)
        self._uncommitted_key_values[event.kv.key] = None if event.type == Event.DELETE else event.kv

    # Validation.

    def _check_range_revision(self, request: RangeRequest) -> None:
        if request.revision > self._committed_state.revision:
            raise FutureRevisionError
        if 0 < request.revision < self._committed_state.compact_revision:
            raise CompactedError

    def _check_lease_exists(self, request: PutRequest) -> None:
        if request.lease and not self._committed_state.has_lease(request.lease):
            raise LeaseNotFoundError

    def _check_key_exists(self, request: PutRequest) -> None:
        keeps_old_fields = request.ignore_value or request.ignore_lease
        if keeps_old_fields and self._committed_state.get(request.key) is None:
            raise KeyNotFoundError

    def _validate_txn_branch(self, taken: _ChosenTxnBranch) -> None:
        for operation, inner in taken.operations:
            kind = operation.WhichOneof("request")
            if kind == "request_range":
                self._check_range_revision(operation.request_range)
            elif kind == "request_put":
                self._check_key_exists(operation.request_put)
                self._check_lease_exists(operation.request_put)
            elif inner is not None:
                self._validate_txn_branch(inner)

    # Operations.

    def _run_range(self, request: RangeRequest) -> RangeResponse:
        if request.revision > 0:
            items = self._committed_state.scan(request.key, request.range_end, request.revision)
        else:
            items = self._scan_range(request.key, request.range_end)
        response = build_range_response(request, items)
        response.header.revision = self._current_revision
        return response

    def _run_put(self, request: PutRequest) -> PutResponse:
        before = self._get_key_value(request.key)
        main_revision = self._committed_state.revision + 1
        kept = before or KeyValue()
        item = KeyValue(
            key=request.key,
            value=kept.value if request.ignore_value else request.value,
            lease=kept.lease if request.ignore_lease else request.lease,
            create_revision=kept.create_revision or main_revision,
            mod_revision=main_revision,
            version=kept.version + 1,
        )
        self._record_write_event(Event(kv=item))
        previous = before if request.prev_kv else None
        return PutResponse(header=self._response_header(), prev_kv=previous)

    def _run_delete_range(self, request: DeleteRangeRequest) -> DeleteRangeResponse:
        items = self._scan_range(request.key, request.range_end)
        self._delete_keys(item.key for item in items)
        previous = items if request.prev_kv else ()
        return DeleteRangeResponse(header=self._response_header(), deleted=len(items), prev_kvs=previous)

    def _delete_keys(self, keys: Iterable[bytes]) -> None:
        main_revision = self._committed_state.revision + 1
        for key in keys:
            self._record_write_event(
                Event(type=Event.DELETE, kv=KeyValue(key=key, mod_revision=main_revision))
            )

    def _run_lease_revoke(self, request: LeaseRevokeRequest) -> LeaseRevokeResponse:
        if not self._committed_state.has_lease(request.ID):
            raise LeaseNotFoundError
        self._delete_keys(sorted(self._committed_state.keys_of_lease(request.ID)))
        return LeaseRevokeResponse(header=self._response_header())

    # Transactions.

    def _choose_txn_branches(self, request: TxnRequest) -> _ChosenTxnBranch:
        """Choose a transaction's branches, including nested ones, from the state before it runs."""
        state = self._committed_state
        succeeded = all(
            is_txn_compare_true(compare, state.scan(compare.key, compare.range_end, state.revision))
            for compare in request.compare
        )
        operations = request.success if succeeded else request.failure
        return _ChosenTxnBranch(
            succeeded,
            [
                (
                    operation,
                    self._choose_txn_branches(operation.request_txn)
                    if operation.HasField("request_txn")
                    else None,
                )
                for operation in operations
            ],
        )

    def _run_txn(self, request: TxnRequest, taken: _ChosenTxnBranch) -> TxnResponse:
        # A nested transaction's response has a header, but it is empty.
        response = TxnResponse(header=ResponseHeader(), succeeded=taken.succeeded)
        for operation, inner in taken.operations:
            kind = operation.WhichOneof("request")
            part: Any
            if kind == "request_range":
                part = ResponseOp(response_range=self._run_range(operation.request_range))
            elif kind == "request_put":
                part = ResponseOp(response_put=self._run_put(operation.request_put))
            elif kind == "request_delete_range":
                part = ResponseOp(
                    response_delete_range=self._run_delete_range(operation.request_delete_range)
                )
            else:
                assert inner is not None
                part = ResponseOp(response_txn=self._run_txn(operation.request_txn, inner))
            response.responses.append(part)
        return response


class _ChosenTxnBranch:
    """The branch chosen for a transaction and, recursively, for its nested transactions."""

    __slots__ = ("operations", "succeeded")

    def __init__(
        self, succeeded: bool, operations: Sequence[tuple[RequestOp, _ChosenTxnBranch | None]]
    ) -> None:
        self.succeeded = succeeded
        self.operations = operations
