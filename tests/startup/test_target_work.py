"""Work on a backup target is abandoned when the target makes no progress, and only then."""

from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import StoppedError
from twistedetcd.startup.restore_environment import RestoreEnvironment
from twistedetcd.startup.restoring.target_work import TargetWork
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
