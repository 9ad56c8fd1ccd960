"""How long something may take before it is left alone for a while."""

from __future__ import annotations

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.latency import QUICK_SECONDS, TIMES, Latency


class LatencyTests(SynchronousTestCase):
    """It is lost by what is too long on average, for a while."""

    def setUp(self) -> None:
        self.latency = Latency(limit_seconds=1.0, pause_seconds=10.0)

    def took(self, *seconds: float) -> float:
        for each in seconds:
            self.latency.took(each, 100.0)
        return self.latency.slow_until

    def test_one(self) -> None:
        """One among quick ones may take up to so many times the limit."""
        self.assertEqual(-inf, self.took(0.0, TIMES, 0.0, 0.0))
        self.assertEqual(110.0, self.took(TIMES + 1))

    def test_many(self) -> None:
        """Many that take a little too long are too much; none that take a little less are."""
        self.assertEqual(-inf, self.took(*[0.99] * 1000))
        self.assertEqual(110.0, self.took(*[1.01] * 1000))

    def test_again(self) -> None:
        """After the pause it has a new chance, however long it was that took so long."""
        self.took(1e9)
        self.latency.took(1.0, 110.0)
        self.assertEqual(110.0, self.latency.slow_until)
        self.latency.took(TIMES + 1, 111.0)
        self.assertEqual(121.0, self.latency.slow_until)

    def test_quick_again(self) -> None:
        """A pause ends early if the step, which goes on elsewhere, has been quick for a while."""
        self.took(TIMES + 1)
        for now, seconds in ((100.1, 0.1), (100.9, 2.0), (101.5, 0.1)):
            self.latency.took(seconds, now)
            self.assertEqual(110.0, self.latency.slow_until)
        self.latency.took(0.1, 100.9 + QUICK_SECONDS)
        self.assertEqual(100.9 + QUICK_SECONDS, self.latency.slow_until)

    def test_always(self) -> None:
        """A pause without an end has none."""
        self.latency = Latency(1.0, 10.0, inf)
        for now in range(100):
            self.latency.took(0.0, float(now))
        self.assertEqual(inf, self.latency.slow_until)

    def test_lost_before(self) -> None:
        """It may be lost from the start, and what takes too long makes that no shorter."""
        for until in (7.0, 1000.0, inf):
            self.latency = Latency(1.0, 10.0, until)
            self.assertEqual(until, self.latency.slow_until)
            self.assertEqual(max(until, 110.0), self.took(TIMES + 1))
