"""The example plugins work in real members.  This test needs the package to be installed."""

from twisted.trial.unittest import SynchronousTestCase

from twistedetcd.testing.plugin import PluginKit


class ClusterTests(PluginKit, SynchronousTestCase):
    backend = "sqlite:cache-kib=4096"
    wal = "sqlite"
    peer_transport = "unix"
    applier = "value-limit:bytes=100000"


class FramedClusterTests(PluginKit, SynchronousTestCase):
    peer_transport = "framed"
