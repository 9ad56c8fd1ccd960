"""The native peer transport passes the conformance suite on an in-memory network."""

from twistedetcd.testing import test_built_in
from twistedetcd.testing.peertransport import FLOOD_MESSAGE_BYTES, FLOOD_MESSAGE_COUNT, ONE, TWO


class PeerTransportTests(test_built_in.TCPTests):
    """A partition drops data silently, so the transport must detect it by timeout."""

    def test_each_closed_connection_is_reported_as_a_loss_of_proposals(self):
        for _ in range(3):
            self.advance(2.0)
            self.at_one.lost_proposals.clear()
            self.disconnect(ONE, TWO)
            self.until(lambda: self.one.active_since(TWO) is None)
            self.reconnect(ONE, TWO)
            self.until(lambda: self.at_one.lost_proposals and self.one.active_since(TWO) is not None)
            self.assertEqual({TWO}, set(self.at_one.lost_proposals))

    def test_full_send_queue_is_not_reported_as_a_loss_of_proposals(self):
        self.advance(2.0)
        self.at_one.lost.clear()
        self.at_one.lost_proposals.clear()
        self.stall(TWO)
        for _ in range(FLOOD_MESSAGE_COUNT // 100):
            self.one.send([self.append(1, 100 * FLOOD_MESSAGE_BYTES)])
        self.advance(0.5)
        self.assertEqual([TWO], self.at_one.lost)
        self.assertEqual([], self.at_one.lost_proposals)


class ResetTests(PeerTransportTests):
    """A partition resets the connections."""

    should_reset_on_partition = True
