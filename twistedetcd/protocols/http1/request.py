"""
An HTTP/1.1 request whose body is bounded, and which may be a stream.

Twisted dispatches a request once its whole body has arrived.  A streaming request is dispatched after its
headers, and its body is delivered incrementally.  A WebSocket is a stream that ends with its connection.

The body of an API request may be twice as large as a gRPC message, to allow for base64.
"""

import json
from collections.abc import Callable
from enum import Enum
from http import HTTPStatus
from io import BytesIO
from typing import Any, NamedTuple, Protocol
from urllib.parse import unquote_to_bytes

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.web.server import Request as SiteRequest

from twistedetcd.errors import Code
from twistedetcd.protocols.http1.header_cache import HeaderCacheEntry, RequestHandler
from twistedetcd.protocols.http1.lifecycle import Lifecycle
from twistedetcd.protocols.http1.websocket import is_websocket_upgrade
from twistedetcd.protocols.port_memory import Reservation
from twistedetcd.util.timer import Timer

IGNORED_BODY_BYTES_MAX = 64 * 1024  # for requests whose body is ignored; a larger one closes the connection
SITE_BUFFERED_BODY_BYTES_MAX = 256 * 1024 * 1024
"""Limit on the total size of incomplete bodies; a request that would exceed it is rejected."""
_UNCACHEABLE_HEADER_NAMES = {b"Date", b"Content-Type", b"Content-Length"}
BODY_SLICE_BYTES = 4096
"""Bytes of a streaming request processed per reactor iteration: about 25 ms of work at worst."""


class BodyReceiver(Protocol):
    """A consumer of a request body; see `Request.deliver_body`."""

    def data_received(self, data: bytes) -> int:
        """Consume a chunk, which may be empty, and return how many bytes remain buffered."""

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


class BodyKind(Enum):
    """What a request's body is, which decides how it is delivered."""

    IGNORED = "the request is not an API call, so its body is only counted"
    MESSAGE = "one message, delivered at once"
    MESSAGES = "several messages, delivered in slices once all have arrived"
    STREAM = "chunks, delivered in slices as they arrive"
    WEBSOCKET = "all further input, delivered like a stream"


class _Decoding(NamedTuple):
    """A message of a stream that takes several turns to decode; see `Request.hold_body`."""

    done: Deferred[Any]
    size_bytes: int


class Request(SiteRequest):
    """
    A request whose body is counted, and kept only if it is read.  No form is parsed.

    Attributes:
        received: Whether the whole request has arrived.
        body_kind: Known once the headers have arrived.
        body_bytes: The size of the body so far.
    """

    channel: Any
    content: Any
    received = False
    body_kind = BodyKind.IGNORED
    _body_receiver: BodyReceiver | None = None
    _decoding: _Decoding | None = None
    _is_paused_by_application = False
    body_bytes = _buffered_body_bytes = 0
    _bytes_since_yield = 0

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self._lifecycle: Lifecycle = self.channel.lifecycle
        self._undelivered_body = bytearray()
        self._body_slice_timer = Timer(self.channel.site.clock)

    @property
    def is_api_call(self) -> bool:
        """Whether it is an API call, whose body is read."""
        return self.body_kind is not BodyKind.IGNORED

    @property
    def is_streaming(self) -> bool:
        """Whether it is dispatched before its body is complete."""
        return self.body_kind in (BodyKind.STREAM, BodyKind.WEBSOCKET)

    def gotLength(self, length: int | None) -> None:
        self.content = BytesIO()
        bodies = self.channel.site.body_policy
        self.body_kind = self._classify_body(bodies, length)
        self._body_bytes_max = bodies.bytes_max if self.is_api_call else IGNORED_BODY_BYTES_MAX
        if length is not None and length > self._body_bytes_max:
            self._reject_oversized_body()

    def _classify_body(self, bodies: RequestBodyPolicy, length: int | None) -> BodyKind:
        """Return the kind of a body of ``length`` bytes, which is ``None`` for a chunked one."""
        path = unquote_to_bytes(_to_origin_form(self.channel.request_line[1]).partition(b"?")[0])
        if not (bodies.bytes_max > 0 and path.startswith(bodies.path_prefixes)):
            return BodyKind.IGNORED
        if length == 0 and is_websocket_upgrade(self):
            return BodyKind.WEBSOCKET
        if bodies.is_streaming_path(path):
            return BodyKind.STREAM if length is None else BodyKind.MESSAGES
        return BodyKind.MESSAGE

    def begin(self, command: bytes, path: bytes, version: bytes) -> None:
        """Dispatch the request before its body has arrived."""
        self.setHeader(b"Connection", b"close")  # the response may end before the request does
        super().requestReceived(command, _to_origin_form(path), version)

    def deliver_body(self, receiver: BodyReceiver) -> None:
        """Deliver the body to ``receiver``: a single message at once, a stream of messages in slices."""
        if self.finished:
            return
        self._body_receiver = receiver
        if self.received and self.body_kind in (BodyKind.MESSAGES, BodyKind.STREAM):
            self._undelivered_body += self.content.read()
            self._deliver_body_slice(receiver)
        elif self.received:
            receiver.data_received(self.content.read())
            receiver.half_closed()

    def hold_body(self, decoding: Deferred[Any], size_bytes: int) -> None:
        """
        Read and deliver no more of a stream's body, nor its end, until the receiver has decoded a message.

        Args:
            decoding: Fires when it has.  It is cancelled if the request ends first.
            size_bytes: The size of the message, which counts as buffered until then.
        """
        self._body_slice_timer.stop()
        self._decoding = _Decoding(decoding, size_bytes)
        decoding.addBoth(self._release_body)

    def _release_body(self, result: Any) -> Any:
        self._decoding = None
        if self._body_receiver is not None:
            self._body_slice_timer.start(0, self._deliver_body_slice, self._body_receiver)
        return result

    @property
    def _is_delivery_postponed(self) -> bool:
        return self._body_slice_timer.is_pending or self._decoding is not None

    def reserve(self, length: int, again: Callable[[], object] | None) -> Reservation:
        """Count a large response before it is encoded; see `Lifecycle.reserve`."""
        return self._lifecycle.reserve(length, again)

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
        if self.finished or self._lifecycle.is_ending:
            return
        self.body_bytes += len(data)
        if (
            self.is_api_call
            and self.channel.site.buffered_body_bytes + len(data) > SITE_BUFFERED_BODY_BYTES_MAX
        ):
            self.channel.site.record_refusal("unfinished_requests")
            self._reject_body(
                f"unfinished requests have reached the limit of {SITE_BUFFERED_BODY_BYTES_MAX} bytes; "
                "try again later"
            )
        elif self._body_receiver is not None:
            self._undelivered_body += data
            if not self._is_delivery_postponed:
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
            self._bytes_since_yield += len(chunk)
            if self._decoding is not None:
                self._set_buffered_body_bytes(self._buffered_body_bytes + self._decoding.size_bytes)
            elif self._undelivered_body or self._bytes_since_yield >= BODY_SLICE_BYTES:
                # Small chunks count together, because one read from the socket can hold thousands.
                self._bytes_since_yield = 0
                self._body_slice_timer.start(0, self._deliver_body_slice, receiver)
            elif self.received:
                receiver.half_closed()
        except BaseException:
            self._lifecycle.loseConnection()
            raise
        self._lifecycle.refresh()

    def requestReceived(self, command: bytes, path: bytes, version: bytes) -> None:
        if self.finished or self._lifecycle.is_ending:
            return
        self.received = True
        if self._body_receiver is not None:
            if not self._is_delivery_postponed:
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
        if self._decoding is not None:
            self._decoding.done.cancel()

    def _set_buffered_body_bytes(self, length: int) -> None:
        """Record how many body bytes are buffered."""
        if length != self._buffered_body_bytes:
            self.channel.site.buffered_body_bytes += length - self._buffered_body_bytes
            self._buffered_body_bytes = length

    def pauseProducing(self) -> None:
        """Stop reading the body; data that was already read is still delivered."""
        self._is_paused_by_application = self.is_streaming and not self.received
        self._lifecycle.refresh()

    def resumeProducing(self) -> None:
        self._is_paused_by_application = False
        self._lifecycle.refresh()

    @property
    def paused(self) -> bool:
        """Whether reading the body is paused."""
        return self._is_paused_by_application or self._is_delivery_postponed

    def setHeader(self, name: Any, value: Any) -> None:
        if name.lower() != b"server":  # etcd does not send it
            super().setHeader(name, value)

    def _reject_oversized_body(self) -> None:
        flag = self.channel.site.body_policy.flag
        advice = f"; send less, or raise {flag}" if flag and self.is_api_call else ""
        self._reject_body(f"request body is larger than the limit of {self._body_bytes_max} bytes{advice}")

    def _reject_body(self, message: str) -> None:
        """Respond with status 413, unless the response has begun, and close the connection."""
        self.requestHeaders.removeHeader(b"Expect")
        if not self.startedWriting:
            self.channel.write(encode_rejection(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, message))
        if self.is_streaming:
            self._lifecycle.loseConnection()  # its call is running, and ends only with the connection
        else:
            self._discard_body()
            self.content.truncate(0)
            self._lifecycle.on_rejection()


def encode_rejection(status: HTTPStatus, message: str) -> bytes:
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
