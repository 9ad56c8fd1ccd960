"""A follower's ReadIndex request, or its batch of renewals, counts as its confirmation of the leader."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.network import Network
from tests.raft.test_commit_responses import LossyNetwork
from twistedetcd.raft.types import (
    NO_MEMBER,
    ConfChange,
    ConfChangeSingle,
    ConfChangeTransition,
    ConfChangeType,
    ConfChangeV2,
    MessageType,
    ReadState,
)

LEADER, FOLLOWER, OTHER = 1, 2, 3


class FollowerReadTests(SynchronousTestCase):
    def start(self, voter_count):
        self.network = Network(voter_count)
        self.network.elect(LEADER)

    def read(self, member):
        """Ask for a read index on a member, and return the types of the messages that this causes."""
        self.network.delivered.clear()
        self.network[member].node.read_index(b"read")
        self.network.run_until_idle()
        return [message.type for message in self.network.delivered]

    def is_confirmed_by_rpc(self, sender, recipient=LEADER):
        return self.network[recipient].node.is_leadership_confirmed_by(sender)

    def test_rpc_confirms_only_a_leader_and_only_if_another_voter_sent_it(self):
        self.start(3)
        self.assertTrue(self.is_confirmed_by_rpc(FOLLOWER))
        self.assertFalse(self.is_confirmed_by_rpc(FOLLOWER, recipient=OTHER))
        stranger = 9
        for sender in (LEADER, NO_MEMBER, stranger):
            self.assertFalse(self.is_confirmed_by_rpc(sender), sender)

    def test_among_three_voters_a_read_takes_one_round_trip(self):
        self.start(3)
        self.network.propose(LEADER, b"x")
        self.assertEqual([MessageType.READ_INDEX, MessageType.READ_INDEX_RESP], self.read(FOLLOWER))
        self.assertEqual([ReadState(self.network.committed(LEADER), b"read")], self.network[FOLLOWER].reads)

    def test_leader_and_one_follower_cannot_confirm_among_more_than_three_voters(self):
        for voter_count in (4, 5, 6, 7):
            self.start(voter_count)
            self.network.isolate(LEADER, FOLLOWER)
            self.assertIn(MessageType.READ_INDEX, self.read(FOLLOWER))
            self.assertEqual([], self.network[FOLLOWER].reads, voter_count)
            self.assertFalse(self.is_confirmed_by_rpc(FOLLOWER), voter_count)

    def test_in_a_joint_configuration_the_two_must_be_a_quorum_of_both_halves(self):
        outgoing, incoming = OTHER, 4
        changes = (
            ConfChangeSingle(type=ConfChangeType.REMOVE_NODE, node_id=outgoing),
            ConfChangeSingle(type=ConfChangeType.ADD_NODE, node_id=incoming),
        )
        for member, is_confirmed in ((FOLLOWER, True), (outgoing, False), (incoming, False)):
            self.start(3)
            self.network.add(incoming)
            self.network[LEADER].node.propose_conf_change(
                ConfChangeV2(transition=ConfChangeTransition.JOINT_EXPLICIT, changes=changes)
            )
            self.network.tick(LEADER, 3)
            self.assertIn(outgoing, self.network[member].node.status().configuration.voters_outgoing)
            self.network.isolate(LEADER, member)
            self.assertIn(MessageType.READ_INDEX, self.read(member))
            self.assertEqual(is_confirmed, bool(self.network[member].reads), member)
            self.assertEqual(is_confirmed, self.is_confirmed_by_rpc(member), member)

    def test_request_of_a_learner_confirms_nothing(self):
        self.start(3)
        learner = self.network.add(4)
        self.network[LEADER].node.propose_conf_change(
            ConfChange(type=ConfChangeType.ADD_LEARNER_NODE, node_id=4)
        )
        self.network.run_until_idle()
        self.network.tick(LEADER)
        self.network.isolate(LEADER, 4)
        self.assertIn(MessageType.READ_INDEX, self.read(4))
        self.assertEqual([], learner.reads)
        self.assertFalse(self.is_confirmed_by_rpc(4))

    def test_deposed_leader_is_not_asked_by_a_follower_that_voted_for_its_successor(self):
        self.start(3)
        self.network.isolate(LEADER)
        self.network.elect(OTHER)
        self.network.propose(OTHER, b"acknowledged")
        self.network.heal()
        self.read(FOLLOWER)
        self.assertEqual([ReadState(self.network.committed(OTHER), b"read")], self.network[FOLLOWER].reads)

    def test_follower_ignores_the_response_of_a_leader_of_an_earlier_term(self):
        """Only a member that has lost its term would forward a request to such a leader."""
        self.start(3)
        self.network.isolate(LEADER)
        self.network.elect(OTHER)
        self.network.propose(OTHER, b"acknowledged")
        follower, deposed = self.network[FOLLOWER], self.network[LEADER]
        follower.node.read_index(b"read")
        [request] = follower.process_ready().messages
        deposed.node.step(request._replace(to=LEADER))
        [response] = deposed.process_ready().messages
        self.assertIs(MessageType.READ_INDEX_RESP, response.type)
        follower.node.step(response)
        self.network.run_until_idle()
        self.assertEqual([], follower.reads)

    def test_response_commits_the_read_index_without_a_commit_notice(self):
        self.network = LossyNetwork()
        self.network.elect(LEADER)
        self.network.is_lost = lambda message: message.type is MessageType.APP and not message.entries
        self.network.propose(LEADER, b"x")
        self.assertEqual([], self.network[FOLLOWER].data())
        self.read(FOLLOWER)
        self.assertEqual([b"x"], self.network[FOLLOWER].data())

    def test_response_does_not_commit_the_entry_of_a_deposed_leader(self):
        self.network = LossyNetwork()
        self.network.elect(FOLLOWER)
        self.network.isolate(FOLLOWER)
        self.network.propose(FOLLOWER, b"never committed")
        self.network.elect(LEADER)
        self.network.is_lost = lambda message: message.type is MessageType.APP
        self.network.heal()
        self.network.tick(LEADER)
        self.read(FOLLOWER)
        [state] = self.network[FOLLOWER].reads
        self.assertEqual(self.network[FOLLOWER].storage.last_index(), state.index)
        self.assertEqual([], self.network[FOLLOWER].data())

    def test_read_index_whose_entry_was_lost_is_committed_by_the_next_heartbeat(self):
        self.start(3)
        self.network.isolate(FOLLOWER)
        self.network.propose(LEADER, b"x")
        self.network.heal()
        self.read(FOLLOWER)
        [state] = self.network[FOLLOWER].reads
        self.assertGreater(state.index, self.network.committed(FOLLOWER))
        self.network.tick(LEADER)
        self.assertEqual(state.index, self.network.committed(FOLLOWER))

    def test_new_leader_responds_only_after_its_first_commit(self):
        self.start(3)
        self.network.isolate(OTHER)
        self.network[FOLLOWER].node.campaign()
        while self.network[LEADER].node.lead != FOLLOWER:
            for member in (FOLLOWER, LEADER):
                for message in self.network[member].process_ready().messages:
                    if message.to != OTHER and message.type is not MessageType.APP_RESP:
                        self.network[message.to].node.step(message)
        self.assertEqual([MessageType.READ_INDEX], self.read(LEADER))
        self.assertFalse(self.is_confirmed_by_rpc(LEADER, recipient=FOLLOWER))
        self.network.tick(FOLLOWER)
        self.assertTrue(self.is_confirmed_by_rpc(LEADER, recipient=FOLLOWER))
        self.assertEqual([ReadState(self.network.committed(FOLLOWER), b"read")], self.network[LEADER].reads)
