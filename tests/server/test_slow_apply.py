"""Entries that take many reactor turns to apply, yet appear atomic to clients."""

from typing import Any

from twisted.logger import formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from tests.server.harness import TIMEOUT_SECONDS, Client, MemberHarness
from tests.tiers import extended
from twistedetcd.apply import request as kinds
from twistedetcd.cluster.members import Member
from twistedetcd.errors import Code, TooManyRequestsError
from twistedetcd.pb.rpc_pb2 import (
    Compare,
    DeleteRangeRequest,
    DeleteRangeResponse,
    PutRequest,
    RequestOp,
    TxnRequest,
    TxnResponse,
)
from twistedetcd.raft.types import ConfChange, ConfChangeType
from twistedetcd.server import apply_loop
from twistedetcd.server.consensus import intake, window
from twistedetcd.server.member import DEADLINE_SWEEP_SECONDS
from twistedetcd.util.work import SLICE_KEYS

SLICES = 5
KEYS = SLICES * SLICE_KEYS
DELETE_ALL = DeleteRangeRequest(key=b"k", range_end=b"l")
KEY_NOT_FOUND = (Code.INVALID_ARGUMENT, "etcdserver: key not found")


class SlowApplyCase(SynchronousTestCase):
    """A member with many keys, all committed to its backend."""

    def setUp(self) -> None:
        self.running = MemberHarness(limit=10**6).start()
        self.successResultOf(self.running.ready)
        for start in range(0, KEYS, 100):
            puts = [PutRequest(key=b"k%05d" % number, value=b"v") for number in range(start, start + 100)]
            self.running.propose(kinds.TXN, TxnRequest(success=[RequestOp(request_put=put) for put in puts]))
        self.running.end_turn()
        self.running.pump(0.3)
        self.assertEqual(0, self.running.write_buffer.operations)
        self.store = self.running.store
        self.before = self.store.revision

    def delete_half(self) -> Client:
        """Start deleting all keys, and leave the entry partly applied."""
        deleting = self.running.propose(kinds.DELETE_RANGE, DELETE_ALL)
        self.running.one_turn()
        self.running.one_turn()
        self.assertFalse(self.running.write_buffer.is_sealable)
        return deleting

    def end_turns(self) -> None:
        for _ in range(4 * SLICES):
            self.running.one_turn()

    def restarted(self, old: MemberHarness) -> MemberHarness:
        """Return a member that is restarted on the same WAL and backend."""
        running = MemberHarness(wal=old.wal, backend=old.backend, limit=10**6).start()
        for _ in range(4 * SLICES):
            running.end_turn()
        self.successResultOf(running.ready)
        return running


@extended
class DeleteTests(SlowApplyCase):
    """A delete of thousands of keys."""

    def test_large_delete_removes_a_fixed_number_of_keys_per_reactor_turn(self) -> None:
        deleting = self.running.propose(kinds.DELETE_RANGE, DELETE_ALL)
        operations = []
        while deleting.outcome is None:
            self.running.one_turn()
            operations.append(self.running.write_buffer.operations)
        steps = [after - before for before, after in zip([0, *operations], operations, strict=False)]
        self.assertEqual([SLICE_KEYS] * SLICES, [step for step in steps if step])
        assert isinstance(deleting.outcome, bytes)
        self.assertEqual(KEYS, DeleteRangeResponse.FromString(deleting.outcome).deleted)
        self.assertEqual((self.before + 1, 0), (self.store.revision, self.store.count(b"k", b"l")))

    def test_serializable_reads_see_the_old_state_during_a_large_delete(self) -> None:
        self.delete_half()
        self.assertEqual((self.before, KEYS), (self.store.revision, self.store.count(b"k", b"l")))
        self.assertEqual(1, self.store.range(b"k00000", None)[1])
        self.end_turns()
        self.assertEqual(0, self.store.range(b"k00000", None)[1])

    def test_later_writes_and_linearizable_reads_wait_for_a_slow_entry(self) -> None:
        completed: list[Client] = []
        deleting = Client(completed)
        self.running.propose(kinds.DELETE_RANGE, DELETE_ALL, deleting)
        self.running.one_turn()
        first = self.running.put(b"k1", b"new", Client(completed))
        self.running.one_turn()
        second = self.running.put(b"k1", b"newer", Client(completed))
        get = self.running.get(b"k1")
        self.running.one_turn()
        self.assertEqual([False] * 4, self.running.done(deleting, first, second, get))
        self.end_turns()
        self.assertEqual([deleting, first, second], completed)
        self.assertIn(b"newer", get.outcome)  # type: ignore[arg-type]
        self.assertEqual(self.before + 3, self.store.revision)

    def test_applied_index_does_not_advance_during_a_slow_entry(self) -> None:
        node = self.running.node
        before = node.applied_index, node.applied_term
        self.delete_half()
        self.running.put(b"k1")
        self.running.one_turn()
        self.assertEqual(before, (node.applied_index, node.applied_term))
        self.end_turns()
        self.assertEqual(before[0] + 2, node.applied_index)

    def test_partly_applied_entry_is_never_committed_to_the_backend(self) -> None:
        self.delete_half()
        batches = len(self.running.backend.batches)  # type: ignore[attr-defined]
        self.running.committer.flush()
        self.running.committer.commit_if_batch_full()
        self.assertEqual(batches, len(self.running.backend.batches))  # type: ignore[attr-defined]
        self.running.pump(0.3)
        self.assertEqual(0, self.running.write_buffer.operations)
        self.assertEqual(batches + 1, len(self.running.backend.batches))  # type: ignore[attr-defined]

    def test_entry_interrupted_by_stop_is_applied_in_full_after_restart(self) -> None:
        deleting = self.delete_half()
        self.successResultOf(self.running.member.stop())
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: server stopped"), deleting.outcome)
        self.assertEqual([], self.running.clock.getDelayedCalls())
        self.running.write_buffer.close()
        again = self.restarted(self.running)
        self.assertEqual((self.before + 1, 0), (again.store.revision, again.store.count(b"k", b"l")))

    def test_stop_from_a_reply_ends_and_the_next_entry_of_its_batch_is_applied_once(self) -> None:
        running, stops = self.running, []
        running.writer.holding = True
        running.put(b"earlier")
        running.pump(0.2)
        self.assertTrue(running.committer.commit_pending_since)
        stopping_client = Client()
        stopping_client.reply = lambda message: stops.append(running.member.stop())
        running.put(b"last", client=stopping_client)
        running.propose(kinds.DELETE_RANGE, DELETE_ALL)
        self.end_turns()
        while running.writer.held:
            running.writer.release()
        self.successResultOf(stops[0])
        running.write_buffer.close()
        again = self.restarted(running)
        self.assertEqual((self.before + 3, 0), (again.store.revision, again.store.count(b"k", b"l")))

    def test_stop_during_an_entry_is_not_fatal_although_a_job_waits_for_a_commit(self) -> None:
        self.delete_half()
        self.running.committer.flush().addErrback(self.running.member.failed)  # as a raft snapshot does
        self.successResultOf(self.running.member.stop())
        self.assertEqual([], self.running.failures)

    def test_entry_interrupted_by_a_crash_replays_to_the_same_hash(self) -> None:
        self.delete_half()
        again = self.restarted(self.running)
        self.end_turns()
        self.assertEqual(self.running.hash(), again.hash())

    def test_slow_entry_times_out_for_its_client_but_is_still_applied(self) -> None:
        deleting = self.delete_half()
        self.running.clock.rightNow += TIMEOUT_SECONDS
        self.running.member._expire_overdue_requests()
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: request timed out"), deleting.outcome)
        self.end_turns()
        self.assertEqual((self.before + 1, 0), (self.store.revision, self.store.count(b"k", b"l")))

    def test_slow_entries_and_reads_are_logged_with_their_keys(self) -> None:
        with captured_logs() as events:
            self.delete_half()
            self.running.clock.rightNow += 0.2
            self.end_turns()
            reading = self.running.member.continue_long_read(iter(()), [DELETE_ALL])
            self.running.clock.rightNow += 0.3
            self.running.one_turn()
            self.successResultOf(reading)
        template = (
            'apply request took too long took={} expected_duration=0.1s prefix={} request=[{{"key": "k", '
        )
        template += '"range_end": "l"}}]'
        self.assertEqual(
            [template.format("0.2s", "delete_range"), template.format("0.3s", "read-only")],
            [text for text in map(formatEvent, events) if "too long" in text],
        )

    def test_slow_delete_and_the_put_queued_behind_it_are_applied_after_their_deadlines(self) -> None:
        deleting = self.delete_half()
        waiting = self.running.put(b"k1")
        self.running.one_turn()
        self.running.clock.advance(60)
        self.assertEqual([True, True], self.running.done(deleting, waiting))
        self.end_turns()
        self.assertEqual((self.before + 2, 1), (self.store.revision, self.store.count(b"k", b"l")))

    def test_full_apply_backlog_delays_proposals_and_keeps_their_order(self) -> None:
        self.patch(apply_loop, "BACKLOG_ENTRIES_MAX", 2)
        deleting = self.delete_half()
        completed: list[Client] = []
        puts = [self.running.put(b"k1", b"%d" % number, Client(completed)) for number in range(2)]
        self.running.one_turn()
        saved = len(self.running.wal.entries)
        puts += [self.running.put(b"k1", b"%d" % number, Client(completed)) for number in range(2, 6)]
        self.running.one_turn()
        self.assertEqual(saved, len(self.running.wal.entries))
        self.assertIsNone(deleting.outcome)
        self.end_turns()
        self.running.clock.advance(DEADLINE_SWEEP_SECONDS)
        self.running.one_turn()
        self.assertEqual(puts, completed)
        self.assertIn(b"5", self.store.range(b"k1", None)[0][0])

    def test_request_that_times_out_in_the_queue_is_never_applied(self) -> None:
        self.delete_half()
        self.patch(apply_loop, "BACKLOG_ENTRIES_MAX", 0)
        waiting = self.running.put(b"late")
        self.running.one_turn()
        self.running.clock.rightNow += TIMEOUT_SECONDS
        self.running.member._expire_overdue_requests()
        self.assertEqual((Code.UNAVAILABLE, "etcdserver: request timed out"), waiting.outcome)
        self.end_turns()
        self.running.clock.advance(DEADLINE_SWEEP_SECONDS)
        self.assertEqual(0, self.store.count(b"late", None))

    def test_requests_beyond_the_queue_length_limit_are_rejected(self) -> None:
        self.patch(intake, "QUEUED_PROPOSALS_MAX", 3)
        self.fill_queue()

    def test_requests_beyond_the_queue_byte_limit_are_rejected(self) -> None:
        self.running.member.writes.window.bytes_max = 300
        self.patch(window, "WAITING_BYTES_MAX", 100)
        self.fill_queue()

    def fill_queue(self) -> None:
        self.delete_half()
        self.patch(apply_loop, "BACKLOG_ENTRIES_MAX", 0)
        waiting = [self.running.put(b"k1", b"v" * 100) for _ in range(3)]
        self.running.one_turn()
        self.assertRaises(TooManyRequestsError, self.running.put, b"k1")
        self.patch(apply_loop, "BACKLOG_ENTRIES_MAX", 1)
        self.end_turns()
        self.running.clock.advance(DEADLINE_SWEEP_SECONDS)
        self.assertEqual([True] * 3, self.running.done(*waiting))
        self.running.put(b"k1")

    def test_second_membership_change_is_dropped_while_the_first_awaits_apply(self) -> None:
        self.delete_half()
        raft = self.running.raft
        self.running.member.cluster._learners_max = 2

        def learner(number: int) -> ConfChange:
            context = Member(number, (f"http://{number}:2380",), is_learner=True).to_conf_change_context()
            return ConfChange(number, ConfChangeType.ADD_LEARNER_NODE, number, context)

        raft.propose_conf_change(learner(9))
        self.running.node.flush()
        raft.propose_conf_change(learner(10))
        self.running.node.flush()
        self.assertEqual((), raft.status().configuration.learners)
        self.end_turns()
        self.assertEqual((9,), raft.status().configuration.learners)


@extended
class TransactionTests(SlowApplyCase):
    """Transactions that compare or change thousands of keys."""

    def txn(self, *operations: RequestOp, compares: list[Compare] | None = None) -> Client:
        client = self.running.propose(kinds.TXN, TxnRequest(compare=compares or [], success=operations))
        self.running.one_turn()
        self.assertIsNone(client.outcome)
        self.end_turns()
        return client

    def response(self, client: Client) -> Any:
        assert isinstance(client.outcome, bytes)
        return TxnResponse.FromString(client.outcome)

    def test_large_transaction_compares_deletes_and_puts_at_one_revision(self) -> None:
        compare = Compare(target=Compare.VERSION, result=Compare.EQUAL, key=b"k", range_end=b"l", version=1)
        delete = DeleteRangeRequest(key=b"k", range_end=b"k02500", prev_kv=True)
        client = self.txn(
            RequestOp(request_delete_range=delete),
            RequestOp(request_put=PutRequest(key=b"k", value=b"v")),
            compares=[compare],
        )
        response = self.response(client)
        self.assertTrue(response.succeeded)
        deleted = response.responses[0].response_delete_range
        self.assertEqual([b"k%05d" % number for number in range(2500)], [kv.key for kv in deleted.prev_kvs])
        self.assertEqual(self.before + 1, self.store.revision)
        self.assertEqual(KEYS - 2500 + 1, self.store.count(b"k", b"l"))

    def test_transaction_rejected_after_slow_compares_changes_nothing(self) -> None:
        compare = Compare(
            target=Compare.MOD, result=Compare.GREATER, key=b"k", range_end=b"l", mod_revision=0
        )
        keep = PutRequest(key=b"none", ignore_value=True)
        client = self.txn(RequestOp(request_put=keep), compares=[compare])
        self.assertEqual(KEY_NOT_FOUND, client.outcome)
        self.assertEqual(self.before, self.store.revision)
        self.running.put(b"k")
        self.running.one_turn()
        self.assertEqual(self.before + 1, self.store.revision)
