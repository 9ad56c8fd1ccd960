"""Changes of membership (raft paper, 6; dissertation, 4), and snapshots (paper, 7)."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.driver import Member
from tests.raft.network import Network
from twistedetcd.raft.errors import InvariantError, ProposalDroppedError
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    ConfState,
    EntryType,
    Message,
    MessageType,
    Role,
    Snapshot,
)

ADD, REMOVE, ADD_LEARNER = (
    ConfChangeType.ADD_NODE,
    ConfChangeType.REMOVE_NODE,
    ConfChangeType.ADD_LEARNER_NODE,
)


def change(*singles: tuple[ConfChangeType, int], transition: int = 0) -> ConfChangeV2:
    """Combine single changes into one `ConfChangeV2`."""
    return ConfChangeV2(transition, tuple(ConfChangeSingle(*single) for single in singles))


def configuration(member: Member) -> ConfState:
    """Return a member's active configuration."""
    return member.node.status().configuration


class SingleMemberChangeTests(SynchronousTestCase):
    """One server at a time (dissertation, 4.1 to 4.2)."""

    def setUp(self) -> None:
        self.network = Network()
        self.leader = self.network.elect(1)

    def propose_change(self, kind: ConfChangeType, id: int) -> None:
        self.leader.node.propose_conf_change(ConfChange(0, kind, id))
        self.network.run_until_idle()

    def test_added_member_catches_up_and_counts_towards_quorum(self) -> None:
        new = self.network.add(4)
        self.network.propose(1, b"before")
        self.propose_change(ADD, 4)
        self.network.propose(1, b"after")
        self.assertEqual(ConfState((1, 2, 3, 4)), configuration(new))
        self.assertEqual([b"after"], new.data(), "what came before is in its snapshot")
        self.network.isolate(2, 3)
        self.network.propose(1, b"two of four")
        self.assertNotIn(b"two of four", self.leader.data())

    def test_removed_member_no_longer_counts_towards_quorum(self) -> None:
        self.propose_change(REMOVE, 3)
        self.network.isolate(3)
        self.network.propose(1, b"two of two")
        self.assertIn(b"two of two", self.network[2].data())

    def test_second_conf_change_becomes_empty_entry_while_first_is_pending(self) -> None:
        for id in (4, 5):
            self.leader.node.propose_conf_change(ConfChange(0, ADD, id))
        kinds = [entry.type for entry in self.leader.node.ready().entries]
        self.assertEqual([EntryType.CONF_CHANGE, EntryType.NORMAL], kinds)

    def test_new_leader_refuses_conf_change_until_earlier_entries_are_applied(self) -> None:
        """The unapplied part of its log may contain another change."""
        network = Network()
        leader = network[1]
        leader.node.campaign()
        leader.run_until_idle()
        leader.node.step(Message(MessageType.VOTE_RESP, 1, 2, 2))
        leader.run_until_idle()
        leader.node.propose_conf_change(ConfChange(0, ADD, 4))
        [first] = leader.node.ready().entries
        self.assertEqual(EntryType.CONF_CHANGE, first.type, "all before its own first entry is applied")
        logs = {1: (1, 1)}
        leader = Network(logs=logs)[1]
        leader.node.campaign()
        leader.run_until_idle()
        leader.node.step(Message(MessageType.VOTE_RESP, 1, 2, 2))
        leader.run_until_idle()
        leader.node.propose_conf_change(ConfChange(0, ADD, 4))
        [second] = leader.node.ready().entries
        self.assertEqual(EntryType.NORMAL, second.type, "index 3 may be a change")

    def test_removed_leader_stays_leader_but_drops_proposals(self) -> None:
        """The remaining members can elect a successor (dissertation, 4.2.2)."""
        self.propose_change(REMOVE, 1)
        self.assertEqual(ConfState((2, 3)), configuration(self.network[2]))
        self.assertIs(Role.LEADER, self.leader.node.role)
        self.assertRaises(ProposalDroppedError, self.leader.node.propose, [b"x"])
        self.network.elect(2)
        self.network.propose(2, b"without it")
        self.assertIn(b"without it", self.network[3].data())

    def test_removed_leader_steps_down_with_step_down_on_removal(self) -> None:
        network = Network(step_down_on_removal=True)
        network.elect(1).node.propose_conf_change(ConfChange(0, REMOVE, 1))
        network.run_until_idle()
        self.assertEqual([], network.leaders())

    def test_member_outside_the_configuration_does_not_campaign(self) -> None:
        """Dissertation, 4.2.3."""
        self.propose_change(REMOVE, 3)
        for member in (self.network[3], self.network.add(4)):
            member.node.campaign()
            for _ in range(50):
                member.node.tick()
            self.assertIs(Role.FOLLOWER, member.node.role)

    def test_higher_term_vote_request_does_not_disrupt_an_active_leader(self) -> None:
        """This protects the cluster from removed members (dissertation, 4.2.3)."""
        network = Network(check_quorum=True)
        network.elect(1)
        term = network[1].node.term
        for id in (1, 2):
            network[id].node.step(Message(MessageType.VOTE, id, 3, term + 5, term + 5, 99))
            self.assertEqual(term, network[id].node.term)

    def test_vote_is_granted_to_a_candidate_outside_the_configuration(self) -> None:
        """The change that adds the candidate may not have arrived yet."""
        voter = Network()[1]
        voter.node.step(Message(MessageType.VOTE, 1, 9, 5, 1, 1))
        [response] = voter.process_ready().messages
        self.assertFalse(response.reject)

    def test_member_with_unapplied_conf_change_does_not_campaign(self) -> None:
        """A committed change that is not applied yet may have removed the member."""
        network = Network(async_storage_writes=False)
        network.elect(1)
        network.isolate(2)
        self.leader = network[1]
        self.leader.node.propose_conf_change(ConfChange(0, REMOVE, 2))
        network.run_until_idle()
        network.heal()
        last = self.leader.node.status().last_index
        entry = self.leader.storage.entries(last, last + 1, 0)[0]
        network[2].node.step(Message(MessageType.APP, 2, 1, 2, 2, last - 1, [entry], last))
        network[2].node.campaign()
        self.assertIs(Role.FOLLOWER, network[2].node.role)

    def test_removing_the_last_voter_raises_invariant_error(self) -> None:
        member = Network(1)[1]
        self.assertRaises(InvariantError, member.node.apply_conf_change, ConfChange(0, REMOVE, 1))


class LearnerTests(SynchronousTestCase):
    """A server catches up before it counts (dissertation, 4.2.1)."""

    def setUp(self) -> None:
        self.network = Network()
        self.leader = self.network.elect(1)
        self.learner = self.network.add(4)
        self.leader.node.propose_conf_change(ConfChange(0, ADD_LEARNER, 4))
        self.network.run_until_idle()

    def test_learner_applies_committed_entries(self) -> None:
        self.network.propose(1, b"x")
        self.assertEqual(b"x", self.learner.data()[-1])

    def test_learner_does_not_count_towards_commit_quorum(self) -> None:
        self.network.isolate(1, 4)
        self.network.propose(1, b"two, one of them a learner")
        self.assertEqual([], self.leader.data())

    def test_learner_never_starts_an_election(self) -> None:
        self.network.isolate(4)
        self.network.tick(4, 50)
        self.assertIs(Role.FOLLOWER, self.learner.node.role)

    def test_learner_forwards_proposals_to_the_leader(self) -> None:
        self.network.propose(4, b"from a learner")
        self.assertEqual([b"from a learner"], self.leader.data())

    def test_promoted_learner_can_be_elected_leader(self) -> None:
        self.leader.node.propose_conf_change(ConfChange(0, ADD, 4))
        self.network.run_until_idle()
        self.assertEqual(ConfState((1, 2, 3, 4)), configuration(self.learner))
        self.network.elect(4)

    def test_learner_grants_votes_in_case_it_missed_its_promotion(self) -> None:
        self.learner.node.step(Message(MessageType.VOTE, 4, 2, 9, 9, 99))
        responses = [m for m in self.learner.process_ready().messages if m.type is MessageType.VOTE_RESP]
        self.assertEqual([False], [response.reject for response in responses])


class JointConsensusTests(SynchronousTestCase):
    """Arbitrary membership changes through a joint configuration (raft paper, 6; dissertation, 4.3)."""

    def setUp(self) -> None:
        self.network = Network()
        self.leader = self.network.elect(1)
        for id in (4, 5):
            self.network.add(id)

    def enter_joint(self, *, explicit: bool) -> None:
        """Change the voters from 1, 2, 3 to 1, 4, 5."""
        transition = ConfChangeTransition.JOINT_EXPLICIT if explicit else ConfChangeTransition.AUTO
        singles = ((REMOVE, 2), (REMOVE, 3), (ADD, 4), (ADD, 5))
        self.leader.node.propose_conf_change(change(*singles, transition=transition))
        self.network.run_until_idle()

    def test_automatic_joint_configuration_is_left_once_committed(self) -> None:
        self.enter_joint(explicit=False)
        for id in (1, 4, 5):
            self.assertEqual(ConfState((1, 4, 5)), configuration(self.network[id]))

    def test_joint_commit_needs_both_old_and_new_majorities(self) -> None:
        self.enter_joint(explicit=True)
        self.assertEqual((1, 2, 3), configuration(self.leader).voters_outgoing)
        for isolated, committed in (((2, 4), True), ((2, 3), False), ((4, 5), False)):
            self.network.isolate(*isolated)
            data = b"without %d and %d" % isolated
            self.network.propose(1, data)
            self.assertEqual(committed, data in self.leader.data(), isolated)
            self.network.heal()
            self.network.tick(1)
            self.assertIn(data, self.leader.data())

    def test_joint_election_needs_the_old_majority_too(self) -> None:
        self.enter_joint(explicit=True)
        self.network.isolate(2, 3)
        self.network[4].node.campaign()
        self.network.run_until_idle()
        self.assertIs(Role.CANDIDATE, self.network[4].node.role)
        self.network.heal()
        self.network.elect(4)

    def test_explicit_joint_configuration_is_left_only_by_an_empty_change(self) -> None:
        self.enter_joint(explicit=True)
        self.leader.node.propose_conf_change(change((ADD, 6)))
        self.network.run_until_idle()
        self.assertTrue(configuration(self.leader).voters_outgoing)
        self.leader.node.propose_conf_change(change())
        self.network.run_until_idle()
        self.assertEqual(ConfState((1, 4, 5)), configuration(self.leader))

    def test_demoted_voter_becomes_learner_only_after_leaving_joint_configuration(self) -> None:
        explicit = ConfChangeTransition.JOINT_EXPLICIT
        self.leader.node.propose_conf_change(change((ADD_LEARNER, 3), transition=explicit))
        self.network.run_until_idle()
        state = configuration(self.leader)
        self.assertEqual(((), (3,)), (state.learners, state.learners_next))
        self.leader.node.propose_conf_change(change())
        self.network.run_until_idle()
        self.assertEqual(ConfState((1, 2), (3,)), configuration(self.network[3]))

    def test_new_leader_leaves_joint_configuration_begun_by_its_predecessor(self) -> None:
        singles = ((REMOVE, 3), (ADD, 4), (ADD, 5))
        self.leader.node.propose_conf_change(change(*singles))
        # All members receive the change, but the leader is isolated before it can leave joint consensus.
        for message in self.leader.process_ready().messages:
            self.network[message.to].node.step(message)
        self.network.isolate(1)
        self.network.run_until_idle()
        self.network.elect(2)
        self.network.heal()
        self.network.tick(2)
        self.network.propose(2, b"go on")
        self.network.propose(2, b"and on")
        self.assertEqual(ConfState((1, 2, 4, 5)), configuration(self.network[2]))


class SnapshotTests(SynchronousTestCase):
    """A follower that is too far behind receives a snapshot instead of entries (raft paper, 7)."""

    def setUp(self) -> None:
        self.network = Network()
        self.leader = self.network.elect(1)
        self.network.isolate(3)
        self.network.propose(1, b"a", b"b", b"c")
        self.index = self.leader.applied[-1].index
        self.leader.storage.create_snapshot(self.index, ConfState((1, 2, 3)), b"abc")
        self.leader.storage.compact(self.index)
        self.network.delivered.clear()

    def test_lagging_follower_installs_snapshot_and_resumes_replication(self) -> None:
        self.network.heal()
        self.network.tick(1)
        self.network.propose(1, b"d")
        storage = self.network[3].storage
        self.assertEqual((self.index, b"abc"), (storage.snapshot().index, storage.snapshot().data))
        self.assertEqual([b"d"], self.network[3].data())
        self.assertEqual(1, sum(m.type is MessageType.SNAP for m in self.network.delivered))

    def test_snapshot_is_acknowledged_in_the_ready_that_persists_it(self) -> None:
        """Until then the follower applies nothing and does not campaign."""
        follower = self.network[3]
        snapshot = self.leader.storage.snapshot()
        follower.node.step(Message(MessageType.SNAP, 3, 1, 2, snapshot=snapshot))
        ready = follower.node.ready()
        self.assertEqual((snapshot, []), (ready.snapshot, list(ready.committed)))
        [response] = ready.messages
        self.assertEqual((MessageType.APP_RESP, self.index), (response.type, response.index))
        follower.node.campaign()
        self.assertIs(Role.FOLLOWER, follower.node.role, "half a snapshot must not lead")

    def test_outdated_snapshot_is_ignored_and_commit_index_is_acknowledged(self) -> None:
        self.network.heal()
        self.network.tick(1)
        before = self.network.log(2)
        self.network[2].node.step(
            Message(MessageType.SNAP, 2, 1, 2, snapshot=Snapshot(2, 2, ConfState((1, 2, 3))))
        )
        [response] = self.network[2].process_ready().messages
        self.assertEqual((self.index, before), (response.index, self.network.log(2)))

    def test_snapshot_matching_the_log_only_advances_commit_index(self) -> None:
        follower = Network(logs={3: (1, 1, 1)})[3]
        snapshot = Snapshot(3, 1, ConfState((1, 2, 3)))
        follower.node.step(Message(MessageType.SNAP, 3, 1, 2, snapshot=snapshot))
        ready = follower.process_ready()
        self.assertIsNone(ready.snapshot)
        self.assertEqual((3, 4), (follower.node.status().hard_state.commit, follower.storage.last_index()))

    def test_snapshot_whose_configuration_omits_the_recipient_is_ignored(self) -> None:
        follower = Network()[3]
        follower.node.step(Message(MessageType.SNAP, 3, 1, 2, snapshot=Snapshot(9, 2, ConfState((1, 2)))))
        self.assertIsNone(follower.node.ready().snapshot)

    def test_new_member_learns_the_configuration_from_a_snapshot(self) -> None:
        new = self.network.add(4)
        self.leader.node.propose_conf_change(ConfChange(0, ADD_LEARNER, 4))
        self.network.run_until_idle()
        self.leader.storage.compact(self.index + 1)
        self.network.tick(1)
        self.assertEqual(ConfState((1, 2, 3), (4,)), configuration(new))
        self.assertTrue(new.node.status().last_index > self.index)
