"""Histograms of what a member measures."""

from __future__ import annotations

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.statistics import Histogram


class HistogramTests(SynchronousTestCase):
    """Values in buckets, each of which counts all that are at most its bound."""

    def test_buckets(self) -> None:
        """A value that is a bound is below it; one above all bounds is below infinity only."""
        histogram = Histogram(1, 2, 3)
        for value in (0.0, 1.0, 1.5, 4.0, 9.0):
            histogram.add(value)
        self.assertEqual([(1, 2), (2, 3), (4, 4), (inf, 5)], list(histogram.buckets()))
        self.assertEqual((5, 15.5), (histogram.count, histogram.total))

    def test_several_at_once(self) -> None:
        """What happened together is added together."""
        histogram = Histogram(1, 2, 1)
        histogram.add(0.5, 4)
        self.assertEqual(([(1, 4), (inf, 4)], 2.0), (list(histogram.buckets()), histogram.total))

    def test_merge(self) -> None:
        """Two with the same bounds make one."""
        one, other = Histogram(1, 2, 1), Histogram(1, 2, 1)
        one.add(0.5)
        other.add(3)
        one.merge(other)
        self.assertEqual(([(1, 1), (inf, 2)], 3.5), (list(one.buckets()), one.total))
