"""Linearizable reads: an index to read at, never older than what was acknowledged before."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.driver import Member, single_leader, storage_with
from twistedetcd.raft import reads
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeSingle,
    ConfChangeType,
    ConfChangeV2,
    Entry,
    HardState,
    Message,
    MessageType,
    ReadState,
)


class SingleVoterTests(SynchronousTestCase):
    """A sole voter needs no confirmation, but its commit index must be current."""

    def test_sole_voter_confirms_reads_in_the_next_ready(self) -> None:
        member = single_leader()
        member.node.read_index(b"one")
        member.node.read_index(b"two")
        commit = member.node.status().hard_state.commit
        ready = member.process_ready()
        self.assertEqual([ReadState(commit, b"one"), ReadState(commit, b"two")], list(ready.read_states))
        self.assertFalse(member.node.has_ready())
        self.assertEqual(commit, member.node.immediate_read_index())

    def test_read_after_restart_waits_for_first_commit_of_the_new_term(self) -> None:
        """The stored commit index may lag behind acknowledged writes (dissertation, 6.4)."""
        entries = [Entry(3, 2, b"a"), Entry(3, 3, b"acknowledged")]
        member = Member(storage=storage_with((1,), entries, HardState(3, 1, 2)), applied=1, pre_vote=False)
        member.run_until_idle()
        member.node.campaign()
        member.process_ready()
        self.assertIsNone(member.node.immediate_read_index())
        member.node.read_index(b"early")
        ready = member.process_ready()
        self.assertEqual([], list(ready.read_states))
        self.assertEqual([ReadState(4, b"early")], list(member.process_ready().read_states))

    def test_read_is_dropped_when_there_is_no_leader(self) -> None:
        """The caller retries."""
        member = Member(storage=storage_with((1,), [], HardState(1, 0, 1)), applied=1)
        self.assertIsNone(member.node.immediate_read_index())
        member.node.read_index(b"lost")
        member.node.campaign()
        member.run_until_idle()
        self.assertEqual([], member.reads)


class QuorumReadTests(SynchronousTestCase):
    """A read is served once a quorum has confirmed the leader after its arrival (dissertation, 6.4)."""

    def setUp(self) -> None:
        self.leader = Member(
            storage=storage_with((1, 2, 3), [], HardState(1, 0, 1)), applied=1, pre_vote=False
        )
        self.leader.node.campaign()
        self.leader.run_until_idle()
        self.leader.node.step(Message(MessageType.VOTE_RESP, 1, 2, 2))
        self.leader.run_until_idle()
        self.leader.node.step(Message(MessageType.APP_RESP, 1, 2, 2, 0, 2))
        self.leader.run_until_idle()

    def request_read(self, context: bytes) -> bytes:
        """Request a read, and return the context of the resulting heartbeats."""
        self.leader.sent.clear()
        self.leader.node.read_index(context)
        self.leader.run_until_idle()
        contexts = {message.context for message in self.leader.sent}
        self.assertEqual(1, len(contexts))
        return contexts.pop()

    def respond_to_heartbeat(self, sender: int, context: bytes) -> list[ReadState]:
        """Deliver a heartbeat response, and return the reads that it confirms."""
        self.leader.reads.clear()
        self.leader.node.step(Message(MessageType.HEARTBEAT_RESP, 1, sender, 2, context=context))
        self.leader.run_until_idle()
        return self.leader.reads

    def test_heartbeat_response_confirms_its_read_and_all_older_reads(self) -> None:
        self.request_read(b"a")
        second = self.request_read(b"b")
        self.request_read(b"c")
        self.assertEqual([ReadState(2, b"a"), ReadState(2, b"b")], self.respond_to_heartbeat(3, second))

    def test_late_response_does_not_confirm_a_newer_read_with_same_context(self) -> None:
        """The leader may have been deposed between the two reads."""
        first = self.request_read(b"same")
        self.assertEqual([ReadState(2, b"same")], self.respond_to_heartbeat(2, first))
        second = self.request_read(b"same")
        self.assertEqual([], self.respond_to_heartbeat(3, first))
        self.assertEqual([ReadState(2, b"same")], self.respond_to_heartbeat(3, second))

    def test_two_reads_with_the_same_context_are_both_confirmed(self) -> None:
        self.request_read(b"same")
        self.assertEqual(
            [ReadState(2, b"same")] * 2, self.respond_to_heartbeat(2, self.request_read(b"same"))
        )

    def test_response_with_unknown_context_confirms_no_read(self) -> None:
        self.request_read(b"a")
        for context in (b"", b"a", b"\xff" * 8, b"\xff" * 9):
            self.assertEqual([], self.respond_to_heartbeat(2, context))

    def test_periodic_heartbeats_repeat_the_context_until_read_is_confirmed(self) -> None:
        context = self.request_read(b"a")
        self.leader.sent.clear()
        self.leader.node.tick()
        self.leader.run_until_idle()
        self.assertEqual([context] * 2, [message.context for message in self.leader.sent])
        self.respond_to_heartbeat(2, context)
        self.leader.sent.clear()
        self.leader.node.tick()
        self.leader.run_until_idle()
        self.assertEqual([b""] * 2, [message.context for message in self.leader.sent])

    def test_learner_response_does_not_confirm_a_read(self) -> None:
        """Only voters can elect another leader."""
        changes = ConfChangeV2(1, (ConfChangeSingle(ConfChangeType.ADD_LEARNER_NODE, 2),))
        self.leader.node.apply_conf_change(changes)
        self.leader.node.apply_conf_change(ConfChangeV2())
        context = self.request_read(b"a")
        self.assertEqual([], self.respond_to_heartbeat(2, context))
        self.assertEqual([ReadState(2, b"a")], self.respond_to_heartbeat(3, context))

    def test_read_beyond_the_pending_limit_is_dropped(self) -> None:
        self.patch(reads, "PENDING_READS_MAX", 1)
        context = self.request_read(b"a")
        self.leader.node.read_index(b"lost")
        self.assertEqual([ReadState(2, b"a")], self.respond_to_heartbeat(2, context))


class RemovedLeaderTests(SynchronousTestCase):
    """A removed leader stays leader until another is elected, but must not confirm reads by itself."""

    def test_removed_leader_confirms_reads_with_the_remaining_sole_voter(self) -> None:
        """That voter may already have elected itself."""
        member = Member(storage=storage_with((1, 2), [], HardState(1, 0, 1)), applied=1, pre_vote=False)
        node = member.node
        node.campaign()
        member.run_until_idle()
        node.step(Message(MessageType.VOTE_RESP, to=1, sender=2, term=2))
        node.propose_conf_change(ConfChange(type=ConfChangeType.REMOVE_NODE, node_id=1))
        member.run_until_idle()
        node.step(Message(MessageType.APP_RESP, to=1, sender=2, term=2, index=3))
        member.run_until_idle()
        self.assertEqual((2,), member.configuration.voters)
        member.sent.clear()
        self.assertIsNone(node.immediate_read_index())
        node.read_index(b"stale?")
        member.run_until_idle()
        self.assertEqual([], member.reads)
        [heartbeat] = member.sent
        node.step(Message(MessageType.HEARTBEAT_RESP, to=1, sender=2, term=2, context=heartbeat.context))
        member.run_until_idle()
        self.assertEqual([ReadState(3, b"stale?")], member.reads)
