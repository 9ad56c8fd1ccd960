"""Streaming RPCs on the network channel."""

from __future__ import annotations

from typing import Any

from tests.client.channelcase import AUTHENTICATE, CALL_SECONDS, ChannelCase, refusing, silent
from twistedetcd.client import channel
from twistedetcd.client.retry import UnansweredError, UnsentError
from twistedetcd.errors import Code, NoLeaderError, NotSupportedForLearnerError
from twistedetcd.pb.rpc_pb2 import AuthenticateResponse, WatchRequest, WatchResponse
from twistedetcd.protocols.grpc.calls import Call, Method
from twistedetcd.testing.channel import WATCH


class StreamTests(ChannelCase):
    """Retries, metadata and limits of streaming RPCs."""

    def method(self, member: int, path: str) -> Method:
        if path != WATCH:
            return super().method(member, path)

        def stream(call: Call) -> Any:
            self.asked.append((member, path))
            self.tokens.append(call.request.metadata(b"token"))
            self.leaders.append(call.request.metadata(b"hasleader"))
            return _Watch(self, member, call)

        return Method(stream=stream)

    def setUp(self) -> None:
        self.leaders: list[bytes | None] = []
        self.requests: list[int] = []
        super().setUp()

    def watch(self) -> tuple[Any, list[Any]]:
        told: list[Any] = []
        watch = self.channel.open(WATCH, told.append)
        watch.ended.addErrback(lambda failure: told.append(failure.value))
        for number in (1, 2):
            watch.send(WatchRequest(cancel_request={"watch_id": number}), lasts=True)
        return watch, told

    def test_refused(self) -> None:
        """Until its first response, a stream is retried on another endpoint with the same requests."""
        refusal = refusing(NotSupportedForLearnerError(), NoLeaderError())
        self.answers[WATCH] = refusal
        _, told = self.watch()
        self.clock.advance(1.0)
        self.assertEqual(3, len(self.asked))
        self.assertEqual([1, 2], self.requests[-2:])
        self.assertEqual([WatchResponse()], told)

    def test_refused_later(self) -> None:
        """After a response, a stream is never retried: only the caller knows where to resume."""

        def answer(call: Call, request: Any) -> None:
            call.send(b"")
            call.fail(NoLeaderError.code, NoLeaderError.message)

        self.answers[WATCH] = answer
        _, told = self.watch()
        self.clock.advance(1.0)
        self.assertEqual([WatchResponse, NoLeaderError], [type(one) for one in told])
        self.assertEqual(1, len(self.asked))

    def test_lost(self) -> None:
        """A lost connection ends a stream, whether or not it has had a response."""
        for answer in (silent, refusing()):
            self.answers[WATCH] = answer
            _, told = self.watch()
            self.clock.advance(0.1)
            self.servers.stop(self.members()[-1])
            self.clock.advance(1.0)
            self.assertIsInstance(told[-1], UnansweredError)
            self.start(self.members()[-1])

    def test_leader(self) -> None:
        """By default, a watch requires that its member has a leader."""
        self.watch()
        self.channel = self.open(requires_leader=False)
        self.watch()
        self.clock.advance(0.1)
        self.assertEqual([b"true", None], self.leaders)

    def test_token(self) -> None:
        """Streams share one login."""
        self.answers[AUTHENTICATE] = lambda call, _: call.reply(
            AuthenticateResponse(token=f"t.{self.logins}").SerializeToString()
        )
        self.channel = self.open(user="u", password="p")
        for _ in range(2):
            self.watch()
            self.clock.advance(0.1)
        self.assertEqual([b"t.1", b"t.1"], self.tokens)

    def test_unanswered(self) -> None:
        """Requests that wait for the first response are bounded."""
        self.patch(channel, "UNANSWERED_MAX", 10)
        self.servers.stop_all()
        watch, told = self.watch()
        for _ in range(9):
            watch.send(WatchRequest(), lasts=True)
        [error] = told
        self.assertIs(Code.RESOURCE_EXHAUSTED, error.code)

    def test_none_up(self) -> None:
        """A stream waits for an endpoint as long as a unary RPC does."""
        self.servers.stop_all()
        _, told = self.watch()
        self.clock.advance(CALL_SECONDS + 0.1)
        self.assertIsInstance(told[0], UnsentError)


class _Watch:
    """A watch at a member, which answers the second request."""

    def __init__(self, case: StreamTests, member: int, call: Call) -> None:
        self._case = case
        self._call = call

    def message_received(self, message: bytes) -> None:
        self._case.requests.append(WatchRequest.FromString(message).cancel_request.watch_id)
        if len(self._case.requests) % 2 == 0:
            answer = self._case.answers.get(WATCH, lambda call, _: call.send(b""))
            answer(_Sending(self._call), message)  # type: ignore[arg-type]

    def half_closed(self) -> None:
        """It is not."""

    def cancelled(self) -> None:
        """Nothing is kept."""

    def writable(self) -> None:
        """All is short."""


class _Sending:
    """A call that goes on after its reply."""

    def __init__(self, call: Call) -> None:
        self.fail, self.reply, self.send = call.fail, call.send, call.send
