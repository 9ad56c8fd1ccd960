"""The entries that ``--force-new-cluster`` appends to make a member the only one."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.cluster.member import Member
from twistedetcd.cluster.roster import MemberRegistry
from twistedetcd.errors import MemberError
from twistedetcd.raft.changebytes import decode_conf_change, encode_conf_change
from twistedetcd.raft.types import ConfChange, ConfChangeType, Entry, HardState
from twistedetcd.server.force_new_cluster import force_new_cluster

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

    @settings(derandomize=True, deadline=None, max_examples=200)
    @given(
        st.lists(
            st.tuples(st.sampled_from([ADD, ADD_LEARNER, REMOVE, UPDATE]), st.integers(1, 5), st.booleans()),
            max_size=12,
        ),
        st.integers(0, 15),
        st.integers(0, 15),
    )
    def test_local_member_becomes_the_sole_voter_after_any_membership_history(
        self, steps: list[tuple[ConfChangeType, int, bool]], commit: int, applied: int
    ) -> None:
        """Unless its removal is committed. A second run changes nothing."""
        log = [change(n, kind, member_id, promote) for n, (kind, member_id, promote) in enumerate(steps, 1)]
        commit, applied = min(commit, len(log)), min(applied, len(log))
        backend = MemberRegistry([LOCAL_MEMBER])
        for entry in log[:applied]:
            backend.apply(decode_conf_change(entry))  # type: ignore[arg-type]
        before = backend.members, backend.removed
        try:
            state, saved = run_force_new_cluster(log, commit, backend, applied)
        except MemberError:
            self.assertIn((REMOVE, 1), [(kind, member_id) for kind, member_id, _ in steps])
            return
        self.assertEqual(before, (backend.members, backend.removed))
        first = saved[0].index if saved else len(log) + 1
        self.assertGreater(first, max(commit, applied))
        after = [*log[: first - 1], *saved]
        self.assertEqual(list(range(1, len(after) + 1)), [entry.index for entry in after])
        for entry in after[applied:]:
            if entry.type:
                backend.apply(decode_conf_change(entry))  # type: ignore[arg-type]
        self.assertEqual([1], [voter.id for voter in backend.voters])
        self.assertEqual(([], 1), (backend.learners, len(backend.members)))
        _, second_run = force_new_cluster(LOCAL_MEMBER, backend, len(after), state, after)
        self.assertEqual([], second_run)
