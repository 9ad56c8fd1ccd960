"""After a rollback of a majority, a member acknowledges entries that its leader does not have."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.test_commit_responses import FOLLOWER, LEADER, LossyNetwork
from twistedetcd.raft.progress import REJECTING_INTERVALS_MIN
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


class RejectionAtMatchTests(SynchronousTestCase):
    def setUp(self):
        self.network = LossyNetwork()
        self.leader = self.network.elect(LEADER).node
        self.match = self.leader.status().last_index
        self.network.is_lost = lambda message: message.to == FOLLOWER
        self.leader.report_unreachable(FOLLOWER)
        self.network.propose(LEADER, b"x")
        self.network.lost.clear()

    @property
    def has_other_log(self):
        return self.leader.status().progress[FOLLOWER].has_other_log

    def respond(self, kind=MessageType.APP_RESP, **fields):
        self.leader.step(Message(kind, to=LEADER, sender=FOLLOWER, term=self.leader.term, **fields))
        self.network.run_until_idle()

    def reject_in_intervals(self, count, index):
        for _ in range(count):
            self.respond(index=index, reject=True)
            self.network.tick(LEADER)

    def test_only_a_heartbeat_response_repeats_the_probe(self):
        self.respond(index=self.match, reject=True)
        self.assertEqual([], self.network.lost)
        self.respond(MessageType.HEARTBEAT_RESP)
        [probe] = self.network.lost
        self.assertEqual((MessageType.APP, self.match, ()), (probe.type, probe.index, probe.entries))

    def test_lasting_rejections_show_another_log_until_an_acknowledgement(self):
        self.reject_in_intervals(REJECTING_INTERVALS_MIN - 1, self.match)
        self.assertFalse(self.has_other_log)
        self.reject_in_intervals(1, self.match)
        self.assertTrue(self.has_other_log)
        self.respond(index=self.match)
        self.assertFalse(self.has_other_log)

    def test_burst_of_late_rejections_shows_nothing(self):
        for _ in range(2 * REJECTING_INTERVALS_MIN):
            self.respond(index=self.match, reject=True)
        self.network.tick(LEADER, REJECTING_INTERVALS_MIN)
        self.assertFalse(self.has_other_log)

    def test_rejections_of_anything_but_the_probe_show_nothing(self):
        self.reject_in_intervals(REJECTING_INTERVALS_MIN, self.match - 1)
        self.assertFalse(self.has_other_log)
        self.respond(index=self.match)
        self.reject_in_intervals(REJECTING_INTERVALS_MIN, self.match)
        self.assertFalse(self.has_other_log)

    def test_rejections_do_not_add_up_over_restarts_of_the_member(self):
        for _ in range(REJECTING_INTERVALS_MIN):
            self.leader.report_unreachable(FOLLOWER)
            self.reject_in_intervals(1, self.match)
        self.assertFalse(self.has_other_log)
