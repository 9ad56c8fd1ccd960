"""The network channel, connected to in-memory members."""

import random
from collections.abc import Mapping
from functools import partial
from typing import Any

from twisted.internet.defer import CancelledError
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.client.channelcase import CALL_SECONDS, MEMBER_LIST, ChannelCase, failing_with, never_respond
from tests.client.servers import MemoryDialer, Servers
from tests.tiers import extended
from twistedetcd.client.channel import ChannelDependencies, NetworkChannel
from twistedetcd.client.pool import REDIAL_INTERVAL_SECONDS
from twistedetcd.client.retry import UnansweredError, UnsentError
from twistedetcd.errors import (
    AuthOldRevisionError,
    Code,
    NoLeaderError,
    NotSupportedForLearnerError,
    StoppedError,
    TooManyRequestsError,
)
from twistedetcd.interfaces import IChannel
from twistedetcd.pb.rpc_pb2 import MemberListResponse, PutRequest, RangeRequest
from twistedetcd.protocols.grpc.calls import Call, Method
from twistedetcd.testing.channel import PUT_PATH, RANGE_PATH, ChannelKit


class ConformanceTests(ChannelKit, SynchronousTestCase):
    """The network channel conforms to `IChannel`."""

    def make(self, methods: Mapping[bytes, Method]) -> IChannel:
        self.servers = Servers()
        self.servers.start(1, methods)
        return self.servers.channel([1])

    def advance(self, seconds: float) -> None:
        self.servers.clock.advance(seconds)

    def tearDown(self) -> None:
        super().tearDown()
        self.servers.stop_all()
        self.assertEqual([], self.servers.clock.getDelayedCalls())


class EndpointTests(ChannelCase):
    """Endpoint selection."""

    def test_rpcs_go_to_all_endpoints_in_round_robin_order(self) -> None:
        self.response_of(self.call())
        self.received_calls.clear()
        for _ in range(6):
            self.response_of(self.call())
        self.assertEqual({1, 2, 3}, set(self.called_members()[:3]))
        self.assertEqual(self.called_members()[:3], self.called_members()[3:])

    def test_unreachable_endpoint_is_skipped_until_it_is_back(self) -> None:
        self.servers.stop(2)
        for _ in range(3):
            self.response_of(self.call())
        self.assertNotIn(2, self.called_members())
        self.start(2)
        self.clock.advance(16 * REDIAL_INTERVAL_SECONDS)
        for _ in range(3):
            self.response_of(self.call())
        self.assertIn(2, self.called_members())

    def test_unresponsive_endpoint_fails_one_rpc_and_is_then_avoided(self) -> None:
        self.response_of(self.call())
        self.servers.network.stall(2)
        outcomes = [
            self.call(PUT_PATH, 0.5).addBoth(lambda result: isinstance(result, Failure)) for _ in range(3)
        ]
        self.clock.advance(1.0)
        outcomes += [
            self.call(PUT_PATH, 0.5).addBoth(lambda result: isinstance(result, Failure)) for _ in range(9)
        ]
        self.clock.advance(1.0)
        self.assertEqual(1, sum(map(self.successResultOf, outcomes)))

    def test_stream_that_is_cancelled_unanswered_makes_later_rpcs_avoid_its_endpoint(self) -> None:
        self.response_of(self.call())
        self.servers.network.stall(2)
        streams = [self.channel.open(RANGE_PATH, lambda _: None) for _ in range(3)]
        for stream in streams:
            stream.send(RangeRequest(key=b"a"))
        self.clock.advance(1.0)
        for stream in streams:
            stream.ended.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
        for _ in range(3):
            self.response_of(self.call(), 0.1)

    def test_rpc_waits_for_an_endpoint_until_its_timeout(self) -> None:
        """The error names the unreachable endpoints."""
        self.servers.stop_all()
        lost = self.call(PUT_PATH, 3.0)
        kept = self.call(PUT_PATH, 30.0)
        error = self.error_of(lost, UnsentError, 3.1)
        for text in ("within 3 s", "cannot connect to member:1", "cannot connect to member:3", "refused"):
            self.assertIn(text, str(error))
        self.start(3)
        self.response_of(kept, 10.0)

    def test_long_lived_connection_is_redialed_immediately_when_it_closes(self) -> None:
        """Earlier failures make no difference."""
        self.servers.stop(1)
        self.channel = self.open(1)
        self.error_of(self.call(), UnsentError, 14.0)
        self.start(1)
        self.response_of(self.call(), 3.0)
        self.servers.drop_connections(1)
        self.response_of(self.call(), 0.1)

    def test_endpoint_that_keeps_closing_connections_is_redialed_with_a_delay(self) -> None:
        self.channel = self.open(1)
        self.response_of(self.call())
        for _ in range(100):
            self.servers.drop_connections(1)
            self.clock.advance(0.05)
        self.assertLess(self.servers.ports[1].connections_made, 6)

    def test_unreachable_endpoint_is_redialed_once_a_second(self) -> None:
        self.servers.stop_all()
        dialed: list[float] = []
        connect = self.servers.network.connect

        def dial(member: int, to: int, factory: Any) -> Any:
            dialed.append(round(self.clock.seconds(), 3))
            return connect(member, to, factory)

        self.patch(self.servers.network, "connect", dial)
        self.channel = self.open(1)
        self.error_of(self.call(PUT_PATH, 5.0), UnsentError, 6.0)
        self.assertEqual([0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0], dialed)

    def test_draining_member_finishes_its_rpcs_while_new_ones_go_elsewhere(self) -> None:
        self.response_of(self.call(RANGE_PATH))
        self.handlers[1] = never_respond
        calls = [self.call() for _ in range(3)]
        self.clock.advance(0.1)
        [waiting] = [call for call in calls if not call.called]
        [in_flight] = [
            call for one in self.servers.ports[1].connections for call in one.grpc.http2.streams.values()
        ]
        self.servers.ports[1].drain()
        self.servers.network.stop_listening(1)
        self.clock.advance(0.1)
        self.received_calls.clear()
        for _ in range(4):
            self.response_of(self.call())
        self.assertEqual({2, 3}, set(self.called_members()))
        in_flight.reply(b"")
        self.response_of(waiting)
        del self.servers.ports[1]

    def test_endpoint_sync_continues_after_a_failed_member_list_request(self) -> None:
        given_member, listed_member, sync_seconds = 1, 2, 60.0
        self.handlers[MEMBER_LIST] = lambda call, _: call.fail(StoppedError.code, StoppedError.message)
        self.channel = self.open(given_member, sync_seconds=sync_seconds)
        self.response_of(self.call())
        self.clock.advance(CALL_SECONDS)  # The first sync retries until it times out.
        response = MemberListResponse(
            members=[{"name": "b", "clientURLs": [f"http://member:{listed_member}"]}]
        )
        self.handlers[MEMBER_LIST] = lambda call, _: call.reply(response.SerializeToString())
        self.clock.advance(sync_seconds)
        self.response_of(self.call())
        self.assertEqual(listed_member, self.called_members()[-1])

    def test_endpoint_sync_skips_learners_and_unstarted_members(self) -> None:
        """The configured endpoints are restored when no synced one is reachable."""
        listed = [
            {"name": "c", "clientURLs": ["http://member:3"]},
            {"name": "b", "clientURLs": ["http://member:2"], "isLearner": True},
            {"name": "", "clientURLs": ["http://member:2"]},
        ]
        response = MemberListResponse(members=listed)
        self.handlers[MEMBER_LIST] = lambda call, _: call.reply(response.SerializeToString())
        self.channel = self.open(1, sync_seconds=60.0)
        self.response_of(self.call())
        self.received_calls.clear()
        for _ in range(3):
            self.response_of(self.call())
        self.assertEqual([3, 3, 3], self.called_members())
        self.assertEqual({}, self.servers.ports[1].connections)
        self.servers.stop(3)  # no synced endpoint is left, so the configured ones are restored
        self.clock.advance(60.0 + CALL_SECONDS)
        self.handlers[MEMBER_LIST] = lambda call, _: call.fail(Code.UNAVAILABLE, "not now")
        self.response_of(self.call())
        self.assertEqual(1, self.called_members()[-1])

    def test_endpoint_sync_never_moves_a_client_with_tls_to_a_url_without(self) -> None:
        def dial(target, *arguments):  # These members speak no TLS, and only the choice matters here.
            return MemoryDialer(self.servers.network).connect(target._replace(scheme=""), *arguments)

        both = ["http://member:2", "https://member:3"]
        for given, uses_tls_by_default, advertised, expected in (
            ("https://member:1", False, both, [3]),
            ("member:1", True, both, [3]),
            ("member:1", True, ["http://member:2"], [1]),
            ("member:1", False, both, [2, 3]),
            ("http://member:1", True, both, [2, 3]),
        ):
            listed = MemberListResponse(members=[{"name": "b", "clientURLs": advertised}]).SerializeToString()
            self.handlers[MEMBER_LIST] = lambda call, _, listed=listed: call.reply(listed)
            dependencies = ChannelDependencies(dial, self.clock, lambda: 0.5, uses_tls_by_default)
            self.channel = NetworkChannel([given], dependencies, sync_seconds=60.0)
            self.response_of(self.call())
            self.assertEqual(expected, sorted(one.port for one in self.channel.balancer.endpoint_addresses))
            self.channel.close()


class RetryTests(ChannelCase):
    """Retries."""

    def test_rpc_rejected_by_a_learner_is_retried_on_the_other_endpoints(self) -> None:
        """It fails if all endpoints are learners."""
        self.handlers[1] = self.handlers[2] = failing_with(*[NotSupportedForLearnerError()] * 99)
        for _ in range(4):
            self.response_of(self.call())
            self.assertEqual(3, self.called_members()[-1])
        self.handlers[3] = self.handlers[1]
        self.error_of(self.call(), NotSupportedForLearnerError)

    def test_rpc_rejected_before_execution_is_retried_until_its_deadline(self) -> None:
        for rejection in (NoLeaderError(), TooManyRequestsError()):
            self.handlers[PUT_PATH] = failing_with(*[rejection] * 5)
            self.response_of(self.call())
            self.handlers[PUT_PATH] = failing_with(*[rejection] * 999)
            self.received_calls.clear()
            self.error_of(self.call(), type(rejection), CALL_SECONDS + 1)
            self.assertLess(len(self.received_calls), 60)

    def test_lost_connection_retries_a_read_but_not_a_write(self) -> None:
        self.response_of(self.call(RANGE_PATH))
        for member in (1, 2, 3):
            self.handlers[member] = never_respond
        read, write = self.call(RANGE_PATH), self.call()
        self.clock.advance(0.1)
        self.handlers.clear()
        for member in {member for member, _ in self.received_calls[1:]}:
            self.servers.stop(member)
            self.start(member)
        self.assertIn("not known", str(self.error_of(write, UnansweredError)))
        self.response_of(read)
        self.assertEqual(1, [path for _, path in self.received_calls].count(PUT_PATH))

    def test_timeout_error_names_the_member_and_the_unknown_outcome(self) -> None:
        self.handlers[PUT_PATH] = never_respond
        call = self.call(PUT_PATH, 3.0)
        self.clock.advance(2.9)
        self.assertNoResult(call)
        error = self.error_of(call, UnansweredError, 0.2)
        self.assertIs(Code.DEADLINE_EXCEEDED, error.code)
        self.assertRegex(str(error), "^member:[123] did not respond .* not known$")

    @extended
    def test_writes_are_applied_at_most_once_under_random_faults(self) -> None:
        """A write that succeeded was applied, and one reported as unsent or rejected was not."""
        for seed in range(20):
            self.check_at_most_once(random.Random(seed), seed)

    def check_at_most_once(self, rng: random.Random, seed: int) -> None:
        """Put keys while members reject requests, fail to respond, and restart."""
        applied: list[bytes] = []

        def put(call: Call, request: Any) -> None:
            behavior = rng.randrange(6)
            if behavior == 0:
                error = rng.choice([NoLeaderError(), TooManyRequestsError(), AuthOldRevisionError()])
                call.fail(error.code, error.message)
                return
            applied.append(request.key)
            if behavior == 1:
                call.fail(Code.UNAVAILABLE, "etcdserver: request timed out")
            elif behavior != 2:
                call.reply(b"")

        self.handlers[PUT_PATH] = put
        channel = self.open()
        outcomes: dict[bytes, Any] = {}
        for number in range(30):
            key = b"%d" % number
            channel.call(PUT_PATH, PutRequest(key=key), 5.0).addBoth(partial(outcomes.__setitem__, key))
            if rng.random() < 0.3:
                member = rng.choice([1, 2, 3])
                self.servers.stop(member)
                self.start(member)
            self.clock.advance(rng.random() / 50)
        self.clock.advance(6.0)
        self.assertEqual(30, len(outcomes), seed)
        self.assertEqual(len(set(applied)), len(applied), seed)
        for key, outcome in outcomes.items():
            error = getattr(outcome, "value", None)
            if error is None:
                self.assertIn(key, applied, seed)
            elif isinstance(error, UnsentError | NoLeaderError | TooManyRequestsError):
                self.assertNotIn(key, applied, seed)


class ArgumentTests(SynchronousTestCase):
    """Constructor arguments."""

    def test_constructor_rejects_missing_or_invalid_endpoints(self) -> None:
        servers = Servers()
        self.assertRaises(ValueError, servers.channel, [])
        self.assertRaises(ValueError, servers.channel, [""])
