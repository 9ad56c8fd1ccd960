"""
The part of ``--enable-distributed-tracing``: each call of a client is a span.

It needs the packages of the extra ``tracing``.  Names, attributes and statuses are those of otelgrpc 0.59, as
etcd 3.6 has them.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from opentelemetry.context import Context
from opentelemetry.sdk.resources import SERVICE_INSTANCE_ID, SERVICE_NAME, OTELResourceDetector, Resource
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.sampling import ParentBasedTraceIdRatio
from opentelemetry.trace import Span, SpanKind, StatusCode, Tracer
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from twisted.internet.address import IPv4Address, IPv6Address
from zope.interface import implementer

from twistedetcd import __version__
from twistedetcd.api.interceptors.completion import EndingCall, EndingReceiver, notify
from twistedetcd.config import Config
from twistedetcd.errors import Code, MemberError
from twistedetcd.interfaces import ICallLink
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc import Call, Method, Receiver

RATE_MAX = 1_000_000
"""``--distributed-tracing-sampling-rate`` is how many calls are traced, of so many."""
FAULTS = {
    Code.UNKNOWN,
    Code.DEADLINE_EXCEEDED,
    Code.UNIMPLEMENTED,
    Code.INTERNAL,
    Code.UNAVAILABLE,
    Code.DATA_LOSS,
}
"""What a span has as an error; the other statuses are the client's own doing."""
_FIELDS = {b"traceparent": "traceparent", b"tracestate": "tracestate"}
"""What tells of a caller's trace, by W3C Trace Context."""


def tracer_of(config: Config, processor: SpanProcessor) -> Tracer:
    """
    Make a tracer that belongs to one member, whatever else the process traces.

    As with etcd, its spans also have what the variable ``OTEL_RESOURCE_ATTRIBUTES`` says.

    Args:
        config: The member's.
        processor: Takes the spans that are sampled.

    Raises:
        MemberError: The sampling rate is out of range.
    """
    rate = config.distributed_tracing_sampling_rate
    if not 0 <= rate <= RATE_MAX:
        raise MemberError(f"--distributed-tracing-sampling-rate={rate}: must be from 0 to {RATE_MAX}")
    about = {SERVICE_NAME: config.distributed_tracing_service_name}
    if config.distributed_tracing_instance_id:
        about[SERVICE_INSTANCE_ID] = config.distributed_tracing_instance_id
    provider = TracerProvider(
        sampler=ParentBasedTraceIdRatio(rate / RATE_MAX),
        resource=OTELResourceDetector().detect().merge(Resource(about)),
        shutdown_on_exit=False,
    )
    provider.add_span_processor(processor)
    return provider.get_tracer("twistedetcd", __version__)


@implementer(ICallLink)
class Tracing:
    """
    A link that has a span for each call, in the caller's trace if there is one.

    It is the outermost, since a call tells only that one when its client gives up.

    Args:
        tracer: Makes the spans, and decides which are recorded.
    """

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer
        self._propagator = TraceContextTextMapPropagator()

    def around(self, path: str, served: Method) -> Method:
        """See `ICallLink.around`."""
        method = METHODS[path]
        attributes = {"rpc.system": "grpc", "rpc.service": method.service, "rpc.method": method.name}
        name = path.removeprefix("/")

        def begin(call: Call) -> Span:
            span = self._tracer.start_span(name, self._caller(call), SpanKind.SERVER, attributes)
            peer = call.connection.peer
            if isinstance(peer, IPv4Address | IPv6Address):
                span.set_attributes({"net.sock.peer.addr": peer.host, "net.sock.peer.port": peer.port})
            return span

        def unary(call: Call, raw: bytes) -> None:
            span = begin(call)
            if span.is_recording():
                call.on_cancelled = partial(notify, _end, span, Code.CANCELLED)
                call = _TracedCall(call, span)  # type: ignore[assignment]
            served.unary(call, raw)  # type: ignore[misc]

        def stream(call: Call) -> Receiver:
            span = begin(call)
            if not span.is_recording():
                return served.stream(call)  # type: ignore[misc]
            traced: Any = _TracedCall(call, span)
            return EndingReceiver(served.stream(traced), traced)  # type: ignore[misc]

        return Method(unary=unary) if served.unary is not None else Method(stream=stream)

    def _caller(self, call: Call) -> Context:
        """The span that a call comes from; never the current one of the process, which is somebody else's."""
        fields = {
            _FIELDS[name]: value.decode("latin-1") for name, value in call.request.headers if name in _FIELDS
        }
        return self._propagator.extract(fields, Context())


class _TracedCall(EndingCall):
    def __init__(self, call: Call, span: Span) -> None:
        super().__init__(call, partial(_end, span))
        self._span = span

    def fail(self, code: Code, message: str, *more: Any) -> None:
        if code in FAULTS and self._span.is_recording():
            notify(self._span.set_status, StatusCode.ERROR, message)
        super().fail(code, message, *more)


def _end(span: Span, code: Code, answer: bytes = b"") -> None:
    """End a span, unless its client has given up before."""
    if span.is_recording():
        span.set_attribute("rpc.grpc.status_code", int(code))
        span.end()
