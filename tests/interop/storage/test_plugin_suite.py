"""The built-in and example plugins pass the conformance suite that runs real members."""

from importlib import import_module

from twisted.trial.unittest import SynchronousTestCase

from tests.examples import install_plugins
from tests.tiers import if_long
from twistedetcd.backends.berkeleydb import db
from twistedetcd.testing.plugin import PluginKit


class ExampleTests(import_module("twistedetcd_parts.tests.test_cluster").ClusterTests):
    def setUp(self):
        install_plugins(self)


@if_long
class DefaultTests(PluginKit, SynchronousTestCase):
    backend, wal, peer_transport = "lmdb", "segments", "auto"


@if_long
class BerkeleyDBTests(PluginKit, SynchronousTestCase):
    backend = "berkeleydb"
    skip = None if db else "needs berkeleydb"


@if_long
class MemoryTests(PluginKit, SynchronousTestCase):
    backend = "memory"


@if_long
class TCPTests(PluginKit, SynchronousTestCase):
    peer_transport = "tcp"


@if_long
class RaftHTTPTests(PluginKit, SynchronousTestCase):
    peer_transport = "rafthttp"


class SettingTests(SynchronousTestCase):
    def test_suite_without_a_plugin_fails_instead_of_testing_the_defaults(self):
        class Suite(PluginKit, SynchronousTestCase):
            pass

        with self.assertRaisesRegex(self.failureException, "name the plugin"):
            Suite().test_members_agree_and_lose_nothing()
