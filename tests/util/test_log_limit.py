"""Rate limiting of repeated log messages."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.util.log_limit import MESSAGES_PER_PERIOD_MAX, SUPPRESS_REPEATS_SECONDS, LogLimiter


class LogLimiterTests(SynchronousTestCase):
    """Each error is logged once per source and interval."""

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.limiter = LogLimiter(self.clock)

    def test_repeated_error_is_suppressed_until_the_interval_passes(self) -> None:
        self.assertTrue(self.limiter.should_log("a", "x"))
        self.assertFalse(self.limiter.should_log("a", "x"))
        self.assertTrue(self.limiter.should_log("a", "y"))
        self.assertTrue(self.limiter.should_log("b", "x"))
        self.clock.advance(SUPPRESS_REPEATS_SECONDS)
        self.assertTrue(self.limiter.should_log("a", "x"))

    def test_errors_that_differ_only_in_sizes_are_repeats(self) -> None:
        """Free space differs at every attempt to receive a snapshot.  Other numbers identify things."""
        self.assertTrue(self.limiter.should_log("a", "port 1: 500 bytes are needed, and 40 bytes are free"))
        self.assertFalse(self.limiter.should_log("a", "port 1: 510 bytes are needed, and 7 bytes are free"))
        self.assertTrue(self.limiter.should_log("a", "port 2: 510 bytes are needed, and 7 bytes are free"))

    def test_error_is_logged_again_after_its_source_recovered(self) -> None:
        self.limiter.should_log("a", "x")
        self.assertTrue(self.limiter.forget("a"))
        self.assertFalse(self.limiter.forget("a"))
        self.assertTrue(self.limiter.should_log("a", "x"))

    def test_number_of_distinct_errors_logged_per_interval_is_bounded(self) -> None:
        logged = sum(
            self.limiter.should_log("a", str(number)) for number in range(MESSAGES_PER_PERIOD_MAX * 2)
        )
        self.assertEqual(MESSAGES_PER_PERIOD_MAX, logged)
        self.clock.advance(SUPPRESS_REPEATS_SECONDS)
        self.assertTrue(self.limiter.should_log("a", "z"))
