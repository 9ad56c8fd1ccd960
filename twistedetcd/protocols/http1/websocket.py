"""WebSockets (RFC 6455) in a site of `twisted.web`."""

from __future__ import annotations

from typing import Any, cast

from h11 import ProtocolError
from twisted.web.http_headers import Headers
from wsproto import ConnectionType
from wsproto.connection import Connection, ConnectionState
from wsproto.events import AcceptConnection, CloseConnection, Message, Ping, Request, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.handshake import H11Handshake
from wsproto.utilities import RemoteProtocolError


def asks_for_websocket(request: Any) -> bool:
    """Whether a request of `twisted.web` would have its connection become a WebSocket."""
    return _has(request, b"Connection", b"upgrade") and _has(request, b"Upgrade", b"websocket")


def _has(request: Any, name: bytes, token: bytes) -> bool:
    lists = request.requestHeaders.getRawHeaders(name, ())
    return any(token == one.strip().lower() for values in lists for one in values.split(b","))


class HandshakeError(Exception):
    """What a client sent to begin a WebSocket is no such thing; the text says why."""


class WebSocket:
    """
    A request that became a WebSocket, in the shape of one that did not.

    Each message of the client is a line of the body, and each `write` is a message to the client.  There is
    no place for a status and headers of the answer, so those are not sent.

    Args:
        request: The request, of a `twistedetcd.protocols.http1.site.BoundedSite`.
        subprotocols: Those that the client may have; others are not agreed to.

    Attributes:
        requestHeaders: Whatever the application makes of the handshake; empty until then.

    Raises:
        HandshakeError: The request has no proper handshake; it still waits for an answer.
    """

    method = b"POST"
    defaultContentType = None

    def __init__(self, request: Any, subprotocols: tuple[str, ...] = ()) -> None:
        self._request = request
        self._receiver: Any = None
        self._held = 0
        self._connection = self._shake_hands(subprotocols)
        self.path: bytes = request.path
        self.requestHeaders = Headers()
        self.responseHeaders = Headers()
        self.notifyFinish = request.notifyFinish
        self.registerProducer = request.registerProducer
        self.unregisterProducer = request.unregisterProducer
        self.pauseProducing = request.pauseProducing
        self.resumeProducing = request.resumeProducing

    def _shake_hands(self, subprotocols: tuple[str, ...]) -> Connection:
        request = self._request
        if request.method != b"GET":
            raise HandshakeError("a WebSocket begins with GET")
        headers = [
            (name, value) for name, values in request.requestHeaders.getAllRawHeaders() for value in values
        ]
        handshake = H11Handshake(ConnectionType.SERVER)
        try:
            handshake.initiate_upgrade_connection(headers, request.uri)
        except (ProtocolError, RemoteProtocolError, ValueError) as error:
            raise HandshakeError(str(error)) from error
        [asked] = cast("list[Request]", list(handshake.events()))
        chosen = next((name for name in asked.subprotocols if name in subprotocols), None)
        request.startedWriting = 1  # the head of the answer is not the request's to write
        request.write(handshake.send(AcceptConnection(subprotocol=chosen)))
        assert handshake.connection is not None, "it was accepted"
        return handshake.connection

    # The body.

    def deliver_body(self, receiver: Any) -> None:
        """As `twistedetcd.protocols.http1.site.Request.deliver_body`."""
        self._receiver = receiver
        self._request.deliver_body(self)

    def data_received(self, data: bytes) -> int:
        """Take bytes of the connection; returns how many are kept of an incomplete document."""
        if self._connection.state is not ConnectionState.OPEN:
            return 0
        self._connection.receive_data(data)
        for event in self._connection.events():
            if isinstance(event, Message):
                piece = event.data.encode() if isinstance(event, TextMessage) else bytes(event.data)
                self._held = self._receiver.data_received(piece + b"\n" if event.message_finished else piece)
            elif isinstance(event, Ping):
                self._request.write(self._connection.send(event.response()))
            elif isinstance(event, CloseConnection):  # by the client, or since it broke a rule
                self._request.write(self._connection.send(event.response()))
                self._request.channel.loseConnection()  # the application hears of it as of any lost one
            if self._connection.state is not ConnectionState.OPEN:
                return 0
        return self._held

    def half_closed(self) -> None:
        """Never: the body ends with the connection."""

    # The answer.

    def setResponseCode(self, code: int) -> None:
        """Do nothing: there is no place for it."""

    def setHeader(self, name: bytes, value: bytes) -> None:
        """Do nothing, likewise."""

    def write(self, line: bytes) -> None:
        """Send a message."""
        if self._connection.state is ConnectionState.OPEN:
            self._request.write(self._connection.send(TextMessage(line.rstrip(b"\n").decode())))

    def finish(self) -> None:
        """End the answer, and with it the connection."""
        if self._connection.state is ConnectionState.OPEN:
            self._request.write(self._connection.send(CloseConnection(CloseReason.NORMAL_CLOSURE)))
        self._request.finish()
