"""Work on a backup target is abandoned when the target makes no progress, and only then."""

import contextlib
from threading import Event, Thread
from unittest.mock import Mock

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import StoppedError
from twistedetcd.runtime.joining.restore_environment import RestoreEnvironment
from twistedetcd.runtime.joining.restoring.staging import StagedRestore
from twistedetcd.runtime.joining.restoring.target_work import TargetWork
from twistedetcd.util.timer import set_origin


class TargetWorkTests(SynchronousTestCase):
    """The fake thread never finishes, and each test plays its part."""

    def setUp(self):
        self.clock, self.target = Clock(), Mock()
        environment = RestoreEnvironment(
            target=self.target, run_in_thread=lambda _: Deferred(), load_snapshot=Mock()
        )
        self.work = TargetWork(self.clock, environment)
        self.outcome = self.work.run(Mock())

    def test_a_listing_that_hangs_is_an_error_and_never_an_empty_result(self):
        def hang(*arguments):
            self.clock.pump([1] * 61)
            return iter(())

        self.target.names = hang
        self.assertRaises(StoppedError, list, self.work.target.names(""))
        self.assertIn("no response for 60 s", self.failureResultOf(self.outcome, OSError).getErrorMessage())
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_a_call_gets_its_whole_timeout_whenever_other_periodic_jobs_run(self):
        def respond_just_in_time(name):
            self.clock.pump([0.125] * (60 * 8 - 1))

        set_origin(self.clock, 0.25)
        self.target.delete = respond_just_in_time
        self.clock.advance(0.875)
        self.work.target.delete("file")
        self.assertNoResult(self.outcome)

    def test_a_slow_download_continues(self):
        def trickle(*arguments):
            for _ in range(5):
                self.clock.pump([1] * 59)
                yield b"x"

        self.target.read = trickle
        self.assertEqual(b"xxxxx", b"".join(self.work.target.read("snapshot")))
        self.assertNoResult(self.outcome)

    def test_long_local_work_continues(self):
        self.clock.pump([1] * 200)
        self.assertNoResult(self.outcome)


class AbandonedBuildTests(SynchronousTestCase):
    """The directory's lock is released after `StagedRestore.discard`, so no file may change later."""

    def setUp(self):
        self.events = []
        self.has_begun, self.may_continue = Event(), Event()
        self.target = Mock()
        backups = RestoreEnvironment(
            target=self.target, run_in_thread=self.run_in_thread, load_snapshot=Mock()
        )
        directory = Mock(discard_automatic_restore=lambda: self.events.append("discarded"))
        self.staging = StagedRestore(Mock(), Mock(clock=Clock(), backups=backups), directory, Mock())

    def run_in_thread(self, work):
        def run():
            with contextlib.suppress(StoppedError):
                work()

        self.thread = Thread(target=run)
        self.thread.start()
        return Deferred()

    def stall(self, *arguments):
        self.has_begun.set()
        self.may_continue.wait(30)

    def abandon(self, build):
        self.patch(self.staging, "_try_each_snapshot", lambda order, work: build(work))
        building = self.staging.build(Mock())
        self.has_begun.wait(30)
        building.cancel()
        self.failureResultOf(building, CancelledError)

    def test_discarding_waits_for_a_slow_file_operation(self):
        def build(work):
            work.watched.check()
            self.stall()
            self.events.append("changed a file")

        self.abandon(build)
        is_idle = self.staging._work.watched.is_idle
        wait = is_idle.wait
        self.patch(is_idle, "wait", lambda: (self.may_continue.set(), wait()))
        self.staging.discard()
        self.may_continue.set()
        self.thread.join()
        self.assertEqual(["changed a file", "discarded"], self.events)

    def test_discarding_does_not_wait_for_the_target_and_no_file_changes_afterwards(self):
        def build(work):
            work.target.delete("file")
            self.events.append("changed a file")

        self.target.delete = self.stall
        self.abandon(build)
        self.staging.discard()
        self.assertTrue(self.thread.is_alive())
        self.may_continue.set()
        self.thread.join()
        self.assertEqual(["discarded"], self.events)
