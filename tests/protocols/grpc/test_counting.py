"""Call counters, by label and status."""

from tests.protocols.client import START, data, headers, message, request, reset
from tests.protocols.grpc.grpccase import ECHO, REFUSE, STREAM, WAIT, Case
from twistedetcd.errors import Code
from twistedetcd.protocols.grpc import counting
from twistedetcd.protocols.grpc.counting import CallCounters, CallTotals
from twistedetcd.protocols.grpc.server import Request


class CountingTests(Case):
    """One connection, whose calls are counted by their path."""

    def setUp(self) -> None:
        super().setUp()
        self.labels: list[bytes] = []
        self.counters = CallCounters(self.label)
        self.counters.active_call_getters.append(lambda: self.server.http2.streams.values())
        self.server = self.connection(counters=self.counters)
        self.send_frames(START)

    def label(self, grpc_request: Request) -> bytes | None:
        path = grpc_request.metadata(b":path") or b""
        self.labels.append(path)
        return None if path == b"/no" else path

    def totals(self, path: bytes) -> CallTotals:
        return self.counters.totals()[path]

    def test_unary_call_counts_as_started_and_then_as_ok(self) -> None:
        self.send_frames(
            headers(1, request(WAIT)), data(1, message(b"a")), headers(3, request()), data(3, message(b"b"))
        )
        self.assertEqual(CallTotals(1, 0, 0, {Code.OK: 0}), self.totals(WAIT))
        self.assertEqual(CallTotals(1, 0, 0, {Code.OK: 1}), self.totals(ECHO))
        self.waiting[0][0].reply(b"")
        self.assertEqual({Code.OK: 1}, self.totals(WAIT).handled)

    def test_messages_count_with_their_size_before_compression_and_framing(self) -> None:
        self.send_frames(headers(1, request(WAIT)), data(1, message(b"abc")))
        call = self.waiting[0][0]
        call.compress()
        call.reply(bytes(1000))
        self.assertEqual((3, 1000), (self.counters.received_bytes, self.counters.sent_bytes))

    def test_metric_label_is_computed_once_per_distinct_header_list(self) -> None:
        for stream in (1, 3, 5):
            self.send_frames(headers(stream, request()), data(stream, message(b"")))
        self.assertEqual((3, [ECHO]), (self.totals(ECHO).started, self.labels))

    def test_failed_calls_are_counted_by_status_code(self) -> None:
        self.send_frames(
            *(
                part
                for stream in (1, 3, 5, 7)
                for part in (headers(stream, request(WAIT)), data(stream, message(b"")))
            )
        )
        self.waiting[0][0].fail(Code.NOT_FOUND, "no")
        self.send_frames(reset(3))
        self.waiting[2][0].break_off(Code.DEADLINE_EXCEEDED, "late")
        self.server.connection_lost()
        expected = {Code.OK: 0, Code.NOT_FOUND: 1, Code.CANCELLED: 2, Code.DEADLINE_EXCEEDED: 1}
        self.assertEqual(CallTotals(4, 0, 0, expected), self.totals(WAIT))

    def test_stream_messages_are_counted_in_both_directions(self) -> None:
        self.send_frames(headers(1, request(STREAM)), data(1, message(b"a"), end=False))
        self.send_frames(data(1, message(b"b") + message(b"c"), end=False))
        call = self.receivers[0].call
        call.send(b"d")
        call.send_prefixed(message(b"e") + message(b"f"), 2)
        self.assertEqual(CallTotals(1, 3, 3, {Code.OK: 0}), self.totals(STREAM))
        call.finish()
        self.assertEqual({Code.OK: 1}, self.totals(STREAM).handled)
        self.send_frames(headers(3, request(REFUSE)))
        self.assertEqual({Code.OK: 0, Code.UNAVAILABLE: 1}, self.totals(REFUSE).handled)

    def test_call_metrics_omit_unknown_methods_and_methods_beyond_the_label_limit(self) -> None:
        self.patch(counting, "METRIC_LABELS_MAX", 1)
        for stream, path in ((1, ECHO), (3, b"/no"), (5, WAIT), (7, ECHO)):
            self.send_frames(headers(stream, request(path)), data(stream, message(b"")))
        self.assertEqual([ECHO], list(self.counters.totals()))
        self.assertEqual(2, self.totals(ECHO).started)
