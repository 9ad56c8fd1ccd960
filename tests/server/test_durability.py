"""No response is sent before its entry is durable, and the requests of one turn share one WAL save."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Client, HeldWAL, MemberHarness
from tests.tiers import extended
from twistedetcd.apply import request as kinds
from twistedetcd.errors import BackendError, Code, RequestTooLargeError, StoppedError, TooManyRequestsError
from twistedetcd.pb.rpc_pb2 import DeleteRangeRequest, PutRequest, PutResponse
from twistedetcd.raft.types import EntryType
from twistedetcd.server.consensus.intake import QUEUED_PROPOSALS_MAX
from twistedetcd.server.consensus.log_trimmer import TRIM_INTERVAL_ENTRIES
from twistedetcd.server.consensus.readindex import ReadKind
from twistedetcd.server.member import DEADLINE_SWEEP_SECONDS

STOPPED = (Code.UNAVAILABLE, "etcdserver: server stopped")
TIMED_OUT = (Code.UNAVAILABLE, "etcdserver: request timed out")


def put_keys(saves: list[Any]) -> list[list[bytes]]:
    """The keys put by each of these saves."""
    return [
        [
            kinds.decode(entry.data).message.key
            for entry in save[1]
            if entry.type == EntryType.NORMAL and entry.data and kinds.decode(entry.data).kind == kinds.PUT
        ]
        for save in saves
    ]


class SavingTests(SynchronousTestCase):
    """Requests wait for the WAL."""

    def setUp(self) -> None:
        self.running = MemberHarness().start()
        self.successResultOf(self.running.ready)
        self.wal = self.running.wal
        self.wal.recorded_save_calls.clear()

    def test_requests_of_one_reactor_turn_share_one_wal_save(self) -> None:
        clients = [self.running.put(b"%d" % number) for number in range(3)]
        self.assertEqual([], self.wal.recorded_save_calls)
        self.running.end_turn()
        self.assertEqual([True] * 3, self.running.done(*clients))
        self.assertEqual([[b"0", b"1", b"2"]], self.puts_saved())

    def puts_saved(self) -> list[list[bytes]]:
        """The keys put by each save that has any."""
        return [found for found in put_keys(self.wal.recorded_save_calls) if found]

    def test_write_is_neither_acknowledged_nor_visible_before_its_save(self) -> None:
        self.wal.holding = True
        put = self.running.put(b"k", b"value")
        self.running.end_turn()
        get = self.running.get(b"k")
        self.running.pump(1)
        self.assertEqual([False, True], self.running.done(put, get))
        self.assertNotIn(b"value", get.outcome)
        self.assertEqual(([], 0), self.running.store.range(b"k", None))
        self.wal.release_all()
        self.assertEqual([True], self.running.done(put))
        get = self.running.get(b"k")
        self.running.end_turn()
        self.assertIn(b"value", get.outcome)

    def test_requests_arriving_during_a_save_share_the_next_save(self) -> None:
        self.wal.holding = True
        first = self.running.put(b"1")
        self.running.end_turn()
        second = self.running.put(b"2")
        self.running.end_turn()
        third = self.running.put(b"3")
        self.running.end_turn()
        self.assertEqual(1, len(self.wal.held))
        self.wal.release()
        self.assertEqual([True, False, False], self.running.done(first, second, third))
        self.assertEqual([[b"2", b"3"]], put_keys(self.wal.held))
        self.wal.release_all()
        self.assertEqual([True, True, True], self.running.done(first, second, third))

    def test_responses_and_revisions_follow_the_order_of_requests(self) -> None:
        completed: list[Client] = []
        clients = [
            self.running.put(b"a", client=Client(completed)),
            self.running.propose(kinds.PUT, PutRequest(key=b"b", lease=5), Client(completed)),
            self.running.propose(kinds.DELETE_RANGE, DeleteRangeRequest(key=b"a"), Client(completed)),
            self.running.put(b"c", client=Client(completed)),
        ]
        self.running.end_turn()
        self.assertEqual(clients, completed)
        self.assertEqual((Code.NOT_FOUND, "etcdserver: requested lease not found"), clients[1].outcome)
        revisions = [
            PutResponse.FromString(client.outcome).header.revision
            for client in clients
            if isinstance(client.outcome, bytes)
        ]
        self.assertEqual([2, 3, 4], revisions)

    def test_proposal_from_a_response_callback_waits_for_the_next_turn(self) -> None:
        running, inner = self.running, Client()

        class ProposingClient(Client):
            def reply(self, message: bytes) -> None:
                super().reply(message)
                running.put(b"second", client=inner)
                running.member.node.flush()

        running.put(b"first", client=ProposingClient())
        third = running.put(b"third")
        running.turn.flush()
        self.assertEqual([False, True], running.done(inner, third))
        running.end_turn()
        self.assertEqual([True], running.done(inner))
        self.assertEqual([[b"first", b"third"], [b"second"]], self.puts_saved())

    def test_read_from_a_response_callback_sees_that_write(self) -> None:
        running, reads = self.running, []

        class Reader(Client):
            def reply(self, message: bytes) -> None:
                super().reply(message)
                reads.append(running.get(b"k"))

        running.put(b"k", b"value", Reader())
        running.end_turn()
        running.end_turn()
        self.assertIn(b"value", reads[0].outcome)


class FailureTests(SynchronousTestCase):
    """Memory and disk may differ after a failure, so the member stops and fails all requests."""

    def setUp(self) -> None:
        self.running = MemberHarness().start()
        self.successResultOf(self.running.ready)

    def assert_stopped(self, error: type[Exception]) -> None:
        """Assert that the failure was reported once, and that the member accepts and writes nothing more."""
        [failure] = self.running.failures
        failure.trap(error)
        with self.assertRaises(StoppedError):
            self.running.put(b"late")
        with self.assertRaises(StoppedError):
            self.running.get(b"late")
        with self.assertRaises(StoppedError):
            self.running.member.store_hasher.hash(0)
        batches = len(self.running.backend.batches)
        self.running.pump(1)
        self.successResultOf(self.running.member.stop())
        self.assertEqual(batches, len(self.running.backend.batches), "the open batch was given up")
        self.assertEqual([], self.running.clock.getDelayedCalls())
        self.assertEqual(1, len(self.running.failures))

    def test_asynchronous_save_failure_stops_the_member_and_fails_all_requests(self) -> None:
        self.running.wal.holding = True
        first = self.running.put(b"1")
        self.running.end_turn()
        second = self.running.put(b"2")
        self.running.end_turn()
        read = self.running.get(b"1")
        self.running.wal.fail_save(OSError(28, "No space left on device"))
        self.assertEqual([STOPPED] * 3, [client.outcome for client in (first, second, read)])
        self.assertEqual(([], 0), self.running.store.range(b"1", None))
        self.assert_stopped(OSError)

    def test_synchronous_save_failure_stops_the_member(self) -> None:
        self.running.wal.close()
        put = self.running.put(b"1")
        self.running.end_turn()
        self.assertEqual(STOPPED, put.outcome)
        self.assert_stopped(Exception)

    def test_backend_write_failure_stops_the_member(self) -> None:
        put = self.running.put(b"1")
        self.running.end_turn()
        self.assertEqual([True], self.running.done(put))
        self.running.backend.error = OSError(5, "Input/output error")
        self.running.wal.holding = True
        waiting = self.running.put(b"2")
        self.running.end_turn()
        self.running.clock.advance(0.1)
        self.assertEqual(STOPPED, waiting.outcome)
        self.running.backend.error = None
        self.running.wal.release_all()
        self.assert_stopped(OSError)

    def test_applier_exception_stops_the_member_without_committing_partial_writes(self) -> None:

        def raise_error(request: Any, entry: Any) -> bytes:
            self.running.store.put(b"half", b"of it")
            raise ZeroDivisionError

        self.running.member.apply_loop._applier.apply = raise_error
        first, second = self.running.put(b"1"), self.running.put(b"2")
        self.running.end_turn()
        self.assertEqual([STOPPED, STOPPED], [first.outcome, second.outcome])
        self.assert_stopped(ZeroDivisionError)

    def test_applier_exception_after_a_slow_save_stops_the_member(self) -> None:

        def raise_error(request: Any, entry: Any) -> bytes:
            raise ZeroDivisionError

        self.running.member.apply_loop._applier.apply = raise_error
        self.running.wal.holding = True
        put = self.running.put(b"1")
        self.running.end_turn()
        self.running.wal.release()
        self.assertEqual(STOPPED, put.outcome)
        self.assert_stopped(ZeroDivisionError)

    def test_backend_error_during_a_read_stops_the_member(self) -> None:

        def raise_error(call: Any, request: Any) -> None:
            raise BackendError("no record")

        first, second = Client(), Client()
        self.running.member.reads.add(ReadKind.CATCH_UP, raise_error, first, None)
        self.running.member.reads.add(ReadKind.CATCH_UP, raise_error, second, None)
        self.running.end_turn()
        self.assertEqual([STOPPED, STOPPED], [first.outcome, second.outcome])
        self.assert_stopped(BackendError)

    def test_unexpected_error_in_one_read_does_not_affect_other_reads(self) -> None:

        def raise_memory_error(call: Any, request: Any) -> None:
            raise MemoryError

        first, second = Client(), Client()
        self.running.member.reads.add(ReadKind.CATCH_UP, raise_memory_error, first, None)
        self.running.member.reads.add(ReadKind.CATCH_UP, lambda call, request: call.reply(b"1"), second, None)
        self.running.end_turn()
        self.assertEqual((Code.INTERNAL, "internal error"), first.outcome)
        self.assertEqual(b"1", second.outcome)
        self.assertEqual(1, len(self.flushLoggedErrors(MemoryError)))

    def test_single_member_keeps_few_applied_entries_in_memory(self) -> None:
        for _ in range(3 * TRIM_INTERVAL_ENTRIES):
            self.running.put(b"1")
            self.running.end_turn()
        storage = self.running.member.node._memory_storage
        self.assertLessEqual(storage.last_index() - storage.first_index(), TRIM_INTERVAL_ENTRIES + 1)

    def test_stop_after_a_failure_waits_for_the_backend_commit_in_flight(self) -> None:
        self.running.writer.holding = True
        self.running.put(b"1")
        self.running.end_turn()
        self.running.clock.advance(0.1)
        self.running.wal.close()
        self.running.put(b"2")
        self.running.end_turn()
        self.assertEqual(1, len(self.running.failures))
        stopped = self.running.member.stop()
        self.assertNoResult(stopped)
        self.running.writer.release()
        self.successResultOf(stopped)

    def test_failure_during_startup_fails_the_ready_deferred(self) -> None:
        running = MemberHarness(HeldWAL(holding=True)).start()
        self.assertNoResult(running.ready)
        running.wal.fail_save(OSError(28, "No space left on device"))
        self.failureResultOf(running.ready, OSError)
        self.assertEqual([], running.failures)
        self.successResultOf(running.member.stop())
        self.assertEqual([], running.clock.getDelayedCalls())


class LimitTests(SynchronousTestCase):
    """Requests that are too large, too many or too slow get etcd's errors."""

    def setUp(self) -> None:
        self.running = MemberHarness(request_bytes_max=1000).start()

    def test_request_size_limit_applies_to_the_whole_entry(self) -> None:
        with self.assertRaises(RequestTooLargeError):
            self.running.put(b"k", bytes(1000))
        fits = max(size for size in range(900, 1000) if self._fits(size))
        self.assertFalse(self._fits(fits + 1))
        self.running.end_turn()

    def _fits(self, size: int) -> bool:
        try:
            self.running.put(b"k", bytes(size))
        except RequestTooLargeError:
            return False
        return True

    def test_requests_behind_a_stuck_save_each_get_the_full_timeout(self) -> None:
        self.running.wal.holding = True
        first = self.running.put(b"1")
        self.running.end_turn()
        self.running.pump(3)
        second, read = self.running.put(b"2"), self.running.get(b"1")
        self.running.end_turn()
        self.running.pump(3)
        third, late_read = self.running.put(b"3"), self.running.get(b"1")
        self.running.pump(1.2)
        self.assertEqual(TIMED_OUT, first.outcome)
        self.assertEqual([False] * 4, self.running.done(second, read, third, late_read))
        self.running.pump(2.7)
        self.assertEqual([False] * 4, self.running.done(second, read, third, late_read))
        self.running.pump(0.4)
        self.assertEqual([TIMED_OUT, TIMED_OUT], [second.outcome, read.outcome])
        self.assertEqual([False, False], self.running.done(third, late_read))
        self.running.pump(3)
        self.assertEqual([TIMED_OUT, TIMED_OUT], [third.outcome, late_read.outcome])

    def test_timed_out_write_already_in_the_log_is_still_applied(self) -> None:
        self.running.wal.holding = True
        put = self.running.put(b"1")
        self.running.end_turn()
        self.running.pump(7.2)
        self.assertEqual(TIMED_OUT, put.outcome)
        self.running.wal.release_all()
        self.assertEqual(1, self.running.store.range(b"1", None)[1])

    @extended
    def test_proposals_beyond_the_queue_limit_are_rejected_until_it_drains(self) -> None:
        clients = [self.running.put(b"%d" % number) for number in range(QUEUED_PROPOSALS_MAX)]
        with self.assertRaises(TooManyRequestsError):
            self.running.put(b"one more")
        self.running.end_turn()
        self.assertEqual({True}, set(self.running.done(*clients)))
        self.running.put(b"one more")

    def test_full_write_buffer_delays_writes_but_not_reads(self) -> None:
        self.running.pump(0.2)
        self.running.writer.holding = True
        self.running.put(b"a")
        self.running.end_turn()
        self.running.pump(0.2)
        self.running.write_buffer.operations = 100_000
        put, read = self.running.put(b"k"), self.running.get(b"k")
        self.running.clock.advance(0.1)
        self.assertEqual([False, True], self.running.done(put, read))
        self.running.writer.release()
        self.running.clock.advance(DEADLINE_SWEEP_SECONDS)
        self.running.end_turn()
        self.assertEqual([True], self.running.done(put))


class StartTests(SynchronousTestCase):
    """A single member becomes ready as soon as its WAL allows, and no sooner."""

    def test_single_member_becomes_ready_without_an_election_timeout(self) -> None:
        running = MemberHarness(HeldWAL(holding=True)).start()
        while running.wal.held:
            self.assertNoResult(running.ready)
            running.wal.release()
            running.end_turn()
        self.successResultOf(running.ready)
        self.assertEqual(0, running.clock.seconds())

    def test_member_becomes_ready_although_saves_exceed_the_request_timeout(self) -> None:
        running = MemberHarness(HeldWAL(holding=True)).start()
        while not running.node.is_leader:
            running.wal.release()
        waited = 0
        while not running.ready.called:
            self.assertTrue(running.wal.held)
            running.pump(8)
            running.wal.release()
            running.pump(0.3)  # the stall ends at the next tick
            waited += 1
        self.successResultOf(running.ready)
        self.assertGreater(waited, 1)

    def test_member_becomes_ready_although_replay_fills_the_write_buffer(self) -> None:
        running = MemberHarness().start()
        running.put(b"k")
        running.end_turn()
        self.successResultOf(running.member.stop())
        restarted = MemberHarness(running.wal)
        restarted.writer.holding = True
        apply = restarted.member.apply_loop._applier.apply

        def apply_and_fill_batch(request: Any, entry: Any) -> Any:
            restarted.write_buffer.operations += 100_000
            return apply(request, entry)

        restarted.member.apply_loop._applier.apply = apply_and_fill_batch
        restarted.start()
        self.successResultOf(restarted.ready)

    def test_stop_during_startup_fails_the_ready_deferred(self) -> None:
        running = MemberHarness(HeldWAL(holding=True)).start()
        stopped = running.member.stop()
        self.failureResultOf(running.ready, StoppedError)
        self.assertNoResult(stopped)
        running.wal.release()
        self.successResultOf(stopped)
        self.assertEqual([], running.clock.getDelayedCalls())
