"""The slices in which the space usage of a prefix is measured."""

from twisted.trial.unittest import SynchronousTestCase

from tests.mvcc.stores import Stack, run
from twistedetcd.util.intervals import Intervals
from twistedetcd.util.work import run_to_completion

MEBIBYTE = 1024 * 1024


def measure_usage(keys, value_bytes):
    """Put each of ``keys``, and return the work that measures them."""
    stack, everything = Stack(), Intervals()
    everything.add(b"", None)
    for key in keys:
        transaction = stack.store.write()
        transaction.put(key, bytes(value_bytes), 0)
        transaction.end()
    return stack.store.inspect(everything).usage(b"", 1, 10)


class UsageSliceTests(SynchronousTestCase):
    def test_slice_reads_less_than_a_mebibyte_of_large_values(self):
        count, value_bytes = 512, 16 * 1024
        for keys in ([b"%d" % number for number in range(count)], [b"overwritten"] * count):
            self.assertGreater(run(measure_usage(keys, value_bytes)), count * value_bytes // MEBIBYTE)
            total = run_to_completion(measure_usage(keys, value_bytes)).total
            self.assertEqual(count, (total.live_bytes + total.history_bytes) // value_bytes)

    def test_values_of_a_kilobyte_take_no_more_slices_than_empty_ones(self):
        keys = [b"%d" % number for number in range(2000)]
        self.assertEqual(run(measure_usage(keys, 0)), run(measure_usage(keys, 1000)))
