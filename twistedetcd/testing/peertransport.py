"""
Conformance suite for `IPeerTransport`, which carries Raft messages, peer RPCs and snapshots.

Mix it into a trial test case, and name your factory::

    from twisted.trial.unittest import SynchronousTestCase
    from twistedetcd.testing.peertransport import PeerTransportKit

    class MyTransportTests(PeerTransportKit, SynchronousTestCase):
        factory = MyFactory()

The suite opens each transport with a member's `twistedetcd.config.Config`, whose peer URL is
``http://127.0.0.1:PORT``, and with a simulated reactor.  That reactor has ``seconds``, ``callLater``,
``listenTCP``, ``connectTCP``, ``listenUNIX`` and ``connectUNIX``, and works with Twisted's endpoints for
them.  It has no threads, datagrams, file descriptors or half-closed connections.  Its partitions are silent:
a connection stays open and carries nothing, so your transport needs a timeout to notice.  Give that reactor
to whatever would otherwise use the global one, such as the ``clock`` of a ``LoopingCall``.

If your transport needs anything else, bring your own network.  Instead of setting ``factory``, override
`PeerTransportKit.make`, ``urls``, ``advance``, ``disconnect``, ``reconnect``, ``stall``, ``go_on`` and
``make_peer_network``.  The suite never sleeps.  It calls `PeerTransportKit.advance`, which must advance the
simulated clock and deliver pending bytes.

A failure names its rule.  The test of an optional capability skips if the transport does not use the
capability at all, and fails if the transport uses it wrongly.  **Read the reason of each skip:** it says what
your users will lack.

Neither this suite nor ``PluginKit`` checks authentication, encryption or malformed input.  Their only network
faults are partitions and stalls.  They also do not check a peer with several URLs, messages of the largest
size, the memory that a snapshot transfer needs, or that ``send`` reports a dropped message only after it has
returned.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any
from unittest import SkipTest

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.error import ConnectError
from twisted.internet.protocol import Factory, Protocol
from zope.interface.verify import verifyObject

from twistedetcd.errors import Code, EtcdError, MemberError, MemberRemovedError, TimeoutError
from twistedetcd.interfaces import (
    IDirectoryChecker,
    IHTTPCarrier,
    IImage,
    IImageSink,
    IOriginChecker,
    IPeerTransport,
    IRaftReceiver,
    IRecipientChecker,
    PeerNetwork,
)
from twistedetcd.raft.types import ConfState, Entry, Message, MessageType, Snapshot
from twistedetcd.testing.binary import BINARY
from twistedetcd.testing.receiver import CheckingReceiver, FakeDBSnapshot, RecordingReceiver, RecordingSink
from twistedetcd.testing.rules import names_rules, optional
from twistedetcd.testing.transport_host import SimulatedTCPNetwork, TransportHost

if TYPE_CHECKING:
    from twisted.trial.unittest import SynchronousTestCase as _TestCaseBase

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

_RPC_REQUEST_BYTES_MAX = 32 * 1024
"""What `IPeerTransport.ask` must carry.  A former leader sends its lease deadlines in such requests."""
_REFUSAL_SECONDS = 10
"""Simulated time for which a refused member tries to reach its peer."""
_UNBUFFERED_CHUNKS = (bytes(10_000),) * 100
"""Half of this exceeds a sender's usual buffers, so the receiver usually has a sink by then."""
_CANNOT_JOIN = "no member can join the cluster, and the cluster cannot manage itself"


class _Recorder(Protocol):
    """Stands in for an HTTP client or server."""

    transport: Any
    data = b""

    def dataReceived(self, data: bytes) -> None:
        self.data += data


@names_rules
class PeerTransportKit(_TestCaseBase):
    """
    Test case mixin that verifies an `IPeerTransport` implementation.

    Attributes:
        factory: Your `twistedetcd.interfaces.IPeerTransportFactory`.
        options: The parsed options to pass to the factory, if it needs any.
        one, two: Two members' transports, started, and connected as each other's peers.
        at_one, at_two: Their receivers.
        closed_seconds: Time within which a stopped peer must be reported as inactive.
    """

    # These two have no default here, which would hide an attribute of a test case's later base class.
    factory: Any
    options: Mapping[str, Any]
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
        self.until(
            lambda: None not in (self.one.active_since(TWO), self.two.active_since(ONE)),
            "two peers to be active: after add_peer and start, they must connect without a message to send",
        )

    def tearDown(self) -> None:
        for transport in (self.one, self.two):
            self.__stop(transport)

    # The network.  Override all of these methods to bring your own.

    # Private names have two underscores, so that none can collide with a name in an existing test case.
    @cached_property
    def __host(self) -> TransportHost:
        if not hasattr(self, "factory"):
            raise NotImplementedError("set the attribute factory, or override the methods of the network")
        return TransportHost(self.factory, getattr(self, "options", {}))

    def make(self, member: int) -> IPeerTransport:
        """Return a new transport for a member, not started."""
        return self.__host.open(member)

    def urls(self, member: int) -> Sequence[str]:
        """Return the URLs of a member, whether it is started or not."""
        return (self.__host.url(member),)

    def advance(self, seconds: float) -> None:
        """Advance simulated time and deliver pending bytes."""
        self.__host.network.clock.advance(seconds)

    def disconnect(self, one: int, other: int) -> None:
        """Break all connections between two members, and allow none until `reconnect`."""
        self.__host.network.cut(one, other)

    def reconnect(self, one: int, other: int) -> None:
        """Allow connections between two members again."""
        self.__host.mend(one, other)

    def stall(self, member: int) -> None:
        """Stop a member from reading until `go_on`, keeping its connections open."""
        self.__host.network.stall(member)

    def go_on(self, member: int) -> None:
        """Let a stalled member resume reading."""
        self.__host.network.unstall(member)

    def make_peer_network(self, member: int) -> PeerNetwork | None:
        """
        Return the means by which a member without a transport dials and listens on peer URLs.

        See `twistedetcd.interfaces.IPeerNetworkFactory`.  With ``None``, the tests that need it are skipped.
        """
        # A test case may also replace the method with an attribute, such as its clock's ``advance``.
        is_simulated = getattr(self.advance, "__func__", None) is PeerTransportKit.advance
        return self.__host.peer_network(member) if is_simulated else None

    # Helpers.

    def until(self, so: Callable[[], object], what: str = "", seconds: float = WAIT_TIMEOUT_SECONDS) -> None:
        """Advance time until ``so()`` is true; fail the test after ``seconds``."""
        passed = 0.0
        while not so():
            if passed > seconds:
                self.fail(f"timed out waiting for {what or 'a condition'}")
            self.advance(STEP_SECONDS)
            passed += STEP_SECONDS

    def wait_for(self, done: Deferred[Any]) -> Any:
        """Return the result of a Deferred, or raise its exception."""
        results: list[Any] = []
        done.addBoth(results.append)
        self.until(lambda: results, "a Deferred to fire")
        if hasattr(results[0], "raiseException"):
            results[0].raiseException()
        return results[0]

    def __stop(self, transport: IPeerTransport) -> None:
        try:
            self.wait_for(transport.stop())
        except self.failureException as error:
            self.fail(f"{error}: stop() must close every connection, even to a silent peer")

    def __restart(self, receiver: RecordingReceiver, http: Factory | None = None) -> None:
        """Replace the transport and the receiver of member ``ONE`` or ``TWO``."""
        member = receiver.member_id
        self.__stop(self.one if member == ONE else self.two)
        transport: Any = self.make(member)
        if member == ONE:
            self.one, self.at_one, peer = transport, receiver, TWO
        else:
            self.two, self.at_two, peer = transport, receiver, ONE
        if http is not None:
            transport.http = http
        transport.add_peer(peer, self.urls(peer))
        transport.start(receiver)

    def __dial(self, network: PeerNetwork, url: str) -> _Recorder:
        try:
            dialing = network.endpoint(url).connect(Factory.forProtocol(_Recorder))
            connection: _Recorder = self.wait_for(dialing)
        except ConnectError as error:
            self.fail(f"a member without a transport cannot dial {url}: {error}")
        return connection

    def __skip_unless_dialable(self, network: PeerNetwork) -> None:
        """TCP is only the default network, so a transport need not listen on it."""
        if isinstance(network, SimulatedTCPNetwork):
            with optional(f"without TCP or IPeerNetworkFactory, {_CANNOT_JOIN}"):
                self.__dial(network, self.urls(TWO)[0]).transport.loseConnection()

    def __send_votes(self) -> None:
        self.one.send([Message(MessageType.VOTE, TWO, ONE, 3)])
        self.two.send([Message(MessageType.VOTE, ONE, TWO, 3)])

    def __connect_checking_members(self, origin: str = "") -> set[object]:
        """Restart both members with checks that pass, and return the interfaces that their transports use."""
        one = CheckingReceiver(ONE, CLUSTER_ID, "1" * 32, origin)
        two = CheckingReceiver(TWO, CLUSTER_ID, "2" * 32, origin)
        self.__restart(one)
        self.__restart(two)

        def have_votes_arrived() -> bool:
            self.__send_votes()
            return bool(self.at_one.messages and self.at_two.messages)

        self.until(have_votes_arrived, "messages between members whose checks return no reason")
        self.advance(1.0)
        return one.used | two.used

    def __assert_refused(self, method: str) -> None:
        """Assert that members ``ONE`` and ``TWO`` exchange no message, RPC or snapshot."""
        askers: list[int] = []

        def answer(sender: int, kind: str, body: bytes) -> Deferred[bytes]:
            askers.append(sender)
            return succeed(b"")

        for receiver in (self.at_one, self.at_two):
            receiver.messages.clear()
            receiver.answers = answer
        for _ in range(_REFUSAL_SECONDS):
            self.__send_votes()
            for transport, peer in ((self.one, TWO), (self.two, ONE)):
                transport.ask(peer, "word", b"", 0.5).addErrback(lambda failure: failure.trap(EtcdError))
            self.advance(1.0)
        self.send_snapshot([b"x"])
        self.until(lambda: self.at_one.reports, "snapshot_sent()")
        for what, arrived in (
            ("a message", self.at_one.messages + self.at_two.messages),
            ("an RPC", askers),
            ("a snapshot", self.at_two.sinks),
        ):
            if arrived:
                self.fail(f"{what} arrived from a peer that {method} would refuse")

    def __assert_sinks_aborted(self) -> None:
        """The transfer may have ended before the receiver had a sink."""
        self.until(lambda: all(sink.ends for sink in self.at_two.sinks[:1]), "abort() of the sink")
        for sink in self.at_two.sinks[:1]:
            self.assertEqual(["abort"], sink.ends)

    def __wait_for_finish(self) -> None:
        self.until(lambda: self.at_two.sinks and self.at_two.sinks[0].ends, "finish() of the sink")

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
        self.until(lambda: self.at_one.reports, "snapshot_sent()")
        self.advance(1.0)
        self.assertEqual([(TWO, False)], self.at_one.reports)
        self.assertEqual(1, image.closed, "the number of IImage.close() calls")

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
            raise SkipTest("override make_peer_network to check that a new member can reach its peers")
        self.__skip_unless_dialable(dialer)
        ports = listener.listen(Factory.forProtocol(Protocol))
        for url in (*self.urls(TWO), *self.urls(THREE)):
            self.__dial(dialer, url).transport.loseConnection()
        self.advance(STEP_SECONDS)
        for port in ports:
            self.wait_for(maybeDeferred(port.stopListening))

    def test_http(self) -> None:
        """An `IHTTPCarrier` must pass each HTTP connection to a protocol of ``http``, with all its bytes."""
        if not IHTTPCarrier.providedBy(self.two):
            raise SkipTest(f"without IHTTPCarrier, {_CANNOT_JOIN}")
        if (network := self.make_peer_network(THREE)) is None:
            raise SkipTest("override make_peer_network to check that the transport serves HTTP")
        self.__skip_unless_dialable(network)
        servers: list[_Recorder] = []

        def accept() -> _Recorder:
            servers.append(_Recorder())
            return servers[-1]

        def exchange(request: bytes, response: bytes) -> None:
            servers.clear()
            client = self.__dial(network, self.urls(TWO)[0])
            try:
                for piece in (request[:1], request[1:]):
                    client.transport.write(piece)
                    self.advance(STEP_SECONDS)
                self.until(lambda: servers and servers[0].data == request, f"the request {request!r}")
                servers[0].transport.write(response)
                self.until(lambda: client.data == response, "the HTTP response")
            finally:
                client.transport.loseConnection()
                self.advance(STEP_SECONDS)

        self.__restart(RecordingReceiver(TWO, CLUSTER_ID), Factory.forProtocol(accept))
        for method in (b"GET", b"POST"):
            exchange(method + b" /members HTTP/1.1\r\nHost: peer\r\n\r\n", b"HTTP/1.1 200 OK\r\n\r\n")

    def test_order(self) -> None:
        """Messages must arrive unchanged, once, and in order."""
        sent = [self.append(number) for number in range(1, 200)]
        for start in range(0, len(sent), 10):
            self.one.send(sent[start : start + 10])
        self.until(lambda: len(self.at_two.messages) >= len(sent), "all messages")
        self.advance(1.0)
        self.assertEqual(sent, self.at_two.messages)
        self.assertTrue(0 < self.at_two.batches <= len(sent), "call received() once after each batch")
        self.assertEqual([], self.at_one.lost, "call unreachable() only if messages were lost")

    def test_every_field_travels(self) -> None:
        """Every field of a message must arrive, and no object may be shared with the sender."""
        sent = Message(
            MessageType.READ_INDEX_RESP, TWO, ONE, 9, 8, 7, (Entry(1, 2, b"x"),), 6, None, True, 5, b"c", 4
        )
        self.one.send([sent])
        self.until(lambda: self.at_two.messages, "the message")
        self.assertEqual([sent], self.at_two.messages)
        self.assertIsNot(sent.entries[0], self.at_two.messages[0].entries[0])

    def test_binary_data(self) -> None:
        """Entries, contexts, the bodies of RPCs and snapshots are arbitrary bytes."""
        sent = [
            self.append(1)._replace(entries=(Entry(3, 1, BINARY),)),
            Message(MessageType.HEARTBEAT, TWO, ONE, 3, context=BINARY),
        ]
        self.one.send(sent)
        self.until(lambda: len(self.at_two.messages) >= len(sent), "both messages")
        self.assertCountEqual(sent, self.at_two.messages)
        self.at_two.answers = lambda sender, kind, body: succeed(body * 2)
        self.assertEqual(BINARY * 2, self.wait_for(self.one.ask(TWO, "word", BINARY, 5.0)))
        self.send_snapshot([BINARY])
        self.until(lambda: self.at_one.reports, "snapshot_sent()")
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
        self.until(lambda: len(self.at_two.messages) == 42, "all messages: the queue must hold 4 MB")
        types = [message.type for message in self.at_two.messages]
        last = max(types.index(message.type) for message in urgent)
        self.assertTrue(MessageType.APP in types[last:], "a heartbeat or vote arrived after all appends")

    def test_bounded(self) -> None:
        """The queue to a stalled peer is bounded: overflow is dropped and the peer reported unreachable."""
        self.stall(TWO)
        message = self.append(1, FLOOD_MESSAGE_BYTES)
        for _ in range(FLOOD_MESSAGE_COUNT // 100):
            self.one.send([message] * 100)
            self.advance(0.001)
        self.until(lambda: TWO in self.at_one.lost, "unreachable(): the queue must hold less than 40 MB")
        self.go_on(TWO)
        self.advance(5.0)
        self.assertLess(len(self.at_two.messages), FLOOD_MESSAGE_COUNT)
        before = len(self.at_two.messages)
        self.one.send([self.append(2)])
        self.until(lambda: len(self.at_two.messages) > before, "a message after the peer has resumed")

    def test_unreachable(self) -> None:
        """A disconnected peer must be reported unreachable, and receive messages after it reconnects."""
        self.disconnect(ONE, TWO)
        self.one.send([self.append(1)])
        self.until(lambda: self.at_one.lost, "unreachable() for a peer that has become silent")
        self.assertEqual(TWO, self.at_one.lost[0])
        self.reconnect(ONE, TWO)
        self.advance(5.0)
        arrived = self.at_two.messages

        def send_again() -> bool:
            self.one.send([self.append(2)])
            return bool(arrived)

        self.until(send_again, "a message after the partition")
        indexes = {message.entries[0].index for message in arrived}
        self.assertEqual({2}, indexes, "a message that was reported as lost must not arrive later")

    def test_strangers(self) -> None:
        """Messages to an unknown member must be dropped without affecting the rest of the batch."""
        self.one.send([self.append(1)._replace(to=0x9999), self.append(2)])
        self.until(lambda: self.at_two.messages, "the message")
        self.assertEqual([self.append(2)], self.at_two.messages)

    # Peers.

    def test_removed(self) -> None:
        """A removed peer must get no messages until it is added again."""
        self.one.remove_peer(TWO)
        self.one.send([self.append(1)])
        self.advance(2.0)
        self.assertEqual([], self.at_two.messages)
        self.one.add_peer(TWO, self.urls(TWO))

        def send_again() -> bool:
            self.one.send([self.append(2)])
            return bool(self.at_two.messages)

        self.until(send_again, "a message to the peer that was added again")
        self.assertEqual(self.append(2), self.at_two.messages[0])

    def test_sender_was_removed(self) -> None:
        """A sender must be notified of its removal if the receiver raises `MemberRemovedError`."""

        def refuse(message: Message) -> None:
            raise MemberRemovedError

        self.at_two.on_message = refuse
        self.two.remove_peer(ONE)
        self.one.send([self.append(1)])
        self.advance(5.0)
        # A transport may instead close the connection, and notify the sender when `admit` refuses the next.
        if not self.at_one.removals:
            self.at_two.removed_members.add(ONE)

        def is_notified() -> bool:
            if not self.at_one.removals:
                self.one.send([self.append(1)])
            return bool(self.at_one.removals)

        self.until(is_notified, "removed() at the sender")
        self.assertEqual(0, self.at_two.removals)

    def test_removed_while_away(self) -> None:
        """A member removed while offline must be notified when it connects, even if it sends nothing."""
        removed = self.make(THREE)
        self.addCleanup(self.__stop, removed)
        at_three = RecordingReceiver(THREE, CLUSTER_ID)
        self.at_one.removed_members.add(THREE)
        removed.add_peer(ONE, self.urls(ONE))
        removed.start(at_three)
        self.until(lambda: at_three.removals, "removed() at the member that admit() refuses")
        self.assertEqual((0, 0), (self.at_one.removals, self.at_two.removals))

    def test_other_clusters(self) -> None:
        """Members of different clusters must not exchange messages."""
        other = self.make(THREE)
        self.addCleanup(self.__stop, other)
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
        self.addCleanup(self.__stop, joining)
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

        self.until(has_reply_arrived, "the reply")

    def test_added_twice(self) -> None:
        """Adding a peer again with the same URLs must change nothing."""
        self.one.add_peer(TWO, self.urls(TWO))
        self.one.send([self.append(1)])
        self.until(lambda: self.at_two.messages, "the message")
        self.advance(1.0)
        self.assertEqual([self.append(1)], self.at_two.messages)

    def test_moves(self) -> None:
        """A peer with new URLs must stay connected on the old ones until the new ones can be reached."""
        since = self.one.active_since(TWO)
        self.one.add_peer(TWO, self.urls(0x9999))
        self.one.send([self.append(1)])
        self.until(lambda: self.at_two.messages, "the message")
        self.advance(5.0)
        self.one.send([self.append(2)])
        self.until(lambda: len(self.at_two.messages) == 2, "a message on the old connection")
        self.assertEqual(since, self.one.active_since(TWO), "active_since() has changed")
        self.one.add_peer(TWO, self.urls(TWO))
        self.advance(2.0)
        self.one.send([self.append(3)])
        self.until(lambda: len(self.at_two.messages) == 3, "a message after the URLs have changed back")
        self.assertEqual(since, self.one.active_since(TWO), "active_since() has changed")

    def test_new_urls_are_used(self) -> None:
        """A peer that its old URLs do not reach must be reached on its new ones."""
        moved = self.make(THREE)
        self.addCleanup(self.__stop, moved)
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
        self.until(lambda: self.one.active_since(TWO) is not None, "the peer to become active")
        since = self.one.active_since(TWO)
        self.advance(10.0)
        self.assertEqual(since, self.one.active_since(TWO))
        self.disconnect(ONE, TWO)
        self.until(lambda: self.one.active_since(TWO) is None, "a silent peer to become inactive")
        self.reconnect(ONE, TWO)
        self.until(lambda: self.one.active_since(TWO) is not None, "the peer to become active")
        again = self.one.active_since(TWO)
        assert since is not None and again is not None
        self.assertGreater(again, since)

    def test_closed(self) -> None:
        """A stopped peer must become inactive, and get a later ``active_since`` time when it restarts."""
        before = self.one.active_since(TWO)
        assert before is not None
        self.__stop(self.two)
        self.until(
            lambda: self.one.active_since(TWO) is None, "the peer to become inactive", self.closed_seconds
        )
        self.two = self.make(TWO)
        self.two.add_peer(ONE, self.urls(ONE))
        self.two.start(self.at_two)
        self.until(lambda: self.one.active_since(TWO) is not None, "the peer to become active")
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

    def test_large_request(self) -> None:
        """An RPC request of 32 KiB must arrive intact, or each change of leader resets all leases."""
        body = (BINARY * _RPC_REQUEST_BYTES_MAX)[:_RPC_REQUEST_BYTES_MAX]
        self.at_two.answers = lambda sender, kind, got: succeed(b"intact" if got == body else b"changed")
        self.assertEqual(b"intact", self.wait_for(self.one.ask(TWO, "word", body, 5.0)))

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
            raise SkipTest("without IRecipientChecker, a follower's lease renewals take longer")
        three = self.make(THREE)
        three.add_peer(ONE, self.urls(ONE))
        three.start(RecordingReceiver(THREE, CLUSTER_ID))
        self.one.add_peer(THREE, self.urls(THREE))
        self.until(lambda: self.one.active_since(THREE) is not None, "the peer to become active")
        self.__stop(three)
        self.at_two.answers = lambda sender, kind, body: succeed(b"from another member")
        self.one.add_peer(THREE, self.urls(TWO))
        self.advance(5.0)
        self.assertRaises(EtcdError, self.wait_for, self.one.ask(THREE, "word", b"", 2.0))

    # Snapshots.

    def test_snapshot(self) -> None:
        """A snapshot must arrive intact with its Raft message, and be reported to the sender once."""
        pieces = [bytes([number]) * 10_000 for number in range(30)]
        image = self.send_snapshot(pieces)
        self.until(lambda: self.at_one.reports, "snapshot_sent()")
        self.advance(1.0)
        self.assertEqual(1, len(self.at_two.sinks), "the number of receive_snapshot() calls")
        [sink] = self.at_two.sinks
        self.assertEqual((self.snapshot(), b"".join(pieces)), (sink.message, sink.data))
        self.assertEqual(["finish"], sink.ends)
        self.assertEqual([(TWO, True)], self.at_one.reports)
        self.assertEqual(1, image.closed, "the number of IImage.close() calls")
        self.assertEqual([], self.at_two.messages)

    def test_snapshot_is_durable_when_delivered(self) -> None:
        """A snapshot must not be reported as delivered before `IImageSink.finish` has succeeded."""
        done = self.at_two.finished = Deferred()
        self.send_snapshot([b"x"])
        self.__wait_for_finish()
        self.advance(1.0)
        self.assertEqual([], self.at_one.reports)
        done.callback(None)
        self.until(lambda: self.at_one.reports, "snapshot_sent()")
        self.assertEqual([(TWO, True)], self.at_one.reports)

    def test_messages_pass_a_snapshot(self) -> None:
        """Raft messages must not queue behind a snapshot transfer."""
        ended: list[bool] = []
        self.at_two.on_message = lambda message: ended.append(any(sink.ends for sink in self.at_two.sinks))
        self.send_snapshot([bytes(1000)] * 200, lambda: self.one.send([self.append(1)]))
        self.until(lambda: self.at_one.reports, "snapshot_sent()")
        self.assertEqual([False], ended, "a message sent half way must arrive before the snapshot ends")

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
        self.assertEqual([[]], [sink.ends for sink in self.at_two.sinks[:1]])

    def test_snapshot_not_finished(self) -> None:
        """If `IImageSink.finish` fails, the snapshot must be reported as not delivered."""
        failing = self.at_two.finished = Deferred()
        image = self.send_snapshot([b"x"] * 10)
        self.__wait_for_finish()
        failing.errback(OSError(28, "full"))
        self.not_delivered(image)
        self.assertEqual(["finish"], self.at_two.sinks[0].ends)

    def test_snapshot_that_cannot_be_read(self) -> None:
        """A read error on the sender must fail the snapshot transfer and abort the sink, if there is one."""
        self.not_delivered(self.send_snapshot(_UNBUFFERED_CHUNKS, self._raise_read_error))
        self.__assert_sinks_aborted()

    def _raise_read_error(self) -> None:
        raise OSError(5, "cannot be read")

    def test_snapshot_cut_off(self) -> None:
        """When the network breaks, the sink must be aborted; the next snapshot gets a new sink."""
        image = self.send_snapshot(_UNBUFFERED_CHUNKS, lambda: self.disconnect(ONE, TWO))
        self.not_delivered(image)
        self.__assert_sinks_aborted()
        self.reconnect(ONE, TWO)
        self.until(lambda: self.one.active_since(TWO) is not None, "the peer to become active")
        self.send_snapshot([b"again"])
        self.until(lambda: len(self.at_one.reports) == 2, "snapshot_sent() for the second snapshot")
        self.assertEqual([(TWO, False), (TWO, True)], self.at_one.reports)
        self.assertIn(b"again", [sink.data for sink in self.at_two.sinks])

    def test_snapshot_for_nobody_there(self) -> None:
        """A snapshot for a peer that cannot be reached must be reported as not delivered."""
        self.disconnect(ONE, TWO)
        self.not_delivered(self.send_snapshot([b"x"]))

    def test_snapshot_for_a_stranger(self) -> None:
        """A snapshot for an unknown member must be reported as not delivered."""
        image = FakeDBSnapshot([b"x"])
        self.one.send_snapshot(self.snapshot()._replace(to=0x9999), image)
        self.until(lambda: self.at_one.reports, "snapshot_sent()")
        self.assertEqual(([(0x9999, False)], 1), (self.at_one.reports, image.closed))

    # The protections that the receiver offers.

    def test_lost_data(self) -> None:
        """A transport should exchange nothing with a member that ``check_directories`` refuses."""
        # Each member loses its data once, because either may be the one that dials.
        for emptied in (ONE, TWO):
            if IDirectoryChecker not in self.__connect_checking_members():
                raise SkipTest("without IDirectoryChecker, a member that has lost its data can vote again")
            self.__restart(CheckingReceiver(emptied, CLUSTER_ID, "e" * 32))
            self.__assert_refused("check_directories()")

    def test_separate_restores(self) -> None:
        """A transport should exchange nothing with a member that ``check_origin`` refuses."""
        first, second = "restored-" + "1" * 16, "restored-" + "2" * 16
        if IOriginChecker not in self.__connect_checking_members(first):
            raise SkipTest(
                "without IOriginChecker, members that were restored separately serve different data"
            )
        self.__restart(CheckingReceiver(TWO, CLUSTER_ID, "2" * 32, second))
        self.__assert_refused("check_origin()")

    def test_lost_proposals(self) -> None:
        """A transport should call ``proposals_lost`` when a connection that carried a proposal has closed."""
        proposal = Message(MessageType.PROP, TWO, ONE, entries=(Entry(0, 0, b"x"),))
        self.advance(1.0)  # Both members may have dialed, so let each connection open.
        self.one.send([proposal])
        self.until(lambda: self.at_two.messages, "the proposal")
        reports = self.at_one.lost_proposals
        earlier = len(reports)
        self.__restart(self.at_two)
        try:
            self.until(lambda: TWO in reports[earlier:], "proposals_lost() after the peer restarted")
        except self.failureException:
            # Only a call shows that the transport uses the interface, so give it other reasons to call.
            self.disconnect(ONE, TWO)
            self.one.send([proposal])
            self.until(lambda: self.one.active_since(TWO) is None, "a silent peer to become inactive")
            self.one.send([proposal])
            self.advance(1.0)
            if reports or self.at_two.lost_proposals:
                raise
            raise SkipTest(
                "without IConnectionObserver, writes that were lost delay later ones for seconds"
            ) from None

    # Stopping.

    def test_stop(self) -> None:
        """`IPeerTransport.stop` must fail pending RPCs, close snapshots and stop message delivery."""
        self.at_two.answers = lambda sender, kind, body: Deferred()
        self.at_two.finished = Deferred()
        rpc = self.one.ask(TWO, "word", b"", 1000.0)
        image = self.send_snapshot([b"x"])
        self.__wait_for_finish()
        self.__stop(self.one)
        self.failureResultOf(rpc, EtcdError)
        self.two.send([self.append(1)._replace(to=ONE, sender=TWO)])
        self.one.send([self.append(1)])
        self.advance(2.0)
        self.assertEqual(([], []), (self.at_one.messages, self.at_two.messages))
        self.assertEqual(1, image.closed, "the number of IImage.close() calls")
        self.__stop(self.one)
