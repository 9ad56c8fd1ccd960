"""Every kind of linearizability violation is detected."""

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from tests.testing.checks.mutations import (
    Case,
    MutationCase,
    at_revision,
    copy_of,
    first,
    put_event,
    replace_record,
)
from tests.tiers import extended
from twistedetcd.errors import CompactedError
from twistedetcd.pb.kv_pb2 import Event
from twistedetcd.pb.rpc_pb2 import (
    CompactionRequest,
    CompactionResponse,
    DeleteRangeResponse,
    PutRequest,
    PutResponse,
    RangeRequest,
    RangeResponse,
    ResponseHeader,
    TxnRequest,
    TxnResponse,
)
from twistedetcd.testing.checks import Change, History, Operation, Refused, Rule, Unknown, check, outcome
from twistedetcd.testing.checks.attribution import CandidateWrite, match_revisions_to_writes
from twistedetcd.testing.checks.effects import has_created_revision, is_linearizable
from twistedetcd.testing.checks.timeline import CommitTimeline


def acknowledged(case: Case) -> list[Operation]:
    """Writes that were acknowledged, by revision."""
    return sorted(filter(has_created_revision, case.operations), key=lambda operation: operation.revision)


def puts(case: Case) -> list[Operation]:
    """Return the plain puts that have unique values."""
    return [
        operation
        for operation in acknowledged(case)
        if isinstance(operation.request, PutRequest) and operation.request.value not in (b"", b"x")
    ]


def with_change(case: Case, revision: int, events: list[Event]) -> Case:
    """Replace the change at a revision."""
    changes = list(case.changes)
    changes[revision - 2] = changes[revision - 2]._replace(events=events)
    return case._replace(changes=changes)


def reads(case: Case) -> list[Operation]:
    """Return the successful linearizable reads of the current revision."""
    return [
        operation
        for operation in case.operations
        if isinstance(operation.request, RangeRequest)
        and isinstance(operation.outcome, RangeResponse)
        and is_linearizable(operation.request)
        and not operation.request.revision
    ]


def read_at(case: Case, read: Operation, revision: int) -> Case:
    """Give a read the response that would be correct at another revision."""
    response = case.model(revision).apply(read.request)
    return case._replace(operations=replace_record(case.operations, read, outcome=response))


class WriteTests(MutationCase):
    """Lost, duplicated and unexplained writes."""

    def test_lost_acknowledged_write_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            last = acknowledged(case)[-1]
            return case._replace(changes=case.changes[: last.revision - 2])

        self.assertCaught(Rule.KEPT, mutate)

    def test_different_change_stored_at_the_revision_of_an_acknowledged_write_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            revision = acknowledged(case)[-5].revision
            return with_change(case, revision, [put_event(b"z", b"else", revision)])

        self.assertCaught(Rule.KEPT, mutate)

    def test_partly_applied_transaction_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            many = [
                case.changes[write.revision - 2]
                for write in acknowledged(case)
                if isinstance(write.request, TxnRequest)
            ]
            change = first([change for change in many if len(change.events) > 1])
            return change and with_change(case, change.revision, list(change.events[:-1]))

        self.assertCaught(Rule.KEPT, mutate)

    def test_partly_applied_transaction_of_unknown_outcome_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            acknowledged_revisions = {write.revision for write in acknowledged(case)}
            half = [
                change
                for change in case.changes
                if change.revision not in acknowledged_revisions
                and len(change.events) > 1
                and any(event.type == Event.PUT for event in change.events)
            ]
            change = first(half)
            return change and with_change(case, change.revision, list(change.events[:-1]))

        self.assertCaught(Rule.EXPLAINED, mutate)

    def test_two_writes_at_one_revision_are_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            write = puts(case)[-1]
            other = replace(write, client="other", request=PutRequest(key=b"z", value=b"other"))
            return case._replace(operations=[*case.operations, other])

        self.assertCaught(Rule.ONE_WRITE, mutate)

    def test_acknowledged_write_applied_twice_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            model = case.model(len(case.changes) + 1)
            again = next(write for write in puts(case) if not write.request.ignore_lease)
            _, events = model.evaluate(again.request)
            return case._replace(changes=[*case.changes, Change(model.revision + 1, events)])

        self.assertCaught(Rule.EXPLAINED, mutate)

    def test_write_of_unknown_outcome_applied_twice_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            happened = {event.kv.value for change in case.changes for event in change.events}
            unknown = [
                operation
                for operation in case.operations
                if isinstance(operation.outcome, Unknown)
                and isinstance(operation.request, PutRequest)
                and operation.request.value in happened - {b"", b"x"}
                and not operation.request.ignore_lease
            ]
            if not unknown:
                return None
            model = case.model(len(case.changes) + 1)
            _, events = model.evaluate(unknown[0].request)
            return case._replace(changes=[*case.changes, Change(model.revision + 1, events)])

        self.assertCaught(Rule.EXPLAINED, mutate)

    def test_refused_write_that_was_applied_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            error = outcome(CompactedError.code, CompactedError.message)
            self.assertIsInstance(error, Refused)
            return case._replace(operations=replace_record(case.operations, puts(case)[3], outcome=error))

        self.assertCaught(Rule.EXPLAINED, mutate)

    def test_key_that_no_client_put_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            revision = len(case.changes) + 2
            change = Change(revision, [put_event(b"z", b"from nowhere", revision)])
            return case._replace(changes=[*case.changes, change])

        self.assertCaught(Rule.EXPLAINED, mutate)

    def test_write_observed_before_its_call_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            late = max(operation.called_at for operation in case.operations) + 10
            write = puts(case)[2]
            moved = replace_record(case.operations, write, called_at=late, returned_at=late + 1)
            return case._replace(operations=moved)

        self.assertCaught(Rule.REAL_TIME, mutate)

    def test_write_of_unknown_outcome_observed_before_its_call_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            late = max(operation.called_at for operation in case.operations) + 10
            unknown = Unknown("gave up")
            write = puts(case)[2]
            moved = replace_record(case.operations, write, called_at=late, returned_at=None, outcome=unknown)
            return case._replace(operations=moved)

        self.assertCaught(Rule.EXPLAINED, mutate)

    def test_wrong_prev_kv_in_a_put_response_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            writes = [put for put in puts(case) if put.outcome.HasField("prev_kv")]
            if not writes:
                return None
            response = copy_of(writes[0].outcome)
            response.prev_kv.version += 1
            return case._replace(operations=replace_record(case.operations, writes[0], outcome=response))

        self.assertCaught(Rule.ANSWER, mutate)

    def test_wrong_count_in_a_delete_response_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            writes = [op for op in acknowledged(case) if isinstance(op.outcome, DeleteRangeResponse)]
            if not writes:
                return None
            response = copy_of(writes[0].outcome)
            response.deleted += 1
            return case._replace(operations=replace_record(case.operations, writes[0], outcome=response))

        self.assertCaught(Rule.ANSWER, mutate)

    def test_transaction_reporting_the_wrong_branch_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            writes = [op for op in acknowledged(case) if isinstance(op.outcome, TxnResponse)]
            response = copy_of(writes[0].outcome)
            response.succeeded = not response.succeeded
            return case._replace(operations=replace_record(case.operations, writes[0], outcome=response))

        self.assertCaught(Rule.ANSWER, mutate)


class ReadTests(MutationCase):
    """Stale and incorrect reads."""

    def test_stale_linearizable_read_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            timeline = CommitTimeline(History(case.operations, case.watches))
            read = first(
                [read for read in reads(case) if timeline.highest_revision_seen_before(read.called_at) > 5]
            )
            return read and read_at(case, read, timeline.highest_revision_seen_before(read.called_at) - 1)

        self.assertCaught(Rule.FRESH, mutate)

    def test_read_that_shows_a_future_write_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            late = max(write.called_at for write in acknowledged(case))
            read = first([read for read in reads(case) if (read.returned_at or late) < late])
            return read and read_at(case, read, len(case.changes) + 1)

        self.assertCaught(Rule.NOT_AHEAD, mutate)

    def test_read_at_a_nonexistent_revision_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            read = reads(case)[-1]
            response = at_revision(read.outcome, len(case.changes) + 2)
            return case._replace(operations=replace_record(case.operations, read, outcome=response))

        self.assertCaught(Rule.ANSWER, mutate)

    @extended
    def test_wrong_record_or_count_in_a_range_response_is_detected(self) -> None:

        def wrong(read: Operation, kind: int) -> RangeResponse:
            response = copy_of(read.outcome)
            if kind == 0:
                response.kvs[0].version += 1
            elif kind == 1:
                response.count += 1
            else:
                del response.kvs[0]
            assert isinstance(response, RangeResponse)
            return response

        for kind in range(3):

            def mutate(case: Case, kind: int = kind) -> Case | None:
                read = first([read for read in reads(case) if read.outcome.kvs])
                if read is None:
                    return None
                response = wrong(read, kind)
                return case._replace(operations=replace_record(case.operations, read, outcome=response))

            self.assertCaught(Rule.ANSWER, mutate)

    def test_serializable_read_must_be_correct_for_its_revision(self) -> None:

        def mutate(case: Case) -> Case | None:
            local = [
                op
                for op in case.operations
                if isinstance(op.request, RangeRequest)
                and op.request.serializable
                and isinstance(op.outcome, RangeResponse)
                and op.outcome.kvs
            ]
            if not local:
                return None
            response = copy_of(local[0].outcome)
            response.kvs[0].mod_revision -= 1
            return case._replace(operations=replace_record(case.operations, local[0], outcome=response))

        self.assertCaught(Rule.ANSWER, mutate)

    def test_client_seeing_its_revision_decrease_is_detected(self) -> None:

        def mutate(case: Case) -> Case | None:
            for read in reads(case):
                own = [
                    op.revision
                    for op in case.operations
                    if op.client == read.client
                    and (op.returned_at or read.called_at) < read.called_at
                    and is_linearizable(op.request)
                ]
                if own and max(own) > 3:
                    return read_at(case, read, max(own) - 1)
            return None

        self.assertCaught(Rule.MONOTONIC, mutate)


class AssignTests(SynchronousTestCase):
    """Matching of unclaimed revisions to candidate writes."""

    def chosen(self, options: dict[int, str]) -> dict[int, str]:
        """Candidates are letters, here."""
        candidates = {
            name: CandidateWrite(Operation(name, 0, None, PutRequest(), Unknown("")), PutRequest(), 0, 0)
            for name in "abc"
        }
        found = match_revisions_to_writes(
            {revision: [candidates[name] for name in names] for revision, names in options.items()}
        )
        return {revision: candidate.operation.client for revision, candidate in found.items()}

    def test_write_matching_several_revisions_is_reassigned_so_that_every_revision_gets_a_write(self) -> None:
        self.assertEqual({2: "c", 3: "a", 4: "b"}, self.chosen({2: "abc", 3: "a", 4: "ab"}))
        self.assertEqual({2: "b", 3: "a"}, self.chosen({2: "ab", 3: "a"}))

    def test_checker_matches_each_client_write_to_at_most_one_revision(self) -> None:
        self.assertEqual({2: "a"}, self.chosen({2: "a", 3: "a", 4: ""}))


class HandWrittenHistoryTests(MutationCase):
    def put(self, number: int, key: bytes = b"a", **fields: object) -> Operation:
        """The put that makes revision ``number``, at the time of that number."""
        request = PutRequest(key=key, value=b"%d" % number)
        response = PutResponse(header=ResponseHeader(revision=number))
        return Operation("c", number, number + 0.5, request, response)

    def read(self, at: float, revision: int, member: str, **fields: bool) -> Operation:
        """Return a read of a key that was created at revision 2."""
        request = RangeRequest(key=b"a", **fields)
        item = {
            "key": b"a",
            "value": b"%d" % revision,
            "create_revision": 2,
            "mod_revision": revision,
            "version": revision - 1,
        }
        response = RangeResponse(header=ResponseHeader(revision=revision), kvs=[item], count=1)
        return Operation("c", at, at + 0.5, request, response, member)

    def rules(self, *operations: Operation) -> list[Rule]:
        return [violation.rule for violation in check(History(operations))]

    def test_serializable_revision_may_decrease_only_across_members(self) -> None:
        writes = self.put(2), self.put(3)
        later = self.read(4, 3, "m1", serializable=True)
        self.assertEqual([], self.rules(*writes, later, self.read(5, 2, "m2", serializable=True)))
        self.assertEqual(
            [Rule.MONOTONIC], self.rules(*writes, later, self.read(5, 2, "m1", serializable=True))
        )

    def test_successful_read_of_a_compacted_revision_is_detected(self) -> None:
        header = ResponseHeader(revision=4)
        compaction = Operation(
            "d", 5, 5.5, CompactionRequest(revision=4), CompactionResponse(header=header), "m1"
        )
        read = self.read(6, 2, "m1")
        read = replace(
            read,
            request=RangeRequest(key=b"a", revision=3),
            outcome=RangeResponse(header=header),
        )
        writes = self.put(2), self.put(3), self.put(4)
        self.assertEqual([], self.rules(*writes, read))
        self.assertEqual([Rule.COMPACTED], self.rules(*writes, compaction, read))

    def test_conflicting_responses_are_detected_without_a_server_change_log(self) -> None:
        writes = self.put(2), self.put(3)
        self.assertEqual([], self.rules(*writes, self.read(4, 3, "m1")))
        again = replace(self.put(3, b"b"), client="d")
        self.assertEqual([Rule.ONE_WRITE], self.rules(*writes, again))
        self.assertIn(Rule.FRESH, self.rules(*writes, self.read(4, 2, "m1")))
        hidden = self.read(4, 2, "m1")
        response = at_revision(hidden.outcome, 3)
        self.assertEqual([Rule.ANSWER], self.rules(*writes, replace(hidden, outcome=response)))
        other = self.read(4, 3, "m1")
        wrong = copy_of(other.outcome)
        wrong.kvs[0].value = b"else"
        self.assertEqual([Rule.ANSWER], self.rules(*writes, replace(other, outcome=wrong)))
