"""readiness: a member that cannot serve says what it waits for."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.logger import capturedLogs
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.errors import StoppedError
from twistedetcd.server.readiness import DELAY_SECONDS, Readiness


class ReadinessTests(SynchronousTestCase):
    """The clock is a simulated one."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.lacks = "it knows no leader"
        self.readiness = Readiness(self.clock, lambda: self.lacks)
        self.reached = self.readiness.wait()

    def told(self, seconds: float) -> list[str]:
        """The reasons that are logged in this time."""
        with capturedLogs() as events:
            self.clock.pump([1.0] * round(seconds))
        return [event["reason"] for event in events if "reason" in event]

    def test_told(self) -> None:
        """It is told after a while, and then less and less often, always what is missing now."""
        self.assertEqual([], self.told(DELAY_SECONDS - 1))
        self.assertEqual(["it knows no leader"], self.told(1))
        self.lacks = "its name is not in the log yet"
        self.assertEqual([], self.told(2 * DELAY_SECONDS - 1))
        self.assertEqual(["its name is not in the log yet"], self.told(1))
        self.readiness.check()
        self.assertNoResult(self.reached)

    def test_reached(self) -> None:
        """Once nothing is missing, clients are served, and nothing more is said."""
        self.lacks = ""
        self.readiness.check()
        self.successResultOf(self.reached)
        self.lacks = "it knows no leader"
        self.readiness.check()
        self.assertEqual([], self.told(10 * DELAY_SECONDS))

    def test_stopped(self) -> None:
        """A member that stops before does not go on telling."""
        self.readiness.fail(Failure(StoppedError()))
        self.failureResultOf(self.reached, StoppedError)
        self.assertEqual([], self.clock.getDelayedCalls())
