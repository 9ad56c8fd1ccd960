"""Outbound HTTP connections to peers."""

from collections.abc import Callable, Sequence
from math import inf
from types import MappingProxyType
from typing import NamedTuple
from urllib.parse import quote, urlsplit

import h11
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorTime, IStreamClientEndpoint
from twisted.internet.protocol import Factory
from twisted.python.failure import Failure

from twistedetcd.peers.limits import CONNECT_TIMEOUT_SECONDS, RPC_RESPONSE_BYTES_MAX
from twistedetcd.peers.rafthttp.connection import HTTPConnection, decode_h11_headers
from twistedetcd.peers.rafthttp.headers import Headers
from twistedetcd.protocols.http1.client import HTTPRequestError
from twistedetcd.util.tracebacks import drop_traceback, drop_traceback_if_cancelled

IDLE_CONNECTION_TIMEOUT_SECONDS = 2.0
"""How long an unused connection is kept; etcd closes it after five seconds."""


class Request(NamedTuple):
    """An HTTP request.  With a body of ``None``, the caller sends the body in chunks."""

    method: str
    path: str
    body: bytes | None = b""
    headers: Headers = MappingProxyType({})


class Response(NamedTuple):
    """An HTTP response."""

    status: int
    headers: Headers
    body: bytes = b""

    def describe(self) -> str:
        """Return the status and the start of the body, for an error message."""
        return f"status {self.status}: {self.body[:1000].decode(errors='replace').strip()}"


class ClientConnection(HTTPConnection):
    """Sends one request at a time, adding ``headers`` to each."""

    def __init__(self, clock: IReactorTime, headers: Headers) -> None:
        super().__init__(clock, h11.CLIENT)
        self._common_request_headers = headers
        self._response_waiter: Deferred[Response] | None = None
        self._on_body_data: Callable[[bytes], None] | None = None
        self._response_body = bytearray()
        self.add_close_callback(self._on_closed)

    def _on_closed(self, reason: str) -> None:
        self._on_body_data = None  # it may refer to this connection
        self._fire_response_waiter(Failure(HTTPRequestError(reason)))

    def request(self, request: Request, consume: Callable[[bytes], None] | None = None) -> Deferred[Response]:
        """
        Send a request.  Cancelling it closes the connection.

        Args:
            request: The request.
            consume: Receives the body of a 200 response as it arrives; the result then fires at the headers.

        Raises:
            HTTPRequestError: The connection closed before the response was complete.
        """
        if not self.open:
            raise HTTPRequestError(self._close_reason)
        self._on_body_data = consume
        self._response_waiter = waiter = Deferred[Response](self._cancel_request)
        headers = [*self._common_request_headers.items(), *request.headers.items()]
        body: list[h11.Event] = []
        if request.body is None:
            headers.append(("transfer-encoding", "chunked"))
        else:
            headers.append(("content-length", str(len(request.body))))
            body = [h11.Data(request.body), h11.EndOfMessage()]
        self.send(h11.Request(method=request.method, target=request.path, headers=headers), *body)
        return waiter

    def _cancel_request(self, waiter: Deferred[Response]) -> None:
        self._response_waiter = None
        self.close("request was cancelled")

    def _fire_response_waiter(self, result: Response | Failure) -> None:
        waiter, self._response_waiter = self._response_waiter, None
        if waiter is not None:
            waiter.callback(result)

    def dataReceived(self, data: bytes) -> None:
        super().dataReceived(data)
        # Deliver once per read, so that Raft handles a whole batch.
        if self._on_body_data is not None and self._response_body:
            self._on_body_data(self._take_response_body())

    def _take_response_body(self) -> bytes:
        body, self._response_body = self._response_body, bytearray()
        return bytes(body)

    def _handle_h11_event(self, event: h11.Event) -> None:
        if isinstance(event, h11.Data):
            self._response_body += event.data
            if len(self._response_body) > RPC_RESPONSE_BYTES_MAX:
                self.close(f"response is larger than {RPC_RESPONSE_BYTES_MAX} bytes")
        elif isinstance(event, h11.Response):
            self._response_head = Response(event.status_code, decode_h11_headers(event))
            if event.status_code != 200:
                self._on_body_data = None
            if self._on_body_data is not None:
                self._fire_response_waiter(self._response_head)
        elif isinstance(event, h11.EndOfMessage):
            self._on_response_ended()

    def _on_response_ended(self) -> None:
        if self._on_body_data is not None:
            self._on_body_data(self._take_response_body())
            self.close("peer ended the stream")
            return
        if self._h11_connection.our_state is self._h11_connection.their_state is h11.DONE:
            self._h11_connection.start_next_cycle()
        else:
            self.close("connection cannot be reused")
        self._fire_response_waiter(self._response_head._replace(body=self._take_response_body()))


class PeerDialer:
    """
    Opens a member's outbound connections.

    Attributes:
        connections: Those that are not closed yet.
    """

    def __init__(
        self, clock: IReactorTime, endpoint: Callable[[str], IStreamClientEndpoint], headers: Headers
    ) -> None:
        self.connections: set[ClientConnection] = set()
        self._clock = clock
        self._endpoint_for_url = endpoint
        self._common_request_headers = headers

    def connect(self, url: str, headers: Headers) -> Deferred[ClientConnection]:
        """Connect to a peer URL; fails with `HTTPRequestError`, or with ``CancelledError`` if cancelled."""

        def cancel(result: Deferred[ClientConnection]) -> None:
            result.errback(CancelledError())  # each kind of endpoint reports cancellation differently
            dialing.cancel()

        def on_dial_failed(failure: Failure) -> None:
            if not result.called:
                result.errback(HTTPRequestError(failure.getErrorMessage()))
            drop_traceback(failure)

        result = Deferred[ClientConnection](cancel)
        # The URL comes from the membership or from a peer, and may be invalid.
        dialing = maybeDeferred(self._dial, url, headers).addErrback(drop_traceback_if_cancelled)
        dialing.addTimeout(CONNECT_TIMEOUT_SECONDS, self._clock).addCallbacks(result.callback, on_dial_failed)
        return result

    async def _dial(self, url: str, headers: Headers) -> ClientConnection:
        host = quote(urlsplit(url).netloc, safe=":[]") or "localhost"
        all_headers = {"host": host, **self._common_request_headers, **headers}
        # The factory must not keep the connection, which refers to it.
        factory = Factory.forProtocol(lambda: ClientConnection(self._clock, all_headers))
        factory.noisy = False
        connection = await self._endpoint_for_url(url).connect(factory)
        assert isinstance(connection, ClientConnection), "the factory builds a ClientConnection"
        self.connections.add(connection)
        connection.add_close_callback(lambda _: self.connections.discard(connection))
        return connection


class PeerClient:
    """
    Sends requests to one peer, reusing connections and moving to its next URL after a failure.

    Args:
        build_headers: Returns further headers for the requests on a new connection.

    Attributes:
        urls: The peer's URLs.  A change affects only new connections.
    """

    def __init__(self, dialer: PeerDialer, urls: Sequence[str], build_headers: Callable[[], Headers]) -> None:
        self.urls = urls
        self._build_headers = build_headers
        self._dialer = dialer
        self._url_failure_count = 0
        self._idle_connections: list[tuple[str, ClientConnection]] = []

    @property
    def url(self) -> str:
        """The URL to dial next."""
        return self.urls[self._url_failure_count % len(self.urls)]

    def connect(self, url: str) -> Deferred[ClientConnection]:
        """Open a connection to one of the peer's URLs, as `PeerDialer.connect` does."""
        return self._dialer.connect(url, self._build_headers())

    def record_url_failure(self, url: str) -> None:
        """Record that ``url`` failed, so that the next connection tries the peer's next URL."""
        self._url_failure_count += url == self.url

    async def request(self, request: Request, timeout_seconds: float = inf) -> Response:
        """Send a request and return its response; raise `HTTPRequestError` if there is none."""
        url = self.url
        self._idle_connections = [
            (dialed, idle) for dialed, idle in self._idle_connections if idle.open and dialed == url
        ]
        try:
            connection = (
                self._idle_connections.pop()[1] if self._idle_connections else await self.connect(url)
            )
            connection.set_close_timeout(timeout_seconds)
            response = await connection.request(request)
        except HTTPRequestError:
            self.record_url_failure(url)
            raise
        connection.set_close_timeout(IDLE_CONNECTION_TIMEOUT_SECONDS)
        self._idle_connections.append((url, connection))
        return response
