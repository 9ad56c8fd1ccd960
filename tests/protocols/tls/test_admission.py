"""No data is delivered until the asynchronous certificate check has finished."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory
from twisted.protocols.tls import TLSMemoryBIOFactory

from tests.protocols.tls.handshake import Side, TLSHarness
from tests.protocols.tls.support import TLSCase
from twistedetcd.protocols.tls.admission import CertificateCheckFactory
from twistedetcd.protocols.tls.certificates import describe_certificate
from twistedetcd.protocols.tls.fields import Certificate


class AdmissionTests(TLSCase):
    """Each client sends data immediately, while its certificate check is pending."""

    def setUp(self) -> None:
        super().setUp()
        self.checks: list[tuple[str, Deferred[str]]] = []
        self.reported: list[tuple[str, str]] = []
        self.harness = TLSHarness(self.server())
        self.admit()

    def admit(self, closes_on_failed_check: bool = True) -> None:
        """Insert the certificate check between TLS and the application."""
        inner = Factory.forProtocol(self.side)
        self.harness.port.wrappedFactory = CertificateCheckFactory(
            inner,
            self.check,
            lambda *report: self.reported.append(report),
            self.harness.clock,
            closes_on_failed_check,
        )

    def side(self) -> Side:
        self.inner = Side()
        return self.inner

    def check(self, certificate: Certificate, host: str) -> Deferred[str]:
        self.checks.append((describe_certificate(certificate), Deferred()))
        return self.checks[-1][1]

    def dial(self) -> Side:
        """Connect a client that sends a greeting."""
        dialed = TLSMemoryBIOFactory(
            self.client().creator("localhost"), True, Factory.forProtocol(Side), self.harness.clock
        )
        dialer: Any = dialed.buildProtocol(None)
        self.harness.connect_protocol(dialer)
        dialer = dialer.wrappedProtocol
        transport: Any = dialer.transport
        transport.write(b"hello")
        self.pump()
        assert isinstance(dialer, Side)
        return dialer

    def pump(self) -> None:
        """Deliver the data in flight."""
        self.harness.flush()

    def finish_check(self, reason: str) -> None:
        """Complete the latest check, with the reason for rejection or an empty string."""
        self.checks[-1][1].callback(reason)
        self.pump()

    def test_data_received_during_the_certificate_check_is_delivered_afterwards_in_order(self) -> None:
        dialer = self.dial()
        self.assertEqual(("CN=client", b""), (self.checks[0][0], self.inner.received))
        self.finish_check("")
        transport: Any = dialer.transport
        transport.write(b", you")
        self.pump()
        self.assertEqual((b"hello, you", []), (self.inner.received, self.reported))
        self.assertIsNone(dialer.lost)

    def test_rejected_peer_is_closed_and_reported_once_without_delivering_data(self) -> None:
        for _ in range(2):
            dialer = self.dial()
            self.finish_check("x")
            self.assertIsNotNone(dialer.lost)
            self.assertIsNotNone(self.inner.lost)
            self.assertEqual(b"", self.inner.received)
        self.assertEqual(["x"], [reason for _, reason in self.reported])

    def test_non_strict_mode_reports_a_failed_certificate_check_but_keeps_the_connection(self) -> None:
        self.admit(closes_on_failed_check=False)
        dialer = self.dial()
        self.finish_check("x")
        self.assertEqual(b"hello", self.inner.received)
        self.assertIsNone(dialer.lost)
        self.assertEqual(1, len(self.reported))

    def test_exception_in_the_check_closes_the_connection(self) -> None:
        dialer = self.dial()
        self.checks[0][1].errback(ZeroDivisionError())
        self.pump()
        self.assertEqual(1, len(self.flushLoggedErrors(ZeroDivisionError)))
        self.assertIsNotNone(dialer.lost)

    def test_check_result_after_the_connection_is_lost_is_ignored(self) -> None:
        dialer = self.dial()
        transport: Any = dialer.transport
        transport.abortConnection()
        self.pump()
        self.finish_check("x")
        self.assertEqual((b"", []), (self.inner.received, self.reported))

    def test_connection_without_a_client_certificate_skips_the_certificate_check(self) -> None:
        self.harness = TLSHarness(self.server(trusted_ca_file=""))
        self.admit()
        self.dial()
        self.assertEqual((b"hello", []), (self.inner.received, self.checks))
