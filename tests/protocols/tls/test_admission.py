"""admission: nothing gets through before it is known whether the other side may connect."""

from __future__ import annotations

from typing import Any

from cryptography import x509
from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory
from twisted.protocols.tls import TLSMemoryBIOFactory

from tests.protocols.tls.handshake import Room, Side
from tests.protocols.tls.test_contexts import TLSCase
from twistedetcd.protocols.tls.admission import AdmittingFactory


class AdmissionTests(TLSCase):
    """Whoever dials is asked about, and speaks at once."""

    def setUp(self) -> None:
        super().setUp()
        self.asked: list[tuple[str, Deferred[str]]] = []
        self.told: list[tuple[str, str]] = []
        self.room = Room(self.server())
        self.admit()

    def admit(self, is_strict: bool = True) -> None:
        """Put the question before whom the port leads to."""
        inner = Factory.forProtocol(self.side)
        self.room.port.wrappedFactory = AdmittingFactory(
            inner, self.ask, lambda *said: self.told.append(said), self.room.clock, is_strict
        )

    def side(self) -> Side:
        self.inner = Side()
        return self.inner

    def ask(self, certificate: x509.Certificate, host: str) -> Deferred[str]:
        self.asked.append((certificate.subject.rfc4514_string(), Deferred()))
        return self.asked[-1][1]

    def dial(self) -> Side:
        """A client that says something."""
        dialed = TLSMemoryBIOFactory(
            self.client().creator("localhost"), True, Factory.forProtocol(Side), self.room.clock
        )
        dialer: Any = dialed.buildProtocol(None)
        self.room.plug(dialer)
        dialer = dialer.wrappedProtocol
        transport: Any = dialer.transport
        transport.write(b"hello")
        self.pump()
        assert isinstance(dialer, Side)
        return dialer

    def pump(self) -> None:
        """Let what is under way arrive."""
        self.room.flush()

    def answer(self, reason: str) -> None:
        """Answer the last question."""
        self.asked[-1][1].callback(reason)
        self.pump()

    def test_admitted(self) -> None:
        """What came meanwhile comes first, once."""
        dialer = self.dial()
        self.assertEqual(("CN=client", b""), (self.asked[0][0], self.inner.received))
        self.answer("")
        transport: Any = dialer.transport
        transport.write(b", you")
        self.pump()
        self.assertEqual((b"hello, you", []), (self.inner.received, self.told))
        self.assertIsNone(dialer.lost)

    def test_refused(self) -> None:
        """Whoever may not connect is hung up on and told of once, and nothing was heard of it."""
        for _ in range(2):
            dialer = self.dial()
            self.answer("x")
            self.assertIsNotNone(dialer.lost)
            self.assertIsNotNone(self.inner.lost)
            self.assertEqual(b"", self.inner.received)
        self.assertEqual(["x"], [reason for _, reason in self.told])

    def test_told_only(self) -> None:
        """Where the rule is not strict, it is told, and all goes on."""
        self.admit(is_strict=False)
        dialer = self.dial()
        self.answer("x")
        self.assertEqual(b"hello", self.inner.received)
        self.assertIsNone(dialer.lost)
        self.assertEqual(1, len(self.told))

    def test_no_answer(self) -> None:
        """If nobody can tell, it is refused."""
        dialer = self.dial()
        self.asked[0][1].errback(ZeroDivisionError())
        self.pump()
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))
        self.assertIsNotNone(dialer.lost)

    def test_lost(self) -> None:
        """An answer that comes too late changes nothing."""
        dialer = self.dial()
        transport: Any = dialer.transport
        transport.abortConnection()
        self.pump()
        self.answer("x")
        self.assertEqual((b"", []), (self.inner.received, self.told))

    def test_without_a_certificate(self) -> None:
        """Where none is demanded, nobody is asked."""
        self.room = Room(self.server(trusted_ca_file=""))
        self.admit()
        self.dial()
        self.assertEqual((b"hello", []), (self.inner.received, self.asked))
