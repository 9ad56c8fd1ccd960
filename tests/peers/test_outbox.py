"""The send queue of a peer connection, by itself and in both peer protocols."""

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from tests.peers.test_rafthttp_conformance import LIMITS, make_transport
from twistedetcd.peers import outbox
from twistedetcd.peers.outbox import Forwarding, Outbox, send_deadline
from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.server.apply_loop import BACKLOG_BYTES_MAX
from twistedetcd.server.consensus.intake import QUEUED_PROPOSAL_BYTES_MAX
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork
from twistedetcd.testing.peertransport import CLUSTER_ID, ONE, TWO, RecordingReceiver

KIB, MIB = 1 << 10, 1 << 20
FORWARDING = Forwarding(now=100.0, request_timeout_seconds=7.0, on_overdue=lambda: None)
LARGE = bytes(MIB)


class SendDeadlineTests(SynchronousTestCase):
    def test_only_a_large_write_behind_a_long_backlog_has_a_deadline(self):
        for frame_bytes, backlog_bytes, deadline in [
            (MIB, 0, inf),
            (MIB, 32 * MIB, inf),
            (MIB, 32 * MIB + 1, 103.5),
            (64 * KIB, 100 * MIB, inf),
            (64 * KIB + 1, 100 * MIB, 103.5),
        ]:
            self.assertEqual(deadline, send_deadline(frame_bytes, backlog_bytes, FORWARDING))


class OutboxTests(SynchronousTestCase):
    def setUp(self):
        self.queue = Outbox()

    def take_everything(self, now):
        return list(iter(lambda: self.queue.take(now), None))

    def test_queue_holds_as_many_forwarded_writes_as_a_leader_lets_wait(self):
        count = (BACKLOG_BYTES_MAX + QUEUED_PROPOSAL_BYTES_MAX) // MIB
        self.assertTrue(self.queue.put([LARGE] * count, FORWARDING))
        self.assertFalse(self.queue.put([LARGE], FORWARDING))
        self.queue.take(FORWARDING.now)
        self.assertTrue(self.queue.put([LARGE], FORWARDING))

    def test_forwarded_writes_leave_other_frames_their_32_mib(self):
        self.assertFalse(self.queue.put([LARGE] * 200, FORWARDING))
        self.assertTrue(self.queue.put([LARGE] * 32))
        self.assertFalse(self.queue.put([b"response"]))

    def test_overdue_writes_are_dropped_and_later_ones_are_sent(self):
        self.queue.put([*[LARGE] * 40, b"revoke"], FORWARDING)
        self.queue.put([b"late" + LARGE], FORWARDING._replace(now=102.0))
        sizes = [len(frame) for frame in self.take_everything(104.0)]
        self.assertEqual([*[MIB] * 33, len(b"revoke"), MIB + len(b"late")], sizes)

    def test_taking_all_frames_frees_both_queues(self):
        self.queue.put([b"write"], FORWARDING)
        self.queue.put([b"response"])
        self.assertEqual([b"response", b"write"], self.queue.take_all())
        self.assertEqual([], self.take_everything(FORWARDING.now))


class NativeForwardingTests(SynchronousTestCase):
    """Member ``ONE`` follows member ``TWO``.  The limits and the writes are scaled down tenfold."""

    transport_name = "tcp"
    limits = LIMITS._replace(request_timeout_seconds=4.0)

    def setUp(self):
        for name in ("QUEUED_BYTES_MAX", "FORWARDED_BYTES_MAX", "SHORT_BACKLOG_BYTES_MAX"):
            self.patch(outbox, name, getattr(outbox, name) // 10)
        self.clock = SimulatedClock()
        self.network = MemoryNetwork(self.clock)
        self.follower, _ = self.start(ONE, TWO)
        _, self.at_leader = self.start(TWO, ONE)
        self.clock.advance(2.0)

    def start(self, member, peer):
        transport = make_transport(self.transport_name, self.network, member, self.limits)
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
        for number in range(80):
            self.forward([number])
        self.clock.advance(1.0)
        self.network.unstall(TWO)
        self.clock.advance(1.0)
        self.assertEqual(list(range(80)), self.arrived_writes())

    def test_responses_and_reads_overtake_the_writes_of_one_batch(self):
        self.forward(range(80))
        types = [MessageType.APP_RESP, MessageType.HEARTBEAT_RESP, MessageType.READ_INDEX]
        self.follower.send([Message(one, TWO, ONE, 3) for one in types])
        self.clock.advance(1.0)
        arrived = [one.type for one in self.at_leader.messages if one.type is not MessageType.HEARTBEAT]
        self.assertCountEqual([MessageType.PROP, *types], arrived[:4])
        self.assertEqual(list(range(80)), self.arrived_writes())

    def test_long_backlog_is_dropped_after_half_the_request_timeout_except_for_small_writes(self):
        self.network.stall(TWO)
        self.forward(range(80))
        self.forward([80], size=100)
        self.clock.advance(2.1)
        self.network.unstall(TWO)
        self.clock.advance(1.0)
        written_at_once, short_backlog = 1, outbox.SHORT_BACKLOG_BYTES_MAX // 150_000 + 1
        self.assertEqual([*range(written_at_once + short_backlog), 80], self.arrived_writes())
        self.assertEqual(80 - written_at_once - short_backlog, self.follower.statistics()[TWO].sent_failures)


class RaftHTTPForwardingTests(NativeForwardingTests):
    transport_name = "rafthttp"


class AutoForwardingTests(NativeForwardingTests):
    transport_name = "auto"
