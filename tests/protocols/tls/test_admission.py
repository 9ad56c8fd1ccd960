"""No data is delivered until the asynchronous certificate check has finished."""

from typing import Any
from unittest.mock import Mock

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory
from twisted.protocols.tls import TLSMemoryBIOFactory

from tests.logs import captured_logs
from tests.protocols.tls.handshake import Side, TLSHarness
from tests.protocols.tls.support import TLSCase
from twistedetcd.peers.limits import (
    CONNECT_TIMEOUT_SECONDS,
    HANDSHAKE_TIMEOUT_SECONDS,
    RECONNECT_DELAY_SECONDS_MAX,
)
from twistedetcd.peers.port import PeerPortFactory
from twistedetcd.protocols.tls.admission import LATE_ADMISSION_SECONDS, CertificateCheckFactory
from twistedetcd.protocols.tls.certificates import describe_certificate
from twistedetcd.protocols.tls.fields import Certificate
from twistedetcd.util.log_limit import LogLimiter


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

    def build_dialer(self) -> Any:
        dialed = TLSMemoryBIOFactory(
            self.client().creator("localhost"), True, Factory.forProtocol(Side), self.harness.clock
        )
        return dialed.buildProtocol(None)

    def dial(self) -> Side:
        """Connect a client that sends a greeting."""
        dialer = self.build_dialer()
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

    def finish_check_late(self, reason: str) -> None:
        """Connect a client, and complete its check only after the connection is lost."""
        transport: Any = self.dial().transport
        transport.abortConnection()
        self.pump()
        self.finish_check(reason)
        self.assertEqual(b"", self.inner.received)

    def is_admitted_at_once(self) -> bool:
        self.dial()
        return self.inner.received == b"hello"

    def test_late_success_admits_all_connections_of_a_peer_that_retries_slowly(self) -> None:
        self.finish_check_late("")
        self.harness.clock.advance(
            HANDSHAKE_TIMEOUT_SECONDS + RECONNECT_DELAY_SECONDS_MAX + CONNECT_TIMEOUT_SECONDS
        )
        for _ in range(2):
            self.assertTrue(self.is_admitted_at_once())
        self.assertEqual(1, len(self.checks))

    def test_late_success_expires_even_if_it_is_used(self) -> None:
        self.finish_check_late("")
        self.harness.clock.advance(LATE_ADMISSION_SECONDS - 1)
        self.assertTrue(self.is_admitted_at_once())
        self.harness.clock.advance(1)
        self.assertFalse(self.is_admitted_at_once())

    def test_late_success_admits_no_other_address(self) -> None:
        self.finish_check_late("")
        self.harness.client_host = "10.0.0.2"
        self.assertFalse(self.is_admitted_at_once())

    def test_late_success_admits_no_other_certificate(self) -> None:
        self.finish_check_late("")
        self.client_files = self.authority.issue("other")
        self.assertFalse(self.is_admitted_at_once())

    def test_late_success_does_not_admit_a_certificate_that_was_revoked_since(self) -> None:
        self.harness = TLSHarness(self.server(crl_file=self.authority.crl_file()))
        self.admit()
        self.finish_check_late("")
        self.authority.revoke(self.client_files[0])
        self.authority.crl_file()
        self.harness.connect_protocol(self.build_dialer())
        self.assertIsNotNone(self.inner.lost)
        [(_, reason)] = self.harness.failures
        self.assertIn("revoked", reason)

    def test_timely_success_admits_only_its_own_connection(self) -> None:
        self.dial()
        self.finish_check("")
        self.assertFalse(self.is_admitted_at_once())

    def test_late_failure_is_reported_and_admits_no_retry(self) -> None:
        self.finish_check_late("x")
        self.assertEqual(["x"], [reason for _, reason in self.reported])
        self.assertFalse(self.is_admitted_at_once())

    def test_late_failure_in_non_strict_mode_is_reported_and_admits_the_retry(self) -> None:
        self.admit(closes_on_failed_check=False)
        self.finish_check_late("x")
        self.assertEqual(["x"], [reason for _, reason in self.reported])
        self.assertTrue(self.is_admitted_at_once())

    def test_peer_port_that_times_out_during_the_check_names_the_dns_lookup(self) -> None:
        clock = self.harness.clock
        peer_port = PeerPortFactory(clock, Mock(), None, LogLimiter(clock))
        self.harness.port.wrappedFactory.wrappedFactory = peer_port
        dialer = self.dial()
        with captured_logs() as logged:
            clock.advance(HANDSHAKE_TIMEOUT_SECONDS)
        self.pump()
        self.assertIsNotNone(dialer.lost)
        [event] = logged
        self.assertIn("DNS lookup", event["error"])

    def test_connection_without_a_client_certificate_skips_the_certificate_check(self) -> None:
        self.harness = TLSHarness(self.server(trusted_ca_file=""))
        self.admit()
        self.dial()
        self.assertEqual((b"hello", []), (self.inner.received, self.checks))
