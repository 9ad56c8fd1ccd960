"""A timer holds at most one pending call."""

import weakref
from itertools import pairwise
from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.util.timer import Timer, aligned_delay, set_origin


class TimerTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.calls = Clock(), []
        self.timer = Timer(self.clock)

    def test_starting_replaces_the_pending_call(self):
        self.timer.start(1, self.calls.append, "first")
        self.timer.start(2, self.calls.append, "second")
        self.clock.advance(5)
        self.assertEqual(["second"], self.calls)

    def test_timer_is_idle_during_a_call_that_does_not_repeat(self):
        self.timer.start(1, lambda: self.calls.append(self.timer.is_pending))
        self.assertTrue(self.timer.is_pending)
        self.clock.advance(1)
        self.assertEqual([False], self.calls)

    def test_stopping_is_harmless_in_every_state(self):
        self.timer.stop()
        self.timer.start(1, self.calls.append, "stopped")
        self.timer.stop()
        self.timer.stop()
        self.timer.start(1, self.calls.append, "cancelled by the clock's owner")
        self.clock.getDelayedCalls()[0].cancel()
        self.timer.stop()
        self.clock.advance(1)
        self.assertEqual([], self.calls)

    def test_repeated_function_can_stop_its_timer(self):
        def count():
            self.calls.append(self.clock.seconds())
            if len(self.calls) == 2:
                self.timer.stop()

        self.timer.repeat(1, count)
        self.clock.pump([1] * 5)
        self.assertEqual([1, 2], self.calls)

    def test_repetition_survives_an_exception(self):
        self.timer.repeat(1, lambda: 1 / 0)
        self.assertRaises(ZeroDivisionError, self.clock.advance, 1)
        self.assertTrue(self.timer.is_pending)

    def test_idle_timer_does_not_keep_its_function_alive(self):
        for end in (self.timer.stop, lambda: self.clock.advance(1)):

            def function():
                pass

            reference = weakref.ref(function)
            self.timer.start(1, function)
            del function
            end()
            self.assertIsNone(reference())


class AlignmentTests(SynchronousTestCase):
    """The periodic jobs on a clock share wake-ups."""

    def setUp(self):
        self.clock = SimulatedClock()
        self.clock.advance(1234.567)

    def repeat(self, seconds):
        """Start a job, and return the list that gets the times of its calls, in milliseconds."""
        times_ms = []
        Timer(self.clock).repeat(seconds, lambda: times_ms.append(round(1000 * self.clock.seconds())))
        return times_ms

    def test_delay_returns_to_the_grid_within_half_a_period_and_a_whole_one(self):
        for period, since_origin, delay in (
            (0.1, 0.0, 0.1),
            (0.1, 0.3, 0.1),  # In floating point, 0.3 is just short of three periods.
            (0.1, 7.02, 0.08),
            (0.1, 7.09, 0.05),
            (0.1, -0.08, 0.08),
            (1.5, 4.0, 0.75),
            (1.5, 4.75, 1.25),
            (30.0, 47.25, 29.75),
            (0.0, 0.5, 0.0),
        ):
            self.assertAlmostEqual(delay, aligned_delay(period, since_origin), msg=(period, since_origin))

    def test_jobs_that_start_at_different_times_share_the_wakeups_of_the_most_frequent(self):
        jobs = []
        for seconds in (0.1, 0.5, 0.1, 1.0, 5.0):
            jobs.append(self.repeat(seconds))
            self.clock.advance(0.237)
        self.clock.advance(20)
        for times_ms in jobs:
            self.assertLessEqual(set(times_ms[2:]), set(jobs[0]))

    def test_first_period_is_full_and_the_periods_are_exact_after_two_more(self):
        set_origin(self.clock, 0.0)
        jobs = {period_ms: self.repeat(period_ms / 1000) for period_ms in (30, 70, 250, 1500, 4000)}
        self.clock.advance(30)
        for period_ms, times_ms in jobs.items():
            gaps_ms = [later - earlier for earlier, later in pairwise([1_234_567, *times_ms])]
            self.assertEqual({period_ms}, {gaps_ms[0], *gaps_ms[3:]})

    def test_clock_that_allows_no_weak_reference_works(self):
        clock = SimpleNamespace(seconds=self.clock.seconds, callLater=self.clock.callLater)
        calls = []
        set_origin(clock, 0.5)
        Timer(clock).repeat(1, lambda: calls.append(None))
        self.clock.advance(10)
        self.assertEqual(10, len(calls))
