"""Parsing of gRPC request headers and metadata, and the errors for invalid ones."""

from urllib.parse import unquote_to_bytes

from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.properties import given, settings
from tests.protocols.client import (
    START,
    data,
    headers,
    message,
    request,
)
from tests.protocols.grpc.grpccase import ECHO, REFUSE, WAIT, Case, gzipped
from tests.tiers import extended
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc.metadata import STATUS_TEXT_BYTES_MAX, percent_encode
from twistedetcd.protocols.grpc.server import Request
from twistedetcd.protocols.http2.hpack import Header

UNKNOWN = b"/test.Echo/Unknown"


class RefusalTests(Case):
    """Requests that reach no handler get a headers-only response."""

    def refused(self, fields: list[Header]) -> dict[bytes, bytes]:
        """Send these request headers and return the response's only header block."""
        self.setUp()
        self.send_frames(headers(1, fields), data(1, message(b"x")))
        [response] = self.responses[1].headers
        self.assertEqual((b"", True), (self.responses[1].body, self.responses[1].ended))
        self.assert_no_call_state()
        return response

    def test_unknown_service_unknown_method_and_bad_path_have_distinct_errors(self) -> None:
        for path, text in (
            (b"/foo.Bar/Baz", b"unknown service foo.Bar"),
            (b"/test.Echo/Foo", b"unknown method Foo for service test.Echo"),
            (b"/test.Ech/Unary", b"unknown service test.Ech"),
            (b"/test/Echo/Unary", b"unknown service test/Echo"),
            (b"nothing", b'malformed method name: "nothing"'),
            (b"/nothing", b'malformed method name: "/nothing"'),
            ("/gr\u00fc\u00df/Gott".encode(), b"unknown service gr%C3%BC%C3%9F"),
            (b"/\xff/x", b"unknown service %FF"),
        ):
            response = self.refused(request(path))
            self.assertEqual(
                (b"200", b"12", text),
                tuple(response[n] for n in (b":status", b"grpc-status", b"grpc-message")),
            )

    def test_error_message_for_a_long_path_is_truncated(self) -> None:
        response = self.refused(request(b"/" + b"\xc3\xbc" * 8_000 + b"/x"))
        self.assertLessEqual(len(unquote_to_bytes(response[b"grpc-message"])), STATUS_TEXT_BYTES_MAX)
        unquote_to_bytes(response[b"grpc-message"]).decode()

    def test_non_grpc_content_type_gets_415_and_grpc_variants_are_served(self) -> None:
        for content in (b"text/html", b"application/grpcfoo", b"application/grpc-web", b""):
            response = self.refused([*request()[:3], (b"content-type", content)])
            text = f'invalid gRPC request content-type "{content.decode()}"'.encode()
            self.assertEqual(
                (b"415", b"3", text),
                (response[b":status"], response[b"grpc-status"], response[b"grpc-message"]),
            )
        self.assertEqual(b"415", self.refused(request()[:3])[b":status"])
        for content in (b"application/grpc+proto", b"application/grpc;v=1", b"Application/GRPC"):
            self.setUp()
            self.send_frames(headers(1, [*request()[:3], (b"content-type", content)]), data(1, message(b"x")))
            self.assertEqual([b"x"], self.responses[1].messages)

    def test_method_other_than_post_gets_405(self) -> None:
        response = self.refused([(b":method", b"GET"), *request()[1:]])
        self.assertEqual(
            (b"405", b'Received a HEADERS frame with :method "GET" which should be POST'),
            (response[b":status"], response[b"grpc-message"]),
        )

    def test_malformed_timeout_header_gets_400(self) -> None:
        """A timeout has one to eight digits and a unit."""
        for value, problem in (
            (b"", "timeout string is too short"),
            (b"S", "timeout string is too short"),
            (b"123456789S", "timeout string is too long"),
            (b"5x", "timeout unit is not recognized"),
            (b"-5S", "timeout is not a number"),
            (b"1.5S", "timeout is not a number"),
        ):
            response = self.refused(request(ECHO, (b"grpc-timeout", value)))
            text = f'malformed grpc-timeout: transport: {problem}: "{value.decode()}"'
            self.assertEqual(
                (b"400", b"13", text.encode()),
                (response[b":status"], response[b"grpc-status"], response[b"grpc-message"]),
            )

    def test_binary_metadata_must_be_base64_with_optional_padding(self) -> None:
        good = [*request(UNKNOWN), (b"a-bin", b"AAE="), (b"a-bin", b"AAE"), (b"b-bin", b"")]
        self.assertEqual(b"200", self.refused(good)[b":status"])
        response = self.refused([*request(), (b"a-bin", b"not base64!")])
        self.assertEqual((b"400", b"13"), (response[b":status"], response[b"grpc-status"]))
        self.assertIn(b'malformed binary metadata "not base64!" in header "a-bin"', response[b"grpc-message"])

    def test_several_host_headers_are_rejected(self) -> None:
        """See gRFC A41."""
        hosts = [(b"host", b"a"), (b"host", b"b")]
        response = self.refused([*request(), *hosts])
        self.assertEqual((b"400", b"13"), (response[b":status"], response[b"grpc-status"]))
        self.assertIn(b"num values of host: 2", response[b"grpc-message"])
        self.assertEqual(b"12", self.refused([*request(UNKNOWN), hosts[0]])[b"grpc-status"])

    def test_bad_content_type_is_reported_before_a_bad_timeout(self) -> None:
        fields = [(name, b"text/plain" if name == b"content-type" else value) for name, value in request()]
        self.assertEqual(b"415", self.refused([*fields, (b"grpc-timeout", b"x")])[b":status"])

    def test_request_with_a_bad_timeout_never_reaches_its_handler(self) -> None:
        for parts in (1, 2):
            self.setUp()
            pieces = [headers(1, request(WAIT, (b"grpc-timeout", b"x"))), data(1, message(b"hello"))]
            for piece in pieces if parts == 2 else [b"".join(pieces)]:
                self.send_frames(piece)
            self.assertEqual(([], Code.INTERNAL), (self.waiting, self.responses[1].status[0]))
            self.assert_no_call_state()

    def test_stream_rejected_by_its_handler_delivers_no_messages(self) -> None:
        self.send_frames(headers(1, request(REFUSE)), data(1, message(b"x"), end=False))
        self.assert_status(Code.UNAVAILABLE, "not now", self.responses[1])
        self.assertEqual([], self.receivers[0].events)
        self.assert_no_call_state()


class MessageTextTests(SynchronousTestCase):
    """grpc-message is percent-encoded."""

    def test_everything_but_printable_ascii_is_percent_encoded(self) -> None:
        """The percent sign itself is encoded too."""
        for text, encoded in (
            ("etcdserver: key not found", b"etcdserver: key not found"),
            ("100% ~", b"100%25 ~"),
            ("\u00fc\n\x7f", b"%C3%BC%0A%7F"),
            ("\udcff\ud800", b"??"),
            ("\udcff", b"%FF"),
        ):
            self.assertEqual(encoded, percent_encode(text))

    @extended
    @given(st.text(st.characters(exclude_categories=["Cs"]), max_size=1000))
    @settings(max_examples=100)
    def test_percent_encoding_round_trips_up_to_the_length_limit(self, text: str) -> None:
        encoded = percent_encode(text)
        self.assertTrue(encoded.isascii() and (not encoded or encoded.decode().isprintable()))
        decoded = unquote_to_bytes(encoded).decode()
        self.assertTrue(text == decoded or (text.startswith(decoded) and len(decoded.encode()) > 4090))


class MetadataTests(Case):
    """Handlers' access to request metadata."""

    def test_metadata_lookup_returns_the_first_value_or_none(self) -> None:
        self.send_frames(headers(1, request(WAIT, (b"token", b"a"), (b"token", b"b"))), data(1, message(b"")))
        [(call, _)] = self.waiting
        self.assertEqual(b"a", call.request.metadata(b"token"))
        self.assertIsNone(call.request.metadata(b"other"))

    def test_handler_sees_the_timeout_of_its_call(self) -> None:
        for stream, more in ((1, [(b"grpc-timeout", b"1500m")]), (3, [])):
            self.send_frames(headers(stream, request(WAIT, *more)), data(stream, message(b"")))
        self.assertEqual([1.5, None], [call.timeout_seconds for call, _ in self.waiting])

    def test_last_of_repeated_timeout_headers_wins(self) -> None:
        """This matches Go.  For other repeated gRPC headers, the first value wins."""
        self.send_frames(
            headers(1, request(WAIT, (b"grpc-timeout", b"x"), (b"grpc-timeout", b"5S"))),
            data(1, message(b"")),
        )
        self.assertEqual(5.0, self.waiting[0][0].deadline)
        self.call(
            message(gzipped(b"x"), 1), more=((b"grpc-encoding", b"gzip"), (b"grpc-encoding", b"unknown"))
        )

    def test_metadata_parser_runs_once_per_distinct_header_block(self) -> None:
        parsed: list[Request] = []

        def terms(request: Request) -> str:
            parsed.append(request)
            return f"terms {len(parsed)}"

        self.server = self.connection(terms=terms)
        self.send_frames(START)
        for stream, token in ((1, b"a"), (3, b"a"), (5, b"b"), (7, b"a")):
            self.send_frames(headers(stream, request(WAIT, (b"token", token))), data(stream, message(b"")))
        self.assertEqual(
            ["terms 1", "terms 1", "terms 2", "terms 1"], [call.request.terms for call, _ in self.waiting]
        )
        self.assertEqual(2, len(parsed))
