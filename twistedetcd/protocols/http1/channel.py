"""
Parses an HTTP/1.1 connection with `twisted.web`, and tells its `Lifecycle` what has happened.

Chunked encoding keeps Twisted's limits: 1 KiB for the line that gives a chunk's size, and 64 KiB for the
trailers.  A request that exceeds either gets status 400, as does one with more than `HEADERS_MAX`
header fields.
"""

from http import HTTPStatus
from typing import Any

from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol
from twisted.internet.protocol import connectionDone
from twisted.protocols.policies import ProtocolWrapper
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel
from zope.interface import implementer

from twistedetcd.protocols.http1.header_cache import (
    FAST_PATH_BODY_BYTES_MAX,
    CachedHeadersRequest,
    HeaderCacheEntry,
)
from twistedetcd.protocols.http1.headers import find_header_block, has_token
from twistedetcd.protocols.http1.lifecycle import Lifecycle, PortConnections, State
from twistedetcd.protocols.http1.request import BodyKind, encode_rejection
from twistedetcd.protocols.rejections import Rejection
from twistedetcd.protocols.writing import can_write_now, write_now
from twistedetcd.util.twisted_private import drop_body_decoder

HEADER_BYTES_MAX = 16 * 1024
"""The request line and the headers together.  It fits a JWT and cookies, and bounds the header cache."""
HEADERS_MAX = 500
"""The number of header fields, each of which costs far more memory and time than its bytes."""


@implementer(IHalfCloseableProtocol)
class Channel(HTTPChannel):
    """
    An HTTP/1.1 connection, without the upgrade to HTTP/2.

    Attributes:
        lifecycle: Decides when the connection is read and closed.
        has_request_begun: True from the first byte of a request to the end of its response.
    """

    # Shell scripts end some or all lines with LF alone, which RFC 9112, 2.2 lets a server accept.
    delimiter = b"\n"
    MAX_LENGTH = totalHeadersSize = HEADER_BYTES_MAX
    maxHeaders = HEADERS_MAX

    lifecycle: Lifecycle
    has_request_begun = False
    transport: Any
    site: Any
    _port: PortConnections | None = None
    _bytes_fed_to_parser = 0  # passed to `twisted.web` since it was last idle
    _request_header_block = b""  # the current request's headers, if they arrived in one read
    _fast_path_request: CachedHeadersRequest | None = None
    _header_bytes = 0

    def report_to(self, port: PortConnections) -> None:
        """Let a port track this connection.  Call it before the connection is made."""
        self._port = port

    def connectionMade(self) -> None:
        self._uses_tls = self.isSecure()
        self.lifecycle = Lifecycle(self, self.transport, self.site.clock, self._port)
        super().connectionMade()

    @property
    def request(self) -> Any:
        """The current request, once its first line is complete; otherwise ``None``."""
        return self.requests[0] if self.requests else self._fast_path_request

    # Parsing.

    def dataReceived(self, data: bytes) -> None:
        self.lifecycle.on_input(data)

    def parse(self, data: bytes) -> None:
        """Parse input, from the header cache if possible."""
        # Some clients send an empty line after a body (RFC 9112, 2.2).
        if not self.has_request_begun and data.lstrip(b"\r\n"):
            self.has_request_begun = True
        if self._fast_path_request is None and not self._bytes_fed_to_parser:
            self._request_header_block = find_header_block(data)
            entry = self.site.header_cache.find(self._request_header_block, self._uses_tls)
            if entry is not None:
                self._fast_path_request = CachedHeadersRequest(entry, self)
                data = data[len(self._request_header_block) :]
        if self._fast_path_request is None:
            self._bytes_fed_to_parser += len(data)
            super().dataReceived(data)
            return
        self._fast_path_request.data_received(data)

    def lineReceived(self, line: bytes) -> None:
        """Record the request line, which Twisted only exposes after the body."""
        if self.lifecycle.is_ending:
            return
        line = line.removesuffix(b"\r")
        if not self.requests:  # pipelined requests are parsed one at a time
            self.request_line = line.split()
        self._header_bytes += len(line)
        if self._header_bytes > HEADER_BYTES_MAX:
            self.lineLengthExceeded(line)  # Twisted would respond with status 400, and give no reason
        else:
            super().lineReceived(line)

    def lineLengthExceeded(self, line: bytes) -> None:
        """Reject a request whose headers are too large."""
        if not self.lifecycle.is_ending:
            message = f"request headers are larger than the limit of {HEADER_BYTES_MAX} bytes"
            self.record_rejection(Rejection.PROTOCOL, message)
            self.write(encode_rejection(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, message))
            self.lifecycle.on_rejection()

    def record_rejection(self, reason: Rejection, error: str) -> None:
        """Count and log that the current request is turned away because of its headers or its sender."""
        if self.site.rejected_clients is not None:
            self.site.rejected_clients.record_request(reason, self.transport.getPeer(), error)

    def checkPersistence(self, request: Any, version: bytes) -> bool:
        # Twisted reads only the first such header, and splits it at spaces.
        if version == b"HTTP/1.1" and has_token(request, b"Connection", b"close"):
            request.setHeader(b"Connection", b"close")
            return False
        return not self.lifecycle.is_last_request and bool(super().checkPersistence(request, version))

    def allHeadersReceived(self) -> None:
        super().allHeadersReceived()
        request = self.request
        if request.is_streaming:
            self.persistent = False
            if request.body_kind is BodyKind.WEBSOCKET:
                self.length = None  # all that follows is for the request
            self.lifecycle.on_dispatch(State.STREAMING)
            request.begin(*self.request_line)

    def rawDataReceived(self, data: bytes) -> None:
        request = self.request
        if request is None:  # a stream's response has ended early, and the connection is closing
            return
        if request.body_kind is BodyKind.WEBSOCKET:
            request.handleContentChunk(data)
        elif not (request.is_streaming and request.received):  # input after a stream is discarded
            super().rawDataReceived(data)

    def allContentReceived(self) -> None:
        if (request := self.request) is not None:  # see `rawDataReceived`
            self.lifecycle.on_dispatch(State.SERVING_API if request.is_api_call else State.SERVING_HTTP)
            super().allContentReceived()

    def setLineMode(self, extra: bytes = b"") -> None:
        """Take the input after a finished request away from `twisted.web`, which would parse it at once."""
        super().setLineMode()
        self._bytes_fed_to_parser = self._header_bytes = 0
        self.has_request_begun = False
        self.lifecycle.on_response_end(extra + self.clearLineBuffer())

    # Requests with cached headers.

    def cache_headers(self, entry: HeaderCacheEntry) -> None:
        """Cache the current request's headers, unless other input arrived with the request."""
        is_only_input = self._bytes_fed_to_parser == len(self._request_header_block) + entry.body_bytes
        stays_open = self.persistent and not self.lifecycle.is_last_request
        if is_only_input and stays_open and entry.body_bytes <= FAST_PATH_BODY_BYTES_MAX:
            self.site.header_cache.add(self._request_header_block, self._uses_tls, entry)

    def send_response(self, response: bytes, rest: bytes) -> None:
        """Send an HTTP response; ``rest`` is the input that followed its request."""
        if can_write_now(self.lifecycle.unwrapped_transport):
            write_now(self.lifecycle.unwrapped_transport, response)
        else:
            self.transport.write(response)
        self._fast_path_request = None
        self.has_request_begun = False
        self.lifecycle.on_response_end(rest)

    # The send buffer.

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        super().registerProducer(producer, streaming)
        if self.lifecycle.is_send_buffer_full:
            super().pauseProducing()  # TLS and HTTP/2 transports report a full buffer only once

    def pauseProducing(self) -> None:
        self.lifecycle.on_send_buffer(is_full=True)
        super().pauseProducing()

    def resumeProducing(self) -> None:
        # First, because the response's producer may fill the buffer again.
        self.lifecycle.on_send_buffer(is_full=False)
        super().resumeProducing()
        self.lifecycle.refresh()  # `twisted.web` has resumed reading, whatever else is buffered

    # The end.

    def drain(self) -> None:
        """Close the connection after the response to the request that has begun, or now if there is none."""
        self.lifecycle.drain()

    def loseConnection(self) -> None:
        # `twisted.web` closes before a request is dispatched only after its response with status 400.
        if self.lifecycle.state in (State.IDLE, State.RECEIVING):
            self.record_rejection(Rejection.PROTOCOL, "the request is neither valid HTTP/1.1 nor HTTP/2")
        self.lifecycle.loseConnection()

    def readConnectionLost(self) -> None:
        """Handle a client's half-close."""
        self.lifecycle.on_half_close()

    def writeConnectionLost(self) -> None:
        """Do nothing; a lingering connection waits for the client's side."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.lifecycle.on_connection_lost()
        cached_request, self._fast_path_request = self._fast_path_request, None
        if cached_request is not None:
            cached_request.connection_lost(reason)
        super().connectionLost(reason)
        drop_body_decoder(self)


def report_to_port(protocol: IProtocol | None, port: PortConnections) -> None:
    """Make a new `Channel`, which may be wrapped, report to its port.  Other protocols are ignored."""
    while isinstance(protocol, ProtocolWrapper):
        protocol = protocol.wrappedProtocol
    if isinstance(protocol, Channel):
        protocol.report_to(port)
