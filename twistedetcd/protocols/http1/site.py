"""
A site of `twisted.web` whose requests cost bounded memory, and may be answered while they come.

Twisted serves a request once all of its body is there.  Here, one whose client goes on when it has read
answers is served from its head on, and its resource is given the body bit by bit; a WebSocket is the same,
with a body that ends with the connection.
"""

from __future__ import annotations

from collections.abc import Callable
from io import BytesIO
from typing import Any, NamedTuple, Protocol
from urllib.parse import unquote_to_bytes

from twisted.internet.interfaces import IDelayedCall, IHalfCloseableProtocol, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.protocols.policies import ProtocolWrapper
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel
from twisted.web.resource import Resource
from twisted.web.server import Request as SiteRequest
from twisted.web.server import Site
from zope.interface import implementer

from twistedetcd.protocols.http1.header_cache import (
    END,
    WHOLE_BYTES_MAX,
    HeaderCache,
    Repeat,
    Repeated,
    Serve,
)
from twistedetcd.protocols.http1.websocket import asks_for_websocket
from twistedetcd.protocols.writing import has_room, write_now

BODY_BYTES_MAX = 64 * 1024  # of requests whose body nobody reads: a larger one ends the connection
BODIES_BYTES_MAX = 256 * 1024 * 1024
"""Of all requests that are being received; one that would go beyond is refused."""
_OF_ONE_ANSWER = {b"Date", b"Content-Type", b"Content-Length"}
BACKLOG_BYTES_MAX = 64 * 1024
"""Pipelined input that may wait behind a request in flight before the connection stops reading."""
SHARE_BYTES = 4096
"""How much of a request that is served while it comes is handled in one turn: some 25 ms of work at worst."""


class BodyReceiver(Protocol):
    """What reads the body of a request; see `Request.deliver_body`."""

    def data_received(self, data: bytes) -> int:
        """Take a piece; returns how many bytes are kept until more comes."""

    def half_closed(self) -> None:
        """The body is complete."""


class Bodies(NamedTuple):
    """
    Which requests have a body that is read.

    Attributes:
        prefixes: How their paths may begin.
        bytes_max: The longest that is taken as a whole.
        is_stream: Whether a request for a path is answered while it comes, if its length is not known before.
    """

    prefixes: tuple[bytes, ...] = ()
    bytes_max: int = 0
    is_stream: Callable[[bytes], bool] = lambda path: False


class Request(SiteRequest):
    """
    A request whose body is counted, and kept only if it is read.  No form is parsed.

    Attributes:
        received: Whether all of it has come.
        streams: Whether it is served while it comes.
        body_bytes: How many have come of its body.
        is_call: Whether its body is read: it is no page, but a call.
    """

    channel: Any
    content: Any
    received = False
    streams = False
    _receiver: BodyReceiver | None = None
    _next: IDelayedCall | None = None
    _held_back = False  # by the application
    _stopped = False  # what the transport was told
    _refused = False
    _many_messages = False
    is_call = False
    body_bytes = _held_bytes = 0

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._coming = bytearray()  # what the receiver has not been given yet

    def gotLength(self, length: int | None) -> None:
        self.content = BytesIO()
        bodies = self.channel.site.bodies
        # The channel knows the path, but tells it only after the body.
        path = self.channel._path = _of_this_host(self.channel._path)
        path = unquote_to_bytes(path.partition(b"?")[0])
        self.is_call = bodies.bytes_max > 0 and path.startswith(bodies.prefixes)
        self._bytes_max = bodies.bytes_max if self.is_call else BODY_BYTES_MAX
        if self.is_call:
            self._many_messages = bodies.is_stream(path)
            self.streams = self._many_messages if length is None else length == 0 and asks_for_websocket(self)
        if length is not None and length > self._bytes_max:
            self._refuse()

    def begin(self, command: bytes, path: bytes, version: bytes) -> None:
        """Serve it while it comes."""
        self.setHeader(b"Connection", b"close")  # the answer may end before the request does
        super().requestReceived(command, path, version)

    def deliver_body(self, receiver: BodyReceiver) -> None:
        """Give ``receiver`` the body: a single message at once, a stream of messages in shares."""
        self._receiver = receiver
        if self.received and self._many_messages:
            self._coming += self.content.read()
            self._hand_on(receiver)
        elif self.received:
            receiver.data_received(self.content.read())
            receiver.half_closed()

    def remember(self, serve: Serve) -> None:
        """
        Have requests with the same head served without `twisted.web` from now on, if they are short.

        Args:
            serve: Does for a body what is being done for this request's.
        """
        length, expects = self.getHeader(b"Content-Length"), self.getHeader(b"Expect")
        if length is not None and expects is None and self.clientproto == b"HTTP/1.1":
            headers = self.responseHeaders.getAllRawHeaders()
            fields = [
                b"%b: %b\r\n" % (name, value)
                for name, values in headers
                for value in values
                if name not in _OF_ONE_ANSWER
            ]
            self.channel.remember(Repeat(self.body_bytes, b"".join(fields), serve))

    def handleContentChunk(self, data: bytes) -> None:
        if self.finished or self._refused:
            return
        self.body_bytes += len(data)
        if self.is_call and self.channel.site.held + len(data) > BODIES_BYTES_MAX:
            self._refuse()
        elif self._receiver is not None:
            self._coming += data
            if self._next is None:
                self._hand_on(self._receiver)
            else:
                self._hold(self._held_bytes + len(data))
        elif self.body_bytes > self._bytes_max:
            self._refuse()
        elif self.is_call:
            self._hold(self.body_bytes)
            self.content.write(data)

    def _hand_on(self, receiver: BodyReceiver) -> None:
        """Give the receiver its share of what came, and the next one in another turn: others have theirs."""
        self._next = None
        share = bytes(self._coming[:SHARE_BYTES])
        del self._coming[:SHARE_BYTES]
        try:
            held = receiver.data_received(share)
            if self.finished:
                return
            self._hold(held + len(self._coming))
            if self._coming:
                self._next = self.channel.site.clock.callLater(0, self._hand_on, receiver)
            elif self.received:
                receiver.half_closed()
        except BaseException:
            self.channel.loseConnection()
            raise
        self._read_or_not()

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        if self._refused:
            return
        self.received = True
        if self._receiver is not None:
            if self._next is None:
                self._receiver.half_closed()
            return
        self._hold(0)
        self.content.seek(0)
        super().requestReceived(command, path, version)

    def finish(self) -> None:
        self._let_go()
        super().finish()

    def connectionLost(self, reason: Failure) -> None:
        self._let_go()
        super().connectionLost(reason)

    def _let_go(self) -> None:
        """Forget what came of the body."""
        self._hold(0)
        self._coming.clear()
        if self._next is not None:
            self._next.cancel()
            self._next = None

    def _hold(self, length: int) -> None:
        """Note how much of the body is kept until more comes."""
        if length != self._held_bytes:
            self.channel.site.held += length - self._held_bytes
            self._held_bytes = length

    def pauseProducing(self) -> None:
        """Have the client send no more of the body; what is on its way still comes."""
        self._held_back = self.streams and not self.received
        self._read_or_not()

    def resumeProducing(self) -> None:
        """End `pauseProducing`."""
        self._held_back = False
        self._read_or_not()

    @property
    def paused(self) -> bool:
        """Whether the client shall send no more for now."""
        return self._held_back or self._next is not None

    def _read_or_not(self) -> None:
        if self.paused != self._stopped and not self.finished and self.channel is not None:
            self._stopped = self.paused
            self.channel.read_or_not()

    def setHeader(self, name: Any, value: Any) -> None:
        if name.lower() != b"server":  # etcd does not send it
            super().setHeader(name, value)

    def _refuse(self) -> None:
        """Answer before the whole body has arrived, and close the connection, so that no more is read."""
        if not self._refused:
            self._refused = True
            self.requestHeaders.removeHeader(b"Expect")
            if not self.startedWriting:
                self.channel.write(
                    b"HTTP/1.1 413 Request Entity Too Large\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
                )
            self.channel.loseConnection()


def _of_this_host(target: bytes) -> bytes:
    """The path of a request, whose target may be a whole URL, as to a proxy."""
    if not target.lower().startswith((b"http://", b"https://")):
        return target
    return b"/" + target.split(b"/", 3)[3] if target.count(b"/") > 2 else b"/"


def _with_returns(data: bytes) -> bytes:
    """The same with the line ends of HTTP, if a whole head has others: shell scripts write LF alone."""
    head, is_whole, body = data.partition(b"\n\n")
    return head.replace(b"\n", b"\r\n") + END + body if is_whole and b"\r" not in head else data


@implementer(IHalfCloseableProtocol)
class Channel(HTTPChannel):
    """
    An HTTP/1.1 connection, without the upgrade to HTTP/2.

    Pipelined requests wait in a bounded backlog.  One is started per reactor turn, and none while the
    transport's send buffer is full, so a client that does not read costs one response.
    """

    transport: Any
    site: Any
    _is_websocket = False
    _is_full = False  # with answers that the client does not take
    _given_bytes = 0  # to `twisted.web`, since it had nothing left to do
    _head = b""  # that of the request it got first, if it came in one piece
    _repeated: Repeated | None = None
    _backlog = b""
    _backlog_call: IDelayedCall | None = None

    def connectionMade(self) -> None:
        self._is_secure = self.isSecure()
        self._direct = self.transport
        # Behind wrappers that pass on what they are given.  Others, such as TLS, must see it.
        while isinstance(self._direct, ProtocolWrapper) and type(self._direct).write is ProtocolWrapper.write:
            self._direct = self._direct.transport
        super().connectionMade()

    def dataReceived(self, data: bytes) -> None:
        if self.transport.disconnecting:
            return  # TLS goes on reading until the client closes its side, too
        if self._backlog or self._must_wait():
            self._backlog += data
            self.read_or_not()
        else:
            self._parse(data)

    def _in_flight(self) -> bool:
        """Whether a request has been received completely and its response has not ended."""
        if self._repeated is not None:
            return self._repeated.received
        return bool(self.requests) and self.requests[0].received

    def _must_wait(self) -> bool:
        """Whether further input has to stay in the backlog."""
        if self.requests and self.requests[0].streams:
            return False  # it is the connection's last request, and paces its own input
        return self._is_full or self._in_flight()

    def _parse(self, data: bytes) -> None:
        if self._repeated is None and not self._given_bytes:
            data = _with_returns(data)
            end = data.find(END) + len(END)
            self._head = data[:end] if end >= len(END) else b""
            repeat = self.site.repeats.find(self._head, self._is_secure)
            if repeat is not None:
                self._repeated = Repeated(repeat, self)
                data = data[end:]
        if self._repeated is None:
            self._given_bytes += len(data)
            super().dataReceived(data)
            return
        self.resetTimeout()
        self._repeated.data_received(data)

    def lineLengthExceeded(self, line: bytes) -> None:
        """Refuse a head with a line that is too long."""
        self.transport.write(b"HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\n\r\n")
        self.loseConnection()

    def answered(self, answer: bytes, rest: bytes) -> None:
        """See `twistedetcd.protocols.http1.header_cache.Connection`."""
        if has_room(self._direct):
            write_now(self._direct, answer)
        else:
            self.transport.write(answer)
        self._repeated = None
        if rest or self._backlog:
            self._backlog = rest + self._backlog
            self._schedule_backlog()

    def setLineMode(self, extra: bytes = b"") -> None:
        """Take back the input after a finished request, which `twisted.web` would parse at once."""
        super().setLineMode()
        self._given_bytes = 0
        self._backlog = extra + self.clearLineBuffer() + self._backlog
        self._schedule_backlog()

    def _schedule_backlog(self) -> None:
        if self._backlog and self._backlog_call is None and not self._must_wait():
            self._backlog_call = self.site.clock.callLater(0, self._parse_backlog)
        self.read_or_not()

    def _parse_backlog(self) -> None:
        self._backlog_call = None
        if self._must_wait() or self.transport.disconnecting:
            return
        # Input that the parser holds is not counted, so it gets a bounded part.
        data, self._backlog = self._backlog[:BACKLOG_BYTES_MAX], self._backlog[BACKLOG_BYTES_MAX:]
        try:
            self._parse(data)
        except BaseException:
            self.transport.abortConnection()  # as the reactor does when dataReceived raises
            raise
        self._schedule_backlog()

    def remember(self, repeat: Repeat) -> None:
        """Remember the head of the request under way, if nothing else has come."""
        is_alone = self._given_bytes == len(self._head) + repeat.body_bytes
        if is_alone and self.persistent and repeat.body_bytes <= WHOLE_BYTES_MAX:
            self.site.repeats.add(self._head, self._is_secure, repeat)

    def loseConnection(self) -> None:
        if self._is_secure and not self.transport.disconnecting:
            self.transport.resumeProducing()  # TLS closes only once it has read the client's close_notify
        super().loseConnection()

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._backlog = b""
        if self._backlog_call is not None:
            self._backlog_call.cancel()
            self._backlog_call = None
        repeated, self._repeated = self._repeated, None
        if repeated is not None:
            repeated.lost(reason)
        super().connectionLost(reason)

    def allHeadersReceived(self) -> None:
        super().allHeadersReceived()
        request = self.requests[-1]
        if request.streams:
            self.persistent = False
            self.setTimeout(None)
            if self.length == 0:
                self._is_websocket = True
                self.length = None  # all that follows is for the request
            request.begin(self._command, self._path, self._version)

    def rawDataReceived(self, data: bytes) -> None:
        request = self.requests[0] if self.requests else None
        if self._is_websocket:
            if request is not None:
                request.handleContentChunk(data)
        elif request is None or not (request.streams and request.received):
            super().rawDataReceived(
                data
            )  # else the connection ends with the answer, and so does what follows

    def allContentReceived(self) -> None:
        if self.requests:  # else it was answered before its end, and the connection ends
            super().allContentReceived()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        super().registerProducer(producer, streaming)
        if self._is_full:
            super().pauseProducing()  # TLS and HTTP/2 transports report a full buffer only once

    def pauseProducing(self) -> None:
        self._is_full = True
        super().pauseProducing()

    def resumeProducing(self) -> None:
        self._is_full = False
        super().resumeProducing()
        self._schedule_backlog()

    def read_or_not(self) -> None:
        """Pause or resume reading from the client, according to what is buffered in either direction."""
        if self.transport.disconnecting:
            return
        if self.requests and self.requests[0].streams:
            pause = self._is_full or bool(self._backlog) or self.requests[0].paused
        elif self._in_flight():
            pause = len(self._backlog) > BACKLOG_BYTES_MAX  # until then, read to notice a disconnection
        else:
            pause = self._is_full or bool(self._backlog)
        (self.transport.pauseProducing if pause else self.transport.resumeProducing)()

    def readConnectionLost(self) -> None:
        """
        The client will send no more.

        It may still wait for a page.  One that has made a call has hung up, as far as etcd is concerned: what
        it was about to get, such as a lock, is somebody else's.
        """
        request = self.requests[0] if self.requests else None
        if request is not None and request.received and not request.is_call:
            self.persistent = False
        elif request is None and self._repeated is None:
            self.loseConnection()
        else:
            self.transport.abortConnection()  # also if it does not take what was written

    def writeConnectionLost(self) -> None:
        """Never: we close both sides at once."""


class BoundedSite(Site):
    """
    The site.

    Args:
        root: Its pages.
        clock: For time limits.
        bodies: Which requests have a body that is read; none unless given.

    Attributes:
        held: How many bytes have come of bodies that are not complete.
    """

    noisy = False
    protocol = Channel  # type: ignore[assignment]
    requestFactory = Request

    def __init__(self, root: Resource, clock: IReactorTime, bodies: Bodies | None = None) -> None:
        super().__init__(root, reactor=clock)
        self.clock = clock
        self.bodies = bodies or Bodies()
        self.held = 0
        self.repeats = HeaderCache()

    def log(self, request: Any) -> None:
        """No line for a request, as in etcd: probes come every few seconds."""
