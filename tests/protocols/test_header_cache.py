"""Caching of request header blocks, and its invalidation."""

from typing import Any

import hpack

from tests.protocols.client import (
    START,
    headers,
    request,
)
from tests.protocols.http2.http2case import Case
from twistedetcd.protocols.http2.framing import (
    CACHED_HEADER_BLOCKS_MAX,
    CACHED_HEADER_BYTES_MAX,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    ErrorCode,
    frame,
)
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.protocols.http2.server import ServerConnection


class HeaderBlockCacheTests(Case):
    """A repeated header block is not decoded again while its cache entry is valid."""

    def cached_blocks(self) -> dict[bytes, Any]:
        cache: dict[bytes, Any] = self.server._request_header_reader.requests_by_header_block
        self.assertEqual(sum(map(len, cache)), self.server._request_header_reader._header_block_cache_bytes)
        self.assertLessEqual(len(cache), CACHED_HEADER_BLOCKS_MAX)
        self.assertLessEqual(
            self.server._request_header_reader._header_block_cache_bytes, CACHED_HEADER_BYTES_MAX
        )
        return cache

    def test_identical_header_blocks_share_one_request_object(self) -> None:
        self.assertIs(self.open(1).request, self.open(3).request)
        self.assertEqual(1, len(self.cached_blocks()))

    def test_dynamic_table_insertion_invalidates_the_header_cache(self) -> None:
        encoder = hpack.Encoder()
        encoder.encode([(b"filler", b"a")])
        base = encode(request())
        self.send_frames(frame(HEADERS, END_HEADERS, 1, base + b"\x40\x01a\x01x"))
        self.assertEqual({}, self.cached_blocks())
        self.send_frames(frame(HEADERS, END_HEADERS, 3, base + b"\xbe"))
        self.assertEqual(1, len(self.cached_blocks()))
        self.send_frames(frame(HEADERS, END_HEADERS, 5, base + b"\x40\x01b\x01y"))
        self.assertEqual({}, self.cached_blocks())
        self.send_frames(frame(HEADERS, END_HEADERS, 7, base + b"\xbe"))
        self.assertEqual(
            [(b"a", b"x"), (b"b", b"y")], [self.server.streams[stream].request[-1] for stream in (3, 7)]
        )

    def test_any_dynamic_table_change_invalidates_the_header_cache(self) -> None:
        """This includes resizing, and insertions by rejected requests, oversized requests and trailers."""
        insertion = b"\x40\x01a\x01x"
        for change in (
            frame(HEADERS, END_HEADERS, 5, b"\x20" + encode(request())),
            frame(HEADERS, END_HEADERS, 5, insertion),
            frame(
                HEADERS, END_HEADERS, 5, insertion + b"\x0f\x01\x7f\xe1\x1d" + b"x" * 3936 + b"\xbe" * 2000
            ),
            frame(HEADERS, END_HEADERS | END_STREAM, 1, insertion),
        ):
            self.setUp()
            self.open(1, ended=False)
            self.assertEqual(1, len(self.cached_blocks()))
            self.send_frames(change)
            self.assertFalse(self.server.closed)
            self.assertEqual({}, self.cached_blocks())

    def test_header_cache_is_cleared_when_it_reaches_its_limits(self) -> None:
        for number in range(CACHED_HEADER_BLOCKS_MAX * 2 + 10):
            self.send_frames(headers(2 * number + 1, request(b"/%d" % number)))
            self.cached_blocks()
        self.assertIn(encode(request(b"/%d" % number)), self.cached_blocks())
        self.setUp()
        for number in range(50):
            self.send_frames(headers(2 * number + 1, request(b"/%d" % number, (b"large", b"x" * 3000))))
            self.cached_blocks()

    def test_malformed_header_block_is_not_cached(self) -> None:
        for stream in (1, 3):
            self.assert_stream_error(stream, ErrorCode.PROTOCOL_ERROR, headers(stream, request()[1:]))


class PerCallHeaderTests(Case):
    """A header that differs per call is handled separately, so that the rest can be cached."""

    def setUp(self) -> None:
        self.interpreted: list[Any] = []
        self.server: Any = ServerConnection(
            self.interpret, per_call_header_name=b"t", parse_per_call_header=int
        )
        self.send_frames(START)
        self.out()

    def interpret(self, fields: list[Any]) -> tuple[Any, ...]:
        self.interpreted.append(fields)
        return tuple(fields)

    def per_call_header_value(
        self, stream: int, *more: tuple[bytes, bytes], block: bytes | None = None
    ) -> Any:
        """Send a request with these fields; return the parsed value of its per-call header."""
        if block is None:
            block = encode(request(b"/", *more))
        self.send_frames(frame(HEADERS, END_HEADERS, stream, block))
        return self.server.streams[stream].per_call_header_value

    def test_header_that_varies_per_call_does_not_cause_the_other_headers_to_be_parsed_again(self) -> None:
        encoder = hpack.Encoder()
        for number in range(50):
            fields = request(b"/", (b"t", b"%d" % number), (b"after", b"x"))
            block = encoder.encode(fields) if number % 3 else encode(fields)
            self.assertEqual(number, self.per_call_header_value(2 * number + 1, block=block))
        self.assertEqual([request(b"/", (b"after", b"x"))], self.interpreted)
        self.assertIs(self.server.streams[1].request, self.server.streams[99].request)

    def test_each_call_gets_its_own_value_of_a_varying_header_despite_the_header_cache(self) -> None:
        for stream, more in ((1, [(b"t", b"7")]), (3, [(b"t", b"7")]), (5, []), (7, [(b"t", b"8")])):
            self.assertEqual(int(more[0][1]) if more else None, self.per_call_header_value(stream, *more))

    def test_alternating_header_lists_are_each_parsed_once(self) -> None:
        for number in range(20):
            fields = (b"kind", b"%d" % (number % 2)), (b"t", b"%d" % number)
            self.per_call_header_value(2 * number + 1, *fields)
            request_made = self.server.streams[2 * number + 1].request
            self.assertEqual((b"kind", b"%d" % (number % 2)), request_made[-1])
        self.assertEqual(2, len(self.interpreted))

    def test_header_that_varies_per_call_is_rejected_if_misplaced_or_malformed(self) -> None:
        first, *rest = request()
        self.assert_stream_error(1, ErrorCode.PROTOCOL_ERROR, headers(1, [(b"t", b"1"), first, *rest]))
        self.assert_stream_error(3, ErrorCode.PROTOCOL_ERROR, headers(3, request(b"/", (b"t", b"1\n"))))
        self.assert_stream_error(5, ErrorCode.PROTOCOL_ERROR, headers(5, [(b"t", b"1")]))
        self.assertEqual(1, self.per_call_header_value(7, (b"t", b"1")))
