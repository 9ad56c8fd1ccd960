"""Building gRPC request headers and interpreting response headers (see gRPC's PROTOCOL-HTTP2.md)."""

from urllib.parse import unquote

from twistedetcd.conventions.version import ETCD_VERSION
from twistedetcd.errors import Code, EtcdError
from twistedetcd.protocols.grpc.metadata import header_text, is_grpc_content_type
from twistedetcd.protocols.http2.client import HeaderFields
from twistedetcd.protocols.http2.hpack import Header

_GRPC_TIMEOUT_VALUE_MAX = 99_999_999  # grpc-timeout allows at most eight digits
_GRPC_CODE_BY_HTTP_STATUS = {
    b"400": Code.INTERNAL,
    b"401": Code.UNAUTHENTICATED,
    b"403": Code.PERMISSION_DENIED,
    b"404": Code.UNIMPLEMENTED,
    b"429": Code.UNAVAILABLE,
    b"502": Code.UNAVAILABLE,
    b"503": Code.UNAVAILABLE,
    b"504": Code.UNAVAILABLE,
}
"""The gRPC code for each HTTP status, used if ``grpc-status`` is absent (http-grpc-status-mapping.md)."""


def request_headers(path: str, authority: str, scheme: str) -> list[Header]:
    """Return the request headers that are the same for every RPC to a method."""
    return [
        (b":method", b"POST"),
        (b":scheme", scheme.encode()),
        (b":path", path.encode()),
        (b":authority", authority.encode()),
        (b"content-type", b"application/grpc"),
        (b"user-agent", b"grpc-python-twistedetcd"),
        (b"te", b"trailers"),
        (b"client-api-version", ETCD_VERSION.encode()),  # a label of etcd's request metrics
    ]


def grpc_timeout_header(seconds: float) -> Header:
    milliseconds = max(1, round(seconds * 1000))
    if milliseconds <= _GRPC_TIMEOUT_VALUE_MAX:
        return b"grpc-timeout", b"%dm" % milliseconds
    return b"grpc-timeout", b"%dS" % min(milliseconds // 1000, _GRPC_TIMEOUT_VALUE_MAX)


def error_if_not_grpc(headers: HeaderFields) -> EtcdError | None:
    """Return an error if the response headers are not those of a gRPC server, or else ``None``."""
    status, media_type = headers[b":status"], headers.get(b"content-type", b"")
    if b"grpc-status" in headers or (status == b"200" and is_grpc_content_type(media_type)):
        return None
    return EtcdError.told(
        _GRPC_CODE_BY_HTTP_STATUS.get(status, Code.UNKNOWN),
        f"HTTP status {header_text(status)} with content type {header_text(media_type) or 'none'} "
        "is not a gRPC response: check that the endpoint is an etcd server and that any proxy supports gRPC",
    )


def error_from_trailers(trailers: HeaderFields) -> EtcdError | None:
    """Return the error reported in a response's trailers, or ``None`` if the status is OK."""
    status = trailers.get(b"grpc-status", b"")
    if status == b"0":
        return None
    if not status.isdigit():
        return EtcdError.told(Code.INTERNAL, "the response ended without a gRPC status")
    number = int(status)
    code = Code(number) if number in Code.__members__.values() else Code.UNKNOWN
    return EtcdError.told(code, unquote(header_text(trailers.get(b"grpc-message", b""))))
