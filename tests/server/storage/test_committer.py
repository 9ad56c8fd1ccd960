"""Batches are committed to the backend one at a time, atomically, and with their consistent index."""

from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import MemberHarness, RecordingBackend, Writer
from twistedetcd.errors import BackendError, StoppedError
from twistedetcd.mvcc import write_buffer as write_buffer_module
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.schema import CONSISTENT_INDEX, META
from twistedetcd.server.storage import committer
from twistedetcd.server.storage.committer import BackendActivity, BatchLimits, Committer

BUCKET = b"b"


class CommitterCase(SynchronousTestCase):
    """A committer whose batches are full at three writes."""

    def setUp(self) -> None:
        self.clock, self.writer = Clock(), Writer()
        self.backend = RecordingBackend()
        self.write_buffer = WriteBuffer(self.backend)
        self.failures: list[Failure] = []
        self.stamps = 0
        self.activity = BackendActivity()
        self.committer = Committer(
            clock=self.clock,
            write_buffer=self.write_buffer,
            backend=self.backend,
            run_in_writer=self.writer,
            write_consistent_index=self._stamp,
            on_fatal_error=self.failures.append,
            limits=BatchLimits(interval_seconds=0.1, operations_max=3),
            activity=self.activity,
        )

    def _stamp(self) -> None:
        self.stamps += 1
        self.write_buffer.put(META, b"stamp", b"%d" % self.stamps)

    def put(self, *keys: bytes) -> None:
        """Buffer a write for each key."""
        for key in keys:
            self.write_buffer.put(BUCKET, key, b"")

    @property
    def written(self) -> list[list[bytes]]:
        """The keys of each batch in the backend."""
        return [sorted(batch[BUCKET]) for batch in self.backend.batches]


class CommitterTests(CommitterCase):
    """When batches are sealed, and when their waiters are notified."""

    def test_nonempty_batch_is_committed_at_each_interval(self) -> None:
        self.committer.start()
        self.clock.advance(0.1)
        self.assertEqual(([], 0), (self.written, self.stamps))
        self.put(b"a")
        self.clock.advance(0.09)
        self.assertEqual([], self.written)
        self.clock.advance(0.01)
        self.assertEqual([[b"a"]], self.written)
        self.assertEqual(b"1", self.backend.batches[0][META][b"stamp"])
        self.clock.pump([0.1] * 3)
        self.assertEqual(1, self.stamps)

    def test_batch_over_the_size_limit_is_committed_whole_without_waiting_for_the_timer(self) -> None:
        self.put(b"a", b"b")
        self.committer.commit_if_batch_full()
        self.assertEqual([], self.written)
        self.put(b"c", b"d")
        self.committer.commit_if_batch_full()
        self.assertEqual([[b"a", b"b", b"c", b"d"]], self.written)

    def test_large_batch_marks_the_backend_busy_and_is_deallocated_in_the_writer_thread(self) -> None:
        self.patch(write_buffer_module, "RECORDS_PER_CHUNK_MAX", 5)
        returned: list[list[write_buffer_module.BucketWrites]] = []
        committed = self.write_buffer.drop_committed_batch

        def recording_committed() -> list[write_buffer_module.BucketWrites]:
            returned.append(committed())
            return returned[-1]

        self.patch(self.write_buffer, "drop_committed_batch", recording_committed)
        self.writer.holding = True
        self.patch(committer, "LARGE_BATCH_OPERATIONS_MIN", 10)
        for count, freeing in ((4, 0), (12, 1)):
            for number in range(count):
                self.write_buffer.put_record(b"%017d" % number, b"record")
            self.committer.flush()
            self.assertEqual(freeing == 1, self.activity.is_busy)
            self.writer.release()
            self.assertFalse(self.activity.is_busy)
            self.assertEqual(freeing, len(self.writer.held))
        self.assertEqual([1, 3], list(map(len, returned)))
        self.writer.release()
        self.assertEqual([1, 0], list(map(len, returned)))

    def test_next_batch_accumulates_while_a_commit_is_in_flight(self) -> None:
        self.writer.holding = True
        self.put(b"a", b"b", b"c")
        self.committer.commit_if_batch_full()
        self.put(b"d", b"e", b"f")
        self.committer.commit_if_batch_full()
        self.put(b"g")
        self.assertEqual((1, []), (len(self.writer.held), self.written))
        self.writer.release()
        self.assertEqual([[b"a", b"b", b"c"]], self.written)
        self.assertEqual(1, len(self.writer.held))
        self.writer.release()
        self.assertEqual([b"d", b"e", b"f", b"g"], self.written[1])
        self.assertEqual([], self.writer.held)

    def test_flush_fires_when_all_earlier_writes_are_committed(self) -> None:
        self.successResultOf(self.committer.flush())
        self.writer.holding = True
        self.put(b"a")
        first = self.committer.flush()
        again = self.committer.flush()
        self.put(b"b")
        second = self.committer.flush()
        self.put(b"c")
        third = self.committer.flush()
        self.assertEqual(1, len(self.writer.held))
        self.writer.release()
        self.successResultOf(first)
        self.successResultOf(again)
        self.assertNoResult(second)
        self.assertNoResult(third)
        self.writer.release()
        self.successResultOf(second)
        self.successResultOf(third)
        self.assertEqual([[b"a"], [b"b", b"c"]], self.written)

    def test_pausing_the_committer_flushes_earlier_writes_and_delays_later_ones_until_resume(self) -> None:
        self.writer.holding = True
        self.put(b"a")
        self.committer.flush()
        self.put(b"b")
        held = self.committer.flush_and_pause()
        self.writer.release()
        self.assertNoResult(held)
        self.writer.release()
        self.successResultOf(held)
        self.put(b"c", b"d", b"e")
        self.committer.commit_if_batch_full()
        waiting = self.committer.flush()
        self.assertEqual([[b"a"], [b"b"]], self.written)
        self.committer.resume()
        self.writer.release()
        self.successResultOf(waiting)
        self.assertEqual([b"c", b"d", b"e"], self.written[2])

    def test_flush_succeeds_immediately_with_a_synchronous_writer(self) -> None:
        self.put(b"a")
        self.successResultOf(self.committer.flush())
        self.assertEqual([[b"a"]], self.written)

    def test_backend_error_is_reported_once_and_stops_all_waiters_and_later_commits(self) -> None:
        self.committer.start()
        self.writer.holding = True
        self.put(b"a")
        first = self.committer.flush()
        self.put(b"b")
        second = self.committer.flush()
        self.backend.error = BackendError("no space")
        self.writer.release()
        self.backend.error = None
        [failure] = self.failures
        failure.trap(BackendError)
        for waiting in (first, second, self.committer.flush()):
            self.failureResultOf(waiting, StoppedError)
        self.clock.pump([0.1] * 3)
        self.successResultOf(self.committer.stop())
        self.assertEqual([], self.written)
        self.assertEqual([], self.writer.held + self.clock.getDelayedCalls())

    def test_stop_commits_the_remaining_batches_in_order(self) -> None:
        self.committer.start()
        self.writer.holding = True
        self.put(b"a")
        self.clock.advance(0.1)
        self.put(b"b")
        stopped = self.committer.stop()
        self.assertEqual([], self.clock.getDelayedCalls())
        self.writer.release()
        self.assertNoResult(stopped)
        self.writer.release()
        self.successResultOf(stopped)
        self.assertEqual([[b"a"], [b"b"]], self.written)

    def test_stop_fails_when_the_final_commit_fails(self) -> None:
        self.committer.start()
        self.put(b"a")
        self.backend.error = BackendError("no space")
        self.failureResultOf(self.committer.stop(), BackendError)

    def test_abort_discards_the_open_batch_but_awaits_the_commit_in_flight(self) -> None:
        for error in (None, BackendError("no space")):
            self.setUp()
            self.writer.holding = True
            self.put(b"a")
            first = self.committer.flush()
            self.put(b"b")
            second = self.committer.flush()
            self.committer.abort()
            self.failureResultOf(second, StoppedError)
            stopped = self.committer.stop()
            self.assertNoResult(stopped)
            self.backend.error = error
            self.writer.release()
            self.successResultOf(stopped)
            if error is None:
                self.successResultOf(first)
            else:
                self.failureResultOf(first, StoppedError)
            self.assertEqual([], self.writer.held)


class ConsistentIndexTests(SynchronousTestCase):
    """The consistent index in a batch is that of the last entry whose effects the batch has."""

    def test_commit_started_from_a_response_callback_stores_the_index_of_that_entry(self) -> None:
        running = MemberHarness().start()
        running.pump(0.2)

        class FlushingWaiter:
            def reply(self, message: bytes) -> None:
                running.committer.flush()

        running.put(b"a", client=FlushingWaiter())
        running.put(b"b")
        running.end_turn()
        batch = running.backend.batches[-1]
        self.assertEqual(1, len(batch[b"key"]))
        self.assertEqual(
            running.member.applied_index - 1, int.from_bytes(batch[META][CONSISTENT_INDEX], "big")
        )
