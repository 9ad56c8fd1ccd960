"""A member that cannot serve clients yet logs what it is waiting for."""

from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.logs import captured_logs
from twistedetcd.errors import StoppedError
from twistedetcd.server.readiness import NOT_READY_WARNING_DELAY_SECONDS, Readiness


class ReadinessTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.reason = "it knows no leader"
        self.readiness = Readiness(self.clock, lambda: self.reason)
        self.ready = self.readiness.wait()

    def logged_reasons(self, seconds: float) -> list[str]:
        """Advance the clock and return the reasons that are logged meanwhile."""
        with captured_logs() as events:
            self.clock.pump([1.0] * round(seconds))
        return [event["reason"] for event in events if "reason" in event]

    def test_current_reason_for_not_being_ready_is_logged_with_backoff(self) -> None:
        self.assertEqual([], self.logged_reasons(NOT_READY_WARNING_DELAY_SECONDS - 1))
        self.assertEqual(["it knows no leader"], self.logged_reasons(1))
        self.reason = "its name is not in the log yet"
        self.assertEqual([], self.logged_reasons(2 * NOT_READY_WARNING_DELAY_SECONDS - 1))
        self.assertEqual(["its name is not in the log yet"], self.logged_reasons(1))
        self.readiness.check()
        self.assertNoResult(self.ready)

    def test_becoming_ready_fires_the_deferred_and_ends_the_warnings(self) -> None:
        self.reason = ""
        self.readiness.check()
        self.successResultOf(self.ready)
        self.reason = "it knows no leader"
        self.readiness.check()
        self.assertEqual([], self.logged_reasons(10 * NOT_READY_WARNING_DELAY_SECONDS))

    def test_stop_before_ready_fails_the_deferred_and_cancels_the_timer(self) -> None:
        self.readiness.fail(Failure(StoppedError()))
        self.failureResultOf(self.ready, StoppedError)
        self.assertEqual([], self.clock.getDelayedCalls())
