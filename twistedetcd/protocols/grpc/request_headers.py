"""
Parsing and validation of gRPC request headers.

The order of the checks, the codes, the HTTP statuses and the texts are grpc-go's, since that is what etcd's
clients were written against.
"""

from collections.abc import Callable, Mapping
from typing import Any

from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.calls import Method, Refusal, Request
from twistedetcd.protocols.grpc.compression import GZIP_ENCODING
from twistedetcd.protocols.grpc.counting import CallCounters
from twistedetcd.protocols.grpc.metadata import (
    find_binary_header_error,
    header_text,
    is_grpc_content_type,
    parse_grpc_timeout,
)
from twistedetcd.protocols.http2.hpack import Header

TIMEOUT_HEADER = b"grpc-timeout"
"""The name of the gRPC timeout header, whose value differs from call to call."""

_IDENTITY_ENCODING = b"identity"
_HTTP_UNSUPPORTED_MEDIA_TYPE = b"415"
_HTTP_BAD_REQUEST = b"400"
_HTTP_METHOD_NOT_ALLOWED = b"405"


def parse_timeout_header(value: bytes) -> float | Refusal:
    """Convert a ``grpc-timeout`` header value to seconds."""
    seconds, problem = parse_grpc_timeout(value)
    return Refusal(Code.INTERNAL, problem, _HTTP_BAD_REQUEST) if problem else seconds


def find_request_refusal(request: Request, per_call_value: float | Refusal | None) -> Refusal | None:
    """Return the reason to reject a request, if any. A bad content type precedes a bad timeout."""
    refusal = request.refusal
    has_bad_content_type = refusal is not None and refusal.http_status == _HTTP_UNSUPPORTED_MEDIA_TYPE
    if isinstance(per_call_value, Refusal) and not has_bad_content_type:
        return per_call_value  # the result of `parse_timeout_header`
    return refusal


class RequestParser:
    """Parses header lists into requests. ``terms`` turns their metadata into ``request.terms``."""

    def __init__(
        self, methods: Mapping[bytes, Method], terms: Callable[[Request], Any] | None, counters: CallCounters
    ) -> None:
        self._methods_by_path = methods
        self._parse_terms = terms
        self._call_counters = counters

    def parse_request_headers(self, headers: list[Header]) -> Request:
        """Parse request headers; called once per distinct header list, ignoring ``grpc-timeout``."""
        fields = dict(reversed(headers))  # the first of a repeated name wins
        encoding = fields.get(b"grpc-encoding", _IDENTITY_ENCODING)
        refusal = self._find_header_refusal(headers, fields, encoding)
        method = self._methods_by_path[fields[b":path"]] if refusal is None else Method()
        request = Request(method.unary, method.stream, encoding, tuple(headers), refusal)
        if self._parse_terms is not None:
            request = request._replace(terms=self._parse_terms(request))
        # Last, because the label may depend on ``terms``.
        return request._replace(calls=self._call_counters.counts_for_request(request))

    def _find_header_refusal(
        self, headers: list[Header], fields: Mapping[bytes, bytes], encoding: bytes
    ) -> Refusal | None:
        """Return the first reason to refuse a request, or `None`."""
        content_type = fields.get(b"content-type", b"")
        if not is_grpc_content_type(content_type):
            value_text = header_text(content_type)
            return Refusal(
                Code.INVALID_ARGUMENT,
                f'invalid gRPC request content-type "{value_text}"',
                _HTTP_UNSUPPORTED_MEDIA_TYPE,
            )
        problem = find_binary_header_error(headers) or _find_duplicate_host_error(headers)
        if problem:
            return Refusal(Code.INTERNAL, problem, _HTTP_BAD_REQUEST)
        if fields[b":method"] != b"POST":
            value_text = header_text(fields[b":method"])
            problem = f'Received a HEADERS frame with :method "{value_text}" which should be POST'
            return Refusal(Code.INTERNAL, problem, _HTTP_METHOD_NOT_ALLOWED)
        if fields[b":path"] not in self._methods_by_path:
            return Refusal(Code.UNIMPLEMENTED, self._unknown_method_message(header_text(fields[b":path"])))
        if encoding not in (_IDENTITY_ENCODING, GZIP_ENCODING):
            value_text = header_text(encoding)
            return Refusal(
                Code.UNIMPLEMENTED, f'grpc: Decompressor is not installed for grpc-encoding "{value_text}"'
            )
        return None

    def _unknown_method_message(self, path: str) -> str:
        service, slash, name = path.removeprefix("/").rpartition("/")
        if not slash:
            return f'malformed method name: "{path}"'
        service_prefix = f"/{service}/".encode("utf-8", "surrogateescape")
        if any(served.startswith(service_prefix) for served in self._methods_by_path):
            return f"unknown method {name} for service {service}"
        return f"unknown service {service}"


def _find_duplicate_host_error(headers: list[Header]) -> str | None:
    """Return an error message if there are several ``host`` headers (gRFC A41)."""
    hosts = [value for name, value in headers if name == b"host"]
    if len(hosts) < 2:
        return None
    authorities = [value for name, value in headers if name == b":authority"]
    return (
        f"num values of :authority: {len(authorities)}, num values of host: {len(hosts)}, "
        "both must only have 1 value as per HTTP/2 spec"
    )
