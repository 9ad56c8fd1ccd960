"""A test case with a channel to three in-memory members whose responses the test controls."""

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
from twistedetcd.testing.channel import PUT_PATH

AUTHENTICATE, MEMBER_LIST = "/etcdserverpb.Auth/Authenticate", "/etcdserverpb.Cluster/MemberList"
CALL_SECONDS = 10.0
Handler = Callable[[Call, Any], object]


class ChannelCase(SynchronousTestCase):
    """
    Three members that respond immediately, unless a test installs its own handler.

    Attributes:
        received_calls: The member and method path of each RPC, in order, except logins.
        tokens: The auth token of each of those RPCs.
        logins: The number of Authenticate requests.
        handlers: RPC handlers, by member or by method path.
    """

    options: Mapping[str, Any] = {}

    def setUp(self) -> None:
        self.servers = Servers()
        self.clock = self.servers.clock
        self.received_calls: list[tuple[int, str]] = []
        self.tokens: list[bytes | None] = []
        self.logins = 0
        self.handlers: dict[int | str, Handler] = {}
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
        for closing in closed:
            self.successResultOf(closing)
        self.servers.stop_all()
        self.assertEqual([], self.clock.getDelayedCalls())

    def method(self, member: int, path: str) -> Method:
        def unary(call: Call, message: bytes) -> None:
            if path == AUTHENTICATE:
                self.logins += 1
            else:
                self.received_calls.append((member, path))
                self.tokens.append(call.request.metadata(b"token"))
            handler = (
                self.handlers.get(path) or self.handlers.get(member) or (lambda call, _: call.reply(b""))
            )
            handler(call, METHODS[path].request.FromString(message))

        return Method(unary=unary)

    def called_members(self) -> list[int]:
        """Return the members that received an RPC, in order."""
        return [member for member, _ in self.received_calls]

    def call(self, path: str = PUT_PATH, seconds: float | None = None) -> Deferred[Any]:
        request = PutRequest(key=b"a") if path == PUT_PATH else RangeRequest(key=b"a")
        return self.channel.call(path, request, seconds)

    def response_of(self, call: Deferred[Any], seconds: float = 1.0) -> Any:
        """Advance the clock and return the call's response."""
        self.clock.advance(seconds)
        return self.successResultOf(call)

    def error_of(self, call: Deferred[Any], error_class: type[EtcdError], seconds: float = 1.0) -> EtcdError:
        """Advance the clock and return the call's error."""
        self.clock.advance(seconds)
        error = self.failureResultOf(call, error_class).value
        assert isinstance(error, EtcdError)
        return error


def failing_with(*errors: EtcdError) -> Handler:
    """Return a handler that fails the first calls with ``errors``, and responds to the rest."""
    remaining = list(errors)

    def handler(call: Call, request: Any) -> None:
        if remaining:
            error = remaining.pop(0)
            call.fail(error.code, error.message)
        else:
            call.reply(b"")

    return handler


def never_respond(call: Call, request: Any) -> None:
    """A handler that never responds."""
