"""Raft's pure components: entry sizes, quorums, progress, configuration changes and settings."""

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given
from tests.raft.driver import no_jitter
from tests.tiers import extended
from twistedetcd.raft.changebytes import decode_conf_change, encode_conf_change
from twistedetcd.raft.confchange import ConfChanger, restore
from twistedetcd.raft.config import Config
from twistedetcd.raft.describe import describe
from twistedetcd.raft.errors import ConfChangeError
from twistedetcd.raft.progress import Inflights, Progress, ProgressState
from twistedetcd.raft.quorum import (
    INFINITE_INDEX,
    VoteResult,
    joint_acked_index,
    joint_vote_result,
    majority_acked_index,
    majority_vote_result,
)
from twistedetcd.raft.sizes import encoded_entries_size, encoded_entry_size, limit_entries_by_size
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryType,
)

ids = st.integers(1, 7)


class SizeTests(SynchronousTestCase):
    """The encoded size is protobuf's."""

    def test_entry_size_matches_known_protobuf_sizes(self) -> None:
        self.assertEqual(6, encoded_entry_size(Entry(1, 1)))
        self.assertEqual(6 + 2 + 1, encoded_entry_size(Entry(1, 1, b"x")))
        self.assertEqual(3 + 1 + 2 + 3 + 3 + 200, encoded_entry_size(Entry(300, 20000, b"x" * 200, 1)))

    @extended
    @given(
        st.integers(120, 130),
        st.lists(st.sampled_from([0, 1, 127, 128, 300]), max_size=12),
        st.integers(0, 900),
    )
    def test_size_limit_keeps_longest_fitting_prefix_or_one_entry(
        self, first: int, lengths: list[int], bytes_max: int
    ) -> None:
        """The size of a batch is also the sum of its entries' sizes."""
        batch = [Entry(1, index, bytes(length)) for index, length in enumerate(lengths, first)]
        self.assertEqual(sum(map(encoded_entry_size, batch)), encoded_entries_size(batch))
        kept = limit_entries_by_size(batch, bytes_max)
        self.assertEqual(batch[: len(kept)], list(kept))
        self.assertTrue(len(kept) == min(1, len(batch)) or encoded_entries_size(kept) <= bytes_max)
        if len(kept) < len(batch):
            self.assertGreater(encoded_entries_size(batch[: len(kept) + 1]), bytes_max)


class QuorumTests(SynchronousTestCase):
    """A quorum is a majority of both the incoming and the outgoing voters (dissertation, 4.3)."""

    @extended
    @given(st.sets(ids), st.sets(ids), st.dictionaries(ids, st.integers(0, 9)))
    def test_joint_commit_index_is_the_highest_held_by_both_majorities(
        self, voters: set[int], outgoing: set[int], acknowledged: dict[int, int]
    ) -> None:

        def has_majority(half: set[int], index: int) -> bool:
            return (
                2 * sum(acknowledged.get(voter, 0) >= index for voter in sorted(half)) > len(half) or not half
            )

        index = joint_acked_index(sorted(voters), sorted(outgoing), acknowledged)
        if not voters and not outgoing:
            self.assertEqual(INFINITE_INDEX, index)
        else:
            self.assertTrue(has_majority(voters, index) and has_majority(outgoing, index))
            self.assertFalse(has_majority(voters, index + 1) and has_majority(outgoing, index + 1))
            self.assertEqual(
                index, min(majority_acked_index(sorted(half), acknowledged) for half in (voters, outgoing))
            )

    @extended
    @given(st.sets(ids), st.sets(ids), st.dictionaries(ids, st.booleans()))
    def test_joint_vote_is_decided_only_when_missing_votes_cannot_change_it(
        self, voters: set[int], outgoing: set[int], votes: dict[int, bool]
    ) -> None:
        missing = sorted((voters | outgoing) - votes.keys())
        best = joint_vote_result(sorted(voters), sorted(outgoing), votes | dict.fromkeys(missing, True))
        worst = joint_vote_result(sorted(voters), sorted(outgoing), votes | dict.fromkeys(missing, False))
        result = joint_vote_result(sorted(voters), sorted(outgoing), votes)
        self.assertEqual(result is VoteResult.WON, worst is VoteResult.WON)
        if result is VoteResult.LOST:
            self.assertIs(VoteResult.LOST, best)

    def test_empty_voter_set_wins_votes_and_never_limits_commit(self) -> None:
        self.assertIs(VoteResult.WON, majority_vote_result([], {}))
        self.assertEqual(INFINITE_INDEX, majority_acked_index([], {}))


class ProgressTests(SynchronousTestCase):
    """Flow control of a leader's appends."""

    def test_probing_pauses_after_one_nonempty_append_until_a_response(self) -> None:
        progress = Progress(0, 5, Inflights(2))
        progress.record_sent_entries(0, 0)
        self.assertFalse(progress.is_paused())
        progress.record_sent_entries(1, 10)
        self.assertTrue(progress.is_paused())
        self.assertFalse(progress.maybe_decrease_next(9, 2))
        self.assertTrue(progress.maybe_decrease_next(4, 2))
        self.assertEqual((3, False), (progress.next, progress.is_paused()))

    def test_full_inflight_window_pauses_replication_until_acknowledged(self) -> None:
        progress = Progress(4, 5, Inflights(2))
        progress.become_replicate()
        for _ in range(2):
            progress.record_sent_entries(3, 10)
        self.assertEqual((11, True), (progress.next, progress.is_paused()))
        self.assertEqual("StateReplicate match=4 next=11 paused inactive inflight=2[full]", str(progress))
        progress.maybe_advance_match(7)
        progress.inflights.free_through_index(7)
        self.assertEqual((7, False, 1), (progress.match, progress.is_paused(), len(progress.inflights)))

    def test_inflight_byte_limit_admits_the_append_that_crosses_it(self) -> None:
        window = Inflights(9, 15)
        window.add(1, 10)
        self.assertFalse(window.is_full())
        window.add(2, 10)
        self.assertTrue(window.is_full())

    def test_probing_resumes_at_the_index_after_a_snapshot(self) -> None:
        progress = Progress(1, 2, Inflights(2))
        progress.become_snapshot(8)
        self.assertTrue(progress.is_paused())
        progress.become_probe()
        self.assertEqual(
            (9, ProgressState.PROBE, 0), (progress.next, progress.state, progress.pending_snapshot)
        )


singles = st.builds(ConfChangeSingle, st.sampled_from([0, 1, 2, 3]), st.integers(0, 5))


class ConfChangeTests(SynchronousTestCase):
    """Consecutive configurations overlap in every quorum (dissertation, 4.1 and 4.3)."""

    @extended
    @given(st.lists(st.tuples(st.integers(0, 2), st.lists(singles, max_size=4).map(tuple)), max_size=8))
    def test_quorums_of_consecutive_configurations_always_overlap(
        self, proposals: list[tuple[int, tuple[ConfChangeSingle, ...]]]
    ) -> None:
        """
        At most one voter differs, or one configuration is joint and has the other's voters as a half.  Each
        configuration also restores to itself.
        """
        configuration, members = restore(ConfState((1,)), 1, Inflights(1))
        for transition, changes in proposals:
            before = configuration
            changer = ConfChanger(configuration, members, 1, Inflights(1))
            try:
                changer.change(ConfChangeV2(transition, changes))
            except ConfChangeError:
                continue
            configuration, members = changer.result()
            if configuration.voters_outgoing:
                self.assertEqual(before.voters, configuration.voters_outgoing)
            elif before.voters_outgoing:
                self.assertEqual(before.voters, configuration.voters)
            else:
                self.assertLessEqual(len(set(before.voters) ^ set(configuration.voters)), 1)
            self.assertTrue(configuration.voters)
            self.assertEqual(configuration, restore(configuration, 1, Inflights(1))[0])
            self.assertEqual(sorted(members), list(members))

    def test_configuration_is_formatted_as_in_etcd_raft(self) -> None:
        state = ConfState((1, 10), (3,), (1, 4), (4,), True)
        self.assertEqual("voters=(1 a)&&(1 4) learners=(3) learners_next=(4) autoleave", describe(state))

    @extended
    @given(
        st.builds(
            ConfChange, st.integers(0, 2**64 - 1), st.integers(0, 3), st.integers(0, 2**64 - 1), st.binary()
        )
    )
    def test_conf_change_round_trips_through_encoding(self, change: ConfChange) -> None:
        kind, data = encode_conf_change(change)
        self.assertEqual(change, decode_conf_change(Entry(1, 1, data, kind)))

    @extended
    @given(st.builds(ConfChangeV2, st.integers(0, 2), st.lists(singles).map(tuple), st.binary()))
    def test_conf_change_v2_round_trips_through_encoding(self, change: ConfChangeV2) -> None:
        kind, data = encode_conf_change(change)
        self.assertEqual(change, decode_conf_change(Entry(1, 1, data, kind)))

    def test_conf_change_encoding_matches_known_raftpb_bytes(self) -> None:
        """Numbers are always written, and the context only if it is not empty."""
        change = ConfChange(1, ConfChangeType.ADD_LEARNER_NODE, 300, b"x")
        self.assertEqual(bytes.fromhex("0801 1003 18ac02 220178"), encode_conf_change(change)[1])
        self.assertEqual((EntryType.CONF_CHANGE_V2, b"\x08\x00"), encode_conf_change(ConfChangeV2()))
        two = ConfChangeV2(ConfChangeTransition.JOINT_EXPLICIT, (ConfChangeSingle(1, 2),))
        self.assertEqual(bytes.fromhex("0802 1204 0801 1002"), encode_conf_change(two)[1])

    @extended
    @given(st.binary())
    def test_decoding_arbitrary_bytes_raises_only_conf_change_error(self, data: bytes) -> None:
        for kind in (EntryType.CONF_CHANGE, EntryType.CONF_CHANGE_V2):
            try:
                decode_conf_change(Entry(1, 1, data, kind))
            except ConfChangeError:
                continue


class ConfigTests(SynchronousTestCase):
    """Validation of Raft settings."""

    def test_invalid_setting_raises_an_error_naming_the_field(self) -> None:
        wrong = (
            {"id": 0},
            {"id": 2**64 - 1},
            {"heartbeat_ticks": 0},
            {"election_ticks": 1},
            {"max_inflight_messages": 0},
            {"max_bytes_per_message": 10, "max_inflight_bytes": 9},
            {"lease_based_reads": True, "check_quorum": False},
        )
        for fields in wrong:
            config = {"id": 1, "storage": MemoryStorage(), "randrange": no_jitter, **fields}
            error = self.assertRaises(ValueError, Config, **config)
            self.assertTrue(any(name in str(error) for name in fields), fields)
