"""etcd's peer protocol: its wire format, bad input, and the choice of a protocol for each peer."""

from itertools import permutations

from twisted.internet.defer import succeed
from twisted.internet.protocol import Factory, Protocol
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import alsoProvides

from tests.peers.port_support import CLUSTER, MESSAGE, OTHER, OURS, THEIRS, PeerPortCase
from tests.peers.rafthttp_support import make_transport
from tests.tiers import extended
from twistedetcd.errors import UnsupportedError
from twistedetcd.interfaces import IVersionReporter
from twistedetcd.peers.limits import PeerConnectionLimits
from twistedetcd.peers.port import PEER_PORT_CONNECTIONS_MAX
from twistedetcd.peers.rafthttp.codec import RaftStreamDecoder, StreamType, encode, encode_keepalive
from twistedetcd.peers.rafthttp.connection import STALLED_CONNECTION_TIMEOUT_SECONDS
from twistedetcd.peers.rafthttp.transport import NON_MEMBER_SENDERS_MAX
from twistedetcd.raft.types import ConfState, Entry, Message, MessageType, Snapshot
from twistedetcd.server.messaging.receiver import IS_ETCD_RPC_KIND
from twistedetcd.testing.receiver import FakeDBSnapshot, RecordingReceiver
from twistedetcd.wire import encode_entry, encode_message

BYTES_MAX = 10_000
URLS = [f"http://member/{THEIRS:x}"]
STREAM = f"GET /raft/stream/message/{THEIRS:x}"
SNAPSHOT = Message(MessageType.SNAP, OURS, THEIRS, 3, snapshot=Snapshot(7, 3, ConfState(voters=(OURS,))))
REPLY = Message(MessageType.HEARTBEAT_RESP, THEIRS, OURS, 3)
HUGE_LENGTH = (1 << 40).to_bytes(8)


def request(start, body=b"", **changed):
    """Return a request as etcd sends it."""
    headers = {
        "host": "member",
        "content_length": len(body),
        "x_etcd_cluster_id": f"{CLUSTER:x}",
        "x_server_from": f"{THEIRS:x}",
        "x_server_version": "3.6.17",
        "x_min_cluster_version": "3.0.0",
        "x_peerurls": URLS[0],
        "x_raft_to": f"{OURS:x}",
        **changed,
    }
    lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    return f"{start} HTTP/1.1\r\n{lines}\r\n".encode() + body


def response(status, body=b"", length=None):
    """Return a response as etcd sends it."""
    head = b"HTTP/1.1 %d X\r\nX-Server-Version: 3.6.17\r\nContent-Length: %d\r\n\r\n"
    return head % (status, length or len(body)) + body


def continuation(*entries, commit=0):
    """Return an append in the abbreviated form."""
    fields = [len(data).to_bytes(8) + data for data in map(encode_entry, entries)]
    return b"".join([b"\1", len(entries).to_bytes(8), *fields, commit.to_bytes(8)])


class CodecTests(SynchronousTestCase):
    def test_msgappv2_append_takes_its_term_and_index_from_the_previous_append(self):
        """Keepalives between them make no difference."""
        entries = [Entry(3, index, b"x") for index in (5, 6, 7)]
        first = Message(MessageType.APP, OURS, THEIRS, 3, 2, 4, (entries[0],))
        data = encode(StreamType.APPEND, first) + b"\0" + continuation(*entries[1:]) + continuation(commit=7)
        decoder = RaftStreamDecoder(StreamType.APPEND, BYTES_MAX, THEIRS, OURS)
        expected = [
            first,
            first._replace(log_term=3, index=5, entries=tuple(entries[1:])),
            first._replace(log_term=3, index=7, entries=(), commit=7),
        ]
        self.assertEqual(expected, [message for byte in data for message in decoder.receive(bytes([byte]))])

    def test_stream_decoder_skips_keepalives_and_empty_snapshot_fields(self):
        """etcd 3.5 puts an empty snapshot into every message."""
        padded = MESSAGE._replace(snapshot=Snapshot(0, 0, ConfState()))
        data = encode_keepalive(StreamType.MESSAGE) + encode(StreamType.MESSAGE, padded)
        self.assertEqual([MESSAGE], list(RaftStreamDecoder(StreamType.MESSAGE, BYTES_MAX).receive(data)))

    def test_decoder_rejects_oversized_and_unknown_records_immediately(self):
        many = continuation(*[Entry(1, 1, bytes(BYTES_MAX // 2))] * 2)
        for data in (
            b"\2" + HUGE_LENGTH,
            b"\1" + HUGE_LENGTH,
            b"\1" + (1).to_bytes(8) + HUGE_LENGTH,
            many[:-100],
            b"\3",
        ):
            self.assertRaises(ValueError, list, RaftStreamDecoder(StreamType.APPEND, BYTES_MAX).receive(data))


class AutoCase(PeerPortCase):
    def make(self, member):
        return make_transport("auto", self.network, member, PeerConnectionLimits(BYTES_MAX))

    def serve(self, reply):
        """Act as the peer, replying to each read with ``reply``; return the list of reads."""
        reads = []

        class Canned(Protocol):
            def dataReceived(self, data):
                reads.append(data)
                self.transport.write(reply)

        self.network.listen(THEIRS, Factory.forProtocol(Canned))
        return reads

    def assert_logged_once(self, text):
        self.assertEqual(1, sum(text in line for line in self.warnings()), self.warnings())


class AdvertisedVersionTests(AutoCase):
    def test_both_protocols_state_the_version_that_the_member_has_now(self):
        self.transport.stop()
        self.network.clock.advance(1)
        alsoProvides(self.receiver, IVersionReporter)
        versions = ["3.6.14"]
        self.receiver.get_server_version = lambda: versions[-1]
        self.transport = self.make(OURS)
        self.transport.start(self.receiver)
        for version in ("3.7.4", "3.6.14"):
            versions.append(version)
            client = self.connect_and_send(request(STREAM), seconds=3)
            self.assertIn(f"x-server-version: {version}".encode(), client.received)
            self.assertIn(version.encode(), self.connect_as_member().received)


class LostProposalTests(AutoCase):
    def test_only_the_end_of_the_stream_that_carries_proposals_is_reported_as_their_loss(self):
        self.serve(b"")
        self.transport.add_peer(THEIRS, URLS)
        streams = [
            self.connect_and_send(request(f"GET /raft/stream/{stream.value}/{THEIRS:x}"))
            for stream in StreamType
        ]
        self.transport.send([Message(MessageType.PROP, THEIRS, OURS, entries=[Entry(0, 0, b"forwarded")])])
        self.clock.advance(0.05)
        other, carrier = sorted(streams, key=lambda stream: b"forwarded" in stream.received)
        self.assertIn(b"forwarded", carrier.received)
        for stream, reported in (other, []), (carrier, [THEIRS]):
            stream.transport.loseConnection()
            self.clock.advance(0.05)
            self.assertEqual(reported, self.receiver.lost_proposals)


class BadInputTests(AutoCase):
    def assert_rejected(self, status, data):
        before = len(self.warnings())
        self.host = getattr(self, "host", 0) + 1  # the log is limited per host
        for _ in range(2):
            client = self.connect_and_send(data, self.host, seconds=3)
            self.assertEqual(b"HTTP/1.1 %d" % status, client.received[:12], data)
            self.assertIn(b"x-server-version", client.received)
            self.assertIsNotNone(client.ended)
        self.assertEqual(before + 1, len(self.warnings()), self.warnings())
        self.assertEqual(([], []), (self.receiver.messages, self.receiver.sinks))

    def test_every_route_rejects_a_wrong_cluster_version_or_recipient(self):
        """Each rejection has etcd's status and one log line."""
        for start in (STREAM, "POST /raft", "POST /raft/snapshot", "POST /raft/rpc/time"):
            self.assert_rejected(412, request(start, x_etcd_cluster_id="bad"))
            self.assert_rejected(412, request(start, x_server_version="3.4.37"))
            self.assert_rejected(412, request(start, x_server_version="?"))
            self.assert_rejected(412, request(start, x_min_cluster_version="4.0.0"))
            self.assert_rejected(412, request(start, x_raft_to="9"))
            self.assert_rejected(405, request("PUT " + start.split()[1]))

    def test_web_page_can_neither_send_messages_nor_open_a_stream(self):
        self.transport.add_peer(THEIRS, URLS)
        self.assert_rejected(403, request("POST /raft", encode_message(MESSAGE), origin="http://member"))
        for languages in ("en", ""):  # A page's GET has no Origin.
            self.assert_rejected(403, request(STREAM, accept_language=languages))
        self.assertEqual([], self.receiver.messages)

    def test_unknown_and_removed_senders_get_the_statuses_of_etcd(self):
        self.assert_rejected(404, request(STREAM))
        self.assert_rejected(404, request("GET /raft/stream/message/-1"))
        self.receiver.removed_members.add(THEIRS)
        self.assert_rejected(410, request(STREAM))
        self.assert_rejected(403, request("POST /raft", encode_message(MESSAGE)))
        self.assert_rejected(403, request("POST /raft/snapshot", encode(StreamType.MESSAGE, SNAPSHOT)))

    def test_malformed_or_oversized_request_gets_400_without_waiting_for_the_whole_body(self):
        self.assert_rejected(400, request("POST /raft", b"\xff"))
        self.assert_rejected(400, request("POST /raft", bytes(BYTES_MAX + 1), content_length=1 << 40))
        self.assert_rejected(400, request("POST /raft/snapshot", HUGE_LENGTH, content_length=1 << 40))
        self.assert_rejected(400, request("POST /raft/snapshot", encode(StreamType.MESSAGE, MESSAGE)))
        self.assert_rejected(400, request("POST /raft/snapshot", encode(StreamType.MESSAGE, SNAPSHOT)[:-1]))
        self.assert_rejected(400, request("POST /raft", padding="x" * 200_000))

    def test_truncated_snapshot_is_discarded_and_logged(self):
        data = request("POST /raft/snapshot", encode(StreamType.MESSAGE, SNAPSHOT) + b"data")[:-1]
        self.connect_and_send(data).transport.loseConnection()
        self.assertIsNotNone(
            self.connect_and_send(data, seconds=STALLED_CONNECTION_TIMEOUT_SECONDS + 2).ended
        )
        self.assertEqual([["abort"], ["abort"]], [sink.ends for sink in self.receiver.sinks])
        self.assertEqual([True, True], ["truncated" in line for line in self.warnings()])

    def test_stream_and_snapshot_fail_when_the_peer_stops_reading(self):
        """The snapshot is not read far ahead of its receiver."""
        self.serve(b"")
        self.transport.add_peer(THEIRS, URLS)
        client = self.connect_and_send(request(STREAM))
        self.network.stall(THEIRS)
        self.transport.send([REPLY._replace(context=bytes(100_000))])
        image = FakeDBSnapshot([bytes(100_000)] * 10, self.fail)
        self.transport.send_snapshot(SNAPSHOT._replace(to=THEIRS), image)
        self.clock.advance(STALLED_CONNECTION_TIMEOUT_SECONDS + 2)
        self.assertIsNotNone(client.ended)
        self.assertEqual(([THEIRS], [(THEIRS, False)]), (self.receiver.lost, self.receiver.reports))
        self.assert_logged_once("lost TCP streaming connection")
        self.assert_logged_once("snapshot to member 2222: peer has not read")

    def test_streams_that_a_silent_peer_reads_are_reset_only_once_it_is_reachable_again(self):
        """A reset during the partition would be lost, and etcd would not redial."""
        self.serve(response(200, length=1 << 50))
        self.transport.add_peer(THEIRS, URLS)
        client = self.connect_and_send(request(STREAM))
        self.assertIsNotNone(self.transport.active_since(THEIRS))
        self.serve(b"")
        self.clock.advance(20)
        self.assertIsNone(self.transport.active_since(THEIRS))
        self.assertIn(THEIRS, self.receiver.lost)
        self.assertIsNone(client.ended)
        self.serve(response(200, length=1 << 50))
        self.clock.advance(8)
        self.assertIsNotNone(client.ended)

    def test_data_after_a_stream_request_closes_the_connection(self):
        self.transport.add_peer(THEIRS, URLS)
        self.assertIsNotNone(self.connect_and_send(request(STREAM) + b"more").ended)

    def test_oversized_stream_record_disconnects_the_peer_and_is_logged_once(self):
        self.serve(response(200, b"\2" + HUGE_LENGTH, length=1 << 50))
        self.transport.add_peer(THEIRS, URLS)
        self.clock.advance(3)
        self.assertGreater(self.transport.statistics()[THEIRS].received_failures, 2)
        self.assert_logged_once("larger than")
        self.assert_logged_once("--max-request-bytes")

    def test_messages_that_arrive_with_the_end_of_a_stream_are_delivered(self):
        self.serve(response(200, encode(StreamType.APPEND, MESSAGE)))
        self.transport.add_peer(THEIRS, URLS)
        self.clock.advance(0.05)
        self.assertEqual([MESSAGE], self.receiver.messages)

    def test_number_of_unknown_senders_tracked_for_replies_is_bounded(self):
        """Only the most recent unknown senders can be replied to."""
        reads = self.serve(response(204))
        senders = range(1, 2 * NON_MEMBER_SENDERS_MAX)
        for sender in senders:
            self.connect_and_send(request("POST /raft", encode_message(MESSAGE), x_server_from=f"{sender:x}"))
        self.transport.send([REPLY._replace(to=sender) for sender in senders])
        self.clock.advance(1)
        self.assertEqual(NON_MEMBER_SENDERS_MAX, len(reads))

    @extended
    def test_connection_flood_does_not_evict_the_stream_of_a_member(self):
        self.transport.add_peer(THEIRS, URLS)
        stream = self.connect_and_send(request(STREAM))
        flood = [
            self.connect_and_send(request("GET /raft/probing"), OTHER, 0.002)
            for _ in range(PEER_PORT_CONNECTIONS_MAX + 1)
        ]
        self.assertIsNotNone(flood[0].ended)
        self.assertIsNone(stream.ended)

    def test_403_stops_this_member_only_if_it_reports_its_own_removal(self):
        self.connect_and_send(request("POST /raft", encode_message(MESSAGE)))
        for text, sender, removals in ((b"mismatch", OURS, 0), (b"removed", OTHER, 0), (b"removed", OURS, 1)):
            self.serve(response(403, text))
            self.transport.send([REPLY._replace(sender=sender)])
            self.clock.advance(5)
            self.assertEqual(removals, self.receiver.removals)


class ProtocolSelectionTests(AutoCase):
    def test_etcd_peer_is_identified_by_its_first_message(self):
        """The message may arrive byte by byte."""
        responses = []
        self.receiver.on_message = lambda _: responses.append(
            self.transport.ask(THEIRS, "capabilities", b"", 1)
        )
        client = self.connect_and_send()
        for byte in request("POST /raft", encode_message(MESSAGE)):
            client.transport.write(bytes([byte]))
            self.clock.advance(0.002)
        self.assertEqual(b"etcd", self.successResultOf(responses[0]))
        self.failureResultOf(self.transport.ask(THEIRS, "appliers", b"", 1), UnsupportedError)

    def test_receiver_learns_that_a_peer_runs_etcd_before_getting_its_first_message(self):
        events = []
        self.receiver.answers = lambda sender, kind, body: succeed(events.append((sender, kind)))
        self.receiver.on_message = events.append
        self.connect_and_send(request("POST /raft", encode_message(MESSAGE)))
        self.assertEqual([(THEIRS, IS_ETCD_RPC_KIND), MESSAGE], events)

    def test_raft_messages_streamed_by_an_etcd_3_4_peer_are_not_delivered(self):
        reply = response(200, encode(StreamType.APPEND, MESSAGE)).replace(b"3.6.17", b"3.4.37")
        reads = self.serve(reply)
        self.transport.add_peer(THEIRS, URLS)
        self.clock.advance(3)
        self.assertEqual([], self.receiver.messages)
        self.assertIn(b"x-min-cluster-version: 3.5.0", b"".join(reads))
        self.assert_logged_once("runs etcd 3.4.37")

    def check_transport_swaps(self, dials_back):
        self.transport.add_peer(THEIRS, URLS)
        since = 0
        for name in [name for pair in permutations(["tcp", "rafthttp", "auto"], 2) for name in pair]:
            other, receiver = make_transport(name, self.network, THEIRS), RecordingReceiver(THEIRS, CLUSTER)
            other.http = Factory.forProtocol(_NotFound)
            other.add_peer(OURS, [f"http://member/{OURS if dials_back else OTHER:x}"])
            other.start(receiver)
            self.clock.advance(4)
            self.assertGreater(self.transport.active_since(THEIRS), since, name)
            since = self.transport.active_since(THEIRS)
            self.assertEqual(name == "rafthttp", THEIRS in self.transport._rafthttp_transport.peers)
            self.transport.send([REPLY])
            other.send([MESSAGE])
            self.clock.advance(1)
            self.assertEqual(([REPLY], MESSAGE), (receiver.messages, self.receiver.messages.pop()))
            other.stop()
            self.clock.advance(1)

    def test_protocol_is_switched_when_a_peer_swaps_between_etcd_and_twistedetcd(self):
        """The native protocol is preferred where possible."""
        self.check_transport_swaps(dials_back=True)

    @extended
    def test_protocol_follows_a_peers_change_of_implementation_even_if_it_cannot_dial_back(self):
        self.check_transport_swaps(dials_back=False)

    def test_no_entries_are_posted_to_an_http_peer_of_unknown_implementation(self):
        reads = self.serve(_NotFound.reply)
        self.transport.add_peer(THEIRS, URLS)
        for _ in range(20):
            self.clock.advance(0.05)
            self.transport.send([Message(MessageType.APP, THEIRS, OURS, 3, entries=(Entry(3, 1, b"x"),))])
        self.assertIn(b"GET /raft/stream", b"".join(reads))
        self.assertNotIn(b"POST /raft", b"".join(reads))

    def test_unrelated_http_server_is_retried_with_a_delay_and_logged_once(self):
        reads = self.serve(_NotFound.reply)
        self.transport.add_peer(THEIRS, URLS)
        self.clock.advance(30)
        self.assertLess(len(reads), 300)
        self.assertEqual(1, len(self.warnings()))


class _NotFound(Protocol):
    reply = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"

    def dataReceived(self, data):
        self.transport.write(self.reply)
