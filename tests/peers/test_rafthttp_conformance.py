"""etcd's peer protocol and the choice between both protocols pass the transport conformance suite."""

from tests.peers import test_transport
from twistedetcd.peers.auto import AutoTransport
from twistedetcd.peers.limits import PeerConnectionLimits
from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.peers.rafthttp.headers import AdvertisedMemberInfo
from twistedetcd.peers.rafthttp.transport import RaftHTTPTransport
from twistedetcd.testing.peertransport import ONE
from twistedetcd.testing.test_built_in import FRAME_BYTES_MAX

LIMITS = PeerConnectionLimits(FRAME_BYTES_MAX)


def make_transport(name, network, member, limits=LIMITS):
    """Return what ``--peer-transport`` calls ``name``, on an in-memory network."""
    clock, member_network = network.clock, network.at(member)
    advertised = AdvertisedMemberInfo(
        "3.6.0", [f"http://{member:x}:2380"]
    )  # only URLs that etcd parses are sent
    if name == "tcp":
        return PeerTransport(
            clock,
            member_network,
            lambda: 0.5,
            advertised.version,
            limits.frame_bytes_max,
        )
    if name == "auto":
        return AutoTransport(clock, member_network, lambda: 0.5, advertised, limits)
    return RaftHTTPTransport(clock, member_network, advertised, limits)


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
