"""
Conformance suite for `IPeerTransport`, which carries Raft messages, peer RPCs and snapshots.

Mix it into a trial test case and implement the methods that create transports and inject faults::

    from twisted.trial.unittest import SynchronousTestCase
    from twistedetcd.testing.peertransport import PeerTransportKit

    class MyTransportTests(PeerTransportKit, SynchronousTestCase):
        def make(self, member): ...
        def urls(self, member): ...
        def advance(self, seconds): ...
        def disconnect(self, one, other): ...
        def reconnect(self, one, other): ...
        def stall(self, member): ...
        def go_on(self, member): ...

If your factory provides `twistedetcd.interfaces.IPeerNetworkFactory`, also implement
`PeerTransportKit.make_peer_network`.

The suite never sleeps.  It calls `PeerTransportKit.advance`, which must advance the simulated clock and
deliver pending bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.protocol import Factory, Protocol
from zope.interface.verify import verifyObject

from twistedetcd.errors import Code, EtcdError, MemberError, MemberRemovedError, TimeoutError
from twistedetcd.interfaces import IImage, IImageSink, IPeerTransport, IRaftReceiver, IRecipientChecker
from twistedetcd.raft.types import ConfState, Entry, Message, MessageType, Snapshot
from twistedetcd.testing.binary import BINARY
from twistedetcd.testing.receiver import FakeDBSnapshot, RecordingReceiver, RecordingSink

if TYPE_CHECKING:
    from twisted.trial.unittest import SynchronousTestCase as _TestCaseBase

    from twistedetcd.peers.port import PeerNetwork
else:
    _TestCaseBase = object  # keeps trial from collecting the suite itself

__all__ = [
    "CLUSTER_ID",
    "FLOOD_MESSAGE_BYTES",
    "FLOOD_MESSAGE_COUNT",
    "ONE",
    "STEP_SECONDS",
    "THREE",
    "TWO",
    "WAIT_TIMEOUT_SECONDS",
    "PeerTransportKit",
]

ONE, TWO, THREE = 0x1111, 0xFFFF_FFFF_FFFF_2222, 0x3333
CLUSTER_ID = 0xFFFF_0000_FFFF_0001
STEP_SECONDS = 0.05
"""Simulated time between two polls of a condition."""
WAIT_TIMEOUT_SECONDS = 60.0
"""Simulated time after which waiting for a condition fails the test."""
FLOOD_MESSAGE_COUNT = 10_000
"""More messages of `FLOOD_MESSAGE_BYTES` each than a transport may buffer."""
FLOOD_MESSAGE_BYTES = 4096


class PeerTransportKit(_TestCaseBase):
    """
    Test case mixin that verifies an `IPeerTransport` implementation.

    Attributes:
        one, two: Two members' transports, started, and connected as each other's peers.
        at_one, at_two: Their receivers.
        closed_seconds: Time within which a stopped peer must be reported as inactive.
    """

    closed_seconds = WAIT_TIMEOUT_SECONDS

    def setUp(self) -> None:
        self.later: list[Callable[[], None]] = []
        self.one, self.two = self.make(ONE), self.make(TWO)
        self.at_one, self.at_two = RecordingReceiver(ONE, CLUSTER_ID), RecordingReceiver(TWO, CLUSTER_ID)
        self.one.add_peer(TWO, self.urls(TWO))
        self.two.add_peer(ONE, self.urls(ONE))
        self.one.start(self.at_one)
        self.two.start(self.at_two)
        # Messages may be dropped until both sides are connected.
        self.until(lambda: None not in (self.one.active_since(TWO), self.two.active_since(ONE)))

    def tearDown(self) -> None:
        for transport in (self.one, self.two):
            self.wait_for(transport.stop())

    # To be defined by your test case.

    def make(self, member: int) -> IPeerTransport:
        """Return a new transport for a member, not started."""
        raise NotImplementedError

    def urls(self, member: int) -> Sequence[str]:
        """Return the URLs of a member, whether it is started or not."""
        raise NotImplementedError

    def advance(self, seconds: float) -> None:
        """Advance simulated time and deliver pending bytes."""
        raise NotImplementedError

    def disconnect(self, one: int, other: int) -> None:
        """Break all connections between two members, and allow none until `reconnect`."""
        raise NotImplementedError

    def reconnect(self, one: int, other: int) -> None:
        """Allow connections between two members again."""
        raise NotImplementedError

    def stall(self, member: int) -> None:
        """Stop a member from reading until `go_on`, keeping its connections open."""
        raise NotImplementedError

    def go_on(self, member: int) -> None:
        """Let a stalled member resume reading."""
        raise NotImplementedError

    def make_peer_network(self, member: int) -> PeerNetwork | None:
        """Return the factory's ``network`` for a member, if the factory provides that method."""
        return None

    # Helpers.

    def until(self, so: Callable[[], object], what: str = "", seconds: float = WAIT_TIMEOUT_SECONDS) -> None:
        """Advance time until ``so()`` is true; fail the test after ``seconds``."""
        passed = 0.0
        while not so():
            if passed > seconds:
                self.fail(f"timed out waiting for {what or so}")
            self.advance(STEP_SECONDS)
            passed += STEP_SECONDS

    def wait_for(self, done: Deferred[Any]) -> Any:
        """Return the result of a Deferred, or raise its exception."""
        results: list[Any] = []
        done.addBoth(results.append)
        self.until(lambda: results, "a Deferred")
        if hasattr(results[0], "raiseException"):
            results[0].raiseException()
        return results[0]

    def append(self, number: int, size: int = 100) -> Message:
        """Return a test MsgApp from member ``ONE`` to ``TWO``, whose entries start at index ``number``."""
        entries = (Entry(3, number, bytes(size)), Entry(3, number + 1, b"x", 1))
        return Message(MessageType.APP, TWO, ONE, 3, 2, number - 1, entries, number)

    def snapshot(self) -> Message:
        """Return a test Raft snapshot message from member ``ONE`` to member ``TWO``."""
        snapshot = Snapshot(7, 3, ConfState(voters=(ONE, TWO)))
        return Message(MessageType.SNAP, TWO, ONE, 3, snapshot=snapshot)

    def send_snapshot(self, pieces: Sequence[bytes], half_way: Callable[[], object] = int) -> FakeDBSnapshot:
        """Start sending a database snapshot from transport ``one`` to transport ``two``."""
        image = FakeDBSnapshot(pieces, half_way)
        self.one.send_snapshot(self.snapshot(), image)
        return image

    def not_delivered(self, image: FakeDBSnapshot) -> None:
        """Assert that exactly one failed delivery is reported and that the snapshot is closed once."""
        self.until(lambda: self.at_one.reports, "a report")
        self.advance(1.0)
        self.assertEqual([(TWO, False)], self.at_one.reports)
        self.assertEqual(1, image.closed)

    # Messages.

    def test_contract(self) -> None:
        """The transport must provide `IPeerTransport`."""
        verifyObject(IPeerTransport, self.one)
        verifyObject(IRaftReceiver, self.at_one)
        verifyObject(IImage, FakeDBSnapshot([]))
        verifyObject(IImageSink, RecordingSink(self.at_one, self.snapshot()))

    def test_peer_network(self) -> None:
        """Without a transport, a member must be able to dial a running peer, and to listen on its URLs."""
        dialer, listener = self.make_peer_network(ONE), self.make_peer_network(THREE)
        if dialer is None or listener is None:
            return
        ports = listener.listen(Factory.forProtocol(Protocol))
        for url in (*self.urls(TWO), *self.urls(THREE)):
            self.wait_for(
                dialer.endpoint(url).connect(Factory.forProtocol(Protocol))
            ).transport.loseConnection()
        self.advance(STEP_SECONDS)
        for port in ports:
            self.wait_for(maybeDeferred(port.stopListening))

    def test_order(self) -> None:
        """Messages must arrive unchanged, once, and in order."""
        sent = [self.append(number) for number in range(1, 200)]
        for start in range(0, len(sent), 10):
            self.one.send(sent[start : start + 10])
        self.until(lambda: len(self.at_two.messages) >= len(sent))
        self.advance(1.0)
        self.assertEqual(sent, self.at_two.messages)
        self.assertTrue(0 < self.at_two.batches <= len(sent))
        self.assertEqual([], self.at_one.lost)

    def test_every_field_travels(self) -> None:
        """Every field of a message must arrive, and no object may be shared with the sender."""
        sent = Message(
            MessageType.READ_INDEX_RESP, TWO, ONE, 9, 8, 7, (Entry(1, 2, b"x"),), 6, None, True, 5, b"c", 4
        )
        self.one.send([sent])
        self.until(lambda: self.at_two.messages)
        self.assertEqual([sent], self.at_two.messages)
        self.assertIsNot(sent.entries[0], self.at_two.messages[0].entries[0])

    def test_binary_data(self) -> None:
        """Entries, contexts, the bodies of RPCs and snapshots are arbitrary bytes."""
        sent = [
            self.append(1)._replace(entries=(Entry(3, 1, BINARY),)),
            Message(MessageType.HEARTBEAT, TWO, ONE, 3, context=BINARY),
        ]
        self.one.send(sent)
        self.until(lambda: len(self.at_two.messages) >= len(sent))
        self.assertCountEqual(sent, self.at_two.messages)
        self.at_two.answers = lambda sender, kind, body: succeed(body * 2)
        self.assertEqual(BINARY * 2, self.wait_for(self.one.ask(TWO, "word", BINARY, 5.0)))
        self.send_snapshot([BINARY])
        self.until(lambda: self.at_one.reports, "a report")
        self.assertEqual([BINARY], [sink.data for sink in self.at_two.sinks])

    def test_never_from_within(self) -> None:
        """A transport must never call a receiver synchronously from one of its own methods."""
        self.one.send([self.append(1)])
        self.assertEqual([], self.at_two.messages)
        self.send_snapshot([b"x"])
        self.assertEqual([], self.at_two.sinks)
        rpc = self.one.ask(TWO, "word", b"", 5.0)
        self.assertNoResult(rpc)
        self.wait_for(rpc)

    def test_heartbeats_overtake(self) -> None:
        """Heartbeats and votes must not wait for the appends before them."""
        self.stall(TWO)
        self.one.send([self.append(number, 100_000) for number in range(1, 40)])
        urgent = [
            Message(kind, TWO, ONE, 3)
            for kind in (MessageType.HEARTBEAT, MessageType.VOTE, MessageType.PRE_VOTE_RESP)
        ]
        self.one.send(urgent)
        self.go_on(TWO)
        self.until(lambda: len(self.at_two.messages) == 42)
        types = [message.type for message in self.at_two.messages]
        last = max(types.index(message.type) for message in urgent)
        self.assertIn(MessageType.APP, types[last:])

    def test_bounded(self) -> None:
        """The queue to a stalled peer is bounded: overflow is dropped and the peer reported unreachable."""
        self.stall(TWO)
        message = self.append(1, FLOOD_MESSAGE_BYTES)
        for _ in range(FLOOD_MESSAGE_COUNT // 100):
            self.one.send([message] * 100)
            self.advance(0.001)
        self.until(lambda: TWO in self.at_one.lost)
        self.go_on(TWO)
        self.advance(5.0)
        self.assertLess(len(self.at_two.messages), FLOOD_MESSAGE_COUNT)
        before = len(self.at_two.messages)
        self.one.send([self.append(2)])
        self.until(lambda: len(self.at_two.messages) > before)

    def test_unreachable(self) -> None:
        """A disconnected peer must be reported unreachable, and receive messages after it reconnects."""
        self.disconnect(ONE, TWO)
        self.one.send([self.append(1)])
        self.until(lambda: self.at_one.lost)
        self.assertEqual(TWO, self.at_one.lost[0])
        self.reconnect(ONE, TWO)
        self.advance(5.0)
        arrived = self.at_two.messages

        def send_again() -> bool:
            self.one.send([self.append(2)])
            return bool(arrived)

        self.until(send_again)
        self.assertEqual([2], sorted({message.entries[0].index for message in arrived}))

    def test_strangers(self) -> None:
        """Messages to an unknown member must be dropped without affecting the rest of the batch."""
        self.one.send([self.append(1)._replace(to=0x9999), self.append(2)])
        self.until(lambda: self.at_two.messages)
        self.assertEqual([self.append(2)], self.at_two.messages)

    # Peers.

    def test_removed(self) -> None:
        """A removed peer must get no messages until it is added again."""
        self.one.remove_peer(TWO)
        self.one.send([self.append(1)])
        self.advance(2.0)
        self.assertEqual([], self.at_two.messages)
        self.assertIsNone(self.one.active_since(TWO))
        self.one.add_peer(TWO, self.urls(TWO))

        def send_again() -> bool:
            self.one.send([self.append(2)])
            return bool(self.at_two.messages)

        self.until(send_again)
        self.assertEqual(self.append(2), self.at_two.messages[0])

    def test_sender_was_removed(self) -> None:
        """A sender must be notified of its removal if the receiver raises `MemberRemovedError`."""

        def refuse(message: Message) -> None:
            raise MemberRemovedError

        self.at_two.on_message = refuse
        self.two.remove_peer(ONE)
        self.one.send([self.append(1)])
        self.until(lambda: self.at_one.removals)
        self.assertEqual(0, self.at_two.removals)

    def test_removed_while_away(self) -> None:
        """A member removed while offline must be notified when it connects, even if it sends nothing."""
        removed = self.make(THREE)
        self.addCleanup(lambda: self.wait_for(removed.stop()))
        at_three = RecordingReceiver(THREE, CLUSTER_ID)
        self.at_one.removed_members.add(THREE)
        removed.add_peer(ONE, self.urls(ONE))
        removed.start(at_three)
        self.until(lambda: at_three.removals)
        self.assertEqual((0, 0), (self.at_one.removals, self.at_two.removals))

    def test_other_clusters(self) -> None:
        """Members of different clusters must not exchange messages."""
        other = self.make(THREE)
        self.addCleanup(lambda: self.wait_for(other.stop()))
        at_three = RecordingReceiver(THREE, CLUSTER_ID + 1)
        self.one.add_peer(THREE, self.urls(THREE))
        other.add_peer(ONE, self.urls(ONE))
        other.start(at_three)
        for _ in range(20):
            self.one.send([self.append(1)._replace(to=THREE)])
            other.send([Message(MessageType.APP_RESP, ONE, THREE, 3)])
            self.advance(0.5)
        self.assertEqual(([], []), (at_three.messages, self.at_one.messages))
        self.assertIsNone(self.one.active_since(THREE))

    def test_answer_to_a_stranger(self) -> None:
        """A joining member must be able to reply to a sender that it has not added as a peer."""
        joining = self.make(THREE)
        self.addCleanup(lambda: self.wait_for(joining.stop()))
        at_three = RecordingReceiver(THREE, CLUSTER_ID)
        reply = Message(MessageType.APP_RESP, ONE, THREE, 3)
        at_three.on_message = lambda message: self.later.append(lambda: joining.send([reply]))
        joining.start(at_three)
        self.one.add_peer(THREE, self.urls(THREE))

        def has_reply_arrived() -> bool:
            self.one.send([self.append(1)._replace(to=THREE)])
            while self.later:
                self.later.pop()()
            return reply in self.at_one.messages

        self.until(has_reply_arrived)

    def test_added_twice(self) -> None:
        """Adding a peer again with the same URLs must change nothing."""
        self.one.add_peer(TWO, self.urls(TWO))
        self.one.send([self.append(1)])
        self.until(lambda: self.at_two.messages)
        self.advance(1.0)
        self.assertEqual([self.append(1)], self.at_two.messages)

    def test_moves(self) -> None:
        """A peer with new URLs must stay connected on the old ones until the new ones can be reached."""
        since = self.one.active_since(TWO)
        self.one.add_peer(TWO, self.urls(0x9999))
        self.one.send([self.append(1)])
        self.until(lambda: self.at_two.messages)
        self.advance(5.0)
        self.one.send([self.append(2)])
        self.until(lambda: len(self.at_two.messages) == 2)
        self.assertEqual(since, self.one.active_since(TWO))
        self.one.add_peer(TWO, self.urls(TWO))
        self.advance(2.0)
        self.one.send([self.append(3)])
        self.until(lambda: len(self.at_two.messages) == 3)
        self.assertEqual(since, self.one.active_since(TWO))

    def test_new_urls_are_used(self) -> None:
        """A peer that its old URLs do not reach must be reached on its new ones."""
        moved = self.make(THREE)
        self.addCleanup(lambda: self.wait_for(moved.stop()))
        at_three = RecordingReceiver(THREE, CLUSTER_ID)
        moved.start(at_three)
        # Both sides begin with wrong URLs, because either of them may be the one that dials.
        self.one.add_peer(THREE, self.urls(0x9999))
        moved.add_peer(ONE, self.urls(0x9999))
        self.advance(1.0)
        self.one.add_peer(THREE, self.urls(THREE))
        moved.add_peer(ONE, self.urls(ONE))

        def has_message_arrived() -> bool:
            self.one.send([self.append(1)._replace(to=THREE)])
            return bool(at_three.messages)

        self.until(has_message_arrived, "a message on the new URLs")

    def test_active_since(self) -> None:
        """`IPeerTransport.active_since` must return when a peer connected, or ``None`` if it is inactive."""
        self.assertIsNone(self.one.active_since(0x9999))
        self.until(lambda: self.one.active_since(TWO) is not None)
        since = self.one.active_since(TWO)
        self.advance(10.0)
        self.assertEqual(since, self.one.active_since(TWO))
        self.disconnect(ONE, TWO)
        self.until(lambda: self.one.active_since(TWO) is None)
        self.reconnect(ONE, TWO)
        self.until(lambda: self.one.active_since(TWO) is not None)
        again = self.one.active_since(TWO)
        assert since is not None and again is not None
        self.assertGreater(again, since)

    def test_closed(self) -> None:
        """A stopped peer must become inactive, and get a later ``active_since`` time when it restarts."""
        before = self.one.active_since(TWO)
        assert before is not None
        self.wait_for(self.two.stop())
        self.until(lambda: self.one.active_since(TWO) is None, "closed", self.closed_seconds)
        self.two = self.make(TWO)
        self.two.add_peer(ONE, self.urls(ONE))
        self.two.start(self.at_two)
        self.until(lambda: self.one.active_since(TWO) is not None)
        again = self.one.active_since(TWO)
        assert again is not None
        self.assertGreater(again, before)

    # Peer RPCs.

    def test_answered(self) -> None:
        """Each RPC must reach the peer and get its own response."""
        self.at_two.answers = lambda sender, kind, body: succeed(b"%x %s " % (sender, kind.encode()) + body)
        first, second = self.one.ask(TWO, "a", b"x", 5.0), self.one.ask(TWO, "b", b"\0" * 10, 5.0)
        self.assertEqual(b"1111 b " + b"\0" * 10, self.wait_for(second))
        self.assertEqual(b"1111 a x", self.wait_for(first))

    def test_answered_later(self) -> None:
        """A slow RPC must not delay the responses to other RPCs."""
        late: Deferred[bytes] = Deferred()
        self.at_two.answers = lambda sender, kind, body: late if kind == "slow" else succeed(b"")
        slow = self.one.ask(TWO, "slow", b"", 50.0)
        self.wait_for(self.one.ask(TWO, "fast", b"", 5.0))
        self.assertNoResult(slow)
        late.callback(b"at last")
        self.assertEqual(b"at last", self.wait_for(slow))

    def test_refused(self) -> None:
        """An RPC error must keep its code and text, whether the handler fails synchronously or later."""
        error = EtcdError("etcdserver: no")
        error.code = Code.NOT_FOUND
        later: Deferred[bytes] = Deferred()

        def refuse(sender: int, kind: str, body: bytes) -> Deferred[bytes]:
            if kind == "now":
                raise error
            return later

        self.at_two.answers = refuse
        now, then = self.one.ask(TWO, "now", b"", 5.0), self.one.ask(TWO, "later", b"", 5.0)
        later.errback(error)
        for rpc in (now, then):
            raised = self.assertRaises(EtcdError, self.wait_for, rpc)
            self.assertEqual((Code.NOT_FOUND, "etcdserver: no"), (raised.code, raised.message))

    def test_no_answer(self) -> None:
        """An RPC with no response must fail with `TimeoutError`; a late response is ignored."""
        late: Deferred[bytes] = Deferred()
        self.at_two.answers = lambda sender, kind, body: late
        rpc = self.one.ask(TWO, "word", b"", 2.0)
        self.advance(1.0)
        self.assertNoResult(rpc)
        self.assertRaises(TimeoutError, self.wait_for, rpc)
        late.callback(b"late")
        self.advance(1.0)
        self.disconnect(ONE, TWO)
        self.assertRaises(TimeoutError, self.wait_for, self.one.ask(TWO, "word", b"", 2.0))
        self.assertRaises(TimeoutError, self.wait_for, self.one.ask(0x9999, "word", b"", 2.0))

    def test_rpc_reaches_only_its_recipient(self) -> None:
        """An `IRecipientChecker` must not pass an RPC to a member that has taken over the recipient's URL."""
        if not IRecipientChecker.providedBy(self.one):
            return
        three = self.make(THREE)
        three.add_peer(ONE, self.urls(ONE))
        three.start(RecordingReceiver(THREE, CLUSTER_ID))
        self.one.add_peer(THREE, self.urls(THREE))
        self.until(lambda: self.one.active_since(THREE) is not None)
        self.wait_for(three.stop())
        self.at_two.answers = lambda sender, kind, body: succeed(b"from another member")
        self.one.add_peer(THREE, self.urls(TWO))
        self.advance(5.0)
        self.assertRaises(EtcdError, self.wait_for, self.one.ask(THREE, "word", b"", 2.0))

    # Snapshots.

    def test_snapshot(self) -> None:
        """A snapshot must arrive intact with its Raft message, and be reported to the sender once."""
        pieces = [bytes([number]) * 10_000 for number in range(30)]
        image = self.send_snapshot(pieces)
        self.until(lambda: self.at_one.reports)
        self.advance(1.0)
        [sink] = self.at_two.sinks
        self.assertEqual((self.snapshot(), b"".join(pieces)), (sink.message, sink.data))
        self.assertEqual(["finish"], sink.ends)
        self.assertEqual([(TWO, True)], self.at_one.reports)
        self.assertEqual(1, image.closed)
        self.assertEqual([], self.at_two.messages)

    def test_snapshot_is_durable_when_delivered(self) -> None:
        """A snapshot must not be reported as delivered before `IImageSink.finish` has succeeded."""
        done = self.at_two.finished = Deferred()
        self.send_snapshot([b"x"])
        self.until(lambda: self.at_two.sinks and self.at_two.sinks[0].ends)
        self.advance(1.0)
        self.assertEqual([], self.at_one.reports)
        done.callback(None)
        self.until(lambda: self.at_one.reports)
        self.assertEqual([(TWO, True)], self.at_one.reports)

    def test_messages_pass_a_snapshot(self) -> None:
        """Raft messages must not queue behind a snapshot transfer."""
        ended: list[list[str]] = []
        self.at_two.on_message = lambda message: ended.append(list(self.at_two.sinks[0].ends))
        self.send_snapshot([bytes(1000)] * 200, lambda: self.one.send([self.append(1)]))
        self.until(lambda: self.at_one.reports)
        self.assertEqual([[]], ended)

    def test_snapshot_refused(self) -> None:
        """A snapshot that the receiver refuses must be reported as not delivered."""
        for refusal in (EtcdError("no"), OSError(28, "full")):
            self.at_two.refusal = refusal
            self.not_delivered(self.send_snapshot([b"x"]))
            self.at_one.reports.clear()

    def test_snapshot_of_no_use(self) -> None:
        """If `IImageSink.write` raises, the snapshot is not delivered; the sink must not be called again."""
        self.at_two.write_error = MemberError("damaged")
        self.not_delivered(self.send_snapshot([b"x"] * 100))
        self.assertEqual([], self.at_two.sinks[0].ends)

    def test_snapshot_not_finished(self) -> None:
        """If `IImageSink.finish` fails, the snapshot must be reported as not delivered."""
        failing = self.at_two.finished = Deferred()
        image = self.send_snapshot([b"x"] * 10)
        self.until(lambda: self.at_two.sinks and self.at_two.sinks[0].ends)
        failing.errback(OSError(28, "full"))
        self.not_delivered(image)
        self.assertEqual(["finish"], self.at_two.sinks[0].ends)

    def test_snapshot_that_cannot_be_read(self) -> None:
        """A read error on the sender must fail the snapshot transfer and abort the receiver's sink."""
        self.not_delivered(self.send_snapshot([b"x"] * 10, self._raise_read_error))
        self.until(lambda: self.at_two.sinks[0].ends)
        self.assertEqual(["abort"], self.at_two.sinks[0].ends)

    def _raise_read_error(self) -> None:
        raise OSError(5, "cannot be read")

    def test_snapshot_cut_off(self) -> None:
        """When the network breaks, the sink must be aborted; the next snapshot gets a new sink."""
        image = self.send_snapshot([bytes(1000)] * 200, lambda: self.disconnect(ONE, TWO))
        self.not_delivered(image)
        self.until(lambda: self.at_two.sinks[0].ends)
        self.assertEqual(["abort"], self.at_two.sinks[0].ends)
        self.reconnect(ONE, TWO)
        self.until(lambda: self.one.active_since(TWO) is not None)
        self.send_snapshot([b"again"])
        self.until(lambda: len(self.at_one.reports) == 2)
        self.assertEqual([(TWO, False), (TWO, True)], self.at_one.reports)
        self.assertEqual(b"again", self.at_two.sinks[1].data)

    def test_snapshot_for_nobody_there(self) -> None:
        """A snapshot for a peer that cannot be reached must be reported as not delivered."""
        self.disconnect(ONE, TWO)
        self.not_delivered(self.send_snapshot([b"x"]))

    def test_snapshot_for_a_stranger(self) -> None:
        """A snapshot for an unknown member must be reported as not delivered."""
        image = FakeDBSnapshot([b"x"])
        self.one.send_snapshot(self.snapshot()._replace(to=0x9999), image)
        self.until(lambda: self.at_one.reports)
        self.assertEqual(([(0x9999, False)], 1), (self.at_one.reports, image.closed))

    # Stopping.

    def test_stop(self) -> None:
        """`IPeerTransport.stop` must fail pending RPCs, close snapshots and stop message delivery."""
        self.at_two.answers = lambda sender, kind, body: Deferred()
        self.at_two.finished = Deferred()
        rpc = self.one.ask(TWO, "word", b"", 1000.0)
        image = self.send_snapshot([b"x"])
        self.until(lambda: self.at_two.sinks and self.at_two.sinks[0].ends)
        self.wait_for(self.one.stop())
        self.failureResultOf(rpc, EtcdError)
        self.two.send([self.append(1)._replace(to=ONE, sender=TWO)])
        self.one.send([self.append(1)])
        self.advance(2.0)
        self.assertEqual(([], []), (self.at_one.messages, self.at_two.messages))
        self.assertEqual(1, image.closed)
        self.wait_for(self.one.stop())
