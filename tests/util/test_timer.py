"""A timer holds at most one pending call."""

import weakref

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.timer import Timer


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
