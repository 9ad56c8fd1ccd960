"""The HTTP resource of the JSON gateway."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from twisted.web.http_headers import Headers
from twisted.web.server import NOT_DONE_YET

from twistedetcd.api.calls import NonGRPCClient
from twistedetcd.api.http.gateway.call import JSONCall, grpc_request_from_metadata
from twistedetcd.api.http.gateway.incoming import RequestBodyDecoder, RequestLimits
from twistedetcd.api.http.gateway.mapping import encode_compact_json
from twistedetcd.api.http.gateway.routes import GRPC_METHOD_BY_URL
from twistedetcd.api.http.gateway.stream_lines import StreamLineEncoder
from twistedetcd.api.http.page import Page, error, record_rejection
from twistedetcd.api.large_requests import LargeRequests
from twistedetcd.errors import Code
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import Method
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.grpc.metadata import header_text, parse_grpc_timeout
from twistedetcd.protocols.grpc.request_headers import TIMEOUT_HEADER
from twistedetcd.protocols.http1.websocket import WebSocket, WebSocketHandshakeError, is_websocket_upgrade
from twistedetcd.protocols.http2.hpack import Header
from twistedetcd.protocols.tls.certificates import common_name
from twistedetcd.protocols.tls.fields import Certificate
from twistedetcd.server.member import EtcdServer

_METADATA_HEADER_PREFIX = b"grpc-metadata-"
_BEARER_PREFIX = "Bearer"
_STREAM_MESSAGES_GROUP = "JSON stream messages"  # so that no unary call waits for them
_COMMON_NAME_REJECTED_MESSAGE = (
    b"CommonName of client sending a request against gateway will be ignored and not used as expected\n"
)


class Gateway(Page):
    """
    Serves the gRPC methods as JSON under ``/v3/`` and ``/v3beta/``.

    ``uses_client_cert_auth`` is the setting of ``--client-cert-auth``. The body limit is twice the
    protobuf limit ``message_bytes_max``, to allow for base64 and field names.  ``counters`` counts the calls
    together with those that arrive over gRPC.
    """

    methods = None

    def __init__(
        self,
        member: EtcdServer,
        methods: Mapping[bytes, Method],
        message_bytes_max: int,
        uses_client_cert_auth: bool = False,
        counters: CallCounters | None = None,
    ) -> None:
        super().__init__(member)
        self._grpc_methods = methods
        self._counters = counters or CallCounters()
        self._uses_client_cert_auth = uses_client_cert_auth
        self._line_encoder = StreamLineEncoder()
        self.body_bytes_max = 2 * message_bytes_max
        self._limits = RequestLimits(
            message_bytes_max,
            self.body_bytes_max,
            LargeRequests(member),
            partial(member.continue_large_request, group=_STREAM_MESSAGES_GROUP),
        )

    def serves(self, path: bytes) -> bool:
        return True

    def get(self, request: Any) -> bytes | int:
        if (
            self._uses_client_cert_auth
            and self._member.auth.enabled
            and _has_certificate_common_name(request)
        ):
            record_rejection(
                request, "with authentication, a JSON client's certificate may have no common name"
            )
            request.setResponseCode(400)
            request.setHeader(b"Content-Type", b"text/plain; charset=utf-8")
            return _COMMON_NAME_REJECTED_MESSAGE
        if request.path == b"/v3":
            request.setResponseCode(307)
            request.setHeader(b"Location", b"/v3/")
            return b""
        if not is_websocket_upgrade(request):
            self._cache_handler_for_headers(request)
            return self._dispatch_to_grpc_method(request, request.getClientAddress())
        try:
            socket = WebSocket(request, (_BEARER_PREFIX,))
        except WebSocketHandshakeError:
            request.setHeader(b"Sec-Websocket-Version", b"13")
            return error(request, 400, b"Bad Request\n")
        _copy_websocket_token_header(socket.requestHeaders, request)
        body = self._dispatch_to_grpc_method(socket, request.getClientAddress())
        if isinstance(body, bytes):
            socket.write(body)
            socket.finish()
        return NOT_DONE_YET

    def is_client_streaming_path(self, path: bytes) -> bool:
        """Return whether a path maps to a client-streaming method."""
        method_path = _grpc_path_for_url(path)
        return method_path is not None and METHODS[method_path].client_streaming

    def _set_call_origin(self, call: JSONCall, peer: object) -> None:
        call.connection = NonGRPCClient(None, peer)
        call.traffic = self._counters.traffic_of(call)

    def _dispatch_to_grpc_method(self, request: Any, peer: object) -> bytes | int:
        method_path = _grpc_path_for_url(request.path)
        if method_path is None:
            return _prepare_error_response(request, 404, Code.NOT_FOUND, "Not Found")
        if request.method != b"POST":
            return _prepare_error_response(request, 501, Code.UNIMPLEMENTED, "Method Not Allowed")
        timeout = request.requestHeaders.getRawHeaders(TIMEOUT_HEADER, [b""])[0]
        seconds, problem = parse_grpc_timeout(timeout) if timeout else (0, None)
        if problem:
            return _prepare_error_response(
                request, 400, Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {header_text(timeout)}"
            )
        spec, grpc_method = METHODS[method_path], self._grpc_methods[method_path.encode()]
        call = JSONCall(
            request,
            grpc_request_from_metadata(_metadata_from_http_headers(request, method_path), self._counters),
            spec.response,
            self._line_encoder if spec.server_streaming else None,
            self._member.continue_long_read,
            self._counters,
        )
        self._set_call_origin(call, peer)
        if seconds:  # as in etcd's gateway, zero means no timeout
            call.set_timeout(self._member.clock, seconds)
        incoming = RequestBodyDecoder(
            call,
            grpc_method,
            spec.request,
            spec.client_streaming,
            self._limits,
            is_body_complete=not (spec.client_streaming or isinstance(request, WebSocket))
            and request.received,
        )
        request.deliver_body(incoming)
        return NOT_DONE_YET

    def _cache_handler_for_headers(self, request: Any) -> None:
        """Cache a handler so that requests with identical headers skip header parsing."""
        method_path = _grpc_path_for_url(request.path)
        if method_path is None or self._uses_client_cert_auth or request.method != b"POST":
            return
        grpc_method = self._grpc_methods[method_path.encode()]
        if grpc_method.unary is None or request.requestHeaders.hasHeader(TIMEOUT_HEADER):
            return
        spec = METHODS[method_path]
        grpc_request = grpc_request_from_metadata(
            _metadata_from_http_headers(request, method_path), self._counters
        )

        def serve(http_request: Any, body: bytes) -> None:
            call = JSONCall(
                http_request,
                grpc_request,
                spec.response,
                None,
                self._member.continue_long_read,
                self._counters,
            )
            self._set_call_origin(call, http_request.getClientAddress())
            incoming = RequestBodyDecoder(
                call, grpc_method, spec.request, False, self._limits, is_body_complete=True
            )
            incoming.data_received(body)
            incoming.half_closed()

        request.cache_headers(serve)


def _grpc_path_for_url(path: bytes) -> str | None:
    return GRPC_METHOD_BY_URL.get(path.lstrip(b"/").partition(b"/")[2].decode("latin-1"))


def _copy_websocket_token_header(headers: Headers, request: Any) -> None:
    """Copy the token from the WebSocket subprotocol or cookie to the Authorization header."""
    offered = request.getHeader(b"Sec-WebSocket-Protocol")
    if offered is not None:
        _, has_bearer, token = offered.partition(_BEARER_PREFIX.encode() + b",")
        headers.setRawHeaders(b"Authorization", [b"Bearer " + token.strip() if has_bearer else b""])
    token = request.getCookie(b"token")
    if token is not None:
        headers.setRawHeaders(b"Authorization", [b"Bearer " + token.strip(b'"')])


def _metadata_from_http_headers(request: Any, method_path: str) -> list[Header]:
    """Convert HTTP headers to gRPC metadata, marked so that the client certificate is ignored."""
    metadata: list[Header] = [(b":path", method_path.encode()), (b"grpcgateway-accept", b"*/*")]
    for name, values in request.requestHeaders.getAllRawHeaders():
        name = name.lower()
        if name == b"authorization":
            metadata.append((name, values[0]))
        elif name.startswith(_METADATA_HEADER_PREFIX):
            metadata.append((name.removeprefix(_METADATA_HEADER_PREFIX), values[0]))
    return metadata


def _has_certificate_common_name(request: Any) -> bool:
    if getattr(request.transport, "is_http2_stream", False):
        return False  # The console works in a browser with any client certificate.
    certificate = getattr(request.transport, "getPeerCertificate", lambda: None)()
    return certificate is not None and bool(common_name(Certificate.from_openssl(certificate)))


def _prepare_error_response(request: Any, status: int, code: Code, message: str) -> bytes:
    request.setResponseCode(status)
    request.setHeader(b"Content-Type", b"application/json")
    return encode_compact_json({"code": int(code), "message": message})
