"""Fixtures for HTTP/2 tests: an established connection, and assertions for connection and stream errors."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import (
    START,
    Frame,
    event_tuples,
    frames,
    headers,
    request,
)
from twistedetcd.protocols.http2.framing import (
    GOAWAY,
    RST_STREAM,
    ErrorCode,
    ResponseTemplate,
)
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.protocols.http2.server import ServerConnection

OK = ResponseTemplate(encode([(b":status", b"200")]), encode([(b"grpc-status", b"0")]))
OPENED, ENDED = "OPENED", "ENDED"
Events = list[tuple[str, int | None, Any]]


class Case(SynchronousTestCase):
    """A server connection after the preface, with its initial frames discarded."""

    def setUp(self) -> None:
        self.server: Any = ServerConnection(tuple)
        self.server.receive(START)
        self.out()

    def out(self) -> list[Frame]:
        """Return and clear the frames that the server has sent."""
        sent = b"".join(self.server.out)
        self.server.out.clear()
        self.server.reset_output_counters()
        return frames(sent)

    def send_frames(self, *parts: bytes) -> Events:
        """Send the parts to the server in one chunk, and return the events."""
        return event_tuples(self.server.receive(b"".join(parts)))

    def open(self, stream: int = 1, ended: bool = True) -> Any:
        """Open a stream with a request, which is complete unless ``ended`` is false."""
        self.server.receive(headers(stream, request(), end=ended))
        return self.server.streams[stream]

    def assert_connection_error(self, code: ErrorCode, *parts: bytes) -> None:
        """Assert that the parts cause a connection error with this code."""
        events = self.send_frames(*parts)
        self.assertEqual(("TERMINATED", None, code), events[-1])
        last = self.out()[-1]
        self.assertEqual((GOAWAY, 0), (last.kind, last.stream))
        self.assertEqual(code, int.from_bytes(last.payload[4:8], "big"))
        self.assertTrue(self.server.closed)
        self.assertEqual({}, self.server.streams)
        self.assertEqual([], self.send_frames(START))

    def assert_stream_error(self, stream: int, code: ErrorCode, *parts: bytes) -> Events:
        """Assert that the parts cause a stream error with this code, but no connection error."""
        events = self.send_frames(*parts)
        self.assertIn(Frame(RST_STREAM, 0, stream, int(code).to_bytes(4, "big")), self.out())
        self.assertNotIn(stream, self.server.streams)
        self.assertFalse(self.server.closed)
        return events
