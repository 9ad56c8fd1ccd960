"""From the files of a history to the plan of a restore."""

from itertools import product

from tests.backup.timelines import FilesCase, history_of
from twistedetcd.backup.names import SnapshotFile
from twistedetcd.backup.planning import RestorePoint, plan_restores
from twistedetcd.backup.replay import ReplayGoal
from twistedetcd.errors import BackupError
from twistedetcd.server.revisions.revision_times import RevisionSample


class PlanCase(FilesCase):
    def plans(self, *timelines, **point):
        self.warnings = []
        ways = plan_restores(history_of(*timelines), RestorePoint(**point), self.warnings.append)
        return {coverage.timeline.id: plan for coverage, plan in ways}

    def refusal(self, *timelines, **point):
        return str(self.assertRaises(BackupError, self.plans, *timelines, **point))


class SingleTimelineTests(PlanCase):
    def test_time_includes_the_entries_that_were_learned_by_then(self):
        files = self.new().snapshot().log("ppp", 1000, 2000)
        for time_ms, index in (1000, 1000), (1019, 1001), (1020, 1002), (2000, 1003):
            plan = self.plans(files, time_ms=time_ms)["a"]
            self.assertEqual((files.snapshots, ReplayGoal(index), time_ms, False), plan)
            self.assertEqual([], self.warnings)

    def test_time_after_the_end_is_refused_with_the_nearest_point(self):
        files = self.new().snapshot().log("p", 1000, 2000)
        self.assertRegex(
            self.refusal(files, time_ms=2001), r"^the backup ends at (\S+02.000Z); .* is --to=\1$"
        )

    def test_undated_entry_or_snapshot_does_not_extend_the_backup(self):
        for add in (lambda files: files.log("p", 4990)), (lambda files: files.skip("p").snapshot(5000)):
            files = add(self.new().snapshot().log("p", 1000, 2000))
            for time_ms in 4999, 5001:
                self.assertRegex(self.refusal(files, time_ms=time_ms), "nearest .* is --to=.*02.000Z$")

    def test_refusal_names_its_cause_and_the_nearest_points(self):
        files = self.new()
        for start_ms in 1000, 3000, 5000, 7000:
            files.skip("pp").snapshot(start_ms).log("p", start_ms, start_ms + 500)
        self.assertRegex(self.refusal(files, revision=501), "^the backup begins after .* is --to=502$")
        self.assertRegex(self.refusal(files, revision=507), "entry 1006; .* are --to=506 and --to=508$")
        self.assertRegex(self.refusal(files, revision=513), "^the backup ends before .* is --to=512$")
        self.assertRegex(self.refusal(files, time_ms=999), "begins after .* is --to=.*01.000Z$")
        self.assertRegex(self.refusal(files, time_ms=4000), "is unknown.*03.500Z and --to=.*05.000Z$")

    def test_time_that_the_clock_has_shown_twice_is_refused(self):
        files = self.new().snapshot().log("p", 1000, 3000).log("p", 2000, 4000)
        for time_ms in 2000, 2500, 3000:
            self.assertIn("more than once", self.refusal(files, time_ms=time_ms))
        self.assertEqual(1001, self.plans(files, time_ms=1999)["a"].goal.last_index)
        self.assertEqual(1002, self.plans(files, time_ms=3001)["a"].goal.last_index)

    def test_time_in_a_span_with_missing_entries_is_refused(self):
        files = self.new().snapshot().log("p").skip("p").log("p", 1000, 2000, start_index=1000)
        self.assertIn("gap after log entry 1001", self.refusal(files, time_ms=1500))

    def test_revision_is_replayed_from_the_newest_snapshot_through_the_segment_that_exceeds_it(self):
        files = self.new().snapshot().log("p").snapshot().log("p").log("l").log("lp").snapshot().log("p")
        plan = self.plans(files, revision=502)["a"]
        self.assertEqual((files.snapshots[1::-1], ReplayGoal(1005, revision_max=502), 0, False), plan)

    def test_damage_right_after_a_revision_gives_its_keys_with_a_warning(self):
        files = self.new().snapshot().log("p").log("l").damage().log("p")
        self.assertEqual(1001, self.plans(files, revision=501)["a"].goal.last_index)
        self.assertIn("interrupted at revision 501", self.warnings[0])

    def test_goal_with_a_revision_also_needs_its_first_index(self):
        goal = ReplayGoal(revision=500, index_min=1000)
        for index, revision in product((999, 1000, 1001), (499, 500, 501)):
            self.assertEqual(index != 999 and revision != 499, goal.is_reached_at(index, revision))
            is_passed = goal.may_be_passed_by(SnapshotFile(index, revision, 0))
            self.assertEqual(index == 1001 and revision != 499, is_passed)


class SeveralTimelinesTests(PlanCase):
    def setUp(self):
        super().setUp()
        self.short = self.new("short").snapshot().log("p", 1000, 2000)

    def test_shorter_timeline_is_an_alternative_only_if_it_is_known_to_lack_no_change(self):
        for extend, is_alternative in (
            (lambda files: files.log("-m"), True),
            (lambda files: files.log("-l"), False),
            (lambda files: files.log("-").damage(), False),
            (lambda files: files.skip("-").snapshot(), False),
            (lambda files: files.skip("-").snapshot().log("-"), False),
        ):
            longer = extend(self.new().snapshot().log("p", 1000, 2000))
            self.assertEqual(
                ["a", "short"] if is_alternative else ["a"], list(self.plans(longer, self.short))
            )

    def test_unrestorable_changes_are_dropped_only_within_thirty_seconds(self):
        for end_ms in 3000, 32_000:
            longer = self.new().log("pp", 1000, end_ms)
            self.assertEqual(["short"], list(self.plans(self.short, longer)))
            self.assertIn("up to revision 502", self.warnings[0])
        for time_ms in 31_999, 32_001:
            self.assertRegex(self.refusal(self.short, longer, time_ms=time_ms), "short: the backup ends at")
        self.assertIn("before the others", self.refusal(self.short, self.new().log("pp", 1000, 32_001)))

    def test_member_that_has_only_joined_blocks_nothing_whatever_its_clock_shows(self):
        def joined(skipped, logged):
            return self.new().skip("p" + skipped).log(logged, 90_000, 99_000)

        for skipped in "m", "mmmmmm":
            self.assertEqual(["short"], list(self.plans(self.short, joined(skipped, "m-"))))
        for skipped, logged in ("mmmmmmm", "m-"), ("p", "-"), ("m", "l"):
            self.assertIn("before the others", self.refusal(self.short, joined(skipped, logged)))
        self.assertIn("before the others", self.refusal(self.short, joined("m", "-").damage()))

    def test_own_clock_is_preferred_to_samples_and_both_to_a_timeline_that_has_ended(self):
        sampled = self.new("sampled").snapshot().log("", 1000, 1001).log("p")
        sampled.log("", 8000, 9000, non_key_change_index=0, leader_samples=[RevisionSample(501, 1500, 7000)])
        plans = self.plans(self.short, sampled, self.new().snapshot().log("p", 1000, 9000), time_ms=5000)
        self.assertEqual(["a", "sampled"], list(plans))
        self.assertEqual(ReplayGoal(revision=501, index_min=1000), plans["sampled"].goal)
        self.assertEqual([], self.warnings)
