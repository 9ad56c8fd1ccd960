"""The table that decides a start, a restore or a wait, and the rehearsal that asks it."""

import re
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from tests.server.warning_texts import is_brief
from twistedetcd.backup import restore_decision
from twistedetcd.backup.records import HistoryRecord
from twistedetcd.backup.rehearsal import rehearse
from twistedetcd.backup.restore_advice import explain_wait
from twistedetcd.backup.restore_decision import (
    Action,
    HistoryFacts,
    Reason,
    SeedReport,
    Situation,
    TargetFacts,
    UnlinkedSnapshot,
    decide,
)
from twistedetcd.backup.succession import Continuation, has_continued
from twistedetcd.config import parse
from twistedetcd.conventions.history import History

HOUR_MS = 3_600_000
CONFIG = parse(["--backup-to=/backups", "--restore-if-empty"], {}, open)


def history(name, *ancestors, start=None, uploads=10, **facts):
    defaults = {"is_ours": True, "has_had_snapshot": True, "has_writes": True, "highest_revision": 100}
    return HistoryFacts(
        ids=frozenset([name]),
        lineage_ids=(name, *ancestors),
        start=start or HistoryRecord(name, ancestor_ids=ancestors),
        timeline_ids=(f"of-{name}",),
        our_timeline_id=f"of-{name}",
        upload_counts={f"of-{name}": uploads},
        **defaults | facts,
    )


RESTORE = HistoryRecord(
    "child",
    ancestor_ids=("parent",),
    first_revision=10**9,
    time_ms=HOUR_MS,
    upload_counts=(("of-parent", 10),),
)
OLD_RESTORE = RESTORE._replace(upload_counts=())
PARENT = history("parent", end_ms=HOUR_MS, last_activity_ms=HOUR_MS)
CHILD = history("child", "parent", start=RESTORE, highest_revision=10**9 + 5)
RUNNING_PARENT = history("parent", uploads=12)
YOUNG_CHILD = replace(CHILD, has_had_snapshot=False)
FOREIGN = history("foreign", is_ours=False)
OLD_VOLUME, NEW_VOLUME = History(1, name="parent"), History(2, name="child", ancestor_ids=("parent",))


def given(*histories, restores=(), error="", damaged_restores=(), unlinked=(), **facts):
    target = TargetFacts(
        histories=histories,
        our_restores=restores,
        error=error,
        damaged_restores=dict(damaged_restores),
        unlinked_snapshots=unlinked,
    )
    return Situation(target=target, **facts)


# The outcome is an action, the reason of a wait, or the history that is restored.
TABLE = {
    "current_data_starts": (given(PARENT, local=OLD_VOLUME), Action.START),
    "data_starts_without_its_target": (given(error="down", local=OLD_VOLUME), Action.START),
    "a_restore_must_be_recorded": (
        given(error="down", local=NEW_VOLUME, is_unrecorded=True),
        Reason.UNRECORDED,
    ),
    "a_recorded_restore_starts": (
        given(restores=[RESTORE], local=NEW_VOLUME, is_unrecorded=True),
        Action.START,
    ),
    "a_replaced_volume_waits": (given(PARENT, restores=[RESTORE], local=OLD_VOLUME), Reason.REPLACED),
    "a_volume_waits_if_its_end_is_unclear": (
        given(history("parent", uploads=11), restores=[RESTORE], local=OLD_VOLUME),
        Reason.REPLACED,
    ),
    "a_drill_holds_no_member_back": (
        given(RUNNING_PARENT, restores=[RESTORE], local=OLD_VOLUME),
        Action.START,
    ),
    "two_restores_of_one_backup_wait": (
        given(restores=[RESTORE._replace(history_id="twin")], local=NEW_VOLUME, is_unrecorded=True),
        Reason.RESTORED_TWICE,
    ),
    "a_member_that_has_served_ignores_a_twin": (
        given(restores=[RESTORE._replace(history_id="twin")], local=NEW_VOLUME),
        Action.START,
    ),
    "an_empty_target_forms_at_once": (given(quiet_seconds=0), Action.FORM),
    "an_unused_cluster_is_no_backup": (
        given(history("new", has_had_snapshot=False, has_writes=False)),
        Action.FORM,
    ),
    "an_unreachable_target_is_not_empty": (given(error="down"), Reason.UNREACHABLE),
    "a_point_never_gives_an_empty_store": (given(point="42"), Reason.POINT_WITHOUT_BACKUP),
    "nor_does_the_point_of_another_seed": (given(seeds=[SeedReport("b", "42")]), Reason.POINTS_DIFFER),
    "the_backup_of_other_seeds_is_not_restored": (given(FOREIGN), Reason.OTHER_BACKUPS),
    "the_record_of_a_restore_is_a_trace_of_data": (given(restores=[RESTORE]), Reason.OTHER_BACKUPS),
    "a_snapshot_without_segments_is_a_backup": (
        given(unlinked=[UnlinkedSnapshot("a.db", 6)]),
        Reason.UNLINKED_SNAPSHOT,
    ),
    "even_if_it_is_foreign": (given(unlinked=[UnlinkedSnapshot("a.db", 6, True)]), Reason.UNLINKED_SNAPSHOT),
    "it_is_not_skipped_for_an_older_history": (
        given(PARENT, unlinked=[UnlinkedSnapshot("a.db", 101)]),
        Reason.UNLINKED_SNAPSHOT,
    ),
    "it_is_skipped_if_it_is_older_or_foreign": (
        given(PARENT, unlinked=[UnlinkedSnapshot("a.db", 100), UnlinkedSnapshot("b.db", 101, True)]),
        PARENT,
    ),
    "the_only_history_is_restored": (given(PARENT, FOREIGN), PARENT),
    "a_child_replaces_its_parent": (given(PARENT, CHILD), CHILD),
    "a_child_that_release_0_4_0_restored_does_too": (
        given(PARENT, child := replace(CHILD, start=OLD_RESTORE)),
        child,
    ),
    "a_clock_that_is_hours_ahead_hides_no_running_parent": (
        given(RUNNING_PARENT, CHILD),
        Reason.SEVERAL_HISTORIES,
    ),
    "an_unclear_end_waits": (given(history("parent", uploads=11), CHILD), Reason.SEVERAL_HISTORIES),
    "unrelated_histories_wait": (given(PARENT, history("other")), Reason.SEVERAL_HISTORIES),
    "a_history_that_moved_is_stale": (given(PARENT, replace(CHILD, is_ours=False)), Reason.MOVED),
    "also_if_its_end_is_unclear": (
        given(history("parent", uploads=11), replace(CHILD, is_ours=False)),
        Reason.MOVED,
    ),
    "a_drill_with_another_token_blocks_nothing": (
        given(RUNNING_PARENT, replace(CHILD, is_ours=False)),
        RUNNING_PARENT,
    ),
    "writes_without_a_snapshot_are_not_skipped": (given(PARENT, YOUNG_CHILD), Reason.NO_SNAPSHOT),
    "nor_are_they_without_a_parent": (given(YOUNG_CHILD), Reason.NO_SNAPSHOT),
    "nor_because_of_a_clock": (
        given(replace(PARENT, start=HistoryRecord("parent", time_ms=HOUR_MS)), YOUNG_CHILD),
        Reason.NO_SNAPSHOT,
    ),
    "a_child_without_writes_is_skipped": (given(PARENT, replace(YOUNG_CHILD, has_writes=False)), PARENT),
    "a_failed_start_before_the_history_began_is_skipped": (
        given(PARENT, CHILD, history("attempt", has_had_snapshot=False, last_activity_ms=HOUR_MS // 2)),
        CHILD,
    ),
    "a_later_start_without_a_snapshot_is_not": (
        given(PARENT, history("attempt", has_had_snapshot=False, last_activity_ms=HOUR_MS)),
        Reason.NO_SNAPSHOT,
    ),
    "a_missing_key_never_selects_the_parent": (
        given(PARENT, replace(CHILD, missing_key="no key")),
        Reason.MISSING_KEY,
    ),
    "it_also_hides_whether_a_child_took_writes": (
        given(PARENT, replace(YOUNG_CHILD, missing_key="no key")),
        Reason.MISSING_KEY,
    ),
    "the_keys_of_replaced_and_foreign_histories_are_not_needed": (
        given(replace(PARENT, missing_key="no key"), replace(FOREIGN, missing_key="no key"), CHILD),
        CHILD,
    ),
    "damage_in_the_newest_history_waits": (given(PARENT, replace(CHILD, damage="bad")), Reason.DAMAGED),
    "damage_in_a_replaced_history_does_not": (given(replace(PARENT, damage="bad"), CHILD), CHILD),
    "nor_does_its_unreadable_record": (
        given(replace(PARENT, ids=frozenset(), is_ours=False, damage="bad", has_damaged_record=True), CHILD),
        CHILD,
    ),
    "nor_does_the_record_of_its_restore": (given(CHILD, damaged_restores={"parent": "bad"}), CHILD),
    "nor_does_damage_in_another_cluster": (given(PARENT, replace(FOREIGN, damage="bad")), PARENT),
    "an_unreadable_record_may_be_the_newest": (
        given(PARENT, replace(FOREIGN, damage="bad", has_damaged_record=True)),
        Reason.DAMAGED,
    ),
    "so_may_that_of_a_restore": (given(PARENT, damaged_restores={"child": "bad"}), Reason.DAMAGED),
    "a_point_outside_the_newest_history_waits": (
        given(PARENT, replace(CHILD, obstacle="too early"), point="42"),
        Reason.POINT_UNAVAILABLE,
    ),
    "a_backup_must_be_quiet": (given(PARENT, quiet_seconds=29.9, busy_seconds=29.9), Reason.NOT_QUIET_YET),
    "a_backup_that_keeps_growing_has_a_writer": (
        given(PARENT, quiet_seconds=19, busy_seconds=30),
        Reason.STILL_WRITTEN,
    ),
    "it_is_restored_once_that_has_stopped": (given(PARENT, quiet_seconds=30, busy_seconds=999), PARENT),
    "seeds_must_request_the_same_point": (given(PARENT, seeds=[SeedReport("b", "42")]), Reason.POINTS_DIFFER),
    "a_newer_target_of_another_seed_waits": (
        given(PARENT, seeds=[SeedReport("b", "latest", 101)]),
        Reason.NEWER_ELSEWHERE,
    ),
    "a_seed_may_see_a_last_upload_first": (
        given(PARENT, seeds=[SeedReport("b", "latest", 101)], quiet_seconds=0),
        Reason.NOT_QUIET_YET,
    ),
    "seeds_that_agree_or_report_nothing_block_nothing": (
        given(PARENT, seeds=[SeedReport("b", "42", 100), SeedReport("c")], point="42"),
        PARENT,
    ),
}


def outcome(situation):
    action, reason = decide(situation)
    return situation.chosen if action is Action.RESTORE else reason or action


class DecisionTests(SynchronousTestCase):
    def test_removing_any_row_changes_a_case(self):
        def is_wrong(situation, expected):
            try:
                return outcome(situation) != expected
            except ValueError, RuntimeError, StopIteration:
                return True  # Later rows rely on it.

        for name in "ROWS_WITH_DATA", "ROWS_WITHOUT_DATA":
            rows = getattr(restore_decision, name)
            for row in rows:
                patch = self.patch(restore_decision, name, [one for one in rows if one is not row])
                self.assertTrue(any(is_wrong(*case) for case in TABLE.values()), row[1])
                patch.restore()

    def test_every_wait_is_explained_and_every_command_keeps_revisions_apart(self):
        waits = [case for case in TABLE.values() if isinstance(case[1], Reason)]
        self.assertEqual({reason for _, reason in waits}, set(Reason))
        for situation, reason in waits:
            text = explain_wait(CONFIG, situation, reason)
            self.assertTrue(text)
            highest = situation.target.highest_revision
            for command, name in re.findall("(`twistedetcdutl (recover|\\w+ restore) .*?`)", text):
                bumps = re.findall(r"--bump-revision=(\d+) --mark-compacted", command)
                if name == "backup restore":  # which finds the highest revision by itself
                    self.assertNotIn("--bump-revision", command)
                else:
                    start = 0 if name == "recover" else situation.unlinked_snapshot.revision
                    self.assertEqual([str(highest + 10**9 - start)], bumps)

    def test_the_command_for_a_missing_snapshot_restores_the_parent(self):
        text = explain_wait(CONFIG, given(PARENT, YOUNG_CHILD), Reason.NO_SNAPSHOT)
        self.assertIn("backup keep /backups --timeline=of-parent`", text)

    def test_replaced_data_includes_a_separate_wal(self):
        situation = given(restores=[RESTORE], local=OLD_VOLUME)
        text = explain_wait(replace(CONFIG, data_dir="/data", wal_dir="/wal"), situation, Reason.REPLACED)
        self.assertIn("move the data in /data and /wal aside", text)


def _case_test(situation, expected):
    return lambda self: self.assertEqual(outcome(situation), expected)


for _name, _case in TABLE.items():
    setattr(DecisionTests, f"test_{_name}", _case_test(*_case))


class ContinuationTests(SynchronousTestCase):
    def test_counts_decide_whatever_the_clocks_show(self):
        for counts, expected in (
            ({}, Continuation.NO),
            ({"of-parent": 10}, Continuation.NO),
            ({"of-parent": 11, "new": 1}, Continuation.UNCLEAR),
            ({"of-parent": 12}, Continuation.YES),
            ({"of-parent": 10, "new": 2}, Continuation.YES),
        ):
            for end_ms in 0, 9 * HOUR_MS:
                self.assertIs(has_continued(end_ms, counts, RESTORE), expected, counts)

    def test_without_counts_an_overlap_of_up_to_a_minute_is_unclear(self):
        answers = [has_continued(HOUR_MS + ms, {}, OLD_RESTORE).name for ms in (1000, 1001, 60_000, 60_001)]
        self.assertEqual(answers, ["NO", "UNCLEAR", "UNCLEAR", "YES"])


class RehearsalTests(SynchronousTestCase):
    def warnings(self, situation, local, revision=100):
        return dict(rehearse(CONFIG, situation.target, local, revision))

    def test_the_newest_history_has_no_warning(self):
        self.assertEqual({}, self.warnings(given(PARENT, CHILD, FOREIGN, restores=[RESTORE]), NEW_VOLUME))

    def test_a_replaced_history_is_told_how_to_choose(self):
        [text] = self.warnings(given(PARENT, CHILD, restores=[RESTORE]), OLD_VOLUME).values()
        self.assertRegex(text, "replaced with child .* `twistedetcdutl recover ")

    def test_the_choice_between_histories_points_to_the_list(self):
        text = self.warnings(given(RUNNING_PARENT, CHILD, restores=[RESTORE]), OLD_VOLUME)["rehearsal"]
        self.assertEqual(["twistedetcdutl backup list /backups"], re.findall("`(.*?)`", text))

    def test_every_warning_is_brief(self):
        for situation, _ in TABLE.values():
            for local in OLD_VOLUME, NEW_VOLUME:
                for text in self.warnings(situation, local).values():
                    self.assertTrue(is_brief(text), text)

    def test_a_loss_that_would_restore_another_history_is_reported(self):
        unused = replace(YOUNG_CHILD, has_writes=False)
        [text] = self.warnings(given(PARENT, unused), NEW_VOLUME).values()
        self.assertRegex(text, "would restore another history.*backup now")

    def test_a_recovered_history_warns_of_higher_revisions_until_it_is_bumped(self):
        local = History(1, origin="recovered-" + 16 * "a", ancestor_ids=("parent",))
        situation = given(PARENT, CHILD, history(local.id, "parent", start=OLD_RESTORE))
        self.assertIn("--bump-revision=2000000005 ", self.warnings(situation, local)["revisions"])
        self.assertNotIn("revisions", self.warnings(situation, local, revision=2 * 10**9))
