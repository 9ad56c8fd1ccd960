"""A refused connection is closed, also behind one of Twisted's wrapping factories."""

from twisted.internet.protocol import Factory, Protocol
from twisted.internet.testing import StringTransport
from twisted.protocols.policies import WrappingFactory
from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.protocols.refusal import EndpointFactory


class EndpointFactoryTests(SynchronousTestCase):
    def setUp(self):
        self.port = Factory.forProtocol(Protocol)
        self.listener = WrappingFactory(EndpointFactory(self.port))

    def connect(self):
        transport = StringTransport()
        self.listener.buildProtocol(None).makeConnection(transport)
        return transport

    def test_refused_connection_is_aborted(self):
        self.port.buildProtocol = lambda address: None
        self.assertTrue(self.connect().disconnected)

    def test_accepted_connection_stays_open(self):
        self.assertFalse(self.connect().disconnecting)

    def test_port_learns_of_its_listeners(self):
        self.listener.doStart()
        self.assertEqual(1, self.port.numPorts)
        self.listener.doStop()
        self.assertEqual(0, self.port.numPorts)
