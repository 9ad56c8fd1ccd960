"""Twisted's own clients, servers and producers work on a `MemoryReactor` as on a real one."""

from io import BytesIO

from twisted.internet import error
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import AccumulatingProtocol
from twisted.protocols.basic import FileSender
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.client import Agent, readBody
from twisted.web.server import Site
from twisted.web.static import Data

from twistedetcd.testing.memory_reactor import MemoryHost, MemoryReactor

CLIENT, SERVER, PORT = 1, 2, 80


class MemoryReactorTests(SynchronousTestCase):
    def setUp(self):
        host = MemoryHost()
        self.network, self.advance = host.network, host.network.clock.advance
        self.client, self.server = MemoryReactor(host, CLIENT), MemoryReactor(host, SERVER)

    def dial(self):
        return connectProtocol(TCP4ClientEndpoint(self.client, "peer", PORT, 5), AccumulatingProtocol())

    def connect(self):
        accepted = AccumulatingProtocol()
        factory = Factory.forProtocol(lambda: accepted)
        factory.protocolConnectionMade = None
        self.server.listenTCP(PORT, factory)
        dialing = self.dial()
        self.advance(1)
        return self.successResultOf(dialing), accepted

    def test_web_agent_reaches_a_site_by_its_host_name(self):
        root = Data(b"", "text/plain")
        root.putChild(b"page", Data(b"text", "text/plain"))
        self.server.listenTCP(PORT, Site(root, reactor=self.server))
        body = Agent(self.client).request(b"GET", b"http://peer/page").addCallback(readBody)
        self.advance(1)
        self.assertEqual(b"text", self.successResultOf(body))

    def test_pull_producer_waits_for_a_stalled_peer(self):
        client, server = self.connect()
        self.network.stall(SERVER)
        data = bytes(1 << 20)
        sent = FileSender().beginFileTransfer(BytesIO(data), client.transport)
        self.advance(1)
        self.assertNoResult(sent)
        self.network.unstall(SERVER)
        self.advance(1)
        self.assertEqual(len(data), len(server.data))

    def test_close_does_not_wait_for_the_peer_which_still_gets_the_data(self):
        client, server = self.connect()
        self.network.cut(CLIENT, SERVER)
        client.transport.write(b"last")
        client.transport.loseConnection()
        self.advance(1)
        self.assertEqual((1, 0), (client.closed, server.closed))
        self.network.mend(CLIENT, SERVER)
        self.network.unstall(SERVER)
        self.advance(1)
        self.assertEqual((b"last", 1), (server.data, server.closed))

    def test_dial_is_refused_without_a_listener_and_times_out_in_a_partition(self):
        refused = self.dial()
        self.advance(1)
        self.failureResultOf(refused, error.ConnectionRefusedError)
        self.server.listenTCP(PORT, Factory.forProtocol(Protocol))
        self.network.cut(CLIENT, SERVER)
        silent = self.dial()
        self.advance(6)
        self.failureResultOf(silent, error.TimeoutError)

    def test_port_can_be_bound_once(self):
        self.server.listenTCP(PORT, Factory())
        self.assertRaises(error.CannotListenError, self.client.listenTCP, PORT, Factory())
