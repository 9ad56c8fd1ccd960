"""Builds transports that speak etcd's peer protocol."""

from twistedetcd.peers.auto import AutoTransport
from twistedetcd.peers.limits import PeerConnectionLimits
from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.peers.rafthttp.headers import AdvertisedMemberInfo
from twistedetcd.peers.rafthttp.transport import RaftHTTPTransport
from twistedetcd.testing.test_built_in import FRAME_BYTES_MAX

LIMITS = PeerConnectionLimits(FRAME_BYTES_MAX)


def make_transport(name, network, member, limits=LIMITS):
    """Return what ``--peer-transport`` calls ``name``, on an in-memory network."""
    clock, member_network = network.clock, network.at(member)
    # Only URLs that etcd parses are sent.
    advertised = AdvertisedMemberInfo("3.6.0", [f"http://{member:x}:2380"])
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
