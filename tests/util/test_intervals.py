"""Sets of keys made of ranges."""

import itertools
import random

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.util.intervals import Intervals

KEYS = [bytes(key) for size in (1, 2) for key in itertools.product(b"\0ab\xff", repeat=size)]


class IntervalsTests(SynchronousTestCase):
    def test_membership_matches_a_plain_set_after_random_changes(self) -> None:
        rng = random.Random(1)
        for _ in range(200):
            intervals, model = Intervals(), set[bytes]()
            for _ in range(12):
                key, end = rng.choice(KEYS), rng.choice([*KEYS, None])
                if rng.random() < 0.3:
                    intervals.remove(key)
                    model.discard(key)
                else:
                    intervals.add(key, end)
                    model.update(each for each in KEYS if key <= each and (end is None or each < end))
                self.assertEqual(model, {each for each in KEYS if each in intervals})

    def test_overlapping_or_adjacent_intervals_are_merged(self) -> None:
        """Inverted and empty intervals are ignored."""
        intervals = Intervals()
        for start, end in ((b"d", b"e"), (b"a", b"b"), (b"b", b"c"), (b"z", b"a"), (b"x", b"x")):
            intervals.add(start, end)
        self.assertEqual([(b"a", b"c"), (b"d", b"e")], intervals.items())
        intervals.add(b"aa", b"dd")
        self.assertEqual([(b"a", b"e")], intervals.items())
        intervals.add(b"c", None)
        self.assertEqual([(b"a", None)], intervals.items())

    def test_update_adds_all_intervals_of_another_set(self) -> None:
        intervals, other = Intervals(), Intervals()
        intervals.add(b"a", b"c")
        other.add(b"b", b"d")
        other.add(b"x", None)
        intervals.update(other)
        self.assertEqual([(b"a", b"d"), (b"x", None)], intervals.items())

    def test_range_is_covered_only_if_inside_one_merged_interval(self) -> None:
        intervals = Intervals()
        for start, end in ((b"a", b"c"), (b"c", b"e"), (b"g", b"h"), (b"x", None)):
            intervals.add(start, end)
        for start, end in ((b"a", b"e"), (b"b", b"d"), (b"g", b"h"), (b"x", b"z"), (b"y", None)):
            self.assertTrue(intervals.covers(start, end), (start, end))
        for start, end in ((b"a", b"f"), (b"d", b"h"), (b"e", b"f"), (b"", b"a"), (b"g", None), (b"h", b"i")):
            self.assertFalse(intervals.covers(start, end), (start, end))
        self.assertFalse(Intervals().covers(b"a", b"b"))

    def test_gaps_are_the_complement_of_the_intervals(self) -> None:
        intervals = Intervals()
        self.assertEqual([(b"", None)], list(intervals.gaps()))
        intervals.add(b"b", b"c")
        intervals.add(b"d", b"e")
        self.assertEqual([(b"", b"b"), (b"c", b"d"), (b"e", None)], list(intervals.gaps()))
        intervals.add(b"", b"a")
        intervals.add(b"e", None)
        self.assertEqual([(b"a", b"b"), (b"c", b"d")], list(intervals.gaps()))
