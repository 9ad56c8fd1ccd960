"""From the files of a target to its timelines and histories."""

from copy import copy
from itertools import product
from unittest.mock import Mock

from tests.backup.timelines import FilesCase, entry, find_histories
from twistedetcd.backup.catalog import Timeline, find_timelines
from twistedetcd.backup.names import CHECKSUM_SUFFIX
from twistedetcd.errors import BackupError


class TimelineTests(FilesCase):
    def test_path_gives_the_ids_and_the_top_of_the_target(self):
        for directory, expected in {
            "x/y/c/m/t/": ("x/y/", "c", "m", "t"),
            "c/m/t/": ("", "c", "m", "t"),
            "m/t/": (None, "-", "m", "t"),
            "": (None, "-", "-", "."),
        }.items():
            one = Timeline(self.target, directory, ())
            self.assertEqual(expected, (one.target_root, one.cluster_id, one.member_id, one.id))
            self.assertEqual((0, 0), (one.last_index, one.highest_revision))

    def test_every_range_of_entries_is_read_once_from_overlapping_segments(self):
        files = self.new().log("ppp").log("").log("pp")
        files.index -= 1
        timeline = files.log("ppp").timeline
        for after, last in product(range(1000, 1008), repeat=2):
            self.assertEqual(
                list(range(after + 1, last + 1)), [one.index for one, _ in timeline.read_entries(after, last)]
            )

    def test_segments_outside_a_range_are_not_read(self):
        timeline = self.new().log("ppp").damage().log("p").log("p").damage().timeline
        self.assertEqual([(entry(1004, "p"), 1010)], list(timeline.read_entries(1003, 1004)))

    def test_replay_stops_at_a_lost_segment_and_names_it(self):
        for position, letters in product((1, 2, 3, 4), ("p", "")):
            files = self.new().snapshot()
            for _ in range(5):
                files.log(letters)
            self.assertTrue(files.timeline.is_linked_to_end(*files.snapshots))
            lost = files.segments[position]
            timeline = files.delete(lost.name).timeline
            self.assertEqual([one for one in files.segments if one != lost], timeline.segments)
            self.assertFalse(timeline.is_linked_to_end(*files.snapshots))
            error = self.assertRaises(BackupError, timeline.check_no_lost_segment, *files.snapshots)
            self.assertRegex(str(error), f"^segment {lost.sequence} of .*{lost.digest}")

    def test_gap_is_no_lost_segment_and_needs_no_download(self):
        files = self.new().snapshot().skip("p").log("p").damage()
        files.timeline.check_no_lost_segment(*files.snapshots)
        self.assertFalse(files.timeline.is_linked_to_end(*files.snapshots))

    def test_segment_that_a_listing_has_missed_is_found_by_a_second_one(self):
        for first, count in product(range(4), (3, 4, 5)):
            files = self.new()
            for _ in range(first + count):
                files.log("p")
            names = [one.name for one in files.segments[first:]]
            for listed in names, names[:1] + names[2:]:
                target = Mock(names=Mock(side_effect=[listed, names]))
                self.assertEqual(files.segments[first:], find_timelines(target)[0].segments)
                self.assertEqual(1 if listed is names else 2, target.names.call_count)

    def test_only_a_verified_snapshot_after_the_last_segment_shows_an_interruption(self):
        files = self.new().snapshot(is_linked=False).log("p").snapshot(is_linked=False)
        files.timeline.check_no_later_snapshot()
        self.assertRaises(
            BackupError, files.skip("p").snapshot(is_linked=False).timeline.check_no_later_snapshot
        )
        files.delete(files.snapshots[-1].name + CHECKSUM_SUFFIX).timeline.check_no_later_snapshot()

    def test_segment_with_the_content_of_another_is_damaged(self):
        files = self.new().log("p")
        for skipped, letter in product(("", "-"), "ql-m"):
            other = self.new("b").skip(skipped).log(letter)
            files.write(files.segments[0].name, *self.target.read(other.directory + other.segments[0].name))
            self.assertRaises(BackupError, files.timeline.read_segment, files.segments[0])

    def test_branch_is_a_timeline_only_if_it_contradicts_or_extends_the_main_path(self):
        for letters, is_timeline in ("pp", False), ("ppp", False), ("qp", True), ("pq", True), ("pppp", True):
            main = self.new().snapshot().log("p")
            branch = copy(main).log(letters)
            main.log("p").log("p").log("p")
            timelines = find_timelines(self.target)
            expected = ["a", f"a.{branch.segments[-1].digest[:8]}"] if is_timeline else ["a"]
            self.assertEqual(expected, [one.id for one in timelines])
            self.assertEqual(expected, [one.list_again().id for one in timelines])
            self.assertEqual(main.segments, timelines[0].segments)

    def test_unreadable_branch_is_a_timeline(self):
        main = self.new().snapshot()
        copy(main).log("pp").damage()
        main.log("p").log("p")
        self.assertEqual(2, len(find_timelines(self.target)))

    def test_shorter_or_deeper_directory_is_the_copy(self):
        for cluster_id, timeline_id, letters in (
            ("c0", "a", "p"),
            ("c1", "a", "pp"),
            ("c2", "a", "p"),
            ("x/c1", "b", "ppp"),
        ):
            self.new(timeline_id, cluster_id=cluster_id).log(letters)
        self.assertEqual(
            ["c1/m1/a/"], [one.directory for one in find_timelines(self.target) if not one.is_copy]
        )

    def test_timelines_are_ordered_by_their_newest_snapshot(self):
        self.new("a").snapshot(1).snapshot(2).snapshot(9)
        self.new("b").snapshot(5)
        self.new("c").log("p")
        self.new("d").snapshot(is_linked=False)
        self.assertEqual(["c", "b", "a"], [one.id for one in find_timelines(self.target)])


class GroupingTests(FilesCase):
    def groups(self):
        return [
            "".join(one.timeline.id for one in history.timelines)
            for history in find_histories(self.target, lambda _: None)
        ]

    def test_without_records_only_the_last_request_shows_a_common_history(self):
        self.new("a").snapshot().log("p").damage().log("pp--p")
        for extend, is_same in (
            (lambda files: files, True),
            (lambda files: files.log("p").log("-").log("-").snapshot(), True),
            (lambda files: files.log("q"), False),
            (lambda files: files.skip("p").snapshot(), False),
            (lambda files: files.skip("p").log("-"), False),
            (lambda files: files.log("p").skip("-").log("-"), False),
            (lambda files: files.log("").damage(), False),
        ):
            extend(self.new("b").snapshot().log("pp"))
            self.assertEqual(["ab"] if is_same else ["a", "b"], self.groups())

    def test_damage_or_a_gap_does_not_contradict_the_records(self):
        self.new("b").record().snapshot().log("pp")
        self.new("a").record().snapshot().log("pp").damage().log("p")
        self.assertEqual(["ab"], self.groups())
        self.new("a").record().snapshot().log("p").skip("p").snapshot().log("p")
        self.assertEqual(["ab"], self.groups())

    def test_higher_revision_at_a_lower_index_contradicts_the_records(self):
        self.new("a").record().skip("p---").snapshot()
        for letters, groups in ("-", ["ab"]), ("p", ["ab"]), ("pp", ["a", "b"]):
            self.new("b").record().skip(letters).snapshot()
            self.assertEqual(groups, self.groups())

    def test_member_that_has_a_shorter_log_over_a_minute_later_was_rolled_back(self):
        self.new("a").record().skip("--").snapshot(70_000)
        for letters, end_ms, count in (
            ("-", 9000, 1),
            ("-", 130_000, 1),
            ("-", 130_001, 2),
            ("--", 130_001, 1),
        ):
            self.new("b").record().snapshot().log("", 1000, 2000).log(letters, 2000, end_ms)
            self.assertEqual(count, len(self.groups()), (letters, end_ms))

    def test_member_that_begins_below_an_index_that_it_had_passed_was_rolled_back(self):
        self.new("b").record().skip("--").snapshot(5000)
        for skipped, start_ms, count in (
            ("-", 6000, 1),
            ("-", 7000, 1),
            ("-", 7001, 2),
            ("--", 7001, 1),
            ("---", 7001, 1),
        ):
            self.new("a").record().skip(skipped).snapshot(start_ms).log("---", start_ms, 9000)
            self.assertEqual(count, len(self.groups()), (skipped, start_ms))

    def test_timeline_that_restores_furthest_comes_first(self):
        self.new("a").record().log("-" * 9)
        self.new("b").record().snapshot().log("---")
        self.new("c").record().snapshot().skip("--").snapshot().skip("--").snapshot()
        self.assertEqual(["cba"], self.groups())

    def test_lineage_has_the_newest_name_first_and_then_the_ancestors(self):
        self.new().record("x", time_ms=1, ancestor_ids=("parent",)).record("y", time_ms=2).snapshot()
        self.assertEqual(("y", "x", "parent"), find_histories(self.target, self.fail)[0].lineage_ids)
