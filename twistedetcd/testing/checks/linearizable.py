"""
Checks linearizability: all requests took effect in a single order that agrees with real time.

Each response's revision gives its position, so there is no search over orderings.  The only search matches
writes of unknown outcome to the revisions that no response claims.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import inf
from typing import Any, NamedTuple

from twistedetcd.errors import CompactedError, EtcdError
from twistedetcd.pb.rpc_pb2 import CompactionRequest, CompactionResponse, RangeRequest
from twistedetcd.testing.checks.attribution import (
    CandidateWrite,
    UnknownRevisionWriteIndex,
    expired_lease_id,
    match_revisions_to_writes,
)
from twistedetcd.testing.checks.effects import KV_REQUEST_TYPES, has_created_revision, is_linearizable
from twistedetcd.testing.checks.history import Change, Operation, Witness
from twistedetcd.testing.checks.model import ReferenceModel
from twistedetcd.testing.checks.rules import Rule, Violation
from twistedetcd.testing.checks.timeline import CommitTimeline, RunningMaximum
from twistedetcd.testing.checks.unwitnessed import check_reads_without_witness


class LinearizabilityResult(NamedTuple):
    """
    The result of the linearizability check.

    Attributes:
        violations: The violations found.
        expired_leases: The IDs of expired leases, for the revisions that only an expiry can explain.
    """

    violations: list[Violation]
    expired_leases: dict[int, int]


def check_linearizability(
    operations: Sequence[Operation], witness: Witness | None, timeline: CommitTimeline
) -> LinearizabilityResult:
    """
    Check that the recorded key-value operations are linearizable.

    Args:
        operations: All recorded operations.
        witness: The changes that were committed, if they are known.
        timeline: Bounds on each revision's commit time, derived from ``operations``.
    """
    witness = witness or Witness(
        [], base_revision=max((operation.revision for operation in operations), default=1)
    )
    return _HistoryReplayer(operations, witness, timeline).run()


class _HistoryReplayer:
    """Replays the committed changes on a reference store, checking each client response at its revision."""

    def __init__(self, operations: Sequence[Operation], witness: Witness, timeline: CommitTimeline) -> None:
        self._operations, self._witness, self._commit_timeline = operations, witness, timeline
        self._reference_model = ReferenceModel(witness.base, witness.base_revision, strict_leases=False)
        self._writes_by_revision: defaultdict[int, list[Operation]] = defaultdict(list)
        self._read_only_operations: defaultdict[int, list[Operation]] = defaultdict(list)
        for operation in operations:
            revision = operation.revision
            if revision:
                (self._writes_by_revision if has_created_revision(operation) else self._read_only_operations)[
                    revision
                ].append(operation)
        self._unknown_revision_writes = UnknownRevisionWriteIndex(
            operations, timeline.highest_revision_seen_before
        )
        self._candidate_writes_by_revision: dict[int, list[CandidateWrite]] = {}
        self._expired_lease_by_revision: dict[int, int] = {}
        self._latest_write_call_time = -inf  # the latest call among the writes so far
        self._violations: list[Violation] = []

    def run(self) -> LinearizabilityResult:
        self._violations += self._check_real_time_order()
        first, last = self._witness.base_revision, self._witness.revision
        unwitnessed = [operation for operation in self._operations if 0 < operation.revision <= first]
        if first > 1:
            self._violations += check_reads_without_witness(unwitnessed)
        for read_only in self._read_only_operations[first] if self._witness.base or first == 1 else ():
            self._check_read_only_operation(read_only)
        for change in self._witness.changes:
            self._replay_committed_change(change)
            for read_only in self._read_only_operations[change.revision]:
                self._check_read_only_operation(read_only)
        for revision in sorted({*self._writes_by_revision, *self._read_only_operations}):
            if revision > last:
                self._violations += self._report_revisions_beyond_history(revision)
        self._violations += self._match_revisions_to_requests()
        return LinearizabilityResult(self._violations, self._expired_lease_by_revision)

    # Real-time order.

    def _check_real_time_order(self) -> Iterator[Violation]:
        for revision, writes in self._writes_by_revision.items():
            if len(writes) > 1:
                yield Violation(Rule.ONE_WRITE, f"several writes claim revision {revision}", writes)
        compactions = RunningMaximum(
            [
                (operation.returned_at, operation.request.revision)
                for operation in self._operations
                if isinstance(operation.request, CompactionRequest)
                and isinstance(operation.outcome, CompactionResponse)
                and operation.returned_at is not None
            ]
        )
        for operation in self._operations:
            revision, known = (
                operation.revision,
                self._commit_timeline.highest_revision_seen_before(operation.called_at),
            )
            if not revision or not is_linearizable(operation.request):
                continue
            if has_created_revision(operation) and revision <= known:
                text = f"write created revision {revision}, but a client had already observed {known}"
                yield Violation(Rule.REAL_TIME, text, [operation])
            elif revision < known:
                text = f"response has revision {revision}, but a client had already observed {known}"
                yield Violation(Rule.FRESH, text, [operation])
            if isinstance(operation.request, RangeRequest) and operation.request.revision > 0:
                compacted = compactions.maximum_before_time(operation.called_at)
                if compacted is not None and operation.request.revision < compacted:
                    yield Violation(Rule.COMPACTED, f"read below compact revision {compacted}", [operation])

    def _report_revisions_beyond_history(self, revision: int) -> Iterator[Violation]:
        end = f"but the history ends at {self._witness.revision}"
        for operation in self._writes_by_revision[revision]:
            yield Violation(Rule.KEPT, f"revision {revision} was acknowledged, {end}", [operation])
        for operation in self._read_only_operations[revision]:
            yield Violation(Rule.ANSWER, f"revision {revision} was returned, {end}", [operation])

    # Replay against the model.

    def _replay_committed_change(self, change: Change) -> None:
        writes = self._writes_by_revision[change.revision]
        if writes:
            started_at = min(write.called_at for write in writes)
            for write in writes:
                self._check_acknowledged_write(write, change)
        else:
            started_at = self._record_candidate_writes(change)
        self._latest_write_call_time = max(self._latest_write_call_time, started_at)
        self._reference_model.commit(change.events)

    def _record_candidate_writes(self, change: Change) -> float:
        """
        Record which writes could have created a revision that no client response reported.

        Return the earliest call time among those writes, or ``-inf`` if there are none or a lease expiry
        could also explain the revision.
        """
        candidates = self._unknown_revision_writes.writes_producing(self._reference_model, change)
        lease = expired_lease_id(self._reference_model, change.events)
        if not lease:
            self._candidate_writes_by_revision[change.revision] = candidates
            return min((candidate.operation.called_at for candidate in candidates), default=-inf)
        if not candidates:  # Otherwise a request may have deleted these keys.
            self._expired_lease_by_revision[change.revision] = lease
        return -inf

    def _check_acknowledged_write(self, write: Operation, change: Change) -> None:
        try:
            expected, events = self._reference_model.evaluate(write.request)
        except CompactedError:  # The write also reads a revision before the witness.
            return
        except EtcdError as error:
            self._violations.append(
                Violation(Rule.ANSWER, f"write should have failed with: {error}", [write])
            )
            return
        if events != list(change.events):
            text = (
                f"revision {change.revision} is {_format_messages(change.events)}, "
                f"not {_format_messages(events)}"
            )
            self._violations.append(Violation(Rule.KEPT, text, [write]))
        else:
            self._compare_response_with_model(write, expected)

    def _check_read_only_operation(self, operation: Operation) -> None:
        returned = operation.returned_at
        if returned is not None and returned < self._latest_write_call_time:
            text = (
                f"response at time {returned:g} reflects a write that started later, "
                f"at {self._latest_write_call_time:g}"
            )
            self._violations.append(Violation(Rule.NOT_AHEAD, text, [operation]))
        if not isinstance(operation.request, KV_REQUEST_TYPES):
            return
        try:
            expected, events = self._reference_model.evaluate(operation.request)
        except CompactedError:
            return
        except EtcdError as error:
            self._violations.append(
                Violation(Rule.ANSWER, f"request should have failed with: {error}", [operation])
            )
            return
        if events:
            text = f"request changed nothing, but the model expects {_format_messages(events)}"
            self._violations.append(Violation(Rule.ANSWER, text, [operation]))
        else:
            self._compare_response_with_model(operation, expected)

    def _compare_response_with_model(self, operation: Operation, expected: Any) -> None:
        actual: Any = operation.outcome
        expected.header.CopyFrom(actual.header)  # The revisions already match by construction.
        if expected != actual:
            text = f"response differs from the model's: {_format_messages([expected])}"
            self._violations.append(Violation(Rule.ANSWER, text, [operation]))

    def _match_revisions_to_requests(self) -> Iterator[Violation]:
        """Match each revision that no response reported to a request that could have created it."""
        chosen = match_revisions_to_writes(self._candidate_writes_by_revision)
        for revision, candidates in self._candidate_writes_by_revision.items():
            if revision not in chosen:
                change = self._witness.change(revision)
                assert change is not None
                text = f"no recorded request explains revision {revision}: {_format_messages(change.events)}"
                records = [candidate.operation for candidate in candidates]
                yield Violation(Rule.EXPLAINED, text, records)


def _format_messages(messages: Sequence[Any]) -> str:
    text = " ".join(" ".join(str(message).split()) for message in messages)
    return text if len(text) <= 300 else text[:300] + "..."
