"""Base class and fixtures for tests of the peer port."""

from typing import Any

from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.logger import LogEvent, LogLevel, formatEvent, globalLogPublisher
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.peers.native.frames import (
    FrameKind,
    FrameParser,
    Hello,
    Lane,
    frame,
)
from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.raft.types import Message, MessageType
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork
from twistedetcd.testing.receiver import RecordingReceiver

CLUSTER, OURS, THEIRS, OTHER = 0xC1, 0x1111, 0x2222, 0x3333
FRAME_BYTES_MAX = 16 << 20
MESSAGE = Message(MessageType.HEARTBEAT, OURS, THEIRS, 3)


class RemoteEnd(Protocol):
    """The remote end of a connection, controlled by the test."""

    transport: Any

    def __init__(self) -> None:
        self.received = b""
        self.ended: Failure | None = None
        self._frames = FrameParser(FRAME_BYTES_MAX)
        self.frames: list[tuple[FrameKind, bytes]] = []

    def dataReceived(self, data: bytes) -> None:
        self.received += data
        if self.received[0] == 0:
            self.frames += self._frames.receive(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.ended = reason

    def kinds(self) -> list[FrameKind]:
        return [kind for kind, _ in self.frames if kind is not FrameKind.PING]


class PeerPortCase(SynchronousTestCase):
    """One member's transport on an in-memory network."""

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.network = MemoryNetwork(self.clock)
        self.transport = self.make(OURS)
        self.receiver = RecordingReceiver(OURS, CLUSTER)
        self.transport.http = Factory.forProtocol(_Echo)
        self.transport.start(self.receiver)
        self.logged: list[LogEvent] = []
        globalLogPublisher.addObserver(self.logged.append)
        self.addCleanup(globalLogPublisher.removeObserver, self.logged.append)

    def tearDown(self) -> None:
        self.transport.stop()
        self.clock.advance(60.0)
        self.assertEqual([], self.clock.getDelayedCalls())

    def make(self, member: int) -> PeerTransport:
        return PeerTransport(self.clock, self.network.at(member), lambda: 0.0, "3.6.14", FRAME_BYTES_MAX)

    def warnings(self) -> list[str]:
        return [formatEvent(event) for event in self.logged if event["log_level"] >= LogLevel.warn]

    def connect_and_send(self, data: bytes = b"", source: int = THEIRS, seconds: float = 0.1) -> RemoteEnd:
        """Connect to the peer port and send ``data``."""
        remote = RemoteEnd()
        factory = Factory.forProtocol(lambda: remote)
        self.network.connect(source, OURS, factory).addErrback(lambda failure: None)
        if data:
            remote.transport.write(data)
        self.clock.advance(seconds)
        return remote

    def hello(self, **fields: Any) -> bytes:
        hello = Hello(CLUSTER, THEIRS, OURS, Lane.URGENT, "3.6.14")._replace(**fields)
        return frame(FrameKind.HELLO, hello.encode())

    def connect_as_member(self, **fields: Any) -> RemoteEnd:
        """Connect as a member and complete the handshake."""
        remote = self.connect_and_send(self.hello(**fields))
        self.assertEqual([FrameKind.WELCOME], remote.kinds())
        return remote

    def send_data(self, remote: RemoteEnd, data: bytes) -> None:
        remote.transport.write(data)
        self.clock.advance(0.1)


class _Echo(Protocol):
    def dataReceived(self, data: bytes) -> None:
        assert self.transport is not None
        self.transport.write(b"you said " + data)
