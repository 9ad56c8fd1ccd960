"""A leader ignores an acknowledgement beyond its own log, which follows a rollback of a majority."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.test_commit_responses import FOLLOWER, LEADER, LossyNetwork
from twistedetcd.raft.types import Message, MessageType, Role


class ImpossibleAcknowledgementTests(SynchronousTestCase):
    def setUp(self):
        self.network = LossyNetwork()
        self.leader = self.network.elect(LEADER).node
        self.network.isolate(LEADER)
        self.last_index = self.leader.status().last_index

    def acknowledge(self, index):
        self.leader.step(
            Message(MessageType.APP_RESP, to=LEADER, sender=FOLLOWER, term=self.leader.term, index=index)
        )
        self.network.run_until_idle()
        return self.leader.status().progress[FOLLOWER]

    def test_it_counts_towards_the_quorum_of_no_later_entry(self):
        self.acknowledge(self.last_index + 1)
        self.network.propose(LEADER, b"only on the leader")
        self.assertEqual(self.last_index, self.leader.committed)
        self.assertIs(Role.LEADER, self.leader.role)

    def test_it_is_recorded_until_the_member_acknowledges_an_entry_of_the_log(self):
        self.assertTrue(self.acknowledge(self.last_index + 1).is_beyond_log)
        self.assertFalse(self.acknowledge(self.last_index).is_beyond_log)
