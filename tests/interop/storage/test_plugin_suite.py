"""The built-in and example plugins pass the conformance suite that runs real members."""

from importlib import import_module
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.examples import install_plugins
from tests.tiers import if_long
from twistedetcd import sync
from twistedetcd.backends.berkeleydb import db
from twistedetcd.testing.plugin import PluginKit
from twistedetcd.testing.processes import ProcessCluster

EXAMPLES = import_module("twistedetcd_parts.tests.test_cluster")


class ExampleTests(EXAMPLES.ClusterTests):
    def setUp(self):
        install_plugins(self)

    @if_long
    def test_members_agree_and_lose_nothing(self):
        super().test_members_agree_and_lose_nothing()


@if_long
class FramedExampleTests(EXAMPLES.FramedClusterTests):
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


class ProcessClusterTests(SynchronousTestCase):
    def test_no_client_dials_a_member_that_is_still_starting(self):
        """Such a client would log its retries.  The log of an earlier run does not count."""
        directory = Path(self.mktemp())
        directory.mkdir()
        cluster = ProcessCluster(directory, [], wait_seconds=0)
        member = cluster.members[0]
        member.log.write_text("ready to serve client requests\n")
        member.begin_run()
        self.patch(sync, "connect", lambda *_, **__: self.fail("a client has dialed"))
        with self.assertRaisesRegex(AssertionError, "m1 to serve clients"):
            cluster.call(sync.Client.status, member)


class SettingTests(SynchronousTestCase):
    def test_suite_without_a_plugin_fails_instead_of_testing_the_defaults(self):
        class Suite(PluginKit, SynchronousTestCase):
            pass

        with self.assertRaisesRegex(self.failureException, "name the plugin"):
            Suite().test_members_agree_and_lose_nothing()
