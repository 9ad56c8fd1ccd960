"""Inbound HTTP connections from peers.  Unlike `twisted.web`, they pass on a request body as it arrives."""

from collections.abc import Callable
from http import HTTPStatus
from math import inf
from typing import Protocol

import h11
from twisted.internet.interfaces import IAddress, IReactorTime

from twistedetcd.peers.limits import HANDSHAKE_TIMEOUT_SECONDS
from twistedetcd.peers.rafthttp.connection import (
    KEEPALIVE_CHECK_INTERVAL_SECONDS,
    STALLED_CONNECTION_TIMEOUT_SECONDS,
    HTTPConnection,
    decode_h11_headers,
)
from twistedetcd.peers.rafthttp.headers import Headers, RequestRejectedError

IDLE_CONNECTION_TIMEOUT_SECONDS = 60.0
"""Timeout for the next request on a connection."""


class RequestBodySink(Protocol):
    """The destination of a request body.  `write` and `end` may raise `RequestRejectedError`."""

    def write(self, data: bytes) -> None:
        """Handle the next part of the body."""

    def end(self) -> None:
        """Handle the end of the body, and respond now or later."""

    def abort(self) -> None:
        """Discard an incomplete body."""


class BufferedBody:
    """Collects a request body of at most ``bytes_max``, and passes it to ``on_complete_body``."""

    def __init__(self, bytes_max: int, on_complete_body: Callable[[bytes], object]) -> None:
        self._body_bytes_max = bytes_max
        self._on_complete_body = on_complete_body
        self._body_buffer = bytearray()

    def write(self, data: bytes) -> None:
        if len(self._body_buffer) + len(data) > self._body_bytes_max:
            raise RequestRejectedError(400, f"request body is larger than {self._body_bytes_max} bytes")
        self._body_buffer += data

    def end(self) -> None:
        self._on_complete_body(bytes(self._body_buffer))

    def abort(self) -> None:
        self._body_buffer.clear()


class ServerConnection(HTTPConnection):
    """
    An inbound HTTP connection from a peer, which serves one request at a time.

    Args:
        clock: Schedules timeouts.
        headers: Added to each response.
        route: Takes this connection and a request's method, path, headers; may raise `RequestRejectedError`.
        log: Logs the remote address and the reason of a rejected request.

    Attributes:
        is_from_member: Whether a member's request is in progress; protects the connection from eviction.
    """

    def __init__(
        self,
        clock: IReactorTime,
        headers: Headers,
        route: Callable[[ServerConnection, str, str, Headers], RequestBodySink],
        log: Callable[[IAddress, str], None],
    ) -> None:
        super().__init__(clock, h11.SERVER)
        self.is_from_member = False
        self._common_response_headers = headers
        self._route_request = route
        self._log_rejected_request = log
        self._body_sink: RequestBodySink | None = None
        self._request_method = ""
        self.set_close_timeout(HANDSHAKE_TIMEOUT_SECONDS)
        self.add_close_callback(self._on_connection_lost)

    def start_streaming_response(self) -> None:
        """Send the headers of a response whose body never ends."""
        self.send(self._build_response(200, {}))

    def respond(self, status: int, body: bytes = b"", headers: Headers | None = None) -> None:
        """Send a complete response, unless the connection is closed."""
        self.is_from_member = False
        if not self.open:
            return
        headers = dict(headers or {})
        if status != 204:
            headers["content-length"] = str(len(body))
        data = h11.Data(b"" if self._request_method == "HEAD" else body)
        if not self.send(self._build_response(status, headers), data, h11.EndOfMessage()):
            self.close("peer does not read its responses")
        elif self._h11_connection.our_state is self._h11_connection.their_state is h11.DONE:
            self._h11_connection.start_next_cycle()
            self._request_method = ""
            self.set_close_timeout(IDLE_CONNECTION_TIMEOUT_SECONDS)
        elif self._request_method == "POST" and self._h11_connection.their_state is h11.SEND_BODY:
            # Discard the body for a moment: closing now would reset the connection and lose the response.
            self._close_reason = "request was rejected"
            self.set_close_timeout(KEEPALIVE_CHECK_INTERVAL_SECONDS)
        else:
            self.close("the last response was sent", flush=True)

    def reject(self, error: RequestRejectedError) -> None:
        """Log a rejection, send it as the response, and close the connection."""
        self._abort_request_body()
        self._log_rejected_request(self.transport.getPeer(), str(error))
        self.respond(error.status, f"{error}\n".encode(), {"connection": "close"})

    def _build_response(self, status: int, headers: Headers) -> h11.Response:
        fields = [*self._common_response_headers.items(), *headers.items()]
        return h11.Response(status_code=status, headers=fields, reason=HTTPStatus(status).phrase)

    def _handle_h11_event(self, event: h11.Event) -> None:
        try:
            if isinstance(event, h11.Request):
                self._request_method = event.method.decode()
                self._body_sink = self._route_request(
                    self, self._request_method, event.target.decode(), decode_h11_headers(event)
                )
                self.set_close_timeout(STALLED_CONNECTION_TIMEOUT_SECONDS, reset_on_data=self.is_from_member)
            elif self._body_sink is not None and isinstance(event, h11.Data):
                self._body_sink.write(bytes(event.data))
            elif self._body_sink is not None:
                body, self._body_sink = self._body_sink, None
                self.set_close_timeout(inf)
                body.end()
        except RequestRejectedError as error:
            self.reject(error)

    def _on_protocol_error(self, reason: str) -> None:
        if self._h11_connection.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            self.reject(RequestRejectedError(400, reason))
        else:
            self.close(reason)

    def _on_connection_lost(self, reason: str) -> None:
        if self._body_sink is not None:
            self._log_rejected_request(self.transport.getPeer(), f"request body is truncated: {reason}")
        self._abort_request_body()

    def _abort_request_body(self) -> None:
        body, self._body_sink = self._body_sink, None
        if body is not None:
            body.abort()
