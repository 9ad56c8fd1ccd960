"""etcd's peer protocol and the choice between both protocols pass the transport conformance suite."""

from tests.peers import test_transport
from tests.peers.rafthttp_support import make_transport
from twistedetcd.testing.peertransport import ONE


class RaftHTTPTests(test_transport.PeerTransportTests):
    """All members speak only etcd's protocol."""

    first = others = "rafthttp"

    def make(self, member):
        return make_transport(self.first if member == ONE else self.others, self.network, member)


class RaftHTTPResetTests(RaftHTTPTests):
    """A partition resets the connections."""

    should_reset_on_partition = True


class AutoTests(RaftHTTPTests):
    """All members speak both protocols."""

    first = others = "auto"


class AutoSenderTests(RaftHTTPTests):
    """Only the sender speaks both protocols."""

    first = "auto"


class AutoReceiverTests(RaftHTTPTests):
    """Only the receivers speak both protocols."""

    others = "auto"
