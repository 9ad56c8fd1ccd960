"""A member with ``--enable-distributed-tracing``, and a collector that speaks OTLP with grpcio."""

import json
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from socket import socket
from typing import Any

import grpc  # type: ignore[import-untyped]
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse
from opentelemetry.proto.collector.trace.v1.trace_service_pb2_grpc import (
    TraceServiceServicer,
    add_TraceServiceServicer_to_server,
)

from tests.interop.process.test_process import PUT, RANGE, ProcessCase
from tests.interop.servers import wait_until
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest, RangeResponse

TRACE, CALLER = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
WITHOUT_OPENTELEMETRY = (
    "import sys; sys.modules['opentelemetry'] = None; from twistedetcd.tap import main; main()"
)


class Collector(TraceServiceServicer):  # type: ignore[misc]
    """A collector that keeps what it is sent."""

    def __init__(self) -> None:
        self.received: list[Any] = []
        self.headers: dict[str, str] = {}
        self.server = grpc.server(ThreadPoolExecutor(1))
        self.port = self.server.add_insecure_port("127.0.0.1:0")
        add_TraceServiceServicer_to_server(self, self.server)
        self.server.start()

    def Export(self, request: Any, context: Any) -> ExportTraceServiceResponse:
        """Take spans."""
        self.headers = dict(context.invocation_metadata())
        self.received += request.resource_spans
        return ExportTraceServiceResponse()

    def spans(self) -> list[Any]:
        """Return all received spans in order."""
        return [span for member in self.received for scope in member.scope_spans for span in scope.spans]


class TracingTests(ProcessCase):
    def test_spans_join_the_callers_trace_and_are_flushed_at_shutdown(self) -> None:
        collector = Collector()
        self.addCleanup(lambda: collector.server.stop(None).wait())
        self.server.start(
            "--enable-distributed-tracing=true",
            f"--distributed-tracing-address=127.0.0.1:{collector.port}",
            "--distributed-tracing-instance-id=m1",
        )
        read = self.server.channel.unary_unary(
            RANGE, RangeRequest.SerializeToString, RangeResponse.FromString
        )
        traced = (("traceparent", f"00-{TRACE}-{CALLER}-01"),)
        read(RangeRequest(key=b"a"), metadata=traced)
        wait_until(lambda: bool(collector.received), "a span", self.server.log)
        self.server.call(PUT, PutRequest(key=b"a"))  # not sampled
        self.server.channel.unary_unary(PUT)(PutRequest(key=b"a").SerializeToString(), metadata=traced)
        self.assertEqual(-signal.SIGTERM, self.server.stop())
        spans = collector.spans()
        self.assertEqual(["etcdserverpb.KV/Range", "etcdserverpb.KV/Put"], [span.name for span in spans])
        for span in spans:
            self.assertEqual((TRACE, CALLER), (span.trace_id.hex(), span.parent_span_id.hex()))
            attributes = {one.key: one.value for one in span.attributes}
            self.assertEqual("127.0.0.1", attributes["net.sock.peer.addr"].string_value)
        [resource] = {
            tuple((one.key, one.value.string_value) for one in member.resource.attributes)
            for member in collector.received
        }
        self.assertEqual({"service.name": "etcd", "service.instance.id": "m1"}, dict(resource))

    def test_local_collector_gets_the_configured_headers_and_bypasses_the_proxy(self) -> None:
        collector = Collector()
        self.addCleanup(lambda: collector.server.stop(None).wait())
        proxy = socket()
        self.addCleanup(proxy.close)
        proxy.bind(("127.0.0.1", 0))  # and it does not listen
        self.server.environment = {
            **{name: value for name, value in self.server.environment.items() if "proxy" not in name.lower()},
            "http_proxy": f"http://127.0.0.1:{proxy.getsockname()[1]}",
            "OTEL_EXPORTER_OTLP_HEADERS": "Authorization=Bearer%20secret",
        }
        self.server.start(
            "--enable-distributed-tracing=true",
            f"--distributed-tracing-address=localhost:{collector.port}",
            "--distributed-tracing-sampling-rate=1000000",
        )
        self.server.call(PUT, PutRequest(key=b"a"))
        wait_until(lambda: bool(collector.received), "a span", self.server.log)
        self.assertEqual("Bearer secret", collector.headers["authorization"])

    def test_unreachable_collector_is_logged_once_and_clients_are_served(self) -> None:
        unused = socket()
        self.addCleanup(unused.close)
        unused.bind(("127.0.0.1", 0))  # and it does not listen
        port = unused.getsockname()[1]
        self.server.start(
            "--enable-distributed-tracing=true",
            f"--distributed-tracing-address=127.0.0.1:{port}",
            "--distributed-tracing-sampling-rate=1000000",
        )
        for _ in range(3):
            self.server.call(PUT, PutRequest(key=b"a"))
        wait_until(lambda: b"is not accepting spans" in self.server.log.read_bytes(), "a warning")
        self.server.call(PUT, PutRequest(key=b"a"))
        self.assertEqual(-signal.SIGTERM, self.server.stop())
        lines = [json.loads(line) for line in self.server.log.read_text().splitlines()]
        [warning] = [line for line in lines if "spans" in line["msg"]]
        self.assertEqual("warn", warning["level"])
        self.assertIn(f"127.0.0.1:{port}", warning["msg"])

    def test_tracing_flag_without_the_extra_says_how_to_install_it(self) -> None:
        server = self.make(sys.executable, "-c", WITHOUT_OPENTELEMETRY)
        message = self.fails_to_start(server, "--enable-distributed-tracing=true")
        self.assertIn("pip install '.[tracing]'", message)
