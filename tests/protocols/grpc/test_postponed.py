"""Reads whose large answers wait until the client has read those before them."""

from __future__ import annotations

from typing import Any

from tests.protocols.client import START, reset, settings, window
from tests.protocols.portcase import WAIT, Case, Transport
from twistedetcd.errors import Code
from twistedetcd.protocols import port
from twistedetcd.protocols.grpc import server
from twistedetcd.protocols.grpc.server import Call
from twistedetcd.protocols.http2 import sending
from twistedetcd.protocols.http2.framing import WINDOW_MAX
from twistedetcd.protocols.timeouts import ROUND_SECONDS

LARGE = 60_000
SMALL = 5000  # bytes of an answer that the client takes before it opens its windows
OPEN = settings((4, WINDOW_MAX)) + window(0, WINDOW_MAX - 65535)


class PostponedTests(Case):
    """A client leaves large answers unread, of which there is room for two, and asks for more."""

    def setUp(self) -> None:
        super().setUp()
        for module in (server, port, sending):
            self.patch(module, "WAITING_BYTES_MAX", 100_000)
        self.begun: list[int] = []

    def ask(self, count: int) -> tuple[Any, Transport]:
        """A connection with calls on the streams 1, 3 and so on, each a read."""
        protocol, transport = self.connect(START + settings((4, SMALL)))
        protocol.dataReceived(b"".join(self.call(2 * number + 1, WAIT) for number in range(count)))
        self.end_turn()
        for call in self.waiting:
            call.again = lambda call=call: self.read(call)
        return protocol, transport

    def read(self, call: Call) -> None:
        """Carry out a read."""
        self.begun.append(call.id)
        call.reply(bytes(LARGE))

    def turns(self) -> None:
        """Some turns of the reactor."""
        for _ in range(10):
            self.end_turn()

    def codes(self, transport: Transport) -> dict[int, int]:
        """How the calls that ended did."""
        return {n: answer.status[0] for n, answer in self.answers(transport).items() if answer.ended}

    def test_in_order(self) -> None:
        """Large answers are made as the client reads, in order; nothing fails, and small calls go on."""
        protocol, transport = self.ask(6)
        for call in self.waiting:
            self.read(call)
        self.turns()
        self.assertEqual([1, 3, 5, 7, 9, 11], self.begun)
        protocol.dataReceived(self.call(13))
        self.turns()
        self.assertEqual({13: 0}, self.codes(transport))
        [producer] = self.factory.connections
        self.assertLess(producer.grpc.unread_bytes(), 200_000)
        protocol.dataReceived(OPEN)
        self.turns()
        self.assertEqual([1, 3, 5, 7, 9, 11, 5, 7, 9, 11], self.begun)
        self.assertEqual(dict.fromkeys(range(1, 15, 2), 0), self.codes(transport))
        self.assertEqual([bytes(LARGE)], self.answers(transport)[11].messages)
        self.assertEqual((0, 0), (producer.grpc.unread_bytes(), producer.grpc.in_progress))

    def test_small_ones_are_not_refused(self) -> None:
        """Unread answers of reads refuse no other call, however many bytes they have."""
        protocol, transport = self.ask(3)
        for call in self.waiting:
            self.read(call)
        protocol.dataReceived(self.call(7) + self.call(9, WAIT))
        self.waiting[-1].reply(bytes(3000))
        self.turns()
        self.assertEqual({7: 0, 9: 0}, self.codes(transport))

    def test_one_after_the_other(self) -> None:
        """While a postponed read takes its time, no other one is begun."""
        protocol, transport = self.ask(4)
        slow = self.waiting[2]
        for call in self.waiting:
            self.read(call)
        slow.again = lambda: self.begun.append(slow.id)
        protocol.dataReceived(OPEN)
        self.turns()
        self.assertEqual([1, 3, 5, 7, 5], self.begun)
        slow.reply(bytes(LARGE))
        self.turns()
        self.assertEqual([1, 3, 5, 7, 5, 7], self.begun)
        self.assertEqual({1: 0, 3: 0, 5: 0, 7: 0}, self.codes(transport))

    def test_given_up(self) -> None:
        """A call that the client takes back is not carried out; a taken back answer makes room."""
        protocol, _ = self.ask(4)
        for call in self.waiting:
            self.read(call)
        protocol.dataReceived(reset(1) + reset(3) + reset(5))
        self.clock.advance(ROUND_SECONDS)
        self.turns()
        self.assertEqual([1, 3, 5, 7, 7], self.begun)
        [producer] = self.factory.connections
        self.assertEqual(({}, 0), (producer.grpc.postponed, producer.grpc.in_progress))

    def test_lost(self) -> None:
        """Nothing is carried out for a client that is gone."""
        protocol, _ = self.ask(4)
        for call in self.waiting:
            self.read(call)
        protocol.connectionLost()
        self.turns()
        self.assertEqual([1, 3, 5, 7], self.begun)

    def test_failure(self) -> None:
        """A read that raises when it is carried out again fails alone."""
        protocol, transport = self.ask(4)
        for call in self.waiting:
            self.read(call)
        self.waiting[2].again = lambda: 1 // 0
        protocol.dataReceived(OPEN)
        self.turns()
        self.errors()
        self.assertEqual({1: 0, 3: 0, 5: Code.INTERNAL, 7: 0}, self.codes(transport))

    def test_too_many(self) -> None:
        """Reads beyond a limit are refused."""
        self.patch(server, "POSTPONED_MAX", 2)
        protocol, transport = self.ask(5)
        for call in self.waiting:
            self.read(call)
        protocol.dataReceived(OPEN)
        self.turns()
        self.assertEqual({1: 0, 3: 0, 5: 0, 7: 0, 9: Code.RESOURCE_EXHAUSTED}, self.codes(transport))
