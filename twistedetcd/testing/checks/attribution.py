"""Attribution of committed revisions to requests, such as timed-out writes, whose revision is unknown."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

from google.protobuf.message import Message

from twistedetcd.errors import CompactedError, EtcdError
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.queues import candidate_key_range
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, LeaseRevokeRequest
from twistedetcd.pb.v3lock_pb2 import LockRequest, LockResponse
from twistedetcd.testing.checks.effects import WriteRange, possibly_written_ranges, writes_of_unknown_revision
from twistedetcd.testing.checks.history import Change, Operation, Refused
from twistedetcd.testing.checks.model import ReferenceModel
from twistedetcd.testing.checks.ranges import is_in_range


class CandidateWrite(NamedTuple):
    """
    A write, such as one that timed out, that may have been applied at an unreported revision.

    Attributes:
        operation: The operation.
        request: The write that it may have made.
        after_revision: The highest revision that any client had observed when the operation started.
        revision: The only revision that the write can have created; 0 if unconstrained.
    """

    operation: Operation
    request: Message
    after_revision: int
    revision: int


class UnknownRevisionWriteIndex:
    """An index of the writes whose revision is unknown, by the keys that they may modify."""

    def __init__(self, operations: Sequence[Operation], known: Callable[[float], int]) -> None:
        """
        Args:
            operations: All recorded operations.
            known: Returns the highest revision that any client knew of before a time.
        """
        self._writes_by_key: dict[tuple[bytes, bytes | None], list[CandidateWrite]] = {}
        self._writes_by_range: list[tuple[WriteRange, CandidateWrite]] = []
        self._writes_by_lease: dict[int, list[CandidateWrite]] = {}
        self._lock_grant_revisions_by_key: dict[bytes, list[int]] = {}
        for operation in operations:
            if isinstance(operation.outcome, LockResponse):
                grants = self._lock_grant_revisions_by_key.setdefault(operation.outcome.key, [])
                grants.append(operation.outcome.header.revision)
            for request in writes_of_unknown_revision(operation):
                # A Lock response may carry a much later revision than the one that created its key.
                revision = 0 if isinstance(operation.request, LockRequest) else operation.revision
                candidate = CandidateWrite(operation, request, known(operation.called_at), revision)
                if isinstance(request, LeaseRevokeRequest):
                    self._writes_by_lease.setdefault(request.ID, []).append(candidate)
                for write_range in dict.fromkeys(possibly_written_ranges(request)):
                    if write_range.range_end:
                        self._writes_by_range.append((write_range, candidate))
                    else:
                        self._writes_by_key.setdefault((write_range.key, write_range.value), []).append(
                            candidate
                        )

    def _candidates_for_event(self, model: ReferenceModel, event: Event) -> Iterator[CandidateWrite]:
        """Yield the writes of unknown revision that could have produced ``event`` as their first event."""
        key = event.kv.key
        if event.type == Event.PUT:
            yield from self._writes_by_key.get((key, event.kv.value), ())
        yield from self._writes_by_key.get((key, None), ())
        if event.type == Event.DELETE:
            yield from self._writes_by_lease.get(lease_id_of_key(model, key), ())
            for write_range, candidate in self._writes_by_range:
                if is_in_range(key, write_range.key, write_range.range_end):
                    yield candidate

    def writes_producing(self, model: ReferenceModel, change: Change) -> list[CandidateWrite]:
        """Return the writes of unknown revision that would produce ``change`` if applied to ``model``."""
        found: dict[int, CandidateWrite] = {}
        for candidate in self._candidates_for_event(model, change.events[0]):
            possible = candidate.after_revision < change.revision and candidate.revision in (
                0,
                change.revision,
            )
            if (
                possible
                and id(candidate) not in found
                and _request_produces_change(model, candidate.request, change)
                and not _is_forbidden_lock_join(model, candidate)
                and not _is_forbidden_lock_cleanup(model, candidate, self._lock_grant_revisions_by_key)
            ):
                found[id(candidate)] = candidate
        return list(found.values())


def _is_forbidden_lock_join(model: ReferenceModel, candidate: CandidateWrite) -> bool:
    """Return whether a refused Lock call would join an empty queue, in which case it would have succeeded."""
    lock, outcome = candidate.operation.request, candidate.operation.outcome
    if not (isinstance(lock, LockRequest) and isinstance(outcome, Refused)):
        return False
    return not model.scan(*candidate_key_range(lock.name), model.revision)


def _is_forbidden_lock_cleanup(
    model: ReferenceModel, candidate: CandidateWrite, grant_revisions_by_key: Mapping[bytes, Sequence[int]]
) -> bool:
    """
    Return whether a failed Lock call would delete a key with which a repeated call may hold the lock.

    That is so if a call has won with the key, or if the failed call never waited behind another key. Unless
    another request explains the deletion, it counts as the expiry of the key's lease, which the lease checks
    report as early.
    """
    lock, write = candidate.operation.request, candidate.request
    if not (isinstance(lock, LockRequest) and isinstance(write, DeleteRangeRequest)):
        return False
    own = model.get(write.key)
    assert own is not None, "the write deletes this key"
    grant_revisions = grant_revisions_by_key.get(write.key, ())
    if any(own.create_revision <= revision <= model.revision for revision in grant_revisions):
        return True
    earliest_join_revision = max(own.create_revision, candidate.after_revision)
    if earliest_join_revision < model.compact_revision:
        return False  # the queue of that time is unknown
    queue = model.scan(*candidate_key_range(lock.name), earliest_join_revision)
    return all(other.create_revision >= own.create_revision for other in queue)


def _request_produces_change(model: ReferenceModel, request: Message, change: Change) -> bool:
    try:
        _, events = model.evaluate(request)
    except CompactedError:
        return True  # The request reads a revision before the witness, so its effect is unknown.
    except EtcdError:
        return False
    return events == list(change.events)


def match_revisions_to_writes(options: dict[int, list[CandidateWrite]]) -> dict[int, CandidateWrite]:
    """
    Match as many revisions as possible to distinct candidate writes, using Kuhn's augmenting paths.

    Args:
        options: The candidates for each revision.
    """
    matched_revisions: dict[int, int] = {}  # id(candidate) -> its matched revision
    chosen: dict[int, CandidateWrite] = {}
    for unmatched_revision in options:
        # Breadth-first search for an augmenting path that ends at an unmatched candidate.
        came_from: dict[int, tuple[int, CandidateWrite]] = {}
        queue, free = [unmatched_revision], None
        for revision in queue:
            for candidate in options[revision]:
                if id(candidate) in came_from:
                    continue
                came_from[id(candidate)] = revision, candidate
                if id(candidate) not in matched_revisions:
                    free = candidate
                    break
                queue.append(matched_revisions[id(candidate)])
            if free is not None:
                break
        while free is not None:
            revision, _ = came_from[id(free)]
            before = chosen.get(revision)
            matched_revisions[id(free)], chosen[revision] = revision, free
            free = before
    return chosen


def expired_lease_id(model: ReferenceModel, events: Sequence[Event]) -> int:
    """Return the lease ID if the events only delete keys of one lease, as an expiry does; otherwise 0."""
    leases = {0 if event.type == Event.PUT else lease_id_of_key(model, event.kv.key) for event in events}
    return leases.pop() if len(leases) == 1 else 0


def lease_id_of_key(model: ReferenceModel, key: bytes) -> int:
    """Return the ID of the lease that a key is attached to, or 0."""
    item = model.get(key)
    return item.lease if item is not None else 0
