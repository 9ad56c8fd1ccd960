"""A leader repeats a probe after each heartbeat response, but sends its entries only once."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.test_commit_responses import FOLLOWER, LEADER, LEARNER, LossyNetwork, acknowledgements_of
from twistedetcd.raft.progress import ProgressState
from twistedetcd.raft.types import ConfChange, ConfChangeType, Message, MessageType


class RepeatedProbeTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = LossyNetwork()
        self.leader = self.network.elect(LEADER).node

    def lose_probe(self, member: int = FOLLOWER) -> None:
        """Lose all appends to a member from now on, beginning with a probe that has entries."""
        self.network.is_lost = lambda message: message.to == member and message.type is MessageType.APP
        self.leader.report_unreachable(member)
        self.network.propose(LEADER, b"missed")

    def lose_one_repetition_and_one_response(self, member: int) -> None:
        self.network.tick(LEADER)
        self.network.is_lost = acknowledgements_of(member)
        self.network.tick(LEADER)
        self.assertIs(ProgressState.PROBE, self.leader.status().progress[member].state)
        self.network.is_lost = lambda message: False

    def entry_counts(self, messages: list[Message]) -> list[int]:
        return [len(one.entries) for one in messages if one.to == FOLLOWER and one.type is MessageType.APP]

    def test_repeated_probes_have_no_entries_despite_further_writes(self) -> None:
        self.lose_probe()
        for _ in range(3):
            self.network.tick(LEADER)
            self.network.propose(LEADER, b"x")
        self.assertEqual([1, 0, 0, 0], self.entry_counts(self.network.lost))

    def test_without_the_setting_a_repeated_probe_has_its_entries_as_in_etcd(self) -> None:
        self.network = LossyNetwork(empty_repeated_probes=False)
        self.leader = self.network.elect(LEADER).node
        self.lose_probe()
        self.network.tick(LEADER)
        self.assertEqual([1, 1], self.entry_counts(self.network.lost))

    def test_member_gets_the_entries_of_a_lost_probe_after_one_heartbeat(self) -> None:
        self.lose_probe()
        self.lose_one_repetition_and_one_response(FOLLOWER)
        self.network.tick(LEADER)
        self.assertEqual([b"missed"], self.network[FOLLOWER].data())
        self.assertIs(ProgressState.REPLICATE, self.leader.status().progress[FOLLOWER].state)

    def test_rejected_empty_probe_leads_to_the_entries_that_the_member_lacks(self) -> None:
        self.network.isolate(FOLLOWER)
        self.network.propose(LEADER, b"missed")
        successor = self.network.members[2].node
        self.leader.transfer_leader(successor.id)
        self.network.run_until_idle()
        self.network.heal()
        self.network.tick(successor.id)
        self.assertEqual([b"missed"], self.network[FOLLOWER].data())

    def test_member_gets_a_snapshot_if_the_entries_of_a_lost_probe_were_compacted(self) -> None:
        self.lose_probe()
        storage, commit = self.network[LEADER].storage, self.network.committed(LEADER)
        storage.create_snapshot(commit, self.leader.status().configuration)
        storage.compact(commit)
        self.network.is_lost = lambda message: False
        self.network.tick(LEADER)
        self.assertEqual(commit, self.network[FOLLOWER].storage.snapshot().index)

    def test_transfer_completes_despite_lost_probes_and_responses(self) -> None:
        self.lose_probe()
        self.leader.transfer_leader(FOLLOWER)
        self.lose_one_repetition_and_one_response(FOLLOWER)
        self.network.tick(LEADER)
        self.assertEqual([FOLLOWER], self.network.leaders())

    def test_learner_is_seen_to_catch_up_and_is_promoted_despite_lost_probes_and_responses(self) -> None:
        self.network.add(LEARNER)
        self.leader.propose_conf_change(ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, LEARNER))
        self.network.tick(LEADER, 3)
        self.lose_probe(LEARNER)
        self.lose_one_repetition_and_one_response(LEARNER)
        self.network.tick(LEADER)
        self.assertEqual(self.network.committed(LEADER), self.leader.status().progress[LEARNER].match)
        self.leader.propose_conf_change(ConfChange(0, ConfChangeType.ADD_NODE, LEARNER))
        self.network.run_until_idle()
        self.assertIn(LEARNER, self.network[LEARNER].configuration.voters)
