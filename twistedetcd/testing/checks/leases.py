"""
Checks that leases expire neither before their TTL nor long after it.

A client knows only that a renewal happened between its request and the response.  The earliest valid expiry
is therefore measured from the request, and the latest from the response.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from twistedetcd.errors import LeaseNotFoundError
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseTimeToLiveResponse,
    PutRequest,
)
from twistedetcd.testing.checks.history import Change, Operation, Refused, Unknown, Witness
from twistedetcd.testing.checks.rules import Rule, Violation
from twistedetcd.testing.checks.timeline import CommitTimeline

__all__ = ["LeaseRenewal", "LeaseTerms", "check_leases"]


class LeaseTerms(NamedTuple):
    """
    Timing tolerances for the lease checks.

    Attributes:
        drift: Maximum relative drift between a server's clock and the recorder's; 0.01 is 1 %.
        grace: Seconds that a lease may outlive its TTL, covering the expiry interval, commit latency and a
            new leader's extension.  ``None`` means no limit.
        led: The ``(start, end)`` intervals in which the cluster had a single leader and could commit.
    """

    drift: float = 0.0
    grace: float | None = None
    led: Sequence[tuple[float, float]] = ()


class LeaseRenewal(NamedTuple):
    """An acknowledged lease grant or keepalive, which restarted the TTL between request and response."""

    called_at: float
    returned_at: float
    ttl: int
    operation: Operation


@dataclass
class _LeaseHistory:
    """The recorded grants, renewals and revocations of one lease."""

    renewals: list[LeaseRenewal] = field(default_factory=list)
    grant_count: int = 0  # includes grants of unknown outcome
    revoked_at: float = inf  # the first call that may have revoked it
    acknowledged_revocation: Operation | None = None  # the acknowledged one
    last_renewed_at: float = -inf  # latest possible renewal time; infinite if unknown


class _LeasedKeyVersion(NamedTuple):
    """A key version attached to a lease, with the change that wrote it and the one that replaced it."""

    key: bytes
    attaching_change: Change
    detaching_change: Change | None


def check_leases(
    operations: Sequence[Operation],
    witness: Witness,
    timeline: CommitTimeline,
    ended: Mapping[int, int],
    terms: LeaseTerms,
) -> Iterator[Violation]:
    """
    Check when leases expired, and that their keys were deleted with them.

    Args:
        operations: All recorded operations.
        witness: The changes that were committed.
        timeline: Bounds on each revision's commit time, derived from ``operations``.
        ended: The IDs of expired leases, by the revision of the expiry.
        terms: Timing tolerances for lease expiry.
    """
    leases = _collect_lease_histories(operations)
    yield from _check_keys_deleted_with_lease(operations, witness, ended, leases)
    for revision, lease in ended.items():
        change = witness.change(revision)
        if lease in leases and change is not None:
            yield from _check_early_expiry(leases[lease], change, timeline, terms)
    for operation in operations:
        yield from _check_lease_reported_missing(operation, leases, terms)
        yield from _check_found_after_revocation(operation, leases)
    if terms.grace is not None:
        attached = _attached_keys_by_lease(witness)
        for lease, history in leases.items():
            yield from _check_late_expiry(history, attached.get(lease, ()), timeline, terms)


def _collect_lease_histories(operations: Sequence[Operation]) -> dict[int, _LeaseHistory]:
    leases: defaultdict[int, _LeaseHistory] = defaultdict(_LeaseHistory)
    for operation in operations:
        request, response = operation.request, operation.outcome
        if isinstance(response, Refused):
            continue
        if isinstance(request, LeaseGrantRequest):
            lease = leases[response.ID if isinstance(response, LeaseGrantResponse) else request.ID]
            lease.grant_count += 1
        elif isinstance(request, LeaseKeepAliveRequest):
            lease = leases[request.ID]
        elif isinstance(request, LeaseRevokeRequest):
            lease = leases[request.ID]
            lease.revoked_at = min(lease.revoked_at, operation.called_at)
            if isinstance(response, LeaseRevokeResponse):
                lease.acknowledged_revocation = operation
            continue
        else:
            continue
        returned_at = inf if operation.returned_at is None else operation.returned_at
        if isinstance(response, Unknown):
            lease.last_renewed_at = inf
        elif isinstance(response, LeaseGrantResponse | LeaseKeepAliveResponse) and response.TTL > 0:
            lease.renewals.append(LeaseRenewal(operation.called_at, returned_at, response.TTL, operation))
            lease.last_renewed_at = max(lease.last_renewed_at, returned_at)
    return dict(leases)


def _check_early_expiry(
    lease: _LeaseHistory, change: Change, timeline: CommitTimeline, terms: LeaseTerms
) -> Iterator[Violation]:
    """Check that a lease did not expire within one TTL of a renewal."""
    ended_by = timeline.latest_commit_time(change.revision) if change.at is None else change.at
    ended_after = timeline.earliest_commit_time(change.revision) if change.at is None else change.at
    for renewal in lease.renewals:
        # If the ID was granted again, the renewal may belong to the later lease.
        before = renewal.called_at < ended_by if lease.grant_count < 2 else renewal.returned_at < ended_after
        if before and ended_by < renewal.called_at + renewal.ttl / (1 + terms.drift):
            text = f"lease expired before its TTL, at revision {change.revision} (by time {ended_by:g})"
            yield Violation(Rule.LEASE_KEPT, text, [renewal.operation])


def _check_lease_reported_missing(
    operation: Operation, leases: Mapping[int, _LeaseHistory], terms: LeaseTerms
) -> Iterator[Violation]:
    """Check that an operation did not report a lease as missing before its TTL elapsed."""
    request, response = operation.request, operation.outcome
    gone = 0
    if isinstance(response, Refused) and response.text == LeaseNotFoundError.message:
        if isinstance(request, PutRequest):
            gone = request.lease
        elif isinstance(request, LeaseRevokeRequest):
            gone = request.ID
    elif isinstance(response, LeaseKeepAliveResponse | LeaseTimeToLiveResponse) and response.TTL <= 0:
        # In a TimeToLive response, TTL 0 is a lease that still exists and -1 is a missing one.
        gone = 0 if isinstance(response, LeaseTimeToLiveResponse) and response.TTL == 0 else response.ID
    lease, returned_at = leases.get(gone), operation.returned_at
    if not gone or lease is None or returned_at is None or lease.revoked_at <= returned_at:
        return
    for renewal in lease.renewals:
        until = renewal.called_at + renewal.ttl / (1 + terms.drift)
        if renewal.returned_at < operation.called_at and returned_at < until:
            text = f"lease was reported missing at time {returned_at:g} but was valid until {until:g}"
            yield Violation(Rule.LEASE_KEPT, text, [renewal.operation, operation])
            return


def _check_found_after_revocation(
    operation: Operation, leases: Mapping[int, _LeaseHistory]
) -> Iterator[Violation]:
    """Check that an operation did not find a lease that was known to be revoked when it began."""
    response = operation.outcome
    if not isinstance(response, LeaseKeepAliveResponse | LeaseTimeToLiveResponse) or response.TTL <= 0:
        return
    lease = leases.get(response.ID)
    if lease is None or lease.grant_count > 1 or lease.acknowledged_revocation is None:
        return  # an ID that was granted again may name the later lease
    revoked_by = lease.acknowledged_revocation.returned_at
    if revoked_by is not None and revoked_by < operation.called_at:
        text = (
            f"lease {response.ID:x} had a TTL of {response.TTL} after its revocation at time {revoked_by:g}"
        )
        yield Violation(Rule.LEASE_REVOKED, text, [lease.acknowledged_revocation, operation])


def _attached_keys_by_lease(witness: Witness) -> dict[int, list[_LeasedKeyVersion]]:
    """Return every key version that was attached to a lease, by lease ID."""
    beginning = Change(witness.base_revision, ())
    open_since: dict[bytes, tuple[int, Change]] = {
        item.key: (item.lease, beginning) for item in witness.base if item.lease
    }
    attached: defaultdict[int, list[_LeasedKeyVersion]] = defaultdict(list)
    for change in witness.changes:
        for event in change.events:
            before = open_since.pop(event.kv.key, None)
            if before is not None:
                attached[before[0]].append(_LeasedKeyVersion(event.kv.key, before[1], change))
            if event.type == Event.PUT and event.kv.lease:
                open_since[event.kv.key] = event.kv.lease, change
    for key, (lease, since) in open_since.items():
        attached[lease].append(_LeasedKeyVersion(key, since, None))
    return dict(attached)


def _check_late_expiry(
    lease: _LeaseHistory, records: Sequence[_LeasedKeyVersion], timeline: CommitTimeline, terms: LeaseTerms
) -> Iterator[Violation]:
    """Check that no key outlives its lease's TTL by more than the grace period."""
    assert terms.grace is not None
    if not lease.renewals:
        return
    ttl = max(renewal.ttl for renewal in lease.renewals)
    for led_from, led_until in terms.led:
        deadline = max(led_from, lease.last_renewed_at) + ttl * (1 + terms.drift) + terms.grace
        if deadline >= led_until:
            continue
        for record in records:
            if record.detaching_change is None:
                exists_until = inf
            elif record.detaching_change.at is not None:
                exists_until = record.detaching_change.at
            else:
                exists_until = timeline.earliest_commit_time(record.detaching_change.revision)
            if exists_until > deadline:
                text = f"key {record.key!r} outlived its lease, which had to expire by time {deadline:g}"
                yield Violation(Rule.LEASE_ENDS, text, [lease.renewals[-1].operation])
                return


def _check_keys_deleted_with_lease(
    operations: Sequence[Operation],
    witness: Witness,
    ended: Mapping[int, int],
    leases: Mapping[int, _LeaseHistory],
) -> Iterator[Violation]:
    """Check that expiry or revocation deletes all of a lease's keys, and that none is attached later."""
    ends: defaultdict[int, list[tuple[int, Operation | None]]] = defaultdict(list)
    for revision, lease in ended.items():
        ends[lease].append((revision, None))
    for operation in operations:
        request = operation.request
        revision = operation.revision
        if isinstance(request, LeaseRevokeRequest) and witness.base_revision <= revision:
            ends[request.ID].append((revision, operation))
    if not ends:
        return
    attached = _attached_keys_by_lease(witness)
    for lease, removals in ends.items():
        for revision, revoke in removals:
            regranted = lease not in leases or leases[lease].grant_count > 1
            for record in attached.get(lease, ()):
                survived = record.attaching_change.revision <= revision
                survived = survived and (
                    record.detaching_change is None or record.detaching_change.revision > revision
                )
                if survived or (record.attaching_change.revision > revision and not regranted):
                    text = f"{record.key!r} is attached to lease {lease:x}, removed at revision {revision}"
                    yield Violation(Rule.LEASE_KEYS, text, [revoke] if revoke is not None else [])
