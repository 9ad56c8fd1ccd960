"""The send queue of a peer connection, by itself and in both peer protocols."""

from twisted.trial.unittest import SynchronousTestCase

from tests.peers.rafthttp_support import LIMITS, make_transport
from twistedetcd.peers import outbox
from twistedetcd.peers.outbox import Outbox
from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.server.consensus.window import WINDOW_BYTES
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork
from twistedetcd.testing.peertransport import CLUSTER_ID, ONE, TWO, RecordingReceiver

MIB = 1 << 20
LARGE = bytes(MIB)
WRITE_COUNT = 2 * WINDOW_BYTES // 1_500_000
"""So many of the largest writes fit the windows for small and large ones together."""


class OutboxTests(SynchronousTestCase):
    def setUp(self):
        self.queue = Outbox()

    def test_queue_is_full_at_32_mib_until_a_frame_is_taken(self):
        self.assertTrue(self.queue.put([LARGE] * 32))
        self.assertFalse(self.queue.put([b"response"]))
        self.queue.take()
        self.assertTrue(self.queue.put([LARGE]))

    def test_write_larger_than_the_queue_may_wait_behind_small_ones(self):
        self.assertTrue(self.queue.put([b"small", bytes(33 * MIB)]))

    def test_taking_all_frames_empties_the_queue(self):
        self.queue.put([b"write", b"response"])
        self.assertEqual([b"write", b"response"], list(self.queue.take_all()))
        self.assertFalse(self.queue)


class NativeForwardingTests(SynchronousTestCase):
    """Member ``ONE`` follows member ``TWO``.  The limits and the writes are scaled down tenfold."""

    transport_name = "tcp"

    def setUp(self):
        self.patch(outbox, "QUEUED_BYTES_MAX", outbox.QUEUED_BYTES_MAX // 10)
        self.clock = SimulatedClock()
        self.network = MemoryNetwork(self.clock)
        self.follower, _ = self.start(ONE, TWO)
        _, self.at_leader = self.start(TWO, ONE)
        self.clock.advance(2.0)

    def start(self, member, peer):
        transport = make_transport(self.transport_name, self.network, member, LIMITS)
        receiver = RecordingReceiver(member, CLUSTER_ID)
        transport.add_peer(peer, [f"http://{peer:x}:2380"])
        transport.start(receiver)
        self.addCleanup(transport.stop)
        return transport, receiver

    def forward(self, numbers, size=150_000):
        """Send one batch of writes, whose entries have ``numbers`` as their indexes."""
        entries = [Entry(0, number, bytes(size)) for number in numbers]
        self.follower.send([Message(MessageType.PROP, TWO, ONE, entries=(entry,)) for entry in entries])

    def arrived_writes(self):
        return [one.entries[0].index for one in self.at_leader.messages if one.type is MessageType.PROP]

    def test_burst_waits_for_a_leader_that_pauses_and_arrives_in_order(self):
        self.network.stall(TWO)
        for number in range(WRITE_COUNT):
            self.forward([number])
        self.clock.advance(1.0)
        self.network.unstall(TWO)
        self.clock.advance(1.0)
        self.assertEqual(list(range(WRITE_COUNT)), self.arrived_writes())

    def test_responses_and_reads_overtake_the_writes_of_one_batch(self):
        self.forward(range(WRITE_COUNT))
        types = [MessageType.APP_RESP, MessageType.HEARTBEAT_RESP, MessageType.READ_INDEX]
        self.follower.send([Message(one, TWO, ONE, 3) for one in types])
        self.clock.advance(1.0)
        arrived = [one.type for one in self.at_leader.messages if one.type is not MessageType.HEARTBEAT]
        self.assertCountEqual([MessageType.PROP, *types], arrived[:4])
        self.assertEqual(list(range(WRITE_COUNT)), self.arrived_writes())


class RaftHTTPForwardingTests(NativeForwardingTests):
    transport_name = "rafthttp"


class AutoForwardingTests(NativeForwardingTests):
    transport_name = "auto"
