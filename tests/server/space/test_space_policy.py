"""The table of the space policy."""

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.mvcc.sizes import RecordSizes
from twistedetcd.server.space import space_policy
from twistedetcd.server.space.space_policy import Decision, Demand, Remedies, SpaceState

MIB = 1024 * 1024
HAS_SPACE, MAKING_SPACE, FULL = SpaceState
NOTHING, WAIT, REFUSE = Decision(HAS_SPACE), Decision(MAKING_SPACE), Decision(FULL)
DEFRAGMENT = Decision(MAKING_SPACE, defragments=True)


def compact(revision, state=MAKING_SPACE, defragments=False):
    return Decision(state, revision, defragments)


def facts(**values):
    return values


def decide(used, history=0, old=0, soon=0, gaps=0, overhead=1, quota=1000, tombstones=0, **other):
    """Decide with sizes in MiB. Each revision has made one MiB of records obsolete."""
    demand = Demand(
        quota_bytes=quota * MIB,
        used_bytes=used * MIB,
        exempt_bytes=tombstones * overhead * MIB,
        largest_deletion_bytes=other.pop("deletion", 0) * MIB,
        waiting_bytes=other.pop("waiting", 0) * MIB,
        index_history_bytes=other.pop("index", 0) * MIB,
        has_alarm=other.pop("alarm", False),
    )
    revisions = range(1, history + 1)
    live = int((used - gaps) / overhead) - history
    remedies = Remedies(
        records=RecordSizes(
            live * MIB, revisions, [revision * MIB for revision in revisions], tombstones * MIB
        ),
        packed_overhead=overhead,
        sparse_bytes=gaps * MIB,
        revision=other.pop("revision", history),
        compact_revision=-1,
        old_revision=old,
        soon_old_revision=max(old, soon),
        deleted_bytes=other.pop("deleted", 0) * MIB,
        full_peer_quota_bytes=other.pop("peer_quota", 0) * MIB,
        **other,
    )
    return space_policy.decide(demand, remedies)


TABLE = {
    "nothing_happens_below_90_percent": (facts(used=899, history=800, old=800), NOTHING),
    "gaps_are_left_alone_below_90_percent": (facts(used=899, gaps=500, deleted=500), NOTHING),
    "nothing_happens_without_a_quota": (facts(used=900, history=800, old=800, index=900, quota=inf), NOTHING),
    "compaction_aims_at_70_percent": (facts(used=900, history=800, old=800), compact(200)),
    "compaction_allows_for_the_overhead": (facts(used=900, history=400, old=400, overhead=2), compact(100)),
    "compaction_keeps_recent_history": (facts(used=900, history=800, old=50), compact(50)),
    "a_small_compaction_waits_while_writes_fit": (facts(used=990, history=800, old=49), NOTHING),
    "a_blocked_write_gets_a_small_compaction": (facts(used=999, waiting=1, history=10, old=10), compact(10)),
    "an_alarm_gets_a_small_compaction": (facts(used=905, alarm=True, history=10, old=10), compact(10)),
    "a_large_write_gets_more_space": (facts(used=800, waiting=500, history=700, old=700), compact(600)),
    "a_write_that_cannot_fit_costs_no_history": (facts(used=800, waiting=900, history=700, old=700), REFUSE),
    "a_write_that_fits_after_the_commit_is_not_blocked": (facts(used=990, waiting=5), NOTHING),
    "writes_wait_for_history_that_is_soon_old": (facts(used=1000, history=800, soon=10), WAIT),
    "waiting_comes_before_a_copy": (facts(used=1000, history=800, soon=10, gaps=99, deleted=500), WAIT),
    "recent_history_can_fill_the_store": (facts(used=1000, history=800, overhead=1.1), REFUSE),
    "a_trace_of_history_is_no_remedy": (facts(used=1000, history=9, old=9), REFUSE),
    "live_data_is_not_full_while_writes_fit": (facts(used=990), NOTHING),
    "records_that_must_stay_fill_a_follower_despite_compactions": (
        facts(used=1100, history=100, old=100),
        compact(100, FULL),
    ),
    "large_gaps_are_closed_before_history_is_discarded": (
        facts(used=900, history=300, old=300, gaps=100, deleted=100),
        DEFRAGMENT,
    ),
    "small_gaps_stay_while_writes_fit": (facts(used=990, gaps=99, deleted=500), NOTHING),
    "blocked_writes_get_both_remedies": (
        facts(used=1000, history=300, old=300, gaps=100, deleted=100),
        compact(300, defragments=True),
    ),
    "a_copy_is_tried_although_no_gaps_were_measured": (facts(used=1000, overhead=2, deleted=10), DEFRAGMENT),
    "a_copy_is_tried_during_an_alarm": (facts(used=950, alarm=True, deleted=10), DEFRAGMENT),
    "a_copy_is_tried_before_an_alarm_for_recent_history": (
        facts(used=1000, history=10, overhead=2, deleted=10),
        DEFRAGMENT,
    ),
    "a_copy_that_would_not_end_an_alarm_waits_for_recent_history": (
        facts(used=950, alarm=True, history=10, gaps=50, deleted=50),
        REFUSE,
    ),
    "a_copy_that_would_end_an_alarm_does_not_wait": (
        facts(used=950, alarm=True, history=10, gaps=51, deleted=51),
        DEFRAGMENT,
    ),
    "a_copy_does_not_wait_for_tombstones_that_no_compaction_can_drop": (
        facts(used=950, alarm=True, history=10, revision=9, deleted=50),
        DEFRAGMENT,
    ),
    "a_copy_is_not_repeated_for_a_few_deletions": (facts(used=1000, gaps=500, deleted=9), REFUSE),
    "a_copy_that_failed_counts_as_tried": (
        facts(used=1000, gaps=500, deleted=500, seconds_since_failure=59),
        REFUSE,
    ),
    "a_copy_that_failed_is_tried_again": (
        facts(used=1000, gaps=500, deleted=500, seconds_since_failure=60),
        DEFRAGMENT,
    ),
    "blocked_writes_wait_for_their_turn": (
        facts(used=1000, gaps=500, deleted=500, turn_wait_seconds=29),
        DEFRAGMENT,
    ),
    "blocked_writes_do_not_wait_for_a_peer_that_is_stuck": (
        facts(used=1000, gaps=500, deleted=500, turn_wait_seconds=30),
        DEFRAGMENT._replace(skips_turn=True),
    ),
    "a_member_keeps_to_its_turn_while_writes_fit": (
        facts(used=950, gaps=500, deleted=500, turn_wait_seconds=999),
        DEFRAGMENT,
    ),
    "the_index_may_take_a_tenth_of_the_quota": (facts(used=400, history=400, old=400, index=100), NOTHING),
    "the_index_may_take_32_mib": (facts(used=40, history=40, old=40, index=32, quota=100), NOTHING),
    "a_larger_index_loses_a_quarter_of_the_revisions": (
        facts(used=400, history=400, old=400, index=101),
        compact(100, HAS_SPACE),
    ),
    "a_small_quota_allows_no_more_than_32_mib_of_index": (
        facts(used=40, history=40, old=40, index=33, quota=100),
        compact(10, HAS_SPACE),
    ),
    "one_deletion_is_not_compacted_for_memory": (
        facts(used=400, history=400, old=400, index=900, deletion=800),
        NOTHING,
    ),
    "one_deletion_does_not_excuse_other_history": (
        facts(used=400, history=400, old=400, index=901, deletion=800),
        compact(100, HAS_SPACE),
    ),
    "kept_tombstones_block_no_write": (facts(used=1100, waiting=50, history=900, tombstones=900), NOTHING),
    "kept_tombstones_are_compacted_once_they_may_be": (
        facts(used=950, history=900, old=900, tombstones=900),
        compact(250),
    ),
    "live_data_fills_the_store_beside_kept_tombstones": (
        facts(used=1100, history=100, tombstones=100),
        REFUSE,
    ),
    "the_index_keeps_recent_history": (facts(used=400, history=400, old=99, index=900), NOTHING),
    "the_index_is_compacted_in_a_nearly_full_store_too": (
        facts(used=950, history=40, old=40, index=101),
        compact(10),
    ),
    "a_full_peer_without_the_flag_gets_all_old_history": (
        facts(used=400, history=300, old=2, alarm=True, peer_quota=200),
        compact(2, HAS_SPACE),
    ),
    "a_full_peer_gets_no_compaction_for_a_trace": (
        facts(used=400, history=300, old=1, alarm=True, peer_quota=200),
        NOTHING,
    ),
    "another_alarm_costs_no_history": (facts(used=400, history=300, old=300, alarm=True), NOTHING),
}
SHRINK_TABLE = {
    (32 * MIB, 16 * MIB, 0): True,
    (32 * MIB, 16 * MIB + 1, 0): False,
    (32 * MIB - 1, 0, 0): False,
    (100 * MIB, 80 * MIB, 20): True,
    (100 * MIB, 81 * MIB, 20): False,
}
NEUTRAL_VALUES = {
    "START_SHARE": (0, 1),
    "TARGET_SHARE": (0, 0.9),
    "WORTHWHILE_SHARE": (0, 1),
    "SPARSE_SHARE": (0, 1),
    "NOTICEABLE_SHARE": (0, 1),
    "INDEX_SHARE": (0, 1),
    "INDEX_BYTES_MIN": (0, inf),
    "INDEX_REVISIONS_SHARE": (0, 1),
    "FAILURE_RETRY_SECONDS": (0, inf),
    "TURN_WAIT_SECONDS_MAX": (0, inf),
    "SHRINK_FILE_BYTES_MIN": (0, inf),
    "SHRINK_FREE_PERCENT": (0, 100),
}
TESTED_IN_SIMULATION = {"WRITE_WAIT_SECONDS", "SHRINK_SECONDS"}


def find_wrong_rows():
    rows = [name for name, (values, expected) in TABLE.items() if decide(**values) != expected]
    return rows + [row for row, due in SHRINK_TABLE.items() if space_policy.has_much_free_space(*row) != due]


class SpacePolicyTests(SynchronousTestCase):
    def test_only_a_large_file_with_enough_free_space_is_shrunk(self):
        self.assertEqual({row: space_policy.has_much_free_space(*row) for row in SHRINK_TABLE}, SHRINK_TABLE)

    def test_each_threshold_decides_a_row(self):
        thresholds = {name for name in vars(space_policy) if name.isupper() and not name.endswith("_ROWS")}
        thresholds.remove("HEADROOM_LIMIT_SHARE")  # imported as the value of START_SHARE
        self.assertEqual(thresholds, NEUTRAL_VALUES.keys() | TESTED_IN_SIMULATION)
        for name, values in NEUTRAL_VALUES.items():
            for value in values:
                patch = self.patch(space_policy, name, value)
                self.assertTrue(find_wrong_rows(), (name, value))
                patch.restore()


def _row_test(values, expected):
    return lambda self: self.assertEqual(decide(**values), expected)


for _name, _row in TABLE.items():
    setattr(SpacePolicyTests, f"test_{_name}", _row_test(*_row))
