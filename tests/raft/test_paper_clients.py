"""Leadership transfer, quorum checks, reads and pre-vote (dissertation, 3.10, 6.2, 6.4, 9.6)."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.driver import Member
from tests.raft.network import Network
from twistedetcd.raft.errors import ProposalDroppedError
from twistedetcd.raft.types import (
    NO_MEMBER,
    ConfChange,
    ConfChangeType,
    ConfState,
    Message,
    MessageType,
    ReadState,
    Role,
)


class LeadershipTransferTests(SynchronousTestCase):
    """Leadership transfer (dissertation, 3.10)."""

    def setUp(self) -> None:
        self.network = Network(check_quorum=True, pre_vote=True)
        self.leader = self.network.elect(1)
        self.network.delivered.clear()

    def transfer(self, to: int, *, by: int = 1) -> None:
        self.network[by].node.transfer_leader(to)
        self.network.run_until_idle()

    def test_up_to_date_transfer_target_wins_without_pre_vote(self) -> None:
        self.transfer(2)
        self.assertEqual(([2], 3), (self.network.leaders(), self.network[2].node.term))
        self.assertFalse(any(m.type is MessageType.PRE_VOTE for m in self.network.delivered))

    def test_follower_forwards_transfer_request_to_the_leader(self) -> None:
        self.transfer(3, by=2)
        self.assertEqual([3], self.network.leaders())

    def test_lagging_transfer_target_catches_up_before_taking_over(self) -> None:
        self.network.isolate(3)
        self.network.propose(1, b"a", b"b")
        self.network.heal()
        self.leader.node.report_unreachable(3)
        self.transfer(3)
        self.assertEqual([3], self.network.leaders())
        self.assertEqual([b"a", b"b"], self.network[3].data())

    def test_transfer_succeeds_when_target_first_needs_a_snapshot(self) -> None:
        self.network.isolate(3)
        self.network.propose(1, b"a", b"b")
        self.leader.storage.create_snapshot(4, ConfState((1, 2, 3)))
        self.leader.storage.compact(4)
        self.network.heal()
        self.network.tick(1)
        self.transfer(3)
        self.assertEqual([3], self.network.leaders())

    def test_leader_drops_proposals_until_failed_transfer_times_out(self) -> None:
        self.network.isolate(2)
        self.transfer(2)
        self.assertRaises(ProposalDroppedError, self.leader.node.propose, [b"x"])
        self.network.tick(1, 10)
        self.network.propose(1, b"y")
        self.assertEqual(([1], [b"y"]), (self.network.leaders(), self.leader.data()))

    def test_transfer_to_self_learner_or_unknown_member_is_ignored(self) -> None:
        self.network.add(4)
        self.leader.node.propose_conf_change(ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, 4))
        self.network.run_until_idle()
        for target in (1, 4, 9):
            self.transfer(target)
            self.assertEqual(NO_MEMBER, self.leader.node.status().lead_transferee)
        self.assertEqual([1], self.network.leaders())

    def test_new_transfer_request_replaces_the_pending_one(self) -> None:
        self.network.isolate(2)
        self.transfer(2)
        self.transfer(3)
        self.assertIs(Role.LEADER, self.network[3].node.role)

    def test_transfer_is_aborted_when_its_target_is_removed(self) -> None:
        self.network.isolate(2)
        self.transfer(2)
        self.leader.node.apply_conf_change(ConfChange(0, ConfChangeType.REMOVE_NODE, 2))
        self.assertEqual(NO_MEMBER, self.leader.node.status().lead_transferee)

    def test_candidate_ignores_timeout_now_message(self) -> None:
        network = Network()
        network[1].node.campaign()
        network[1].node.step(Message(MessageType.TIMEOUT_NOW, 1, 2, 2))
        self.assertEqual((Role.CANDIDATE, 2), (network[1].node.role, network[1].node.term))


class CheckQuorumTests(SynchronousTestCase):
    """A leader that hears from no majority steps down (dissertation, 6.2)."""

    def test_isolated_leader_steps_down_within_two_election_timeouts(self) -> None:
        network = Network(check_quorum=True)
        network.elect(1)
        network.isolate(1)
        network.tick(1, 20)
        self.assertEqual((Role.FOLLOWER, NO_MEMBER), (network[1].node.role, network[1].node.lead))
        self.assertEqual(2, network[1].node.term)

    def test_leader_stays_in_office_while_a_majority_responds(self) -> None:
        network = Network(check_quorum=True)
        network.elect(1)
        network.isolate(3)
        network.tick(1, 50)
        self.assertEqual([1], network.leaders())

    def test_follower_ignores_pre_votes_until_leader_lease_expires(self) -> None:
        """Dissertation, 4.2.3."""
        network = Network(check_quorum=True, randrange=lambda ticks: ticks - 1)
        network.elect(1)
        voter = network[2]
        for ticks, responses in ((0, []), (9, []), (10, [False])):
            voter.node.step(Message(MessageType.HEARTBEAT, 2, 1, 2))
            for _ in range(ticks):
                voter.node.tick()
            voter.node.step(Message(MessageType.PRE_VOTE, 2, 3, 3, 2, 2))
            sent = voter.process_ready().messages
            self.assertEqual(
                responses, [m.reject for m in sent if m.type is MessageType.PRE_VOTE_RESP], ticks
            )

    def test_follower_that_forgot_its_leader_grants_votes_immediately(self) -> None:
        """The next heartbeat restores the leader."""
        network = Network(check_quorum=True)
        network.elect(1)
        voter = network[2]
        voter.node.forget_leader()
        self.assertEqual((NO_MEMBER, 2), (voter.node.lead, voter.node.term))
        network.tick(1)
        self.assertEqual(1, voter.node.lead)
        voter.node.forget_leader()
        voter.node.step(Message(MessageType.VOTE, 2, 3, 3, 2, 2))
        responses = [m for m in voter.process_ready().messages if m.type is MessageType.VOTE_RESP]
        self.assertEqual([False], [response.reject for response in responses])


class ReadTests(SynchronousTestCase):
    """Linearizable reads that bypass the log (dissertation, 6.4)."""

    def read(self, network: Network, id: int) -> list[ReadState]:
        network[id].reads.clear()
        network[id].node.read_index(b"r")
        network.run_until_idle()
        return network[id].reads

    def test_read_index_returns_commit_index_on_leader_and_followers(self) -> None:
        network = Network()
        network.elect(1)
        network.propose(1, b"x")
        for id in network.voters:
            self.assertEqual([ReadState(3, b"r")], self.read(network, id))

    def test_deposed_leader_never_confirms_a_read(self) -> None:
        network = Network()
        network.elect(1)
        network.isolate(1)
        network.elect(2)
        network.propose(2, b"news")
        self.assertEqual([1, 2], network.leaders())
        self.assertEqual([], self.read(network, 1))
        network.heal()
        network.tick(2)
        self.assertEqual([], network[1].reads)

    def test_lease_based_read_is_confirmed_without_heartbeats(self) -> None:
        """This is faster, but unsafe if clocks drift (dissertation, 6.4.1)."""
        network = Network(check_quorum=True, lease_based_reads=True)
        network.elect(1)
        network.delivered.clear()
        self.assertEqual([ReadState(2, b"r")], self.read(network, 1))
        self.assertEqual([], network.delivered)

    def test_read_waits_until_leader_commits_in_its_own_term(self) -> None:
        network = Network(logs={1: (1, 1), 2: (1, 1)})
        leader = network[1]
        leader.node.campaign()
        leader.run_until_idle()
        leader.node.step(Message(MessageType.VOTE_RESP, 1, 2, 2))
        leader.node.read_index(b"early")
        leader.run_until_idle()
        leader.node.step(Message(MessageType.HEARTBEAT_RESP, 1, 2, 2))
        leader.run_until_idle()
        self.assertEqual([], leader.reads)
        network.run_until_idle()
        network.tick(1)
        self.assertEqual([ReadState(4, b"early")], leader.reads)

    def test_candidate_drops_read_index_requests(self) -> None:
        """The caller retries."""
        network = Network()
        network[1].node.campaign()
        self.assertEqual([], self.read(network, 1))


class PreVoteTests(SynchronousTestCase):
    """The pre-vote phase of an election (dissertation, 9.6)."""

    def setUp(self) -> None:
        self.network = Network(pre_vote=True, check_quorum=True)
        self.leader = self.network.elect(1)

    def state(self, member: Member) -> tuple[object, ...]:
        return member.node.status().hard_state, member.node.role, member.node.lead

    def test_partitioned_member_rejoins_without_disrupting_the_leader(self) -> None:
        term = self.leader.node.term
        self.network.isolate(3)
        self.network.tick(3, 100)
        self.assertEqual((Role.PRE_CANDIDATE, term), (self.network[3].node.role, self.network[3].node.term))
        self.network.heal()
        self.network.tick(1)
        self.assertEqual(([1], term), (self.network.leaders(), self.leader.node.term))
        self.assertEqual(1, self.network[3].node.lead)

    def test_granting_a_pre_vote_changes_neither_term_nor_vote(self) -> None:
        voter = Network(pre_vote=True)[1]
        before = self.state(voter)
        voter.node.step(Message(MessageType.PRE_VOTE, 1, 2, 9, 1, 1))
        self.assertEqual(before, self.state(voter))
        [response] = voter.process_ready().messages
        self.assertEqual(
            (MessageType.PRE_VOTE_RESP, 9, False), (response.type, response.term, response.reject)
        )

    def test_pre_vote_is_rejected_for_an_outdated_log(self) -> None:
        voter = Network(pre_vote=True, logs={1: (1, 1)})[1]
        voter.node.step(Message(MessageType.PRE_VOTE, 1, 2, 9, 1, 2))
        [response] = voter.process_ready().messages
        self.assertEqual((True, 1), (response.reject, response.term))

    def test_pre_candidate_raises_term_only_after_a_pre_vote_majority(self) -> None:
        network = Network(pre_vote=True)
        node = network[1].node
        node.campaign()
        network[1].run_until_idle()
        self.assertEqual((Role.PRE_CANDIDATE, 1), (node.role, node.term))
        node.step(Message(MessageType.PRE_VOTE_RESP, 1, 2, 2))
        self.assertEqual((Role.CANDIDATE, 2), (node.role, node.term))
        node.step(Message(MessageType.PRE_VOTE_RESP, 1, 3, 2))
        self.assertEqual((Role.CANDIDATE, 2), (node.role, node.term), "a late answer elects nobody")

    def test_stale_pre_candidate_catches_up_to_the_current_term(self) -> None:
        network = Network(pre_vote=True)
        behind = network[3]
        network.isolate(3)
        network.elect(1)
        network.elect(2)
        behind.node.campaign()
        network.heal()
        network.run_until_idle()
        self.assertEqual(network[2].node.term, behind.node.term)

    def test_stale_leader_learns_higher_term_from_a_follower(self) -> None:
        """Otherwise the two members would ignore each other forever."""
        network = Network(pre_vote=True)
        network.elect(1)
        network[3].node.step(Message(MessageType.VOTE, 3, 2, 7, 2, 2))
        network[3].run_until_idle()
        network.tick(1)
        self.assertEqual(7, network[1].node.term)
