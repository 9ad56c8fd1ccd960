"""Detection of operations that are too slow for the reactor thread."""

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.latency import AVERAGE_WINDOW_SAMPLES, LATENCY_RECOVERY_SECONDS, LatencyTracker


class LatencyTests(SynchronousTestCase):
    """An operation counts as slow for a while once its average latency exceeds the limit."""

    def setUp(self) -> None:
        self.latency = LatencyTracker(limit_seconds=1.0, pause_seconds=10.0)

    def record_all(self, *seconds: float) -> float:
        for each in seconds:
            self.latency.record(each, 100.0)
        return self.latency.considered_slow_until

    def test_single_outlier_marks_an_operation_slow_only_if_it_lifts_the_average_over_the_limit(self) -> None:
        self.assertEqual(-inf, self.record_all(0.0, AVERAGE_WINDOW_SAMPLES, 0.0, 0.0))
        self.assertEqual(110.0, self.record_all(AVERAGE_WINDOW_SAMPLES + 1))

    def test_sustained_latency_counts_as_slow_only_above_the_limit(self) -> None:
        self.assertEqual(-inf, self.record_all(*[0.99] * 1000))
        self.assertEqual(110.0, self.record_all(*[1.01] * 1000))

    def test_average_is_reset_when_an_operation_is_marked_slow(self) -> None:
        self.record_all(1e9)
        self.latency.record(1.0, 110.0)
        self.assertEqual(110.0, self.latency.considered_slow_until)
        self.latency.record(AVERAGE_WINDOW_SAMPLES + 1, 111.0)
        self.assertEqual(121.0, self.latency.considered_slow_until)

    def test_operation_stops_counting_as_slow_early_after_consistently_fast_samples(self) -> None:
        self.record_all(AVERAGE_WINDOW_SAMPLES + 1)
        for now, seconds in ((100.1, 0.1), (100.9, 2.0), (101.5, 0.1)):
            self.latency.record(seconds, now)
            self.assertEqual(110.0, self.latency.considered_slow_until)
        self.latency.record(0.1, 100.9 + LATENCY_RECOVERY_SECONDS)
        self.assertEqual(100.9 + LATENCY_RECOVERY_SECONDS, self.latency.considered_slow_until)

    def test_operation_marked_slow_indefinitely_stays_slow_despite_fast_samples(self) -> None:
        self.latency = LatencyTracker(1.0, 10.0, inf)
        for now in range(100):
            self.latency.record(0.0, float(now))
        self.assertEqual(inf, self.latency.considered_slow_until)

    def test_slow_sample_never_shortens_the_time_for_which_an_operation_counts_as_slow(self) -> None:
        for until in (7.0, 1000.0, inf):
            self.latency = LatencyTracker(1.0, 10.0, until)
            self.assertEqual(until, self.latency.considered_slow_until)
            self.assertEqual(max(until, 110.0), self.record_all(AVERAGE_WINDOW_SAMPLES + 1))
