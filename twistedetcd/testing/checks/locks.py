"""Checks mutual exclusion: only the first client in a lock's wait queue holds the lock."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import inf
from typing import NamedTuple

from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.v3lock_pb2 import LockRequest, LockResponse
from twistedetcd.testing.checks.history import Operation, Witness
from twistedetcd.testing.checks.rules import Rule, Violation


class LockHolding(NamedTuple):
    """
    A client's belief that it holds a lock at some revision.

    Attributes:
        lock_prefix: The common prefix of the keys of all clients that wait for the lock.
        key: The client's own key.
        revision: The revision of the response that indicated the acquisition.
        record: The object to print in a violation report.
    """

    lock_prefix: bytes
    key: bytes
    revision: int
    record: object


def lock_claims_from_operations(operations: Sequence[Operation]) -> list[LockHolding]:
    """Return a `LockHolding` for each successful Lock RPC."""
    return [
        LockHolding(
            operation.request.name + b"/", operation.outcome.key, operation.outcome.header.revision, operation
        )
        for operation in operations
        if isinstance(operation.request, LockRequest) and isinstance(operation.outcome, LockResponse)
    ]


class _LockQueueEntry(NamedTuple):
    """A key in a lock's wait queue, with the revisions that created and deleted it."""

    created_revision: int
    key: bytes
    deleted_revision: int | None


def check_locks(held: Sequence[LockHolding], witness: Witness) -> Iterator[Violation]:
    """
    Check that each lock holder's key has the lowest create revision under the lock's prefix.

    Keys created in the same revision would tie, so overlapping holders are checked separately.
    """
    by_prefix: defaultdict[bytes, list[LockHolding]] = defaultdict(list)
    for holding in held:
        if witness.base_revision <= holding.revision <= witness.revision:
            by_prefix[holding.lock_prefix].append(holding)
    for lock_prefix, members in by_prefix.items():
        entries = list(_lock_queue_entries(lock_prefix, witness))
        holders: list[tuple[int, _LockQueueEntry, LockHolding]] = []
        for holding in members:
            existing = [entry for entry in entries if _is_queued_at_revision(entry, holding.revision)]
            own = [entry for entry in existing if entry.key == holding.key]
            if not own:
                text = f"lock holder's key {holding.key!r} does not exist at revision {holding.revision}"
                yield Violation(Rule.ONE_HOLDER, text, [holding.record])
                continue
            first = min(existing, key=lambda entry: entry.created_revision)
            if first.created_revision < own[0].created_revision:
                text = f"{first.key!r} is ahead of lock holder {holding.key!r} at revision {holding.revision}"
                yield Violation(Rule.ONE_HOLDER, text, [holding.record])
            holders.append((holding.revision, own[0], holding))
        yield from _check_overlapping_holders(sorted(holders, key=lambda holder: holder[0]))


def _check_overlapping_holders(
    holders: Sequence[tuple[int, _LockQueueEntry, LockHolding]],
) -> Iterator[Violation]:
    longest: tuple[int, _LockQueueEntry, LockHolding] | None = None
    for holder in holders:
        revision, entry, holding = holder
        if longest is not None and longest[1] != entry and _is_queued_at_revision(longest[1], revision):
            text = f"{longest[1].key!r} and {entry.key!r} both hold the lock at revision {revision}"
            yield Violation(Rule.ONE_HOLDER, text, [longest[2].record, holding.record])
        longest = max(longest or holder, holder, key=lambda hold: hold[1].deleted_revision or inf)


def _is_queued_at_revision(entry: _LockQueueEntry, revision: int) -> bool:
    return entry.created_revision <= revision and (
        entry.deleted_revision is None or revision < entry.deleted_revision
    )


def _lock_queue_entries(lock_prefix: bytes, witness: Witness) -> Iterator[_LockQueueEntry]:
    since = {item.key: item.create_revision for item in witness.base if item.key.startswith(lock_prefix)}
    for change in witness.changes:
        for event in change.events:
            key = event.kv.key
            if not key.startswith(lock_prefix):
                continue
            if event.type == Event.PUT:
                since.setdefault(key, event.kv.create_revision)
            elif key in since:
                yield _LockQueueEntry(since.pop(key), key, change.revision)
    for key, created in since.items():
        yield _LockQueueEntry(created, key, None)
