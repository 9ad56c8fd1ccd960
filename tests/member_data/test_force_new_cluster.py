"""The entries that ``--force-new-cluster`` appends to make a member the only one."""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

from hypothesis import assume, example
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.tiers import extended
from twistedetcd.cluster.member import Member
from twistedetcd.cluster.roster import MemberRegistry
from twistedetcd.errors import MemberError
from twistedetcd.member_data.bootstrap import RaftSettings, restore_raft
from twistedetcd.member_data.force_new_cluster import force_new_cluster
from twistedetcd.member_data.voters import conf_state_from_membership
from twistedetcd.raft.changebytes import decode_conf_change, encode_conf_change
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    Entry,
    HardState,
    Role,
    Snapshot,
)

ADD, ADD_LEARNER, REMOVE, UPDATE = (
    ConfChangeType.ADD_NODE,
    ConfChangeType.ADD_LEARNER_NODE,
    ConfChangeType.REMOVE_NODE,
    ConfChangeType.UPDATE_NODE,
)


def member(number: int, learner: bool = False) -> Member:
    """Return a member with a unique peer URL."""
    return Member(number, (f"http://m{number}:2380",), learner)


LOCAL_MEMBER = member(1)
INITIAL_MEMBERS = [member(1), member(2), member(3)]


def change(index: int, kind: ConfChangeType, number: int, promote: bool = False, term: int = 2) -> Entry:
    """A change of membership in the log."""
    context = b"" if kind == REMOVE else member(number, kind == ADD_LEARNER).to_conf_change_context(promote)
    entry_type, data = encode_conf_change(ConfChange(0, kind, number, context))
    return Entry(term, index, data, entry_type)


def joint_change(index: int, kind: ConfChangeType, number: int, leaves: bool = False) -> Entry:
    """An entry that enters a joint configuration, or leaves one."""
    entering = ConfChangeV2(ConfChangeTransition.JOINT_EXPLICIT, (ConfChangeSingle(kind, number),))
    entry_type, data = encode_conf_change(ConfChangeV2() if leaves else entering)
    return Entry(2, index, data, entry_type)


def run_raft(state: HardState, log: Sequence[Entry], roster: MemberRegistry, applied: int) -> RawNode:
    """Start member 1 without peers, and run it past an election timeout, applying changes to ``roster``."""
    marker: Any = SimpleNamespace(index=applied, conf_state=conf_state_from_membership(roster))
    settings = RaftSettings(election_ticks=3, pre_vote=True, randrange=lambda limit: 0)
    # The log follows a snapshot at index 1, which supplies the configuration if nothing else is applied.
    snapshot = Snapshot(1, 2, marker.conf_state)
    raft, storage = restore_raft(LOCAL_MEMBER.id, snapshot, state, log, marker, settings)
    for _ in range(3 * settings.election_ticks):
        raft.tick()
        while raft.has_ready():
            ready = raft.ready()
            storage.append(ready.entries)
            for decoded in (decode_conf_change(entry) for entry in ready.committed if entry.type):
                is_rejected = isinstance(decoded, ConfChange) and roster.apply(decoded) is not None
                raft.apply_conf_change(ConfChange() if is_rejected else decoded)
            raft.advance()
    return raft


def run_force_new_cluster(
    entries: Sequence[Entry], commit: int, roster: MemberRegistry, applied: int = 0
) -> tuple[HardState, list[Entry]]:
    """Return the hard state and entries that member 1 must save."""
    return force_new_cluster(LOCAL_MEMBER, roster, applied, HardState(2, 3, commit), entries)


def changes(entries: Sequence[Entry]) -> list[tuple[int, int, int]]:
    """Return the index, type and member id of each membership change."""
    found = []
    for entry in entries:
        conf_change = decode_conf_change(entry)
        assert isinstance(conf_change, ConfChange)
        found.append((entry.index, int(conf_change.type), conf_change.node_id))
    return found


class ForceNewClusterTests(SynchronousTestCase):
    """Member 1, in term 2, of a cluster that began with three members."""

    def test_all_other_members_are_removed_in_a_new_committed_term(self) -> None:
        log = [Entry(2, 4, b"put"), change(5, ADD_LEARNER, 4), Entry(2, 6, b"put")]
        state, saved = run_force_new_cluster(log, 6, MemberRegistry(INITIAL_MEMBERS), 3)
        self.assertEqual([(7, REMOVE, 2), (8, REMOVE, 3), (9, REMOVE, 4)], changes(saved))
        self.assertEqual({3}, {entry.term for entry in saved})
        self.assertEqual(HardState(3, 0, 9), state)

    def test_member_with_an_unapplied_removal_is_not_removed_again(self) -> None:
        _, saved = run_force_new_cluster(
            [change(4, REMOVE, 2), Entry(2, 5)], 5, MemberRegistry(INITIAL_MEMBERS), 3
        )
        self.assertEqual([(6, REMOVE, 3)], changes(saved))

    def test_entries_beyond_the_commit_index_are_kept(self) -> None:
        """They may have been acknowledged to a client."""
        log = [Entry(2, 4, b"put"), change(5, REMOVE, 3), Entry(2, 6, b"put")]
        for applied in (3, 5):
            roster = MemberRegistry(INITIAL_MEMBERS[: 3 if applied == 3 else 2])
            _, saved = run_force_new_cluster(log, 3, roster, applied)
            self.assertEqual([(7, REMOVE, 2)], changes(saved))

    def test_uncommitted_removal_of_the_local_member_is_overwritten(self) -> None:
        log = [Entry(2, 4, b"put"), Entry(2, 5, b"put"), change(6, REMOVE, 1), Entry(2, 7), Entry(2, 8)]
        _, saved = run_force_new_cluster(log, 4, MemberRegistry(INITIAL_MEMBERS), 3)
        self.assertEqual([(6, REMOVE, 2), (7, REMOVE, 3)], changes(saved))

    def test_single_member_cluster_is_left_unchanged(self) -> None:
        state, saved = run_force_new_cluster(
            [Entry(2, 2, b"put"), Entry(2, 3, b"put")], 1, MemberRegistry([LOCAL_MEMBER]), 1
        )
        self.assertEqual((HardState(2, 3, 1), []), (state, saved))

    def test_member_added_by_an_uncommitted_entry_is_removed(self) -> None:
        log = [Entry(2, 2, b"put"), change(3, ADD, 2), Entry(2, 4, b"put")]
        _, saved = run_force_new_cluster(log, 1, MemberRegistry([LOCAL_MEMBER]), 1)
        self.assertEqual([(5, REMOVE, 2)], changes(saved))

    def test_uncommitted_removal_of_the_last_other_member_is_committed(self) -> None:
        log = [change(3, REMOVE, 2), Entry(2, 4, b"put")]
        state, saved = run_force_new_cluster(log, 2, MemberRegistry(INITIAL_MEMBERS[:2]), 2)
        self.assertEqual([Entry(term=3, index=5)], saved)
        self.assertEqual(5, state.commit)

    def test_change_that_raft_cannot_apply_is_emptied_and_later_entries_are_kept(self) -> None:
        roster = MemberRegistry([member(1, learner=True), member(2)])
        for unusable in (joint_change(4, ADD, 3), change(4, REMOVE, 2)):
            _, saved = run_force_new_cluster([Entry(2, 3, b"a"), unusable, Entry(2, 5, b"b")], 2, roster, 2)
            self.assertEqual([Entry(term=3, index=4), Entry(term=3, index=5, data=b"b")], saved[:2])
            self.assertEqual([(6, ADD, 1), (7, REMOVE, 2)], changes(saved[2:]))

    def test_learner_promotes_itself_before_removing_the_others(self) -> None:
        roster = MemberRegistry([member(1, learner=True), member(2)])
        _, saved = run_force_new_cluster([], 3, roster, 3)
        self.assertEqual([(4, ADD, 1), (5, REMOVE, 2)], changes(saved))
        self.assert_sole_member(roster, saved)

    def test_local_member_adds_itself_if_the_stored_membership_omits_it(self) -> None:
        roster = MemberRegistry([Member(9, LOCAL_MEMBER.peer_urls)])
        _, saved = run_force_new_cluster([], 3, roster, 3)
        self.assertEqual([(4, ADD, 1), (5, REMOVE, 9)], changes(saved))
        self.assert_sole_member(roster, saved)
        state, saved = force_new_cluster(LOCAL_MEMBER, MemberRegistry(), 0, HardState(), [])
        self.assertEqual((HardState(1, 0, 1), [(1, ADD, 1)]), (state, changes(saved)))

    def test_removed_member_cannot_force_a_new_cluster(self) -> None:
        self.assertRaises(
            MemberError, run_force_new_cluster, [change(4, REMOVE, 1)], 4, MemberRegistry(INITIAL_MEMBERS), 3
        )
        self.assertRaises(MemberError, run_force_new_cluster, [], 4, MemberRegistry([member(2)], [1]), 4)

    def test_rejected_membership_changes_in_the_log_have_no_effect(self) -> None:
        log = [change(4, ADD_LEARNER, 1), change(5, ADD, 2), change(6, ADD, 4), change(7, UPDATE, 8)]
        roster = MemberRegistry(INITIAL_MEMBERS, [4])
        _, saved = run_force_new_cluster(log, 7, roster, 3)
        self.assertEqual([(8, REMOVE, 2), (9, REMOVE, 3)], changes(saved))

    def assert_sole_member(self, roster: MemberRegistry, entries: Sequence[Entry]) -> None:
        """Assert that applying the entries leaves member 1 as the only member, and a voter."""
        after = roster.copy()
        for entry in entries:
            conf_change = decode_conf_change(entry)
            assert isinstance(conf_change, ConfChange)
            self.assertIsNone(after.apply(conf_change))
        self.assertEqual([1], [voter.id for voter in after.voters])
        self.assertEqual([], after.learners)

    @extended
    @settings(derandomize=True, max_examples=200)
    @given(
        st.sampled_from(
            [INITIAL_MEMBERS[:1], INITIAL_MEMBERS[:2], INITIAL_MEMBERS, [member(1, learner=True), member(2)]]
        ),
        st.lists(
            st.tuples(
                st.sampled_from([change, change, change, joint_change]),
                st.sampled_from([ADD, ADD_LEARNER, REMOVE, UPDATE]),
                st.integers(1, 5),
                st.booleans(),
            ),
            max_size=12,
        ),
        st.integers(1, 15),
        st.integers(1, 15),
    )
    @example(INITIAL_MEMBERS[:2], [(change, REMOVE, 2, False)], 1, 1)
    @example([member(1, learner=True), member(2)], [(change, ADD, 1, True), (change, REMOVE, 2, False)], 1, 1)
    @example(INITIAL_MEMBERS[:1], [(change, ADD, 2, False), (change, REMOVE, 2, False)], 2, 1)
    @example(INITIAL_MEMBERS[:1], [(joint_change, ADD, 2, False)], 1, 1)
    def test_local_member_leads_as_the_sole_voter_after_any_membership_history(
        self,
        initial: list[Member],
        steps: list[tuple[Any, ConfChangeType, int, bool]],
        commit: int,
        applied: int,
    ) -> None:
        """Unless its removal is committed. A second run changes nothing."""
        log = [build(index, *arguments) for index, (build, *arguments) in enumerate(steps, 2)]
        commit, applied = min(commit, len(log) + 1), min(applied, len(log) + 1)
        backend = MemberRegistry(initial)
        for decoded in map(decode_conf_change, log[: applied - 1]):
            if isinstance(decoded, ConfChange):
                backend.apply(decoded)
        assume(backend.voters)  # raft never applies the removal of its last voter
        before = backend.members, backend.removed
        try:
            state, saved = run_force_new_cluster(log, commit, backend, applied)
        except MemberError:
            self.assertIn((change, REMOVE, 1), [step[:3] for step in steps[: max(commit, applied) - 1]])
            return
        self.assertEqual(before, (backend.members, backend.removed))
        first = saved[0].index if saved else len(log) + 2
        self.assertGreater(first, applied)
        after = [*log[: first - 2], *saved]
        self.assertEqual(list(range(2, len(after) + 2)), [entry.index for entry in after])
        self.assertGreaterEqual(len(after) + 1, commit)
        if first <= commit:  # A committed entry is replaced only if raft could not apply it.
            build, kind, _, _ = steps[first - 2]
            self.assertTrue(build is joint_change or (kind == REMOVE and initial[0].is_learner))
        raft = run_raft(state, after, backend, applied)
        self.assertEqual(Role.LEADER, raft.role)
        self.assertEqual(ConfState(voters=(1,)), raft.status().configuration)
        self.assertEqual([1], [voter.id for voter in backend.voters])
        self.assertEqual(([], 1), (backend.learners, len(backend.members)))
        _, second_run = force_new_cluster(LOCAL_MEMBER, backend, len(after) + 1, state, after)
        self.assertEqual([], second_run)
