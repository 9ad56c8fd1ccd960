"""Streaming RPCs on the network channel."""

from typing import Any

from tests.client.channelcase import AUTHENTICATE, CALL_SECONDS, ChannelCase, failing_with, never_respond
from twistedetcd.client import channel
from twistedetcd.client.retry import UnansweredError, UnsentError
from twistedetcd.errors import Code, NoLeaderError, NotSupportedForLearnerError
from twistedetcd.pb.rpc_pb2 import AuthenticateResponse, WatchRequest, WatchResponse
from twistedetcd.protocols.grpc.calls import Call, Method
from twistedetcd.testing.channel import WATCH_PATH


class StreamTests(ChannelCase):
    """Retries, metadata and limits of streaming RPCs."""

    def method(self, member: int, path: str) -> Method:
        if path != WATCH_PATH:
            return super().method(member, path)

        def stream(call: Call) -> Any:
            self.received_calls.append((member, path))
            self.tokens.append(call.request.metadata(b"token"))
            self.has_leader_headers.append(call.request.metadata(b"hasleader"))
            return _Watch(self, member, call)

        return Method(stream=stream)

    def setUp(self) -> None:
        self.has_leader_headers: list[bytes | None] = []
        self.requests: list[int] = []
        super().setUp()

    def watch(self) -> tuple[Any, list[Any]]:
        received: list[Any] = []
        watch = self.channel.open(WATCH_PATH, received.append)
        watch.ended.addErrback(lambda failure: received.append(failure.value))
        for number in (1, 2):
            watch.send(WatchRequest(cancel_request={"watch_id": number}), lasts=True)
        return watch, received

    def test_stream_is_replayed_on_another_endpoint_until_its_first_response(self) -> None:
        rejecting = failing_with(NotSupportedForLearnerError(), NoLeaderError())
        self.handlers[WATCH_PATH] = rejecting
        _, received = self.watch()
        self.clock.advance(1.0)
        self.assertEqual(3, len(self.received_calls))
        self.assertEqual([1, 2], self.requests[-2:])
        self.assertEqual([WatchResponse()], received)

    def test_stream_is_never_retried_after_a_response(self) -> None:
        """Only the caller knows where to resume."""

        def handler(call: Call, request: Any) -> None:
            call.send(b"")
            call.fail(NoLeaderError.code, NoLeaderError.message)

        self.handlers[WATCH_PATH] = handler
        _, received = self.watch()
        self.clock.advance(1.0)
        self.assertEqual([WatchResponse, NoLeaderError], [type(one) for one in received])
        self.assertEqual(1, len(self.received_calls))

    def test_lost_connection_ends_a_stream_with_or_without_a_response(self) -> None:
        for handler in (never_respond, failing_with()):
            self.handlers[WATCH_PATH] = handler
            _, received = self.watch()
            self.clock.advance(0.1)
            self.servers.stop(self.called_members()[-1])
            self.clock.advance(1.0)
            self.assertIsInstance(received[-1], UnansweredError)
            self.start(self.called_members()[-1])

    def test_watch_requires_a_leader_by_default(self) -> None:
        self.watch()
        self.channel = self.open(requires_leader=False)
        self.watch()
        self.clock.advance(0.1)
        self.assertEqual([b"true", None], self.has_leader_headers)

    def test_streams_share_one_login(self) -> None:
        self.handlers[AUTHENTICATE] = lambda call, _: call.reply(
            AuthenticateResponse(token=f"t.{self.logins}").SerializeToString()
        )
        self.channel = self.open(user="u", password="p")
        for _ in range(2):
            self.watch()
            self.clock.advance(0.1)
        self.assertEqual([b"t.1", b"t.1"], self.tokens)

    def test_requests_buffered_before_the_first_response_are_bounded(self) -> None:
        self.patch(channel, "REPLAY_BUFFER_REQUESTS_MAX", 10)
        self.servers.stop_all()
        watch, received = self.watch()
        for _ in range(9):
            watch.send(WatchRequest(), lasts=True)
        [error] = received
        self.assertIs(Code.RESOURCE_EXHAUSTED, error.code)

    def test_stream_waits_for_an_endpoint_until_the_call_timeout(self) -> None:
        self.servers.stop_all()
        _, received = self.watch()
        self.clock.advance(CALL_SECONDS + 0.1)
        self.assertIsInstance(received[0], UnsentError)


class _Watch:
    """The server side of a watch, which responds to every second request."""

    def __init__(self, case: StreamTests, member: int, call: Call) -> None:
        self._case = case
        self._call = call

    def message_received(self, message: bytes) -> None:
        self._case.requests.append(WatchRequest.FromString(message).cancel_request.watch_id)
        if len(self._case.requests) % 2 == 0:
            handler = self._case.handlers.get(WATCH_PATH, lambda call, _: call.send(b""))
            handler(_StreamingCall(self._call), message)  # type: ignore[arg-type]

    def half_closed(self) -> None:
        """Do nothing."""

    def cancelled(self) -> None:
        """Do nothing."""

    def writable(self) -> None:
        """Do nothing."""


class _StreamingCall:
    """A call whose ``reply`` leaves the stream open."""

    def __init__(self, call: Call) -> None:
        self.fail, self.reply, self.send = call.fail, call.send, call.send
