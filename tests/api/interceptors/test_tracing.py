"""Spans of calls, and how they get to a collector."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from grpc import RpcError, StatusCode  # type: ignore[import-untyped]
from opentelemetry import context, trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from twisted.internet.defer import Deferred, execute
from twisted.internet.task import Clock
from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from tests.api.calls import FakeStream
from tests.api.interceptors.test_interceptors import KV, WATCH, LinkCase
from twistedetcd.api.interceptors import spans
from twistedetcd.api.interceptors.spans import SpanQueue
from twistedetcd.api.interceptors.tracing import RATE_MAX, Tracing, tracer_of
from twistedetcd.config import Config, parse
from twistedetcd.errors import MemberError
from twistedetcd.pb import rpc_pb2 as pb

TRACE, CALLER = 0x0AF7651916CD43DD8448EB211C80319C, 0xB7AD6B7169203331


def traceparent(sampled: bool) -> tuple[bytes, bytes]:
    """What a client sends whose call is part of a trace."""
    return b"traceparent", b"00-%032x-%016x-%02x" % (TRACE, CALLER, sampled)


def config_of(*flags: str) -> Config:
    """A member's, with tracing."""
    return parse(["--enable-distributed-tracing=true", *flags], {}, lambda path: b"")


class TracingTests(LinkCase):
    """``--enable-distributed-tracing``."""

    def setUp(self) -> None:
        super().setUp()
        self.exporter = InMemorySpanExporter()
        self.trace(RATE_MAX)

    def trace(self, rate: int, *flags: str) -> None:
        """Have so many calls of a million traced."""
        config = config_of(f"--distributed-tracing-sampling-rate={rate}", *flags)
        self.link(Tracing(tracer_of(config, SimpleSpanProcessor(self.exporter))))

    def spans(self) -> Sequence[ReadableSpan]:
        """Those that have ended since it was asked last."""
        ended = self.exporter.get_finished_spans()
        self.exporter.clear()
        return ended

    def test_call(self) -> None:
        """A call is a span with the name and the attributes that otelgrpc gives it."""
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

    def test_member(self) -> None:
        """It says which service it is from, and which member of it, if that has an ID."""
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        self.trace(RATE_MAX, "--distributed-tracing-service-name=kv", "--distributed-tracing-instance-id=m1")
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        told = [span.resource.attributes for span in self.spans()]
        self.assertEqual(["etcd", "kv"], [one["service.name"] for one in told])
        self.assertEqual([None, "m1"], [one.get("service.instance.id") for one in told])

    def test_caller_decides(self) -> None:
        """A call is part of its caller's trace, and traced if that is, whatever the rate."""
        for rate in (0, RATE_MAX):
            self.trace(rate)
            for sampled in (False, True):
                put = pb.PutRequest(key=b"k")
                self.call(KV + "Put", put, pb.PutResponse, traceparent(sampled), (b"tracestate", b"a=b"))
            [span] = self.spans()
            assert span.context is not None
            assert span.parent is not None
            self.assertEqual((TRACE, CALLER), (span.context.trace_id, span.parent.span_id))
            self.assertEqual({"a": "b"}, dict(span.context.trace_state))

    def test_rate(self) -> None:
        """Of the other calls as many are traced as the rate says; what is no trace counts as none."""
        for header in ((), ((b"traceparent", b"\xff"),)):
            for rate, traced in ((0, 0), (RATE_MAX, 1)):
                self.trace(rate)
                self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse, *header)
                self.assertEqual(traced, len(self.spans()))
        for rate in (-1, RATE_MAX + 1):
            self.assertRaises(MemberError, self.trace, rate)

    def test_application(self) -> None:
        """What an application traces that embeds the member has nothing to do with its calls."""
        own = TracerProvider(shutdown_on_exit=False).get_tracer("application").start_span("own")
        self.addCleanup(context.detach, context.attach(trace.set_span_in_context(own)))
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        [span] = self.spans()
        self.assertIsNone(span.parent)

    def test_refused(self) -> None:
        """A span has its call's status; it is an error, with the message, unless the client is to blame."""
        self.refused(KV + "Put", pb.PutRequest())
        _, message = self.refused(KV + "Put", b"\xff")
        blamed, failed = self.spans()
        self.assertEqual(
            [3, 13], [(span.attributes or {})["rpc.grpc.status_code"] for span in (blamed, failed)]
        )
        self.assertEqual(
            (trace.StatusCode.UNSET, None), (blamed.status.status_code, blamed.status.description)
        )
        self.assertEqual(
            (trace.StatusCode.ERROR, message), (failed.status.status_code, failed.status.description)
        )

    def test_given_up(self) -> None:
        """A span ends when its client gives up; the answer, which comes later, changes nothing."""
        call: Any = self.begin(KV + "Put", pb.PutRequest(key=b"k"))
        self.assertEqual((), self.spans())
        call.on_cancelled()
        [span] = self.spans()
        self.assertEqual(1, (span.attributes or {})["rpc.grpc.status_code"])
        self.running.end_turn()
        self.assertIsNotNone(call.replied)
        self.assertEqual((), self.spans())

    def test_stream(self) -> None:
        """A stream is one span, which ends with it."""
        call: Any = FakeStream()
        receiver = self.methods[WATCH].stream(call)  # type: ignore[misc]
        create = pb.WatchCreateRequest(key=b"k")
        receiver.message_received(pb.WatchRequest(create_request=create).SerializeToString())
        self.assertEqual((1, ()), (len(call.messages()), self.spans()))
        receiver.cancelled()
        self.assertEqual(["etcdserverpb.Watch/Watch"], [span.name for span in self.spans()])


class RefusalError(RpcError):
    """A collector's, or that of gRPC if there is no collector."""

    def __init__(self, code: StatusCode) -> None:
        super().__init__()
        self.code = lambda: code
        self.details = lambda: f"no: {code.name}"


class SpanQueueTests(SynchronousTestCase):
    """What waits for a collector."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.exporter = InMemorySpanExporter()
        self.failure: Exception | None = None
        self.batches: list[int] = []
        self.make(execute)

    def make(self, run_in_thread: Callable[[Callable[[], Any]], Deferred[Any]]) -> None:
        """A queue, and what ends spans into it."""
        self.queue = SpanQueue(self.export, self.clock, run_in_thread)
        self.tracer = tracer_of(config_of(f"--distributed-tracing-sampling-rate={RATE_MAX}"), self.queue)

    def export(self, batch: Sequence[ReadableSpan]) -> None:
        """The collector."""
        self.batches.append(len(batch))
        if self.failure is not None:
            raise self.failure
        self.exporter.export(batch)

    def end(self, count: int) -> None:
        """So many calls."""
        for number in range(count):
            self.tracer.start_span(str(number)).end()

    def received(self) -> list[int]:
        """What the collector has, by number."""
        return [int(span.name) for span in self.exporter.get_finished_spans()]

    def test_batches(self) -> None:
        """What has ended is sent now and then, in order, a limited number at a time."""
        self.end(spans.BATCH_SPANS_MAX + 1)
        self.assertEqual([], self.batches)
        self.clock.advance(spans.SEND_SECONDS)
        self.assertEqual([spans.BATCH_SPANS_MAX, 1], self.batches)
        self.assertEqual(list(range(spans.BATCH_SPANS_MAX + 1)), self.received())
        self.clock.advance(spans.SEND_SECONDS)
        self.assertEqual(2, len(self.batches))

    def test_nobody_there(self) -> None:
        """Spans wait for a collector, as many as there is room for; there is a warning now and then."""
        self.failure = RefusalError(StatusCode.UNAVAILABLE)
        with capturedLogs() as events:
            for _ in range(3):
                self.end(spans.SPANS_MAX)
                self.clock.advance(spans.SEND_SECONDS)
            self.assertEqual(
                ["trace collector is not accepting spans: no: UNAVAILABLE"], [*map(formatEvent, events)]
            )
            self.clock.advance(spans.WARNING_SECONDS)
        self.assertEqual([LogLevel.warn] * 2, [event["log_level"] for event in events])
        self.failure = None
        self.clock.advance(spans.SEND_SECONDS)
        self.assertEqual(list(range(spans.SPANS_MAX)), self.received())

    def test_refused(self) -> None:
        """What the collector refuses is lost; what cannot be sent, too, and that is a bug.  Others go on."""
        for failure in (RefusalError(StatusCode.INVALID_ARGUMENT), ValueError("no span")):
            self.failure = failure
            self.end(1)
            self.clock.advance(spans.SEND_SECONDS)
        self.assertEqual(1, len(self.flushLoggedErrors(ValueError)))
        self.failure = None
        self.end(2)
        self.clock.advance(spans.SEND_SECONDS)
        self.assertEqual([0, 1], self.received())

    def test_finish(self) -> None:
        """A member that ends sends what is left, and its clock has nothing to do after it."""
        self.end(3)
        self.successResultOf(self.queue.finish())
        self.queue.close()
        self.assertEqual([0, 1, 2], self.received())
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_finish_in_vain(self) -> None:
        """It does not wait long for a collector that says nothing, whether it has just asked or asks now."""
        for seconds in (0.0, spans.SEND_SECONDS):
            self.queue.close()
            held: list[Deferred[None]] = []
            self.make(partial(self._hold, held))
            self.end(spans.BATCH_SPANS_MAX + 1)
            self.clock.advance(seconds)
            finished = self.queue.finish()
            self.assertNoResult(finished)
            self.clock.advance(spans.LAST_SECONDS_MAX)
            self.successResultOf(finished)
            self.queue.close()
            for one in held:
                one.errback(RefusalError(StatusCode.CANCELLED))
            self.assertEqual(([], 1), (self.clock.getDelayedCalls(), len(held)))

    def _hold(self, held: list[Deferred[None]], work: Callable[[], Any]) -> Deferred[None]:
        """A thread that does not come to an end."""
        held.append(Deferred())
        return held[-1]

    def test_start_fails(self) -> None:
        """A queue may be closed without an end."""
        self.end(1)
        self.queue.close()
        self.clock.advance(spans.SEND_SECONDS)
        self.assertEqual(([], []), (self.clock.getDelayedCalls(), self.batches))
