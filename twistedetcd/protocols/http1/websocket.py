"""WebSocket (RFC 6455) support for a `twisted.web` site."""

from typing import Any, cast

from h11 import ProtocolError
from twisted.web.http_headers import Headers
from wsproto import ConnectionType
from wsproto.connection import Connection, ConnectionState
from wsproto.events import AcceptConnection, CloseConnection, Message, Ping, Request, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.handshake import H11Handshake
from wsproto.utilities import RemoteProtocolError

from twistedetcd.protocols.http1.headers import has_token


def is_websocket_upgrade(request: Any) -> bool:
    """Return whether a request asks for a WebSocket upgrade."""
    return has_token(request, b"Connection", b"upgrade") and has_token(request, b"Upgrade", b"websocket")


class WebSocketHandshakeError(Exception):
    """A client's WebSocket handshake is invalid."""


class WebSocket:
    """
    Adapts a WebSocket to the interface of a streaming HTTP request.

    Each incoming message is one line of the request body, and each `write` sends one message.  The response
    status and headers are discarded.

    Args:
        request: The upgrade request, from a `twistedetcd.protocols.http1.site.BodyLimitingSite`.
        subprotocols: The subprotocols that the server accepts.

    Attributes:
        requestHeaders: Initially empty; the application fills it in from the handshake.

    Raises:
        WebSocketHandshakeError: The handshake is invalid; the caller must still respond to the request.
    """

    method = b"POST"
    defaultContentType = None

    def __init__(self, request: Any, subprotocols: tuple[str, ...] = ()) -> None:
        self._upgrade_request = request
        self._body_receiver: Any = None
        self._receiver_buffered_bytes = 0
        self._wsproto_connection = self._accept_handshake(subprotocols)
        self.path: bytes = request.path
        self.requestHeaders = Headers()
        self.responseHeaders = Headers()
        self.notifyFinish = request.notifyFinish
        self.hold_body = request.hold_body
        self.reserve = request.reserve
        self.registerProducer = request.registerProducer
        self.unregisterProducer = request.unregisterProducer
        self.pauseProducing = request.pauseProducing
        self.resumeProducing = request.resumeProducing

    def _accept_handshake(self, subprotocols: tuple[str, ...]) -> Connection:
        request = self._upgrade_request
        if request.method != b"GET":
            raise WebSocketHandshakeError("a WebSocket handshake must use GET")
        headers = [
            (name, value) for name, values in request.requestHeaders.getAllRawHeaders() for value in values
        ]
        handshake = H11Handshake(ConnectionType.SERVER)
        try:
            handshake.initiate_upgrade_connection(headers, request.uri)
        except (ProtocolError, RemoteProtocolError, ValueError) as error:
            raise WebSocketHandshakeError(str(error)) from error
        [upgrade_request] = cast("list[Request]", list(handshake.events()))
        chosen = next((name for name in upgrade_request.subprotocols if name in subprotocols), None)
        request.startedWriting = 1  # wsproto generates the response headers
        request.write(handshake.send(AcceptConnection(subprotocol=chosen)))
        assert handshake.connection is not None, "the WebSocket handshake must be complete"
        return handshake.connection

    def deliver_body(self, receiver: Any) -> None:
        """Deliver incoming messages to ``receiver``, one per line."""
        self._body_receiver = receiver
        self._upgrade_request.deliver_body(self)

    def data_received(self, data: bytes) -> int:
        """Decode WebSocket frames; return how many bytes the receiver still buffers."""
        if self._wsproto_connection.state is not ConnectionState.OPEN:
            return 0
        self._wsproto_connection.receive_data(data)
        for event in self._wsproto_connection.events():
            if isinstance(event, Message):
                piece = event.data.encode() if isinstance(event, TextMessage) else bytes(event.data)
                self._receiver_buffered_bytes = self._body_receiver.data_received(
                    piece + b"\n" if event.message_finished else piece
                )
            elif isinstance(event, Ping):
                self._upgrade_request.write(self._wsproto_connection.send(event.response()))
            elif isinstance(event, CloseConnection):  # a close frame or a protocol violation
                self._upgrade_request.write(self._wsproto_connection.send(event.response()))
                self._upgrade_request.channel.loseConnection()  # notifyFinish informs the application
            if self._wsproto_connection.state is not ConnectionState.OPEN:
                return 0
        return self._receiver_buffered_bytes

    def half_closed(self) -> None:
        """Do nothing; the body ends only with the connection."""

    def setResponseCode(self, code: int) -> None:
        """Ignore the status, which a WebSocket cannot carry."""

    def setHeader(self, name: bytes, value: bytes) -> None:
        """Ignore the header, which a WebSocket cannot carry."""

    def write(self, line: bytes) -> None:
        """Send a message."""
        if self._wsproto_connection.state is ConnectionState.OPEN:
            self._upgrade_request.write(
                self._wsproto_connection.send(TextMessage(line.rstrip(b"\n").decode()))
            )

    def finish(self) -> None:
        """Send a close frame and close the connection."""
        if self._wsproto_connection.state is ConnectionState.OPEN:
            self._upgrade_request.write(
                self._wsproto_connection.send(CloseConnection(CloseReason.NORMAL_CLOSURE))
            )
        self._upgrade_request.finish()
