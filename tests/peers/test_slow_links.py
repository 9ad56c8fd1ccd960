"""Bulk traffic on a slow link is neither taken for silence nor reordered."""

from twisted.internet.protocol import Factory

from tests.peers.port_support import CLUSTER, MESSAGE, OURS, THEIRS, PeerPortCase, RemoteEnd
from tests.peers.test_rafthttp import REPLY, URLS, AutoCase, request
from twistedetcd.peers.limits import PEER_READ_TIMEOUT_SECONDS
from twistedetcd.peers.native.frames import FrameKind, Hello, Lane, frame
from twistedetcd.peers.rafthttp.connection import STALLED_CONNECTION_TIMEOUT_SECONDS
from twistedetcd.raft.types import Entry, Message, MessageType
from twistedetcd.testing import memorynet
from twistedetcd.wire import encode_message


def append(index, size=1):
    entries = [Entry(3, index + 1, bytes(size))]
    return Message(MessageType.APP, to=THEIRS, sender=OURS, term=3, log_term=3, index=index, entries=entries)


class NativeKeepaliveTests(PeerPortCase):
    def pings(self, remote):
        return sum(kind is FrameKind.PING for kind, _ in remote.frames)

    def send_every_second(self, remote, pieces):
        for piece in pieces:
            remote.transport.write(piece)
            self.clock.advance(1.0)

    def test_sender_whose_pings_wait_behind_its_data_keeps_hearing_from_the_receiver(self):
        remote = self.connect_as_member(lane=Lane.BULK)
        data = frame(FrameKind.MESSAGE, encode_message(MESSAGE._replace(context=bytes(100))))
        for start in range(0, 12, 4):
            pings = self.pings(remote)
            self.send_every_second(remote, [data[at : at + 1] for at in range(start, start + 4)])
            self.assertGreater(self.pings(remote), pings)
        self.assertEqual([FrameKind.WELCOME], remote.kinds(), "a PONG would count as a round trip")

    def test_receiver_does_not_ping_a_peer_that_pings_or_is_silent(self):
        remote = self.connect_as_member(lane=Lane.BULK)
        self.send_every_second(remote, [frame(FrameKind.PING, bytes(8))] * 6)
        self.clock.advance(PEER_READ_TIMEOUT_SECONDS + 1)
        self.assertEqual(0, self.pings(remote))
        self.assertIsNotNone(remote.ended)


class NativeOrderTests(PeerPortCase):
    """The first append leaves on the peer's connection, and this member's own opens only afterwards."""

    def setUp(self):
        super().setUp()
        self.transport.add_peer(THEIRS, URLS)
        self.inbound = self.connect_as_member(lane=Lane.BULK)
        self.transport.send([append(1)])
        self.outbound = []
        self.network.listen(THEIRS, Factory.forProtocol(self.accept))
        self.clock.advance(1.5)
        for remote in self.outbound:
            hello = Hello(CLUSTER, THEIRS, OURS, Lane.BULK, "3.6.14")
            self.send_data(remote, frame(FrameKind.WELCOME, hello.encode()))
        self.assertIsNotNone(self.transport.active_since(THEIRS))

    def accept(self):
        self.outbound.append(RemoteEnd())
        return self.outbound[-1]

    def send_append(self):
        self.transport.send([append(2)])
        self.clock.advance(0.1)

    def test_later_appends_stay_on_the_connection_of_the_first(self):
        self.send_append()
        self.assertEqual(2, self.inbound.kinds().count(FrameKind.MESSAGE))

    def test_loss_of_that_connection_is_reported_and_the_other_takes_over(self):
        self.receiver.lost.clear()
        self.inbound.transport.abortConnection()
        self.clock.advance(0.1)
        self.assertEqual([THEIRS], self.receiver.lost)
        self.send_append()
        self.assertEqual(1, sum(remote.kinds().count(FrameKind.MESSAGE) for remote in self.outbound))


class RaftHTTPTests(AutoCase):
    def setUp(self):
        super().setUp()
        self.serve(b"")
        self.transport.add_peer(THEIRS, URLS)
        self.connect_and_send(request("POST /raft", encode_message(MESSAGE)))

    def slow_down_link(self):
        """Carry 64 KiB in half a second, and so 1 MiB in eight."""
        self.patch(memorynet, "DELIVERY_LATENCY_SECONDS", 0.5)

    def test_stream_survives_a_window_of_appends_that_outlasts_the_stall_timeout(self):
        remote = self.connect_and_send(request(f"GET /raft/stream/msgapp/{THEIRS:x}"))
        self.slow_down_link()
        self.transport.send([append(index, 1 << 20) for index in range(5)])
        self.clock.advance(STALLED_CONNECTION_TIMEOUT_SECONDS + 15)
        self.assertIsNone(remote.ended)
        self.assertGreater(len(remote.received), 5 << 20)

    def test_posted_message_may_take_longer_than_the_read_timeout_to_arrive(self):
        reads = self.serve(b"")
        self.slow_down_link()
        self.transport.send([REPLY._replace(context=bytes(1 << 20))])
        self.clock.advance(12)
        self.assertGreater(sum(map(len, reads)), 1 << 20)
