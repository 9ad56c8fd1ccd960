"""The channel over the network, to members in memory."""

from __future__ import annotations

import random
from collections.abc import Mapping
from functools import partial
from typing import Any

from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.client.channelcase import CALL_SECONDS, MEMBER_LIST, ChannelCase, refusing, silent
from tests.client.servers import Servers
from twistedetcd.client.balancer import PAUSE_SECONDS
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
from twistedetcd.pb.rpc_pb2 import MemberListResponse, PutRequest
from twistedetcd.protocols.grpc.calls import Call, Method
from twistedetcd.testing.channel import PUT, RANGE, ChannelKit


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

    def test_in_turn(self) -> None:
        """RPCs go to all available endpoints in round-robin order."""
        self.answered(self.call())
        self.asked.clear()
        for _ in range(6):
            self.answered(self.call())
        self.assertEqual({1, 2, 3}, set(self.members()[:3]))
        self.assertEqual(self.members()[:3], self.members()[3:])

    def test_down(self) -> None:
        """An endpoint that is down is skipped, and is used again once it is back."""
        self.servers.stop(2)
        for _ in range(3):
            self.answered(self.call())
        self.assertNotIn(2, self.members())
        self.start(2)
        self.clock.advance(16 * PAUSE_SECONDS)
        for _ in range(3):
            self.answered(self.call())
        self.assertIn(2, self.members())

    def test_frozen(self) -> None:
        """An unresponsive endpoint fails one RPC; later RPCs go to the others."""
        self.answered(self.call())
        self.servers.network.stall(2)
        outcomes = [self.call(PUT, 0.5).addBoth(lambda got: isinstance(got, Failure)) for _ in range(3)]
        self.clock.advance(1.0)
        outcomes += [self.call(PUT, 0.5).addBoth(lambda got: isinstance(got, Failure)) for _ in range(9)]
        self.clock.advance(1.0)
        self.assertEqual(1, sum(map(self.successResultOf, outcomes)))

    def test_none_up(self) -> None:
        """An RPC waits for an endpoint until its timeout; the error names the unreachable ones."""
        self.servers.stop_all()
        lost = self.call(PUT, 3.0)
        kept = self.call(PUT, 30.0)
        error = self.error(lost, UnsentError, 3.1)
        for text in ("within 3 s", "cannot connect to member:1", "cannot connect to member:3", "refused"):
            self.assertIn(text, str(error))
        self.start(3)
        self.answered(kept, 10.0)

    def test_hung_up(self) -> None:
        """A long-lived connection that closes is redialed immediately, regardless of earlier failures."""
        self.servers.stop(1)
        self.channel = self.open(1)
        self.error(self.call(), UnsentError, 14.0)
        self.start(1)
        self.answered(self.call(), 3.0)
        self.servers.hang_up(1)
        self.answered(self.call(), 0.1)

    def test_hangs_up_always(self) -> None:
        """An endpoint that keeps closing its connections is redialed only after a delay."""
        self.channel = self.open(1)
        self.answered(self.call())
        for _ in range(100):
            self.servers.hang_up(1)
            self.clock.advance(0.05)
        self.assertLess(self.servers.ports[1].connections_made, 6)

    def test_pauses(self) -> None:
        """An endpoint that is down is dialed again and again, a second after the last time."""
        self.servers.stop_all()
        dialed: list[float] = []
        connect = self.servers.network.connect

        def dial(member: int, to: int, factory: Any) -> Any:
            dialed.append(round(self.clock.seconds(), 3))
            return connect(member, to, factory)

        self.patch(self.servers.network, "connect", dial)
        self.channel = self.open(1)
        self.error(self.call(PUT, 5.0), UnsentError, 6.0)
        self.assertEqual([0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0], dialed)

    def test_drained(self) -> None:
        """A member that is about to stop answers the calls it has; new ones go elsewhere."""
        self.answered(self.call(RANGE))
        self.answers[1] = silent
        calls = [self.call() for _ in range(3)]
        self.clock.advance(0.1)
        [waiting] = [call for call in calls if not call.called]
        [begun] = [
            call for one in self.servers.ports[1].connections for call in one.grpc.http2.streams.values()
        ]
        self.servers.ports[1].drain()
        self.servers.network.stop_listening(1)
        self.clock.advance(0.1)
        self.asked.clear()
        for _ in range(4):
            self.answered(self.call())
        self.assertEqual({2, 3}, set(self.members()))
        begun.reply(b"")
        self.answered(waiting)
        del self.servers.ports[1]

    def test_members_later(self) -> None:
        """Endpoint sync continues after a stopping member fails the member list request."""
        self.answers[MEMBER_LIST] = refusing(*[StoppedError()] * 999)
        self.channel = self.open(1, sync_seconds=60.0)
        self.answered(self.call())
        self.clock.advance(CALL_SECONDS)
        answer = MemberListResponse(members=[{"name": "b", "clientURLs": ["http://member:2"]}])
        self.answers[MEMBER_LIST] = lambda call, _: call.reply(answer.SerializeToString())
        self.clock.advance(60.0)
        self.answered(self.call())
        self.assertEqual(2, self.members()[-1])

    def test_members(self) -> None:
        """The channel may follow the members: learners, and those that never started, do not count."""
        listed = [
            {"name": "c", "clientURLs": ["http://member:3"]},
            {"name": "b", "clientURLs": ["http://member:2"], "isLearner": True},
            {"name": "", "clientURLs": ["http://member:2"]},
        ]
        answer = MemberListResponse(members=listed)
        self.answers[MEMBER_LIST] = lambda call, _: call.reply(answer.SerializeToString())
        self.channel = self.open(1, sync_seconds=60.0)
        self.answered(self.call())
        self.asked.clear()
        for _ in range(3):
            self.answered(self.call())
        self.assertEqual([3, 3, 3], self.members())
        self.assertEqual({}, self.servers.ports[1].connections)
        self.servers.stop(3)  # nobody of the list is left: those that were given are asked again
        self.clock.advance(60.0 + CALL_SECONDS)
        self.answers[MEMBER_LIST] = lambda call, _: call.fail(Code.UNAVAILABLE, "not now")
        self.answered(self.call())
        self.assertEqual(1, self.members()[-1])


class RetryTests(ChannelCase):
    """Retries."""

    def test_learner(self) -> None:
        """A learner refuses most calls: the others are asked; if there are none, that is the outcome."""
        self.answers[1] = self.answers[2] = refusing(*[NotSupportedForLearnerError()] * 99)
        for _ in range(4):
            self.answered(self.call())
            self.assertEqual(3, self.members()[-1])
        self.answers[3] = self.answers[1]
        self.error(self.call(), NotSupportedForLearnerError)

    def test_refused(self) -> None:
        """An RPC that was rejected before execution is retried until its deadline."""
        for refusal in (NoLeaderError(), TooManyRequestsError()):
            self.answers[PUT] = refusing(*[refusal] * 5)
            self.answered(self.call())
            self.answers[PUT] = refusing(*[refusal] * 999)
            self.asked.clear()
            self.error(self.call(), type(refusal), CALL_SECONDS + 1)
            self.assertLess(len(self.asked), 60)

    def test_lost(self) -> None:
        """After a lost connection a read is retried, but a write is not: its outcome is unknown."""
        self.answered(self.call(RANGE))
        for member in (1, 2, 3):
            self.answers[member] = silent
        read, write = self.call(RANGE), self.call()
        self.clock.advance(0.1)
        self.answers.clear()
        for member in {member for member, _ in self.asked[1:]}:
            self.servers.stop(member)
            self.start(member)
        self.assertIn("not known", str(self.error(write, UnansweredError)))
        self.answered(read)
        self.assertEqual(1, [path for _, path in self.asked].count(PUT))

    def test_late(self) -> None:
        """A timeout error names the member and says that the outcome is not known."""
        self.answers[PUT] = silent
        call = self.call(PUT, 3.0)
        self.clock.advance(2.9)
        self.assertNoResult(call)
        error = self.error(call, UnansweredError, 0.2)
        self.assertIs(Code.DEADLINE_EXCEEDED, error.code)
        self.assertRegex(str(error), "^member:[123] did not respond .* not known$")

    def test_at_most_once(self) -> None:
        """Whatever happens on the way, no write is carried out twice, and what succeeded was carried out."""
        for seed in range(20):
            self.at_most_once(random.Random(seed), seed)

    def at_most_once(self, chance: random.Random, seed: int) -> None:
        """Put keys while members refuse, keep silent, and die."""
        done: list[bytes] = []

        def put(call: Call, request: Any) -> None:
            fate = chance.randrange(6)
            if fate == 0:
                error = chance.choice([NoLeaderError(), TooManyRequestsError(), AuthOldRevisionError()])
                call.fail(error.code, error.message)
                return
            done.append(request.key)
            if fate == 1:
                call.fail(Code.UNAVAILABLE, "etcdserver: request timed out")
            elif fate != 2:
                call.reply(b"")

        self.answers[PUT] = put
        channel = self.open()
        outcomes: dict[bytes, Any] = {}
        for number in range(30):
            key = b"%d" % number
            channel.call(PUT, PutRequest(key=key), 5.0).addBoth(partial(outcomes.__setitem__, key))
            if chance.random() < 0.3:
                member = chance.choice([1, 2, 3])
                self.servers.stop(member)
                self.start(member)
            self.clock.advance(chance.random() / 50)
        self.clock.advance(6.0)
        self.assertEqual(30, len(outcomes), seed)
        self.assertEqual(len(set(done)), len(done), seed)
        for key, outcome in outcomes.items():
            error = getattr(outcome, "value", None)
            if error is None:
                self.assertIn(key, done, seed)
            elif isinstance(error, UnsentError | NoLeaderError | TooManyRequestsError):
                self.assertNotIn(key, done, seed)


class ArgumentTests(SynchronousTestCase):
    """Constructor arguments."""

    def test_endpoints(self) -> None:
        """The constructor rejects invalid endpoints."""
        servers = Servers()
        self.assertRaises(ValueError, servers.channel, [])
        self.assertRaises(ValueError, servers.channel, [""])
