"""Connections on the peer port: from members, from other clients, and with invalid input."""

import struct
from collections.abc import Sequence
from itertools import pairwise
from math import inf

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory

from tests.peers.port_support import (
    CLUSTER,
    FRAME_BYTES_MAX,
    MESSAGE,
    OTHER,
    OURS,
    THEIRS,
    PeerPortCase,
    RemoteEnd,
)
from twistedetcd.errors import Code, EtcdError, TimeoutError
from twistedetcd.peers.native.connection import HANDSHAKE_TIMEOUT_SECONDS, PEER_READ_TIMEOUT_SECONDS
from twistedetcd.peers.native.dialing import RECONNECT_DELAY_SECONDS_MAX
from twistedetcd.peers.native.frames import (
    HELLO_BYTES_MAX,
    PROTOCOL_VERSION,
    FrameKind,
    Hello,
    Lane,
    frame,
)
from twistedetcd.peers.native.peer import DUPLICATE_CONNECTION_THRESHOLD
from twistedetcd.peers.native.rpc import RPC_REQUEST_BYTES_MAX, RPC_RESPONSE_BYTES_MAX
from twistedetcd.peers.native.transport import REPLACED_CONNECTION_GRACE_SECONDS
from twistedetcd.peers.port import PEER_PORT_CONNECTIONS_MAX
from twistedetcd.raft.types import ConfState, Message, MessageType, Snapshot
from twistedetcd.testing.receiver import FakeDBSnapshot
from twistedetcd.wire import encode_message

REQUEST_ID = struct.Struct(">Q")


class HandshakeTests(PeerPortCase):
    """Admission of inbound connections."""

    def test_member_gets_a_handshake_reply_and_its_raft_messages_are_delivered(self) -> None:
        remote = self.connect_as_member()
        welcome = Hello.decode(remote.frames[0][1])
        self.assertEqual(Hello(CLUSTER, OURS, THEIRS, Lane.URGENT, "3.6.14"), welcome)
        self.send_data(remote, frame(FrameKind.MESSAGE, encode_message(MESSAGE)))
        self.assertEqual([MESSAGE], self.receiver.messages)
        self.assertEqual([], self.warnings())

    def test_http_connection_is_passed_to_the_http_factory(self) -> None:
        remote = self.connect_and_send(b"GET")
        self.assertEqual(b"you said GET", remote.received)
        self.send_data(remote, b" /")
        self.assertEqual(b"you said GETyou said  /", remote.received)

    def test_rejected_handshake_gets_the_reason_and_is_logged_once(self) -> None:
        self.receiver.removed_members.add(OTHER)
        for fields, code, text in (
            (
                {"cluster": 0xC2},
                "cluster",
                "cluster ID mismatch: the sender is in cluster c2, the receiver in c1",
            ),
            (
                {"to": OTHER},
                "member",
                "member ID mismatch: dialed 3333 but reached 1111; check the peer URLs",
            ),
            ({"sender": OURS}, "member", "both peers have member ID 1111; check for a copied data directory"),
            ({"sender": OTHER}, "removed", "the member has been permanently removed from the cluster"),
            (
                {"protocol": PROTOCOL_VERSION + 1},
                "protocol",
                "peer protocol version mismatch: expected 1, got 2",
            ),
        ):
            self.logged.clear()
            for _ in range(3):
                remote = self.connect_and_send(
                    self.hello(**fields) + frame(FrameKind.MESSAGE, encode_message(MESSAGE))
                )
                self.assertEqual([(FrameKind.REFUSED, f"{code} {text}".encode())], remote.frames)
                self.assertIsNotNone(remote.ended)
            self.assertEqual(
                [f"rejected connection on peer endpoint remote_addr={THEIRS:x}:2380 error={text}"],
                self.warnings(),
            )
        self.assertEqual([], self.receiver.messages)

    def test_malformed_handshake_closes_the_connection_and_is_logged(self) -> None:
        for data, expected_text in (
            (b"\x16\x03\x01\x02\x00", "TLS handshake on a plaintext port"),
            ((HELLO_BYTES_MAX + 1).to_bytes(4, "big") + b"\0", "invalid frame length 4097:"),
            (frame(FrameKind.MESSAGE, encode_message(MESSAGE)), "expected a HELLO frame, got MESSAGE"),
            (frame(FrameKind.HELLO, b"{}"), "malformed peer handshake"),
            (b"\0\0\0\x01\xff", "unknown frame kind 255"),
        ):
            self.logged.clear()
            remote = self.connect_and_send(data)
            self.assertIsNotNone(remote.ended, expected_text)
            [warning] = self.warnings()
            self.assertIn(expected_text, warning)
        self.assertEqual([], self.receiver.messages)

    def test_silent_or_trickling_handshake_times_out(self) -> None:
        silent, slow, hello_frame = self.connect_and_send(), self.connect_and_send(), self.hello()
        for number in range(int(HANDSHAKE_TIMEOUT_SECONDS / 0.1) + 5):
            self.send_data(slow, hello_frame[number : number + 1])
        self.assertIsNotNone(silent.ended)
        self.assertIsNotNone(slow.ended)

    def test_connection_flood_evicts_the_oldest_non_member_connection(self) -> None:
        member = self.connect_as_member()
        flood = [self.connect_and_send(b"GET", OTHER, 0.001) for _ in range(PEER_PORT_CONNECTIONS_MAX - 1)]
        self.assertIsNone(flood[0].ended)
        another = self.connect_as_member(lane=Lane.BULK)
        self.assertIsNotNone(flood[0].ended)
        self.assertIsNone(flood[1].ended)
        self.assertEqual((None, None), (member.ended, another.ended))

    def test_new_connection_from_a_member_replaces_its_old_one(self) -> None:
        first, second = self.connect_as_member(), self.connect_as_member()
        self.clock.advance(REPLACED_CONNECTION_GRACE_SECONDS)
        self.assertIsNotNone(first.ended)
        self.assertIsNone(second.ended)
        self.assertEqual([], self.warnings())

    def test_two_processes_with_one_member_id_are_logged_once(self) -> None:
        self.transport.add_peer(THEIRS, ["http://127.0.0.1:1"])
        self.logged.clear()
        for _ in range(2 * DUPLICATE_CONNECTION_THRESHOLD):
            self.connect_as_member()
            self.clock.advance(1.0)
        [warning] = [text for text in self.warnings() if "same member" in text]
        self.assertIn(f"remote_peer_id={THEIRS:x} remote_addr={THEIRS:x}:2380", warning)

    def test_redialing_every_few_seconds_causes_no_duplicate_member_id_warning(self) -> None:
        self.transport.add_peer(THEIRS, ["http://127.0.0.1:1"])
        for _ in range(2 * DUPLICATE_CONNECTION_THRESHOLD):
            self.connect_as_member()
            self.clock.advance(PEER_READ_TIMEOUT_SECONDS / 2)
        self.assertFalse([text for text in self.warnings() if "same member" in text])


class EstablishedConnectionTests(PeerPortCase):
    """Frames from a member after the handshake."""

    def test_invalid_frame_closes_only_its_own_connection(self) -> None:
        good = self.connect_as_member(lane=Lane.BULK)
        for data, expected_text in (
            (frame(FrameKind.MESSAGE, b"\xff\xff"), "cannot decode Raft message"),
            (frame(FrameKind.HELLO, b""), "unexpected HELLO frame on a Raft connection"),
            (frame(FrameKind.SNAPSHOT_CHUNK, b"x"), "unexpected SNAPSHOT_CHUNK frame on a Raft connection"),
            (frame(FrameKind.PONG, b"x"), "PONG frame has an invalid length"),
            (frame(FrameKind.RPC_REQUEST, bytes(8)), "RPC_REQUEST frame is too short (8 bytes)"),
            (
                frame(FrameKind.RPC_REQUEST, bytes(RPC_REQUEST_BYTES_MAX + 1)),
                "peer RPC request is too large (65537 bytes",
            ),
            (frame(FrameKind.RPC_REQUEST, bytes(8) + b"\x01\xff"), "peer RPC method name is not valid UTF-8"),
            (frame(FrameKind.RPC_RESPONSE, bytes(7)), "RPC_RESPONSE frame is too short (7 bytes)"),
            (
                (FRAME_BYTES_MAX + 1).to_bytes(4, "big") + b"\5",
                f"invalid frame length {FRAME_BYTES_MAX + 1}: expected 1 to {FRAME_BYTES_MAX} bytes; "
                "if another member has a higher --max-request-bytes",
            ),
        ):
            self.logged.clear()
            remote = self.connect_as_member()
            self.send_data(remote, data)
            self.assertIsNotNone(remote.ended, expected_text)
            [warning] = self.warnings()
            self.assertIn(expected_text, warning)
        self.send_data(good, frame(FrameKind.MESSAGE, encode_message(MESSAGE)))
        self.assertEqual([MESSAGE], self.receiver.messages)

    def test_rpc_response_with_unknown_id_or_wrong_sender_is_dropped(self) -> None:
        self.transport.add_peer(OTHER, ("http://nowhere/9999",))
        self.connect_as_member(sender=OTHER)
        pending = self.transport.ask(OTHER, "word", b"", 1.0)
        remote = self.connect_as_member()
        for number in (1, 99):
            self.send_data(remote, frame(FrameKind.RPC_RESPONSE, REQUEST_ID.pack(number), b"mine"))
        self.assertNoResult(pending)
        self.assertIsNone(remote.ended)
        self.clock.advance(2.0)
        self.failureResultOf(pending, EtcdError)

    def test_oversized_rpc_response_is_replaced_by_an_error(self) -> None:
        self.receiver.answers = lambda sender, kind, body: _succeed_with(bytes(RPC_RESPONSE_BYTES_MAX + 1))
        remote = self.connect_as_member()
        self.send_data(remote, frame(FrameKind.RPC_REQUEST, REQUEST_ID.pack(1), b"\4word"))
        [(kind, body)] = remote.frames[1:]
        self.assertEqual((FrameKind.RPC_ERROR, Code.UNKNOWN), (kind, body[8]))
        self.assertIn(b"8388609 bytes", body)

    def test_silent_connection_is_closed_and_a_pinging_one_stays_open(self) -> None:
        silent, alive = self.connect_as_member(lane=Lane.BULK), self.connect_as_member()
        for _ in range(int(PEER_READ_TIMEOUT_SECONDS) + 3):
            self.send_data(alive, frame(FrameKind.PING, bytes(8)))
            self.clock.advance(0.9)
        self.assertIsNotNone(silent.ended)
        self.assertIsNone(alive.ended)
        self.assertIn((FrameKind.PONG, bytes(8)), alive.frames)


def _succeed_with(body: bytes) -> Deferred[bytes]:
    done: Deferred[bytes] = Deferred()
    done.callback(body)
    return done


class IncomingSnapshotTests(PeerPortCase):
    """Incoming database snapshots."""

    def setUp(self) -> None:
        super().setUp()
        snapshot = Snapshot(7, 3, ConfState(voters=(OURS, THEIRS)))
        self.begin = frame(
            FrameKind.SNAPSHOT_START,
            encode_message(Message(MessageType.SNAP, OURS, THEIRS, 3, snapshot=snapshot)),
        )

    def test_snapshot_with_wrong_length_or_checksum_is_aborted(self) -> None:
        for end in (struct.pack(">QI", 3, 0), struct.pack(">QI", 4, 0x364B3FB7), b"short"):
            remote = self.connect_as_member(lane=Lane.IMAGE)
            self.send_data(
                remote,
                self.begin + frame(FrameKind.SNAPSHOT_CHUNK, b"abc") + frame(FrameKind.SNAPSHOT_END, end),
            )
            self.assertIsNotNone(remote.ended)
            self.assertEqual(["abort"], self.receiver.sinks[-1].ends)
        self.assertEqual([], self.receiver.messages)

    def test_out_of_order_snapshot_frame_closes_the_connection(self) -> None:
        for data in (
            frame(FrameKind.SNAPSHOT_CHUNK, b"x"),
            self.begin * 2,
            frame(FrameKind.RPC_REQUEST, bytes(20)),
        ):
            remote = self.connect_as_member(lane=Lane.IMAGE)
            self.send_data(remote, data)
            self.assertIsNotNone(remote.ended)
        self.assertEqual([["abort"]], [sink.ends for sink in self.receiver.sinks])

    def test_restarted_snapshot_transfer_aborts_the_previous_one(self) -> None:
        first = self.connect_as_member(lane=Lane.IMAGE)
        self.send_data(first, self.begin + frame(FrameKind.SNAPSHOT_CHUNK, b"x"))
        second = self.connect_as_member(lane=Lane.IMAGE)
        self.send_data(second, self.begin)
        self.assertEqual([["abort"], []], [sink.ends for sink in self.receiver.sinks])
        self.assertIsNotNone(first.ended)

    def test_undecodable_snapshot_message_closes_the_connection(self) -> None:
        remote = self.connect_as_member(lane=Lane.IMAGE)
        self.send_data(remote, frame(FrameKind.SNAPSHOT_START, b"\xff"))
        self.assertIsNotNone(remote.ended)
        self.assertEqual([], self.receiver.sinks)


class DialingTests(PeerPortCase):
    """Outbound connections to a peer."""

    def listen_as(self, member: int) -> list[RemoteEnd]:
        """Listen at a member's address, and return the list of accepted connections."""
        accepted: list[RemoteEnd] = []

        def build() -> RemoteEnd:
            accepted.append(RemoteEnd())
            return accepted[-1]

        self.network.listen(member, Factory.forProtocol(build))
        return accepted

    def test_unreachable_peer_is_redialed_with_backoff_and_logged_once(self) -> None:
        dialed: list[float] = []
        member_network = self.network.at(OURS)
        endpoint = member_network.endpoint
        self.patch(
            self.transport._peer_network,
            "endpoint",
            lambda url: (dialed.append(self.clock.seconds()), endpoint(url))[1],
        )
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        self.clock.advance(10.0)
        times = sorted(set(dialed))
        delays = [round(later - earlier, 3) for earlier, later in pairwise(times)]
        self.assertEqual([0.05, 0.1, 0.2, 0.4, 0.5, 0.5], delays[:6])
        self.assertLessEqual(max(delays), RECONNECT_DELAY_SECONDS_MAX)
        self.assertEqual(1, len(self.warnings()), self.warnings())

    def test_snapshot_to_an_unreachable_peer_fails_without_blocking_the_next(self) -> None:
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        message = Message(MessageType.SNAP, THEIRS, OURS, 3, snapshot=Snapshot(7, 3))
        self.transport.send_snapshot(message, FakeDBSnapshot([b"x"]))
        self.clock.advance(0.1)
        accepted = self.listen_as(THEIRS)
        self.transport.send_snapshot(message, FakeDBSnapshot([b"x"]))
        self.clock.advance(0.1)
        hellos = [
            Hello.decode(body)
            for connection in accepted
            for kind, body in connection.frames
            if kind is FrameKind.HELLO
        ]
        self.assertIn(Lane.IMAGE, {hello.lane for hello in hellos})
        self.assertEqual([(THEIRS, False)], self.receiver.reports)

    def test_next_peer_url_is_dialed_when_the_first_fails(self) -> None:
        accepted = self.listen_as(THEIRS)
        self.transport.add_peer(THEIRS, ("http://x/9999", "http://x/2222"))
        self.clock.advance(1.0)
        self.assertEqual(2, len(accepted))

    def test_inbound_connection_from_a_peer_skips_the_redial_backoff(self) -> None:
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        self.clock.advance(9.0)
        accepted = self.listen_as(THEIRS)
        self.connect_and_send(self.hello())
        self.assertEqual(2, len(accepted))

    def test_no_messages_are_sent_after_an_invalid_handshake_reply(self) -> None:
        for reply, expected_text in (
            (frame(FrameKind.WELCOME, Hello(CLUSTER, OTHER, OURS, Lane.URGENT, "").encode()), "got 3333"),
            (
                frame(FrameKind.WELCOME, Hello(0xC2, THEIRS, OURS, Lane.URGENT, "").encode()),
                "cluster ID mismatch",
            ),
            (frame(FrameKind.MESSAGE, encode_message(MESSAGE)), "expected a WELCOME frame, got MESSAGE"),
            (frame(FrameKind.REFUSED, b"cluster another cluster"), "another cluster"),
            (b"HTTP/1.1 400 Bad Request\r\n\r\n", "peer replied with HTTP"),
        ):
            self.logged.clear()
            accepted = self.listen_as(THEIRS)
            self.transport.add_peer(THEIRS, ("http://x/2222",))
            self.transport.send([MESSAGE._replace(to=THEIRS, sender=OURS)])
            self.clock.advance(0.05)
            for connection in list(accepted):
                self.send_data(connection, reply)
            self.assertTrue(
                any(expected_text in line for line in self.warnings()), (expected_text, self.warnings())
            )
            self.assertEqual(
                {FrameKind.HELLO}, {kind for connection in accepted for kind in connection.kinds()}
            )
            self.transport.remove_peer(THEIRS)
            self.network.stop_listening(THEIRS)
        self.assertEqual([], self.receiver.messages)

    def test_handshake_refused_because_this_member_was_removed_reports_the_removal(self) -> None:
        accepted = self.listen_as(THEIRS)
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        self.clock.advance(0.05)
        self.send_data(accepted[0], frame(FrameKind.REFUSED, b"removed you were removed"))
        self.assertEqual(1, self.receiver.removals)

    def test_unanswered_handshake_times_out_and_is_retried(self) -> None:
        accepted = self.listen_as(THEIRS)
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        self.clock.advance(HANDSHAKE_TIMEOUT_SECONDS + 1.0)
        self.assertEqual(4, len(accepted))
        self.assertIsNotNone(accepted[0].ended)

    def test_pong_records_the_round_trip_time(self) -> None:
        accepted = self.listen_as(THEIRS)
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        self.clock.advance(0.05)
        welcome = frame(FrameKind.WELCOME, Hello(CLUSTER, THEIRS, OURS, Lane.URGENT, "").encode())
        self.send_data(accepted[0], welcome)
        self.clock.advance(1.0)
        [ping] = [body for kind, body in accepted[0].frames if kind is FrameKind.PING]
        self.clock.advance(0.2)
        self.send_data(accepted[0], frame(FrameKind.PONG, ping))
        statistics = self.transport.statistics()[THEIRS]
        self.assertTrue(0.2 < statistics.round_trip_seconds < 0.4, statistics)
        counts = dict(statistics.round_trips)
        self.assertEqual((0, 1, 1), (counts[0.2048], counts[0.4096], counts[inf]))

    def accept_handshakes(
        self, outbound: list[RemoteEnd], lanes: Sequence[Lane] = (Lane.URGENT, Lane.BULK)
    ) -> None:
        """Complete the handshake of the given outbound connections."""
        for connection, lane in zip(outbound, lanes, strict=True):
            self.send_data(
                connection, frame(FrameKind.WELCOME, Hello(CLUSTER, THEIRS, OURS, lane, "").encode())
            )

    def test_peer_is_active_only_once_both_outbound_connections_complete_their_handshake(self) -> None:
        """A reconnect resets ``active_since``."""
        outbound = self.listen_as(THEIRS)
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        self.clock.advance(0.05)
        since: list[float] = []
        for _ in range(2):
            self.assertIsNone(self.transport.active_since(THEIRS))
            self.accept_handshakes(outbound[-2:])
            active_since = self.transport.active_since(THEIRS)
            assert active_since is not None
            since.append(active_since)
            for connection in outbound[-2:]:
                connection.transport.abortConnection()
            self.clock.advance(0.2)
        self.assertLess(since[0], since[1])

    def test_undialable_peer_is_reached_over_its_inbound_connections(self) -> None:
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        self.clock.advance(1.0)
        urgent = self.connect_as_member()
        self.assertIsNone(self.transport.active_since(THEIRS))
        bulk = self.connect_as_member(lane=Lane.BULK)
        self.assertIsNotNone(self.transport.active_since(THEIRS))
        heartbeat = MESSAGE._replace(to=THEIRS, sender=OURS, type=MessageType.HEARTBEAT)
        append = MESSAGE._replace(to=THEIRS, sender=OURS, type=MessageType.APP)
        pending = self.transport.ask(THEIRS, "word", b"", 1000.0)
        self.transport.send([heartbeat, append])
        self.clock.advance(0.1)
        self.assertEqual([FrameKind.WELCOME, FrameKind.RPC_REQUEST, FrameKind.MESSAGE], urgent.kinds())
        self.assertEqual([(FrameKind.MESSAGE, encode_message(append))], bulk.frames[1:])
        self.assertEqual(0, self.transport.statistics()[THEIRS].sent_failures)
        urgent.transport.abortConnection()
        self.clock.advance(0.1)
        self.assertIsNone(self.transport.active_since(THEIRS))
        self.failureResultOf(pending, TimeoutError)
        self.assertIn(THEIRS, self.receiver.lost)

    def test_rpc_fails_at_once_if_no_connection_can_carry_it(self) -> None:
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        pending = [self.transport.ask(member, "word", b"", 1000.0) for member in (THEIRS, OTHER)]
        self.clock.advance(0)
        for response in pending:
            self.failureResultOf(response, TimeoutError)

    def test_lost_connection_fails_only_the_rpcs_to_that_peer(self) -> None:
        accepted = self.listen_as(THEIRS), self.listen_as(OTHER)
        for member in (THEIRS, OTHER):
            self.transport.add_peer(member, (f"http://x/{member:x}",))
        self.clock.advance(0.05)
        for connection, member in zip(accepted, (THEIRS, OTHER), strict=True):
            self.send_data(
                connection[0],
                frame(FrameKind.WELCOME, Hello(CLUSTER, member, OURS, Lane.URGENT, "").encode()),
            )
        pending = [self.transport.ask(member, "word", b"", 1000.0) for member in (THEIRS, OTHER)]
        accepted[0][0].transport.abortConnection()
        self.clock.advance(0.01)
        self.failureResultOf(pending[0], TimeoutError)
        self.assertNoResult(pending[1])
        self.transport.stop()
        self.failureResultOf(pending[1], TimeoutError)

    def test_statistics_count_sent_bytes_received_bytes_and_send_failures(self) -> None:
        accepted = self.listen_as(THEIRS)
        self.transport.add_peer(THEIRS, ("http://x/2222",))
        self.clock.advance(0.05)
        self.assertFalse(self.transport.statistics()[THEIRS].active)
        for connection in accepted:
            self.send_data(
                connection, frame(FrameKind.WELCOME, Hello(CLUSTER, THEIRS, OURS, Lane.URGENT, "").encode())
            )
        self.transport.send([MESSAGE._replace(to=THEIRS, sender=OURS)])
        sent = len(frame(FrameKind.MESSAGE, encode_message(MESSAGE._replace(to=THEIRS, sender=OURS))))
        self.send_data(accepted[0], frame(FrameKind.PONG, bytes(8)))
        statistics = self.transport.statistics()[THEIRS]
        self.assertEqual(
            (True, sent, 0), (statistics.active, statistics.sent_bytes, statistics.sent_failures)
        )
        self.assertGreaterEqual(statistics.received_bytes, len(frame(FrameKind.PONG, bytes(8))))
        self.network.stop_listening(THEIRS)
        self.network.should_reset_on_partition = True
        self.network.cut(OURS, THEIRS)
        self.clock.advance(3.0)
        self.transport.send([MESSAGE._replace(to=THEIRS, sender=OURS)])
        statistics = self.transport.statistics()[THEIRS]
        self.assertEqual((False, 1), (statistics.active, statistics.sent_failures))
