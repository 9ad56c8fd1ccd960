"""Tracing of calls, and the export of spans to a collector."""

import os
import random
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any
from unittest.mock import patch

from grpc import RpcError, StatusCode  # type: ignore[import-untyped]
from opentelemetry import context, trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from twisted.internet.defer import Deferred, execute
from twisted.internet.task import Clock
from twisted.logger import LogLevel, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.api.calls import FakeStream
from tests.api.interceptors.test_interceptors import KV, WATCH, InterceptorCase
from tests.logs import captured_logs
from tests.tiers import extended
from twistedetcd.api.interceptors import spans
from twistedetcd.api.interceptors.spans import SpanQueue, collector_headers, is_loopback_target
from twistedetcd.api.interceptors.tracing import SAMPLES_PER_MILLION_MAX, Tracing, build_tracer
from twistedetcd.config import Config, parse
from twistedetcd.errors import MemberError
from twistedetcd.pb import rpc_pb2 as pb

TRACE, CALLER = 0x0AF7651916CD43DD8448EB211C80319C, 0xB7AD6B7169203331


def traceparent(sampled: bool) -> tuple[bytes, bytes]:
    """Build the header that makes a call part of the client's trace."""
    return b"traceparent", b"00-%032x-%016x-%02x" % (TRACE, CALLER, sampled)


def config_of(*flags: str) -> Config:
    """Parse a member configuration with tracing enabled."""
    return parse(["--enable-distributed-tracing=true", *flags], {}, lambda path: b"")


class TracingTests(InterceptorCase):
    """``--enable-distributed-tracing``."""

    def setUp(self) -> None:
        super().setUp()
        self.exporter = InMemorySpanExporter()
        self.trace(SAMPLES_PER_MILLION_MAX)

    def trace(self, rate: int, *flags: str) -> None:
        """Enable tracing with a sampling rate per million calls."""
        config = config_of(f"--distributed-tracing-sampling-rate={rate}", *flags)
        self.intercept_with(Tracing(build_tracer(config, SimpleSpanProcessor(self.exporter))))

    def spans(self) -> Sequence[ReadableSpan]:
        """Return the spans that ended since the previous call."""
        ended = self.exporter.get_finished_spans()
        self.exporter.clear()
        return ended

    def test_call_span_has_the_name_and_attributes_of_otelgrpc(self) -> None:
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        [span] = self.spans()
        self.assertEqual(("etcdserverpb.KV/Put", trace.SpanKind.SERVER), (span.name, span.kind))
        self.assertEqual(
            {
                "rpc.system": "grpc",
                "rpc.service": "etcdserverpb.KV",
                "rpc.method": "Put",
                "rpc.grpc.status_code": 0,
            },
            dict(span.attributes or {}),
        )
        self.assertEqual((None, trace.StatusCode.UNSET), (span.parent, span.status.status_code))

    def test_span_ids_differ_and_do_not_advance_the_random_sequence_of_an_application(self) -> None:
        state = random.getstate()
        for _ in range(2):
            self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        first, second = (span.context for span in self.spans())
        self.assertNotEqual(first.trace_id, second.trace_id)
        self.assertNotEqual(first.span_id, second.span_id)
        self.assertEqual(state, random.getstate())

    def test_span_asks_the_operating_system_for_no_random_bytes(self) -> None:
        with patch("random._urandom", wraps=os.urandom) as urandom:
            self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        self.assertEqual(1, len(self.spans()))
        urandom.assert_not_called()

    def test_each_member_seeds_its_own_generator_so_that_forked_processes_share_no_ids(self) -> None:
        with patch("twistedetcd.api.interceptors.tracing.Random", wraps=random.Random) as create_generator:
            self.trace(SAMPLES_PER_MILLION_MAX)
        create_generator.assert_called_once_with()

    def test_span_carries_the_configured_service_name_and_instance_id(self) -> None:
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        self.trace(
            SAMPLES_PER_MILLION_MAX,
            "--distributed-tracing-service-name=kv",
            "--distributed-tracing-instance-id=m1",
        )
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        resources = [span.resource.attributes for span in self.spans()]
        self.assertEqual(["etcd", "kv"], [one["service.name"] for one in resources])
        self.assertEqual([None, "m1"], [one.get("service.instance.id") for one in resources])

    def test_caller_trace_context_overrides_the_sampling_rate(self) -> None:
        for rate in (0, SAMPLES_PER_MILLION_MAX):
            self.trace(rate)
            for sampled in (False, True):
                put = pb.PutRequest(key=b"k")
                self.call(KV + "Put", put, pb.PutResponse, traceparent(sampled), (b"tracestate", b"a=b"))
            [span] = self.spans()
            assert span.context is not None
            assert span.parent is not None
            self.assertEqual((TRACE, CALLER), (span.context.trace_id, span.parent.span_id))
            self.assertEqual({"a": "b"}, dict(span.context.trace_state))

    def test_calls_without_a_valid_traceparent_follow_the_sampling_rate(self) -> None:
        """A rate out of range is rejected."""
        for header in ((), ((b"traceparent", b"\xff"),)):
            for rate, traced in ((0, 0), (SAMPLES_PER_MILLION_MAX, 1)):
                self.trace(rate)
                self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse, *header)
                self.assertEqual(traced, len(self.spans()))
        for rate in (-1, SAMPLES_PER_MILLION_MAX + 1):
            self.assertRaises(MemberError, self.trace, rate)

    def test_call_span_ignores_the_embedding_applications_current_span(self) -> None:
        own = TracerProvider(shutdown_on_exit=False).get_tracer("application").start_span("own")
        self.addCleanup(context.detach, context.attach(trace.set_span_in_context(own)))
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        [span] = self.spans()
        self.assertIsNone(span.parent)

    def test_span_is_marked_as_error_only_for_server_faults(self) -> None:
        self.refused(KV + "Put", pb.PutRequest())
        _, message = self.refused(KV + "Put", b"\xff")
        client_error, failed = self.spans()
        self.assertEqual(
            [3, 13], [(span.attributes or {})["rpc.grpc.status_code"] for span in (client_error, failed)]
        )
        self.assertEqual(
            (trace.StatusCode.UNSET, None), (client_error.status.status_code, client_error.status.description)
        )
        self.assertEqual(
            (trace.StatusCode.ERROR, message), (failed.status.status_code, failed.status.description)
        )

    def test_span_ends_once_when_the_client_cancels(self) -> None:
        call: Any = self.begin(KV + "Put", pb.PutRequest(key=b"k"))
        self.assertEqual((), self.spans())
        call.on_cancelled()
        [span] = self.spans()
        self.assertEqual(1, (span.attributes or {})["rpc.grpc.status_code"])
        self.running.end_turn()
        self.assertIsNotNone(call.replied)
        self.assertEqual((), self.spans())

    def test_stream_is_traced_as_one_span_that_ends_with_it(self) -> None:
        call: Any = FakeStream()
        receiver = self.methods[WATCH].stream(call)  # type: ignore[misc]
        create = pb.WatchCreateRequest(key=b"k")
        receiver.message_received(pb.WatchRequest(create_request=create).SerializeToString())
        self.assertEqual((1, ()), (len(call.messages()), self.spans()))
        receiver.cancelled()
        self.assertEqual(["etcdserverpb.Watch/Watch"], [span.name for span in self.spans()])


class CollectorError(RpcError):
    """An error from the collector, or from gRPC if the collector is unreachable."""

    def __init__(self, code: StatusCode) -> None:
        super().__init__()
        self.code = lambda: code
        self.details = lambda: f"no: {code.name}"


class SpanQueueTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        self.exporter = InMemorySpanExporter()
        self.failure: Exception | None = None
        self.batches: list[int] = []
        self.build_queue(execute)

    def build_queue(self, run_in_thread: Callable[[Callable[[], Any]], Deferred[Any]]) -> None:
        """Build a span queue and a tracer that feeds it."""
        self.queue = SpanQueue(self.export, self.clock, run_in_thread)
        self.tracer = build_tracer(
            config_of(f"--distributed-tracing-sampling-rate={SAMPLES_PER_MILLION_MAX}"), self.queue
        )

    def export(self, batch: Sequence[ReadableSpan]) -> None:
        """Act as the collector."""
        self.batches.append(len(batch))
        if self.failure is not None:
            raise self.failure
        self.exporter.export(batch)

    def end_spans(self, count: int) -> None:
        """Start and end ``count`` spans."""
        for number in range(count):
            self.tracer.start_span(str(number)).end()

    def received(self) -> list[int]:
        """Return the numbers of the spans that the collector received."""
        return [int(span.name) for span in self.exporter.get_finished_spans()]

    def test_spans_are_exported_periodically_in_ordered_bounded_batches(self) -> None:
        self.end_spans(spans.BATCH_SPANS_MAX + 1)
        self.assertEqual([], self.batches)
        self.clock.advance(spans.EXPORT_INTERVAL_SECONDS)
        self.assertEqual([spans.BATCH_SPANS_MAX, 1], self.batches)
        self.assertEqual(list(range(spans.BATCH_SPANS_MAX + 1)), self.received())
        self.clock.advance(spans.EXPORT_INTERVAL_SECONDS)
        self.assertEqual(2, len(self.batches))

    @extended
    def test_spans_queue_up_to_a_limit_while_the_collector_is_unavailable(self) -> None:
        """The warning is rate-limited."""
        self.failure = CollectorError(StatusCode.UNAVAILABLE)
        with captured_logs() as events:
            for _ in range(3):
                self.end_spans(spans.QUEUED_SPANS_MAX)
                self.clock.advance(spans.EXPORT_INTERVAL_SECONDS)
            self.assertEqual(
                ["trace collector is not accepting spans: no: UNAVAILABLE"], [*map(formatEvent, events)]
            )
            self.clock.advance(spans.WARNING_INTERVAL_SECONDS)
        self.assertEqual([LogLevel.warn] * 2, [event["log_level"] for event in events])
        self.failure = None
        self.clock.advance(spans.RETRY_BACKOFF_SECONDS_MAX)
        self.assertEqual(list(range(spans.QUEUED_SPANS_MAX)), self.received())

    def test_backoff_starts_again_after_a_successful_export(self) -> None:
        for outage_steps, pause_seconds in (
            (10, spans.RETRY_BACKOFF_SECONDS_MAX),
            (1, spans.RETRY_BACKOFF_SECONDS_MIN),
        ):
            self.failure = CollectorError(StatusCode.UNAVAILABLE)
            self.end_spans(1)
            self.clock.pump([spans.RETRY_BACKOFF_SECONDS_MAX] * outage_steps)
            self.failure = None
            self.clock.advance(pause_seconds)
        self.assertEqual([0, 0], self.received())

    def test_rejected_batch_is_dropped_and_later_spans_are_exported(self) -> None:
        for failure in (CollectorError(StatusCode.INVALID_ARGUMENT), ValueError("no span")):
            self.failure = failure
            self.end_spans(1)
            self.clock.advance(spans.EXPORT_INTERVAL_SECONDS)
        self.assertEqual(1, len(self.flushLoggedErrors(ValueError)))
        self.failure = None
        self.end_spans(2)
        self.clock.advance(spans.EXPORT_INTERVAL_SECONDS)
        self.assertEqual([0, 1], self.received())

    def test_graceful_shutdown_exports_queued_spans_and_leaves_no_timer(self) -> None:
        self.end_spans(3)
        self.successResultOf(self.queue.finish())
        self.queue.close()
        self.assertEqual([0, 1, 2], self.received())
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_finish_times_out_if_the_collector_does_not_respond(self) -> None:
        for seconds in (0.0, spans.EXPORT_INTERVAL_SECONDS):
            self.queue.close()
            held: list[Deferred[None]] = []
            self.build_queue(partial(self._hold, held))
            self.end_spans(spans.BATCH_SPANS_MAX + 1)
            self.clock.advance(seconds)
            finished = self.queue.finish()
            self.assertNoResult(finished)
            self.clock.advance(spans.FLUSH_TIMEOUT_SECONDS)
            self.successResultOf(finished)
            self.queue.close()
            for one in held:
                one.errback(CollectorError(StatusCode.CANCELLED))
            self.assertEqual(([], 1), (self.clock.getDelayedCalls(), len(held)))

    def _hold(self, held: list[Deferred[None]], work: Callable[[], Any]) -> Deferred[None]:
        """Simulate a thread that never finishes."""
        held.append(Deferred())
        return held[-1]

    def test_closing_without_a_flush_discards_queued_spans_and_cancels_the_timer(self) -> None:
        self.end_spans(1)
        self.queue.close()
        self.clock.advance(spans.EXPORT_INTERVAL_SECONDS)
        self.assertEqual(([], []), (self.clock.getDelayedCalls(), self.batches))


class CollectorSettingsTests(SynchronousTestCase):
    def test_headers_are_decoded_and_those_for_traces_take_precedence(self) -> None:
        for general, traces, expected in (
            ("", "", {}),
            (" A = Basic b+c== ,d=%2C,e-bin=%ff,", " ", {"a": b"Basic b+c==", "d": b",", "e-bin": b"\xff"}),
            ("a=1", "b=2", {"b": b"2"}),
        ):
            environment = {"OTEL_EXPORTER_OTLP_HEADERS": general, "OTEL_EXPORTER_OTLP_TRACES_HEADERS": traces}
            self.assertEqual(expected, collector_headers(environment))

    def test_malformed_header_is_skipped_with_a_warning_that_does_not_reveal_it(self) -> None:
        for item in ("secret", "key: secret=", "=secret", "key=secret%0Ax", "key=secreté"):
            with captured_logs() as events:
                headers = collector_headers({"OTEL_EXPORTER_OTLP_HEADERS": f"a=1,{item}"})
            self.assertEqual({"a": b"1"}, headers)
            [warning] = map(formatEvent, events)
            self.assertIn("item 2 of OTEL_EXPORTER_OTLP_HEADERS", warning)
            self.assertNotIn("secret", warning)

    def test_only_localhost_and_loopback_addresses_bypass_the_proxy(self) -> None:
        for address in ("localhost:4317", "LOCALHOST", "127.0.0.2:1", "[::1]:1", "dns:///localhost:1"):
            self.assertTrue(is_loopback_target(address), address)
        for address in ("localhost.example.com:4317", "192.0.2.1:1", "[", ""):
            self.assertFalse(is_loopback_target(address), address)
