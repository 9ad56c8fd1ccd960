"""Raft rules that matter only when messages are late, repeated or lost."""

from twisted.trial.unittest import SynchronousTestCase

from tests.raft.driver import Member, single_leader, storage_with
from tests.raft.network import Network
from twistedetcd.raft.errors import ProposalDroppedError
from twistedetcd.raft.progress import ProgressState
from twistedetcd.raft.types import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Snapshot,
)

VOTERS = ConfState((1, 2, 3))


def progress_state(leader: Member, follower: int) -> ProgressState:
    """Return the replication mode that a leader uses for a follower."""
    return leader.node.status().progress[follower].state


class ReplicationTests(SynchronousTestCase):
    """Member 1 leads term 2, and all members have its first entry, at index 2."""

    def setUp(self) -> None:
        self.network = Network(check_quorum=True)
        self.leader = self.network.elect(1)

    def compact_past_member_3(self) -> None:
        """Commit entries 3 to 5 without member 3, take a snapshot at 5, and compact the log up to 3."""
        self.network.isolate(3)
        self.network.propose(1, b"a", b"b", b"c")
        self.leader.storage.create_snapshot(5, VOTERS)
        self.leader.storage.compact(3)
        self.leader.node.report_unreachable(3)

    def test_idle_follower_leaves_probe_after_one_heartbeat(self) -> None:
        self.leader.node.report_unreachable(2)
        self.assertIs(ProgressState.PROBE, progress_state(self.leader, 2))
        self.network.tick(1)
        self.assertIs(ProgressState.REPLICATE, progress_state(self.leader, 2))

    def test_delayed_rejection_of_an_acknowledged_index_is_ignored(self) -> None:
        self.leader.node.step(Message(MessageType.APP_RESP, to=1, sender=2, term=2, index=2, reject=True))
        self.assertIs(ProgressState.REPLICATE, progress_state(self.leader, 2))

    def test_follower_that_reaches_the_log_below_the_pending_snapshot_is_replicated_to(self) -> None:
        self.compact_past_member_3()
        self.leader.node.step(Message(MessageType.HEARTBEAT_RESP, to=1, sender=3, term=2))
        self.assertIs(ProgressState.SNAPSHOT, progress_state(self.leader, 3))
        self.leader.node.step(Message(MessageType.APP_RESP, to=1, sender=3, term=2, index=3))
        self.assertIs(ProgressState.REPLICATE, progress_state(self.leader, 3))
        self.leader.run_until_idle()
        self.assertEqual([4, 5], [entry.index for entry in self.leader.sent[-1].entries])

    def test_no_snapshot_is_sent_to_an_inactive_follower(self) -> None:
        self.compact_past_member_3()
        self.network.tick(1, self.leader.node.config.election_ticks)
        self.network.propose(1, b"d")
        self.assertNotIn(MessageType.SNAP, [message.type for message in self.leader.sent])

    def test_leadership_transfer_gets_a_whole_election_timeout(self) -> None:
        ticks = self.leader.node.config.election_ticks
        self.network.isolate(3)
        self.network.tick(1, ticks - 1)
        self.leader.node.transfer_leader(3)
        self.network.tick(1, ticks - 1)
        self.assertRaises(ProposalDroppedError, self.leader.node.propose, [b"a"])


class CommitTests(SynchronousTestCase):
    """Entries commit even if no further message arrives."""

    def test_removing_a_voter_commits_what_the_smaller_quorum_holds(self) -> None:
        network = Network(2)
        leader = network.elect(1)
        network.isolate(2)
        leader.node.propose_conf_change(ConfChange(0, ConfChangeType.REMOVE_NODE, 2))
        network.propose(1, b"after the removal")
        leader.node.step(Message(MessageType.APP_RESP, to=1, sender=2, term=2, index=3))
        network.run_until_idle()
        self.assertEqual([b"after the removal"], leader.data())

    def test_discarding_messages_keeps_the_leaders_own_acknowledgement(self) -> None:
        leader = single_leader()
        leader.node.propose([b"a"])
        leader.node.discard_messages()
        leader.run_until_idle()
        self.assertEqual([b"a"], leader.data())


class VoteTests(SynchronousTestCase):
    """A follower in term 1 that has not voted."""

    request = Message(MessageType.VOTE, to=1, sender=3, term=1, log_term=1, index=1)
    heartbeat = Message(MessageType.HEARTBEAT, to=1, sender=2, term=1)

    def test_vote_is_refused_in_a_term_whose_leader_is_known(self) -> None:
        follower = Network()[1]
        follower.node.step(self.heartbeat)
        follower.node.step(self.request)
        follower.run_until_idle()
        [response] = [message for message in follower.sent if message.type is MessageType.VOTE_RESP]
        self.assertTrue(response.reject)

    def test_granting_a_vote_restarts_the_election_timer(self) -> None:
        follower = Network()[1]
        follower.node.tick()
        follower.node.step(self.request)
        self.assertEqual(0, follower.node.ticks_since_leader_contact)

    def test_leader_is_not_forgotten_while_it_serves_lease_based_reads(self) -> None:
        follower = Network(check_quorum=True, lease_based_reads=True)[1]
        follower.node.step(self.heartbeat)
        follower.node.forget_leader()
        self.assertEqual(2, follower.node.lead)


class SnapshotTests(SynchronousTestCase):
    """A follower receives a snapshot."""

    def test_delayed_snapshot_below_the_compacted_log_is_ignored(self) -> None:
        storage = storage_with(VOTERS.voters, [], HardState(term=1, commit=9))
        storage.apply_snapshot(Snapshot(9, 1, VOTERS))
        follower = Member(1, storage, applied=9)
        follower.node.step(Message(MessageType.SNAP, to=1, sender=2, term=1, snapshot=Snapshot(5, 1, VOTERS)))
        self.assertEqual(9, follower.node.committed)
        self.assertIsNone(follower.node.ready().snapshot)

    def test_entries_are_applied_after_a_snapshot_that_was_saved_during_a_term_change(self) -> None:
        follower = Network()[1]
        follower.node.step(Message(MessageType.SNAP, to=1, sender=2, term=1, snapshot=Snapshot(5, 1, VOTERS)))
        follower.save(follower.node.ready())
        entries = [Entry(term=2, index=6, data=b"a")]
        follower.node.step(
            Message(MessageType.APP, to=1, sender=3, term=2, log_term=1, index=5, entries=entries, commit=6)
        )
        follower.node.advance()
        follower.run_until_idle()
        self.assertEqual([b"a"], follower.data())
