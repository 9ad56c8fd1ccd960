"""Calls on one connection, whose other end is the test's."""

from __future__ import annotations

import random
from typing import Any

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import Frame, data, frames, headers, message, reset, settings, window
from twistedetcd.client.connection import PING_SECONDS_MIN, Connection
from twistedetcd.client.retry import UnansweredError, UnsentError
from twistedetcd.errors import Code, EmptyKeyError, EtcdError
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest, RangeResponse, WatchRequest, WatchResponse
from twistedetcd.protocols.http2.framing import (
    ACK,
    CONTROL_REPLIES_MAX,
    DATA,
    DEFAULT_WINDOW,
    END_STREAM,
    GOAWAY,
    HEADERS,
    PING,
    PREFACE,
    PUSH_PROMISE,
    RST_STREAM,
    STREAM_WINDOW,
    WINDOW_UPDATE,
    frame,
)
from twistedetcd.protocols.http2.keepalive import KeepalivePolicy

RANGE, PUT, WATCH = "/etcdserverpb.KV/Range", "/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"
SILENCE_SECONDS = 6.0
BYTES_MAX = 4 << 20
HEAD = [(b":status", b"200"), (b"content-type", b"application/grpc")]


def trailers(stream: int, status: bytes = b"0", text: bytes = b"") -> bytes:
    """The end of an answer."""
    return headers(stream, [(b"grpc-status", status), (b"grpc-message", text)], True)


def answer(stream: int, *responses: Any) -> bytes:
    """A whole answer of a server."""
    body = b"".join(message(response.SerializeToString()) for response in responses)
    return headers(stream, HEAD) + data(stream, body, end=False) + trailers(stream)


def goaway(last: int, reason: bytes = b"") -> bytes:
    """The server begins to end the connection."""
    return frame(GOAWAY, 0, 0, last.to_bytes(4, "big") + bytes(4) + reason)


class ConnectionCase(SynchronousTestCase):
    """A connection that has just been made."""

    scheme = "http"
    greeting = settings()

    def setUp(self) -> None:
        self.clock = Clock()
        policy = KeepalivePolicy(interval_seconds=PING_SECONDS_MIN, timeout_seconds=SILENCE_SECONDS)
        self.connection = Connection(self.clock, "10.0.0.1:2379", self.scheme, policy, BYTES_MAX)
        self.transport = StringTransport()
        self.connection.makeConnection(self.transport)
        self.assertTrue(self.transport.value().startswith(PREFACE))
        self.assertNoResult(self.connection.ready)
        self.connection.dataReceived(self.greeting)
        self.transport.clear()

    def tearDown(self) -> None:
        self.connection.close()
        self.connection.connectionLost(Failure(ConnectionDone()))
        for told in (self.connection.ready, self.connection.retired, self.connection.lost):
            self.successResultOf(told)
        self.assertEqual([], self.clock.getDelayedCalls())

    def sent(self, kind: int | None = None) -> list[Frame]:
        """What the client has sent since the last time, or the frames of one kind."""
        found = frames(self.transport.value())
        self.transport.clear()
        return [one for one in found if kind in (None, one.kind)]

    def why(self, failed: Deferred[Any], kind: type[EtcdError] = EtcdError) -> str:
        """What a call failed with, in words."""
        return str(self.failureResultOf(failed, kind).value)


class CallTests(ConnectionCase):
    """A request goes out, an answer comes back."""

    def test_answered(self) -> None:
        """Calls are answered in any order, however the bytes are cut."""
        one, other = (self.connection.call(RANGE, RangeRequest(key=key)) for key in (b"a", b"b"))
        sent = self.sent()
        self.assertEqual(
            [(HEADERS, 1), (DATA, 1), (HEADERS, 3), (DATA, 3)], [(f.kind, f.stream) for f in sent]
        )
        self.assertEqual(END_STREAM, sent[3].flags)
        self.assertEqual(RangeRequest(key=b"b"), RangeRequest.FromString(sent[3].payload[5:]))
        said = answer(3, RangeResponse(count=2)) + answer(1, RangeResponse(count=1))
        for octet in said:
            self.connection.dataReceived(bytes([octet]))
        self.assertEqual([1, 2], [self.successResultOf(call).count for call in (one, other)])

    def test_refused(self) -> None:
        """A server error maps to its class and code, and the connection stays usable."""
        refused, strange, answered = (self.connection.call(RANGE, RangeRequest()) for _ in range(3))
        text = EmptyKeyError.message.replace(" ", "%20").encode()
        self.connection.dataReceived(
            headers(1, [*HEAD, (b"grpc-status", b"3"), (b"grpc-message", text)], True)
        )
        self.assertIs(Code.INVALID_ARGUMENT, self.failureResultOf(refused, EmptyKeyError).value.code)
        self.connection.dataReceived(headers(3, HEAD) + trailers(3, b"99", b"%zz"))
        self.assertIs(Code.UNKNOWN, self.failureResultOf(strange, EtcdError).value.code)
        self.connection.dataReceived(answer(5, RangeResponse(count=1)))
        self.assertEqual(1, self.successResultOf(answered).count)

    def test_reset(self) -> None:
        """A refused stream is unsent; any other reset leaves the outcome unknown."""
        refused, cut, answered = (self.connection.call(PUT, PutRequest()) for _ in range(3))
        self.connection.dataReceived(reset(1, 7) + reset(3, 2) + answer(5, RangeResponse()) + reset(5, 0))
        self.why(refused, UnsentError)
        self.assertIn("not known", self.why(cut, UnansweredError))
        self.successResultOf(answered)

    def test_metadata(self) -> None:
        """The auth token and the timeout are sent as request headers."""
        self.connection.call(RANGE, RangeRequest(), 2.5, [(b"token", b"abc.1")]).addErrback(lambda _: None)
        [sent] = self.sent(HEADERS)
        self.assertIn(b"abc.1", sent.payload)
        self.assertIn(b"grpc-timeout\x052500m", sent.payload)

    def test_given_up(self) -> None:
        """Cancelling an RPC resets its stream, and a late response is dropped."""
        call = self.connection.call(RANGE, RangeRequest())
        call.cancel()
        self.failureResultOf(call, CancelledError)
        self.assertEqual([1], [one.stream for one in self.sent(RST_STREAM)])
        self.connection.dataReceived(answer(1, RangeResponse()))
        self.assertEqual("", self.connection.fault)

    def test_messages(self) -> None:
        """A call with one answer takes exactly one message."""
        none, several = (self.connection.call(RANGE, RangeRequest()) for _ in range(2))
        self.connection.dataReceived(answer(1) + answer(3, RangeResponse(), RangeResponse()))
        self.assertIn("0 messages", self.why(none))
        self.assertIn("2 messages", self.why(several))


class StreamTests(ConnectionCase):
    """Streaming RPCs."""

    def setUp(self) -> None:
        super().setUp()
        self.received: list[Any] = []
        self.watch = self.connection.open(WATCH, self.received.append)
        self.watch.ended.addErrback(self.received.append)
        self.watch.send(WatchRequest(), lasts=True)

    def test_messages(self) -> None:
        """Each response is told when it is there; the request is not over before that."""
        self.assertEqual([0], [one.flags for one in self.sent(DATA)])
        body = message(WatchResponse(watch_id=7).SerializeToString())
        self.connection.dataReceived(headers(1, HEAD) + data(1, body + body[:3], end=False))
        self.assertEqual([7], [one.watch_id for one in self.received])
        self.connection.dataReceived(data(1, body[3:], end=False))
        self.assertEqual([7, 7], [one.watch_id for one in self.received])

    def test_ended_while_told(self) -> None:
        """The response callback may cancel the stream, and then gets no more responses."""
        told = []

        def stop(response: Any) -> None:
            told.append(response)
            stopped.ended.cancel()

        stopped = self.connection.open(WATCH, stop)
        self.connection.dataReceived(headers(3, HEAD) + data(3, message(b"") * 2, end=False) + trailers(3))
        self.failureResultOf(stopped.ended, CancelledError)
        self.assertEqual(1, len(told))

    def test_paused(self) -> None:
        """While it is paused the server may send a window's length; then it is told of more room."""
        body = message(WatchResponse(cancel_reason="x" * 10_000).SerializeToString())
        count = STREAM_WINDOW // len(body)
        self.watch.pause()
        self.sent()
        self.connection.dataReceived(headers(1, HEAD) + data(1, body, end=False) * count)
        self.assertEqual([], [one for one in self.sent(WINDOW_UPDATE) if one.stream])
        self.watch.resume()
        [more] = self.sent(WINDOW_UPDATE)
        self.assertEqual((1, count * len(body)), (more.stream, int.from_bytes(more.payload, "big")))

    def test_answered_early(self) -> None:
        """If the answer is complete before the request, the server need not wait for the rest."""
        self.sent()
        self.connection.dataReceived(headers(1, HEAD) + trailers(1))
        self.assertEqual([None], self.received or [self.successResultOf(self.watch.ended)])
        self.assertEqual([1], [one.stream for one in self.sent(RST_STREAM)])
        self.watch.send(WatchRequest())
        self.assertEqual([], self.sent())


class WindowTests(ConnectionCase):
    """Flow control of requests."""

    def test_waits(self) -> None:
        """A request of any length waits for room, and others do not wait for it longer than they must."""
        put = PutRequest(key=b"a", value=bytes(200_000))
        calls = [self.connection.call(PUT, put).addErrback(lambda _: None) for _ in range(3)]
        sent = self.sent(DATA)
        self.assertEqual(DEFAULT_WINDOW, sum(len(one.payload) for one in sent))
        calls[2].cancel()
        self.connection.dataReceived(settings((4, 1 << 20)) + window(0, 1 << 20))
        sent += self.sent(DATA)
        for stream in (1, 3):
            body = b"".join(one.payload for one in sent if one.stream == stream)
            self.assertEqual(put, PutRequest.FromString(body[5:]))
            self.assertEqual([stream], [one.stream for one in sent if one.flags and one.stream == stream])

    def test_transport(self) -> None:
        """What the transport does not take waits, too."""
        self.connection.pauseProducing()
        call = self.connection.call(PUT, PutRequest(value=bytes(20_000)))
        self.assertEqual([], self.sent())
        self.connection.resumeProducing()
        self.assertEqual(20_000, sum(len(one.payload) for one in self.sent(DATA)) // 10_000 * 10_000)
        self.connection.dataReceived(answer(1, RangeResponse()))
        self.successResultOf(call)

    def test_transport_fills(self) -> None:
        """A transport that is full after a write gets no more of a request until it says so."""
        write = self.transport.write

        def write_and_fill(data: bytes) -> None:
            write(data)
            self.connection.pauseProducing()

        self.patch(self.transport, "write", write_and_fill)
        self.connection.dataReceived(settings((4, 1 << 23)) + window(0, 1 << 23))
        self.connection.resumeProducing()
        self.sent()
        call = self.connection.call(PUT, PutRequest(value=bytes(4 << 20)))
        lengths = []
        while sent := self.sent(DATA):
            lengths.append(sum(len(one.payload) for one in sent))
            self.connection.resumeProducing()
        self.assertGreater(len(lengths), 3)
        self.assertEqual((4 << 20) + 5 + 5, sum(lengths))
        call.addErrback(lambda _: None)

    def test_never_sent(self) -> None:
        """A request that was not sent to its end was not carried out."""
        small, large = (self.connection.call(PUT, PutRequest(value=bytes(size))) for size in (9, 200_000))
        self.connection.close()
        self.why(small, UnansweredError)
        self.why(large, UnsentError)

    def test_streams(self) -> None:
        """The server says how many calls it takes at a time."""
        self.connection.dataReceived(settings((3, 1)))
        first, second = (self.connection.call(PUT, PutRequest()) for _ in range(2))
        self.assertIn("too many concurrent streams", self.why(second, UnsentError))
        self.connection.dataReceived(answer(1, RangeResponse()))
        self.successResultOf(first)
        self.assertTrue(self.connection.has_room)


class GoawayTests(ConnectionCase):
    """A server that ends the connection in good order."""

    def test_drained(self) -> None:
        """Calls in progress go on, those that it has not looked at fail as such; there are no new ones."""
        taken, missed = (self.connection.call(PUT, PutRequest()) for _ in range(2))
        self.connection.dataReceived(goaway(1, b"graceful_stop"))
        self.successResultOf(self.connection.retired)
        self.assertIn("graceful_stop", self.why(missed, UnsentError) + self.connection.fault)
        self.assertIn("graceful_stop", self.why(self.connection.call(PUT, PutRequest()), UnsentError))
        self.assertFalse(self.transport.disconnecting)
        self.connection.dataReceived(answer(1, RangeResponse()))
        self.successResultOf(taken)
        self.assertTrue(self.transport.disconnecting)

    def test_retired(self) -> None:
        """The client can also drain a connection."""
        call = self.connection.call(PUT, PutRequest())
        self.connection.retire()
        self.assertFalse(self.transport.disconnecting)
        self.connection.dataReceived(answer(1, RangeResponse()))
        self.successResultOf(call)
        self.assertTrue(self.transport.disconnecting)


class FaultTests(ConnectionCase):
    """What a server does wrong is told in words; after a fault of the connection all calls fail."""

    def failed(self, said: bytes) -> str:
        """Why a call fails when the server says that."""
        call = self.connection.call(RANGE, RangeRequest())
        self.connection.dataReceived(said)
        self.assertTrue(self.transport.disconnecting)
        reason = self.why(call, UnansweredError)
        self.assertIn(self.why(self.connection.call(RANGE, RangeRequest()), UnsentError), reason)
        return reason

    def refused(self, said: bytes) -> str:
        """Why one call fails when the server says that, while the connection goes on."""
        call = self.connection.call(RANGE, RangeRequest())
        self.connection.dataReceived(said)
        self.assertEqual("", self.connection.fault)
        return self.why(call)

    def test_frames(self) -> None:
        """Frames that break a rule of HTTP/2."""
        for said, reason in (
            (b"\xff\xff\xff" + bytes(6), "a frame of 16777215 bytes"),
            (data(1, b"x"), "DATA before HEADERS"),
            (headers(9, HEAD), "idle stream 9"),
            (headers(1, HEAD) * 2, "trailers without END_STREAM"),
            (headers(1, HEAD[1:]), "no :status header"),
            (frame(HEADERS, 0, 1) + settings(), "interrupted"),
            (frame(HEADERS, 4, 1, b"\x80"), "index 0"),
            (frame(PUSH_PROMISE, 4, 1), "push is disabled"),
            (headers(1, HEAD) + data(1, bytes(16384), end=False) * 65, "exceeds the stream window"),
        ):
            with self.subTest(reason):
                self.setUp()
                self.assertIn(reason, self.failed(said))

    def test_too_long(self) -> None:
        """A message that is too long is refused by its prefix; the text says what helps."""
        prefix = b"\0" + (BYTES_MAX + 1).to_bytes(4, "big")
        self.assertIn("request less data", self.refused(headers(1, HEAD) + data(1, prefix, end=False)))

    def test_answers(self) -> None:
        """A malformed response fails only its own RPC."""
        for stream, (said, reason) in enumerate(
            (
                (lambda id: headers(id, HEAD) + data(id, message(b"", 1), end=False), "compressed"),
                (
                    lambda id: headers(id, HEAD) + data(id, message(b"\xff"), end=False),
                    "not a valid RangeResponse",
                ),
                (lambda id: headers(id, HEAD) + data(id, b"\0"), "without a gRPC status"),
                (lambda id: headers(id, HEAD) + data(id, b"\0", end=False) + trailers(id), "middle of a"),
                (lambda id: headers(id, [(b":status", b"404")]), "HTTP status 404 with content type none"),
                (lambda id: headers(id, [(b":status", b"200")], True), "not a gRPC response"),
            )
        ):
            with self.subTest(reason):
                self.assertIn(reason, self.refused(said(2 * stream + 1)))

    def test_application(self) -> None:
        """What an application raises ends its own call."""

        def take(response: Any) -> None:
            raise ZeroDivisionError

        call = self.connection.open(WATCH, take)
        call.send(WatchRequest(), lasts=True)
        self.connection.dataReceived(headers(1, HEAD) + data(1, message(b""), end=False))
        self.failureResultOf(call.ended, ZeroDivisionError)
        self.assertEqual("", self.connection.fault)

    def test_asks_and_does_not_listen(self) -> None:
        """Answers to pings do not pile up for a server that takes none."""
        ping = frame(PING, 0, 0, bytes(8))
        for _ in range(2):
            self.connection.resumeProducing()
            self.connection.pauseProducing()
            self.connection.dataReceived(ping * CONTROL_REPLIES_MAX)
        self.assertEqual("", self.connection.fault)
        self.connection.dataReceived(ping)
        self.assertIn("unread", self.connection.fault)


class DamagedTests(ConnectionCase):
    """A server may say anything."""

    def test_any_bytes(self) -> None:
        """However its bytes are damaged, nothing is raised, and each call has an outcome in the end."""
        said = settings((4, 100_000)) + window(0, 9) + answer(1, RangeResponse(count=1)) + reset(3)
        said += goaway(5, b"graceful_stop") + answer(5, RangeResponse(count=2)) + frame(PING, 0, 0, bytes(8))
        outcomes = set()
        for seed in range(500):
            chance = random.Random(seed)
            damaged = bytearray(said)
            for _ in range(chance.randrange(4)):
                at = chance.randrange(len(damaged))
                damaged[at : at + chance.randrange(3)] = chance.randbytes(chance.randrange(3))
            self.setUp()
            calls = [self.connection.call(RANGE, RangeRequest()) for _ in range(4)]
            while damaged:
                length = chance.randrange(1, 200)
                self.connection.dataReceived(bytes(damaged[:length]))
                del damaged[:length]
            self.tearDown()
            for call in calls:
                call.addErrback(lambda failure: failure.trap(EtcdError))
                outcomes.add(str(self.successResultOf(call)))
        self.assertGreater(len(outcomes), 3)
        self.setUp()


class StrangerTests(ConnectionCase):
    """A server that is not etcd, or expects TLS, is recognized by its first bytes."""

    greeting = b""

    def test_first_bytes(self) -> None:
        """The error describes the protocol mismatch."""
        for said, reason in (
            (
                b"HTTP/1.1 400 Bad Request\r\n",
                "does not speak HTTP/2 (it sent b'HTTP/1.1 400",
            ),
            (b"\x15\x03\x01\0\x02\x02\x16", "expects TLS"),
            (frame(PING, 0, 0, bytes(8)), "does not speak HTTP/2"),
        ):
            with self.subTest(reason):
                self.setUp()
                self.connection.dataReceived(said)
                self.successResultOf(self.connection.ready)
                self.assertIn(reason, self.connection.fault)

    def test_hung_up(self) -> None:
        """If the server closes before sending anything, the error suggests a TLS mismatch."""
        self.connection.connectionLost(Failure(ConnectionDone()))
        self.assertIn("check whether the endpoint needs https://", self.connection.fault)
        self.setUp()


class KeepaliveTests(ConnectionCase):
    """Keepalive pings."""

    def test_answers(self) -> None:
        """The connection stays open while the server acknowledges pings."""
        call = self.connection.call(RANGE, RangeRequest())
        for _ in range(3):
            self.sent()
            self.clock.advance(PING_SECONDS_MIN)
            [ping] = self.sent(PING)
            self.connection.dataReceived(frame(PING, ACK, 0, ping.payload))
            self.clock.advance(SILENCE_SECONDS)
        self.assertNoResult(call)
        call.addErrback(lambda _: None)

    def test_silent(self) -> None:
        """The connection is closed if a ping times out."""
        call = self.connection.call(RANGE, RangeRequest())
        self.clock.advance(PING_SECONDS_MIN)
        self.clock.advance(SILENCE_SECONDS)
        self.assertIn("ping timed out", self.why(call, UnansweredError))

    def test_late(self) -> None:
        """An RPC timeout triggers an immediate ping, subject to the minimum ping interval."""
        late = self.connection.call(RANGE, RangeRequest(), 1.0)
        self.clock.advance(1.0)
        self.assertIs(Code.DEADLINE_EXCEEDED, self.failureResultOf(late, UnansweredError).value.code)
        self.assertEqual([PING, RST_STREAM], [one.kind for one in self.sent()[-2:]])
        self.assertTrue(self.connection.is_doubted)
        self.connection.dataReceived(frame(PING, ACK, 0, b"anybody?"))
        self.assertFalse(self.connection.is_doubted)
        self.connection.call(RANGE, RangeRequest(), 1.0).addErrback(lambda _: None)
        self.clock.advance(SILENCE_SECONDS + 1.0)
        self.assertEqual(([], ""), (self.sent(PING), self.connection.fault))

    def test_frozen(self) -> None:
        """If the ping after an RPC timeout also times out, even an idle connection is closed."""
        self.connection.call(RANGE, RangeRequest(), 1.0).addErrback(lambda _: None)
        self.clock.advance(1.0)
        self.clock.advance(SILENCE_SECONDS)
        self.assertIn("ping timed out", self.connection.fault)

    def test_rounded(self) -> None:
        """Floating-point rounding of a keepalive deadline does not cause an endless loop."""
        for begun in (0.1, 0.7, 1.1, 49.19, 1e6 + 0.3):
            self.clock.advance(begun)
            call = self.connection.open(RANGE, list)
            call.send(RangeRequest(key=b"a"))
            self.clock.advance(5.0)
            call.ended.cancel()
            self.failureResultOf(call.ended, CancelledError)

    def test_idle(self) -> None:
        """Without a call there are no pings: etcd would hang up."""
        self.clock.pump([PING_SECONDS_MIN] * 5)
        self.assertEqual([], self.sent(PING))
