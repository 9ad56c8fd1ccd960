"""Which web pages may use a member's pages."""

from __future__ import annotations

from tests.api.http.test_routes import HTTPCase
from twistedetcd.api.http.cors import OriginPolicy
from twistedetcd.api.http.routes import site


class VisitorsTests(HTTPCase):
    """A member that some origins may use, under some names."""

    def setUp(self) -> None:
        super().setUp()
        self.site.doStop()
        visitors = OriginPolicy(["https://a.example:443"], ["etcd.local", "::1"])
        self.site = site(self.running.member, self.running.clock, visitors=visitors)
        self.site.doStart()

    def head(self, *headers: str) -> bytes:
        """That of the answer to a request with these headers."""
        protocol, transport = self.connect()
        protocol.dataReceived("\r\n".join(["GET /version HTTP/1.1", *headers, "", ""]).encode())
        return transport.value().partition(b"\r\n\r\n")[0]

    def test_names(self) -> None:
        """A name that is not in the list is refused, whatever the port; without TLS that is."""
        for host in ("etcd.local", "ETCD.local:2379", "[::1]:2379"):
            self.assertIn(b" 200 ", self.head(f"Host: {host}"), host)
        for host in ("evil.example", "etcd.local.evil.example:2379", "[::2]:2379"):
            refused = self.head(f"Host: {host}", "Origin: https://a.example:443")
            self.assertIn(b" 421 ", refused, host)
            self.assertNotIn(b"Access-Control", refused)

    def test_origins(self) -> None:
        """Only pages of the origins in the list may read what is answered."""
        host = "Host: etcd.local"
        allowed = b"Access-Control-Allow-Origin: https://a.example:443"
        self.assertIn(allowed, self.head(host, "Origin: https://a.example:443"))
        self.assertNotIn(b"Access-Control", self.head(host, "Origin: https://b.example:443"))
        self.assertNotIn(b"Access-Control", self.head(host))
