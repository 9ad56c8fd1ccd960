"""
Decoding and caching of request header blocks, the most expensive part of receiving a request.

One cache is keyed by the encoded block, and is valid until the HPACK dynamic table changes.  The other is
keyed by the decoded fields, optionally without one that varies per call, such as the deadline.

Headers above `HEADER_LIST_BYTES_MAX` end the stream, or close the connection.
"""

from collections.abc import Callable
from typing import Any

from twistedetcd.protocols.http2.fields import (
    content_length,
    find_header_value_error,
    find_request_headers_error,
)
from twistedetcd.protocols.http2.floods import OVERSIZED_HEADERS_TOKEN_COST
from twistedetcd.protocols.http2.framing import (
    CACHED_BLOCK_FIELDS_MAX,
    CACHED_HEADER_BLOCKS_MAX,
    CACHED_HEADER_BYTES_MAX,
    HEADER_LIST_BYTES_MAX,
    ConnectionFaultError,
    ErrorCode,
    StreamFaultError,
)
from twistedetcd.protocols.http2.hpack import Decoder, Header, HeaderBlockError, HeaderListTooLargeError

HeaderListParser = Callable[[list[Header]], Any]
PerCallHeaderParser = Callable[[bytes], Any]
PerCallHeaderValues = tuple[int | None, Any]
"""A request's content-length and the interpreted value of its per-call header."""


class RequestHeaderReader:
    """
    The request header decoder and caches of one connection.

    Args:
        parse_header_list: Converts a valid header list to an immutable request.
        per_call_header_name: The name of a header that is not passed to ``parse_header_list``.
        parse_per_call_header: Converts that header's value.
    """

    def __init__(
        self,
        parse_header_list: HeaderListParser,
        per_call_header_name: bytes = b"",
        parse_per_call_header: PerCallHeaderParser | None = None,
    ) -> None:
        self.requests_by_header_block: dict[bytes, Any] = {}
        """Cached requests, by encoded header block."""
        self.per_call_values_by_block: dict[bytes, PerCallHeaderValues] = {}
        """The `PerCallHeaderValues` of each cached block that has one."""
        self.last_header_fields: list[Header] | None = None
        """The latest valid header list that was decoded, without its per-call header."""
        self._header_block_cache_bytes = 0
        self._last_parsed_request: tuple[Any, int | None] = (None, None)
        self._requests_by_header_list: dict[tuple[Header, ...], tuple[Any, int | None]] = {}
        self._header_list_cache_bytes = 0
        self._hpack_decoder = Decoder(list_bytes_max=HEADER_LIST_BYTES_MAX)
        self._parse_header_list = parse_header_list
        self._per_call_header_name = per_call_header_name
        self._parse_per_call_header = parse_per_call_header

    def request_for_header_block(
        self, stream_id: int, block: bytes
    ) -> tuple[Any, PerCallHeaderValues | None]:
        """Return the parsed request for an HPACK header block, decoding the block on a cache miss."""
        request = self.requests_by_header_block.get(block)
        return (
            self.parse_uncached_header_block(stream_id, block)
            if request is None
            else (request, self.per_call_values_by_block.get(block))
        )

    def parse_uncached_header_block(
        self, stream_id: int, block: bytes
    ) -> tuple[Any, PerCallHeaderValues | None]:
        """
        Decode and validate an HPACK header block that is not cached.

        Returns:
            The request, and a tuple of its content-length and per-call header value if it has either.

        Raises:
            ConnectionFaultError: The block cannot be decoded.
            StreamFaultError: The headers are not a valid request.
        """
        headers = self.decode_header_block(stream_id, block)
        per_call_value = None
        if self._parse_per_call_header is not None:
            value = self._pop_per_call_header(headers)
            if value is not None:
                if problem := find_header_value_error(value):
                    raise StreamFaultError(stream_id, ErrorCode.PROTOCOL_ERROR, problem)
                per_call_value = self._parse_per_call_header(value)
        if headers != self.last_header_fields:  # quick, since fields from the table are the same objects
            self._last_parsed_request = self._request_for_header_list(stream_id, headers)
            self.last_header_fields = headers
        request, length = self._last_parsed_request
        extra = None if length is None and per_call_value is None else (length, per_call_value)
        if not self._hpack_decoder.has_table_changed and len(headers) <= CACHED_BLOCK_FIELDS_MAX:
            self._cache_by_header_block(block, request, extra)
        return request, extra

    def _request_for_header_list(self, stream_id: int, headers: list[Header]) -> tuple[Any, int | None]:
        """Return the request and content-length for a header list, validating it on a cache miss."""
        fields = tuple(headers)
        parsed = self._requests_by_header_list.get(fields)
        if parsed is None:
            problem = find_request_headers_error(headers)
            if problem:
                raise StreamFaultError(stream_id, ErrorCode.PROTOCOL_ERROR, problem)
            parsed = self._parse_header_list(headers), content_length(headers)
            self._cache_by_header_list(fields, parsed)
        return parsed

    def _pop_per_call_header(self, headers: list[Header]) -> bytes | None:
        """
        Remove and return the per-call header, such as ``grpc-timeout``, which would defeat caching.

        A misplaced one is left in the list for validation to reject.
        """
        per_call_name = self._per_call_header_name
        at = len(headers)
        while at:  # most clients send it near the end
            at -= 1
            name, value = headers[at]
            if name == per_call_name:
                if at + 1 < len(headers) and headers[at + 1][0][:1] == b":":
                    return None
                del headers[at]
                return value
        return None

    def decode_header_block(self, stream_id: int, block: bytes) -> list[Header]:
        """
        Decode headers or trailers.  Even ignored trailers must be decoded, to keep the dynamic table in sync.

        Raises:
            ConnectionFaultError: The block cannot be decoded.
            StreamFaultError: The list is too large.
        """
        decoder = self._hpack_decoder
        try:
            return decoder.decode(block)
        except HeaderBlockError as error:
            raise ConnectionFaultError(ErrorCode.COMPRESSION_ERROR, str(error)) from error
        except HeaderListTooLargeError as error:
            raise StreamFaultError(
                stream_id, ErrorCode.ENHANCE_YOUR_CALM, str(error), OVERSIZED_HEADERS_TOKEN_COST
            ) from error
        finally:
            # After a change of the table, the same octets would mean something else.
            if decoder.has_table_changed and self.requests_by_header_block:
                self._clear_header_block_cache()

    def _cache_by_header_block(self, block: bytes, request: Any, extra: PerCallHeaderValues | None) -> None:
        self._header_block_cache_bytes += len(block)
        if (
            len(self.requests_by_header_block) == CACHED_HEADER_BLOCKS_MAX
            or self._header_block_cache_bytes > CACHED_HEADER_BYTES_MAX
        ):
            self._clear_header_block_cache()
            self._header_block_cache_bytes = len(block)
        self.requests_by_header_block[block] = request
        if extra is not None:
            self.per_call_values_by_block[block] = extra

    def _clear_header_block_cache(self) -> None:
        self.requests_by_header_block.clear()
        self.per_call_values_by_block.clear()
        self._header_block_cache_bytes = 0

    def _cache_by_header_list(self, fields: tuple[Header, ...], parsed: tuple[Any, int | None]) -> None:
        size = sum([len(name) + len(value) for name, value in fields])
        if len(fields) > CACHED_BLOCK_FIELDS_MAX or size > CACHED_HEADER_BYTES_MAX:
            return
        self._header_list_cache_bytes += size
        if (
            len(self._requests_by_header_list) == CACHED_HEADER_BLOCKS_MAX
            or self._header_list_cache_bytes > CACHED_HEADER_BYTES_MAX
        ):
            self._requests_by_header_list.clear()
            self._header_list_cache_bytes = size
        self._requests_by_header_list[fields] = parsed
