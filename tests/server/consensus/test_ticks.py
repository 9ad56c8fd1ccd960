"""Scheduling of raft ticks."""

from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import HeldWAL, idle_requests, raft_log
from twistedetcd.raft.config import Config
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.server.consensus.raftnode import RaftNode
from twistedetcd.util.timer import Timer

TICK_SECONDS = 0.125


class TickTests(SynchronousTestCase):
    """Ticks keep their average rate, and never come in bursts."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.node, self.ticks = self.start_node()

    def start_node(self) -> tuple[RaftNode, list[float]]:
        """Return a running node, and the list that gets the times of its ticks."""
        storage = MemoryStorage()
        raft = RawNode(Config(id=1, storage=storage, randrange=lambda n: 0))
        node = RaftNode(
            self.clock,
            raft,
            raft_log(raft, storage, HeldWAL()),
            TICK_SECONDS,
            lambda _: 0,
            self.fail,
            idle_requests(raft),
            SimpleNamespace(is_sending_snapshot=False),
        )
        ticks: list[float] = []
        self.patch(raft, "tick", lambda: ticks.append(self.clock.seconds()))
        node.start()
        self.addCleanup(node.stop)
        return node, ticks

    def test_late_reactor_wakeups_do_not_lower_the_tick_rate(self) -> None:
        step = TICK_SECONDS * 3 / 4
        self.clock.pump([step] * 400)
        self.assertEqual(300, len(self.ticks))

    def test_ticks_missed_during_a_long_pause_are_skipped(self) -> None:
        self.clock.advance(1000 + TICK_SECONDS * 3 / 4)
        self.clock.pump([TICK_SECONDS / 16] * 40)
        self.assertEqual([1000 + TICK_SECONDS * count for count in (0.75, 1.25, 2, 3)], self.ticks)

    def test_members_that_share_a_clock_do_not_tick_together_even_after_a_pause(self) -> None:
        self.clock.advance(TICK_SECONDS / 4)
        _, other_ticks = self.start_node()
        self.clock.advance(1000)
        self.clock.pump([TICK_SECONDS / 16] * 160)
        self.assertEqual({0}, {time % TICK_SECONDS for time in self.ticks[2:]})
        self.assertEqual({TICK_SECONDS / 4}, {time % TICK_SECONDS for time in other_ticks[2:]})

    def test_periodic_job_that_started_earlier_moves_to_the_ticks(self) -> None:
        calls: list[float] = []
        Timer(self.clock).repeat(2 * TICK_SECONDS, lambda: calls.append(self.clock.seconds()))
        self.clock.advance(TICK_SECONDS / 4)
        _, ticks = self.start_node()
        self.clock.pump([TICK_SECONDS / 16] * 160)
        self.assertEqual(ticks[3::2], calls[2:])

    def test_clock_set_back_does_not_delay_ticks(self) -> None:
        self.clock.advance(TICK_SECONDS)
        self.node._next_tick_at += 1000
        self.clock.pump([TICK_SECONDS] * 3)
        self.assertEqual([TICK_SECONDS * number for number in (1, 2, 3, 4)], self.ticks)
