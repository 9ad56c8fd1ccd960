"""Base class for tests of TLS settings."""

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.certificates import Authority
from tests.protocols.tls.handshake import Side, TLSHarness
from twistedetcd.protocols.tls.contexts import ClientTLS, ServerTLS, TLSOptions


class TLSCase(SynchronousTestCase):
    """A CA, a server that requires client certificates from it, and a client that has one."""

    def setUp(self) -> None:
        self.authority = Authority(self.mktemp())
        self.server_files = self.authority.issue("server", ["localhost", "127.0.0.1", "*.example.com"])
        self.client_files = self.authority.issue("client")

    def server(self, **options: Any) -> ServerTLS:
        """Build the server's TLS configuration."""
        cert_file, key_file = self.server_files
        given = {"trusted_ca_file": self.authority.ca_file, **options}
        return ServerTLS(TLSOptions(**{"cert_file": cert_file, "key_file": key_file, **given}))

    def client(self, files: tuple[str, str] | None = None, **options: Any) -> ClientTLS:
        """Build the client's TLS configuration."""
        cert_file, key_file = files or self.client_files
        given = {"trusted_ca_file": self.authority.ca_file, **options}
        return ClientTLS(TLSOptions(**{"cert_file": cert_file, "key_file": key_file, **given}))

    def dialer(self, crl_file: str) -> ClientTLS:
        """Build the configuration with which a member dials its peers."""
        return ClientTLS(self.client(crl_file=crl_file).options, checks_revocation=True)

    def assert_connected(self, sides: tuple[Side, Side]) -> None:
        """Assert that the handshake succeeded on both sides."""
        for side in sides:
            self.assertIsNone(side.lost, side.lost)
            self.assertTrue(side.connection.handshake_completed)

    def assert_client_rejected(self, reason: str, client: ClientTLS, **options: Any) -> None:
        """Assert that the server rejects the client during the handshake, for this reason."""
        harness = TLSHarness(self.server(**options))
        server, _ = harness.connect_client(client)
        self.assertEqual(reason, server.reason)
        self.assertEqual(reason, server.refused)
        self.assertEqual([reason], [reported for _, reported in harness.failures])
        self.assertFalse(server.handshake_completed)

    def assert_server_rejected(self, reason: str, client: ClientTLS, host: str = "localhost") -> None:
        """Assert that the client rejects the server for this reason."""
        _, dialer = TLSHarness(self.server()).connect_client(client, host)
        self.assertEqual(reason, dialer.reason)
        self.assertFalse(dialer.handshake_completed)
