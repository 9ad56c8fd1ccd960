"""In-memory stream connections on a simulated clock, with stalls, partitions and backpressure."""

from dataclasses import dataclass, field
from typing import Any

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.error import ConnectError, ConnectionAborted, ConnectionDone, ConnectionRefusedError
from twisted.internet.interfaces import IAddress, IListeningPort, IProtocol, IStreamClientEndpoint
from twisted.python.failure import Failure
from zope.interface import implementer

from twistedetcd.testing.clock import SimulatedClock

DELIVERY_LATENCY_SECONDS = 0.001
DIAL_TIMEOUT_SECONDS = 2.0
SEND_BUFFER_BYTES = 64 * 1024


@implementer(IAddress)
@dataclass(frozen=True)
class Address:
    """An address on the in-memory network; the host is the member ID in hex."""

    host: str
    port: int = 2380


class MemoryNetwork:
    """
    An in-memory network of listeners and connections, addressed by member ID.

    Args:
        clock: The clock that schedules all deliveries.

    Attributes:
        should_reset_on_partition: Whether cutting a link resets its connections instead of silencing them.
        ends: Both ends of each connection.
    """

    def __init__(self, clock: SimulatedClock) -> None:
        self.clock = clock
        self.should_reset_on_partition = False
        self.ends: list[MemoryTransport] = []
        self._listeners: dict[int, Any] = {}
        self._partitioned_member_pairs: set[frozenset[int]] = set()
        self._stalled_members: set[int] = set()

    def at(self, member: int) -> MemberNetworkInterface:
        """Return the interface through which a member listens and dials."""
        return MemberNetworkInterface(self, member)

    def listen(self, member: int, factory: Any) -> IListeningPort:
        self._listeners[member] = factory
        factory.doStart()
        return MemoryPort(self, member)

    def listener(self, member: int) -> Any:
        """Return the factory that listens for a member, or ``None``."""
        return self._listeners.get(member)

    def stop_listening(self, member: int) -> None:
        self._listeners.pop(member).doStop()

    def cut(self, one: int, other: int) -> None:
        self._partitioned_member_pairs.add(frozenset((one, other)))
        for end in list(self.ends):
            if self.should_reset_on_partition and self.is_partitioned(end):
                end.lost(ConnectionAborted())

    def mend(self, one: int, other: int) -> None:
        self._partitioned_member_pairs.discard(frozenset((one, other)))

    def is_cut(self, one: int, other: int) -> bool:
        return frozenset((one, other)) in self._partitioned_member_pairs

    def is_partitioned(self, end: MemoryTransport) -> bool:
        return self.is_cut(end.member, end.remote_member)

    def stall(self, member: int) -> None:
        self._stalled_members.add(member)

    def unstall(self, member: int) -> None:
        self._stalled_members.discard(member)
        for end in self.ends:
            end.schedule_delivery()

    def is_stalled(self, member: int) -> bool:
        return member in self._stalled_members

    def pair(self, member: int, to: int) -> tuple[MemoryTransport, MemoryTransport]:
        """Return both ends of a new connection, without protocols.  The first end is ``member``'s."""
        one, other = MemoryTransport(self, member, to), MemoryTransport(self, to, member)
        one.remote_transport, other.remote_transport = other, one
        self.ends += [one, other]
        return one, other

    def connect(self, member: int, to: int, factory: Any) -> Deferred[IProtocol]:
        if self.is_cut(member, to):
            pending: Deferred[IProtocol] = Deferred()
            self.clock.callLater(DIAL_TIMEOUT_SECONDS, _time_out_dial, pending)
            return pending
        listener = self._listeners.get(to)
        if listener is None:
            return fail(ConnectionRefusedError())
        accepted = listener.buildProtocol(Address(f"{member:x}"))
        ours = factory.buildProtocol(Address(f"{to:x}"))
        one, other = self.pair(member, to)
        one.protocol, other.protocol = ours, accepted
        if accepted is None:
            self.clock.callLater(0, one.lost, ConnectionDone())
            other.is_closed = True
        else:
            accepted.makeConnection(other)
        ours.makeConnection(one)
        return succeed(ours)


def _time_out_dial(pending: Deferred[IProtocol]) -> None:
    if not pending.called:
        pending.errback(ConnectError(string="timed out"))


@dataclass
class MemberNetworkInterface:
    """One member's view of the in-memory network; implements `twistedetcd.interfaces.PeerNetwork`."""

    network: MemoryNetwork
    member: int

    def listen(self, factory: Any) -> list[IListeningPort]:
        return [self.network.listen(self.member, factory)]

    def endpoint(self, url: str) -> MemoryEndpoint:
        # The member's ID in hexadecimal is the URL's path, or its host if it has no path.
        member = int(url.rpartition("/")[2].partition(":")[0], 16)
        return MemoryEndpoint(self.network, self.member, member)


@implementer(IListeningPort)
@dataclass
class MemoryPort:
    network: MemoryNetwork
    member: int

    def startListening(self) -> None:
        """Do nothing: the port listens from the moment it is created."""

    def stopListening(self) -> Deferred[None]:
        self.network.stop_listening(self.member)
        return succeed(None)

    def getHost(self) -> IAddress:
        return Address(f"{self.member:x}")


@implementer(IStreamClientEndpoint)
@dataclass
class MemoryEndpoint:
    network: MemoryNetwork
    member: int
    remote_member: int

    def connect(self, factory: Any) -> Deferred[IProtocol]:
        return self.network.connect(self.member, self.remote_member, factory)


@dataclass(eq=False)
class MemoryTransport:
    """The Twisted transport at one end of an in-memory connection."""

    network: MemoryNetwork
    member: int
    remote_member: int
    remote_transport: MemoryTransport = field(init=False)
    protocol: Any = None
    is_closed: bool = False
    is_closing: bool = False
    producer: Any = None
    paused: bool = False
    send_buffer: bytearray = field(default_factory=bytearray)
    is_delivery_scheduled: bool = False
    is_reading: bool = True

    def pauseProducing(self) -> None:
        self.is_reading = False

    def resumeProducing(self) -> None:
        self.is_reading = True
        self.remote_transport.schedule_delivery()

    def write(self, data: bytes) -> None:
        if self.is_closed or self.is_closing:
            return
        self.send_buffer += data
        if self.producer is not None and len(self.send_buffer) > SEND_BUFFER_BYTES and not self.paused:
            self.paused = True
            self.producer.pauseProducing()
        self.schedule_delivery()

    def writeSequence(self, pieces: list[bytes]) -> None:
        self.write(b"".join(pieces))

    def schedule_delivery(self) -> None:
        """Schedule delivery of buffered data or of a pending close."""
        if not (self.is_delivery_scheduled or self.is_closed) and (self.send_buffer or self.is_closing):
            self.is_delivery_scheduled = True
            self.network.clock.callLater(DELIVERY_LATENCY_SECONDS, self._deliver_buffered_data)

    def _deliver_buffered_data(self) -> None:
        self.is_delivery_scheduled = False
        stalled = self.network.is_stalled(self.remote_member) or not self.remote_transport.is_reading
        if self.is_closed or stalled or self.network.is_partitioned(self):
            return
        data = bytes(self.send_buffer[:SEND_BUFFER_BYTES])
        del self.send_buffer[: len(data)]
        if data and not self.remote_transport.is_closed:
            self.remote_transport.protocol.dataReceived(data)
        if self.is_closed:
            return
        if not self.send_buffer and self.paused and self.producer is not None:
            self.paused = False
            self.producer.resumeProducing()
        if self.is_closing and not self.send_buffer:
            self.lost(ConnectionDone())
            return
        self.schedule_delivery()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        assert streaming, "only push producers are supported"
        self.producer = producer

    def unregisterProducer(self) -> None:
        self.producer = None

    def loseConnection(self) -> None:
        self.is_closing = True
        self.schedule_delivery()

    def abortConnection(self) -> None:
        self.network.clock.callLater(0, self.lost, ConnectionAborted())

    def lost(self, reason: Exception) -> None:
        for end in (self, self.remote_transport):
            cut_off = (
                end is self.remote_transport
                and self.network.is_partitioned(self)
                and not self.network.should_reset_on_partition
            )
            if not end.is_closed and not cut_off:
                end.is_closed = True
                self.network.ends.remove(end)
                # Like a socket's transport, it drops its references to the protocol.
                protocol, end.protocol, end.producer = end.protocol, None, None
                end.send_buffer.clear()
                protocol.connectionLost(Failure(reason))

    def getPeer(self) -> Address:
        return Address(f"{self.remote_member:x}")

    def getHost(self) -> Address:
        return Address(f"{self.member:x}")
