"""The example transports conform to `IPeerTransport`."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.testing.peertransport import PeerTransportKit
from twistedetcd_parts.framed import FramedPeersFactory
from twistedetcd_parts.transport import UnixPeersFactory


class TransportTests(PeerTransportKit, SynchronousTestCase):
    factory = UnixPeersFactory()


class FramedTransportTests(PeerTransportKit, SynchronousTestCase):
    factory = FramedPeersFactory()
