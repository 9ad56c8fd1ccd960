"""Raft messages, snapshots and peer RPCs exchanged with the other members."""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.python.components import proxyForInterface
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import alsoProvides, implementer
from zope.interface.verify import verifyObject

from twistedetcd.backends.memory import MemoryBackend
from twistedetcd.cluster.members import Cluster, Member
from twistedetcd.conventions.history import History
from twistedetcd.conventions.membership_notes import MembershipNotes
from twistedetcd.errors import (
    BackendError,
    BadAnswerError,
    EtcdError,
    LeaseNotFoundError,
    MemberRemovedError,
    NoLeaderError,
    NotPrimaryError,
    StoppedError,
    TimeoutError,
    TooManyRequestsError,
    UnsupportedError,
)
from twistedetcd.interfaces import (
    IImage,
    IPeerTransport,
    IRaftReceiver,
    IRecipientChecker,
    IRecordStreamCarrier,
)
from twistedetcd.mvcc.write_buffer import WriteBuffer
from twistedetcd.raft.types import (
    APPEND_THREAD,
    APPLY_THREAD,
    NO_MEMBER,
    ConfChange,
    ConfChangeType,
    Entry,
    Message,
    MessageType,
    Snapshot,
)
from twistedetcd.server.consensus.log_holds import LogHolds
from twistedetcd.server.identity.directories import PeerDirectories
from twistedetcd.server.identity.notes import NoteKeeper
from twistedetcd.server.identity.origins import PeerOrigins
from twistedetcd.server.identity.records import PeerRecords
from twistedetcd.server.messaging import rpc, snapshot_sender
from twistedetcd.server.messaging.peer_rpcs import (
    PROMOTE_RPC,
    SHUTDOWN_NOTICE_RPC,
    TIME_TO_LIVE_RPC,
    VERSION_RPC,
)
from twistedetcd.server.messaging.peers import Peers
from twistedetcd.server.messaging.receiver import LARGE_PROPOSAL_BYTES_MIN, PeerReceiver, ReceiverHooks
from twistedetcd.server.messaging.sender import MessageSender
from twistedetcd.server.messaging.snapshot_sender import (
    SNAPSHOT_BACKOFF_SECONDS_MAX,
    SnapshotSender,
)
from twistedetcd.server.requests.refusals import OverloadRejections

SELF, ONE, TWO = 1, 2, 3
CLUSTER = 0xC1
TIMEOUT_SECONDS = 7.0


@implementer(IPeerTransport, IRecipientChecker)
class SpyTransport:
    """A transport that records its calls; the test completes its peer RPCs."""

    def __init__(self) -> None:
        self.receiver: Any = None
        self.peer_urls: dict[int, tuple[str, ...]] = {}
        self.sent: list[Message] = []
        self.snapshots: list[tuple[Message, Any]] = []
        self.rpcs: list[tuple[int, str, bytes, float, Deferred[bytes]]] = []
        self.stopped = False

    def start(self, receiver: Any) -> None:
        self.receiver = receiver

    def stop(self) -> Deferred[None]:
        self.stopped = True
        return succeed(None)

    def add_peer(self, member: int, urls: Sequence[str]) -> None:
        self.peer_urls[member] = tuple(urls)

    def remove_peer(self, member: int) -> None:
        del self.peer_urls[member]

    def send(self, messages: Sequence[Message]) -> None:
        self.sent += messages

    def send_snapshot(self, message: Message, image: Any) -> None:
        self.snapshots.append((message, image))

    def ask(self, member: int, kind: str, body: bytes, timeout_seconds: float) -> Deferred[bytes]:
        self.rpcs.append((member, kind, body, timeout_seconds, Deferred()))
        return self.rpcs[-1][-1]

    def active_since(self, member: int) -> float | None:
        return None


class SpyRaftNode:
    """Stands in for the raft node and its state machine, and records what they are given."""

    id, lead = SELF, 0

    def __init__(self) -> None:
        self.stepped: list[Message] = []
        self.on_tick: list[Any] = []
        self.lost: list[int] = []
        self.snapshots: list[tuple[int, bool]] = []

    def step(self, message: Message) -> None:
        self.stepped.append(message)

    def report_unreachable(self, member: int) -> None:
        self.lost.append(member)

    def report_snapshot(self, member: int, *, delivered: bool) -> None:
        self.snapshots.append((member, delivered))


@implementer(IImage)
class FakeImage:
    """A database snapshot that counts how often it is closed."""

    size_bytes = 0

    def __init__(self) -> None:
        self.closed = 0

    def chunks(self) -> Any:
        return iter(())

    def close(self) -> None:
        self.closed += 1


class FakeSnapshotTransfer:
    """Creates database snapshots when the test fires their Deferreds."""

    store_bytes = 0

    def __init__(self) -> None:
        self.images: list[Deferred[Any]] = []
        self.sinks: list[Any] = []

    def create_db_snapshot(self, as_record_stream: bool) -> Deferred[Any]:
        self.is_stream = as_record_stream
        self.images.append(Deferred())
        return self.images[-1]

    def sink(self, message: Message, arrived: Any, stream_bytes: int | None) -> Any:
        self.sinks.append((message, arrived))
        return self.sinks[-1]


class PeersCase(SynchronousTestCase):
    """A member of three."""

    def setUp(self) -> None:
        self.clock, self.transport, self.node = Clock(), SpyTransport(), SpyRaftNode()
        self.snapshot_transfer = FakeSnapshotTransfer()
        self.cluster = Cluster(WriteBuffer(MemoryBackend()))
        for number in (SELF, ONE, TWO):
            self.change(ConfChangeType.ADD_NODE, Member(number, (f"http://{number}:2380",)))
        self.woken: list[None] = []
        self.removed: list[None] = []
        hooks = ReceiverHooks(
            flush_now=lambda: self.woken.append(None),
            get_server_version=str,
            on_member_removed=lambda: self.removed.append(None),
            validate_proposal=lambda entry: None if entry.data == b"bad" else entry,
        )
        guard = SimpleNamespace(may_have_go_etcd=False, blocked_peer_ids=set(), may_send=lambda message: True)
        rejections = OverloadRejections(self.clock.seconds)
        dispatcher = rpc.RPCDispatcher(self.clock, self.transport, self.node, TIMEOUT_SECONDS, rejections)
        self.peers = Peers(self.transport, (SELF, CLUSTER), self.cluster, dispatcher)
        self.log_holds = Mock(LogHolds)
        self.snapshots = SnapshotSender(
            self.clock,
            self.transport,
            self.peers,
            self.node,
            self.snapshot_transfer,
            self.log_holds,
            hooks.flush_now,
        )
        records = PeerRecords(
            PeerDirectories(SELF, "0" * 32, {}, self.cluster, lambda peers: succeed(None)),
            PeerOrigins(History(CLUSTER), lambda history: succeed(None)),
            NoteKeeper(MembershipNotes(), lambda notes: succeed(None), self.cluster, self.node, 0),
        )
        self.sender = MessageSender(
            self.transport, self.cluster, self.peers, guard, self.snapshots, records.origins.refused_peer_ids
        )
        self.receiver = PeerReceiver(
            cluster=self.cluster,
            peers=self.peers,
            node=self.node,
            guard=guard,
            records=records,
            snapshot_transfer=self.snapshot_transfer,
            snapshot_sender=self.snapshots,
            hooks=hooks,
        )
        self.ignored_peer_sets = (
            records.origins.refused_peer_ids,
            records.notes.held_peer_ids,
            guard.blocked_peer_ids,
        )
        self.peers.start(self.receiver)

    def change(self, kind: ConfChangeType, member: Member) -> None:
        context = b"" if kind == ConfChangeType.REMOVE_NODE else member.to_conf_change_context()
        self.assertIsNone(self.cluster.apply(ConfChange(0, kind, member.id, context)))


class RaftMessageTests(PeersCase):
    """Sending and receiving raft messages."""

    def test_peer_manager_registers_itself_to_receive_raft_messages_from_the_transport(self) -> None:
        verifyObject(IRaftReceiver, self.receiver)
        self.assertIs(self.receiver, self.transport.receiver)

    def test_transport_peer_urls_follow_membership_changes(self) -> None:
        self.assertEqual({ONE: ("http://2:2380",), TWO: ("http://3:2380",)}, self.transport.peer_urls)
        self.change(ConfChangeType.UPDATE_NODE, Member(ONE, ("http://two:2380",)))
        self.change(ConfChangeType.REMOVE_NODE, Member(TWO, ()))
        self.peers.members_changed()
        self.assertEqual({ONE: ("http://two:2380",)}, self.transport.peer_urls)

    def test_member_updated_to_no_urls_keeps_its_previous_urls(self) -> None:
        self.change(ConfChangeType.UPDATE_NODE, Member(ONE, ()))
        self.peers.members_changed()
        self.assertEqual({ONE: ("http://2:2380",), TWO: ("http://3:2380",)}, self.transport.peer_urls)
        self.change(ConfChangeType.UPDATE_NODE, Member(ONE, ("http://two:2380",)))
        self.peers.members_changed()
        self.assertEqual(("http://two:2380",), self.transport.peer_urls[ONE])

    def test_messages_are_sent_to_unknown_members_but_not_removed_ones(self) -> None:
        """This member may not have applied the addition of an unknown one yet."""
        self.change(ConfChangeType.REMOVE_NODE, Member(TWO, ()))
        self.peers.members_changed()
        messages = [Message(MessageType.HEARTBEAT_RESP, to=to, sender=SELF, term=1) for to in (ONE, 9, TWO)]
        self.sender.send(messages)
        self.assertEqual([ONE, 9], [message.to for message in self.transport.sent])

    def test_received_messages_reach_raft_with_one_flush_per_batch(self) -> None:
        message = Message(MessageType.HEARTBEAT, to=SELF, sender=ONE, term=1)
        self.receiver.receive(message)
        self.assertEqual(([message], 0), (self.node.stepped, len(self.woken)))
        self.receiver.received()
        self.receiver.received()
        self.assertEqual(1, len(self.woken), "once, when all that came was told")
        self.receiver.unreachable(ONE)
        self.assertEqual([ONE], self.node.lost)

    def test_message_addressed_to_another_member_is_dropped(self) -> None:
        self.receiver.receive(Message(MessageType.HEARTBEAT, to=9, sender=ONE, term=1))
        self.assertEqual([], self.node.stepped)

    def test_snapshot_without_data_and_local_thread_messages_are_dropped(self) -> None:
        snapshot = Message(MessageType.SNAP, to=SELF, sender=ONE, term=2, snapshot=Snapshot(5, 1))
        self.receiver.receive(snapshot)
        for thread in (APPEND_THREAD, APPLY_THREAD):
            self.receiver.receive(Message(MessageType.STORAGE_APPLY_RESP, to=SELF, sender=thread, index=99))
        self.assertEqual([], self.node.stepped)

    def test_invalid_entries_are_filtered_from_forwarded_proposals(self) -> None:
        good, bad = Entry(0, 0, b"good"), Entry(0, 0, b"bad")
        for entries, accepted in (((bad,), []), ((good, bad, good), [(good, good)])):
            self.node.stepped.clear()
            self.receiver.receive(Message(MessageType.PROP, to=SELF, sender=ONE, entries=entries))
            self.assertEqual(accepted, [message.entries for message in self.node.stepped])

    def test_large_forwarded_proposal_waits_for_a_heartbeat_and_delays_only_later_proposals(self) -> None:
        large, small = (
            Message(MessageType.PROP, to=SELF, sender=ONE, entries=(Entry(0, 0, bytes(size)),))
            for size in (LARGE_PROPOSAL_BYTES_MIN, 1)
        )
        response = Message(MessageType.HEARTBEAT_RESP, to=SELF, sender=ONE)
        [tick] = self.node.on_tick
        for _ in range(2):
            self.node.stepped.clear()
            for message in (large, small, response):
                self.receiver.receive(message)
            tick()
            self.assertEqual([response], self.node.stepped)
            tick()
            self.assertEqual([response, large, small], self.node.stepped)

    def test_message_forwarded_for_a_removed_member_is_dropped_silently(self) -> None:
        """An error would make the forwarding follower believe that it was removed."""
        self.change(ConfChangeType.REMOVE_NODE, Member(TWO, ()))
        for kind in (MessageType.PROP, MessageType.READ_INDEX, MessageType.TRANSFER_LEADER):
            self.receiver.receive(Message(kind, to=SELF, sender=TWO, entries=(Entry(0, 0, b"good"),)))
        self.assertEqual([], self.node.stepped)

    def test_messages_from_a_removed_member_raise_member_removed(self) -> None:
        """A member that gets this error from a peer stops."""
        self.change(ConfChangeType.REMOVE_NODE, Member(TWO, ()))
        message = Message(MessageType.VOTE, to=SELF, sender=TWO, term=9)
        self.assertRaises(MemberRemovedError, self.receiver.receive, message)
        snapshot = message._replace(type=MessageType.SNAP, snapshot=Snapshot(5, 1))
        self.assertRaises(MemberRemovedError, self.receiver.receive_snapshot, snapshot)
        self.assertEqual([], self.node.stepped)
        self.receiver.removed()
        self.assertEqual(1, len(self.removed))

    def test_stopped_member_ignores_messages_and_rejects_snapshots(self) -> None:
        self.successResultOf(self.peers.stop())
        self.assertTrue(self.transport.stopped)
        self.receiver.receive(Message(MessageType.HEARTBEAT, to=SELF, sender=ONE, term=1))
        self.receiver.unreachable(ONE)
        self.receiver.removed()
        self.assertEqual(([], [], []), (self.node.stepped, self.node.lost, self.removed))
        snapshot = Message(MessageType.SNAP, to=SELF, sender=ONE, term=1, snapshot=Snapshot(5, 1))
        self.assertRaises(StoppedError, self.receiver.receive_snapshot, snapshot)


class SnapshotTests(PeersCase):
    """Sending and receiving database snapshots."""

    message = Message(MessageType.SNAP, to=ONE, sender=SELF, term=2, snapshot=Snapshot(5, 1))

    def test_snapshot_message_is_sent_with_a_fresh_database_snapshot(self) -> None:
        heartbeat = Message(MessageType.HEARTBEAT, to=TWO, sender=SELF, term=2)
        self.sender.send([self.message, heartbeat])
        self.assertEqual(([heartbeat], []), (self.transport.sent, self.transport.snapshots))
        image = FakeImage()
        self.snapshot_transfer.images[0].callback((Snapshot(8, 2), image))
        [(message, sent)] = self.transport.snapshots
        self.assertEqual(self.message._replace(snapshot=Snapshot(8, 2)), message)
        sent.close()
        self.assertEqual(1, image.closed)
        self.receiver.snapshot_sent(ONE, True)
        self.assertEqual([(ONE, True)], self.node.snapshots)

    def test_log_is_held_from_the_start_of_a_transfer_until_it_fails(self) -> None:
        self.sender.send([self.message])
        self.log_holds.begin_snapshot.assert_called_once_with(ONE, self.message.snapshot.index)
        self.snapshot_transfer.images[0].callback((Snapshot(8, 2), FakeImage()))
        self.log_holds.cancel_snapshot.assert_not_called()
        self.receiver.snapshot_sent(ONE, False)
        self.log_holds.cancel_snapshot.assert_called_once_with(ONE)

    def offer_stream(self, response: bytes | Failure) -> None:
        """Begin a transfer over a transport that can carry record streams; the peer gives ``response``."""
        alsoProvides(self.transport, IRecordStreamCarrier)
        self.transport.can_stream_to = lambda member: True
        self.sender.send([self.message])
        self.transport.rpcs[-1][-1].callback(response)

    def test_record_stream_is_sent_only_to_a_member_that_has_just_said_that_it_accepts_one(self) -> None:
        for response, context in (
            (b"later records", b"records 0"),
            (b"", b""),
            (Failure(UnsupportedError()), b""),
        ):
            self.offer_stream(response)
            self.snapshot_transfer.images[-1].callback((Snapshot(8, 2), FakeImage()))
            self.assertEqual(bool(context), self.snapshot_transfer.is_stream)
            self.assertEqual(context, self.transport.snapshots[-1][0].context)
            self.receiver.snapshot_sent(ONE, True)

    def test_silent_member_gets_no_snapshot_in_the_slower_format(self) -> None:
        self.offer_stream(Failure(TimeoutError()))
        self.assertEqual([], self.snapshot_transfer.images)
        self.assertEqual([(ONE, False)], self.node.snapshots)

    def test_record_stream_is_not_sent_once_etcd_has_taken_the_members_place(self) -> None:
        self.offer_stream(b"records")
        self.transport.can_stream_to = lambda member: False
        self.snapshot_transfer.images[-1].callback((Snapshot(8, 2), image := FakeImage()))
        self.assertEqual([], self.transport.snapshots)
        self.assertEqual(1, image.closed)

    def test_snapshot_in_an_unknown_format_is_rejected(self) -> None:
        for context in (b"later 5", b"records", b"records -1", b"records " + b"9" * 5000):
            message = self.message._replace(to=SELF, sender=ONE, context=context)
            self.assertRaises(UnsupportedError, self.receiver.receive_snapshot, message)

    def test_failure_to_create_a_snapshot_is_reported_as_undelivered(self) -> None:
        self.sender.send([self.message])
        self.snapshot_transfer.images[0].errback(BackendError("no"))
        self.assertEqual([(ONE, False)], self.node.snapshots)

    def test_snapshot_for_a_member_removed_meanwhile_is_closed_unsent(self) -> None:
        self.sender.send([self.message])
        self.change(ConfChangeType.REMOVE_NODE, Member(ONE, ()))
        self.peers.members_changed()
        image = FakeImage()
        self.snapshot_transfer.images[0].callback((Snapshot(8, 2), image))
        self.assertEqual(([], 1), (self.transport.snapshots, image.closed))
        self.assertEqual([(ONE, False)], self.node.snapshots)

    def test_snapshot_beyond_the_concurrency_limit_is_reported_as_undelivered(self) -> None:
        self.patch(snapshot_sender, "OUTGOING_SNAPSHOTS_MAX", 2)
        self.sender.send([self.message] * 3)
        self.assertEqual(2, len(self.snapshot_transfer.images))
        for waiting in self.snapshot_transfer.images:
            waiting.callback((Snapshot(8, 2), FakeImage()))
        self.receiver.snapshot_sent(ONE, True)
        self.sender.send([self.message])
        self.assertEqual(3, len(self.snapshot_transfer.images))
        self.clock.advance(0)
        self.assertEqual([(ONE, True), (ONE, False)], self.node.snapshots)

    def test_failed_snapshot_transfers_back_off_until_one_succeeds(self) -> None:
        pauses: list[float] = []
        for _ in range(6):
            begun, sent = self.clock.seconds(), len(self.snapshot_transfer.images)
            while len(self.snapshot_transfer.images) == sent:
                self.sender.send([self.message])
                self.clock.advance(0.125)
            pauses.append(self.clock.seconds() - begun)
            self.snapshot_transfer.images[-1].callback((Snapshot(8, 2), FakeImage()))
            self.receiver.snapshot_sent(ONE, False)
        self.assertEqual([0.125, 0.625, 1.125, 2.125, 4.125, 5.125], pauses)
        self.clock.advance(SNAPSHOT_BACKOFF_SECONDS_MAX)
        self.sender.send([self.message])
        self.snapshot_transfer.images[-1].callback((Snapshot(8, 2), FakeImage()))
        self.receiver.snapshot_sent(ONE, True)
        self.sender.send([self.message])
        self.assertEqual(8, len(self.snapshot_transfer.images))

    def test_snapshot_refused_at_the_concurrency_limit_does_not_let_the_next_one_through(self) -> None:
        self.patch(snapshot_sender, "OUTGOING_SNAPSHOTS_MAX", 1)
        for _ in range(3):
            self.sender.send([self.message])
            self.clock.advance(0)
        self.assertEqual(1, len(self.snapshot_transfer.images))
        self.assertEqual([(ONE, False)] * 2, self.node.snapshots)

    def test_received_snapshot_reaches_raft_only_once_durable(self) -> None:
        message = self.message._replace(to=SELF, sender=ONE)
        self.assertIs(self.receiver.receive_snapshot(message), self.snapshot_transfer.sinks[0])
        self.assertEqual([], self.node.stepped)
        self.snapshot_transfer.sinks[0][1](message)
        self.assertEqual([message], self.node.stepped)


class PeerRPCTests(PeersCase):
    """Peer RPCs between members, and to the leader."""

    def test_peer_rpc_returns_its_handlers_response_or_an_error(self) -> None:
        self.peers.rpc.handlers["echo"] = succeed
        self.assertEqual(b"a", self.successResultOf(self.receiver.answer(ONE, "echo", b"a")))
        self.assertEqual(
            b"b", self.successResultOf(self.peers.rpc.ask(SELF, VERSION_RPC._replace(name="echo"), b"b"))
        )

        def refusing(body: bytes) -> Deferred[bytes]:
            raise LeaseNotFoundError

        self.peers.rpc.handlers["no"] = refusing
        self.failureResultOf(self.receiver.answer(ONE, "no", b""), LeaseNotFoundError)
        self.failureResultOf(self.receiver.answer(ONE, "what", b""), UnsupportedError)
        self.peers.stop()
        self.failureResultOf(self.receiver.answer(ONE, "echo", b""), StoppedError)

    def sender_seen_by_handler(self, peer: int) -> int:
        self.peers.rpc.handlers_with_sender["sender"] = lambda body, sender: succeed(bytes([sender]))
        return self.successResultOf(self.receiver.answer(peer, "sender", b""))[0]

    def test_handler_learns_the_sender_only_if_raft_would_get_its_heartbeat_response(self) -> None:
        for peer_ids in self.ignored_peer_sets:
            peer_ids.add(ONE)
            self.assertEqual([NO_MEMBER, TWO], [self.sender_seen_by_handler(peer) for peer in (ONE, TWO)])
            for peer in (ONE, TWO):
                self.receiver.receive(Message(MessageType.HEARTBEAT_RESP, to=SELF, sender=peer))
            self.assertEqual([TWO], [message.sender for message in self.node.stepped])
            self.node.stepped.clear()
            peer_ids.discard(ONE)

    def test_handler_does_not_learn_a_sender_that_was_removed(self) -> None:
        self.change(ConfChangeType.REMOVE_NODE, Member(ONE, ()))
        self.assertEqual(NO_MEMBER, self.sender_seen_by_handler(ONE))

    def test_handler_learns_no_sender_from_a_transport_that_may_misdeliver_rpcs(self) -> None:
        transport = proxyForInterface(IPeerTransport)(self.transport)
        self.receiver._peers = Peers(transport, (SELF, CLUSTER), self.cluster, self.peers.rpc)
        self.assertEqual(NO_MEMBER, self.sender_seen_by_handler(ONE))

    def test_rpc_to_this_member_itself_has_no_sender(self) -> None:
        self.peers.rpc.handlers_with_sender["sender"] = lambda body, sender: succeed(bytes([sender]))
        response = self.peers.rpc.ask(SELF, VERSION_RPC._replace(name="sender"), b"")
        self.assertEqual(bytes([NO_MEMBER]), self.successResultOf(response))

    def test_leader_rpc_waits_until_a_leader_is_known(self) -> None:
        response = self.peers.rpc.call_leader(TIME_TO_LIVE_RPC, b"7")
        self.clock.pump([0.1] * 5)
        self.assertEqual([], self.transport.rpcs)
        self.node.lead = TWO
        self.clock.advance(0.1)
        [(member, kind, body, _, rpc)] = self.transport.rpcs
        self.assertEqual((TWO, TIME_TO_LIVE_RPC.name, b"7"), (member, kind, body))
        rpc.callback(b"60")
        self.assertEqual(b"60", self.successResultOf(response))

    def test_shutdown_is_announced_to_all_peers_ignoring_errors(self) -> None:
        self.peers.announce_shutdown()
        self.assertEqual({ONE, TWO}, {rpc[0] for rpc in self.transport.rpcs})
        self.transport.rpcs[0][-1].errback(UnsupportedError("this member does not answer 'leaving'"))
        self.transport.rpcs[1][-1].callback(b"")
        self.assertEqual(set(), self.peers.connected(), "not even this member")

    def test_leaving_peer_counts_as_disconnected_until_it_reconnects(self) -> None:
        since = {ONE: 1.0, TWO: 2.0}
        self.patch(self.transport, "active_since", since.get)
        self.assertEqual(b"", self.successResultOf(self.receiver.answer(ONE, SHUTDOWN_NOTICE_RPC.name, b"")))
        self.assertEqual(({SELF, TWO}, 1.0), (self.peers.connected(), self.peers.active_since(ONE)))
        since[ONE] = 3.0
        self.assertEqual({SELF, ONE, TWO}, self.peers.connected())

    def test_leader_rpc_is_retried_only_after_transient_errors(self) -> None:
        self.node.lead = ONE
        response = self.peers.rpc.call_leader(TIME_TO_LIVE_RPC, b"7")
        for number, error in enumerate((NoLeaderError(), NotPrimaryError(), TimeoutError(), StoppedError())):
            self.transport.rpcs[number][-1].errback(error)
            self.assertNoResult(response)
            self.node.lead = TWO
            self.clock.advance(0.1)
        self.assertEqual([ONE, TWO, TWO, TWO, TWO], [rpc[0] for rpc in self.transport.rpcs])
        self.transport.rpcs[-1][-1].errback(LeaseNotFoundError())
        self.failureResultOf(response, LeaseNotFoundError)

    def test_transient_rpc_errors_are_recognized_by_their_message(self) -> None:
        """Only an error's code and message cross the network."""
        self.node.lead = ONE
        response = self.peers.rpc.call_leader(TIME_TO_LIVE_RPC, b"7")
        self.transport.rpcs[0][-1].errback(EtcdError(NoLeaderError.message))
        self.clock.advance(0.1)
        self.assertEqual(2, len(self.transport.rpcs))
        self.transport.rpcs[1][-1].callback(b"")
        self.successResultOf(response)

    def test_at_most_once_rpc_is_not_retried_after_a_timeout(self) -> None:
        self.node.lead = ONE
        response = self.peers.rpc.call_leader(PROMOTE_RPC, b"7")
        self.assertEqual(TIMEOUT_SECONDS, self.transport.rpcs[0][3])
        self.transport.rpcs[0][-1].errback(TimeoutError())
        self.failureResultOf(response, TimeoutError)

    def test_leader_rpc_fails_at_the_request_timeout_without_a_leader(self) -> None:
        response = self.peers.rpc.call_leader(TIME_TO_LIVE_RPC, b"7")
        self.clock.pump([0.1] * 80)
        self.failureResultOf(response, NoLeaderError)

    def test_stop_fails_a_leader_rpc_that_waits_to_retry_and_leaves_no_timer(self) -> None:
        response = self.peers.rpc.call_leader(TIME_TO_LIVE_RPC, b"7")
        self.peers.stop()
        self.failureResultOf(response, StoppedError)
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_leader_rpc_reports_no_leader_rather_than_an_earlier_timeout(self) -> None:
        self.node.lead = ONE
        response = self.peers.rpc.call_leader(TIME_TO_LIVE_RPC, b"7")
        self.transport.rpcs[0][-1].errback(TimeoutError())
        self.node.lead = 0
        self.clock.pump([0.1] * 80)
        self.failureResultOf(response, NoLeaderError)

    def test_decode_uint64_rejects_rpc_payloads_that_are_not_eight_bytes(self) -> None:
        self.assertEqual(258, rpc.decode_uint64(b"\0\0\0\0\0\0\1\2"))
        for data in (b"", b"\1", bytes(7), bytes(9), bytes(1 << 20)):
            self.assertRaises(BadAnswerError, rpc.decode_uint64, data)

    def test_leader_rpcs_beyond_the_limit_fail_with_too_many_requests(self) -> None:
        self.patch(rpc, "LEADER_RPCS_IN_FLIGHT_MAX", 2)
        waiting = [self.peers.rpc.call_leader(TIME_TO_LIVE_RPC, b"7") for _ in range(2)]
        self.failureResultOf(self.peers.rpc.call_leader(TIME_TO_LIVE_RPC, b"7"), TooManyRequestsError)
        self.assertEqual({"leader_queries": 1}, self.peers.rpc.overload_rejections.counts)
        self.peers.stop()
        self.clock.advance(0.1)
        for response in waiting:
            self.failureResultOf(response, StoppedError)

    def test_leader_handles_its_own_rpc_without_the_transport(self) -> None:
        self.node.lead = SELF
        self.peers.rpc.handlers[TIME_TO_LIVE_RPC.name] = lambda body: fail(LeaseNotFoundError())
        self.failureResultOf(self.peers.rpc.call_leader(TIME_TO_LIVE_RPC, b"7"), LeaseNotFoundError)
        self.assertEqual([], self.transport.rpcs)
