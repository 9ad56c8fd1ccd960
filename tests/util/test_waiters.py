"""Tests of the Deferreds that wait for one event."""

import weakref

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.waiters import OneShotSignal, Waiters


class WaitersTests(SynchronousTestCase):
    def test_cancelled_waiter_leaves_the_others_waiting(self) -> None:
        waiters = Waiters()
        cancelled, patient = waiters.wait(), waiters.wait()
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.assertNoResult(patient)
        waiters.notify("result")
        self.assertEqual("result", self.successResultOf(patient))
        self.assertFalse(waiters)

    def test_callback_may_cancel_a_later_waiter(self) -> None:
        waiters = Waiters()
        first, second = waiters.wait(), waiters.wait()
        first.addCallback(lambda _: second.cancel())
        waiters.notify(None)
        self.failureResultOf(second, CancelledError)

    def test_wait_from_a_callback_is_for_the_next_event(self) -> None:
        waiters = Waiters()
        again = waiters.wait().addCallback(lambda _: waiters.wait())
        waiters.notify(1)
        self.assertNoResult(again)
        waiters.notify(2)
        self.assertEqual(2, self.successResultOf(again))


class OneShotSignalTests(SynchronousTestCase):
    def test_early_and_late_waiters_get_the_first_outcome(self) -> None:
        signal = OneShotSignal()
        early = signal.wait()
        signal.fire(Failure(KeyError()))
        signal.fire()
        self.failureResultOf(early, KeyError)
        self.failureResultOf(signal.wait(), KeyError)

    def test_polling_keeps_no_earlier_deferred(self) -> None:
        signal = OneShotSignal()
        polled = weakref.ref(signal.wait())
        signal.wait()
        self.assertIsNone(polled())
