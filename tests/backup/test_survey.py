"""From the files of a target to the facts that decide a restore."""

from dataclasses import replace
from io import BytesIO
from unittest.mock import Mock, patch

from tests.backup.timelines import FilesCase, our_record
from tests.disk.harness import CONFIG
from twistedetcd.backup.coverage import format_time
from twistedetcd.backup.listings import ChainEnd, ChainStatus, list_whole_target
from twistedetcd.backup.names import CHECKSUM_SUFFIX
from twistedetcd.backup.records import write_restore_record
from twistedetcd.backup.restore_advice import describe_extent
from twistedetcd.backup.restore_decision import Action, Reason, Situation, decide
from twistedetcd.backup.survey import requested_point, survey_target


class SurveyTests(FilesCase):
    def survey(self, point="latest"):
        return survey_target(replace(CONFIG, restore_if_empty=point), self.target)

    def facts(self, point="latest"):
        [history] = self.survey(point).facts.histories
        return history

    def reason(self):
        return decide(Situation(target=self.survey().facts)).reason

    def test_history_has_the_furthest_values_of_its_timelines(self):
        self.new("short").record(time_ms=9000).snapshot().log("p", 1000, 2000)
        self.new("long", "m2").record(time_ms=700).snapshot().log("p", 1000, 2000).log("pp", 2000, 3000)
        facts = self.facts()
        self.assertEqual(("long", "short"), facts.timeline_ids)
        self.assertEqual({"long": 3, "short": 2}, facts.upload_counts)
        self.assertEqual(503, facts.highest_revision)
        self.assertEqual(3000, facts.end_ms)
        self.assertEqual(9000, facts.last_activity_ms)
        self.assertEqual(700, facts.start.time_ms)
        self.assertFalse(facts.damage or facts.obstacle or facts.has_damaged_record)
        [plans] = self.survey().plans.values()
        self.assertEqual([1003], [plan.goal.last_index for _, plan in plans.ways])

    def test_history_is_ours_only_with_our_token_and_seeds(self):
        for fields in {}, {"token": "a"}, {"token": "z"}, {"seed_urls": ("http://other:1",)}:
            self.new().record(**fields).snapshot()
            self.assertEqual(not fields, self.facts().is_ours)
            self.assertEqual(not fields, bool(self.survey().plans))

    def test_one_timeline_with_our_token_and_one_with_a_snapshot_are_enough(self):
        self.new().record(token="other").snapshot().log("p")
        self.new("b", "m2").record().log("p")
        self.assertIsNone(self.reason())

    def test_history_that_has_lost_its_snapshot_does_not_give_way_to_its_parent(self):
        self.new().record("parent").snapshot()
        child = self.new("b").record("child", ancestor_ids=("parent",), time_ms=5000, first_revision=500)
        name = child.snapshot(6000).log("-").snapshots[0].name
        self.assertEqual({"child"}, Situation(target=self.survey().facts).chosen.ids)
        child.delete(name).delete(name + CHECKSUM_SUFFIX)
        self.assertIs(Reason.POINT_UNAVAILABLE, self.reason())

    def test_any_change_before_the_first_snapshot_keeps_the_parent_from_being_restored(self):
        self.new().record("parent").snapshot()
        for letters, reason in ("-m", None), ("-p", Reason.NO_SNAPSHOT), ("l-", Reason.NO_SNAPSHOT):
            child = self.new("b").record("child", ancestor_ids=("parent",), time_ms=5000, first_revision=500)
            child.log(letters)
            self.assertIs(reason, self.reason(), letters)

    def test_writes_are_the_revisions_after_the_first(self):
        for first, revision, has_writes in (
            (0, 1, False),
            (0, 2, True),
            (500, 500, False),
            (500, 501, True),
            (500, 1, False),
        ):
            files = self.new().record(first_revision=first)
            files.revision = revision
            files.snapshot().log("l")
            self.assertEqual(has_writes, self.facts().has_writes, (first, revision))

    def test_unreadable_entries_count_as_writes_and_as_damage(self):
        files = self.new().record(first_revision=500).log("-").damage()
        self.assertTrue(self.facts().has_writes)
        self.assertIn(files.segments[0].name, self.facts().damage)

    def test_history_with_a_damaged_record_may_be_ours(self):
        self.new().record("old").snapshot()
        files = self.new("b").record("new").skip("p").snapshot()
        files.write(files.timeline.record_names[0])
        self.assertIs(Reason.DAMAGED, self.reason())

    def test_record_of_a_restore_gives_the_start_and_further_ancestors(self):
        self.new().record(time_ms=1, ancestor_ids=("parent",)).snapshot()
        own = our_record("h", time_ms=5, ancestor_ids=("parent", "lost"), first_revision=9)
        earlier, foreign = (
            our_record("a", first_revision=3),
            our_record("x", token="other", first_revision=900),
        )
        for record in own, earlier, foreign:
            write_restore_record(self.target, record)
        self.assertEqual(own, self.facts().start)
        self.assertEqual(("h", "parent", "lost"), self.facts().lineage_ids)
        self.assertEqual([own, earlier], self.survey().facts.our_restores)
        self.assertEqual([foreign], self.survey().facts.other_restores)
        self.assertEqual(900, self.survey().facts.highest_revision)

    def test_damaged_record_of_a_restore_is_reported_by_its_history(self):
        self.target.write("restores/restored-1-0123456789abcdef.json", BytesIO(b"{}"))
        self.assertEqual(["restored-1"], list(self.survey().facts.damaged_restores))

    def test_newest_unlinked_snapshot_is_foreign_only_if_its_last_record_says_so(self):
        ours = CONFIG.initial_cluster_token
        for tokens, is_foreign in ([], False), (["x", "x", ours], False), ([ours, ours, "x"], True):
            files = self.new()
            for token in tokens:
                files.record(token=token)
            for _ in range(3):
                files.skip("p").snapshot(is_linked=False)
            path, facts = files.directory + files.snapshots[-1].name, self.survey().facts
            self.assertEqual([(path, 503, is_foreign)], facts.unlinked_snapshots)
            self.assertEqual([], facts.histories)

    def test_point_after_the_end_is_an_obstacle(self):
        self.new().record().snapshot().log("p", 1000, 5000)
        for point in "501", format_time(4000), format_time(5000):
            self.assertEqual("", self.facts(point).obstacle)
        for point in "502", format_time(5001):
            self.assertIn("the backup ends", self.facts(point).obstacle)

    def test_requested_time_is_the_same_in_every_zone(self):
        config = replace(CONFIG, restore_if_empty="2020-01-01T02:00:00+02:00")
        self.assertEqual("2020-01-01T00:00:00.000Z", requested_point(config))

    def test_digest_changes_only_with_signs_of_life_of_this_cluster_or_its_descendants(self):
        ours = self.new().record().snapshot()
        moved = self.new("b").record("moved", token="other", ancestor_ids=("h",)).snapshot()
        foreign = self.new("c").record("foreign", token="other").snapshot()
        for files in ours, moved, foreign:
            before = self.survey().file_digest
            files.log("p")
            self.assertEqual(files is foreign, before == self.survey().file_digest)
        for name in "restored", "again", "kept-a":
            before = self.survey().file_digest
            write_restore_record(self.target, our_record(name))
            self.assertEqual(name == "kept-a", before == self.survey().file_digest)

    def test_rivals_are_described_by_the_size_of_their_newest_snapshot(self):
        self.new().record().snapshot().log("p").snapshot().log("p").snapshot().log("p" * 1100)
        with patch("twistedetcd.backup.survey.decode_meta", return_value=Mock(pages=7, page_bytes=4096)):
            self.assertFalse(self.facts().snapshot_bytes)
            self.new("b").record("rival").snapshot()
            facts = self.survey().facts.histories[0]
        self.assertEqual(7 * 4096, facts.snapshot_bytes)
        self.assertEqual(1100, facts.later_entry_count)
        self.assertIn("a snapshot of 29 kB", describe_extent(facts))

    def test_empty_target_has_revision_zero(self):
        self.assertEqual((0, 0), (self.survey().facts.our_revision, self.survey().facts.highest_revision))

    def test_each_member_finds_its_own_chain_in_a_shared_listing(self):
        for files in [self.new(name).record().snapshot(at) for at, name in enumerate("bac", 1)]:
            end = ChainEnd(files.directory, files.segments[-1], files.snapshots[-1])
            self.assertIs(ChainStatus.INTACT, list_whole_target(CONFIG, self.target, end, "h").chain_status)

    def test_history_that_was_busy_is_restored_once_it_is_quiet(self):
        self.new().record().snapshot()
        situation = Situation(target=self.survey().facts, busy_seconds=100, quiet_seconds=31)
        self.assertIs(Action.RESTORE, decide(situation).action)

    def test_branches_of_one_history_do_not_descend_from_each_other(self):
        self.new().record().snapshot().log("p")
        self.new("b").record().snapshot().log("q")
        first, second = self.survey().facts.histories
        self.assertFalse(first.descends_from(second) or second.descends_from(first))
