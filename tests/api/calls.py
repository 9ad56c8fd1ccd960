"""Fake calls, and a test case that serves the whole method table on an in-memory member."""

from collections.abc import Callable
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.server.harness import MemberHarness
from twistedetcd.api.calls import parse_call_metadata
from twistedetcd.api.methods import methods
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.calls import message_prefix
from twistedetcd.protocols.grpc.server import Request
from twistedetcd.protocols.http2.framing import SendQueue


class FakeConnection:
    """The parts of a connection that handlers use: the client's common name and address."""

    common_name: str | None = None
    peer: Any = None


class FakeCall:
    """A `twistedetcd.protocols.grpc.server.Call` that records its response or error status."""

    done = False  # the client is still connected
    on_cancelled: Callable[[], None] | None = None

    def __init__(self, *headers: tuple[bytes, bytes]) -> None:
        request = Request(None, None, b"", headers, None)
        self.request = request._replace(terms=parse_call_metadata(request))
        self.connection = FakeConnection()
        self.replied: bytes | None = None
        self.status: tuple[Code, str] | None = None

    def reply(self, message: bytes) -> None:
        assert self.replied is self.status is None, "ended twice"
        self.replied = message

    def reply_in_parts(self, parts: list[bytes]) -> None:
        self.reply(b"".join(parts))

    def fail(self, code: Code, message: str) -> None:
        assert self.replied is self.status is None, "ended twice"
        self.status = (code, message)


class FakeStream(FakeCall):
    """
    A streaming call that records what is sent.

    Attributes:
        window: The client's flow-control window in bytes; ``None`` for unlimited.
    """

    def __init__(self, *headers: tuple[bytes, bytes]) -> None:
        super().__init__(*headers)
        self.done = False
        self.finished = self.paused = False
        self.queue: SendQueue | None = None
        self.window: int | None = None
        self._sent = bytearray()

    def send(self, message: bytes) -> int:
        return self.send_prefixed(message_prefix(len(message)) + message)

    def send_prefixed(self, messages: bytes, count: int = 1) -> int:
        if self.done:
            return 0
        if self.queue is None:
            self.queue = SendQueue()
        self.queue.parts.append(messages)
        self.queue.bytes += len(messages)
        return self._pump()

    def _pump(self) -> int:
        while self.queue is not None:
            sendable = self.queue.bytes if self.window is None else min(self.window, self.queue.bytes)
            if not sendable:
                return self.queue.bytes
            piece = self.queue.take(sendable)
            self._sent += piece
            if self.window is not None:
                self.window -= len(piece)
            if not self.queue.parts:
                self.queue = None
        return 0

    def pause(self) -> None:
        self.paused = True

    def resume(self) -> None:
        self.paused = False

    def open(self, window: int | None = None) -> bool:
        """Set the client's flow-control window; return whether the send queue has drained."""
        self.window = window
        return not self._pump()

    def fail(self, code: Code, message: str) -> None:
        if not self.done:
            self.done = True
            super().fail(code, message)

    def finish(self) -> None:
        assert not self.done, "ended twice"
        self.done = self.finished = True

    def messages(self) -> list[bytes]:
        """Return the messages that the client received since the previous call."""
        found = []
        while len(self._sent) >= 5:
            length = int.from_bytes(self._sent[1:5], "big")
            if len(self._sent) < 5 + length:
                break
            found.append(bytes(self._sent[5 : 5 + length]))
            del self._sent[: 5 + length]
        return found


class APICase(SynchronousTestCase):
    """A running member and its gRPC method table."""

    def setUp(self) -> None:
        self.running = MemberHarness().start()
        self.member = self.running.member
        self.methods = methods(self.member, txn_operations_max=3)

    def begin(self, path: str, request: Any, *headers: tuple[bytes, bytes]) -> FakeCall:
        """Start a unary call without ending the reactor turn."""
        call: Any = FakeCall(*headers)
        raw = request if isinstance(request, bytes) else request.SerializeToString()
        unary = self.methods[path.encode()].unary
        assert unary is not None, path
        unary(call, raw)
        fake: FakeCall = call
        return fake

    def call[Response](
        self, path: str, request: Any, response: type[Response], *headers: tuple[bytes, bytes]
    ) -> Response:
        """Make a call that succeeds within one reactor turn, and return its response."""
        call = self.begin(path, request, *headers)
        self.running.end_turn()
        self.assertIsNone(call.status)
        assert call.replied is not None, "no answer"
        parsed: Response = response.FromString(call.replied)  # type: ignore[attr-defined]
        return parsed

    def refused(self, path: str, request: Any, *headers: tuple[bytes, bytes]) -> tuple[Code, str]:
        """Make a call that fails within one reactor turn, and return its status."""
        call = self.begin(path, request, *headers)
        self.running.end_turn()
        assert call.status is not None, call.replied
        return call.status

    def put(self, key: bytes, value: bytes = b"v") -> None:
        self.running.put(key, value)
        self.running.end_turn()
