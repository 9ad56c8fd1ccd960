"""Scheduling of raft ticks."""

from __future__ import annotations

from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import HeldWAL, idle_intake, raft_log
from twistedetcd.raft.config import Config
from twistedetcd.raft.node import RawNode
from twistedetcd.raft.storage import MemoryStorage
from twistedetcd.server.consensus.raftnode import RaftNode

TICK_SECONDS = 0.125


class TickTests(SynchronousTestCase):
    """Ticks keep their average rate, and never come in bursts."""

    def setUp(self) -> None:
        self.clock = Clock()
        storage = MemoryStorage()
        raft = RawNode(Config(id=1, storage=storage, randrange=lambda n: 0))
        self.node = RaftNode(
            self.clock,
            raft,
            raft_log(raft, storage, HeldWAL()),
            TICK_SECONDS,
            lambda _: 0,
            self.fail,
            idle_intake(raft),
            SimpleNamespace(is_sending_snapshot=False),
        )
        self.ticks: list[float] = []
        self.patch(raft, "tick", lambda: self.ticks.append(self.clock.seconds()))
        self.node.start()
        self.addCleanup(self.node.stop)

    def test_late_reactor_wakeups_do_not_lower_the_tick_rate(self) -> None:
        step = TICK_SECONDS * 3 / 4
        self.clock.pump([step] * 400)
        self.assertEqual(300, len(self.ticks))

    def test_ticks_missed_during_a_long_pause_are_skipped(self) -> None:
        self.clock.advance(1000)
        self.clock.pump([TICK_SECONDS / 16] * 40)
        self.assertEqual([1000.0, 1000 + TICK_SECONDS / 2, 1000 + TICK_SECONDS * 3 / 2], self.ticks[:3])

    def test_clock_set_back_does_not_delay_ticks(self) -> None:
        self.clock.advance(TICK_SECONDS)
        self.node._next_tick_at += 1000
        self.clock.pump([TICK_SECONDS] * 3)
        self.assertEqual([TICK_SECONDS * number for number in (1, 2, 3, 4)], self.ticks)
