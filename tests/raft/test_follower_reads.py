"""A follower's ReadIndex request counts as its confirmation of the leader."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.network import Network
from twistedetcd.raft.types import ConfChange, ConfChangeType, MessageType, ReadState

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

    def test_among_three_voters_a_read_takes_one_round_trip(self):
        self.start(3)
        self.network.propose(LEADER, b"x")
        self.assertEqual([MessageType.READ_INDEX, MessageType.READ_INDEX_RESP], self.read(FOLLOWER))
        self.assertEqual([ReadState(self.network.committed(LEADER), b"read")], self.network[FOLLOWER].reads)

    def test_leader_and_one_follower_cannot_confirm_among_four_voters(self):
        self.start(4)
        self.network.isolate(LEADER, FOLLOWER)
        self.read(FOLLOWER)
        self.assertEqual([], self.network[FOLLOWER].reads)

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

    def test_read_index_whose_commit_notice_was_lost_is_committed_by_the_next_heartbeat(self):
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
        self.network.tick(FOLLOWER)
        self.assertEqual([ReadState(self.network.committed(FOLLOWER), b"read")], self.network[LEADER].reads)
