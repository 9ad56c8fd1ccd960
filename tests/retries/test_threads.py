"""The row of work that waits for a thread."""

from queue import SimpleQueue
from threading import Thread

from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.retries.case import RetryMixin
from tests.tiers import extended
from twistedetcd.util.daemon_thread import run_in_daemon_thread


class DaemonThreadTests(RetryMixin, SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.results = SimpleQueue()
        self.clock.callFromThread = lambda *call: self.results.put(call)
        self.shortage = self.fail_calls(Thread, "start", lambda: RuntimeError("can't start new thread"))
        self.work = run_in_daemon_thread(self.clock, lambda: "done")

    def advance(self, seconds):
        self.clock.pump([seconds / 8] * 8)

    @extended
    def test_work_waits_until_the_system_has_a_thread(self):
        self.assert_bounded()
        self.shortage.restore()
        self.advance(1)
        deliver, result = self.results.get(timeout=60)
        deliver(result)
        self.assertEqual("done", self.successResultOf(self.work))

    def test_work_that_is_cancelled_while_it_waits_never_begins(self):
        self.work.cancel()
        self.failureResultOf(self.work, CancelledError)
        self.assertEqual([], self.clock.getDelayedCalls())
