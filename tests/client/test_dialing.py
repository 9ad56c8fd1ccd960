"""From an endpoint to a connection."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone, ConnectionRefusedError
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from tests.protocols.client import settings
from tests.sockets.test_resolver import Reactor, getaddrinfo
from twistedetcd.client import dialing
from twistedetcd.client.connection import Connection
from twistedetcd.client.dialing import Dialer, Target, parse_any_endpoint, parse_endpoint
from twistedetcd.client.retry import UnsentError
from twistedetcd.protocols.http2.framing import PREFACE
from twistedetcd.protocols.tls.contexts import TLSFileError, TLSOptions
from twistedetcd.sockets.resolver import HostResolver

HANDSHAKE = b"\x16"  # the first byte of TLS
ANY = TLSOptions(cert_file="", key_file="", protocols=(b"h2",))


class Socket(StringTransport):
    """A transport that TLS can wrap."""

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Nothing is delayed."""


class EndpointTests(SynchronousTestCase):
    """Endpoint parsing."""

    def test_read(self) -> None:
        """A host and a port, with http, https or neither in front."""
        self.assertEqual(Target("", "a", 2379), parse_endpoint(" a:2379"))
        self.assertEqual(Target("https", "::1", 1), parse_endpoint("https://[::1]:1/"))

    def test_refused(self) -> None:
        """Malformed endpoints are rejected."""
        for text in ("", "a", "a:", ":1", "[]:1", "a:65536", "a:-1", "a:²", "unix://a:1", "http://a:1/b"):
            self.assertRaises(ValueError, parse_endpoint, text)

    def test_sockets(self) -> None:
        """Channels take paths of Unix sockets, too."""
        self.assertEqual(Target("unix", "/run/etcd", 0), parse_any_endpoint("unix:///run/etcd"))
        self.assertEqual(Target("unixs", "a:1", 0), parse_any_endpoint("unixs://a:1"))
        self.assertEqual(Target("", "a", 2379), parse_any_endpoint("a:2379"))
        self.assertRaises(ValueError, parse_any_endpoint, "unix://")


class DialerTests(SynchronousTestCase):
    """Connections are made in memory."""

    def setUp(self) -> None:
        self.reactor: Any = Reactor()
        self.patch(
            dialing, "HostResolver", lambda reactor: HostResolver(reactor, getaddrinfo, lambda work: work())
        )

    def dial(self, target: Target, tls: TLSOptions | None = None) -> Deferred[Connection]:
        return Deferred.fromCoroutine(Dialer(self.reactor, tls, dial_seconds=2.0).connect(target))

    def met(self, target: Target, tls: TLSOptions | None = None) -> bytes:
        """The first that a server hears."""
        dialing = self.dial(target, tls)
        host, port, factory, *_ = self.reactor.tcpClients.pop()
        self.assertEqual(("10.0.0.6", target.port), (host, port))
        transport = Socket()
        protocol = factory.buildProtocol(None)
        protocol.makeConnection(transport)
        self.assertNoResult(dialing)
        heard: bytes = transport.value()
        if heard.startswith(PREFACE):
            protocol.dataReceived(settings())
            self.successResultOf(dialing).close()
        else:
            dialing.addErrback(lambda _: None).cancel()
        self.assertTrue(transport.disconnecting)
        return heard

    def test_scheme(self) -> None:
        """An endpoint says whether it has TLS; if it does not, the options do."""
        for scheme, tls, is_secure in (
            ("", None, False),
            ("", ANY, True),
            ("http", ANY, False),
            ("https", None, True),
        ):
            expected = HANDSHAKE if is_secure else PREFACE
            self.assertTrue(self.met(Target(scheme, "m6", 2379), tls).startswith(expected), (scheme, tls))

    def test_refused(self) -> None:
        """A refused connection or an unknown host fails with `UnsentError`."""
        dialing = self.dial(Target("", "m6", 2379))
        self.reactor.tcpClients[0][2].clientConnectionFailed(None, Failure(ConnectionRefusedError()))
        self.reactor.advance(1.0)
        self.assertIn("refused", str(self.failureResultOf(dialing, UnsentError).value))
        self.assertIn("not known", str(self.failureResultOf(self.dial(Target("", "z", 1)), UnsentError)))

    def test_silent(self) -> None:
        """A connection attempt times out."""
        dialing = self.dial(Target("", "m6", 2379))
        self.reactor.advance(2.0)
        self.assertIn("within 2 s", str(self.failureResultOf(dialing, UnsentError).value))

    def test_socket(self) -> None:
        """A Unix socket is dialed at its path."""
        self.dial(Target("unix", "/run/etcd", 0)).addErrback(lambda _: None)
        self.assertEqual("/run/etcd", self.reactor.unixClients[0][0])
        self.reactor.advance(2.0)

    def test_no_etcd(self) -> None:
        """Dialing fails if the server does not speak HTTP/2 or sends nothing before the timeout."""
        for said, reason in ((b"220 smtp ready\r\n", "check that the endpoint is etcd"), (b"", "within 2 s")):
            dialing = self.dial(Target("", "m6", 2379))
            transport = Socket()
            protocol = self.reactor.tcpClients.pop()[2].buildProtocol(None)
            protocol.makeConnection(transport)
            if said:
                protocol.dataReceived(said)
            else:
                self.reactor.advance(2.0)
            self.assertNoResult(dialing)  # before nothing is left of it
            protocol.connectionLost(Failure(ConnectionDone()))
            self.assertIn(reason, str(self.failureResultOf(dialing, UnsentError).value))
            self.assertTrue(transport.disconnecting)
        self.assertEqual([], self.reactor.getDelayedCalls())

    def test_files(self) -> None:
        """Unreadable TLS files are reported before any connection is attempted."""
        options = TLSOptions(cert_file="", key_file="", trusted_ca_file="/nowhere")
        self.assertRaises(TLSFileError, Dialer, self.reactor, options)
