"""The HTTP resource of the JSON gateway."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from twisted.web.http_headers import Headers
from twisted.web.server import NOT_DONE_YET

from twistedetcd.api.calls import Origin
from twistedetcd.api.http.gateway.call import JSONCall, described
from twistedetcd.api.http.gateway.incoming import Incoming
from twistedetcd.api.http.gateway.mapping import text_of
from twistedetcd.api.http.gateway.routes import ROUTES
from twistedetcd.api.http.page import Page, error
from twistedetcd.errors import Code
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.protocols.grpc.counting import TrafficOf, unattributed
from twistedetcd.protocols.grpc.metadata import text, timeout_seconds
from twistedetcd.protocols.grpc.request_headers import TIMEOUT
from twistedetcd.protocols.http1.websocket import HandshakeError, WebSocket, asks_for_websocket
from twistedetcd.protocols.http2.hpack import Header
from twistedetcd.server.member import EtcdServer

_METADATA = b"grpc-metadata-"
_BEARER = "Bearer"
_IGNORED_NAME = (
    b"CommonName of client sending a request against gateway will be ignored and not used as expected\n"
)


class Gateway(Page):
    """
    Serves the gRPC methods as JSON under ``/v3/`` and ``/v3beta/``.

    ``certificates`` says whether client certificate authentication is enabled. The body limit is twice the
    protobuf limit ``message_bytes_max``, to allow for base64 and field names.
    """

    methods = None

    def __init__(
        self,
        member: EtcdServer,
        methods: Mapping[bytes, Method],
        message_bytes_max: int,
        certificates: bool = False,
        traffic_of: TrafficOf = unattributed,
    ) -> None:
        super().__init__(member)
        self._served = methods
        self._traffic_of = traffic_of
        self._message_bytes_max = message_bytes_max
        self._certificates = certificates
        self.body_bytes_max = 2 * message_bytes_max

    def serves(self, path: bytes) -> bool:
        return True

    def get(self, request: Any) -> bytes | int:
        if self._certificates and self._member.auth.enabled and _has_common_name(request):
            request.setResponseCode(400)
            request.setHeader(b"Content-Type", b"text/plain; charset=utf-8")
            return _IGNORED_NAME
        if request.path == b"/v3":
            request.setResponseCode(307)
            request.setHeader(b"Location", b"/v3/")
            return b""
        if not asks_for_websocket(request):
            self._remember(request)
            return self._answer(request, request.getClientAddress())
        try:
            socket = WebSocket(request, (_BEARER,))
        except HandshakeError:
            request.setHeader(b"Sec-Websocket-Version", b"13")
            return error(request, 400, b"Bad Request\n")
        _authorize(socket.requestHeaders, request)
        body = self._answer(socket, request.getClientAddress())
        if isinstance(body, bytes):
            socket.write(body)
            socket.finish()
        return NOT_DONE_YET

    def is_stream(self, path: bytes) -> bool:
        """Return whether a path maps to a client-streaming method."""
        found = _route(path)
        return found is not None and METHODS[found].client_streaming

    def _identify(self, call: JSONCall, peer: object) -> None:
        call.connection = Origin(None, peer)
        call.traffic = self._traffic_of(call)

    def _answer(self, request: Any, peer: object) -> bytes | int:
        found = _route(request.path)
        if found is None:
            return _refused(request, 404, Code.NOT_FOUND, "Not Found")
        if request.method != b"POST":
            return _refused(request, 501, Code.UNIMPLEMENTED, "Method Not Allowed")
        timeout = request.requestHeaders.getRawHeaders(TIMEOUT, [b""])[0]
        seconds, problem = timeout_seconds(timeout) if timeout else (0, None)
        if problem:
            return _refused(request, 400, Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {text(timeout)}")
        known, served = METHODS[found], self._served[found.encode()]
        call = JSONCall(
            request,
            described(_metadata(request)),
            known.response,
            known.server_streaming,
            self._member.read_slowly,
        )
        self._identify(call, peer)
        if seconds:  # as in etcd's gateway, zero means no timeout
            call.set_timeout(self._member.clock, seconds)
        incoming = Incoming(
            call, served, known.request, known.client_streaming, self._message_bytes_max, self.body_bytes_max
        )
        request.deliver_body(incoming)
        return NOT_DONE_YET

    def _remember(self, request: Any) -> None:
        """Cache a handler so that requests with identical headers skip header parsing."""
        found = _route(request.path)
        if found is None or self._certificates or request.method != b"POST":
            return
        served = self._served[found.encode()]
        if served.unary is None or request.requestHeaders.hasHeader(TIMEOUT):
            return
        known, asked = METHODS[found], described(_metadata(request))

        def serve(web: Any, body: bytes) -> None:
            call = JSONCall(web, asked, known.response, False, self._member.read_slowly)
            self._identify(call, web.getClientAddress())
            incoming = Incoming(
                call, served, known.request, False, self._message_bytes_max, self.body_bytes_max
            )
            incoming.data_received(body)
            incoming.half_closed()

        request.remember(serve)


def _route(path: bytes) -> str | None:
    return ROUTES.get(path.lstrip(b"/").partition(b"/")[2].decode("latin-1"))


def _authorize(headers: Headers, request: Any) -> None:
    """Copy the token from the WebSocket subprotocol or cookie to the Authorization header."""
    offered = request.getHeader(b"Sec-WebSocket-Protocol")
    if offered is not None:
        _, is_there, token = offered.partition(_BEARER.encode() + b",")
        headers.setRawHeaders(b"Authorization", [b"Bearer " + token.strip() if is_there else b""])
    token = request.getCookie(b"token")
    if token is not None:
        headers.setRawHeaders(b"Authorization", [b"Bearer " + token.strip(b'"')])


def _metadata(request: Any) -> list[Header]:
    """Convert HTTP headers to gRPC metadata, marked so that the client certificate is ignored."""
    found: list[Header] = [(b"grpcgateway-accept", b"*/*")]
    for name, values in request.requestHeaders.getAllRawHeaders():
        name = name.lower()
        if name == b"authorization":
            found.append((name, values[0]))
        elif name.startswith(_METADATA):
            found.append((name.removeprefix(_METADATA), values[0]))
    return found


def _has_common_name(request: Any) -> bool:
    shown = getattr(request.transport, "getPeerCertificate", lambda: None)()
    return shown is not None and bool(shown.get_subject().CN)


def _refused(request: Any, status: int, code: Code, message: str) -> bytes:
    request.setResponseCode(status)
    request.setHeader(b"Content-Type", b"application/json")
    return text_of({"code": int(code), "message": message})
