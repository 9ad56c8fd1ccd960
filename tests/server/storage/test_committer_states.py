"""Every cell of the committer's table, and its promises when callbacks write, flush and pause."""

from contextlib import closing
from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import Writer
from tests.server.storage.test_committer import BUCKET, CommitterCase
from tests.state_table import read_state_table
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.errors import BackendError, MemberError, StoppedError
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.schema import META
from twistedetcd.server.storage import committer as module
from twistedetcd.server.storage.committer import BackendActivity, BatchLimits, Committer, CommitterState

IDLE, COMMITTING, PAUSING, PAUSED, ABORTING, ABORTED = CommitterState
IN_FLIGHT = COMMITTING, PAUSING, ABORTING
TABLE = read_state_table(module, CommitterState)


class HeldWriterCase(CommitterCase):
    """Each commit ends when the test releases it."""

    def setUp(self):
        super().setUp()
        self.writer.holding = True

    def write_and_flush(self, key):
        self.put(key)
        return self.committer.flush()

    def release_all(self):
        while self.writer.held:
            self.writer.release()


class TableTests(HeldWriterCase):
    """Each cell enters its state, buffers a write, causes its event, and compares the outcome."""

    def enter(self, state):
        self.committer.start()
        if state in (COMMITTING, ABORTING):
            self.put(b"earlier")
            self.interval()
        if state is PAUSING:
            self.put(b"earlier")
        if state in (PAUSING, PAUSED):
            self.committer.flush_and_pause().addErrback(lambda failure: failure.trap(StoppedError))
        if state in (ABORTING, ABORTED):
            self.committer.abort()
        self.assertIs(state, self.committer.state)
        self.put(b"buffered")

    def interval(self):
        self.clock.advance(0.1)

    def committed(self):
        self.writer.release()

    def error(self):
        self.backend.error = BackendError("no space")
        self.writer.release()

    def cause(self, event):
        """Return the Deferred of the event's call, if it has one."""
        name = "flush_and_pause" if event == "pause" else event
        return (getattr(self, name, None) or getattr(self.committer, name))()

    def check_cell(self, state, event, cell):
        self.enter(state)
        if cell == "never":
            self.assertIn(event, ("committed", "error"), "a caller can cause any other event at any time")
            self.assertEqual([], self.writer.held)
            return
        call = self.cause(event)
        self.assertIs(CommitterState.__members__.get(cell, state), self.committer.state)
        self.assertEqual(self.committer.state in IN_FLIGHT, len(self.writer.held))
        if cell == "fails":
            self.failureResultOf(call, StoppedError if state in (ABORTING, ABORTED) else MemberError)
        elif cell == "ends":
            self.successResultOf(call)
        elif call is not None:
            self.assertNotEqual("stays", cell)
            self.assertNoResult(call)
            self.check_wait_ends(state, call)

    def check_wait_ends(self, state, call):
        self.release_all()
        if state in (PAUSING, PAUSED):
            self.assertNoResult(call)
            self.committer.resume()
            self.release_all()
        self.successResultOf(call)
        self.assertEqual(state is not ABORTING, [b"buffered"] in self.written)

    def test_table_has_every_state(self):
        self.assertEqual(set(CommitterState), {state for state, _ in TABLE})


def _add_cell_test(state, event, cell):
    name = f"test_{state.name.lower()}_on_{event}_{cell.lower()}"
    setattr(TableTests, name, lambda self: self.check_cell(state, event, cell))


for (_state, _event), _cell in TABLE.items():
    _add_cell_test(_state, _event, _cell)


class RequestedPauseTests(HeldWriterCase):
    """The state outside the table."""

    def test_commit_that_lacks_earlier_writes_is_followed_by_the_one_that_pauses(self):
        self.write_and_flush(b"a")
        self.put(b"b")
        paused = self.committer.flush_and_pause()
        self.failureResultOf(self.committer.flush_and_pause(), MemberError)
        self.writer.release()
        self.assertIs(PAUSING, self.committer.state)
        self.assertNoResult(paused)

    def test_pause_inside_a_transaction_waits_until_the_batch_can_be_sealed(self):
        self.committer.start()
        self.put(b"a")
        self.write_buffer.is_sealable = False
        paused = self.committer.flush_and_pause()
        self.assertIs(IDLE, self.committer.state)
        self.failureResultOf(self.committer.flush_and_pause(), MemberError)
        self.write_buffer.is_sealable = True
        self.clock.advance(0.1)
        self.writer.release()
        self.successResultOf(paused)


class EndingTests(HeldWriterCase):
    """What the table's cells do not show about the end of a commit, a pause and the committer."""

    def test_failed_commit_is_reported_before_any_waiter_fails(self):
        in_flight = self.write_and_flush(b"a")
        queued = self.write_and_flush(b"b")
        paused = self.committer.flush_and_pause()
        for waiter in (in_flight, queued, paused):
            waiter.addErrback(self.failures.append)
        self.backend.error = BackendError("no space")
        self.writer.release()
        errors = [failure.type for failure in self.failures]
        self.assertEqual([BackendError, StoppedError, StoppedError, StoppedError], errors)

    def test_resume_ends_the_flushes_of_writes_that_a_snapshot_has_discarded(self):
        self.successResultOf(self.committer.flush_and_pause())
        flushed = self.write_and_flush(b"discarded")
        self.write_buffer.replace_with(WriteBuffer(self.backend))
        self.assertNoResult(flushed)
        self.committer.resume()
        self.successResultOf(flushed)
        self.assertEqual([], self.writer.held)

    def test_stop_commits_the_index_of_entries_that_wrote_nothing(self):
        stopped = self.committer.stop()
        self.release_all()
        self.successResultOf(stopped)
        self.assertEqual([[META]], [list(batch) for batch in self.backend.batches])


class RequirePausedTests(HeldWriterCase):
    """The check before a switch of stores."""

    def test_buffered_writes_pass(self):
        self.successResultOf(self.committer.flush_and_pause())
        self.put(b"buffered")
        self.assertIsNone(self.committer.require_paused())

    def test_idle_committer_is_refused(self):
        self.assertRaises(MemberError, self.committer.require_paused)

    def test_sealed_batch_is_refused_whatever_the_state_says(self):
        self.successResultOf(self.committer.flush_and_pause())
        self.put(b"sealed")
        self.write_buffer.seal()
        self.assertRaises(MemberError, self.committer.require_paused)

    def test_abort_during_the_pause_is_a_stop_and_not_a_bug(self):
        self.successResultOf(self.committer.flush_and_pause())
        self.committer.abort()
        self.assertRaises(StoppedError, self.committer.require_paused)


class CallbackTests(HeldWriterCase):
    """A callback of one commit begins the next."""

    def test_no_commit_is_in_flight_in_a_pause_although_an_earlier_waiter_flushes(self):
        later = []
        self.write_and_flush(b"a").addCallback(lambda _: later.append(self.write_and_flush(b"b")))
        paused = self.committer.flush_and_pause()
        self.writer.release()
        self.successResultOf(paused)
        self.assertEqual([], self.writer.held)
        self.committer.resume()
        self.writer.release()
        self.successResultOf(later[0])

    def test_listener_that_flushes_loses_no_waiter_and_ends_no_flush_early(self):
        first = self.write_and_flush(b"a")
        second = self.write_and_flush(b"b")
        self.committer.on_committed.append(self.committer.flush)
        self.writer.release()
        self.successResultOf(first)
        self.assertNoResult(second)
        self.writer.release()
        self.successResultOf(second)

    def test_pause_waits_for_at_most_two_commits_although_each_is_followed_by_a_flush(self):
        self.committer.on_committed.append(lambda: self.write_and_flush(b"more"))
        self.write_and_flush(b"a")
        self.put(b"b")
        paused = self.committer.flush_and_pause()
        self.writer.release()
        self.writer.release()
        self.successResultOf(paused)

    def test_stop_ends_only_after_a_commit_that_an_earlier_waiter_has_begun(self):
        self.write_and_flush(b"a").addCallback(lambda _: self.write_and_flush(b"b"))
        self.patch(self.committer, "_write_consistent_index", lambda: None)
        stopped = self.committer.stop()
        self.writer.release()
        self.assertNoResult(stopped)
        self.writer.release()
        self.successResultOf(stopped)

    def test_no_commit_begins_after_a_stop(self):
        stopped = self.committer.stop()
        self.release_all()
        self.successResultOf(stopped)
        self.failureResultOf(self.write_and_flush(b"late"), StoppedError)
        self.assertEqual([], self.writer.held)

    def test_pause_fails_if_an_earlier_waiter_of_its_commit_aborts(self):
        self.write_and_flush(b"a").addCallback(lambda _: self.committer.abort())
        paused = self.committer.flush_and_pause()
        self.writer.release()
        self.failureResultOf(paused, StoppedError)

    def test_failure_to_read_the_committed_batch_is_fatal_and_ends_its_waiters(self):
        def fail_to_renew():
            raise BackendError("too many readers")

        self.patch(self.write_buffer, "drop_committed_batch", fail_to_renew)
        flushed = self.write_and_flush(b"a")
        self.writer.release()
        self.failureResultOf(flushed, StoppedError)
        self.assertEqual([BackendError], [failure.type for failure in self.failures])


class RandomCallers:
    """Writes, flushes and pauses at random, also from each callback, and records the broken promises."""

    STEPS = 60

    def __init__(self, seed):
        self.random = Random(seed)
        self.clock = Clock()
        self.backend = MemoryBackend()
        self.buffer = WriteBuffer(self.backend)
        self.writer = Writer()
        self.writer.holding = self.random.random() < 0.8
        self.broken_promises = set()
        self.waits = []
        self.steps_left = self.STEPS
        self.write_count = 0
        self.pause = None
        self.committer = Committer(
            clock=self.clock,
            write_buffer=self.buffer,
            backend=self.backend,
            run_in_writer=self.writer,
            write_consistent_index=lambda: None,
            on_fatal_error=self.broken_promises.add,
            limits=BatchLimits(interval_seconds=0.1, operations_max=self.random.choice((1, 1000))),
            activity=BackendActivity(),
        )
        self.committer.on_committed.append(self.act)

    def act(self):
        while self.steps_left and self.random.random() < 0.6:
            self.steps_left -= 1
            self.random.choice((self.write, self.write, self.flush, self.flush, self.request_pause))()

    def write(self):
        self.write_count += 1
        self.buffer.put(BUCKET, b"%d" % self.write_count, b"")

    def flush(self):
        write_count = self.write_count
        self.waits.append(self.committer.flush().addCallback(self.on_flushed, write_count))

    def on_flushed(self, _, write_count):
        with closing(self.backend.read()) as view:
            if write_count and view.get(BUCKET, b"%d" % write_count) is None:
                self.broken_promises.add("a flush ended before its writes were durable")
        self.act()

    def request_pause(self):
        if self.pause is None:
            self.pause = "requested"
            write_count = self.write_count
            self.waits.append(self.committer.flush_and_pause().addCallback(self.on_paused, write_count))

    def on_paused(self, _, write_count):
        self.pause = "held"
        self.on_flushed(None, write_count)

    def run(self):
        self.committer.start()
        while self.steps_left or self.writer.held or self.pause == "held":
            self.act()
            if self.pause == "held" and self.writer.held:
                self.broken_promises.add("a commit ran during a pause")
            if self.pause == "held" and self.random.random() < 0.5:
                self.pause = None
                self.committer.resume()
            elif self.writer.held:
                self.writer.release()
            self.clock.advance(0.05)
        if not all(wait.called for wait in self.waits):
            self.broken_promises.add("a wait never ended")
        return self.broken_promises


class RandomCallbackTests(SynchronousTestCase):
    def test_promises_hold_whatever_the_callbacks_do(self):
        for seed in range(300):
            self.assertEqual(set(), RandomCallers(seed).run(), f"seed {seed}")
