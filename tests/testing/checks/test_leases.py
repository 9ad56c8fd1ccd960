"""Detection of early, late and partial lease expiry, and of locks with two holders."""

from dataclasses import replace
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.testing.checks.mutations import Case, MutationCase, at_revision, first, replace_record
from tests.testing.checks.world import GRACE, TTL
from tests.tiers import extended
from twistedetcd.errors import Code, LeaseNotFoundError
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseGrantResponse,
    LeaseKeepAliveRequest,
    LeaseKeepAliveResponse,
    LeaseRevokeRequest,
    LeaseRevokeResponse,
    LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
    PutRequest,
    PutResponse,
    ResponseHeader,
)
from twistedetcd.pb.v3lock_pb2 import LockRequest, LockResponse
from twistedetcd.testing.checks import (
    Change,
    History,
    Operation,
    Refused,
    Rule,
    Unknown,
    Violation,
    Witness,
    check,
    outcome,
)
from twistedetcd.testing.checks.leases import LeaseTerms
from twistedetcd.testing.checks.linearizable import check_linearizability
from twistedetcd.testing.checks.locks import LockHolding, check_locks
from twistedetcd.testing.checks.timeline import CommitTimeline


def lease_expiries(case: Case) -> list[tuple[Change, int]]:
    """Return the revisions at which leases expired."""
    timeline = CommitTimeline(History(case.operations, case.watches))
    ended = check_linearizability(case.operations, Witness(case.changes), timeline).expired_leases
    return [(case.changes[revision - 2], lease) for revision, lease in sorted(ended.items())]


def with_change(case: Case, change: Change) -> Case:
    changes = list(case.changes)
    changes[change.revision - 2] = change
    return case._replace(changes=changes)


@extended
class LeaseExpiryTests(MutationCase):
    """Lease violations injected into random histories."""

    def test_expiry_within_one_ttl_of_a_renewal_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            end = first(lease_expiries(case))
            if end is None:
                return None
            change, lease = end
            called_at = change.at - TTL / 2
            renewal = Operation(
                "c",
                called_at,
                called_at + 0.1,
                LeaseKeepAliveRequest(ID=lease),
                LeaseKeepAliveResponse(ID=lease, TTL=TTL),
            )
            return case._replace(operations=[*case.operations, renewal])

        self.assertCaught(Rule.LEASE_KEPT, mutate)

    def test_lease_that_long_outlives_its_ttl_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            end = first(lease_expiries(case))
            if end is None or any(
                operation.kind == "LeaseKeepAlive" and isinstance(operation.outcome, Unknown)
                for operation in case.operations
            ):
                return None
            change, lease = end
            if not any(
                isinstance(operation.outcome, LeaseGrantResponse) and lease == operation.outcome.ID
                for operation in case.operations
            ):
                return None
            late = with_change(case, change._replace(at=change.at + 50))
            return late._replace(terms=LeaseTerms(0.0, GRACE, [(0.0, change.at + 100)]))

        self.assertCaught(Rule.LEASE_ENDS, mutate)

    def test_key_that_survives_its_lease_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            end = first([end for end, _ in lease_expiries(case) if len(end.events) > 1])
            if end is None:
                return None
            wrong = with_change(case, end._replace(events=end.events[1:]))
            # A delete of unknown outcome may explain what is left of it.
            return wrong if end.revision in {change.revision for change, _ in lease_expiries(wrong)} else None

        self.assertCaught(Rule.LEASE_KEYS, mutate)


class SingleLeaseTests(MutationCase):
    """One lease of ten seconds, granted at once, with one key, put in revision 2 at second 1."""

    def setUp(self) -> None:
        self.put_event = Event(
            kv={
                "key": b"a",
                "lease": 7,
                "create_revision": 2,
                "mod_revision": 2,
                "version": 1,
            }
        )
        self.operations = [
            self.call(0, LeaseGrantRequest(ID=7, TTL=10), LeaseGrantResponse(ID=7, TTL=10), 1),
            self.call(1, PutRequest(key=b"a", lease=7), PutResponse(), 2),
        ]

    def call(self, at: float, request: Any, response: Any, revision: int = 0) -> Operation:
        if revision:
            response.header.CopyFrom(ResponseHeader(revision=revision))
        return Operation("c", at, at + 0.5, request, response)

    def renewal(self, at: float, ttl: int = 10) -> Operation:
        return self.call(at, LeaseKeepAliveRequest(ID=7), LeaseKeepAliveResponse(ID=7, TTL=ttl), 2)

    def violated_rules(
        self, *more: Operation, ended_at: float | None, terms: LeaseTerms | None = None
    ) -> list[Rule]:
        """The rules that are broken if the key is deleted in revision 3 at a time, or never."""
        changes = [Change(2, [self.put_event], 1.2)]
        if ended_at is not None:
            gone = Event(type=Event.DELETE, kv={"key": b"a", "mod_revision": 3})
            changes.append(Change(3, [gone], ended_at))
        operations = [*self.operations, *more]
        found = check(History(operations), Witness(changes), terms=terms or LeaseTerms())
        return [violation.rule for violation in found]

    def test_ttl_counts_from_the_start_of_the_last_renewal(self) -> None:
        self.assertEqual([], self.violated_rules(self.renewal(5), ended_at=15.1))
        self.assertEqual([Rule.LEASE_KEPT], self.violated_rules(self.renewal(5), ended_at=14.9))
        self.assertEqual([], self.violated_rules(self.renewal(12, 0), ended_at=11))

    def test_early_expiry_is_tolerated_within_the_clock_drift(self) -> None:
        self.assertEqual([], self.violated_rules(ended_at=9.95, terms=LeaseTerms(drift=0.01)))
        self.assertEqual([Rule.LEASE_KEPT], self.violated_rules(ended_at=9.8, terms=LeaseTerms(drift=0.01)))

    def test_lease_must_expire_within_ttl_plus_grace(self) -> None:
        """The time counts from the last renewal or election."""
        for led_from, deadline in ((0.0, 5.5 + 10 + 2), (20.0, 20 + 10 + 2)):
            terms = LeaseTerms(0.0, 2, [(led_from, 100.0)])
            renewal = self.renewal(5)
            self.assertEqual([], self.violated_rules(renewal, ended_at=deadline - 0.1, terms=terms))
            self.assertEqual(
                [Rule.LEASE_ENDS], self.violated_rules(renewal, ended_at=deadline + 0.1, terms=terms)
            )
            self.assertEqual([Rule.LEASE_ENDS], self.violated_rules(renewal, ended_at=None, terms=terms))
        leaderless = LeaseTerms(0.0, 2, [(0.0, 12.0), (95.0, 100.0)])
        self.assertEqual([], self.violated_rules(self.renewal(5), ended_at=None, terms=leaderless))

    def test_renewal_of_unknown_outcome_removes_the_expiry_deadline(self) -> None:
        unknown = Operation("c", 5, None, LeaseKeepAliveRequest(ID=7), Unknown("gave up"))
        terms = LeaseTerms(0.0, 2, [(0.0, 100.0)])
        self.assertEqual([], self.violated_rules(unknown, ended_at=None, terms=terms))

    def test_live_lease_reported_as_missing_is_detected(self) -> None:
        """A remaining TTL of 0 is valid."""
        refused = outcome(LeaseNotFoundError.code, LeaseNotFoundError.message)
        for request, response in (
            (PutRequest(key=b"b", lease=7), refused),
            (LeaseKeepAliveRequest(ID=7), LeaseKeepAliveResponse(ID=7)),
            (LeaseTimeToLiveRequest(ID=7), LeaseTimeToLiveResponse(ID=7, TTL=-1)),
            (LeaseRevokeRequest(ID=7), refused),
        ):
            self.assertEqual(
                [], self.violated_rules(Operation("c", 20, 20.5, request, response), ended_at=15)
            )
            early = Operation("c", 8, 8.5, request, response)
            self.assertEqual([Rule.LEASE_KEPT], self.violated_rules(early, ended_at=15))
            revoked = Operation("d", 3, None, LeaseRevokeRequest(ID=7), Unknown("gave up"))
            self.assertEqual([], self.violated_rules(early, revoked, ended_at=4))
        left = self.call(8, LeaseTimeToLiveRequest(ID=7), LeaseTimeToLiveResponse(ID=7, TTL=0), 2)
        self.assertEqual([], self.violated_rules(left, ended_at=15))

    def test_acknowledged_revoke_must_delete_the_attached_key(self) -> None:
        revoke = self.call(3, LeaseRevokeRequest(ID=7), LeaseRevokeResponse(), 3)
        self.assertEqual([], self.violated_rules(revoke, ended_at=3.2))
        unknown = replace(revoke, outcome=Unknown("gave up"))
        self.assertEqual([], self.violated_rules(unknown, ended_at=3.2))
        nothing = replace(revoke, outcome=at_revision(revoke.outcome, 2))
        self.assertEqual([Rule.LEASE_KEYS], self.violated_rules(nothing, ended_at=None))

    def test_key_attached_to_an_expired_lease_is_detected(self) -> None:
        again = Event()
        again.CopyFrom(self.put_event)
        again.kv.create_revision = again.kv.mod_revision = 4
        gone = Event(type=Event.DELETE, kv={"key": b"a", "mod_revision": 3})
        witness = Witness([Change(2, [self.put_event], 1.2), Change(3, [gone], 15), Change(4, [again], 17)])
        put = self.call(17, PutRequest(key=b"a", lease=7), PutResponse(), 4)
        grant = self.call(16, LeaseGrantRequest(ID=7, TTL=10), LeaseGrantResponse(ID=7, TTL=10), 3)
        self.assertEqual([], check(History([*self.operations, grant, put]), witness))
        found = check(History([*self.operations, put]), witness)
        self.assertEqual([Rule.LEASE_KEYS], [violation.rule for violation in found])


class LockTests(MutationCase):
    """Mutual exclusion of locks."""

    def test_lock_granted_while_another_client_holds_it_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            locks = [op for op in case.operations if isinstance(op.outcome, LockResponse)]
            for lock in locks:
                response: Any = lock.outcome
                entered = [
                    change.revision
                    for change in case.changes
                    if change.events[0].kv.key == response.key and change.events[0].type == Event.PUT
                    if change.revision < response.header.revision
                ]
                if not entered:
                    continue
                line = case.model(entered[-1]).scan(b"lock/", b"lock0", entered[-1])
                if min(line, key=lambda item: item.create_revision).key != response.key:
                    early = replace_record(case.operations, lock, outcome=at_revision(response, entered[-1]))
                    return case._replace(operations=early)
            return None

        self.assertCaught(Rule.ONE_HOLDER, mutate)

    def test_lock_granted_to_a_client_without_a_key_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            locks = [op for op in case.operations if isinstance(op.outcome, LockResponse)]
            if not locks:
                return None
            before = replace_record(case.operations, locks[0], outcome=at_revision(locks[0].outcome, 1))
            return case._replace(operations=before)

        self.assertCaught(Rule.ONE_HOLDER, mutate)

    def test_two_holders_with_equal_create_revisions_are_detected(self) -> None:
        keys = [b"line/1", b"line/2"]
        created = [
            Event(kv={"key": key, "create_revision": 2, "mod_revision": 2, "version": 1}) for key in keys
        ]
        gone = Event(type=Event.DELETE, kv={"key": keys[0], "mod_revision": 3})
        witness = Witness([Change(2, created), Change(3, [gone])])
        one, two, later = (
            LockHolding(b"line/", key, revision, key)
            for key, revision in ((keys[0], 2), (keys[1], 2), (keys[1], 3))
        )
        self.assertEqual([], list(check_locks([one, later], witness)))
        found: list[Violation] = list(check_locks([one, two], witness))
        self.assertEqual([Rule.ONE_HOLDER], [violation.rule for violation in found])

    def test_checker_accepts_key_changes_caused_by_a_lock_call_of_unknown_outcome(self) -> None:
        enter = Event(kv={"key": b"l/7", "lease": 7, "create_revision": 2, "mod_revision": 2, "version": 1})
        leave = Event(type=Event.DELETE, kv={"key": b"l/7", "mod_revision": 3})
        witness = Witness([Change(2, [enter]), Change(3, [leave])])
        lock = Operation("c", 1, None, LockRequest(name=b"l", lease=7), Unknown("gave up"))
        self.assertEqual([], check(History([lock]), witness))
        found = check(History([]), witness)
        self.assertEqual([Rule.EXPLAINED], [violation.rule for violation in found])


class AbandonedLockTests(SynchronousTestCase):
    """A Lock call fails, its repetition wins, and their key is then deleted although its lease lives."""

    def violated_rules(self, *changes, operations=()):
        """Check a history of (event type, lease) pairs, whose last one follows the repetition's response."""
        witnessed = []
        for revision, (kind, lease) in enumerate(changes, 2):
            record = {"key": b"l/%x" % lease, "mod_revision": revision}
            if kind == Event.PUT:
                record.update(lease=lease, create_revision=revision, version=1)
            witnessed.append(Change(revision, [Event(type=kind, kv=record)], at=3))
        request = LockRequest(name=b"l", lease=7)
        won = LockResponse(key=b"l/7", header={"revision": witnessed[-2].revision})
        history = [
            Operation("c", 0, 1, LeaseGrantRequest(ID=7, TTL=60), LeaseGrantResponse(ID=7, TTL=60)),
            Operation("c", 1, None, request, Unknown("timed out")),
            Operation("c", 2, 4, request, won),
            *operations,
        ]
        return [violation.rule for violation in check(History(history), Witness(witnessed))]

    def test_deletion_is_a_violation_if_the_failed_call_was_first(self):
        self.assertEqual([Rule.LEASE_KEPT], self.violated_rules((Event.PUT, 7), (Event.DELETE, 7)))

    def test_deletion_is_a_violation_even_if_the_failed_call_waited_behind_another(self):
        rival = Operation("r", 0, None, LockRequest(name=b"l", lease=8), Unknown("timed out"))
        changes = (Event.PUT, 8), (Event.PUT, 7), (Event.DELETE, 8), (Event.DELETE, 7)
        self.assertEqual([Rule.LEASE_KEPT], self.violated_rules(*changes, operations=[rival]))


class RepeatedLockTests(SynchronousTestCase):
    """Each Lock call may write its key when it joins, and once more at its turn."""

    def violated_rules(self, call_count, write_count):
        changes = []
        for version in range(1, write_count + 1):
            revision = version + 1
            record = {
                "key": b"l/7",
                "lease": 7,
                "create_revision": 2,
                "mod_revision": revision,
                "version": version,
            }
            changes.append(Change(revision, [Event(kv=record)]))
        request = LockRequest(name=b"l", lease=7)
        history = [Operation("c", time, None, request, Unknown("timed out")) for time in range(call_count)]
        return [violation.rule for violation in check(History(history), Witness(changes))]

    def test_two_calls_explain_four_writes_but_not_five(self):
        self.assertEqual([], self.violated_rules(call_count=2, write_count=4))
        self.assertEqual([Rule.EXPLAINED], self.violated_rules(call_count=2, write_count=5))


class RefusedLockTests(SynchronousTestCase):
    """A Lock call is refused, but its key appears."""

    def violated_rules(self, *queued_leases):
        changes = []
        for revision, lease in enumerate(queued_leases, 2):
            revisions = {"create_revision": revision, "mod_revision": revision}
            record = {"key": b"l/%x" % lease, "lease": lease, "version": 1, **revisions}
            changes.append(Change(revision, [Event(kv=record)]))
        expired_token = Refused(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
        history = [
            Operation("r", 0, None, LockRequest(name=b"l", lease=8), Unknown("timed out")),
            Operation("c", 1, 2, LockRequest(name=b"l", lease=7), expired_token),
        ]
        return [violation.rule for violation in check(History(history), Witness(changes))]

    def test_call_that_had_to_wait_may_have_been_refused_after_it_joined(self):
        self.assertEqual([], self.violated_rules(8, 7))

    def test_call_that_was_first_cannot_have_joined(self):
        self.assertEqual([Rule.EXPLAINED], self.violated_rules(7, 8))
