"""
Reactors whose TCP and Unix sockets are connections of a `MemoryNetwork`, for code that takes a reactor.

A `MemoryTransport` plays the kernel's socket.  Above it is Twisted's own `FileDescriptor`, so that buffering,
producers and closing behave as they do on a real reactor.
"""

import errno
import os
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any

from twisted.internet import error
from twisted.internet.abstract import FileDescriptor
from twisted.internet.address import IPv4Address, UNIXAddress
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IListeningPort, IReactorPluggableNameResolver
from twisted.internet.task import deferLater
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import (
    DELIVERY_LATENCY_SECONDS,
    SEND_BUFFER_BYTES,
    MemoryNetwork,
    MemoryTransport,
)
from twistedetcd.util.call_heap import TimedCall

HOST = "127.0.0.1"
"""The address of every host name.  Only the port or the path selects a listener."""
_SYN_RETRY_SECONDS = 1.0
_FIRST_EPHEMERAL_PORT = 40_000

SocketAddress = IPv4Address | UNIXAddress


class MemoryHost:
    """
    The addresses that the reactors of all members share, as on one machine.

    Attributes:
        network: Carries the connections, and injects faults between members.
        ports: The listening ports, by address.
    """

    def __init__(self) -> None:
        self.network = MemoryNetwork(SimulatedClock())
        self.ports: dict[SocketAddress, _Port] = {}
        self._ephemeral_ports = count(_FIRST_EPHEMERAL_PORT)

    def tcp_address(self, port: int = 0) -> IPv4Address:
        """Return the address of a TCP port, or of an unused one for 0."""
        return IPv4Address("TCP", HOST, port or next(self._ephemeral_ports))


@implementer(IReactorPluggableNameResolver)
class MemoryReactor:
    """One member's reactor: timers, name resolution, and TCP and Unix stream sockets."""

    def __init__(self, host: MemoryHost, member: int) -> None:
        self.host, self.member = host, member
        clock = host.network.clock
        self.seconds = clock.seconds
        self.callLater = clock.callLater
        self.getDelayedCalls = clock.getDelayedCalls
        self.nameResolver: Any = self

    def installNameResolver(self, resolver: Any) -> Any:
        previous, self.nameResolver = self.nameResolver, resolver
        return previous

    def resolveHostName(self, receiver: Any, hostName: str, portNumber: int = 0, *_: Any, **__: Any) -> None:
        receiver.resolutionBegan(None)
        receiver.addressResolved(IPv4Address("TCP", HOST, portNumber))
        receiver.resolutionComplete()

    def listenTCP(self, port: int, factory: Any, backlog: int = 50, interface: str = "") -> IListeningPort:
        return _Port(self, self.host.tcp_address(port), factory)

    def listenUNIX(
        self, address: str, factory: Any, backlog: int = 50, mode: int = 0o666, wantPID: bool = False
    ) -> IListeningPort:
        return _Port(self, UNIXAddress(address), factory)

    def connectTCP(
        self, host: str, port: int, factory: Any, timeout: float | None = 30, bindAddress: object = None
    ) -> _Connector:
        return _Connector(self, self.host.tcp_address(port), factory, timeout)

    def connectUNIX(
        self, address: str, factory: Any, timeout: float | None = 30, checkPID: bool = False
    ) -> _Connector:
        return _Connector(self, UNIXAddress(address), factory, timeout)


@implementer(IListeningPort)
class _Port:
    def __init__(self, reactor: MemoryReactor, address: SocketAddress, factory: Any) -> None:
        self.reactor, self.factory = reactor, factory
        self._address = address
        self.startListening()

    def startListening(self) -> None:
        if self._address in self.reactor.host.ports:
            in_use = OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
            raise error.CannotListenError(HOST, self._address, in_use)
        self.reactor.host.ports[self._address] = self
        self.factory.doStart()

    def stopListening(self) -> Deferred[None]:
        if self.reactor.host.ports.get(self._address) is self:
            del self.reactor.host.ports[self._address]
            self.factory.doStop()
        return deferLater(self.reactor.host.network.clock, 0)

    def getHost(self) -> SocketAddress:
        return self._address


class _Connector:
    """Dials an address for a client factory; see `twisted.internet.interfaces.IConnector`."""

    def __init__(
        self, reactor: MemoryReactor, address: SocketAddress, factory: Any, timeout_seconds: float | None
    ) -> None:
        self._reactor, self._address, self._factory = reactor, address, factory
        self._timeout_seconds = timeout_seconds
        self._attempt_calls: list[TimedCall] = []
        self.transport: _Socket | None = None
        self.connect()

    def getDestination(self) -> SocketAddress:
        return self._address

    def connect(self) -> None:
        self._factory.doStart()
        self._schedule(DELIVERY_LATENCY_SECONDS, self._dial)
        if self._timeout_seconds is not None:
            self._schedule(self._timeout_seconds, lambda: self._fail(error.TimeoutError()))
        self._factory.startedConnecting(self)

    def stopConnecting(self) -> None:
        if not self._attempt_calls:
            raise error.NotConnectingError
        self._fail(error.UserError())

    def disconnect(self) -> None:
        if self._attempt_calls:
            self.stopConnecting()
        elif self.transport is not None:
            self.transport.loseConnection()

    def _schedule(self, seconds: float, function: Callable[[], None]) -> None:
        self._attempt_calls.append(self._reactor.callLater(seconds, function))

    def _end_attempt(self) -> None:
        calls, self._attempt_calls = self._attempt_calls, []
        for call in calls:
            if call.active():
                call.cancel()

    def _fail(self, reason: Exception) -> None:
        self._end_attempt()
        self._factory.clientConnectionFailed(self, Failure(reason))
        self._factory.doStop()

    def _dial(self) -> None:
        host, member = self._reactor.host, self._reactor.member
        port = host.ports.get(self._address)
        if port is None:
            self._fail(error.ConnectionRefusedError())
            return
        if host.network.is_cut(member, port.reactor.member):
            self._schedule(_SYN_RETRY_SECONDS, self._dial)
            return
        self._end_attempt()
        source = host.tcp_address() if isinstance(self._address, IPv4Address) else UNIXAddress(None)
        ours, theirs = host.network.pair(member, port.reactor.member)
        accepted = _Socket(theirs, self._address, source)
        self.transport = _Socket(ours, source, self._address, [self._on_lost])
        accepted.attach(port.factory)
        self.transport.attach(self._factory)

    def _on_lost(self, reason: Failure) -> None:
        self.transport = None
        self._factory.clientConnectionLost(self, reason)
        self._factory.doStop()


class _Socket(FileDescriptor):
    """The transport that a protocol gets.  It polls itself, in place of a reactor."""

    def __init__(
        self,
        end: MemoryTransport,
        host: SocketAddress,
        peer: SocketAddress,
        on_lost: Sequence[Callable[[Failure], None]] = (),
    ) -> None:
        clock: Any = end.network.clock  # This class overrides each method that would use it as a reactor.
        super().__init__(clock)
        self._clock = clock
        self._end, self._host, self._peer, self._on_lost = end, host, peer, on_lost
        self._is_writing = self._is_write_scheduled = self._is_aborted = False
        self.protocol: Any = None
        self.connected = 1
        end.protocol = events = _KernelEvents(self)
        end.registerProducer(events, True)

    def attach(self, factory: Any) -> None:
        """Connect a protocol of the factory, or close the connection if the factory builds none."""
        self.protocol = factory.buildProtocol(self._peer)
        if self.protocol is None:
            self.loseConnection()
        else:
            self.protocol.makeConnection(self)

    def getHost(self) -> SocketAddress:
        return self._host

    def getPeer(self) -> SocketAddress:
        return self._peer

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Do nothing: this network never delays small writes."""

    def setTcpKeepAlive(self, enabled: bool) -> None:
        """Do nothing: a kernel's first probe would come after the end of any test."""

    def startReading(self) -> None:
        self._end.resumeProducing()

    def stopReading(self) -> None:
        self._end.pauseProducing()

    def startWriting(self) -> None:
        self._is_writing = True
        self.poll()

    def stopWriting(self) -> None:
        self._is_writing = False

    def poll(self) -> None:
        """Schedule a write if there is one to make and the kernel has space for it."""
        if self._is_writing and not (self._is_write_scheduled or self._end.paused):
            self._is_write_scheduled = True
            self._clock.callLater(0, self._write)

    def _write(self) -> None:
        self._is_write_scheduled = False
        if self._is_writing and not self._is_aborted:
            if (reason := self.doWrite()) is not None:
                self.connectionLost(Failure(reason))
            self.poll()

    def writeSomeData(self, data: bytes) -> int:
        accepted = bytes(data[:SEND_BUFFER_BYTES])
        self._end.write(accepted)
        return len(accepted)

    def receive(self, data: bytes) -> None:
        """Pass data to the protocol, unless it has closed the connection."""
        if self.connected and not (self.disconnecting or self._is_aborted):
            self.protocol.dataReceived(data)

    def abortConnection(self) -> None:
        self._is_aborted = True
        self._end.abortConnection()

    def connectionLost(self, reason: Failure) -> None:
        if not self.connected:
            return
        super().connectionLost(reason)
        # The kernel still sends what it has, and discards what arrives.
        self._end.resumeProducing()
        self._end.loseConnection()
        if self.protocol is not None:
            self.protocol.connectionLost(reason)
        for notify in self._on_lost:
            notify(reason)


class _KernelEvents:
    """The protocol and producer of a `MemoryTransport`, which passes its events to a `_Socket`."""

    def __init__(self, socket: _Socket) -> None:
        self.dataReceived = socket.receive
        self.connectionLost = socket.connectionLost
        self.resumeProducing = socket.poll

    def pauseProducing(self) -> None:
        """Do nothing: `_Socket.poll` looks at the transport's state."""
