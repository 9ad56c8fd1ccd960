"""Which files and timelines expire."""

from pathlib import Path

from tests.backup.timelines import FilesCase, history_of
from twistedetcd.backup.catalog import Timeline
from twistedetcd.backup.names import CHECKSUM_SUFFIX, SegmentFile, SnapshotFile
from twistedetcd.backup.retention import (
    RetentionPolicy,
    abandoned_snapshots,
    expired_file_names,
    expired_timelines,
    timeline_file_names,
)


class TimelineExpiryTests(FilesCase):
    def expires(
        self, entries="p", member="m1", windows=(100, 100), now_ms=900_000, removed=(), own_end_ms=8000
    ):
        old = self.new("old", member_id=member).record(window_seconds=windows[0]).snapshot(time_ms=1000)
        old.log(letters=entries, start_ms=1000, end_ms=5000)
        own = self.new("own").record(window_seconds=windows[1]).snapshot(time_ms=1000)
        own.log(letters="pp", start_ms=1000, end_ms=own_end_ms)
        expired = expired_timelines(history_of(own, old), own.coverage, removed.__contains__, now_ms)
        self.assertIn(ids := [one.id for one in expired], ([], ["old"]))
        return bool(ids)

    def test_timeline_with_later_entries_stays(self):
        self.assertEqual([True, True, False], [self.expires(entries) for entries in ("p", "pp", "pp-")])

    def test_timeline_stays_if_the_member_has_passed_it_only_after_a_gap(self):
        old = self.new("old").record(window_seconds=1).snapshot(time_ms=1000).log(letters="pp")
        own = self.new("own").record(window_seconds=1).snapshot(time_ms=2000).skip("pp").log(letters="p")

        def expired_ids():
            expired = expired_timelines(history_of(own, old), own.coverage, is_removed=bool, now_ms=900_000)
            return [one.id for one in expired]

        self.assertEqual([], expired_ids())
        own.snapshot(time_ms=3000)
        self.assertEqual(["old"], expired_ids())

    def test_timeline_stays_for_the_longer_window(self):
        for windows in (100, 300), (300, 100):
            for now_ms in 9000, 305_000, 305_001:
                self.assertEqual(now_ms > 305_000, self.expires(windows=windows, now_ms=now_ms))

    def test_timeline_stays_if_either_window_is_unknown(self):
        self.assertFalse(self.expires(windows=(0, 100)) or self.expires(windows=(100, 0)))

    def test_timeline_stays_until_its_member_is_removed_or_has_a_later_one(self):
        self.assertFalse(self.expires(member="m0") or self.expires(member="m2"))
        self.assertFalse(self.expires(own_end_ms=5000) or self.expires(own_end_ms=4000))
        self.assertTrue(self.expires(member="m2", removed=("m1", "m2")))

    def test_live_timeline_stays_although_a_clock_dates_its_shorter_predecessor_later(self):
        def timeline(name, member, letters, end_ms):
            files = self.new(name, member_id=member).record(window_seconds=1).snapshot(time_ms=1000)
            return files.log(letters=letters, start_ms=1000, end_ms=end_ms)

        own, live = timeline("own", "m1", "ppp", 8000), timeline("live", "m2", "ppp", 4000)
        history = history_of(own, live, timeline("earlier", "m2", "p", 5000))
        self.assertEqual([], list(expired_timelines(history, own.coverage, lambda _: False, 900_000)))

    def test_copy_stays(self):
        old, own = (self.new(name).record(window_seconds=1).snapshot() for name in "za")
        history = history_of(old, own)
        for is_copy in False, True:
            history.timelines[0].timeline.is_copy = is_copy
            self.assertEqual(is_copy, not list(expired_timelines(history, own.coverage, bool, 900_000)))


class FileExpiryTests(FilesCase):
    def kept_seconds(self, seconds, count, gaps=()):
        files = self.new()
        for second in seconds:
            (files.skip("p") if second in gaps else files.log("p")).snapshot(time_ms=round(1000 * second))
        policy = RetentionPolicy(interval_seconds=100, snapshot_count=count)
        kept = policy.select_snapshots(files.timeline, files.snapshots)
        return [one.time_ms / 1000 for one in kept]

    def test_snapshot_counts_as_scheduled_from_five_percent_before_its_time(self):
        self.assertEqual([100, 195], self.kept_seconds([0, 100, 195], count=1))
        self.assertEqual([0, 100, 194.999], self.kept_seconds([0, 100, 194.999], count=1))
        self.assertEqual([300, 400, 410], self.kept_seconds([100, 200, 210, 300, 400, 410], count=1))

    def test_snapshots_span_the_whole_window_right_after_a_new_one(self):
        for count in (1, 2, 8):
            kept = self.kept_seconds(range(0, 1200, 100), count=count)
            self.assertEqual(100 * count, kept[-1] - kept[0])

    def test_at_most_two_extra_snapshots_stay(self):
        self.assertEqual([1, 5, 6], self.kept_seconds(range(1, 7), count=9))
        self.assertEqual([1, 6], self.kept_seconds(range(1, 7), count=1))

    def test_space_for_the_count_plus_four_snapshots_leaves_room_for_an_upload(self):
        for count in (1, 2, 3, 8):
            self.assertLess(len(self.kept_seconds(range(0, 1200, 25), count=count)), count + 4)

    def test_extra_snapshot_whose_loss_costs_the_least_time_goes_first(self):
        for seconds, gaps, dropped in (
            ([1, 10, 12, 60], (10, 60), 12),
            ([1, 10, 50, 60], (50, 60), 10),
            ([1, 30, 33, 60], (30, 33), 30),
            ([1, 30, 58, 60], (30, 58), 58),
            ([1, 2, 5, 60], (2, 5), 2),
        ):
            self.assertEqual({dropped}, set(seconds) - set(self.kept_seconds(seconds, count=3, gaps=gaps)))

    def test_only_files_before_the_oldest_kept_snapshot_expire(self):
        files = self.new().log("p").snapshot().log("p").snapshot().log("p").snapshot().write("latest")
        first, *kept = files.snapshots
        self.assertEqual([], list(expired_file_names(files.timeline, files.snapshots)))
        expected = [
            first.name + CHECKSUM_SUFFIX,
            first.name,
            *(one.name for one in files.segments[:3]),
            "latest",
        ]
        self.assertEqual(expected, list(expired_file_names(files.timeline, kept)))
        for name in expected[:3]:  # An interrupted deletion is resumed.
            files.delete(name)
        self.assertEqual(expected[3:], list(expired_file_names(files.timeline, kept)))

    def test_entries_that_were_archived_during_the_upload_of_a_snapshot_stay(self):
        files = self.new().snapshot().log("p").log("pp")
        files.index -= 1
        files.snapshot().skip("-").log("p").snapshot()
        expired = list(expired_file_names(files.timeline, files.snapshots[1:]))
        self.assertEqual([one.name for one in files.segments[:2]], expired[2:])

    def test_segments_of_format_1_expire_up_to_the_kept_snapshot(self):
        snapshots = [SnapshotFile(index, 1, 1) for index in (1000, 1004, 1006)]
        segments = [SegmentFile(0, first, first + 1).name for first in (1001, 1003, 1005)]
        names = [one.name + suffix for one in snapshots for suffix in (CHECKSUM_SUFFIX, "")]
        timeline = Timeline(self.target, "", [*names, *segments, "latest"])
        self.assertEqual(names[:2] + segments[:2], list(expired_file_names(timeline, snapshots[1:])))

    def test_best_abandoned_snapshot_is_spared_until_there_is_a_linked_one(self):
        files = self.new()
        for _ in range(3):
            files.skip("p").snapshot(is_linked=False)
        old, best, unverified = files.snapshots
        files.delete(unverified.name + CHECKSUM_SUFFIX)
        self.assertEqual([old, unverified], abandoned_snapshots(files.timeline))
        self.assertEqual([old, best, unverified], abandoned_snapshots(files.skip("p").snapshot().timeline))

    def test_timeline_is_deleted_from_its_snapshots_to_its_records_without_foreign_files(self):
        files = self.new().record().snapshot().write("notes.txt").write("x.log.part")
        suffixes = [Path(name).suffix for name in timeline_file_names(files.timeline)]
        self.assertEqual([".sha256", ".db", ".part", ".log", ".json"], suffixes)
