"""The simulator's check of the bytes that a leader has in flight."""

from collections import Counter
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.server.consensus.catch_up_log import CatchUpLog
from twistedetcd.testing.simulation.replication import ReplicationMonitor

FOLLOWER = 2
WINDOW_BYTES = 200


class WindowTests(SynchronousTestCase):
    def find_problems(self, acknowledged_index):
        """After a snapshot and an acknowledgement, send three appends, of which two fill the window."""
        process = mock.Mock()
        process.assembly.member.node.raft.config.storage = mock.Mock(CatchUpLog, on_loaded=[])
        process.machine.world.catch_up_limits = mock.Mock(
            window_bytes=WINDOW_BYTES, message_bytes=WINDOW_BYTES
        )
        monitor = ReplicationMonitor(process, Counter())
        monitor._on_sent(Message(type=MessageType.SNAP, to=FOLLOWER, term=1))
        monitor._on_received(
            Message(type=MessageType.APP_RESP, sender=FOLLOWER, term=1, index=acknowledged_index)
        )
        for index in 11, 12, 13:
            entries = [Entry(1, index, bytes(WINDOW_BYTES // 2))]
            monitor._on_sent(
                Message(type=MessageType.APP, to=FOLLOWER, term=1, index=index - 1, entries=entries)
            )
        return process.machine.world.problem.call_count

    def test_append_beyond_the_window_is_a_problem(self):
        self.assertEqual(1, self.find_problems(acknowledged_index=10))

    def test_append_that_was_acknowledged_before_it_left_takes_no_space(self):
        self.assertEqual(0, self.find_problems(acknowledged_index=11))
