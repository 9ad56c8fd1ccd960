"""
``--peer-transport framed``: a transport with its own framing over TCP, written with public names only.

An ``https`` URL uses TLS, as the ``--peer-`` flags say.  Unlike the built-in transports, this one does not
compare a peer's source address with its certificate.  If you only need other sockets, wrap the built-in
protocol instead, as ``transport.py`` does.

A member dials each peer to which it has no connection, and both ends send on any connection.  A snapshot
gets a connection of its own, whose close ends the transfer.  `Connection` has the framing.
"""

import json
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import count, cycle
from typing import Any, ClassVar
from urllib.parse import urlsplit

from twisted.internet.defer import Deferred, fail, gatherResults, maybeDeferred
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.error import CannotListenError
from twisted.internet.protocol import Factory
from twisted.internet.task import LoopingCall
from twisted.logger import Logger  # noqa: TID251
from twisted.plugin import IPlugin
from twisted.protocols.tls import TLSMemoryBIOFactory
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd import errors
from twistedetcd.interfaces import (
    DirectoryIdentities,
    IConnectionObserver,
    IDirectoryChecker,
    IHTTPCarrier,
    IImage,
    IOriginChecker,
    IPeerTransport,
    IPeerTransportFactory,
    IRecipientChecker,
    PluginOption,
)
from twistedetcd.peers.messages import Message, MessageType, decode_message, encode_message
from twistedetcd.protocols.tls import ClientTLS, ServerTLS, TLSOptions
from twistedetcd.protocols.tls.handshakes import SecureFactory
from twistedetcd.sockets.security import peer_tls_options
from twistedetcd_parts.frames import Connection, Kind

DIAL_SECONDS = 2.0
REDIAL_SECONDS = 0.2
BULK_TYPES = (MessageType.APP, MessageType.PROP)
"""The messages that can be large.  All others overtake them."""

log = Logger()


class PeerConnection(Connection):
    """
    A connection between two members.  The dialing end sends ``HELLO`` first, and the other end replies.

    Attributes:
        peer: The other member's ID.  An accepting end learns it from the handshake.
        opened_at: When the handshake succeeded.
    """

    def __init__(self, owner: FramedTransport, peer: int = 0) -> None:
        super().__init__(owner.reactor, owner.frame_bytes_max, None if peer else owner.http)
        self.owner, self.receiver, self.peer = owner, owner.receiver, peer
        self.is_dialer, self.is_for_snapshot = bool(peer), False
        self.opened_at: float | None = None
        self.sink: Any = None

    def connectionMade(self) -> None:
        super().connectionMade()
        self.owner.connections.append(self)
        if self.is_dialer:
            self.send_hello()

    def send_hello(self) -> None:
        receiver = self.receiver
        directories, origins = IDirectoryChecker(receiver, None), IOriginChecker(receiver, None)
        hello = {
            "cluster": receiver.cluster_id,
            "sender": receiver.member_id,
            "to": self.peer,
            "snapshot": self.is_for_snapshot,
            "directories": directories.directory_identities(self.peer) if directories else ("", ""),
            "origin": origins.get_origin() if origins else "",
        }
        self.send(Kind.HELLO, json.dumps(hello).encode())

    def find_refusal(self, hello: dict[str, Any]) -> str:
        """Return why a handshake must be refused.  `IPeerTransport` prescribes the order of the checks."""
        receiver, sender = self.receiver, hello["sender"]
        directories, origins = IDirectoryChecker(receiver, None), IOriginChecker(receiver, None)
        if hello["cluster"] != receiver.cluster_id:
            return "the members belong to different clusters"
        if hello["to"] != receiver.member_id or self.peer not in (0, sender):
            return "another member listens at the peer URL"
        receiver.admit(sender)
        if origins and (reason := origins.check_origin(sender, hello["origin"])):
            return str(reason)
        presented = DirectoryIdentities(*hello["directories"])
        return directories.check_directories(sender, presented) if directories else ""

    def on_hello(self, hello: dict[str, Any]) -> None:
        if reason := self.find_refusal(hello):
            self.close_with(Kind.REFUSED, reason.encode())
            return
        self.peer, self.is_for_snapshot = hello["sender"], hello["snapshot"]
        self.opened_at = self.clock.seconds()
        if not self.is_dialer:
            self.send_hello()

    def frame_received(self, kind: Kind, number: int, body: bytes) -> None:
        try:
            if kind is Kind.REFUSED:
                self.owner.log_refusal(self.peer, body.decode())
            elif kind is Kind.REMOVED and (self.is_dialer or self.opened_at is not None):
                self.receiver.removed()
            elif kind is Kind.HELLO and self.opened_at is None:
                self.on_hello(json.loads(body))
            elif self.opened_at is not None:
                self.receiver.admit(self.peer)  # also for a ping, so that an idle peer learns of its removal
                if self.is_for_snapshot:
                    self.on_snapshot_frame(kind, body)
                else:
                    self.on_frame(kind, number, body)
        except errors.MemberRemovedError:
            self.close_with(Kind.REMOVED)

    def frames_received(self) -> None:
        if self.opened_at is not None:
            self.receiver.received()

    def on_frame(self, kind: Kind, number: int, body: bytes) -> None:
        if kind is Kind.MESSAGE:
            self.receiver.receive(decode_message(body))
        elif kind is Kind.REQUEST:
            name, _, request = body.partition(b" ")
            answer = maybeDeferred(self.receiver.answer, self.peer, name.decode(), request)
            answer.addCallback(lambda response: self.send(Kind.RESPONSE, response, number))
            answer.addErrback(self.send_error, number)
        elif kind is Kind.RESPONSE:
            self.owner.finish_rpc(self.peer, number, body)
        elif kind is Kind.ERROR:
            error = errors.EtcdError.told(errors.Code(body[0]), body[1:].decode())
            self.owner.finish_rpc(self.peer, number, Failure(error))

    def send_error(self, failure: Failure, number: int) -> None:
        error = failure.value
        if not isinstance(error, errors.EtcdError):
            log.failure("a peer RPC failed unexpectedly", failure)
            error = errors.EtcdError.told(errors.Code.INTERNAL, "internal error")
        self.send(Kind.ERROR, bytes([error.code]) + error.message.encode(), number)

    def on_snapshot_frame(self, kind: Kind, body: bytes) -> None:
        sink, self.sink = self.sink, None  # An exception closes the sink, which then must not be aborted.
        try:
            if kind is Kind.MESSAGE and sink is None:
                sink = self.receiver.receive_snapshot(decode_message(body))
            elif kind is Kind.CHUNK and sink is not None:
                sink.write(body)
            elif kind is Kind.END and sink is not None:
                finished = maybeDeferred(sink.finish)
                finished.addCallbacks(lambda _: self.close_with(Kind.END), self.refuse_snapshot)
                return
            self.sink = sink
        except errors.EtcdError, errors.MemberError, OSError:
            self.refuse_snapshot(Failure())

    def refuse_snapshot(self, failure: Failure) -> None:
        self.close_with(Kind.REFUSED, f"cannot take the snapshot: {failure.getErrorMessage()}".encode())

    def connectionLost(self, reason: Any = None) -> None:
        self.owner.connections.remove(self)
        if self.sink is not None:
            self.sink.abort()
        if self.opened_at is not None and not self.is_for_snapshot:
            self.owner.on_connection_lost(self.peer)
        super().connectionLost(reason)


class SnapshotConnection(PeerConnection):
    """The sending end of a snapshot transfer.  The receiver returns ``END`` once the snapshot is durable."""

    def __init__(self, owner: FramedTransport, message: Message, image: IImage) -> None:
        super().__init__(owner, message.to)
        self.is_for_snapshot, self.is_delivered = True, False
        self._message, self._image = message, image

    def on_hello(self, hello: dict[str, Any]) -> None:
        super().on_hello(hello)
        if self.opened_at is not None:
            self.stream(self._frames())

    def _frames(self) -> Iterator[tuple[Kind, bytes]]:
        yield Kind.MESSAGE, encode_message(self._message)
        for chunk in self._image.chunks():
            yield Kind.CHUNK, chunk
        yield Kind.END, b""

    def on_snapshot_frame(self, kind: Kind, body: bytes) -> None:
        self.is_delivered |= kind is Kind.END


@implementer(IPeerTransport, IHTTPCarrier, IRecipientChecker)
class FramedTransport:
    """The peers of one member, and its connections to them."""

    def __init__(
        self, reactor: Any, listen_urls: Sequence[str], frame_bytes_max: int, tls: TLSOptions
    ) -> None:
        self.reactor, self.frame_bytes_max = reactor, frame_bytes_max
        self.http: Any = None
        self.receiver: Any = None
        self.connections: list[PeerConnection] = []
        self._listen_urls = listen_urls
        self._server_tls = ServerTLS(tls)
        self._client_tls = ClientTLS(tls, checks_revocation=True)
        self._ports: list[Any] = []
        self._urls: dict[int, Iterator[str]] = {}
        self._removed: set[int] = set()
        self._dials: dict[PeerConnection, Deferred[Any]] = {}
        self._rpcs: dict[tuple[int, int], Deferred[bytes]] = {}
        self._rpc_numbers = count()
        self._last_refusals: dict[int, str] = {}
        self._redial = LoopingCall(self._dial_missing_peers)
        self._redial.clock = reactor

    def start(self, receiver: Any) -> None:
        self.receiver = receiver
        try:
            for url in map(urlsplit, self._listen_urls):
                factory = self._build_server_factory(url.scheme)
                self._ports.append(self.reactor.listenTCP(url.port, factory, interface=url.hostname))
        except (CannotListenError, errors.TLSFileError) as error:
            self.stop()
            raise errors.MemberError(f"cannot listen for peers: {error}") from error
        self._redial.start(REDIAL_SECONDS, now=False)

    def _build_server_factory(self, scheme: str) -> Any:
        factory: Any = Factory.forProtocol(partial(PeerConnection, self))
        factory.noisy = False
        if scheme == "https":
            self._server_tls.load()  # An unusable file must stop the start, and not each connection.
            self._client_tls.load()
            factory = SecureFactory(self._server_tls, factory, self._log_rejection, self.reactor)
        return factory

    def _log_rejection(self, address: str, reason: str) -> None:
        log.warn("rejected a peer at {address}: {reason!r}", address=address, reason=reason)

    def stop(self) -> Deferred[None]:
        self.receiver = None
        self._urls.clear()
        if self._redial.running:
            self._redial.stop()
        for dial in list(self._dials.values()):
            dial.cancel()
        ports, self._ports = self._ports, []
        closing = [maybeDeferred(port.stopListening) for port in ports]
        closing += [connection.abort() for connection in self.connections]
        for peer, number in list(self._rpcs):
            self.finish_rpc(peer, number, Failure(errors.TimeoutError()))
        return gatherResults(closing).addCallback(lambda _: None)

    def add_peer(self, member: int, urls: Sequence[str]) -> None:
        self._urls[member] = cycle(urls)  # Only the next dial uses them, so the connections stay.
        self._removed.discard(member)

    def remove_peer(self, member: int) -> None:
        self._urls.pop(member, None)
        self._removed.add(member)
        for connection in self.connections:
            if connection.peer == member:
                connection.abort()  # The peer dials again, and the handshake notifies it of its removal.

    def _open_connections(self, member: int) -> list[PeerConnection]:
        """Return the connections that can carry messages to a member, oldest first."""
        if self.receiver is None or member in self._removed:
            return []
        usable = (one for one in self.connections if one.opened_at is not None and not one.is_for_snapshot)
        return [one for one in usable if one.peer == member]

    def active_since(self, member: int) -> float | None:
        connections = self._open_connections(member)
        return connections[0].opened_at if connections else None

    def _dial_missing_peers(self) -> None:
        busy = {one.peer for one in (*self.connections, *self._dials) if not one.is_for_snapshot}
        for member in self._urls.keys() - busy:
            self._dial(PeerConnection(self, member))

    def _dial(self, connection: PeerConnection) -> None:
        """Connect to the peer's next URL.  ``connection.closed`` also fires if that fails."""
        url = urlsplit(next(self._urls[connection.peer]))
        factory: Any = Factory.forProtocol(lambda: connection)
        factory.noisy = False
        if url.scheme == "https":
            # Twisted's wrapClientTLS would use the global reactor, on which an embedded member may not run.
            creator = self._client_tls.creator(url.hostname or "")
            factory = TLSMemoryBIOFactory(creator, True, factory, self.reactor)
        endpoint = TCP4ClientEndpoint(self.reactor, url.hostname or "", url.port or 0, DIAL_SECONDS)
        dial = self._dials[connection] = endpoint.connect(factory)
        dial.addErrback(self._on_dial_failed, connection)
        dial.addBoth(self._forget_dial, connection)

    def _forget_dial(self, result: object, connection: PeerConnection) -> None:
        del self._dials[connection]

    def _on_dial_failed(self, failure: Failure, connection: PeerConnection) -> None:
        self.log_refusal(connection.peer, failure.getErrorMessage())
        connection.closed.callback(None)

    def log_refusal(self, member: int, reason: str) -> None:
        """Log why a peer cannot be reached, unless that was also the last reason."""
        if self.receiver is not None and self._last_refusals.get(member) != reason:
            self._last_refusals[member] = reason
            log.warn("cannot reach member {member:x}: {reason!r}", member=member, reason=reason)

    def on_connection_lost(self, member: int) -> None:
        """Report that a connection has closed, and that messages may have been lost with it."""
        if self.receiver is not None:
            self.receiver.unreachable(member)
        if observer := IConnectionObserver(self.receiver, None):
            observer.proposals_lost(member)

    def _report(self, method: str, *arguments: object) -> None:
        """Call the receiver in a later turn, because it must not be called from within its own call."""
        self.reactor.callLater(0, lambda: self.receiver and getattr(self.receiver, method)(*arguments))

    def _send(self, member: int, kind: Kind, body: bytes, number: int = 0, is_bulk: bool = False) -> bool:
        # An older connection may lead to a process that has died without closing it.
        connections = self._open_connections(member)
        return bool(connections) and connections[-1].send(kind, body, number, is_bulk)

    def send(self, messages: Sequence[Message]) -> None:
        lost = set()
        for message in messages:
            body = encode_message(message)
            if not self._send(message.to, Kind.MESSAGE, body, is_bulk=message.type in BULK_TYPES):
                lost.add(message.to)
        for member in lost & self._urls.keys():
            self._report("unreachable", member)

    def send_snapshot(self, message: Message, image: IImage) -> None:
        connection = SnapshotConnection(self, message, image)

        def report(_: None) -> None:
            image.close()
            self._report("snapshot_sent", message.to, connection.is_delivered)

        connection.closed.addCallback(report)
        if message.to in self._urls:
            self._dial(connection)
        else:
            connection.closed.callback(None)

    def ask(self, member: int, kind: str, body: bytes, timeout_seconds: float) -> Deferred[bytes]:
        number = next(self._rpc_numbers)
        if not self._send(member, Kind.REQUEST, kind.encode() + b" " + body, number):
            return fail(errors.TimeoutError())
        response = self._rpcs[member, number] = Deferred()
        timeout = Failure(errors.TimeoutError())
        timer = self.reactor.callLater(timeout_seconds, self.finish_rpc, member, number, timeout)

        def stop_timer(result: Any) -> Any:
            self._rpcs.pop((member, number), None)  # The caller may have cancelled the RPC.
            if timer.active():
                timer.cancel()
            return result

        return response.addBoth(stop_timer)

    def finish_rpc(self, member: int, number: int, result: Any) -> None:
        """Pass a response or a `Failure` to the caller of an RPC, unless the RPC has ended."""
        if (response := self._rpcs.pop((member, number), None)) is not None:
            (response.errback if isinstance(result, Failure) else response.callback)(result)


@implementer(IPlugin, IPeerTransportFactory)
class FramedPeersFactory:
    """The plugin that provides ``--peer-transport framed``."""

    name = "framed"
    help = "An example protocol over TCP, with TLS for https URLs."
    options: ClassVar[dict[str, PluginOption]] = {}

    def open(self, config: Any, reactor: Any, **options: Any) -> FramedTransport:
        for url in (*config.listen_peer_urls, *config.initial_advertise_peer_urls):
            if not url.startswith(("http://", "https://")):
                raise errors.ConfigError(
                    f"--peer-transport=framed supports only http:// and https:// peer URLs, not {url}"
                )
        frame_bytes_max = max(16 << 20, 4 * config.max_request_bytes)
        tls = peer_tls_options(config) or TLSOptions()
        return FramedTransport(reactor, config.listen_peer_urls, frame_bytes_max, tls)
