"""A timeout that can be paused."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.timer import Countdown


class CountdownTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.calls = Clock(), []
        self.countdown = Countdown(self.clock)
        self.countdown.start(10, lambda: self.calls.append(self.clock.seconds()))

    def test_a_pause_does_not_count(self):
        for is_paused, seconds in (False, 4), (True, 30), (True, 5), (False, 3), (False, 20):
            self.countdown.set_paused(is_paused)
            self.clock.pump([1] * seconds)
        self.assertEqual(([45], True), (self.calls, self.countdown.has_expired))

    def test_it_does_not_resume_once_stopped(self):
        self.countdown.stop()
        self.countdown.set_paused(False)
        self.assertEqual([], self.clock.getDelayedCalls())
