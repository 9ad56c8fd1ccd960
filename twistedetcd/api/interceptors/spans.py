"""
Exports spans to an OpenTelemetry collector with OTLP over gRPC.

The SDK's processor and exporter are not used: they log through `logging` and can delay shutdown by 30 s.
"""

import os
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from ipaddress import ip_address
from math import inf
from random import SystemRandom
from urllib.parse import unquote_to_bytes, urlsplit

from grpc import RpcError, StatusCode, insecure_channel  # type: ignore[import-untyped]
from opentelemetry.exporter.otlp.proto.common.trace_encoder import encode_spans
from opentelemetry.proto.collector.trace.v1.trace_service_pb2_grpc import TraceServiceStub
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor
from twisted.internet.defer import CancelledError, Deferred, DeferredLock, TimeoutError
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from twistedetcd.interfaces import RunInThread
from twistedetcd.util.logger import Logger
from twistedetcd.util.timer import Timer

QUEUED_SPANS_MAX = 4096
"""Capacity of the export queue; further spans are dropped."""
BATCH_SPANS_MAX = 512
EXPORT_INTERVAL_SECONDS = 0.2
"""Interval between exports."""
EXPORT_TIMEOUT_SECONDS = 10.0
RECONNECT_BACKOFF_SECONDS_MAX = 5.0
RETRY_BACKOFF_SECONDS_MIN = 1.0
"""The pause after the collector was first unavailable.  It doubles with each failure, as OTLP asks."""
RETRY_BACKOFF_SECONDS_MAX = 30.0
"""As in etcd's exporter.  Each attempt encodes a whole batch again."""
FLUSH_TIMEOUT_SECONDS = 1.0
"""Time allowed for flushing spans at shutdown."""
WARNING_INTERVAL_SECONDS = 300.0
"""Minimum interval between warnings about span export."""
HEADER_VARIABLES = ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS")
"""The environment variables with headers for the collector.  Only the first that is set counts."""

_log = Logger()


def collector_headers(environment: Mapping[str, str]) -> dict[str, bytes]:
    """
    Return the headers from `HEADER_VARIABLES`, skipping those that gRPC cannot send.

    OpenTelemetry's parser is not used because it logs a malformed item, which is usually a credential.
    """
    variable = next((name for name in HEADER_VARIABLES if environment.get(name, "").strip()), None)
    if variable is None:
        return {}
    headers = {}
    for position, item in enumerate(environment[variable].split(","), 1):
        name, separator, encoded = item.partition("=")
        name = name.strip().lower()
        value = unquote_to_bytes(os.fsencode(encoded)).strip()
        is_value_valid = name.endswith("-bin") or re.fullmatch(b"[ -~]*", value)
        if separator and re.fullmatch("[a-z0-9_.-]+", name) and is_value_valid:
            headers[name] = value
        elif item.strip():
            message = "ignoring item {position} of {variable}: expected NAME=VALUE in printable ASCII"
            _log.warn(message, position=position, variable=variable)
    return headers


def is_loopback_target(address: str) -> bool:
    """Return whether a gRPC target, such as ``HOST:PORT`` or ``dns:///HOST:PORT``, is on the loopback."""
    try:
        host = urlsplit("//" + address.rpartition("/")[2]).hostname or ""
        return host == "localhost" or ip_address(host).is_loopback
    except ValueError:  # any other hostname
        return False


class TraceCollectorClient:
    """A connection to the collector at ``host:port``, opened lazily and reopened when lost."""

    def __init__(self, address: str) -> None:
        reconnect = ("grpc.max_reconnect_backoff_ms", int(RECONNECT_BACKOFF_SECONDS_MAX * 1000))
        # Unlike Go, grpcio would ask the proxy for localhost, which is a different machine there.
        proxy = ("grpc.enable_http_proxy", int(not is_loopback_target(address)))
        self._grpc_channel = insecure_channel(address, options=[reconnect, proxy])
        self._metadata = tuple(collector_headers(os.environ).items())
        self._trace_service_stub = TraceServiceStub(self._grpc_channel)

    def export(self, spans: Sequence[ReadableSpan]) -> None:
        """Send spans and block until they are accepted; raise ``RpcError`` otherwise."""
        self._trace_service_stub.Export(
            encode_spans(spans), timeout=EXPORT_TIMEOUT_SECONDS, metadata=self._metadata
        )

    def close(self) -> None:
        """Close the connection, failing any `export` in flight."""
        self._grpc_channel.close()


class SpanQueue(SpanProcessor):
    """Queues finished spans and passes them in a thread to ``export``, which may raise ``RpcError``."""

    _log = Logger()

    def __init__(
        self,
        export: Callable[[Sequence[ReadableSpan]], object],
        clock: IReactorTime,
        run_in_thread: RunInThread,
    ) -> None:
        self._export_batch = export
        self._clock = clock
        self._run_in_thread = run_in_thread
        self._queued_spans: list[ReadableSpan] = []
        self._last_warning_time = -inf
        self._backoff_seconds = RETRY_BACKOFF_SECONDS_MIN
        self._retry_time = -inf
        self._export_timer = Timer(clock)
        self._export_timer.repeat(EXPORT_INTERVAL_SECONDS, self._on_export_timer)
        self._export_lock = DeferredLock()

    def _on_export_timer(self) -> None:
        if not self._export_lock.locked and self._clock.seconds() >= self._retry_time:
            self._export_under_lock()

    def on_end(self, span: ReadableSpan) -> None:
        """Queue a finished span, or drop it if the queue is full."""
        if len(self._queued_spans) < QUEUED_SPANS_MAX:
            self._queued_spans.append(span)
        else:
            self._log_throttled_warning(f"export queue is full ({QUEUED_SPANS_MAX} spans)")

    def finish(self) -> Deferred[None]:
        """Flush the queue and stop, within `FLUSH_TIMEOUT_SECONDS`."""
        self._export_timer.stop()
        return (
            self._export_under_lock()
            .addTimeout(FLUSH_TIMEOUT_SECONDS, self._clock)
            .addErrback(self._on_flush_timeout)
        )

    def close(self) -> None:
        """Discard the queued spans and stop exporting."""
        self._queued_spans.clear()
        self._export_timer.stop()

    def _export_under_lock(self) -> Deferred[None]:
        return self._export_lock.run(self._export_queued_spans)

    async def _export_queued_spans(self) -> None:
        """Export the queued spans, keeping them if the collector is unreachable."""
        while self._queued_spans:
            batch = self._queued_spans[:BATCH_SPANS_MAX]
            try:
                await self._run_in_thread(partial(self._export_batch, batch))
            except RpcError as error:
                self._log_throttled_warning(error.details())
                if error.code() is StatusCode.UNAVAILABLE:
                    self._back_off()
                    return
            except CancelledError:
                raise
            except Exception:
                self._log.failure("failed to export spans; dropping the batch")
            del self._queued_spans[: len(batch)]
            self._backoff_seconds = RETRY_BACKOFF_SECONDS_MIN

    def _back_off(self) -> None:
        # The jitter keeps all members from retrying at once.
        self._retry_time = self._clock.seconds() + self._backoff_seconds * SystemRandom().uniform(0.8, 1.0)
        self._backoff_seconds = min(2 * self._backoff_seconds, RETRY_BACKOFF_SECONDS_MAX)

    def _on_flush_timeout(self, failure: Failure) -> None:
        failure.trap(TimeoutError)
        self._log_throttled_warning("export timed out during shutdown")
        self._queued_spans.clear()

    def _log_throttled_warning(self, reason: str) -> None:
        now = self._clock.seconds()
        if now - self._last_warning_time >= WARNING_INTERVAL_SECONDS:
            self._last_warning_time = now
            self._log.warn("trace collector is not accepting spans: {reason}", reason=reason)
