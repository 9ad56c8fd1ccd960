"""A linearizable read sees every write that was acknowledged before it arrived, or fails."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Client, HeldWAL, MemberHarness
from twistedetcd.errors import Code, EtcdError, TimeoutError
from twistedetcd.raft.types import HardState, ReadState
from twistedetcd.server.consensus.deadline import BatchDeadline
from twistedetcd.server.consensus.readindex import READ_INDEX_RETRY_SECONDS, Read, ReadIndex, ReadKind
from twistedetcd.server.requests.request_latency import SlowRequestLog

TIMED_OUT = (Code.UNAVAILABLE, "etcdserver: request timed out")


class RestartTests(SynchronousTestCase):
    """The commit index on the disk may be older than what was acknowledged."""

    def test_read_after_restart_waits_for_the_first_commit_of_the_term(self) -> None:
        before = MemberHarness().start()
        before.put(b"k", b"acknowledged")
        before.end_turn()
        wal = HeldWAL()
        wal.entries = list(before.wal.entries)
        wal.hard_state = before.wal.hard_state._replace(commit=1)  # moved without a sync, and lost
        wal.recorded_save_calls = list(before.wal.recorded_save_calls)
        wal.holding = True
        after = MemberHarness(wal).start()
        while not after.node.is_leader:
            after.wal.release()
        self.assertEqual(0, after.store.range(b"k", None)[1], "not known to be committed yet")
        early = after.get(b"k")
        after.end_turn()
        later = after.get(b"k")
        after.pump(0.3)
        self.assertEqual([False, False], after.done(early, later))
        after.wal.release()
        self.assertIn(b"acknowledged", early.outcome)
        self.assertIn(b"acknowledged", later.outcome, "asked for as soon as the first question was answered")


class FakeRaft:
    """Records ReadIndex requests; the test supplies the responses."""

    def __init__(self) -> None:
        self.contexts: list[bytes] = []
        self.batch_deadline = BatchDeadline(lambda: 0.0, 7.0, lambda: None)
        self.reads = ReadIndex(
            100, self.contexts.append, lambda: False, self.batch_deadline, SlowRequestLog(0.0)
        )

    def read(self, name: str, done: list[str], deadline: float = 7.0) -> Client:
        """Queue a read that records its name when it is executed."""
        client = Client()
        self.reads.queued.append(
            Read(ReadKind.CATCH_UP, lambda call, request: done.append(request), client, name, deadline)
        )
        return client

    def respond(self, context: bytes, index: int = 1, applied: int = 1) -> None:
        """Respond to one ReadIndex request."""
        self.reads.handle_read_states([ReadState(index, context)], applied)


class ReadIndexTests(SynchronousTestCase):
    """One ReadIndex request is in flight at a time, and serves only the reads that preceded it."""

    def setUp(self) -> None:
        self.raft = FakeRaft()
        self.reads = self.raft.reads
        self.done: list[str] = []

    def test_queued_reads_share_one_read_index_request_and_run_in_order(self) -> None:
        self.raft.read("a", self.done)
        self.raft.read("b", self.done)
        self.reads.request_index_for_queued(0)
        [context] = self.raft.contexts
        self.raft.respond(context)
        self.assertEqual(["a", "b"], self.done)

    def test_read_is_not_served_by_a_request_sent_before_it_arrived(self) -> None:
        self.raft.read("a", self.done)
        self.reads.request_index_for_queued(0)
        self.raft.read("b", self.done)
        self.reads.request_index_for_queued(0)
        [context] = self.raft.contexts
        self.raft.respond(context)
        self.assertEqual(["a"], self.done)
        self.reads.request_index_for_queued(0)
        self.raft.respond(self.raft.contexts[1])
        self.assertEqual(["a", "b"], self.done)

    def test_confirmed_read_runs_once_its_index_is_applied(self) -> None:
        self.raft.read("a", self.done)
        self.reads.request_index_for_queued(0)
        self.raft.respond(self.raft.contexts[0], index=5, applied=3)
        self.raft.read("b", self.done)
        self.reads.request_index_for_queued(0)
        self.raft.respond(self.raft.contexts[1], index=6, applied=4)
        self.assertEqual([], self.done)
        self.reads.applied_to(5)
        self.assertEqual(["a"], self.done)
        self.reads.applied_to(9)
        self.assertEqual(["a", "b"], self.done)

    def test_overdue_read_index_request_is_retried_with_a_new_context(self) -> None:
        """A response to any attempt confirms the reads; further responses are ignored."""
        self.raft.read("a", self.done)
        self.reads.request_index_for_queued(0)
        self.reads.sweep(READ_INDEX_RETRY_SECONDS - 0.01)
        self.assertEqual(1, len(self.raft.contexts))
        self.reads.sweep(READ_INDEX_RETRY_SECONDS)
        self.reads.sweep(READ_INDEX_RETRY_SECONDS + 0.1)
        self.reads.sweep(2 * READ_INDEX_RETRY_SECONDS)
        first, second, third = self.raft.contexts
        self.assertEqual(3, len({first, second, third}))
        self.raft.respond(second)
        self.assertEqual(["a"], self.done)
        self.raft.read("b", self.done)
        self.reads.request_index_for_queued(2)
        for stale_context in (first, third, b"a stranger's"):
            self.raft.respond(stale_context)
        self.assertEqual(["a"], self.done, "an answer to an older question says nothing to this one")
        self.raft.respond(self.raft.contexts[3])
        self.assertEqual(["a", "b"], self.done)

    def test_each_read_times_out_at_its_own_deadline(self) -> None:
        confirmed = self.raft.read("a", self.done, deadline=7)
        self.reads.request_index_for_queued(0)
        self.raft.respond(self.raft.contexts[0], index=5, applied=1)
        requested = self.raft.read("b", self.done, deadline=7)
        younger = self.raft.read("c", self.done, deadline=8)
        self.reads.request_index_for_queued(0)
        arrived = self.raft.read("d", self.done, deadline=7.5)
        self.reads.sweep(6.99)
        self.assertEqual([None] * 4, [each.outcome for each in (confirmed, requested, younger, arrived)])
        self.reads.sweep(7.5)
        self.assertEqual([TIMED_OUT] * 3, [each.outcome for each in (confirmed, requested, arrived)])
        self.raft.respond(self.raft.contexts[-1], applied=9)
        self.assertEqual(["c"], self.done)

    def test_response_for_timed_out_reads_does_not_confirm_later_reads(self) -> None:
        self.raft.read("a", self.done, deadline=7)
        self.reads.request_index_for_queued(0)
        self.reads.sweep(7)
        self.raft.read("b", self.done, deadline=14)
        self.reads.request_index_for_queued(7)
        for stale_context in self.raft.contexts[:-1]:
            self.raft.respond(stale_context)
        self.assertEqual([], self.done)

    def test_leader_change_asks_again_with_a_new_context(self) -> None:
        requested = self.raft.read("a", self.done)
        self.reads.request_index_for_queued(0)
        self.reads.leader_changed()
        first, second = self.raft.contexts
        self.assertNotEqual(first, second)
        self.assertIsNone(requested.outcome)
        self.raft.respond(second)
        self.assertEqual(["a"], self.done)

    def test_answer_from_before_a_leader_change_does_not_confirm_a_later_read(self) -> None:
        self.raft.read("a", self.done)
        self.reads.request_index_for_queued(0)
        self.raft.read("later", self.done)
        self.reads.leader_changed()
        self.raft.respond(self.raft.contexts[0])
        self.reads.request_index_for_queued(0)
        self.raft.respond(self.raft.contexts[1])
        self.assertEqual(["a"], self.done)

    def test_read_keeps_its_deadline_through_a_leader_change(self) -> None:
        requested = self.raft.read("a", self.done, deadline=7)
        self.reads.request_index_for_queued(0)
        self.reads.leader_changed()
        self.reads.sweep(7)
        self.assertEqual((Code.UNAVAILABLE, TimeoutError.message), requested.outcome)

    def test_stop_fails_queued_requested_and_confirmed_reads(self) -> None:
        clients = [self.raft.read("a", self.done)]
        self.reads.request_index_for_queued(0)
        self.raft.respond(self.raft.contexts[0], index=5)
        clients.append(self.raft.read("b", self.done))
        self.reads.request_index_for_queued(0)
        clients.append(self.raft.read("c", self.done))
        self.reads.stop(EtcdError("stop"))
        self.assertEqual([(Code.UNKNOWN, "stop")] * 3, [client.outcome for client in clients])
        self.reads.applied_to(9)
        self.assertEqual([], self.done)


class MemberReadTests(SynchronousTestCase):
    """Linearizable reads on a complete member."""

    def test_reads_of_one_reactor_turn_share_one_read_index_request(self) -> None:
        running = MemberHarness().start()
        self.patch(running.node.raft, "immediate_read_index", lambda: None)  # as in a multi-member cluster
        requested: list[bytes] = []
        read_index = running.node.reads._request_read_index

        def counting(context: bytes) -> None:
            requested.append(context)
            read_index(context)

        running.node.reads._request_read_index = counting
        clients = [running.get(b"k") for _ in range(10)]
        running.end_turn()
        self.assertEqual({True}, set(running.done(*clients)))
        self.assertEqual(1, len(requested))

    def test_single_member_serves_reads_without_a_read_index_request(self) -> None:
        running = MemberHarness().start()
        running.node.reads._request_read_index = lambda context: self.fail("it asked")
        read = running.get(b"k")
        running.node.flush()
        self.assertEqual([True], running.done(read))

    def test_read_issued_from_a_read_callback_waits_for_the_next_turn(self) -> None:
        running = MemberHarness().start()
        completed: list[int] = []

        def read(call: Any, request: Any) -> None:
            completed.append(len(completed))
            if len(completed) < 9:
                running.member.reads.add(ReadKind.CATCH_UP, read, call, request)

        running.member.reads.add(ReadKind.CATCH_UP, read, None, None)
        for turn in range(3):
            running.one_turn()
            self.assertEqual(turn + 1, len(completed))

    def test_read_and_put_in_the_same_turn_both_complete(self) -> None:
        running = MemberHarness().start()
        read, put = running.get(b"k"), running.put(b"k", b"value")
        running.end_turn()
        self.assertEqual([True, True], running.done(read, put))

    def test_lost_read_index_request_is_retried_after_half_a_second(self) -> None:
        running = MemberHarness().start()
        self.patch(running.node.raft, "immediate_read_index", lambda: None)
        read_index: Any = running.node.reads._request_read_index
        running.node.reads._request_read_index = lambda context: None
        read = running.get(b"k")
        running.end_turn()
        running.node.reads._request_read_index = read_index
        running.pump(0.4)
        self.assertEqual([False], running.done(read))
        running.pump(0.4)
        self.assertEqual([True], running.done(read))

    def test_read_without_a_leader_times_out(self) -> None:
        wal = HeldWAL(holding=True)
        wal.hard_state = HardState()
        running = MemberHarness(wal).start()
        read = running.get(b"k")
        running.pump(6.9)
        self.assertEqual([False], running.done(read))
        running.pump(0.3)
        self.assertEqual(TIMED_OUT, read.outcome)
