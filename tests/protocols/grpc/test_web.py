"""web: a request over HTTP/2 that is no gRPC gets what HTTP/1.1 has, within the same limits."""

from __future__ import annotations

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
from twistedetcd.protocols.grpc import web
from twistedetcd.protocols.http2.framing import ErrorCode
from twistedetcd.protocols.http2.hpack import Header

PAGE_BYTES = 300_000


@implementer(IPushProducer)
class Slowly:
    """Writes a page in pieces, as fast as they go."""

    def __init__(self, request: Any) -> None:
        self.request, self.left = request, PAGE_BYTES
        request.registerProducer(self, True)
        self.resumeProducing()

    def resumeProducing(self) -> None:
        self.going = True
        while self.left and self.going:
            self.left -= 1000
            self.request.write(bytes(1000))
        if not self.left:
            self.request.unregisterProducer()
            self.request.finish()

    def pauseProducing(self) -> None:
        self.going = False

    def stopProducing(self) -> None:
        """Nothing to let go."""


class Pages(Resource):
    """Tells what was asked for; large and slow ones, too."""

    isLeaf = True
    slow: Slowly | None = None

    def render(self, request: Request) -> bytes | int:
        if request.path == b"/large":
            return bytes(PAGE_BYTES)
        if request.path == b"/slow":
            self.slow = Slowly(request)
            return NOT_DONE_YET
        request.setHeader(b"Connection", b"close")
        host = request.requestHeaders.getRawHeaders(b"host", [b"nobody"])[0]
        return b" ".join([request.method, request.uri, host, request.content.read()])


class Talk(Protocol):
    """One protocol that the factory of HTTP/1.1 has built."""

    def __init__(self) -> None:
        self.received = b""
        self.lost = 0

    def dataReceived(self, data: bytes) -> None:
        self.received += data

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lost += 1


def asked(path: bytes = b"/", method: bytes = b"GET", *more: Header) -> list[Header]:
    """The header list of a request that is no gRPC."""
    return [(b":method", method), (b":scheme", b"http"), (b":path", path), (b":authority", b"a:1"), *more]


class WebCase(Case):
    """A port with pages, and one connection."""

    def setUp(self) -> None:
        super().setUp()
        self.pages = Pages()
        self.factory.http = Site(self.pages, reactor=self.clock)
        self.protocol, self.transport = self.connect()

    def get(self, stream: int, *sent: bytes) -> Response:
        """What comes back on a stream, after the client sent this."""
        for piece in sent:
            self.protocol.dataReceived(piece)
            self.end_turn()
        return self.answers(self.transport)[stream]

    def use_talks(self) -> list[Talk]:
        """Have requests go to protocols that do nothing by themselves."""
        talks: list[Talk] = []

        def build() -> Talk:
            talks.append(Talk())
            return talks[-1]

        self.factory.http = Factory.forProtocol(build)  # type: ignore[arg-type]
        self.protocol, self.transport = self.connect()
        return talks


class PageTests(WebCase):
    """Whoever asks as a browser does gets the pages."""

    def test_content_types(self) -> None:
        """Only application/grpc is gRPC; both go by one connection."""
        for stream, *more in (
            (1,),
            (3, (b"content-type", b"text/plain")),
            (5, (b"content-type", b"application/json"), (b"grpc-timeout", b"1n")),
            (7, (b"content-type", b"application/grpcx")),
        ):
            response = self.get(stream, headers(stream, asked(b"/x?y=1", b"GET", *more), end=True))
            self.assertEqual(b"GET /x?y=1 a:1 ", response.body)
            self.assertEqual(b"200", response.headers[0][b":status"])
            self.assertNotIn(b"connection", response.headers[0])
            self.assertTrue(response.ended)
        self.assertEqual([b"9"], self.get(9, self.call(9)).messages)
        self.assertEqual(0, self.protocol._inner.grpc.streaming)

    def test_all_at_once(self) -> None:
        """A short request comes through whole if it comes in one piece, its length not told."""
        request = headers(1, asked(b"/", b"POST"), end=False) + data(1, b"abcdef")
        self.assertEqual(b"POST / a:1 abcdef", self.get(1, request).body)

    def test_bodies(self) -> None:
        """A body comes through, in whatever pieces, and whether or not its length is told."""
        length = (b"content-length", b"6")
        for stream, more, pieces in (
            (1, [], [b"abcdef"]),
            (3, [], [b"ab", b"", b"cdef", b""]),
            (5, [length], [b"abcdef"]),
            (7, [length], [b"\0\0\0\0\1", b"f"]),  # as a gRPC message would begin
        ):
            sent = [data(stream, piece, end=False) for piece in pieces[:-1]]
            begin = headers(stream, asked(b"/", b"POST", *more))
            response = self.get(stream, begin, *sent, data(stream, pieces[-1]))
            self.assertEqual(b"POST / a:1 " + b"".join(pieces), response.body)

    def test_nonsense(self) -> None:
        """What would be another request in HTTP/1.1 is none."""
        for stream, path, method in (
            (1, b"/ HTTP/1.1", b"GET"),
            (3, b"/a b", b"GET"),
            (5, b"/", b"GET /x HTTP/1.1"),
        ):
            response = self.get(stream, headers(stream, asked(path, method), end=True))
            self.assertEqual((b"400", b""), (response.headers[0][b":status"], response.body))
        self.assertIsNone(self.get(7, headers(7, asked(), end=True)).reset)

    def test_information(self) -> None:
        """What HTTP/1.1 says before the answer is passed on as such."""
        talks = self.use_talks()
        self.get(1, headers(1, asked(), end=True))
        transport: Any = talks[0].transport
        for piece in (b"HTTP/1.1 103 Early Hints\r\nLink: x\r\n", b"\r\nHTTP/1.1 200 OK\r\n\r\nbo", b"dy"):
            transport.write(piece)
        transport.loseConnection()
        self.end_turn()
        response = self.answers(self.transport)[1]
        self.assertEqual([{b":status": b"103", b"link": b"x"}, {b":status": b"200"}, {}], response.headers)
        self.assertEqual((b"body", 1), (response.body, talks[0].lost))


class LimitTests(WebCase):
    """A client can make the server keep no more than over HTTP/1.1."""

    def test_one_that_does_not_read(self) -> None:
        """An answer is made no faster than the client takes it."""
        response = self.get(1, headers(1, asked(b"/slow"), end=True))
        assert self.pages.slow is not None
        self.assertGreater(self.pages.slow.left, PAGE_BYTES // 2)
        self.assertFalse(response.ended)
        response = self.get(1, window(0, PAGE_BYTES) + window(1, PAGE_BYTES))
        self.assertEqual((PAGE_BYTES, True), (len(response.body), response.ended))

    def test_unread(self) -> None:
        """While too much waits for a client, it gets no further pages."""
        self.protocol, self.transport = self.connect(START + settings((4, 0)))
        self.protocol._inner.grpc.unread_bytes_max = PAGE_BYTES - 1
        self.assertIsNone(self.get(1, headers(1, asked(b"/large"), end=True)).reset)
        self.assertEqual(
            ErrorCode.ENHANCE_YOUR_CALM, self.get(3, headers(3, asked(b"/large")), data(3, b"x")).reset
        )

    def test_one_that_stops(self) -> None:
        """A client that does not finish its request has as long as over HTTP/1.1."""
        self.get(1, headers(1, asked(b"/", b"POST")))
        site: Any = self.factory.http
        self.clock.pump([1.0] * (site.timeOut + 1))
        self.assertEqual(ErrorCode.CANCEL, self.answers(self.transport)[1].reset)

    def test_ends(self) -> None:
        """However a request ends, its protocol is told, once."""
        talks = self.use_talks()
        for stream in (1, 3, 5, 7):
            self.get(stream, headers(stream, asked(b"/", b"POST")))
        _, second, third, _ = talks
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
        self.assertEqual([1, 1, 1, 0], [talk.lost for talk in talks])
        self.protocol.connectionLost(Failure(ConnectionDone()))
        self.end_turn()
        self.assertEqual([1, 1, 1, 1], [talk.lost for talk in talks])
        self.assertNotIn(b"x", third.received.partition(b"\r\n\r\n")[2])

    def test_upload(self) -> None:
        """Who cannot take more of a body pauses its client, and no other."""
        talks = self.use_talks()
        self.get(1, headers(1, asked(b"/", b"POST")))
        transport: Any = talks[0].transport
        self.assertIsInstance(transport, web.Exchange)
        transport.pauseProducing()
        sent = [data(1, bytes(16384), end=False)] * 63
        self.get(1, *sent)
        updates = self.window_updates(1)
        transport.resumeProducing()
        self.end_turn()
        self.assertEqual((0, 1), (updates, self.window_updates(1)))

    def window_updates(self, stream: int) -> int:
        """How often the client was told to send more on a stream."""
        return sum(frame.stream == stream for frame in self.answers(self.transport).others)
