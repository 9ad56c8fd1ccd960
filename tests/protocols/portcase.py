"""Fixtures for connection tests: a client port on a fake clock, with hand-written clients."""

from typing import Any

from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import START, Responses, data, headers, message, request
from twistedetcd.protocols.grpc.server import Call, Method
from twistedetcd.protocols.port import (
    ClientPortFactory,
)
from twistedetcd.protocols.turn import Turn

ECHO, WAIT, STREAM, BUG = (b"/test.Echo/" + name for name in (b"Unary", b"Wait", b"Stream", b"Bug"))


class Transport(StringTransport):
    """Counts writes."""

    def __init__(self) -> None:
        super().__init__()
        self.writes = 0

    def write(self, data: bytes) -> None:
        self.writes += bool(data)
        super().write(data)


class Plain(Protocol):
    """A stub HTTP/1.1 protocol that records its input."""

    def __init__(self) -> None:
        self.received = b""
        self.lost = 0

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Any = None) -> None:
        self.lost += 1


class StubHTTPFactory(Factory):
    """Records the protocols that it builds."""

    noisy = False

    def __init__(self) -> None:
        self.built: list[Plain] = []

    def buildProtocol(self, addr: Any) -> Plain:
        self.built.append(Plain())
        return self.built[-1]


class StreamRecorder:
    """A stream receiver that records its callbacks and can be made to raise."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.events: list[str] = []
        self.fails = False

    def record(self, event: str) -> None:
        self.events.append(event)
        if self.fails:
            raise ZeroDivisionError(event)

    def message_received(self, message: bytes) -> None:
        self.record("message")

    def half_closed(self) -> None:
        self.record("half closed")

    def cancelled(self) -> None:
        self.record("cancelled")

    def writable(self) -> None:
        self.record("writable")


class Case(SynchronousTestCase):
    """A port with an echo method, a deferred method, a streaming method and one that raises."""

    def setUp(self) -> None:
        self.clock = MemoryReactorClock()
        self.turn = Turn(self.clock)
        self.plains = StubHTTPFactory()
        self.waiting: list[Call] = []
        self.receivers: list[StreamRecorder] = []
        self.factory = ClientPortFactory(
            self.clock,
            self.turn,
            {
                ECHO: Method(unary=lambda call, body: call.reply(body)),
                WAIT: Method(unary=lambda call, body: self.waiting.append(call)),
                STREAM: Method(stream=self.open_stream),
                BUG: Method(unary=self.raise_error),
            },
            self.plains,
        )
        self.factory.doStart()
        self.addCleanup(self.factory.doStop)

    def open_stream(self, call: Call) -> StreamRecorder:
        self.receivers.append(StreamRecorder(call))
        return self.receivers[-1]

    @staticmethod
    def raise_error(call: Call, body: bytes) -> None:
        raise ZeroDivisionError

    def connect(self, first: bytes = START) -> tuple[Any, Transport]:
        """Open a connection, send ``first``, and discard the server's initial frames."""
        transport = Transport()
        protocol = self.factory.buildProtocol(None)
        protocol.makeConnection(transport)
        if first:
            protocol.dataReceived(first)
            self.end_turn()
            transport.clear()
            transport.writes = 0
        return protocol, transport

    def end_turn(self) -> None:
        self.clock.advance(0)

    def responses_on(self, transport: StringTransport) -> Responses:
        return Responses().take(transport.value())

    def assert_errors_logged(self, count: int = 1) -> None:
        self.assertEqual(count, len(self.flushLoggedErrors(ZeroDivisionError)))

    @staticmethod
    def call(stream: int, path: bytes = ECHO) -> bytes:
        return headers(stream, request(path)) + data(stream, message(b"%d" % stream))
