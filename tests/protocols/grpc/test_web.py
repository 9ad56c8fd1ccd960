"""Non-gRPC requests over HTTP/2 are served by the HTTP/1.1 site, within the same limits."""

from typing import Any

from twisted.internet.error import ConnectionDone
from twisted.internet.interfaces import IPushProducer
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.python.failure import Failure
from twisted.web.resource import Resource
from twisted.web.server import NOT_DONE_YET, Request, Site
from zope.interface import implementer

from tests.protocols.client import START, Response, data, headers, reset, settings, window
from tests.protocols.portcase import Case
from twistedetcd.protocols.grpc import request_buffers, response_buffers, web
from twistedetcd.protocols.http2.framing import ErrorCode
from twistedetcd.protocols.http2.hpack import Header

RESPONSE_BYTES = 300_000


@implementer(IPushProducer)
class ChunkProducer:
    """Writes a response in chunks, as fast as backpressure allows."""

    def __init__(self, request: Any) -> None:
        self.request, self.left = request, RESPONSE_BYTES
        request.registerProducer(self, True)
        self.resumeProducing()

    def resumeProducing(self) -> None:
        self.producing = True
        while self.left and self.producing:
            self.left -= 1000
            self.request.write(bytes(1000))
        if not self.left:
            self.request.unregisterProducer()
            self.request.finish()

    def pauseProducing(self) -> None:
        self.producing = False

    def stopProducing(self) -> None:
        """Do nothing."""


class EchoResource(Resource):
    """Echoes the request; also serves a large response and a streamed one."""

    isLeaf = True
    slow: ChunkProducer | None = None

    def render(self, request: Request) -> bytes | int:
        if request.path == b"/large":
            return bytes(RESPONSE_BYTES)
        if request.path == b"/slow":
            self.slow = ChunkProducer(request)
            return NOT_DONE_YET
        request.setHeader(b"Connection", b"close")
        host = request.requestHeaders.getRawHeaders(b"host", [b"nobody"])[0]
        return b" ".join([request.method, request.uri, host, request.content.read()])


class RecordingProtocol(Protocol):
    """A stub HTTP/1.1 protocol that records its input."""

    def __init__(self) -> None:
        self.received = b""
        self.lost = 0

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost += 1


def http_request(path: bytes = b"/", method: bytes = b"GET", *more: Header) -> list[Header]:
    """The header list of a non-gRPC request."""
    return [(b":method", method), (b":scheme", b"http"), (b":path", path), (b":authority", b"a:1"), *more]


class WebCase(Case):
    """A port with an HTTP site, and one connection."""

    def setUp(self) -> None:
        super().setUp()
        self.resource = EchoResource()
        self.factory.http = Site(self.resource, reactor=self.clock)
        self.protocol, self.transport = self.connect()

    def get(self, stream: int, *sent: bytes) -> Response:
        """Send the chunks and return the response on a stream."""
        for piece in sent:
            self.protocol.dataReceived(piece)
            self.end_turn()
        return self.responses_on(self.transport)[stream]

    def use_recording_protocols(self) -> list[RecordingProtocol]:
        """Route requests to stub protocols, and return the list that collects them."""
        protocols: list[RecordingProtocol] = []

        def build() -> RecordingProtocol:
            protocols.append(RecordingProtocol())
            return protocols[-1]

        self.factory.http = Factory.forProtocol(build)  # type: ignore[arg-type]
        self.protocol, self.transport = self.connect()
        return protocols


class HTTPRequestTests(WebCase):
    """Plain HTTP requests reach the site."""

    def test_plain_http_and_grpc_requests_share_one_connection(self) -> None:
        for stream, *more in (
            (1,),
            (3, (b"content-type", b"text/plain")),
            (5, (b"content-type", b"application/json"), (b"grpc-timeout", b"1n")),
            (7, (b"content-type", b"application/grpcx")),
        ):
            response = self.get(stream, headers(stream, http_request(b"/x?y=1", b"GET", *more), end=True))
            self.assertEqual(b"GET /x?y=1 a:1 ", response.body)
            self.assertEqual(b"200", response.headers[0][b":status"])
            self.assertNotIn(b"connection", response.headers[0])
            self.assertTrue(response.ended)
        self.assertEqual([b"9"], self.get(9, self.call(9)).messages)
        self.assertEqual(0, self.protocol._inner_protocol.grpc.streaming_call_count)

    def test_body_without_content_length_arrives_in_one_chunk(self) -> None:
        request = headers(1, http_request(b"/", b"POST"), end=False) + data(1, b"abcdef")
        self.assertEqual(b"POST / a:1 abcdef", self.get(1, request).body)

    def test_request_body_reaches_the_http_resource_however_it_is_split_into_data_frames(self) -> None:
        length = (b"content-length", b"6")
        for stream, more, pieces in (
            (1, [], [b"abcdef"]),
            (3, [], [b"ab", b"", b"cdef", b""]),
            (5, [length], [b"abcdef"]),
            (7, [length], [b"\0\0\0\0\1", b"f"]),  # as a gRPC message would begin
        ):
            sent = [data(stream, piece, end=False) for piece in pieces[:-1]]
            begin = headers(stream, http_request(b"/", b"POST", *more))
            response = self.get(stream, begin, *sent, data(stream, pieces[-1]))
            self.assertEqual(b"POST / a:1 " + b"".join(pieces), response.body)

    def test_request_line_injection_gets_400(self) -> None:
        for stream, path, method in (
            (1, b"/ HTTP/1.1", b"GET"),
            (3, b"/a b", b"GET"),
            (5, b"/", b"GET /x HTTP/1.1"),
        ):
            response = self.get(stream, headers(stream, http_request(path, method), end=True))
            self.assertEqual((b"400", b""), (response.headers[0][b":status"], response.body))
        self.assertIsNone(self.get(7, headers(7, http_request(), end=True)).reset)

    def test_interim_1xx_response_is_forwarded(self) -> None:
        protocols = self.use_recording_protocols()
        self.get(1, headers(1, http_request(), end=True))
        transport: Any = protocols[0].transport
        for piece in (b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n", b"\r\nHTTP/1.1 200 OK\r\n\r\nbo", b"dy"):
            transport.write(piece)
        transport.loseConnection()
        self.end_turn()
        response = self.responses_on(self.transport)[1]
        self.assertEqual([{b":status": b"103", b"link": b"x"}, {b":status": b"200"}, {}], response.headers)
        self.assertEqual((b"body", 1), (response.body, protocols[0].lost))


class BrokenResponseTests(WebCase):
    """HTTP/2 has no closing of the connection by which a client could notice a truncated body."""

    def begin_response(self, stream: int, content_length: bytes | None = None) -> Any:
        requests = []

        def render(request: Request) -> int:
            if content_length is not None:
                request.setHeader(b"Content-Length", content_length)
            request.write(b"half")
            requests.append(request)
            return NOT_DONE_YET

        self.patch(self.resource, "render", render)
        self.get(stream, headers(stream, http_request(), end=True))
        return requests[0]

    def outcome(self, stream: int) -> tuple[bool, int | None]:
        self.end_turn()
        response = self.get(stream)
        return response.ended, response.reset

    def test_response_that_is_broken_off_resets_its_stream(self) -> None:
        self.begin_response(1).loseConnection()
        self.begin_response(3).transport.loseConnection()
        self.begin_response(5, content_length=b"8").loseConnection()
        for stream in (1, 3, 5):
            self.assertEqual((False, ErrorCode.CANCEL), self.outcome(stream))

    def test_response_that_is_finished_or_has_its_announced_length_is_complete(self) -> None:
        self.begin_response(1).finish()
        self.begin_response(3, content_length=b"4").loseConnection()
        for stream in (1, 3):
            self.assertEqual((True, None), self.outcome(stream))


class LimitTests(WebCase):
    """A client cannot make the server use more memory than over HTTP/1.1."""

    def test_response_producer_is_paused_until_the_client_reads(self) -> None:
        response = self.get(1, headers(1, http_request(b"/slow"), end=True))
        assert self.resource.slow is not None
        self.assertGreater(self.resource.slow.left, RESPONSE_BYTES // 2)
        self.assertFalse(response.ended)
        response = self.get(1, window(0, RESPONSE_BYTES) + window(1, RESPONSE_BYTES))
        self.assertEqual((RESPONSE_BYTES, True), (len(response.body), response.ended))

    def test_only_a_response_of_unknown_length_counts_as_a_stream(self) -> None:
        self.protocol, self.transport = self.connect(START + settings((4, 0)))
        buffers = list(self.factory.connections)[-1].grpc.response_buffers
        for stream, path in ((1, b"/large"), (3, b"/slow")):
            self.get(stream, headers(stream, http_request(path), end=True))
        self.assertEqual([1], [call.id for call in buffers.unary.held])
        self.assertEqual([3], [call.id for call in buffers.streams.held])

    def test_large_responses_are_reset_at_the_ceiling_and_stalled_ones_never_look_complete(self) -> None:
        self.protocol, self.transport = self.connect(START + settings((4, 0)))
        self.patch(response_buffers, "QUEUED_RESPONSE_BYTES_MAX", RESPONSE_BYTES // 10)
        self.clock.advance(0.1)
        resets = [self.get(n, headers(n, http_request(b"/large"), end=True)).reset for n in (1, 3, 5)]
        self.assertEqual([None, None, ErrorCode.ENHANCE_YOUR_CALM], resets)
        self.assertTrue(self.get(7, headers(7, http_request(), end=True) + window(7, 1000)).ended)
        self.clock.pump([0.1] * 50)
        self.assertEqual((ErrorCode.ENHANCE_YOUR_CALM, False), (self.get(1).reset, self.get(1).ended))

    def test_large_bodies_wait_for_the_same_budget_as_grpc_messages(self) -> None:
        self.patch(request_buffers, "PARTIAL_BODY_BYTES_MAX", 4 << 18)
        self.protocol, self.transport = self.connect()
        fields, streams = http_request(b"/", b"POST", (b"content-length", b"262144")), (1, 3, 5, 7, 9)
        for stream in streams:
            self.get(stream, headers(stream, fields), data(stream, bytes(16384), end=False) * 8)
        self.assertEqual([1, 1, 1, 1, 0], list(map(self.window_updates, streams)))
        self.get(1, data(1, bytes(16384), end=False) * 8, data(1, b""))
        self.assertEqual(1, self.window_updates(9))

    def test_unfinished_request_times_out_as_over_http1(self) -> None:
        self.get(1, headers(1, http_request(b"/", b"POST")))
        site: Any = self.factory.http
        self.clock.pump([1.0] * (site.timeOut + 1))
        self.assertEqual(ErrorCode.CANCEL, self.responses_on(self.transport)[1].reset)

    def test_http_protocol_gets_connection_lost_exactly_once(self) -> None:
        protocols = self.use_recording_protocols()
        for stream in (1, 3, 5, 7):
            self.get(stream, headers(stream, http_request(b"/", b"POST")))
        _, second, third, _ = protocols
        self.get(1, reset(1))
        transport: Any = second.transport
        transport.abortConnection()
        transport = third.transport
        transport.write(b"HTTP/1.1 413 X\r\n\r\n")
        transport.loseConnection()
        transport.write(b"more")
        transport.loseConnection()
        self.end_turn()
        self.get(5, data(5, b"x"))
        self.assertEqual([1, 1, 1, 0], [protocol.lost for protocol in protocols])
        self.protocol.connectionLost(Failure(ConnectionDone()))
        self.end_turn()
        self.assertEqual([1, 1, 1, 1], [protocol.lost for protocol in protocols])
        self.assertNotIn(b"x", third.received.partition(b"\r\n\r\n")[2])

    def test_paused_upload_withholds_window_updates_until_resumed(self) -> None:
        protocols = self.use_recording_protocols()
        self.get(1, headers(1, http_request(b"/", b"POST")))
        transport: Any = protocols[0].transport
        self.assertIsInstance(transport, web.HTTPBridge)
        transport.pauseProducing()
        sent = [data(1, bytes(16384), end=False)] * 8
        self.get(1, *sent)
        updates = self.window_updates(1)
        transport.resumeProducing()
        self.end_turn()
        self.assertEqual((0, 1), (updates, self.window_updates(1)))

    def window_updates(self, stream: int) -> int:
        """Count the WINDOW_UPDATE frames sent for a stream."""
        return sum(frame.stream == stream for frame in self.responses_on(self.transport).others)
