"""Checks that responses agree with each other where the committed history is unavailable."""

from bisect import bisect_right, insort
from collections.abc import Iterator, Sequence

from twistedetcd.pb.kv_pb2 import KeyValue
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest, RangeResponse
from twistedetcd.testing.checks.effects import has_created_revision, reported_key_changes
from twistedetcd.testing.checks.history import Operation
from twistedetcd.testing.checks.rules import Rule, Violation


def check_reads_without_witness(operations: Sequence[Operation]) -> Iterator[Violation]:
    """
    Check that reads agree with each other and are not older than acknowledged writes.

    Args:
        operations: The operations at revisions for which the committed changes are unknown.
    """
    yield from _check_key_values_agree(operations)
    written: dict[bytes, list[int]] = {}
    for operation in operations:
        if has_created_revision(operation):
            for key, _ in reported_key_changes(operation).puts:
                insort(written.setdefault(key, []), operation.revision)
    for operation in operations:
        request, response = operation.request, operation.outcome
        if not isinstance(request, RangeRequest) or not isinstance(response, RangeResponse):
            continue
        if not request.range_end and request.revision <= 0:
            writes = written.get(request.key, [])
            position = bisect_right(writes, response.header.revision)
            for item in response.kvs:
                if position and item.mod_revision < writes[position - 1]:
                    text = (
                        f"stale read of {item.key!r}: revision {item.mod_revision} < {writes[position - 1]}"
                    )
                    yield Violation(Rule.ANSWER, text, [operation])


def _check_key_values_agree(operations: Sequence[Operation]) -> Iterator[Violation]:
    """Check that all Puts and Ranges agree on a key's record at each mod revision."""
    known: dict[tuple[bytes, int], tuple[KeyValue, Operation]] = {}
    for operation in operations:
        request, response = operation.request, operation.outcome
        if isinstance(request, PutRequest) and has_created_revision(operation) and not request.ignore_value:
            item = KeyValue(key=request.key, value=request.value, mod_revision=operation.revision)
            yield from _compare_key_versions(known, item, operation)
    for operation in operations:
        request, response = operation.request, operation.outcome
        if (
            isinstance(request, RangeRequest)
            and isinstance(response, RangeResponse)
            and not request.keys_only
        ):
            for item in response.kvs:
                yield from _compare_key_versions(known, item, operation)


def _compare_key_versions(
    known: dict[tuple[bytes, int], tuple[KeyValue, Operation]], item: KeyValue, operation: Operation
) -> Iterator[Violation]:
    version_key = item.key, item.mod_revision
    before, other = known.setdefault(version_key, (item, operation))
    if not before.version:  # from a Put, which reveals only the value
        known[version_key] = item, operation
        same = before.value == item.value
    else:
        same = before == item
    if not same:
        text = f"{item.key!r} of revision {item.mod_revision} looks different to two clients"
        yield Violation(Rule.ANSWER, text, [other, operation])
