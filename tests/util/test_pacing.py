"""Bulk work gets a share of the reactor's time, not of its turns."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.pacing import SLICE_SECONDS_MAX, SLICE_SECONDS_MIN, TimeBudget

STEP_SECONDS = 0.0001


class TimeBudgetTests(SynchronousTestCase):
    def slice_after(self, other_work_seconds):
        """Return the length of a slice that follows an earlier slice and other work."""
        clock = Clock()
        budget = TimeBudget(clock.seconds)
        for _ in range(2):
            clock.advance(other_work_seconds)
            budget.begin()
            began = clock.seconds()
            while not budget.is_spent():
                clock.advance(STEP_SECONDS)
        return clock.seconds() - began

    def test_slice_lasts_as_long_as_the_other_work_since_the_previous_one(self):
        self.assertAlmostEqual(0.02, self.slice_after(0.02), places=3)

    def test_slice_on_an_idle_reactor_is_short(self):
        self.assertAlmostEqual(SLICE_SECONDS_MIN, self.slice_after(0), places=3)

    def test_slice_after_a_long_pause_is_limited(self):
        self.assertAlmostEqual(SLICE_SECONDS_MAX, self.slice_after(10), places=3)
