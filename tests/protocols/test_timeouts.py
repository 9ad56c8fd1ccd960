"""An idle connection costs nothing: it is looked at when something is due there, and not before."""

from __future__ import annotations

from collections import Counter
from typing import Any

from twisted.internet.error import ConnectionAborted
from twisted.python.failure import Failure

from tests.protocols.client import data, headers, message, request
from tests.protocols.portcase import STREAM, WAIT, Case
from twistedetcd.errors import Code
from twistedetcd.protocols.connection import GRPCProtocol
from twistedetcd.protocols.http2.framing import PING, frame
from twistedetcd.protocols.http2.keepalive import KeepalivePolicy
from twistedetcd.protocols.timeouts import ROUND_SECONDS

SETTLED_SECONDS = 3 * ROUND_SECONDS
"""After something happened, a connection is looked at for no longer."""


class RoundsTests(Case):
    """Looks are counted by connection."""

    def setUp(self) -> None:
        super().setUp()
        self.factory.keepalive = KeepalivePolicy(interval_seconds=1000.0, timeout_seconds=20.0)
        self.looks = looks = Counter[GRPCProtocol]()
        expire = GRPCProtocol.expire

        def counted(connection: GRPCProtocol, now: float) -> float | None:
            looks[connection] += 1
            return expire(connection, now)

        self.patch(GRPCProtocol, "expire", counted)

    def wait(self, seconds: float) -> int:
        """Let time pass; returns how many looks that took."""
        before = self.looks.total()
        self.clock.pump([ROUND_SECONDS] * round(seconds / ROUND_SECONDS))
        return self.looks.total() - before

    def test_idle(self) -> None:
        """Connections without calls are not looked at until it is time to ask whether anybody is there."""
        clients = [self.connect() for _ in range(20)]
        self.wait(SETTLED_SECONDS)
        self.assertEqual(0, self.wait(990.0))
        self.assertGreaterEqual(self.wait(11.0), 20)
        for _, transport in clients:
            self.assertEqual([PING], [one.kind for one in self.answers(transport).others])

    def test_idle_streams(self) -> None:
        """A stream on which nothing is said costs nothing either."""
        client, _ = self.connect()
        client.dataReceived(headers(1, request(STREAM)) + data(1, message(b"watch"), end=False))
        self.wait(SETTLED_SECONDS)
        self.assertEqual(0, self.wait(500.0))

    def test_deadline(self) -> None:
        """A call that waits is looked at when its deadline comes, and ends then."""
        client, transport = self.connect()
        client.dataReceived(headers(1, request(WAIT, (b"grpc-timeout", b"100S"))) + data(1, message(b"")))
        self.wait(SETTLED_SECONDS)
        self.assertEqual(0, self.wait(99.0))
        self.wait(1.0)
        self.assertEqual(Code.DEADLINE_EXCEEDED, self.answers(transport)[1].status[0])

    def test_earlier_deadline(self) -> None:
        """A call whose deadline is earlier than all that was due before ends in time."""
        client, transport = self.connect()
        self.wait(500.0)
        client.dataReceived(headers(1, request(WAIT, (b"grpc-timeout", b"2S"))) + data(1, message(b"")))
        self.wait(2.0 + ROUND_SECONDS)
        self.assertEqual(Code.DEADLINE_EXCEEDED, self.answers(transport)[1].status[0])

    def test_unread(self) -> None:
        """While a client does not read what it is sent, it is looked at in every round."""
        client, transport = self.connect()
        client.dataReceived(headers(1, request(STREAM)))
        self.wait(SETTLED_SECONDS)
        producer: Any = transport.producer
        producer.pauseProducing()
        self.assertEqual(0, self.wait(5.0))
        self.listeners[0].call.send(bytes(1000))
        self.assertEqual(50, self.wait(5.0))
        producer.resumeProducing()
        self.wait(SETTLED_SECONDS)
        self.assertEqual(0, self.wait(5.0))

    def test_unfinished(self) -> None:
        """A frame that does not end is waited for, and for no longer than before."""
        client, transport = self.connect()
        self.wait(100.0)
        client.dataReceived(frame(PING, 0, 0, bytes(8))[:-1])
        self.wait(60.0)
        self.assertTrue(transport.disconnecting)

    def test_after_a_long_time(self) -> None:
        """Whatever became due while no round came about is looked at in the next one."""
        client, transport = self.connect()
        self.wait(SETTLED_SECONDS)
        self.clock.advance(1e7)
        self.assertEqual([PING], [one.kind for one in self.answers(transport).others])
        client.connectionLost()
        self.assertEqual({}, self.factory._rounds._resting)

    def test_lost_meanwhile(self) -> None:
        """A connection that is lost while it is looked at is not kept."""
        client, transport = self.connect()
        transport.abortConnection = lambda: client.connectionLost(Failure(ConnectionAborted()))
        self.wait(1021.0)
        self.assertEqual({}, self.factory.connections)
        self.assertEqual(({}, {}), (self.factory._rounds.awake, self.factory._rounds._resting))
        self.assertEqual(0, self.wait(10.0))
