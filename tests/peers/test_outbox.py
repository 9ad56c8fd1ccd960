"""The limits of a peer connection's send queue."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.outbox import Outbox
from twistedetcd.server.apply_loop import BACKLOG_BYTES_MAX
from twistedetcd.server.consensus.intake import QUEUED_PROPOSAL_BYTES_MAX


class OutboxTests(SynchronousTestCase):
    def test_queue_holds_as_many_forwarded_writes_as_a_leader_lets_wait(self):
        queue, write = Outbox(), bytes(1 << 20)
        self.assertTrue(queue.put([write] * ((BACKLOG_BYTES_MAX + QUEUED_PROPOSAL_BYTES_MAX) // len(write))))
        self.assertFalse(queue.put([write]))
        queue.take()
        self.assertTrue(queue.put([write]))
