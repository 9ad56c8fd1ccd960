"""The peer listener, which serves the peer protocols and HTTP/1.1 on the same port."""

import re
from typing import Any, Protocol

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import (
    IAddress,
    IProtocol,
    IProtocolFactory,
    IReactorTime,
)
from twisted.internet.protocol import Factory, connectionDone
from twisted.internet.protocol import Protocol as TwistedProtocol
from twisted.python.failure import Failure

from twistedetcd.peers.limits import HANDSHAKE_TIMEOUT_SECONDS
from twistedetcd.protocols.http1.channel import report_to_port
from twistedetcd.protocols.http1.connections import IdleConnections
from twistedetcd.protocols.http1.lifecycle import PortConnections
from twistedetcd.protocols.tcp import enable_tcp_keepalive
from twistedetcd.util.log_events import format_host_port, log_event
from twistedetcd.util.log_limit import LogLimiter
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer
from twistedetcd.util.waiters import Waiters

PEER_PORT_CONNECTIONS_MAX = 256
"""
Maximum open connections on the peer port.

A further one evicts the HTTP connection that has been idle longest, or else the oldest not from a member.
"""
_TLS_HANDSHAKE_BYTE = 0x16  # first byte of a TLS handshake
_RAFT_REQUEST_PATTERN = re.compile(rb"[A-Z]+ /raft[/ ]")
_RAFT_REQUEST_PREFIX_BYTES = len(b"OPTIONS /raft/")
_log = Logger()


class PeerPortOwner(Protocol):
    """Provides the protocols for connections that other members open to the peer port."""

    def accepted(self) -> IProtocol:
        """Return the protocol for an inbound peer connection; it needs an ``is_from_member`` attribute."""


class PeerPortProtocol(TwistedProtocol):
    """Dispatches a new connection to a peer protocol or to the HTTP site, based on its first bytes."""

    transport: Any

    def __init__(self, factory: PeerPortFactory) -> None:
        self._factory = factory
        self._inner_protocol: IProtocol | None = None
        self._protocol_detection_buffer = b""
        self._first_bytes_timer = Timer(factory.clock)

    @property
    def is_from_member(self) -> bool:
        """Whether the remote end has identified itself as a member."""
        return getattr(self._inner_protocol, "is_from_member", False)

    def connectionMade(self) -> None:
        self._factory.connections[self] = None
        self._first_bytes_timer.start(HANDSHAKE_TIMEOUT_SECONDS, self._on_first_bytes_timeout)

    def dataReceived(self, data: bytes) -> None:
        factory = self._factory
        data = self._protocol_detection_buffer + data
        if data[0] == 0:
            inner: IProtocol | None = factory.owner.accepted()
        elif factory.rafthttp is not None and _RAFT_REQUEST_PATTERN.match(data):
            inner = factory.rafthttp.accepted()
        elif factory.rafthttp is not None and data[:1].isupper() and len(data) < _RAFT_REQUEST_PREFIX_BYTES:
            self._protocol_detection_buffer = data
            return
        elif data[0] != _TLS_HANDSHAKE_BYTE and factory.http is not None:
            inner = factory.http.buildProtocol(self.transport.getPeer())
            # As on etcd's peer port.  Only peers and tools call here, and a full client port leaves few
            # file descriptors.
            report_to_port(inner, PortConnections(factory.idle_connections, closes_when_idle=True))
            enable_tcp_keepalive(self.transport)  # the peer protocols have timeouts of their own
        else:
            self.log_rejection(
                "TLS handshake on a plaintext port" if data[0] == _TLS_HANDSHAKE_BYTE else "unknown protocol"
            )
            self.transport.abortConnection()
            return
        assert inner is not None, "a protocol is built for every address"
        self._first_bytes_timer.stop()
        self._inner_protocol = inner
        self.dataReceived = inner.dataReceived  # type: ignore[method-assign]
        inner.makeConnection(self.transport)
        inner.dataReceived(data)

    def _on_first_bytes_timeout(self) -> None:
        if getattr(self.transport, "is_checking_certificate", False):
            self.log_rejection(
                "the DNS lookup to match the peer's certificate with its address did not finish within "
                f"{HANDSHAKE_TIMEOUT_SECONDS:g} s; check this host's name servers"
            )
        else:
            self.log_rejection(f"no data received within {HANDSHAKE_TIMEOUT_SECONDS:g} s of connecting")
        self.transport.abortConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._factory.remove_connection(self)
        self._first_bytes_timer.stop()
        if self._inner_protocol is not None:
            self._inner_protocol.connectionLost(reason)

    def log_rejection(self, reason: str) -> None:
        """Log that this connection was rejected, suppressing duplicate messages."""
        self._factory.log_rejection(self.transport.getPeer(), reason)


class PeerPortFactory(Factory):
    """
    The protocol factory of the peer port, which tracks and limits open connections.

    Args:
        clock: Schedules timeouts.
        owner: Handles connections from members.
        http: The factory for HTTP/1.1 connections; ``None`` rejects them.
        log_limiter: Suppresses duplicate log messages.

    Attributes:
        connections: The open connections, oldest first.
        idle_connections: The connections to the HTTP site that are between requests.
        rafthttp: Handles connections whose first request is for a path under ``/raft``, if set.
    """

    noisy = False

    def __init__(
        self,
        clock: IReactorTime,
        owner: PeerPortOwner,
        http: IProtocolFactory | None,
        log_limiter: LogLimiter,
    ) -> None:
        self.clock = clock
        self.owner = owner
        self.http = http
        self.rafthttp: PeerPortOwner | None = None
        self.connections: dict[PeerPortProtocol, None] = {}
        self.idle_connections = IdleConnections(clock)
        self._log_limiter = log_limiter
        self._close_waiters: Waiters[None] = Waiters()

    def buildProtocol(self, addr: IAddress | None) -> PeerPortProtocol | None:
        self.idle_connections.on_accept()
        if len(self.connections) >= PEER_PORT_CONNECTIONS_MAX:
            self.idle_connections.evict_oldest()
        if len(self.connections) >= PEER_PORT_CONNECTIONS_MAX:
            self.log_rejection(addr, f"too many open connections (limit {PEER_PORT_CONNECTIONS_MAX})")
            oldest = next(
                (connection for connection in self.connections if not connection.is_from_member), None
            )
            if oldest is None:
                return None
            # A flood cannot lock a member out: its handshake arrives before its connection is the oldest.
            self.remove_connection(oldest)
            oldest.transport.abortConnection()
        return PeerPortProtocol(self)

    def remove_connection(self, connection: PeerPortProtocol) -> None:
        """Stop tracking a closed connection."""
        self.connections.pop(connection, None)
        if not self.connections:
            self._close_waiters.notify(None)

    def close_connections(self) -> Deferred[None]:
        """Close all connections; the Deferred fires once none is left."""
        if not self.connections:
            return succeed(None)
        closed = self._close_waiters.wait()
        for connection in list(self.connections):
            connection.transport.abortConnection()
        return closed

    def log_rejection(self, address: IAddress | None, reason: str) -> None:
        """Log a rejected connection, once per host and reason."""
        host = getattr(address, "host", "")
        if self._log_limiter.should_log(host, reason):  # the source port differs each time
            remote_addr = format_host_port(host, getattr(address, "port", 0))
            log_event(
                _log.warn, "rejected connection on peer endpoint", remote_addr=remote_addr, error=reason
            )
