"""Rules that hold for every gRPC method, supported or not."""

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from tests.api.calls import APICase, FakeCall, FakeStream
from tests.protocols.client import START, frames, request
from twistedetcd.api.calls import build_unsupported_method, respond_from_deferred
from twistedetcd.errors import Code, CompactedError
from twistedetcd.pb import rpc_pb2
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.http2.framing import DATA, END_HEADERS, HEADERS, frame
from twistedetcd.protocols.http2.hpack import encode
from twistedetcd.protocols.port import ClientPortFactory
from twistedetcd.protocols.turn import Turn

PUT = "/etcdserverpb.KV/Put"
RANGE = "/etcdserverpb.KV/Range"
DELETE = "/etcdserverpb.KV/DeleteRange"
SERVED = {
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.KV/Compact",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/etcdserverpb.Lease/LeaseTimeToLive",
    "/etcdserverpb.Lease/LeaseLeases",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    *(path for path, known in METHODS.items() if known.service in ("v3lockpb.Lock", "v3electionpb.Election")),
    "/etcdserverpb.Cluster/MemberList",
    "/etcdserverpb.KV/RangeStream",
    "/etcdserverpb.Maintenance/Status",
    "/etcdserverpb.Maintenance/Hash",
    "/etcdserverpb.Maintenance/HashKV",
    "/etcdserverpb.Maintenance/Downgrade",
    *(path for path, known in METHODS.items() if known.service == "etcdserverpb.Auth"),
    *(path for path, known in METHODS.items() if known.service.startswith("twistedetcdpb.")),
    "/etcdserverpb.Maintenance/Defragment",
    "/etcdserverpb.Maintenance/Alarm",
    "/etcdserverpb.Maintenance/MoveLeader",
    "/etcdserverpb.Maintenance/Snapshot",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/List",
    "/grpc.health.v1.Health/Watch",
}
EMPTY_KEY = (Code.INVALID_ARGUMENT, "etcdserver: key is not provided")


class MethodTableTests(APICase):
    def test_every_etcd_method_is_served_or_reported_as_unsupported(self) -> None:
        self.assertEqual({path.encode() for path in METHODS}, set(self.methods))
        for path in METHODS:
            method = self.methods[path.encode()]
            if path in SERVED and method.unary is not None:
                self.assertFalse(METHODS[path].server_streaming, path)
                continue
            call: Any = FakeStream()
            assert method.stream is not None, path
            method.stream(call)
            if path in SERVED:
                self.assertIsNone(call.status, path)
                continue
            text = f"{path} is not supported by this version of twistedetcd"
            self.assertEqual((Code.UNIMPLEMENTED, text), call.status)


class UnsupportedMethodTests(SynchronousTestCase):
    def test_unsupported_stream_fails_before_the_client_half_closes(self) -> None:
        clock = Clock()
        turn = Turn(clock)
        path = b"/etcdserverpb.Watch/Watch"
        factory = ClientPortFactory(clock, turn, {path: build_unsupported_method(path.decode())}, None)  # type: ignore[arg-type]
        protocol, transport = factory.buildProtocol(None), StringTransport()
        protocol.makeConnection(transport)
        protocol.dataReceived(START + frame(HEADERS, END_HEADERS, 1, encode(request(path))))
        protocol.dataReceived(frame(DATA, 0, 1, bytes(5)))
        clock.advance(0)
        [trailers] = [found for found in frames(transport.value()) if found.kind == HEADERS]
        self.assertIn(b"12", trailers.payload)
        self.assertIn(b"/etcdserverpb.Watch/Watch is not supported", trailers.payload)


class MetadataTests(APICase):
    def test_hasleader_true_is_rejected_when_there_is_no_leader(self) -> None:
        """Any other value of ``hasleader`` is ignored."""
        arguments = rpc_pb2.PutRequest(key=b"k"), (b"hasleader", b"true")
        self.call(PUT, *arguments[:1], rpc_pb2.PutResponse, *arguments[1:])
        self.running.raft._raft.lead = 0
        no_leader = (Code.UNAVAILABLE, "etcdserver: no leader")
        for path, message in (
            (PUT, rpc_pb2.PutRequest(key=b"k")),
            (RANGE, rpc_pb2.RangeRequest(key=b"k", serializable=True)),
            (DELETE, rpc_pb2.DeleteRangeRequest(key=b"k")),
            ("/etcdserverpb.Maintenance/Status", rpc_pb2.StatusRequest()),
        ):
            self.assertEqual(no_leader, self.refused(path, message, (b"hasleader", b"true")), path)
        serializable = rpc_pb2.RangeRequest(key=b"k", serializable=True)
        self.call(RANGE, serializable, rpc_pb2.RangeResponse, (b"hasleader", b"yes"))

    def test_non_utf8_client_version_is_rejected_before_the_leader_check(self) -> None:
        self.running.raft._raft.lead = 0
        bad = (b"client-api-version", b"\xff"), (b"hasleader", b"true")
        expected = (Code.INVALID_ARGUMENT, "etcdserver: invalid client api version")
        self.assertEqual(expected, self.refused(PUT, rpc_pb2.PutRequest(key=b"k"), *bad))

    def test_metadata_is_checked_before_the_request_is_validated(self) -> None:
        self.running.raft._raft.lead = 0
        require_leader = (b"hasleader", b"true")
        for path in (PUT, RANGE, DELETE):
            self.assertEqual(Code.UNAVAILABLE, self.refused(path, b"", require_leader)[0], path)
            self.assertEqual(EMPTY_KEY, self.refused(path, b""), path)

    def test_unparsable_request_fails_with_grpc_go_internal_error(self) -> None:
        for path in SERVED:
            if self.methods[path.encode()].unary is None:
                continue
            code, text = self.refused(path, b"\x0a\xff")
            self.assertEqual(Code.INTERNAL, code, path)
            self.assertRegex(text, "^grpc: error unmarshalling request: .", path)


class DeferredResponseTests(SynchronousTestCase):
    """Completing a call from a Deferred."""

    def test_handler_deferred_sends_its_result_as_reply_or_its_error_as_grpc_status(self) -> None:
        for result, replied, status in (
            (b"yes", b"yes", None),
            (CompactedError(), None, (Code.OUT_OF_RANGE, CompactedError.message)),
        ):
            call: Any = FakeCall()
            waiting: Deferred[Any] = Deferred()
            respond_from_deferred(call, waiting)
            if isinstance(result, bytes):
                waiting.callback(result)
            else:
                waiting.errback(result)
            self.assertEqual((replied, status), (call.replied, call.status))

    def test_unexpected_exception_is_logged_and_hidden_from_the_client(self) -> None:
        call: Any = FakeCall()
        waiting: Deferred[Any] = Deferred()
        respond_from_deferred(call, waiting)
        waiting.errback(ZeroDivisionError("secret"))
        self.assertEqual((Code.INTERNAL, "internal error"), call.status)
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))
