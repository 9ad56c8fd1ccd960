"""A first attempt without the retry loop's coroutine behaves as one within it."""

from random import Random
from unittest import mock

from twisted.internet.defer import CancelledError
from twisted.trial.unittest import SynchronousTestCase

from tests.client.channelcase import AUTHENTICATE, ChannelCase, failing_with, never_respond
from tests.client.servers import Servers
from tests.garbage import stop_collector, take_cycles
from tests.tiers import extended
from twistedetcd import errors
from twistedetcd.client.channel import _RpcRetryLoop
from twistedetcd.pb.rpc_pb2 import AuthenticateResponse, PutRequest, RangeRequest, WatchRequest
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import Method

PUT, RANGE, WATCH = (f"/etcdserverpb.{name}" for name in ("KV/Put", "KV/Range", "Watch/Watch"))
SERVER_ERRORS = (
    errors.NoLeaderError,
    errors.NotSupportedForLearnerError,
    errors.InvalidAuthTokenError,
    errors.PermissionDeniedError,
    errors.StoppedError,
)
STEPS = 40


def start_in_coroutine(start):
    """Wrap ``start`` so that it sees no free connection, and leaves the choice to the coroutine."""

    def wrapper(loop):
        loop._pick_free_connection = lambda: delattr(loop, "_pick_free_connection")
        if loop._channel.authenticator.token is None:  # Then ``start`` does not look for one.
            del loop._pick_free_connection
        return start(loop)

    return wrapper


def run_random_program(seed):
    """Return what the members and the callers have seen, and when."""
    servers, random, history = Servers(), Random(seed), []

    def record(*event):
        history.append((servers.clock.seconds(), *event))

    def make_method(member, path):
        def handle(call, message):
            record(member, path, message, call.request.metadata(b"token"))
            choice = random.random()
            if path == AUTHENTICATE:
                call.reply(AuthenticateResponse(token=str(choice)).SerializeToString())
            elif choice < 0.4:
                error = random.choice(SERVER_ERRORS)()
                call.fail(error.code, error.message)
            elif choice < 0.8:
                call.reply(b"")

        return Method(unary=handle)

    members = range(1, random.choice((1, 3)) + 1)
    for member in members:
        servers.start(member, {path.encode(): make_method(member, path) for path in METHODS})
    channel = servers.channel(members, **random.choice(({}, {"user": "u", "password": "p"})))
    calls = []
    for number in range(STEPS):
        key = b"%d" % number
        action = random.choice(("put", "put", "get", "watch", "cancel", "drop", "wait", "wait"))
        if action == "put":
            calls.append(channel.call(PUT, PutRequest(key=key), random.choice((0.01, 2))))
        elif action == "get":
            calls.append(channel.call(RANGE, RangeRequest(key=key), random.choice((0.01, 2))))
        elif action == "watch":
            stream = channel.open(WATCH, record)
            stream.send(WatchRequest())
            calls.append(stream.ended)
        elif action == "cancel" and calls:
            random.choice(calls[-3:]).cancel()
        elif action == "drop":
            servers.drop_connections(random.choice(members))
        else:
            servers.clock.advance(random.choice((0.001, 0.05, 1)))
        if action in ("put", "get", "watch"):
            calls[-1].addErrback(lambda failure: (failure.type, failure.getErrorMessage()))
            calls[-1].addCallback(record, key)
        record([call.called for call in calls])
    closed_at = len(history)
    channel.close()  # This ends the calls in no particular order.
    servers.clock.advance(1)
    return history[:closed_at], sorted(map(repr, history[closed_at:])), channel.active_retry_loops


class EquivalenceTests(SynchronousTestCase):
    @extended
    def test_requests_results_and_their_times_are_those_of_the_coroutine(self):
        for seed in range(60):
            with mock.patch.object(_RpcRetryLoop, "start", start_in_coroutine(_RpcRetryLoop.start)):
                expected = run_random_program(seed)
            self.assertEqual(expected, run_random_program(seed), f"seed {seed}")


class FirstAttemptTests(ChannelCase):
    def setUp(self):
        super().setUp()
        self.channel = self.open(1)
        self.response_of(self.call())

    def test_call_that_waits_for_its_retry_is_pending_and_can_be_cancelled(self):
        self.handlers[1] = failing_with(errors.NoLeaderError())
        self.received_calls.clear()
        call = self.call()
        self.clock.advance(0.01)
        self.assertFalse(call.called)
        call.cancel()
        self.failureResultOf(call, CancelledError)
        self.clock.advance(1)
        self.assertEqual([1], self.called_members())

    def test_closing_fails_a_first_attempt_with_its_own_error(self):
        self.handlers[1] = never_respond
        call = self.call()
        self.channel.close()
        self.failureResultOf(call, errors.ClientClosedError)

    def test_call_that_succeeds_leaves_no_cycle_with_or_without_retries(self):
        stop_collector(self)
        for retries in range(3):
            self.handlers[1] = failing_with(*[errors.NoLeaderError() for _ in range(retries)])
            self.response_of(self.call())
            self.assertEqual([], take_cycles(), retries)
