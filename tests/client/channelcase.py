"""A channel to three members in memory, which answer what a test says."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.client.servers import Servers
from twistedetcd.client.channel import NetworkChannel
from twistedetcd.errors import EtcdError
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest
from twistedetcd.pb.services import METHODS
from twistedetcd.protocols.grpc.calls import Call, Method
from twistedetcd.testing.channel import PUT

AUTHENTICATE, MEMBER_LIST = "/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Cluster/MemberList"
CALL_SECONDS = 10.0
Answer = Callable[[Call, Any], object]


class ChannelCase(SynchronousTestCase):
    """
    Three members that answer at once, unless a test has something else to say.

    Attributes:
        asked: Which member was asked for what, in order; without logins.
        tokens: What went with these calls.
        logins: How many there were.
        answers: What a member does with a call; by the member, or by the method.
    """

    options: Mapping[str, Any] = {}

    def setUp(self) -> None:
        self.servers = Servers()
        self.clock = self.servers.clock
        self.asked: list[tuple[int, str]] = []
        self.tokens: list[bytes | None] = []
        self.logins = 0
        self.answers: dict[int | str, Answer] = {}
        self.channels: list[NetworkChannel] = []
        for member in (1, 2, 3):
            self.start(member)
        self.channel = self.open()

    def start(self, member: int) -> None:
        methods = {path.encode(): self.method(member, path) for path in METHODS}
        self.servers.start(member, methods)

    def open(self, *members: int, **options: Any) -> NetworkChannel:
        channel = self.servers.channel(members or (1, 2, 3), **{**self.options, **options})
        self.channels.append(channel)
        return channel

    def tearDown(self) -> None:
        closed = [channel.close() for channel in self.channels]
        self.clock.advance(1.0)
        for one in closed:
            self.successResultOf(one)
        self.servers.stop_all()
        self.assertEqual([], self.clock.getDelayedCalls())

    def method(self, member: int, path: str) -> Method:
        def unary(call: Call, message: bytes) -> None:
            if path == AUTHENTICATE:
                self.logins += 1
            else:
                self.asked.append((member, path))
                self.tokens.append(call.request.metadata(b"token"))
            answer = self.answers.get(path) or self.answers.get(member) or (lambda call, _: call.reply(b""))
            answer(call, METHODS[path].request.FromString(message))

        return Method(unary=unary)

    def members(self) -> list[int]:
        """Which members were asked, in order."""
        return [member for member, _ in self.asked]

    def call(self, path: str = PUT, seconds: float | None = None) -> Deferred[Any]:
        request = PutRequest(key=b"a") if path == PUT else RangeRequest(key=b"a")
        return self.channel.call(path, request, seconds)

    def answered(self, call: Deferred[Any], seconds: float = 1.0) -> Any:
        """The answer to a call that comes within that time."""
        self.clock.advance(seconds)
        return self.successResultOf(call)

    def error(self, call: Deferred[Any], kind: type[EtcdError], seconds: float = 1.0) -> EtcdError:
        """What a call fails with within that time."""
        self.clock.advance(seconds)
        error = self.failureResultOf(call, kind).value
        assert isinstance(error, EtcdError)
        return error


def refusing(*errors: EtcdError) -> Answer:
    """Refuse the first calls, and answer the others."""
    left = list(errors)

    def answer(call: Call, request: Any) -> None:
        if left:
            error = left.pop(0)
            call.fail(error.code, error.message)
        else:
            call.reply(b"")

    return answer


def silent(call: Call, request: Any) -> None:
    """Never answer."""
