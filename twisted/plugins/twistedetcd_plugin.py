"""Registers ``twistd etcd`` and the built-in backend, peer transport and WAL plugins."""

from twisted.application.service import ServiceMaker

from twistedetcd.backends.berkeleydb import BerkeleyDBFactory
from twistedetcd.backends.lmdb import LMDBFactory
from twistedetcd.backends.memory import MemoryFactory
from twistedetcd.peers.choice import NoPeersFactory
from twistedetcd.peers.tcp import TCPPeersFactory
from twistedetcd.wal.factory import SegmentsFactory

etcd = ServiceMaker("etcd", "twistedetcd.tap", "An etcd v3.6-compatible server.", "etcd")
berkeleydb_backend = BerkeleyDBFactory()
lmdb_backend = LMDBFactory()
memory_backend = MemoryFactory()
no_peer_transport = NoPeersFactory()
tcp_peer_transport = TCPPeersFactory()
segments_log = SegmentsFactory()
