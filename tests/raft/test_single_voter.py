"""Proposing, persisting, committing and applying entries in a cluster with one voter."""

from typing import Any

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.raft.driver import Member, single_leader, storage_with
from tests.tiers import extended
from twistedetcd.raft.errors import InvariantError, ProposalDroppedError
from twistedetcd.raft.types import (
    NO_MEMBER,
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryType,
    HardState,
    Message,
    MessageType,
    Role,
    SoftState,
)


class BootstrapTests(SynchronousTestCase):
    """A new cluster begins with its members as the first entries of the log."""

    def test_first_ready_commits_an_add_node_entry_for_the_peer(self) -> None:
        member = Member()
        member.node.bootstrap([(1, b"one")])
        ready = member.process_ready()
        self.assertEqual([(1, 1, EntryType.CONF_CHANGE)], [(e.term, e.index, e.type) for e in ready.entries])
        self.assertEqual(ready.entries, ready.committed)
        self.assertEqual(HardState(1, 0, 1), ready.hard_state)
        self.assertTrue(ready.must_sync)
        self.assertEqual(ConfState((1,)), member.configuration)
        self.assertFalse(member.node.has_ready())

    def test_bootstrap_rejects_nonempty_storage_and_empty_peer_list(self) -> None:
        restarted = Member(storage=single_leader().storage)
        self.assertRaises(ValueError, restarted.node.bootstrap, [(1, b"")])
        self.assertRaises(ValueError, Member().node.bootstrap, [])

    def test_member_does_not_campaign_before_bootstrap_entries_are_applied(self) -> None:
        member = Member()
        member.node.bootstrap([(1, b"")])
        member.node.campaign()
        self.assertIs(Role.FOLLOWER, member.node.role)


class CampaignTests(SynchronousTestCase):
    """A follower without a leader campaigns (raft paper, 5.2)."""

    def campaigning_member(self, **config: Any) -> Member:
        member = Member(storage=storage_with((1,), [], HardState(1, 0, 1)), applied=1, **config)
        member.node.campaign()
        return member

    def test_sole_voter_becomes_leader_only_after_its_vote_is_durable(self) -> None:
        member = self.campaigning_member(pre_vote=False)
        self.assertIs(Role.CANDIDATE, member.node.role)
        ready = member.node.ready()
        self.assertEqual(HardState(2, 1, 1), ready.hard_state)
        self.assertTrue(ready.must_sync)
        self.assertEqual([], list(ready.messages))
        self.assertIs(Role.CANDIDATE, member.node.role)
        member.node.advance()
        self.assertIs(Role.LEADER, member.node.role)

    def test_pre_vote_round_persists_nothing_before_the_real_election(self) -> None:
        """Dissertation, 9.6."""
        member = self.campaigning_member()
        first = member.process_ready()
        self.assertIsNone(first.hard_state)
        self.assertEqual(SoftState(NO_MEMBER, Role.PRE_CANDIDATE), first.soft_state)
        second = member.process_ready()
        self.assertEqual(HardState(2, 1, 1), second.hard_state)
        self.assertEqual(SoftState(1, Role.LEADER), member.process_ready().soft_state)

    def test_new_leader_immediately_appends_an_empty_entry(self) -> None:
        """Dissertation, 6.4."""
        member = self.campaigning_member(pre_vote=False)
        member.process_ready()
        self.assertEqual([Entry(2, 2)], list(member.process_ready().entries))

    def test_election_timeout_is_election_ticks_plus_random_jitter(self) -> None:
        requested_bounds: list[int] = []

        def randrange(n: int) -> int:
            requested_bounds.append(n)
            return 3

        storage = storage_with((1,), [], HardState(1, 0, 1))
        member = Member(storage=storage, applied=1, election_ticks=5, pre_vote=False, randrange=randrange)
        self.assertEqual([5], requested_bounds)
        for _ in range(7):
            member.node.tick()
        self.assertIs(Role.FOLLOWER, member.node.role)
        member.node.tick()
        self.assertIs(Role.CANDIDATE, member.node.role)

    def test_sole_voter_passes_quorum_checks_and_stays_leader(self) -> None:
        member = single_leader()
        for _ in range(50):
            member.node.tick()
            member.run_until_idle()
        self.assertIs(Role.LEADER, member.node.role)
        self.assertEqual([], member.sent)


class ProposalTests(SynchronousTestCase):
    """Proposals become entries, entries are saved, saved entries are committed (raft paper, 5.3)."""

    def test_proposal_is_committed_only_after_save_and_advance(self) -> None:
        member = single_leader()
        commit = member.node.status().hard_state.commit
        member.node.propose([b"a", b"b"])
        ready = member.node.ready()
        self.assertEqual([b"a", b"b"], [entry.data for entry in ready.entries])
        self.assertTrue(ready.must_sync)
        self.assertEqual([], list(ready.committed))
        self.assertEqual(commit, member.node.status().hard_state.commit)
        member.save(ready)
        member.node.advance()
        self.assertEqual(commit + 2, member.node.status().hard_state.commit)
        ready = member.process_ready()
        self.assertEqual([b"a", b"b"], [entry.data for entry in ready.committed])
        self.assertFalse(ready.must_sync)

    def test_single_member_fast_path_persists_and_commits_in_one_ready(self) -> None:
        member = single_leader()
        self.assertTrue(member.node.propose_single_member([b"a", b"b"]))
        ready = member.process_ready()
        self.assertEqual([b"a", b"b"], [entry.data for entry in ready.entries])
        self.assertEqual(ready.entries, ready.committed)
        self.assertTrue(ready.must_sync)
        self.assertFalse(member.node.has_ready())
        self.assertEqual(member.node.status().hard_state, ready.hard_state)

    def test_single_member_fast_path_is_refused_with_a_learner(self) -> None:
        """The learner could learn of the commit before the entry is persisted."""
        member = single_leader()
        member.node.propose_conf_change(ConfChange(7, ConfChangeType.ADD_LEARNER_NODE, 2))
        member.run_until_idle()
        self.assertFalse(member.node.propose_single_member([b"a"]))
        self.assertFalse(member.node.has_ready())

    def test_single_member_fast_path_needs_an_idle_leader_and_a_small_nonempty_batch(self) -> None:
        member = single_leader(max_bytes_per_message=100)
        self.assertFalse(member.node.propose_single_member([b"x" * 51]))
        member.node.propose([b"a"])
        self.assertFalse(member.node.propose_single_member([b"b"]))
        member.node.ready()
        self.assertFalse(member.node.propose_single_member([b"b"]))
        candidate = Member(storage=storage_with((1,), [], HardState(1, 0, 1)), applied=1)
        self.assertFalse(candidate.node.propose_single_member([b"a"]))
        self.assertFalse(single_leader().node.propose_single_member([]))

    def test_fast_path_entry_stays_applied_if_leader_is_deposed_while_saving(self) -> None:
        member = single_leader()
        member.node.propose_single_member([b"a"])
        ready = member.node.ready()
        member.node.step(Message(MessageType.APP, 1, 9, member.node.term + 1))
        member.save(ready)
        member.apply(ready.committed)
        member.node.advance()
        member.run_until_idle()
        status = member.node.status()
        self.assertEqual((Role.FOLLOWER, status.last_index), (member.node.role, status.applied))
        self.assertEqual([b"a"], member.data())

    def test_advance_does_not_commit_entries_proposed_after_the_ready(self) -> None:
        member = single_leader()
        member.node.propose([b"a"])
        first = member.node.ready()
        member.node.propose([b"b"])
        member.save(first)
        member.node.advance()
        second = member.process_ready()
        self.assertEqual([b"a"], [entry.data for entry in second.committed])
        self.assertEqual([b"b"], [entry.data for entry in second.entries])

    def test_committed_entries_hold_the_proposed_objects_without_copying(self) -> None:
        member = single_leader()
        datas = [bytes([n]) * 100 for n in range(20)]
        member.node.propose(datas)
        member.run_until_idle()
        committed = [entry.data for entry in member.applied[-20:]]
        self.assertTrue(all(given is taken for given, taken in zip(datas, committed, strict=True)))

    def test_proposal_is_dropped_when_there_is_no_leader(self) -> None:
        member = Member(storage=storage_with((1,), [], HardState(1, 0, 1)), applied=1)
        self.assertRaises(ProposalDroppedError, member.node.propose, [b"a"])
        member.node.campaign()
        self.assertRaises(ProposalDroppedError, member.node.propose, [b"a"])

    def test_uncommitted_size_limit_drops_all_but_the_first_proposal(self) -> None:
        member = single_leader(max_uncommitted_bytes=10)
        member.node.propose([b"x" * 100])
        self.assertRaises(ProposalDroppedError, member.node.propose, [b"y"])
        member.run_until_idle()
        member.node.propose([b"y"])

    def test_ready_or_advance_out_of_order_raises_invariant_error(self) -> None:
        member = single_leader()
        self.assertRaises(InvariantError, member.node.advance)
        member.node.propose([b"a"])
        member.node.ready()
        self.assertRaises(InvariantError, member.node.ready)

    def test_committed_entries_are_returned_in_order_in_size_limited_batches(self) -> None:
        member = single_leader(max_bytes_per_message=250, max_committed_bytes_per_ready=250)
        datas = [bytes([n]) * 100 for n in range(1, 11)]
        member.node.propose(datas)
        batch_sizes = [len(ready.committed) for ready in member.run_until_idle()]
        self.assertEqual(datas, member.data())
        self.assertEqual([0, 2, 2, 2, 2, 2], batch_sizes)


class MembershipTests(SynchronousTestCase):
    """A change takes effect when it is applied (dissertation, 4.1)."""

    def test_conf_change_takes_effect_only_when_applied(self) -> None:
        member = single_leader()
        member.node.propose_conf_change(ConfChange(7, ConfChangeType.ADD_LEARNER_NODE, 2, b"url"))
        self.assertEqual((), member.node.status().configuration.learners)
        member.run_until_idle()
        self.assertEqual(ConfState((1,), (2,)), member.configuration)

    def test_second_conf_change_becomes_empty_entry_until_first_is_applied(self) -> None:
        member = single_leader()
        last = member.node.status().last_index
        for id in (2, 3):
            member.node.propose_conf_change(ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, id))
        first, second = member.node.ready().entries
        self.assertEqual(EntryType.CONF_CHANGE, first.type)
        self.assertEqual(Entry(first.term, last + 2), second)

    def test_conf_change_with_node_id_zero_changes_nothing(self) -> None:
        """The application uses this to reject a change."""
        member = single_leader()
        before = member.node.status().configuration
        self.assertEqual(before, member.node.apply_conf_change(ConfChange()))


class RestartTests(SynchronousTestCase):
    """Acknowledged entries survive a crash (raft paper, 5.4)."""

    def test_entries_past_stored_commit_index_are_committed_after_reelection(self) -> None:
        entries = [Entry(3, 2, b"a"), Entry(3, 3, b"b"), Entry(3, 4, b"c")]
        member = Member(storage=storage_with((1,), entries, HardState(3, 1, 2)), applied=1)
        member.run_until_idle()
        self.assertEqual([b"a"], member.data())
        self.assertIs(Role.FOLLOWER, member.node.role)
        member.node.campaign()
        member.run_until_idle()
        self.assertEqual(4, member.node.term)
        self.assertEqual([b"a", b"b", b"c"], member.data())
        self.assertEqual(Entry(4, 5), member.applied[-1])

    def test_applied_entries_are_not_delivered_again_after_restart(self) -> None:
        entries = [Entry(3, 2, b"a"), Entry(3, 3, b"b")]
        member = Member(storage=storage_with((1,), entries, HardState(3, 1, 3)), applied=2)
        member.run_until_idle()
        self.assertEqual([b"b"], member.data())

    def test_stored_commit_index_past_the_log_end_prevents_startup(self) -> None:
        """The disk has lost entries."""
        storage = storage_with((1,), [], HardState(3, 1, 9))
        self.assertRaises(InvariantError, Member, storage=storage)

    @extended
    @settings(max_examples=60)
    @given(
        st.lists(st.tuples(st.integers(1, 4), st.sampled_from(["go", "crash", "crash unsaved"])), max_size=12)
    )
    def test_committed_entries_survive_any_sequence_of_crashes_in_order(
        self, steps: list[tuple[int, str]]
    ) -> None:
        """The commit index never decreases either."""
        member, acknowledged, number, commit = single_leader(), [], 0, 0
        for count, end in steps:
            datas = [b"%d" % (number + n) for n in range(count)]
            number += count
            member.node.propose(datas)
            if end == "crash unsaved":
                member.node.ready()
            else:
                member.process_ready()
            if end == "go":
                member.run_until_idle()
                acknowledged = member.data()
            else:
                member = Member(storage=member.storage)
                member.run_until_idle()
                member.node.campaign()
                member.run_until_idle()
                acknowledged += datas if end == "crash" else []
            self.assertEqual(acknowledged, member.data())
            self.assertGreaterEqual(member.node.status().hard_state.commit, commit)
            commit = member.node.status().hard_state.commit
