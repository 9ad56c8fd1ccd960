"""
The built-in plugins pass their conformance suites.  ``trial twistedetcd`` runs these tests.

They check an installation, with its libraries and its disk, so they need nothing but the package itself.
"""

import os
import shutil
from collections.abc import Sequence
from importlib.util import find_spec

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from twistedetcd.backends import berkeleydb
from twistedetcd.backends.lmdb import LMDBFactory
from twistedetcd.backends.memory import MemoryFactory
from twistedetcd.interfaces import IBackend, IPeerTransport, PeerNetwork
from twistedetcd.peers.limits import PeerConnectionLimits
from twistedetcd.peers.native.transport import PeerTransport
from twistedetcd.peers.rafthttp.headers import AdvertisedMemberInfo
from twistedetcd.peers.rafthttp.transport import RaftHTTPTransport
from twistedetcd.testing.backend import BackendKit
from twistedetcd.testing.clock import SimulatedClock
from twistedetcd.testing.memorynet import MemoryNetwork
from twistedetcd.testing.peertransport import PeerTransportKit
from twistedetcd.testing.plugin import PluginKit
from twistedetcd.testing.wal import WALKit
from twistedetcd.wal.factory import SegmentsFactory

FRAME_BYTES_MAX = 16 << 20


class _TidyTestCase(SynchronousTestCase):
    """Removes each test's stores, which add up to about 200 MB."""

    def mktemp(self) -> str:
        path: str = super().mktemp()
        self.addCleanup(shutil.rmtree, os.path.dirname(os.path.abspath(path)))
        return path


class LMDBTests(BackendKit, _TidyTestCase):
    """``--backend=lmdb``."""

    factory = LMDBFactory()
    frees_space_at_once = True


class BerkeleyDBTests(BackendKit, _TidyTestCase):
    """``--backend=berkeleydb``, with a small cache, because one test stores ten times as much."""

    factory = berkeleydb.BerkeleyDBFactory()
    frees_space_at_once = True
    cache_bytes = berkeleydb.CACHE_BYTES_MIN

    def setUp(self) -> None:
        if find_spec("berkeleydb") is None:
            raise SkipTest("needs berkeleydb")
        self.patch(self.factory, "open", self.open_in)
        super().setUp()

    def open_in(self, directory: str, **options: object) -> IBackend:
        """Open a store with `cache_bytes`."""
        return berkeleydb.BerkeleyDBBackend(directory, self.cache_bytes)


class MemoryTests(BackendKit, SynchronousTestCase):
    """``--backend=memory``."""

    factory = MemoryFactory()
    frees_space_at_once = True
    durable = False


class SegmentsTests(WALKit, SynchronousTestCase):
    """``--wal=segments``."""

    factory = SegmentsFactory()


class TCPTests(PeerTransportKit, SynchronousTestCase):
    """``--peer-transport=tcp``, on a simulated network whose partitions only a timeout can detect."""

    closed_seconds = 0.5
    should_reset_on_partition = False

    def setUp(self) -> None:
        self.clock = SimulatedClock()
        self.network = MemoryNetwork(self.clock)
        self.network.should_reset_on_partition = self.should_reset_on_partition
        super().setUp()

    def tearDown(self) -> None:
        super().tearDown()
        self.clock.advance(60.0)
        self.assertEqual([], self.clock.getDelayedCalls())
        self.assertEqual([], self.network.ends)

    def make(self, member: int) -> IPeerTransport:
        return PeerTransport(self.clock, self.network.at(member), lambda: 0.5, "3.6.0", FRAME_BYTES_MAX)

    def urls(self, member: int) -> Sequence[str]:
        return (f"http://member/{member:x}",)

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)

    def disconnect(self, one: int, other: int) -> None:
        self.network.cut(one, other)

    def reconnect(self, one: int, other: int) -> None:
        self.network.mend(one, other)

    def stall(self, member: int) -> None:
        self.network.stall(member)

    def go_on(self, member: int) -> None:
        self.network.unstall(member)

    def make_peer_network(self, member: int) -> PeerNetwork:
        return self.network.at(member)


class RaftHTTPTests(TCPTests):
    """``--peer-transport=rafthttp``, on the same network."""

    def make(self, member: int) -> IPeerTransport:
        advertised = AdvertisedMemberInfo("3.6.0", [f"http://{member:x}:2380"])
        limits = PeerConnectionLimits(FRAME_BYTES_MAX)
        return RaftHTTPTransport(self.clock, self.network.at(member), advertised, limits)


class ClusterTests(PluginKit, SynchronousTestCase):
    """Three real members with the default plugins."""

    backend, wal, peer_transport = "lmdb", "segments", "auto"
    # Under an emulator, each start of a member takes 15 s of CPU time, and all three may share a busy core.
    wait_seconds = 600.0
