"""
Transaction execution: unpack the request, choose the branch, validate it, then apply it.

All compares, including nested ones, see the state before the transaction. The chosen operations are validated
before the first write, so a transaction is atomic.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from operator import attrgetter, eq, gt, lt, ne
from typing import Any, NamedTuple

from google.protobuf.message import Message

from twistedetcd.apply import responses
from twistedetcd.apply.ranges import execute_range, range_end_to_store_end
from twistedetcd.apply.request import PlainPut, Put
from twistedetcd.errors import CompactedError, FutureRevisionError, KeyNotFoundError
from twistedetcd.interfaces import IReadView, Work
from twistedetcd.mvcc.store import Store
from twistedetcd.mvcc.txn import StoreTransaction
from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import Compare, RequestOp, TxnRequest
from twistedetcd.util.intervals import Intervals
from twistedetcd.util.work import SLICE_KEYS, SliceBudget

_COMPARE_FIELD_GETTERS: dict[int, Callable[[Any], Any]] = {
    Compare.VERSION: attrgetter("version"),
    Compare.CREATE: attrgetter("create_revision"),
    Compare.MOD: attrgetter("mod_revision"),
    Compare.VALUE: attrgetter("value"),
    Compare.LEASE: attrgetter("lease"),
}
"""Field getters by compare target; each works on both ``KeyValue`` and ``Compare``."""

_COMPARE_OPERATORS: dict[int, Callable[[Any, Any], bool]] = {
    Compare.EQUAL: eq,
    Compare.NOT_EQUAL: ne,
    Compare.GREATER: gt,
    Compare.LESS: lt,
}
_ABSENT_KEY_RECORD = KeyValue()


def _unknown_operator_holds(actual: object, expected: object) -> bool:
    """Treat a compare with an unknown operator as true, as etcd does."""
    return True


_INDEXED_COMPARE_FIELDS: dict[int, str] = {
    Compare.VERSION: "version",
    Compare.CREATE: "create_revision",
    Compare.MOD: "mod_revision",
}
"""The fields that the store can compare without reading the record, by compare target."""

SMALL_TXN_BYTES_MAX = 32 * 1024
"""
A transaction up to this size is unpacked and checked without yielding, in at most tens of milliseconds.

The limit is in bytes, because counting the operations of nested transactions takes a pass of its own.
"""

RANGE, PUT, DELETE_RANGE, TXN = "request_range", "request_put", "request_delete_range", "request_txn"

Operation = tuple[str | None, Any]
"""
A ``RequestOp`` field name (``None`` if unset) and its request. For a nested transaction the request is a
`Transaction`, or a `ChosenBranch` once its branch is chosen. A put with only a key and value is a `PlainPut`.
"""


class Transaction(NamedTuple):
    """
    A ``TxnRequest`` unpacked into Python sequences.

    Requests are unpacked once, on arrival. Each protobuf field access allocates an object, which would
    otherwise dominate the cost of validation and execution.
    """

    compares: Sequence[Compare]
    success: Sequence[Operation]
    failure: Sequence[Operation]


def unpack_txn(request: TxnRequest, operations_max: int = sys.maxsize) -> Transaction:
    """
    Unpack a ``TxnRequest`` and its nested transactions.

    Args:
        request: The parsed request.
        operations_max: The operation limit along any path of nested transactions. A transaction above it is
            left packed: it will be rejected anyway, and unpacking it could block the reactor.
    """
    compares, success, failure = request.compare, request.success, request.failure
    operations_left = operations_max - max(len(compares), len(success), len(failure))
    if operations_left < 0:
        packed: Any = (compares, success, failure)
        return Transaction(*packed)
    # A slice of a repeated field is a list, made faster than by iteration.
    return Transaction(
        compares[:],
        _unpack_operations(success[:], operations_left),
        _unpack_operations(failure[:], operations_left) if failure else (),
    )


def try_unpack_short_txn(request: TxnRequest) -> Transaction | None:
    """Unpack a transaction if it is flat and takes only one slice, however large its values are."""
    length = max(len(request.compare), len(request.success), len(request.failure))
    if length > SLICE_KEYS:
        return None
    transaction = unpack_txn(request, length)  # this limit leaves nested transactions packed
    return transaction if is_flat(transaction) else None


def unpack_txn_in_slices(
    request: TxnRequest | Transaction, pace: SliceBudget, operations_max: int = sys.maxsize
) -> Work[Transaction]:
    """Like `unpack_txn`, for a request of any size.  One that is already unpacked is returned as it is."""
    if isinstance(request, Transaction):
        return request
    operations_left = operations_max - max(len(request.compare), len(request.success), len(request.failure))
    if operations_left < 0:
        return unpack_txn(request, operations_max)
    if (short := try_unpack_short_txn(request)) is not None:
        pace.spend(sum(map(len, short)))
        return short
    success: list[Operation] = []
    failure: list[Operation] = []
    for packed, unpacked in ((request.success, success), (request.failure, failure)):
        for operation in packed:
            if pace.exhausted():
                yield
            pace.spend(1)
            if operation.HasField("request_txn"):
                nested = yield from unpack_txn_in_slices(operation.request_txn, pace, operations_left)
                unpacked.append((TXN, nested))
            else:
                unpacked += _unpack_operations([operation], operations_left)
    pace.spend(len(request.compare))
    return Transaction(request.compare[:], success, failure)


def is_flat(transaction: Transaction) -> bool:
    """Return whether neither branch has a nested transaction."""
    return TXN not in dict(transaction.success) and TXN not in dict(transaction.failure)


def ensure_unpacked_txn(request: TxnRequest | Transaction) -> Transaction:
    """Return a request as a `Transaction`, unpacking it if necessary."""
    return request if isinstance(request, Transaction) else unpack_txn(request)


def requests(transaction: Transaction) -> Iterator[Any]:
    """Yield the compares and operations of both branches, including those of nested transactions."""
    yield from transaction.compares
    for kind, request in (*transaction.success, *transaction.failure):
        if kind == TXN:
            yield from requests(request)
        elif request is not None:
            yield request


def flat_parts(transaction: Transaction) -> Iterator[Transaction]:
    """Split the compares and operations of all branches into flat transactions of at most one slice each."""
    compares, operations = transaction.compares, [*transaction.success, *transaction.failure]
    for offset in range(0, max(1, len(compares), len(operations)), SLICE_KEYS):
        part = operations[offset : offset + SLICE_KEYS]
        flat = [operation for operation in part if operation[0] != TXN]
        yield Transaction(compares[offset : offset + SLICE_KEYS], flat, ())
        for kind, request in part:
            if kind == TXN:
                yield from flat_parts(request)


ClientRequest = Message | PlainPut | Transaction
"""A client request, either as a protobuf message or in unpacked form."""


def messages(request: ClientRequest) -> Iterator[Any]:
    """Yield a request's protobuf message or, for a `Transaction`, one per compare and operation."""
    for item in requests(request) if isinstance(request, Transaction) else (request,):
        yield item.message() if isinstance(item, PlainPut) else item


copies_plain_puts: ContextVar[bool] = ContextVar("copies_plain_puts", default=False)
"""
Whether `requests_in` yields copies of a transaction's plain puts, as it did before 0.6.0.

It is set around each call of a plugin.  It cannot be an argument, because existing plugins do not pass one.
"""


def requests_in(kind: str, message: Any) -> Iterator[Any]:
    """
    Yield a committed request itself or, for a transaction, each compare and operation.

    An applier that declares ``changes_results`` may change them in place, before it passes the request on.

    Args:
        kind: The request's field name in ``InternalRaftRequest``.
        message: The request, which may already be unpacked.
    """
    if kind != "txn":
        return messages(message)
    if isinstance(message, Transaction) or copies_plain_puts.get():
        return messages(ensure_unpacked_txn(message))
    return iter(list(_submessages(message)))  # The caller may add operations while it iterates.


def _submessages(request: TxnRequest) -> Iterator[Message]:
    """Like `requests`, but yield the parts of the protobuf message itself."""
    yield from request.compare
    for operation in request.success[:] + request.failure[:]:
        kind = operation.WhichOneof("request")
        if kind == TXN:
            yield from _submessages(operation.request_txn)
        elif kind is not None:
            yield getattr(operation, kind)


def _unpack_operations(operations: Sequence[RequestOp], operations_max: int) -> Sequence[Operation]:
    parts: list[Operation] = []
    for operation in operations:
        put = operation.request_put  # empty for other operations; testing its key is cheaper than WhichOneof
        if (key := put.key) and not (put.lease or put.prev_kv or put.ignore_value or put.ignore_lease):
            parts.append((PUT, PlainPut(key, put.value)))
        elif (kind := operation.WhichOneof("request")) is None:
            parts.append((None, None))
        else:
            request = getattr(operation, kind)
            parts.append((kind, unpack_txn(request, operations_max) if kind == TXN else request))
    return parts


class ChosenBranch(NamedTuple):
    """The chosen branch of a transaction, with nested transactions resolved to their own branches."""

    succeeded: bool
    operations: Sequence[Operation]


def choose_branch(
    view: StoreTransaction, transaction: Transaction, pace: SliceBudget, succeeded: bool | None = None
) -> Work[ChosenBranch]:
    """
    Evaluate a transaction's compares, recursively, and return the chosen branch.

    Args:
        view: The state before the transaction.
        transaction: The unpacked request.
        pace: The transaction's work budget, which decides when to yield.
        succeeded: The result of `try_evaluate_compares`, if known, to skip the top-level compares.
    """
    if succeeded is None:
        succeeded = yield from _evaluate_compares(view, transaction.compares, pace)
    operations = transaction.success if succeeded else transaction.failure
    if any(kind == TXN for kind, _ in operations):
        chosen: list[Operation] = []
        for kind, request in operations:
            if pace.exhausted():
                yield
            pace.spend(1)
            chosen.append((kind, (yield from choose_branch(view, request, pace)) if kind == TXN else request))
        operations = chosen
    return ChosenBranch(succeeded, operations)


def _evaluate_compares(view: StoreTransaction, compares: Sequence[Compare], pace: SliceBudget) -> Work[bool]:
    """Return whether all compares hold, yielding between slices of work."""
    for compare in compares:
        if pace.exhausted():
            yield
        holds = (
            (yield from _evaluate_range_compare(view, compare, pace))
            if compare.range_end
            else _evaluate_key_compare(view, compare)
        )
        pace.spend(1)
        if not holds:
            return False
    return True


def try_evaluate_compares(store: Store, compares: Sequence[Compare]) -> bool | None:
    """
    Return whether all of a transaction's compares are true, without yielding to the reactor.

    Return ``None`` if that could take too long: a compare covers a key range, or there are too many compares.
    """
    if len(compares) > SLICE_KEYS:
        return None
    succeeded = True
    for compare in compares:
        if compare.range_end:
            return None
        if succeeded:
            field = _INDEXED_COMPARE_FIELDS.get(compare.target)
            if field is None:
                succeeded = _evaluate_key_compare(store, compare)
            else:
                operator = _COMPARE_OPERATORS.get(compare.result, _unknown_operator_holds)
                succeeded = operator(store.number(compare.key, field), getattr(compare, field))
    return succeeded


def _evaluate_key_compare(view: IReadView, compare: Compare) -> bool:
    records, _ = view.range(compare.key, None)
    return (
        _compare_holds(compare, KeyValue.FromString(records[0]))
        if records
        else _evaluate_absent_key_compare(compare)
    )


def _evaluate_range_compare(view: StoreTransaction, compare: Compare, pace: SliceBudget) -> Work[bool]:
    found = False
    for records, _, cost in view.scan(compare.key, range_end_to_store_end(compare.range_end)):
        if pace.exhausted():
            yield
        pace.spend(cost)
        if not all(_compare_holds(compare, KeyValue.FromString(record)) for record in records):
            return False
        found = found or bool(records)
    return found or _evaluate_absent_key_compare(compare)


def _evaluate_absent_key_compare(compare: Compare) -> bool:
    """Evaluate a compare on a missing key: numeric fields are zero, and a value compare always fails."""
    return compare.target != Compare.VALUE and _compare_holds(compare, _ABSENT_KEY_RECORD)


def _compare_holds(compare: Compare, item: KeyValue) -> bool:
    operator = _COMPARE_OPERATORS.get(compare.result, _unknown_operator_holds)
    get = _COMPARE_FIELD_GETTERS.get(compare.target)
    # etcd treats the operands of an unknown target as equal.
    return operator(get(item), get(compare)) if get is not None else operator(0, 0)


def check(store: IReadView, path: ChosenBranch, check_put: Callable[[Put], None]) -> Work[None]:
    """
    Reject a transaction if any operation in its chosen branch would fail.

    Args:
        store: The state before the transaction.
        path: The branch taken.
        check_put: Refuses a put whose lease does not exist.

    Raises:
        EtcdError: The transaction is refused; nothing was changed.
    """
    deleted: Intervals | None = None  # keys deleted and not put again; allocated on the first delete
    for count, (kind, request) in enumerate(_flattened_operations(path), 1):
        if not count % SLICE_KEYS:
            yield
        if kind == RANGE:
            _check_not_compacted(store, request.revision)
        elif kind == PUT:
            key = request.key
            # As in etcd, ignore_value and ignore_lease require the key to exist before the transaction. It
            # also must not be deleted by an earlier operation; etcd misses that case and crashes.
            needs_existing_key = request.ignore_value or request.ignore_lease
            if needs_existing_key and ((deleted and key in deleted) or not store.count(key, None)):
                raise KeyNotFoundError
            check_put(request)
            if deleted:
                deleted.remove(key)
        else:
            if deleted is None:
                deleted = Intervals()
            end = range_end_to_store_end(request.range_end)
            deleted.add(request.key, request.key + b"\0" if end is None else end or None)


def _check_not_compacted(store: IReadView, revision: int) -> None:
    if revision > store.revision:
        raise FutureRevisionError
    # A negative revision counts as compacted here, although a plain range treats it as current.
    if revision and revision < store.compact_revision:
        raise CompactedError


def _flattened_operations(path: ChosenBranch) -> Iterator[Operation]:
    for kind, request in path.operations:
        if kind == TXN:
            yield from _flattened_operations(request)
        else:
            yield kind, request


def are_plain_puts(operations: Sequence[Operation]) -> bool:
    """Return whether all operations are puts without options, and few enough to apply without yielding."""
    return len(operations) <= SLICE_KEYS and {type(request) for _, request in operations} <= {PlainPut}


def are_single_key_gets(operations: Sequence[Operation]) -> bool:
    """Return whether each operation reads one whole key, and they are few enough to run without yielding."""
    if len(operations) > SLICE_KEYS // 2:
        return False
    for kind, request in operations:
        if (
            kind != RANGE
            or request.range_end
            or request.keys_only
            or request.count_only
            or request.min_mod_revision
            or request.max_mod_revision
            or request.min_create_revision
            or request.max_create_revision
        ):
            return False
    return True


def execute_single_key_gets(store: IReadView, gets: Sequence[Operation]) -> list[bytes]:
    """Execute a transaction's single-key reads, and return their encoded ``ResponseOp`` messages."""
    results = []
    for _, request in gets:
        revision = request.revision
        if revision:
            _check_not_compacted(store, revision)
        records, _ = store.range(request.key, None, revision)
        results.append(responses.encode_get_response_op(store.revision, records[0] if records else None))
    return results


def execute_branch(view: Any, path: ChosenBranch, pace: SliceBudget) -> Work[list[bytes]]:
    """
    Execute the operations of a transaction's chosen branch in order.

    Args:
        view: A store view that reads its own writes.
            It needs ``put`` and ``delete_range`` only if the branch writes.
        path: The branch, already validated by `check`.
        pace: The transaction's work budget, which decides when to yield.

    Returns:
        An encoded ``ResponseOp`` for each operation.
    """
    results = []
    for kind, request in path.operations:
        if pace.exhausted():
            yield
        pace.spend(1)
        if kind == PUT:
            previous = view.put(request)
            response = responses.put_response(responses.encode_txn_op_header(view.revision), previous)
            results.append(responses.encode_length_delimited(responses.RESPONSE_PUT_TAG, response))
        elif kind == RANGE:
            found = yield from execute_range(view, request, pace)
            response = responses.range_response(responses.encode_txn_op_header(view.revision), *found)
            results.append(responses.encode_length_delimited(responses.RESPONSE_RANGE_TAG, response))
        elif kind == DELETE_RANGE:
            deleted, previous_records = yield from view.delete_range(request, pace)
            header = responses.encode_txn_op_header(view.revision)
            response = responses.delete_range_response(header, deleted, previous_records)
            results.append(responses.encode_length_delimited(responses.RESPONSE_DELETE_RANGE_TAG, response))
        else:
            inner = yield from execute_branch(view, request, pace)
            response = responses.txn_response(responses.EMPTY_HEADER_FIELD, request.succeeded, inner)
            results.append(responses.encode_length_delimited(responses.RESPONSE_TXN_TAG, response))
    return results


def is_read_only(transaction: Transaction) -> bool:
    """Return whether both branches contain only ranges; a nested transaction counts as a write."""
    for kind, _ in transaction.success:
        if kind != RANGE:
            return False
    return not transaction.failure or all(kind == RANGE for kind, _ in transaction.failure)


def is_serializable(transaction: Transaction) -> bool:
    """Return whether every range in a read-only transaction is serializable."""
    return False not in [request.serializable for _, request in (*transaction.success, *transaction.failure)]


def read(view: StoreTransaction, transaction: Transaction) -> Work[tuple[bool, list[bytes]]]:
    """
    Execute a read-only transaction; return whether its compares held and the encoded responses.

    Raises:
        CompactedError: A range asks below the compact revision.
        FutureRevisionError: A range asks above the current one.
    """
    pace = SliceBudget()
    path = yield from choose_branch(view, transaction, pace)
    yield from check(view, path, lambda put: None)
    return path.succeeded, (yield from execute_branch(view, path, pace))
