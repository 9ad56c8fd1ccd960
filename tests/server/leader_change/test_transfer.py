"""Leadership transfer."""

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.apply.request import PUT, RequestEncoder
from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.errors import BadLeaderTransfereeError, NotLeaderError, TransferTooSlowError
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.server.consensus.transfer_tracking import TransferTracker
from twistedetcd.server.leader_change.successor import Candidate, Departure, Reason, choose_successor
from twistedetcd.server.leader_change.transfer import POST_TRANSFER_LINGER_SECONDS, LeadershipTransfer

SELF = 1


class FakeRaftNode:
    """A leader's raft node that records the requested transfers."""

    def __init__(self) -> None:
        self.is_leader = True
        self.transferees: list[int] = []
        self.transfers = TransferTracker(lambda term: None)

    def transfer_leader(self, to: int) -> None:
        self.transferees.append(to)


class TransferTests(SynchronousTestCase):
    """A leader of three voters and a learner."""

    def setUp(self) -> None:
        self.clock, self.node = Clock(), FakeRaftNode()
        cluster = Cluster(WriteBuffer(MemoryBackend()))
        for number in (SELF, 2, 3):
            cluster.add(Member(number, (f"http://{number}:2380",)))
        cluster.add(Member(4, ("http://4:2380",), is_learner=True))
        self.connected_since: dict[int, float] = {2: 5.0, 3: 1.0, 4: 0.0}
        self.woken = 0
        self.transfer = LeadershipTransfer(self.clock, cluster, SELF, self.choose, self.wake)

    def choose(self) -> int | None:
        voters = [Candidate(voter, since) for voter, since in self.connected_since.items() if voter != 4]
        successor = choose_successor(Departure(Reason.SHUTDOWN), voters)
        return None if successor is None else successor.id

    def wake(self) -> None:
        self.woken += 1

    def test_transfer_completes_when_the_transferee_is_known_to_lead(self) -> None:
        moved = self.transfer.move_leader(self.node, 2, 7.0)
        self.assertEqual(([2], 1), (self.node.transferees, self.woken))
        for lead in (0, 3):
            self.transfer.on_leader_changed(lead)
            self.assertNoResult(moved)
        self.transfer.on_leader_changed(2)
        self.successResultOf(moved)
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_transfer_requires_a_leader_and_a_voting_transferee(self) -> None:
        for to in (4, 9):
            self.failureResultOf(self.transfer.move_leader(self.node, to, 7.0), BadLeaderTransfereeError)
        self.successResultOf(self.transfer.move_leader(self.node, SELF, 7.0))
        self.node.is_leader = False
        self.failureResultOf(self.transfer.move_leader(self.node, 2, 7.0), NotLeaderError)
        self.assertEqual([], self.node.transferees)

    def test_transfer_times_out_and_ignores_a_later_leader_change(self) -> None:
        moved = self.transfer.move_leader(self.node, 2, 7.0)
        self.clock.advance(7.0)
        self.failureResultOf(moved, TransferTooSlowError)
        self.transfer.on_leader_changed(2)

    def test_stopping_leader_transfers_to_the_longest_connected_voter(self) -> None:
        transferred = self.transfer.transfer_before_stop(self.node, 1.0)
        self.assertEqual([3], self.node.transferees)
        self.clock.advance(1.0)
        self.successResultOf(transferred)

    def test_stopping_leader_tries_the_next_voter_after_a_disconnect(self) -> None:
        transferred = self.transfer.transfer_before_stop(self.node, 1.0)
        del self.connected_since[3]
        self.clock.advance(0.2)
        self.assertEqual([3, 2], self.node.transferees)
        self.node.is_leader = False
        self.transfer.on_leader_changed(2)
        self.assertNoResult(transferred)  # others may still send it requests for the leader
        self.clock.advance(POST_TRANSFER_LINGER_SECONDS)
        self.successResultOf(transferred)
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_former_leader_waits_for_forwarded_writes_for_at_most_one_more_timeout(self) -> None:
        transferred = self.transfer.transfer_before_stop(self.node, 1.0)
        lost = Entry(0, 0, RequestEncoder(1).encode(PUT, b""))
        self.node.transfers.observe(Message(MessageType.PROP, entries=[lost]))
        self.node.is_leader = False
        self.transfer.on_leader_changed(3)
        self.clock.pump([0.1] * 9)
        self.assertNoResult(transferred)
        self.clock.advance(0.2)
        self.successResultOf(transferred)

    def test_follower_or_isolated_leader_stops_without_a_transfer(self) -> None:
        del self.connected_since[2], self.connected_since[3]
        self.successResultOf(self.transfer.transfer_before_stop(self.node, 1.0))
        self.connected_since[2] = 1.0
        self.node.is_leader = False
        self.successResultOf(self.transfer.transfer_before_stop(self.node, 1.0))
        self.assertEqual([], self.node.transferees)

    def test_stop_ends_all_pending_leadership_transfers(self) -> None:
        moved, transferred = (
            self.transfer.move_leader(self.node, 2, 7.0),
            self.transfer.transfer_before_stop(self.node, 1.0),
        )
        self.transfer.stop()
        self.failureResultOf(moved, TransferTooSlowError)
        self.successResultOf(transferred)
        self.assertEqual([], self.clock.getDelayedCalls())
