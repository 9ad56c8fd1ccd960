"""Followers do not acknowledge commit notices, yet a leader gets every response on which it depends."""

from collections.abc import Callable
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.network import Network
from twistedetcd.raft.progress import Progress, ProgressState
from twistedetcd.raft.types import ConfChange, ConfChangeType, Message, MessageType

LEADER, OTHER, FOLLOWER, LEARNER = 1, 2, 3, 4


class LossyNetwork(Network):
    """A network that loses the messages for which ``is_lost`` is true, and keeps them in ``lost``."""

    def __init__(self, **config: Any) -> None:
        super().__init__(**{"skip_commit_responses": True, "empty_repeated_probes": True, **config})
        self.is_lost: Callable[[Message], bool] = lambda message: False
        self.lost: list[Message] = []

    def _deliver(self, message: Message) -> None:
        if self.is_lost(message):
            self.lost.append(message)
        else:
            super()._deliver(message)


def acknowledgements_of(*members: int) -> Callable[[Message], bool]:
    return lambda message: message.type is MessageType.APP_RESP and message.sender in members


class CommitResponseTests(SynchronousTestCase):
    def start(self, **config: Any) -> None:
        self.network = LossyNetwork(**config)
        self.leader = self.network.elect(LEADER).node

    def progress(self, member: int = FOLLOWER) -> Progress:
        return self.leader.status().progress[member]

    def assert_caught_up(self, member: int = FOLLOWER) -> None:
        self.assertEqual(self.progress(LEADER).match, self.progress(member).match)
        self.assertIs(ProgressState.REPLICATE, self.progress(member).state)

    def write_unacknowledged(self, *members: int, count: int = 1) -> None:
        """Replicate entries, and lose these members' acknowledgements."""
        self.network.is_lost = acknowledgements_of(*members)
        for _ in range(count):
            self.network.propose(LEADER, b"x")
        self.network.is_lost = lambda message: False

    def heartbeat_while_commit_rises(self, member: int) -> None:
        """
        Run one heartbeat round with a member, such that every append to it raises its commit index.

        Just before the heartbeat response, one of `OTHER`'s earlier acknowledgements arrives.  The notice of
        that commit is lost, so the append that follows the heartbeat response is the first to carry it.
        """
        network, commit = self.network, self.network.committed(LEADER)
        late = next(one for one in network.lost if one.sender == OTHER and one.index == commit + 1)
        network.is_lost = lambda message: message.to in (OTHER, member)
        self.leader.step(late)
        network.run_until_idle()
        self.assertEqual(commit + 1, network.committed(LEADER))
        network.is_lost = lambda message: message.to not in (LEADER, member)
        network.tick(LEADER)

    def add_learner(self) -> None:
        self.network.add(LEARNER)
        self.leader.propose_conf_change(ConfChange(0, ConfChangeType.ADD_LEARNER_NODE, LEARNER))
        self.network.run_until_idle()
        self.network.tick(LEADER, 3)
        self.assert_caught_up(LEARNER)

    def test_write_through_a_follower_takes_seven_messages(self) -> None:
        """The proposal, and for each follower an append, its acknowledgement and a commit notice."""
        self.start()
        self.network.tick(LEADER)
        self.network.delivered.clear()
        self.network.propose(FOLLOWER, b"x")
        self.assertEqual(7, len(self.network.delivered))
        self.assertEqual([[b"x"]] * 3, [member.data() for member in self.network.members.values()])

    def test_commit_notices_are_acknowledged_by_default_as_in_etcd(self) -> None:
        network = Network()
        network.elect(LEADER)
        network.delivered.clear()
        network.propose(FOLLOWER, b"x")
        self.assertEqual(9, len(network.delivered))

    def test_commit_notice_that_does_not_match_the_log_is_rejected(self) -> None:
        self.start()
        self.network.is_lost = lambda message: message.to == FOLLOWER and bool(message.entries)
        self.network.propose(LEADER, b"x")
        self.assertIs(ProgressState.PROBE, self.progress().state)

    def test_lost_acknowledgement_is_repeated_after_one_heartbeat(self) -> None:
        self.start()
        self.write_unacknowledged(FOLLOWER)
        self.network.tick(LEADER)
        self.assert_caught_up()

    def test_lost_acknowledgement_is_repeated_although_the_commit_index_keeps_rising(self) -> None:
        self.start()
        self.write_unacknowledged(OTHER, FOLLOWER, count=5)
        self.heartbeat_while_commit_rises(FOLLOWER)
        self.assert_caught_up()

    def test_full_window_reopens_although_the_commit_index_keeps_rising(self) -> None:
        self.start(max_inflight_messages=5)
        self.write_unacknowledged(OTHER, FOLLOWER, count=8)
        self.assertTrue(self.progress().inflights.is_full())
        self.heartbeat_while_commit_rises(FOLLOWER)
        self.assert_caught_up()

    def test_empty_probe_that_raises_the_commit_index_completes(self) -> None:
        self.start()
        # The follower has acknowledged the entry, and only misses its commit.
        self.network.is_lost = lambda message: message.to == FOLLOWER and not message.entries
        self.network.propose(LEADER, b"x")
        self.leader.report_unreachable(FOLLOWER)
        self.network.is_lost = acknowledgements_of(FOLLOWER)
        self.network.tick(LEADER, 2)
        self.assertIs(ProgressState.PROBE, self.progress().state)
        self.network.is_lost = lambda message: False
        self.network.tick(LEADER)
        self.assert_caught_up()

    def test_first_append_of_a_new_leader_is_acknowledged(self) -> None:
        self.start()
        self.write_unacknowledged(OTHER, FOLLOWER)
        follower, term, last = self.network[FOLLOWER], self.leader.term, self.progress(LEADER).match
        follower.node.step(
            Message(MessageType.APP, FOLLOWER, OTHER, term + 1, log_term=term, index=last, commit=last)
        )
        [response] = follower.process_ready().messages
        self.assertEqual(Message(MessageType.APP_RESP, OTHER, FOLLOWER, term + 1, index=last), response)

    def test_probe_completes_under_continuous_writes(self) -> None:
        self.start()
        self.leader.report_unreachable(FOLLOWER)
        self.write_unacknowledged(FOLLOWER, count=3)
        self.assertIs(ProgressState.PROBE, self.progress().state)
        self.leader.propose([b"x"])
        self.network.tick(LEADER)
        self.assert_caught_up()

    def test_probe_after_a_snapshot_completes_although_its_acknowledgement_is_lost(self) -> None:
        self.start()
        self.network.isolate(FOLLOWER)
        self.network.propose(LEADER, b"x", b"y")
        storage, commit = self.network[LEADER].storage, self.network.committed(LEADER)
        storage.create_snapshot(commit, self.leader.status().configuration)
        storage.compact(commit)
        self.network.heal()
        self.network.is_lost = lambda message: acknowledgements_of(FOLLOWER)(message) and not message.reject
        self.network.tick(LEADER)
        self.assertEqual(commit, self.network[FOLLOWER].storage.snapshot().index)
        self.assertIs(ProgressState.PROBE, self.progress().state)
        self.network.is_lost = lambda message: False
        self.network.tick(LEADER)
        self.assert_caught_up()

    def test_transfer_after_a_lost_acknowledgement_needs_no_heartbeat(self) -> None:
        self.start()
        self.write_unacknowledged(FOLLOWER)
        self.leader.transfer_leader(FOLLOWER)
        self.network.run_until_idle()
        self.assertEqual([FOLLOWER], self.network.leaders())

    def test_transfer_completes_although_the_commit_index_keeps_rising(self) -> None:
        self.start()
        self.write_unacknowledged(OTHER, FOLLOWER, count=5)
        self.network.is_lost = acknowledgements_of(FOLLOWER)
        self.leader.transfer_leader(FOLLOWER)
        self.network.run_until_idle()
        self.heartbeat_while_commit_rises(FOLLOWER)
        self.assertIn(MessageType.TIMEOUT_NOW, [message.type for message in self.network.delivered])
        self.assertEqual([FOLLOWER], self.network.leaders())

    def test_learner_is_seen_to_catch_up_and_is_promoted_although_the_commit_index_keeps_rising(self) -> None:
        self.start()
        self.add_learner()
        self.write_unacknowledged(OTHER, FOLLOWER, LEARNER, count=5)
        self.heartbeat_while_commit_rises(LEARNER)
        self.assert_caught_up(LEARNER)
        self.network.is_lost = lambda message: False
        self.leader.propose_conf_change(ConfChange(0, ConfChangeType.ADD_NODE, LEARNER))
        self.network.run_until_idle()
        self.assertIn(LEARNER, self.network[LEARNER].configuration.voters)

    def test_leader_stays_in_office_on_either_heartbeat_responses_or_acknowledgements(self) -> None:
        for lost in (MessageType.HEARTBEAT, MessageType.APP_RESP):
            self.start(check_quorum=True)
            self.network.is_lost = lambda message, lost=lost: message.type is lost
            for _ in range(30):
                self.network.propose(LEADER, b"x")
                self.network.tick(LEADER)
            self.assertEqual([LEADER], self.network.leaders())
