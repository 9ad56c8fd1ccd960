"""
A fast path that skips parsing for request headers that have been seen before.

API clients send the same headers with each call, apart from the content length.  Parsing them in
`twisted.web` takes several times as long as the call itself.
"""

from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.web.http import RESPONSES, datetimeToString

from twistedetcd.protocols.http1.lifecycle import Lifecycle, State
from twistedetcd.protocols.port_memory import Reservation

HEADER_CACHE_ENTRIES_MAX = 1000
"""The number of entries at which the cache is cleared."""
FAST_PATH_BODY_BYTES_MAX = 64 * 1024
"""The largest request body that the fast path handles."""

type RequestHandler = Callable[[Any, bytes], None]
"""Handles a request, given an object that resembles a `twisted.web` request, and the body."""


class HeaderCacheEntry(NamedTuple):
    """The cached result of parsing and routing a block of request headers."""

    body_bytes: int
    encoded_response_headers: bytes
    """The encoded response headers shared by all requests that match this cache entry."""
    request_handler: RequestHandler


class HeaderCache:
    """A site's parsed request headers, keyed by their bytes and by whether TLS was used."""

    def __init__(self) -> None:
        self._entries_by_header_block: dict[tuple[bytes, bool], HeaderCacheEntry] = {}

    def find(self, header_block: bytes, is_secure: bool) -> HeaderCacheEntry | None:
        """Return the cached entry for these request headers, if any."""
        return self._entries_by_header_block.get((header_block, is_secure))

    def add(self, header_block: bytes, is_secure: bool, entry: HeaderCacheEntry) -> None:
        if len(self._entries_by_header_block) >= HEADER_CACHE_ENTRIES_MAX:
            self._entries_by_header_block.clear()
        self._entries_by_header_block[header_block, is_secure] = entry


class Connection(Protocol):
    """The HTTP/1.1 connection, as seen by a request served from the header cache."""

    lifecycle: Lifecycle

    def getPeer(self) -> object:
        """Return the client's address."""

    def send_response(self, response: bytes, rest: bytes) -> None:
        """Send a response; ``rest`` is the input that followed its request."""


class CachedHeadersRequest:
    """
    A request with cached headers.  It implements the part of `twisted.web`'s request that an API needs.

    Attributes:
        received: Whether the body is complete.
        trailing_data: Input that followed the request.
    """

    def __init__(self, entry: HeaderCacheEntry, http_channel: Connection) -> None:
        self._cache_entry = entry
        self._http_channel = http_channel
        self._response_status = 200
        self._encoded_response_headers = entry.encoded_response_headers
        self._response_body = b""
        self.received = False
        self._notify_finish_deferred: Deferred[None] | None = None
        self.trailing_data = b""

    def data_received(self, data: bytes) -> None:
        """Buffer input, and dispatch the request once its body is complete."""
        self.trailing_data = rest = self.trailing_data + data if self.trailing_data else data
        length = self._cache_entry.body_bytes
        if not self.received and len(rest) >= length:
            self.received = True
            self.trailing_data = rest[length:]
            self._http_channel.lifecycle.on_dispatch(State.SERVING_API)
            self._cache_entry.request_handler(self, rest[:length])

    def getClientAddress(self) -> object:
        return self._http_channel.getPeer()

    def notifyFinish(self) -> Deferred[None]:
        """Return a Deferred that fails if the connection is lost before the response is sent."""
        self._notify_finish_deferred = Deferred()
        return self._notify_finish_deferred

    def reserve(self, length: int, again: Callable[[], object] | None) -> Reservation:
        """Count a large response before it is encoded; see `Lifecycle.reserve`."""
        return self._http_channel.lifecycle.reserve(length, again)

    def setResponseCode(self, status: int) -> None:
        self._response_status = status

    def setHeader(self, name: bytes, value: bytes) -> None:
        """Add a response header; an earlier value is not replaced."""
        self._encoded_response_headers += b"%b: %b\r\n" % (name, value)

    def write(self, body: bytes) -> None:
        """Append to the response body."""
        self._response_body += body

    def finish(self) -> None:
        """Send the response."""
        self._notify_finish_deferred = None
        reason = RESPONSES.get(self._response_status, b"Unknown Status")
        header_block = b"HTTP/1.1 %d %b\r\nDate: %b\r\n%b\r\n" % (
            self._response_status,
            reason,
            datetimeToString(),
            self._encoded_response_headers,
        )
        # Release both now: the caller may keep this object alive until the next garbage collection.
        body, self._response_body = self._response_body, b""
        rest, self.trailing_data = self.trailing_data, b""
        self._http_channel.send_response(header_block + body, rest)

    def connection_lost(self, reason: Failure) -> None:
        """Notify the handler that the connection was lost."""
        ended, self._notify_finish_deferred = self._notify_finish_deferred, None
        if ended is not None:
            ended.errback(reason)
