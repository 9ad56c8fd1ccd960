"""Failover between name servers, on a fake network."""

import errno
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionRefusedError, DNSLookupError
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.names import dns
from twisted.names.error import DNSNameError
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.sockets.name_servers import NameServers

FIRST, SECOND = "192.0.2.1", "2001:db8::2"
NAME = b"_etcd-server._tcp.example.com"


def response_to(query: bytes, has_record: bool = False, **fields: int) -> bytes:
    message = dns.Message(int.from_bytes(query[:2], "big"), answer=1, **fields)
    if has_record:
        message.answers = [dns.RRHeader(NAME, dns.SRV, payload=dns.Record_SRV(port=2380, target=b"m1"))]
    return message.toStr()


class Network(MemoryReactorClock):
    """A reactor that is also the transport of its one UDP port."""

    unreachable_host = ""

    def listenUDP(self, port: int, protocol: Any, interface: str = "") -> None:
        self.protocol = protocol
        protocol.makeConnection(self)

    def write(self, query: bytes, address: tuple[str, int]) -> None:
        if address[0] == self.unreachable_host:
            raise OSError(errno.ENETUNREACH, "Network is unreachable")
        self.query, self.address = query, address

    def stopListening(self) -> None:
        del self.protocol


class FailoverTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.network = Network()

    def query(self) -> Deferred[Any]:
        servers = NameServers(self.network, [(FIRST, 53), (SECOND, 53)])
        return Deferred.fromCoroutine(servers.query(dns.Query(NAME, dns.SRV), (1, 3)))

    def respond(self, host: str, **fields: Any) -> None:
        self.assertEqual((host, 53), self.network.address)
        self.network.protocol.datagramReceived(response_to(self.network.query, **fields), (host, 53))

    def respond_over_tcp(self, host: str, **fields: Any) -> None:
        dialed_host, _, factory, *_ = self.network.tcpClients.pop()
        self.assertEqual(host, dialed_host)
        protocol, transport = factory.buildProtocol(None), StringTransport()
        protocol.makeConnection(transport)
        response = response_to(transport.value()[2:], **fields)
        protocol.dataReceived(len(response).to_bytes(2, "big") + response)
        self.assertTrue(transport.disconnecting)

    def assert_second_server_decides(self, query: Deferred[Any]) -> None:
        self.respond(SECOND, has_record=True)
        self.assertEqual(1, len(self.successResultOf(query)[0]))

    def test_next_server_is_asked_after_an_error_or_a_referral(self) -> None:
        for code in (dns.ESERVER, dns.EREFUSED, dns.ENOTIMP, dns.EFORMAT, 9, dns.OK):
            query = self.query()
            self.respond(FIRST, rCode=code)
            self.assert_second_server_decides(query)

    def test_server_without_a_route_is_skipped(self) -> None:
        self.network.unreachable_host = FIRST
        self.assert_second_server_decides(self.query())

    def test_missing_name_or_record_is_final(self) -> None:
        query = self.query()
        self.respond(FIRST, rCode=dns.ENAME)
        self.failureResultOf(query, DNSNameError)
        query = self.query()
        self.respond(FIRST, recAv=1)
        self.assertEqual(([], [], []), self.successResultOf(query))

    def test_truncated_query_is_repeated_over_tcp_on_the_same_server(self) -> None:
        query = self.query()
        self.respond(FIRST, trunc=1)
        self.respond_over_tcp(FIRST, has_record=True)
        self.assertEqual(1, len(self.successResultOf(query)[0]))

    def test_next_server_is_asked_if_tcp_is_refused_or_truncated_too(self) -> None:
        query = self.query()
        self.respond(FIRST, trunc=1, has_record=True)
        self.network.tcpClients.pop()[2].clientConnectionFailed(None, Failure(ConnectionRefusedError()))
        self.assert_second_server_decides(query)
        query = self.query()
        self.respond(FIRST, trunc=1)
        self.respond_over_tcp(FIRST, trunc=1, has_record=True)
        self.assert_second_server_decides(query)

    def test_error_after_the_last_round_names_each_server_and_its_failure(self) -> None:
        query = self.query()
        for seconds in (1, 3):
            self.network.advance(seconds)
            self.respond(SECOND, rCode=dns.EREFUSED)
        expected = f"name server {FIRST} timed out, name server {SECOND} responded with REFUSED"
        self.assertEqual((expected,), self.failureResultOf(query, DNSLookupError).value.args)
