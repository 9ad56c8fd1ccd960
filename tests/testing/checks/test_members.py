"""Detection of lost or divergent data on members, and classification of errors."""

from twisted.trial.unittest import SynchronousTestCase

from tests.testing.checks.mutations import Case, MutationCase, copy_of, first, put_event, replace_record
from twistedetcd import errors
from twistedetcd.errors import Code
from twistedetcd.pb.rpc_pb2 import HashKVResponse
from twistedetcd.testing.checks import Refused, Rule, Unknown, outcome


class MemberTests(MutationCase):
    """All members have the same history, including every acknowledged write."""

    def with_member(self, case: Case, revision: int | None) -> Case:
        """Give a member a different change at a revision, or truncate its history."""
        mine = list(case.members["m2"])
        if revision is None:
            while mine[-1].revision >= max(case.model(0).revision, len(mine) - 3):
                mine.pop()
        else:
            mine[revision - 2] = mine[revision - 2]._replace(events=[put_event(b"z", b"", revision)])
        return case._replace(members={**case.members, "m2": mine})

    def test_member_missing_the_latest_changes_is_detected(self) -> None:
        self.assertCaught(Rule.DURABLE, lambda case: self.with_member(case, None))
        self.assertCaught(Rule.SAME_HISTORY, lambda case: self.with_member(case, None))

    def test_member_whose_event_history_differs_is_detected(self) -> None:
        self.assertCaught(Rule.SAME_HISTORY, lambda case: self.with_member(case, 4))

    def test_member_with_a_different_hash_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            hashes = [op for op in case.operations if isinstance(op.outcome, HashKVResponse)]
            one = first(hashes)
            if one is None:
                return None
            other = copy_of(one.outcome)
            other.hash += 1
            # Another member is asked for the same.
            again = replace_record([one], one, member="m9", outcome=other)
            return case._replace(operations=[*case.operations, *again])

        self.assertCaught(Rule.SAME_HASH, mutate)


class OutcomeTests(SynchronousTestCase):
    """An error is indeterminate unless it is known to be definite."""

    def test_deterministic_rejections_are_classified_as_refused(self) -> None:
        for error in (
            errors.TooManyRequestsError,
            errors.CompactedError,
            errors.FutureRevisionError,
            errors.KeyNotFoundError,
            errors.LeaseNotFoundError,
            errors.DuplicateKeyError,
        ):
            self.assertEqual(Refused(error.code, error.message), outcome(error.code, error.message))
        text = "etcdserver: permission denied"
        self.assertIsInstance(outcome(Code.PERMISSION_DENIED, text), Refused)
        self.assertIsInstance(outcome(Code.UNIMPLEMENTED, "unknown service foo"), Refused)

    def test_errors_that_may_hide_a_write_are_classified_as_unknown(self) -> None:
        for error in (
            errors.TimeoutError,
            errors.LeaderChangedError,
            errors.StoppedError,
            errors.NoLeaderError,
            errors.SessionExpiredError,
        ):
            self.assertIsInstance(outcome(error.code, error.message), Unknown)
        for code, text in (
            (Code.DEADLINE_EXCEEDED, "context deadline exceeded"),
            (Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
            (Code.INVALID_ARGUMENT, "something else"),
            (Code.UNAVAILABLE, "connection lost"),
        ):
            self.assertIsInstance(outcome(code, text), Unknown)
