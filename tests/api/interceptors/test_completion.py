"""An exception in a call interceptor does not reach the apply loop."""

from unittest.mock import Mock

from tests.api.calls import FakeStream
from tests.api.interceptors.test_interceptors import KV, WATCH, InterceptorCase
from twistedetcd.api.interceptors import audit
from twistedetcd.api.interceptors.audit import Audit
from twistedetcd.api.interceptors.completion import EndingCall
from twistedetcd.api.interceptors.tracing import Tracing
from twistedetcd.api.methods import methods
from twistedetcd.api.metrics import durations
from twistedetcd.api.metrics.durations import CallLatencyInterceptor
from twistedetcd.errors import Code
from twistedetcd.pb import rpc_pb2 as pb
from twistedetcd.protocols.grpc.server import Method

CREATE = pb.WatchRequest(create_request={"key": b"k"}).SerializeToString()


def broken(*arguments):
    raise ZeroDivisionError


class FailingInterceptorTests(InterceptorCase):
    """The exception is logged and the member keeps serving."""

    def assert_harmless(self, interceptor):
        self.intercept_with(interceptor)
        watch = FakeStream()
        receiver = self.methods[WATCH].stream(watch)
        receiver.message_received(CREATE)
        self.call(KV + "Put", pb.PutRequest(key=b"k"), pb.PutResponse)
        self.assertEqual(Code.NOT_FOUND, self.refused(KV + "Put", pb.PutRequest(key=b"k", lease=9))[0])
        self.assertEqual(
            1, self.call(KV + "Range", pb.RangeRequest(key=b"a", range_end=b"z"), pb.RangeResponse).count
        )
        receiver.cancelled()
        self.assertEqual((2, 0), (len(watch.messages()), self.member.streams.count("watch")))
        self.assertEqual(4, len(self.flushLoggedErrors(ZeroDivisionError)))

    def test_responses_are_delivered_if_writing_the_audit_log_raises(self):
        self.assert_harmless(Audit(broken, self.identity, float, float))

    def test_requests_are_served_if_describing_them_for_audit_raises(self):
        self.patch(audit, "summarize_requests", broken)
        self.assert_harmless(Audit(Mock(), self.identity, float, float))

    def test_responses_are_delivered_if_recording_a_duration_raises(self):
        self.patch(durations, "Histogram", Mock(of_bounds=lambda bounds: Mock(add=broken)))
        self.assert_harmless(CallLatencyInterceptor(float))

    def test_responses_are_delivered_if_ending_a_span_raises(self):
        self.assert_harmless(Tracing(Mock(start_span=lambda *arguments: Mock(end=broken))))

    def test_interceptor_that_raises_on_reply_fails_the_rpc_but_the_write_is_applied(self):

        class Wrapper(EndingCall):
            reply = send_prefixed = broken

        def around(path, served):
            if served.unary is None:
                return Method(stream=lambda call: served.stream(Wrapper(call, Mock())))
            return Method(unary=lambda call, raw: served.unary(Wrapper(call, Mock()), raw))

        self.methods = methods(self.member, 128, links=[Mock(around=around)])
        watch = FakeStream()
        self.methods[WATCH].stream(watch).message_received(CREATE)
        for _ in range(2):
            self.assertEqual(Code.INTERNAL, self.refused(KV + "Put", pb.PutRequest(key=b"k"))[0])
        self.assertEqual((Code.INTERNAL, 0), (watch.status[0], self.member.streams.count("watch")))
        self.assertEqual(3, self.running.store.revision)
        self.assertEqual(3, len(self.flushLoggedErrors(ZeroDivisionError)))
