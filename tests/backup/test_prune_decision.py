"""Which timelines ``backup prune`` keeps."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.backup.prune_decision import KeepReason, PruneFacts, find_reason_to_keep

OBSOLETE = PruneFacts(highest_revision=20, successor_revisions=[10, 20], has_intact_survivor=True)
TABLE = (
    # The difference from `OBSOLETE`, the reason to keep the timeline, and whether naming it overrides that.
    ({"is_copy": True}, KeepReason.COPY, False),
    ({"missing_key": "it is encrypted"}, KeepReason.MISSING_KEY, False),
    ({"is_in_use": True}, KeepReason.IN_USE, False),
    ({"may_be_rejected": True}, KeepReason.REJECTED, True),
    ({"successor_revisions": []}, KeepReason.NO_SUCCESSOR, True),
    ({"highest_revision": 21}, KeepReason.LATER_REVISIONS, True),
    ({"needed_points": "revisions 1 to 5"}, KeepReason.WITHIN_WINDOW, True),
    ({"has_intact_survivor": False}, KeepReason.LAST_SNAPSHOT, False),
)


class PruneDecisionTests(SynchronousTestCase):
    def test_timeline_that_a_successor_has_caught_up_with_is_deleted(self):
        self.assertIsNone(find_reason_to_keep(OBSOLETE))

    def test_each_reason_keeps_a_timeline_by_itself(self):
        self.assertEqual(list(KeepReason), [reason for _, reason, _ in TABLE])
        for change, reason, _ in TABLE:
            self.assertIs(reason, find_reason_to_keep(OBSOLETE._replace(**change)))

    def test_naming_a_timeline_overrides_only_the_reasons_that_protect_its_history(self):
        for change, reason, is_overridden in TABLE:
            facts = OBSOLETE._replace(is_named=True, **change)
            self.assertIs(None if is_overridden else reason, find_reason_to_keep(facts), change)

    def test_earliest_reason_that_applies_is_given(self):
        facts = OBSOLETE
        for change, reason, _ in reversed(TABLE):
            facts = facts._replace(**change)
            self.assertIs(reason, find_reason_to_keep(facts))
