"""Which times and revisions the files of a timeline can restore."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.backup.timelines import FilesCase, entry
from twistedetcd.backup.coverage import DatedPeriod, subtract_intervals
from twistedetcd.backup.names import CHECKSUM_SUFFIX, SegmentFile, SnapshotFile
from twistedetcd.backup.segments import Segment, encode_segment
from twistedetcd.server.revisions.revision_times import RevisionSample


class IntervalTests(SynchronousTestCase):
    def test_subtraction_agrees_with_sets(self):
        def points(intervals):
            return {at for first, last in intervals for at in range(first, last + 1)}

        random = Random(1)
        for _ in range(300):
            starts = [random.randrange(300, 330) for _ in range(7)]
            intervals = [(at, at + random.randrange(-1, 6)) for at in starts]
            left = points(intervals[:5]) - points(intervals[5:])
            firsts, lasts = (sorted(at for at in left if at + step not in left) for step in (-1, 1))
            self.assertEqual(
                list(zip(firsts, lasts, strict=True)), subtract_intervals(intervals[:5], intervals[5:])
            )


class OutageTests(FilesCase):
    """The member is out of date from 2002 to 19,999 ms, and misses entries 1002 to 1004."""

    def inferred(self, *samples, non_key_change_index=900, change_index=1004, resumes_ms=20_000):
        files = self.new().snapshot().log("p", 1000, 2001).log("ppp", resumes_ms)
        files.log(
            "",
            resumes_ms,
            30_000,
            change_index=change_index,
            non_key_change_index=non_key_change_index,
            leader_samples=[RevisionSample(*one) for one in samples],
        )
        return files.coverage.periods[1:-1]

    def test_outage_without_changes_is_covered(self):
        for index in 900, 1001:
            self.assertEqual([DatedPeriod(2002, 19_999, 1001, 1001)], self.inferred(change_index=index))
        self.assertEqual([], self.inferred(change_index=1002))
        self.assertEqual(
            [DatedPeriod(2002, 2002, 1001, 1001)], self.inferred(change_index=0, resumes_ms=2003)
        )
        self.assertEqual([], self.inferred(change_index=0, resumes_ms=2002))

    def test_sample_of_the_leader_dates_its_revision_until_the_next_or_for_three_intervals(self):
        samples = (501, 1500, 3000), (502, 3500, 4000), (503, 4501, 5000), (504, 9000, 19_500)
        expected = [(2002, 3599, 501), (3600, 4600, 502), (4601, 6500, 503), (9100, 19_999, 504)]
        for index in 900, 1001:
            self.assertEqual(
                [DatedPeriod(first, last, 1001, 1004, revision) for first, last, revision in expected],
                self.inferred(*samples, non_key_change_index=index),
            )

    def test_after_other_changes_a_sample_counts_only_shortly_after_the_previous_one(self):
        samples = (
            (501, 1500, 3000),
            (502, 3500, 6000),
            (503, 7400, 9000),
            (504, 9500, 12_000),
            (505, 15_000, 16_000),
        )
        periods = self.inferred(*samples, non_key_change_index=1002)
        self.assertEqual([(3600, 4500), (7500, 7500), (9600, 10_500)], [one[:2] for one in periods])

    def test_sample_of_a_revision_before_the_outage_is_ignored(self):
        self.assertEqual([], self.inferred((500, 3000, 4000)))


class CoverageTests(FilesCase):
    def test_consecutive_spans_do_not_overlap(self):
        files = self.new().snapshot().log("p", 1000, 2001).log("pp", 2001, 3000).log("p")
        coverage = files.coverage
        self.assertEqual(
            [DatedPeriod(1000, 2001, 1000, 1001), DatedPeriod(2002, 3000, 1001, 1003)], coverage.periods
        )
        self.assertEqual([1001, 1002, 1003], list(filter(coverage.is_entry_dated, range(998, 1006))))
        self.assertEqual([(files.snapshots, 1004, 504, [(1000, 3000)])], coverage.ranges)

    def test_each_gap_begins_a_range_and_the_last_range_ends_the_backup(self):
        files = self.new()
        for start_ms in 1000, 3000, 5000:
            files.snapshot(start_ms).log("p", start_ms, start_ms + 500).snapshot(start_ms + 500).skip("p")
        coverage = files.log("p", 7000, 8000).coverage
        self.assertEqual(
            [(500, 501), (502, 503), (504, 505)],
            [(one.first_revision, one.last_revision) for one in coverage.ranges],
        )
        self.assertEqual(
            [[(1000, 1500)], [(3000, 3500)], [(5000, 5500)]], [one.times for one in coverage.ranges]
        )
        self.assertEqual(5500, coverage.end_ms)
        self.assertEqual(8000, coverage.last_activity_ms)

    def test_range_continues_through_a_snapshot_that_follows_a_lost_idle_segment(self):
        files = self.new().snapshot().log("p").log("").snapshot().log("p")
        [restorable] = files.delete(files.segments[2].name).coverage.ranges
        self.assertEqual((500, 502), (restorable.first_revision, restorable.last_revision))

    def test_snapshot_of_format_1_is_continued_by_the_first_segment_of_format_2(self):
        files, one_put = self.new(), "p"
        # Without a digest, the name is that of format 1.
        snapshot = SnapshotFile(last_index=files.index, revision=files.revision, time_ms=1, digest="")
        files.write(snapshot.name).write(snapshot.name + CHECKSUM_SUFFIX)
        files.log(one_put)
        self.assertEqual(snapshot.revision + 1, files.coverage.ranges[0].last_revision)

    def test_backup_without_spans_ends_with_its_last_snapshot(self):
        files = self.new().log("p")
        self.assertEqual((0, 0), (files.coverage.end_ms, files.coverage.last_activity_ms))
        files.snapshot(1).skip("p").snapshot(2).skip("p").snapshot(3).snapshot(4).snapshot(5)
        self.assertEqual(5, files.coverage.end_ms)

    def test_range_that_begins_within_a_span_begins_when_its_entry_was_learned(self):
        files = self.new().log("p", 500, 1000).log("ppppp", 1000, 2000)
        files.index = 1004
        self.assertEqual([(1030, 2000)], files.snapshot().coverage.ranges[0].times)
        self.assertEqual([], files.damage(1).coverage.ranges[0].times)
        self.assertIn("is damaged", files.warnings[0])

    def test_clock_that_is_set_back_makes_repeated_and_inferred_times_unusable(self):
        files = self.new().snapshot().log("p", 1000, 1500).log("p", 1800, 2000).log("p", 8000, 9000)
        coverage = files.log("p", 3000, 4000).log("p", 4000, 9500).coverage
        self.assertEqual([(8000, 9000)], coverage.ambiguous_times)
        self.assertEqual([(1000, 2000), (3000, 7999), (9001, 9500)], coverage.ranges[0].times)

    def test_window_is_that_of_the_last_record_if_all_are_intact(self):
        files = (
            self.new().snapshot().record(window_seconds=5).record(window_seconds=6).record(window_seconds=7)
        )
        self.assertEqual(7, files.coverage.window_seconds)
        self.assertEqual(0, files.write(files.timeline.record_names[0]).coverage.window_seconds)

    def test_format_1_is_dated_from_each_snapshot_to_the_next_or_to_its_last_entry(self):
        files = self.new()
        for index, time_ms in (1000, 1000), (1003, 4000), (1020, 90_000):
            name = SnapshotFile(index, index - 500, time_ms).name
            files.write(name).write(name + CHECKSUM_SUFFIX)
        for first in 1001, 1004, 1007, 1010:
            indexes = range(first, first + 3)
            segment = Segment(
                first, [entry(at, "p") for at in indexes], [1000 * (at - 1000) for at in indexes], first - 498
            )
            files.write(SegmentFile(0, first, first + 2).name, encode_segment(segment))
        expected = (1000, 3999, 1000, 1003), (4000, 12_000, 1003, 1012), (90_000, 90_000, 1020, 1020)
        self.assertEqual([DatedPeriod(*one, is_confirmed=False) for one in expected], files.coverage.periods)
        self.assertEqual([512, 520], [one.last_revision for one in files.coverage.ranges])
        files.write(SegmentFile(0, 1010, 1012).name)
        self.assertEqual(509, files.coverage.ranges[0].last_revision)
