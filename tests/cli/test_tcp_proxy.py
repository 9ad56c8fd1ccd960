"""The port that leads to the members."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted.internet import reactor as installed_reactor
from twisted.internet import ssl
from twisted.internet.defer import Deferred, inlineCallbacks
from twisted.internet.endpoints import TCP4ClientEndpoint
from twisted.internet.protocol import Factory, Protocol
from twisted.names import dns
from twisted.protocols.wire import Echo
from twisted.trial.unittest import SynchronousTestCase, TestCase

from tests.certificates import Authority
from tests.interop.servers import free_ports
from tests.sockets.test_discovery import Zone, service
from twistedetcd.cli.tcp_proxy import GatewayService, Members, parse_gateway
from twistedetcd.errors import UsageError
from twistedetcd.sockets.discovery import Listed

reactor: Any = installed_reactor


class ParsingTests(SynchronousTestCase):
    """etcd's flags."""

    def test_parsed(self) -> None:
        """Defaults are etcd's; members may have a scheme."""
        config = parse_gateway(["start"])
        self.assertEqual(([Listed("", "127.0.0.1", 2379)], ("127.0.0.1", 23790), 60.0), config[:3])
        self.assertEqual(("", "", False, ""), config[3:])
        config = parse_gateway(["start", "--endpoints=http://a:1,[::1]:2", "--retry-delay", "5s"])
        self.assertEqual([("http", "a", 1), ("", "::1", 2)], [member[:3] for member in config.members])
        self.assertEqual(5.0, config.retry_seconds)

    def test_flag_positions(self) -> None:
        """Flags may precede ``start``, and may have one hyphen."""
        for words in (["--retry-delay", "5s", "start"], ["start", "-retry-delay=5s"]):
            self.assertEqual(5.0, parse_gateway(words).retry_seconds)

    def test_discovery(self) -> None:
        """A switch needs no value, and takes one only behind an equals sign."""
        for word, takes_all in (("--insecure-discovery", True), ("--insecure-discovery=false", False)):
            config = parse_gateway(["start", word, "--discovery-srv", "a.b", "--trusted-ca-file=c"])
            self.assertEqual(("a.b", "", takes_all, "c"), config[3:])

    def test_refused(self) -> None:
        """What cannot be read is refused."""
        for words in ([], ["stop"], ["start", "--x=1"], ["start", "--endpoints=a"], ["start", "--endpoints"]):
            self.assertRaises(UsageError, parse_gateway, words)


class MembersTests(SynchronousTestCase):
    """Whose turn it is."""

    def setUp(self) -> None:
        self.now = 0.0
        self.drawn: list[int] = []

    def members(self, *ranks: tuple[int, int]) -> Members:
        """Members by their priorities and weights."""
        listed = [Listed("", "a", 1, priority, weight) for priority, weight in ranks]
        return Members(listed, [], lambda: self.now, 60.0, lambda total: self.drawn.pop(0) % total)

    def test_in_turn(self) -> None:
        """Each comes first in turn; one that was not reached comes last until its rest is over."""
        members = self.members((0, 0), (0, 0), (0, 0))
        self.assertEqual([[0, 1, 2], [1, 2, 0], [2, 0, 1]], [members.in_turn() for _ in range(3)])
        members._avoid_until[0] = 60.0
        self.assertEqual([1, 2, 0], members.in_turn())
        self.now = 61.0
        members.in_turn()
        members.in_turn()
        self.assertEqual([0, 1, 2], members.in_turn())

    def test_priority(self) -> None:
        """Those of a higher number are for when nobody else is reached."""
        members = self.members((2, 0), (1, 0), (1, 0))
        self.assertEqual([[1, 2, 0], [1, 2, 0], [2, 1, 0]], [members.in_turn() for _ in range(3)])
        members._avoid_until |= {1: 60.0, 2: 60.0}
        self.assertEqual([0, 1, 2], members.in_turn())

    def test_weight(self) -> None:
        """Of one priority, each gets its share."""
        members = self.members((1, 1), (1, 3), (2, 9))
        self.drawn = list(range(4))
        firsts = []
        for _ in range(4):
            members._next = 0
            firsts.append(members.in_turn()[0])
        self.assertEqual([0, 1, 1, 1], firsts)


class _Client(Protocol):
    def __init__(self) -> None:
        self.data = b""
        self.heard: Deferred[None] = Deferred()
        self.lost: Deferred[None] = Deferred()

    def dataReceived(self, data: bytes) -> None:
        self.data += data
        if len(self.data) >= 1_000_000 and not self.heard.called:
            self.heard.callback(None)

    def connectionLost(self, reason: Any = None) -> None:
        self.lost.callback(None)


class GatewayCase(TestCase):
    """Gateways on this machine."""

    timeout = 60

    def setUp(self) -> None:
        self.accepted: list[Any] = []
        self.fatal: list[None] = []

    def listen(self, files: Sequence[str] = ()) -> int:
        """A member that says what it hears, perhaps with TLS; returns its port."""
        accepted = self.accepted

        class Member(Echo):
            def connectionMade(self) -> None:
                accepted.append(self)

        factory = Factory.forProtocol(Member)
        if files:
            cert_file, key_file = files
            context = ssl.DefaultOpenSSLContextFactory(key_file, cert_file)
            port = reactor.listenSSL(0, factory, context, interface="127.0.0.1")
        else:
            port = reactor.listenTCP(0, factory, interface="127.0.0.1")
        self.addCleanup(port.stopListening)
        number: int = port.getHost().port
        return number

    def start(self, *flags: str, records: dict[bytes, Any] | None = None) -> GatewayService:
        """A gateway that has started, or cannot."""
        config = parse_gateway(["start", *flags])
        gateway = GatewayService(config, reactor, lambda: self.fatal.append(None), Zone(records or {}))
        gateway.startService()
        self.addCleanup(gateway.stopService)
        return gateway


class ForwardingTests(GatewayCase):
    """Bytes go there and back."""

    @inlineCallbacks
    def test_forwarded(self) -> Any:
        """The first member is not there, so a client gets the second; it hears when that hangs up."""
        nobody, listen = free_ports(2)
        members = f"--endpoints=127.0.0.1:{nobody},127.0.0.1:{self.listen()}"
        yield self.start(members, f"--listen-addr=127.0.0.1:{listen}").starting
        client = yield TCP4ClientEndpoint(reactor, "127.0.0.1", listen).connect(Factory.forProtocol(_Client))
        client.transport.write(b"x" * 1_000_000)
        yield client.heard
        self.assertEqual(1_000_000, len(client.data))
        self.accepted[0].transport.loseConnection()
        yield client.lost

    @inlineCallbacks
    def test_cannot_start(self) -> Any:
        """A port that is taken ends it, and so does a member that is the gateway itself."""
        taken = self.listen()
        for endpoint in (f"127.0.0.1:{taken}", "127.0.0.1:1"):
            yield self.start(f"--listen-addr=127.0.0.1:{taken}", f"--endpoints={endpoint}").starting
        self.assertEqual(2, len(self.fatal))


class DiscoveryTests(GatewayCase):
    """Members by the SRV records of example.com."""

    def setUp(self) -> None:
        super().setUp()
        authority = Authority(self.mktemp())
        self.ca_file = authority.ca_file
        self.good = self.listen(authority.issue("good", ["example.com"]))
        self.bad = self.listen(authority.issue("bad", ["localhost"]))
        self.plain = self.listen()
        [self.nobody] = free_ports(1)
        self.records: dict[bytes, Any] = {
            b"_etcd-client-ssl._tcp.example.com": self.services(self.good, self.bad, self.nobody),
            b"_etcd-client._tcp.example.com": self.services(self.plain),
        }

    def services(self, *ports: int) -> list[dns.Record_SRV]:
        return service(*(f"localhost:{port}" for port in ports))

    @inlineCallbacks
    def found(self, *flags: str) -> Any:
        """The ports of the members that a gateway connects to."""
        [listen] = free_ports(1)
        flags = ("--discovery-srv=example.com", f"--listen-addr=127.0.0.1:{listen}", *flags)
        gateway = self.start(*flags, records=self.records)
        yield gateway.starting
        self.assertEqual([], self.fatal)
        port: Any = gateway._port
        return {member.port for member in port.factory._members._listed}

    @inlineCallbacks
    def test_found(self) -> Any:
        """Only records that stand for TLS count, and members that are there; or else all."""
        found = yield self.found()
        self.assertEqual({self.good, self.bad}, found)
        found = yield self.found("--insecure-discovery")
        self.assertEqual({self.good, self.bad, self.nobody, self.plain}, found)

    @inlineCallbacks
    def test_trusted(self) -> Any:
        """With authorities, a member must have a certificate of theirs, for the domain."""
        found = yield self.found(f"--trusted-ca-file={self.ca_file}")
        self.assertEqual({self.good}, found)

    @inlineCallbacks
    def test_named(self) -> Any:
        """A further word is part of the names; without any member of use, the endpoints count."""
        self.records[b"_etcd-client-blue._tcp.example.com"] = self.services(self.plain)
        found = yield self.found("--discovery-srv-name=blue", "--insecure-discovery")
        self.assertEqual({self.plain}, found)
        found = yield self.found("--discovery-srv-name=blue", "--endpoints=127.0.0.1:1")
        self.assertEqual({1}, found)

    @inlineCallbacks
    def test_nobody(self) -> Any:
        """A domain without any record ends it; so does a file that cannot be read."""
        yield self.start("--discovery-srv=example.com").starting
        flags = ("--discovery-srv=example.com", "--trusted-ca-file=/nowhere")
        yield self.start(*flags, records=self.records).starting
        self.assertEqual(2, len(self.fatal))

    @inlineCallbacks
    def test_stopped(self) -> Any:
        """Who is stopped while it looks members up does not listen afterwards, nor is that a failure."""
        silent = Zone({})
        silent.lookupService = lambda name, timeout: Deferred()
        gateway = GatewayService(parse_gateway(["start", "--discovery-srv=a.b"]), reactor, self.fail, silent)
        gateway.startService()
        yield gateway.stopService()
        yield gateway.starting
        self.assertIsNone(gateway._port)
