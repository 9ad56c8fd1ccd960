"""Per-method latency histograms for ``--metrics=extensive``."""

from collections.abc import Callable, Iterator
from typing import Any

from prometheus_client.core import Metric
from prometheus_client.registry import Collector
from zope.interface import implementer

from twistedetcd.api.interceptors.completion import EndingCall, ObservingReceiver
from twistedetcd.api.metrics.calls import grpc_method_labels
from twistedetcd.api.metrics.families import histograms
from twistedetcd.errors import Code
from twistedetcd.interfaces import ICallLink
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc import Method, Receiver
from twistedetcd.protocols.grpc.calls import ServerCall
from twistedetcd.util.statistics import Histogram

LATENCY_BUCKETS_SECONDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10)
"""Prometheus's default buckets, as in etcd."""


@implementer(ICallLink)
class CallLatencyInterceptor(Collector):
    """An interceptor that measures call latency."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._monotonic_now = now
        self._histograms_by_method: dict[str, Histogram] = {}

    def around(self, path: str, served: Method) -> Method:
        """Wrap a gRPC method to record its latency in a histogram."""
        times = self._histograms_by_method[path] = Histogram.of_bounds(LATENCY_BUCKETS_SECONDS)
        now = self._monotonic_now

        def wrap_call(call: ServerCall) -> Any:
            start_time = now()

            def on_ended(code: Code, response: bytes) -> None:
                times.add(now() - start_time)

            return EndingCall(call, on_ended)

        def unary(call: ServerCall, raw: bytes) -> None:
            served.unary(wrap_call(call), raw)  # type: ignore[misc]

        def stream(call: ServerCall) -> Receiver:
            measured_call = wrap_call(call)
            return ObservingReceiver(served.stream(measured_call), measured_call)  # type: ignore[misc]

        return Method(unary=unary) if served.unary is not None else Method(stream=stream)

    def describe(self) -> list[Metric]:
        """Return no metric descriptions, so that registration does not trigger a collection."""
        return []

    def collect(self) -> Iterator[Metric]:
        yield histograms(
            "grpc_server_handling_seconds",
            "Latency of gRPC calls.",
            [
                (grpc_method_labels(METHODS[path]), times)
                for path, times in self._histograms_by_method.items()
            ],
        )
