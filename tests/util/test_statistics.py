"""Histograms of what a member measures."""

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.statistics import Histogram


class HistogramTests(SynchronousTestCase):
    """Each bucket counts all values up to its bound."""

    def test_buckets_are_cumulative_with_inclusive_upper_bounds(self) -> None:
        histogram = Histogram(1, 2, 3)
        for value in (0.0, 1.0, 1.5, 4.0, 9.0):
            histogram.add(value)
        self.assertEqual([(1, 2), (2, 3), (4, 4), (inf, 5)], list(histogram.buckets()))
        self.assertEqual((5, 15.5), (histogram.count, histogram.total))

    def test_add_records_a_value_the_given_number_of_times(self) -> None:
        histogram = Histogram(1, 2, 1)
        histogram.add(0.5, 4)
        self.assertEqual(([(1, 4), (inf, 4)], 2.0), (list(histogram.buckets()), histogram.total))

    def test_merge_sums_bucket_counts_and_totals(self) -> None:
        histogram, other = Histogram(1, 2, 1), Histogram(1, 2, 1)
        histogram.add(0.5)
        other.add(3)
        histogram.merge(other)
        self.assertEqual(([(1, 1), (inf, 2)], 3.5), (list(histogram.buckets()), histogram.total))
