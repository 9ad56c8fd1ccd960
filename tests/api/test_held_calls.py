"""An in-process channel holds its calls in order until its member has started, and leaves no timer."""

from twisted.internet.defer import CancelledError
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.api.calls import NULL_RECEIVER
from twistedetcd.api.channel import UNAVAILABLE_METHODS, InProcessChannel
from twistedetcd.api.held_calls import WATCH_PATH, HeldCalls, is_local_call
from twistedetcd.errors import StoppedError, TimeoutError
from twistedetcd.pb.rpc_pb2 import LeaseKeepAliveRequest, PutRequest, RangeRequest
from twistedetcd.pb.rpcs import PATH_BY_NAME
from twistedetcd.protocols.grpc.calls import Method

PUT, RANGE = PATH_BY_NAME["KV/Put"], PATH_BY_NAME["KV/Range"]
TIMEOUT_SECONDS = 7.0


class LocalCallTests(SynchronousTestCase):
    def test_only_serializable_reads_and_calls_about_the_member_are_local(self):
        for name, request, expected in (
            ("KV/Range", RangeRequest(serializable=True), True),
            ("KV/Range", RangeRequest(), False),
            ("KV/Put", PutRequest(), False),
            ("Watch/Watch", None, False),
            ("Lease/LeaseGrant", None, False),
            ("Lock/Lock", None, False),
            ("Auth/UserAdd", None, False),
            ("Maintenance/Status", None, True),
            ("Maintenance/Snapshot", None, True),
            ("Cluster/MemberList", None, True),
            ("Inspect/Warnings", None, True),
        ):
            self.assertEqual(expected, is_local_call(PATH_BY_NAME[name], request), name)


class HeldCallTests(SynchronousTestCase):
    def setUp(self):
        self.clock, self.served, self.local_methods = Clock(), [], None
        self.held_calls = HeldCalls(self.clock, TIMEOUT_SECONDS, lambda: self.local_methods)
        self.channel = InProcessChannel(UNAVAILABLE_METHODS, self.clock)
        self.channel.hold(self.held_calls)
        self.methods = UNAVAILABLE_METHODS | {
            PUT.encode(): Method(unary=self.serve),
            RANGE.encode(): Method(unary=self.serve),
            WATCH_PATH.encode(): Method(stream=self.serve_watch),
        }

    def serve(self, call, request):
        self.served.append(RangeRequest.FromString(request).key)
        call.reply(b"")

    def serve_watch(self, call):
        self.served.append(b"watch")
        call.send(b"")
        return NULL_RECEIVER

    def put(self, key):
        return self.channel.call(PUT, PutRequest(key=key))

    def test_call_of_a_callback_follows_the_held_calls(self):
        self.put(b"first")
        self.channel.open(WATCH_PATH, lambda response: self.put(b"last"))
        self.put(b"second")
        self.channel.attach(self.methods)
        self.assertEqual([b"first", b"watch", b"second", b"last"], self.served)

    def test_error_of_a_handler_fails_only_its_own_call(self):
        self.methods[RANGE.encode()] = Method(unary=lambda call, request: 1 / 0)
        self.methods[WATCH_PATH.encode()] = Method(stream=lambda call: 1 / 0)
        failing = [self.channel.call(RANGE, RangeRequest()), self.channel.open(WATCH_PATH, print).ended]
        self.put(b"later")
        self.channel.attach(self.methods)
        for call in failing:
            self.failureResultOf(call, ZeroDivisionError)
        self.assertEqual([b"later"], self.served)

    def test_loop_of_calls_that_succeed_at_once_lets_the_reactor_run(self):
        def read(_=None):
            self.channel.call(RANGE, RangeRequest(key=b"k", serializable=True)).addCallback(read)

        read()
        self.channel.attach(self.methods)
        self.assertEqual([b"k"], self.served)

    def test_local_call_passes_the_held_calls_only_once_the_member_allows_that(self):
        self.channel.call(RANGE, RangeRequest(key=b"held", serializable=True))
        self.local_methods = self.methods
        self.put(b"held too")
        self.assertNoResult(self.channel.call(RANGE, RangeRequest(key=b"local", serializable=True)))
        self.assertEqual([b"local"], self.served)

    def test_every_call_but_a_watch_times_out(self):
        renewal = self.channel.call(PATH_BY_NAME["Lease/LeaseKeepAlive"], LeaseKeepAliveRequest())
        put, watch = self.put(b"k"), self.channel.open(WATCH_PATH, lambda response: None)
        self.clock.advance(TIMEOUT_SECONDS)
        self.failureResultOf(put, TimeoutError)
        self.failureResultOf(renewal, TimeoutError)
        self.assertNoResult(watch.ended)
        self.channel.attach(self.methods)
        self.assertEqual([b"watch"], self.served)

    def test_cancelled_calls_are_forgotten_at_once(self):
        for call in (self.put(b"k"), self.channel.open(WATCH_PATH, lambda response: None).ended):
            call.cancel()
            self.failureResultOf(call, CancelledError)
        self.assertEqual(([], {}), (self.clock.getDelayedCalls(), self.held_calls._calls))

    def test_close_fails_the_held_calls_and_leaves_no_timer(self):
        put = self.put(b"k")
        self.channel.close()
        self.failureResultOf(put, StoppedError)
        self.assertEqual([], self.clock.getDelayedCalls())

    def test_close_leaves_no_timer_of_a_result_that_waits_for_the_next_turn(self):
        held = self.put(b"k")
        self.channel.detach()
        refused = self.put(b"k")
        self.channel.close()
        self.failureResultOf(held, StoppedError)
        self.failureResultOf(refused, StoppedError)
        self.assertEqual([], self.clock.getDelayedCalls())
