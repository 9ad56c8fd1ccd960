"""
A `twisted.web` site with bounded memory per request and support for streaming requests.

Twisted dispatches a request once its whole body has arrived.  This site dispatches a streaming request after
its headers and delivers the body incrementally.  A WebSocket is a stream that ends with its connection.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from http import HTTPStatus
from io import BytesIO
from typing import Any, NamedTuple, Protocol
from urllib.parse import unquote_to_bytes

from twisted.internet.interfaces import IHalfCloseableProtocol, IProtocol, IReactorTime
from twisted.internet.protocol import connectionDone
from twisted.internet.tcp import Connection
from twisted.protocols.policies import ProtocolWrapper
from twisted.python.failure import Failure
from twisted.web.http import HTTPChannel
from twisted.web.resource import Resource
from twisted.web.server import Request as SiteRequest
from twisted.web.server import Site
from zope.interface import implementer

from twistedetcd.errors import Code
from twistedetcd.protocols.http1.connections import BlockedConnections, IdleConnections
from twistedetcd.protocols.http1.header_cache import (
    FAST_PATH_BODY_BYTES_MAX,
    HEADERS_TERMINATOR,
    CachedHeadersRequest,
    HeaderCache,
    HeaderCacheEntry,
    RequestHandler,
)
from twistedetcd.protocols.http1.websocket import is_websocket_upgrade
from twistedetcd.protocols.linger import LingeringClose
from twistedetcd.protocols.writing import can_write_now, write_now
from twistedetcd.util.timer import Timer
from twistedetcd.util.twisted_private import drop_body_decoder

IGNORED_BODY_BYTES_MAX = 64 * 1024  # for requests whose body is ignored; a larger one closes the connection
SITE_BUFFERED_BODY_BYTES_MAX = 256 * 1024 * 1024
"""Limit on the total size of incomplete bodies; a request that would exceed it is rejected."""
_UNCACHEABLE_HEADER_NAMES = {b"Date", b"Content-Type", b"Content-Length"}
PIPELINED_BYTES_MAX = 64 * 1024
"""Pipelined input that may wait behind a request in flight before the connection stops reading."""
BODY_SLICE_BYTES = 4096
"""Bytes of a streaming request processed per reactor iteration: about 25 ms of work at worst."""
REQUEST_STALL_SECONDS = 60.0
"""How long a client may pause within a request that is not a stream; nginx's ``client_body_timeout``."""
HEADER_BYTES_MAX = 16 * 1024
"""The request line and the headers together.  It fits a JWT and cookies, and bounds the header cache."""
HEADERS_MAX = 500
"""The number of header fields, each of which costs far more memory and time than its bytes."""


class BodyReceiver(Protocol):
    """A consumer of a request body; see `Request.deliver_body`."""

    def data_received(self, data: bytes) -> int:
        """Consume a chunk and return how many bytes remain buffered."""

    def half_closed(self) -> None:
        """Handle the end of the body."""


class RequestBodyPolicy(NamedTuple):
    """
    Selects the requests whose body is read.

    Attributes:
        path_prefixes: Their path prefixes.
        bytes_max: The size limit of a fully buffered body.
        is_streaming_path: Returns whether a chunked request for a path is streamed.
        flag: The flag from which ``bytes_max`` follows, if any, for the error message.
    """

    path_prefixes: tuple[bytes, ...] = ()
    bytes_max: int = 0
    is_streaming_path: Callable[[bytes], bool] = lambda path: False
    flag: str = ""


class Request(SiteRequest):
    """
    A request whose body is counted, and kept only if it is read.  No form is parsed.

    Attributes:
        received: Whether the whole request has arrived.
        is_streaming: Whether it is dispatched before its body is complete.
        body_bytes: The size of the body so far.
        is_api_call: Whether it is an API call, whose body is read.
    """

    channel: Any
    content: Any
    received = False
    is_streaming = False
    _body_receiver: BodyReceiver | None = None
    _is_paused_by_application = False  # by the application
    _is_transport_paused = False  # the pause state last applied to the transport
    _is_rejected_as_oversized = False
    _has_multi_message_body = False
    is_api_call = False
    body_bytes = _buffered_body_bytes = 0

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self._undelivered_body = bytearray()  # not yet delivered to the receiver
        self._body_slice_timer = Timer(self.channel.site.clock)

    def gotLength(self, length: int | None) -> None:
        self.content = BytesIO()
        bodies = self.channel.site.body_policy
        path = unquote_to_bytes(_to_origin_form(self.channel.request_line[1]).partition(b"?")[0])
        self.is_api_call = bodies.bytes_max > 0 and path.startswith(bodies.path_prefixes)
        self._body_bytes_max = bodies.bytes_max if self.is_api_call else IGNORED_BODY_BYTES_MAX
        if self.is_api_call:
            self._has_multi_message_body = bodies.is_streaming_path(path)
            self.is_streaming = (
                self._has_multi_message_body if length is None else length == 0 and is_websocket_upgrade(self)
            )
        if length is not None and length > self._body_bytes_max:
            self._reject_oversized_body()

    def begin(self, command: bytes, path: bytes, version: bytes) -> None:
        """Dispatch the request before its body has arrived."""
        self.setHeader(b"Connection", b"close")  # the response may end before the request does
        super().requestReceived(command, _to_origin_form(path), version)

    def deliver_body(self, receiver: BodyReceiver) -> None:
        """Deliver the body to ``receiver``: a single message at once, a stream of messages in slices."""
        if self.finished:
            return
        self._body_receiver = receiver
        if self.received and self._has_multi_message_body:
            self._undelivered_body += self.content.read()
            self._deliver_body_slice(receiver)
        elif self.received:
            receiver.data_received(self.content.read())
            receiver.half_closed()

    def cache_headers(self, serve: RequestHandler) -> None:
        """Cache the headers, so that ``serve`` handles later short requests with the same ones directly."""
        length, expects = self.getHeader(b"Content-Length"), self.getHeader(b"Expect")
        if length is not None and expects is None and self.clientproto == b"HTTP/1.1":
            headers = self.responseHeaders.getAllRawHeaders()
            fields = [
                b"%b: %b\r\n" % (name, value)
                for name, values in headers
                for value in values
                if name not in _UNCACHEABLE_HEADER_NAMES
            ]
            self.channel.cache_headers(HeaderCacheEntry(self.body_bytes, b"".join(fields), serve))

    def handleContentChunk(self, data: bytes) -> None:
        if self.finished or self._is_rejected_as_oversized:
            return
        self.body_bytes += len(data)
        if (
            self.is_api_call
            and self.channel.site.buffered_body_bytes + len(data) > SITE_BUFFERED_BODY_BYTES_MAX
        ):
            self._reject_body(
                f"unfinished requests have reached the limit of {SITE_BUFFERED_BODY_BYTES_MAX} bytes; "
                "try again later"
            )
        elif self._body_receiver is not None:
            self._undelivered_body += data
            if not self._body_slice_timer.is_pending:
                self._deliver_body_slice(self._body_receiver)
            else:
                self._set_buffered_body_bytes(self._buffered_body_bytes + len(data))
        elif self.body_bytes > self._body_bytes_max:
            self._reject_oversized_body()
        elif self.is_api_call:
            self._set_buffered_body_bytes(self.body_bytes)
            self.content.write(data)

    def _deliver_body_slice(self, receiver: BodyReceiver) -> None:
        """Deliver one slice of the body and schedule the next, so that other connections are not starved."""
        chunk = bytes(self._undelivered_body[:BODY_SLICE_BYTES])
        del self._undelivered_body[:BODY_SLICE_BYTES]
        try:
            held = receiver.data_received(chunk)
            if self.finished:
                return
            self._set_buffered_body_bytes(held + len(self._undelivered_body))
            if self._undelivered_body:
                self._body_slice_timer.start(0, self._deliver_body_slice, receiver)
            elif self.received:
                receiver.half_closed()
        except BaseException:
            self.channel.loseConnection()
            raise
        self._pause_or_resume_reading()

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        if self._is_rejected_as_oversized or self.finished:
            return
        self.received = True
        if self._body_receiver is not None:
            if not self._body_slice_timer.is_pending:
                self._body_receiver.half_closed()
            return
        self._set_buffered_body_bytes(0)
        self.content.seek(0)
        super().requestReceived(command, _to_origin_form(path), version)

    def finish(self) -> None:
        self._discard_body()
        super().finish()

    def connectionLost(self, reason: Failure) -> None:
        self._discard_body()
        super().connectionLost(reason)

    def _discard_body(self) -> None:
        """Discard the buffered body, and its receiver, which refers to this request."""
        self._body_receiver = None
        self._set_buffered_body_bytes(0)
        self._undelivered_body.clear()
        self._body_slice_timer.stop()

    def _set_buffered_body_bytes(self, length: int) -> None:
        """Record how many body bytes are buffered."""
        if length != self._buffered_body_bytes:
            self.channel.site.buffered_body_bytes += length - self._buffered_body_bytes
            self._buffered_body_bytes = length

    def pauseProducing(self) -> None:
        """Stop reading the body; data that was already read is still delivered."""
        self._is_paused_by_application = self.is_streaming and not self.received
        self._pause_or_resume_reading()

    def resumeProducing(self) -> None:
        """Resume reading the body."""
        self._is_paused_by_application = False
        self._pause_or_resume_reading()

    @property
    def paused(self) -> bool:
        """Whether reading the body is paused."""
        return self._is_paused_by_application or self._body_slice_timer.is_pending

    def _pause_or_resume_reading(self) -> None:
        if self.paused != self._is_transport_paused and not self.finished and self.channel is not None:
            self._is_transport_paused = self.paused
            self.channel.pause_or_resume_reading()

    def setHeader(self, name: Any, value: Any) -> None:
        if name.lower() != b"server":  # etcd does not send it
            super().setHeader(name, value)

    def _reject_oversized_body(self) -> None:
        flag = self.channel.site.body_policy.flag
        advice = f"; send less, or raise {flag}" if flag and self.is_api_call else ""
        self._reject_body(f"request body is larger than the limit of {self._body_bytes_max} bytes{advice}")

    def _reject_body(self, message: str) -> None:
        """Respond with status 413, unless the response has begun, and close the connection."""
        self._is_rejected_as_oversized = True
        self.requestHeaders.removeHeader(b"Expect")
        if not self.startedWriting:
            self.channel.write(_encode_rejection(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, message))
        if self.is_streaming:
            self.channel.loseConnection()  # its call is running, and ends only with the connection
        else:
            self._discard_body()
            self.content.truncate(0)
            self.channel.close_after_rejection()


def _encode_rejection(status: HTTPStatus, message: str) -> bytes:
    """Return a connection's last response, in the form of the JSON gateway's errors."""
    body = json.dumps({"code": int(Code.RESOURCE_EXHAUSTED), "message": message}, separators=(",", ":"))
    return (
        f"HTTP/1.1 {status.value} {status.phrase}\r\nConnection: close\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    ).encode()


def _to_origin_form(target: bytes) -> bytes:
    """Strip the scheme and host from a request target that is an absolute URL."""
    if not target.lower().startswith((b"http://", b"https://")):
        return target
    return b"/" + target.split(b"/", 3)[3] if target.count(b"/") > 2 else b"/"


def _convert_lf_to_crlf(data: bytes) -> bytes:
    """Convert complete request headers from LF line endings, as shell scripts send them, to CRLF."""
    header_block, is_whole, body = data.partition(b"\n\n")
    return (
        header_block.replace(b"\n", b"\r\n") + HEADERS_TERMINATOR + body
        if is_whole and b"\r" not in header_block
        else data
    )


@implementer(IHalfCloseableProtocol)
class Channel(HTTPChannel):
    """
    An HTTP/1.1 connection, without the upgrade to HTTP/2.

    Pipelined requests wait in a bounded backlog.  One is started per reactor turn, and none while the
    transport's send buffer is full, so a client that does not read costs one response.

    By default, the only timeout is for a client that stalls within a request.  The port closes other
    connections when it needs their slot or their memory; see `twistedetcd.protocols.http1.connections`.

    Attributes:
        idle_connections: The port's idle connections, if it evicts them.
        blocked_connections: The port's connections with unread responses, if it limits their memory.
        closes_when_idle: Whether that timeout also applies between requests.
    """

    MAX_LENGTH = totalHeadersSize = HEADER_BYTES_MAX
    maxHeaders = HEADERS_MAX

    idle_connections: IdleConnections | None = None
    blocked_connections: BlockedConnections | None = None
    closes_when_idle = False
    transport: Any
    site: Any
    _is_websocket = False
    _is_draining = False
    _is_lost = False
    _is_send_buffer_full = False  # the transport's send buffer
    _bytes_fed_to_parser = 0  # passed to `twisted.web` since it was last idle
    _request_header_block = b""  # the current request's headers, if they arrived in one read
    _fast_path_request: CachedHeadersRequest | None = None
    _pipelined_input = b""
    _has_request_begun = False  # from its first byte to the end of its response
    _header_bytes = 0
    _lingering_close: LingeringClose | None = None

    def connectionMade(self) -> None:
        self._request_stall_timer = Timer(self.site.clock)
        self._pipelined_input_timer = Timer(self.site.clock)
        self._uses_tls = self.isSecure()
        self._unwrapped_transport = self.transport
        # Bypass wrappers that forward writes unchanged, but not others such as TLS.
        while (
            isinstance(self._unwrapped_transport, ProtocolWrapper)
            and type(self._unwrapped_transport).write is ProtocolWrapper.write
        ):
            self._unwrapped_transport = self._unwrapped_transport.transport
        super().connectionMade()

    def dataReceived(self, data: bytes) -> None:
        if self.transport.disconnecting:
            return  # TLS continues reading until the client closes its side, too
        if self._lingering_close is not None:
            self._lingering_close.discard(data)
            return
        if self.idle_connections is not None:
            self.idle_connections.discard(self)
        self._request_stall_timer.stop()
        if self._pipelined_input or self._must_buffer_input():
            self._pipelined_input += data
            self.pause_or_resume_reading()
        else:
            self._parse_request_bytes(data)
            self._wait_for_input()

    def _wait_for_input(self) -> None:
        """If it is the client's turn, time the rest of its request, or report the connection as idle."""
        if self._is_closing() or self._is_send_buffer_full or self._pipelined_input:
            self._request_stall_timer.stop()
        elif not self._has_request_begun:
            if self.idle_connections is not None:
                self.idle_connections.add(self)
            if self.closes_when_idle:
                self._start_stall_timer()
        elif self._has_request_in_flight() or (self.requests and self.requests[0].is_streaming):
            self._request_stall_timer.stop()
        else:
            self._start_stall_timer()

    def _start_stall_timer(self) -> None:
        if not self._request_stall_timer.is_pending:
            self._request_stall_timer.start(REQUEST_STALL_SECONDS, self.loseConnection)

    def _is_closing(self) -> bool:
        return self._is_lost or self._lingering_close is not None or self.transport.disconnecting

    def _has_request_in_flight(self) -> bool:
        """Whether a request has been received completely and its response has not ended."""
        if self._fast_path_request is not None:
            return self._fast_path_request.received
        return bool(self.requests) and self.requests[0].received

    def _must_buffer_input(self) -> bool:
        """Whether further HTTP input must stay buffered instead of being parsed."""
        if self.requests and self.requests[0].is_streaming:
            return False  # it is the connection's last request, and paces its own input
        return self._is_send_buffer_full or self._has_request_in_flight()

    def _parse_request_bytes(self, data: bytes) -> None:
        # Some clients send an empty line after a body (RFC 9112, 2.2).
        if not self._has_request_begun and data.lstrip(b"\r\n"):
            self._has_request_begun = True
            if self.idle_connections is not None:
                self.idle_connections.discard_response(self)
        if self._fast_path_request is None and not self._bytes_fed_to_parser:
            data = _convert_lf_to_crlf(data)
            end = data.find(HEADERS_TERMINATOR) + len(HEADERS_TERMINATOR)
            self._request_header_block = data[:end] if end >= len(HEADERS_TERMINATOR) else b""
            entry = self.site.header_cache.find(self._request_header_block, self._uses_tls)
            if entry is not None:
                self._fast_path_request = CachedHeadersRequest(entry, self)
                data = data[end:]
        if self._fast_path_request is None:
            self._bytes_fed_to_parser += len(data)
            super().dataReceived(data)
            return
        self._fast_path_request.data_received(data)

    def lineReceived(self, line: bytes) -> None:
        """Record the request line, which Twisted only exposes after the body."""
        if self._lingering_close is not None:
            return
        if not self.requests:  # pipelined requests are parsed one at a time
            self.request_line = line.split()
        self._header_bytes += len(line)
        if self._header_bytes > HEADER_BYTES_MAX:
            self.lineLengthExceeded(line)  # Twisted would respond with status 400, and give no reason
        else:
            super().lineReceived(line)

    def lineLengthExceeded(self, line: bytes) -> None:
        """Reject a request whose headers are too large."""
        if self._lingering_close is None:
            message = f"request headers are larger than the limit of {HEADER_BYTES_MAX} bytes"
            self.write(_encode_rejection(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, message))
            self.close_after_rejection()

    def close_after_rejection(self) -> None:
        """Close the connection so that a client that first sends its whole request can read the response."""
        if isinstance(self._unwrapped_transport, Connection):
            self.transport.unregisterProducer()
            self._lingering_close = LingeringClose(self._unwrapped_transport, self.site.clock)
            self._lingering_close.start()
        else:
            self.loseConnection()  # TLS always lingers, and HTTP/2 ends only the stream

    def send_response(self, response: bytes, rest: bytes) -> None:
        """Send an HTTP response; ``rest`` is the input that followed its request."""
        if can_write_now(self._unwrapped_transport):
            write_now(self._unwrapped_transport, response)
        else:
            self.transport.write(response)
        self._fast_path_request = None
        self._has_request_begun = False
        self._report_response()
        if self._is_draining:
            self.loseConnection()
        elif rest or self._pipelined_input:
            self._pipelined_input = rest + self._pipelined_input
            self._schedule_pipelined_input()
        else:
            self._wait_for_input()

    def requestDone(self, request: Any) -> None:
        self._report_response()
        super().requestDone(request)

    def _report_response(self) -> None:
        if self.idle_connections is not None and not self._is_lost:
            self.idle_connections.add_response(self)

    def drain(self) -> None:
        """Close the connection after the response to the request that has begun, or now if there is none."""
        self._is_draining = True
        self.persistent = False
        request = self.requests[0] if self.requests else self._fast_path_request
        if request is None or self._lingering_close is not None:
            self.loseConnection()
        else:
            request.setHeader(b"Connection", b"close")

    def checkPersistence(self, request: Any, version: bytes) -> bool:
        return not self._is_draining and bool(super().checkPersistence(request, version))

    def setLineMode(self, extra: bytes = b"") -> None:
        """Move pipelined input to the backlog after a request, so `twisted.web` does not parse it yet."""
        super().setLineMode()
        self._bytes_fed_to_parser = self._header_bytes = 0
        self._has_request_begun = False
        self._pipelined_input = extra + self.clearLineBuffer() + self._pipelined_input
        self._schedule_pipelined_input()

    def _schedule_pipelined_input(self) -> None:
        if (
            self._pipelined_input
            and not self._pipelined_input_timer.is_pending
            and not self._must_buffer_input()
        ):
            self._pipelined_input_timer.start(0, self._parse_pipelined_input)
        self.pause_or_resume_reading()
        self._wait_for_input()

    def _parse_pipelined_input(self) -> None:
        if self._must_buffer_input() or self._is_closing():
            return
        # Input that the parser holds is not counted, so it gets a bounded part.
        data, self._pipelined_input = (
            self._pipelined_input[:PIPELINED_BYTES_MAX],
            self._pipelined_input[PIPELINED_BYTES_MAX:],
        )
        try:
            self._parse_request_bytes(data)
        except BaseException:
            self.transport.abortConnection()  # as the reactor does when dataReceived raises
            raise
        self._schedule_pipelined_input()

    def cache_headers(self, entry: HeaderCacheEntry) -> None:
        """Cache the current request's headers, unless other input arrived with the request."""
        is_only_input = self._bytes_fed_to_parser == len(self._request_header_block) + entry.body_bytes
        if is_only_input and self.persistent and entry.body_bytes <= FAST_PATH_BODY_BYTES_MAX:
            self.site.header_cache.add(self._request_header_block, self._uses_tls, entry)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._pipelined_input = b""
        self._pipelined_input_timer.stop()
        self._request_stall_timer.stop()
        self._is_lost = True
        if self.idle_connections is not None:
            self.idle_connections.discard(self)
            self.idle_connections.discard_response(self)
        if self.blocked_connections is not None:
            self.blocked_connections.discard(self)
        if self._lingering_close is not None:
            self._lingering_close.stop()
        cached_request, self._fast_path_request = self._fast_path_request, None
        if cached_request is not None:
            cached_request.connection_lost(reason)
        super().connectionLost(reason)
        drop_body_decoder(self)

    def allHeadersReceived(self) -> None:
        super().allHeadersReceived()
        request = self.requests[-1]
        if request.is_streaming:
            self.persistent = False
            if self.length == 0:
                self._is_websocket = True
                self.length = None  # all that follows is for the request
            request.begin(*self.request_line)

    def rawDataReceived(self, data: bytes) -> None:
        request = self.requests[0] if self.requests else None
        if self._is_websocket:
            if request is not None:
                request.handleContentChunk(data)
        elif request is None or not (request.is_streaming and request.received):
            super().rawDataReceived(data)  # input after a streaming request is discarded

    def allContentReceived(self) -> None:
        if self.requests:  # otherwise the response ended early and the connection is closing
            super().allContentReceived()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        super().registerProducer(producer, streaming)
        if self._is_send_buffer_full:
            super().pauseProducing()  # TLS and HTTP/2 transports report a full buffer only once

    def pauseProducing(self) -> None:
        self._is_send_buffer_full = True
        self._request_stall_timer.stop()  # the rest of a request is not read meanwhile
        if self.idle_connections is not None:
            self.idle_connections.discard(self)
        if self.blocked_connections is not None:
            self.blocked_connections.add(self)
        super().pauseProducing()

    def resumeProducing(self) -> None:
        self._is_send_buffer_full = False
        if self.blocked_connections is not None:
            self.blocked_connections.discard(self)
        super().resumeProducing()
        self._schedule_pipelined_input()

    def pause_or_resume_reading(self) -> None:
        """Pause or resume reading from the client, according to what is buffered in either direction."""
        if self._is_closing():
            return
        if self.requests and self.requests[0].is_streaming:
            pause = self._is_send_buffer_full or bool(self._pipelined_input) or self.requests[0].paused
        elif self._has_request_in_flight():
            pause = (
                len(self._pipelined_input) > PIPELINED_BYTES_MAX
            )  # until then, read to notice a disconnection
        else:
            pause = self._is_send_buffer_full or bool(self._pipelined_input)
        (self.transport.pauseProducing if pause else self.transport.resumeProducing)()

    def readConnectionLost(self) -> None:
        """
        Handle a client's half-close.

        A plain HTTP request still gets its response.  As in etcd, an API call is cancelled, so that a lock
        that it was waiting for goes to another client.
        """
        request = self.requests[0] if self.requests else None
        if self._lingering_close is not None:
            self.loseConnection()
        elif request is not None and request.received and not request.is_api_call:
            self.persistent = False
        elif request is None and self._fast_path_request is None:
            self.loseConnection()
        else:
            self.transport.abortConnection()  # the client may never read the buffered output

    def writeConnectionLost(self) -> None:
        """Do nothing; a `LingeringClose` waits for the client's side."""


def report_to_port(
    protocol: IProtocol | None,
    idle: IdleConnections,
    blocked: BlockedConnections | None = None,
    closes_when_idle: bool = False,
) -> None:
    """Make a new `Channel`, which may be wrapped, report to its port.  Other protocols are ignored."""
    while isinstance(protocol, ProtocolWrapper):
        protocol = protocol.wrappedProtocol
    if isinstance(protocol, Channel):
        protocol.idle_connections, protocol.blocked_connections = idle, blocked
        protocol.closes_when_idle = closes_when_idle


class BodyLimitingSite(Site):
    """
    A site that limits the memory used by request bodies.

    Args:
        root: The root resource.
        clock: Schedules timeouts.
        bodies: Selects the requests whose body is read; by default, none.

    Attributes:
        buffered_body_bytes: The total bytes buffered for incomplete bodies.
    """

    noisy = False
    protocol = Channel  # type: ignore[assignment]
    requestFactory = Request

    def __init__(self, root: Resource, clock: IReactorTime, bodies: RequestBodyPolicy | None = None) -> None:
        # Twisted's timeout also closes idle connections, and those whose response is still being sent.
        super().__init__(root, timeout=None, reactor=clock)
        self.clock = clock
        self.body_policy = bodies or RequestBodyPolicy()
        self.buffered_body_bytes = 0
        self.header_cache = HeaderCache()

    def log(self, request: Any) -> None:
        """Write no access log, like etcd: health probes would flood it."""

    def startFactory(self) -> None:
        """Start no timer: Twisted's would wake the process every second to format the access log's date."""

    def stopFactory(self) -> None:
        """Do nothing, like `startFactory`."""
