"""
The ``twistd etcd`` command and the built-in plugins.

Every ``twistd`` command imports this module, so it must not load the server.
"""

from twisted.application.service import ServiceMaker

from twistedetcd.interfaces import IBackendFactory, IPeerTransportFactory, IWALFactory
from twistedetcd.util.lazy_plugin import LazyPlugin
from twistedetcd.util.windows import reject_windows


class _ServerMaker(ServiceMaker):
    @property
    def options(self):
        """The class of the options, which ``twistd`` asks for only if this is its command."""
        reject_windows(SystemExit)
        return super().options


etcd = _ServerMaker("etcd", "twistedetcd.tap", "An etcd v3.6-compatible server.", "etcd")
berkeleydb_backend = LazyPlugin(IBackendFactory, "twistedetcd.backends.berkeleydb:BerkeleyDBFactory")
lmdb_backend = LazyPlugin(IBackendFactory, "twistedetcd.backends.lmdb:LMDBFactory")
memory_backend = LazyPlugin(IBackendFactory, "twistedetcd.backends.memory:MemoryFactory")
no_peer_transport = LazyPlugin(IPeerTransportFactory, "twistedetcd.peers.choice:NoPeersFactory")
auto_peer_transport = LazyPlugin(IPeerTransportFactory, "twistedetcd.peers.tcp:AutoPeersFactory")
rafthttp_peer_transport = LazyPlugin(IPeerTransportFactory, "twistedetcd.peers.tcp:RaftHTTPPeersFactory")
tcp_peer_transport = LazyPlugin(IPeerTransportFactory, "twistedetcd.peers.tcp:TCPPeersFactory")
segments_log = LazyPlugin(IWALFactory, "twistedetcd.wal.factory:SegmentsFactory")
