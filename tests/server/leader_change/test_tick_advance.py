"""How long a member that has just started waits for a leader."""

from typing import Any

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import HeldWAL, idle_requests, raft_log
from twistedetcd.raft.config import Config
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.raft.types import ConfState, Role, Snapshot
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.server.leader_change.tick_advance import (
    PEER_POLL_INTERVAL_SECONDS,
    PEER_WAIT_TIMEOUT_SECONDS,
    ElectionTickAdvancer,
)

TICK_SECONDS = 0.125


class TickAdvanceTests(SynchronousTestCase):
    """The first election timeout is shortened once, if peers are connected and no leader is known."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.connected_peers, self.has_leader, self.advances = 0, False, 0
        self.advance = ElectionTickAdvancer(
            self.clock, lambda: self.connected_peers, lambda: self.has_leader, self.advance_ticks
        )
        self.advance.start()

    def advance_ticks(self) -> None:
        self.advances += 1

    def advances_after_poll(self) -> int:
        self.clock.advance(PEER_POLL_INTERVAL_SECONDS)
        return self.advances

    def test_election_ticks_are_fast_forwarded_once_when_two_peers_are_connected(self) -> None:
        self.assertEqual(0, self.advances_after_poll())
        self.connected_peers = 1
        self.assertEqual(0, self.advances_after_poll())
        self.connected_peers = 2
        self.assertEqual(1, self.advances_after_poll())
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_ticks_are_not_advanced_when_a_leader_is_known(self) -> None:
        self.has_leader, self.connected_peers = True, 2
        self.assertEqual(0, self.advances_after_poll())
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_polling_for_connected_peers_ends_after_a_time_limit(self) -> None:
        self.clock.pump(
            [PEER_POLL_INTERVAL_SECONDS] * (round(PEER_WAIT_TIMEOUT_SECONDS / PEER_POLL_INTERVAL_SECONDS) + 2)
        )
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_stop_cancels_polling_and_is_idempotent(self) -> None:
        self.advance.stop()
        self.advance.stop()
        self.assertEqual([], self.clock.getDelayedCalls())


class ElectionTests(SynchronousTestCase):
    """The election timeout that remains after the advance."""

    is_sending_snapshot = False

    def send(self, messages: object) -> None:
        """See `twistedetcd.server.consensus.raftnode.PeerSender`."""

    def ticks_until_campaign(self, *, advanced: bool) -> int:
        """Return the number of ticks until a member of three campaigns."""
        clock, storage = Clock(), MemoryStorage()
        storage.apply_snapshot(Snapshot(1, 1, ConfState((1, 2, 3))))
        raft = RawNode(Config(id=1, storage=storage, randrange=lambda n: 3, applied=1, election_ticks=10))
        peers: Any = self
        node = RaftNode(
            clock,
            raft,
            raft_log(raft, storage, HeldWAL()),
            TICK_SECONDS,
            lambda _: 0,
            self.fail,
            idle_requests(raft),
            peers,
        )
        node.start()
        self.addCleanup(node.stop)
        if advanced:
            node.advance_election_ticks()
        count = 0
        while raft.role is Role.FOLLOWER:
            clock.advance(TICK_SECONDS)
            count += 1
        return count

    def test_tick_advance_leaves_two_ticks_plus_jitter_before_the_election(self) -> None:
        self.assertEqual(
            (13, 5), (self.ticks_until_campaign(advanced=False), self.ticks_until_campaign(advanced=True))
        )
