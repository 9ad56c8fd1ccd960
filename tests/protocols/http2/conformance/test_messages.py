"""RFC 9113, 8: requests and their header fields."""

from tests.protocols.client import data, headers, request
from tests.protocols.http2.http2case import ENDED, OPENED, Case
from twistedetcd.protocols.http2.framing import (
    DATA,
    END_HEADERS,
    END_STREAM,
    HEADERS,
    PADDED,
    ErrorCode,
    frame,
)
from twistedetcd.protocols.http2.hpack import Header, encode

PROTOCOL = ErrorCode.PROTOCOL_ERROR
METHOD, SCHEME, PATH = (b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/")
MINIMAL_HEADERS = [METHOD, SCHEME, PATH]


class FieldCase(Case):
    """Assertions about requests with the given header fields."""

    def assert_accepted(self, *fields: Header) -> None:
        """Assert that the request is accepted."""
        self.assertEqual([(OPENED, 1, None)], self.send_frames(headers(1, list(fields))))

    def assert_malformed(self, *fields: Header) -> None:
        """Assert a stream error of type PROTOCOL_ERROR (8.1.1), and that the next request is served."""
        self.setUp()
        self.assertEqual([], self.assert_stream_error(1, PROTOCOL, headers(1, list(fields))))
        self.assertEqual([(OPENED, 3, None)], self.send_frames(headers(3, request())))


class FramingTests(Case):
    """8.1: how a message is framed."""

    def test_trailers_with_end_stream_end_the_request(self) -> None:
        self.open(1, ended=False)
        events = self.send_frames(data(1, b"x", end=False), headers(1, [(b"sum", b"1")], end=True))
        self.assertEqual([("DATA", 1, b"x"), (ENDED, 1, None)], events)

    def test_trailers_without_end_stream_are_malformed(self) -> None:
        self.open(1, ended=False)
        self.assert_stream_error(1, PROTOCOL, headers(1, [(b"a", b"b")]))

    def test_pseudo_header_in_trailers_is_malformed(self) -> None:
        """See 8.3."""
        self.open(1, ended=False)
        self.assert_stream_error(1, PROTOCOL, headers(1, [METHOD], end=True))

    def test_request_may_have_no_body(self) -> None:
        self.assertEqual(
            [(OPENED, 1, None), (ENDED, 1, None)], self.send_frames(headers(1, MINIMAL_HEADERS, end=True))
        )


class NameTests(FieldCase):
    """8.2 and 8.2.1: names and values."""

    def test_uppercase_header_name_is_malformed(self) -> None:
        self.assert_malformed(*MINIMAL_HEADERS, (b"X-Test", b"ok"))

    def test_empty_header_name_or_forbidden_character_is_malformed(self) -> None:
        for name in (b"", b"a b", b"a:b", b"a\x7f", b"a\x80", b"a\0", b"a\n"):
            self.assert_malformed(*MINIMAL_HEADERS, (name, b""))

    def test_nul_cr_or_lf_in_a_header_value_is_malformed(self) -> None:
        for octet in (b"\0", b"\r", b"\n"):
            self.assert_malformed(*MINIMAL_HEADERS, (b"a", b"b" + octet))
            self.assert_malformed(METHOD, SCHEME, (b":path", b"/" + octet))

    def test_non_ascii_and_whitespace_are_allowed_in_header_values(self) -> None:
        self.assert_accepted(*MINIMAL_HEADERS, (b"a", bytes(range(0x80, 0x100)) + b"\t \x7f"))


class ConnectionSpecificTests(FieldCase):
    """8.2.2: fields of HTTP/1.1."""

    def test_connection_specific_headers_are_malformed(self) -> None:
        for name in (b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"):
            self.assert_malformed(*MINIMAL_HEADERS, (name, b"x"))

    def test_te_header_is_allowed_only_with_the_value_trailers(self) -> None:
        self.assert_malformed(*MINIMAL_HEADERS, (b"te", b"gzip"))
        self.assert_malformed(*MINIMAL_HEADERS, (b"te", b"trailers, deflate;q=0.5"))
        self.assert_malformed(*MINIMAL_HEADERS, (b"te", b"gzip"), (b"te", b"trailers"))
        self.setUp()
        self.assert_accepted(*MINIMAL_HEADERS, (b"te", b"trailers"))


class PseudoHeaderTests(FieldCase):
    """8.3 and 8.3.1: pseudo-headers of requests."""

    def test_unknown_or_response_pseudo_header_is_malformed(self) -> None:
        self.assert_malformed(*MINIMAL_HEADERS, (b":test", b"ok"))
        self.assert_malformed(*MINIMAL_HEADERS, (b":status", b"200"))

    def test_pseudo_header_after_a_regular_field_is_malformed(self) -> None:
        self.assert_malformed(METHOD, SCHEME, (b"a", b"b"), PATH)

    def test_request_without_method_scheme_or_path_is_malformed(self) -> None:
        for missing in MINIMAL_HEADERS:
            self.assert_malformed(*(field for field in MINIMAL_HEADERS if field != missing))

    def test_repeated_pseudo_header_is_malformed(self) -> None:
        for repeated in MINIMAL_HEADERS:
            self.assert_malformed(*MINIMAL_HEADERS, repeated)
        self.assert_malformed(*MINIMAL_HEADERS, (b":authority", b"a"), (b":authority", b"a"))

    def test_empty_path_is_malformed(self) -> None:
        self.assert_malformed(METHOD, SCHEME, (b":path", b""))

    def test_pseudo_headers_may_come_in_any_order(self) -> None:
        self.assert_accepted(PATH, (b":authority", b"a"), SCHEME, METHOD)


class ContentLengthTests(FieldCase):
    """8.1.1: content-length is the length of all DATA."""

    def body(self, length: bytes, *parts: bytes, padded: bool = False) -> bytes:
        """A request whose body comes in these parts."""
        sent = headers(1, [*MINIMAL_HEADERS, (b"content-length", length)])
        for number, part in enumerate(parts, 1):
            flags = END_STREAM if number == len(parts) else 0
            if padded:
                flags, part = flags | PADDED, b"\x02" + part + b"\0\0"
            sent += frame(DATA, flags, 1, part)
        return sent

    def test_body_matching_content_length_is_accepted(self) -> None:
        self.assertEqual(
            [(OPENED, 1, None), ("WHOLE", 1, b"four")], self.send_frames(self.body(b"4", b"four"))
        )
        for parts, padded in (((b"fo", b"ur"), False), ((b"fou", b"r"), True), ((b"four", b""), False)):
            self.setUp()
            self.assertEqual((ENDED, 1, None), self.send_frames(self.body(b"4", *parts, padded=padded))[-1])
        self.send_frames(headers(3, [*MINIMAL_HEADERS, (b"content-length", b"4")]))
        self.assertEqual([("WHOLE", 3, b"more")], self.send_frames(data(3, b"more")))

    def test_body_longer_or_shorter_than_content_length_is_malformed(self) -> None:
        for parts in ((b"thr",), (b"five5",), (b"t", b"hr"), (b"fiv", b"e5"), (b"five5", b""), (b"",)):
            self.setUp()
            self.assert_stream_error(1, PROTOCOL, self.body(b"4", *parts))

    def test_content_length_is_enforced_for_a_cached_header_block(self) -> None:
        self.send_frames(self.body(b"4", b"four"))
        self.send_frames(headers(3, [*MINIMAL_HEADERS, (b"content-length", b"4")]))
        self.assert_stream_error(3, PROTOCOL, data(3, b"three"))

    def test_excess_body_is_rejected_before_end_stream(self) -> None:
        self.send_frames(headers(1, [*MINIMAL_HEADERS, (b"content-length", b"4")]))
        self.assert_stream_error(1, PROTOCOL, data(1, b"five5", end=False))

    def test_content_length_is_enforced_for_a_request_without_data(self) -> None:
        self.assertEqual(
            [(OPENED, 1, None), (ENDED, 1, None)],
            self.send_frames(headers(1, [*MINIMAL_HEADERS, (b"content-length", b"0")], end=True)),
        )
        self.setUp()
        self.assert_stream_error(
            1, PROTOCOL, headers(1, [*MINIMAL_HEADERS, (b"content-length", b"4")], end=True)
        )
        self.setUp()
        self.send_frames(headers(1, [*MINIMAL_HEADERS, (b"content-length", b"4")]))
        self.assert_stream_error(1, PROTOCOL, headers(1, [(b"sum", b"1")], end=True))

    def test_non_numeric_or_conflicting_content_length_is_malformed(self) -> None:
        """Repeating the same value is allowed (RFC 9110, 8.6)."""
        for length in (b"", b"-1", b"+1", b"1 ", b"0x1", b"1,1", "\u0661".encode(), b"1" * 19):
            self.assert_malformed(*MINIMAL_HEADERS, (b"content-length", length))
        self.assert_malformed(*MINIMAL_HEADERS, (b"content-length", b"1"), (b"content-length", b"2"))
        self.setUp()
        self.assert_accepted(*MINIMAL_HEADERS, (b"content-length", b"1"), (b"content-length", b"1"))


class BlockTests(Case):
    """4.3: header blocks."""

    def test_undecodable_header_block_is_a_compression_error(self) -> None:
        for wrong in (b"\x40", b"\x80", b"\xff\xff\xff\xff\x7f", b"\x41\x8f"):
            self.setUp()
            self.assert_connection_error(ErrorCode.COMPRESSION_ERROR, frame(HEADERS, END_HEADERS, 1, wrong))

    def test_undecodable_trailers_are_a_compression_error(self) -> None:
        self.open(1, ended=False)
        self.assert_connection_error(
            ErrorCode.COMPRESSION_ERROR, frame(HEADERS, END_HEADERS | END_STREAM, 1, b"\xbe")
        )

    def test_rejected_request_still_updates_the_hpack_table(self) -> None:
        insertion = b"\x40\x01a\x01x"
        self.assert_stream_error(1, PROTOCOL, frame(HEADERS, END_HEADERS, 1, insertion))
        self.send_frames(frame(HEADERS, END_HEADERS, 3, encode(MINIMAL_HEADERS) + b"\xbe"))
        self.assertEqual((b"a", b"x"), self.server.streams[3].request[-1])

    def test_oversized_header_list_resets_only_its_stream(self) -> None:
        """See 10.5.1."""
        block = encode(MINIMAL_HEADERS) + b"\x40\x04name\x7f\x89\x1d" + b"x" * 3848 + b"\xbe" * 20
        self.assert_stream_error(1, ErrorCode.ENHANCE_YOUR_CALM, frame(HEADERS, END_HEADERS, 1, block))
        self.assertEqual([(OPENED, 3, None)], self.send_frames(headers(3, request())))
