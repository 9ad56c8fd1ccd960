"""What `twistedetcd.testing.cluster` gives to the tests of applications."""

import subprocess
import sys
from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.tiers import extended
from twistedetcd.client.txn import prefix
from twistedetcd.errors import EtcdError, PermissionDeniedError
from twistedetcd.pb.rpc_pb2 import AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest
from twistedetcd.testing.cluster import CLIENT_SIDE_NAME, ClusterMixin, SimulatedCluster

PYTEST = """
def test_three(etcd_cluster):
    cluster = etcd_cluster(members=3)
    client = cluster.client()
    assert cluster.result(client.put(b"a", b"1")) == 2
    cluster.crash(cluster.leader)
    assert cluster.result(client.get(b"a")).value == b"1"
"""


@extended
class FaultTests(ClusterMixin, SynchronousTestCase):
    """Fault injection in a three-member cluster."""

    members = 3

    def test_client_fails_over_and_data_survives_a_leader_crash(self) -> None:
        client = self.cluster.client()
        self.cluster.result(client.put(b"a", b"1"))
        first = self.cluster.leader
        self.cluster.crash(first)
        self.cluster.advance(5.0)
        self.assertNotEqual(first, self.cluster.leader)
        self.cluster.result(client.put(b"b", b"2"))
        self.cluster.heal()
        found = self.cluster.result(client.range(b"", b""))
        self.assertEqual([b"1", b"2"], [record.value for record in found.kvs])

    def test_minority_cannot_write_while_the_majority_elects_a_leader(self) -> None:
        isolated = self.cluster.leader
        client = self.cluster.client(call_seconds=5.0)
        self.cluster.partition([isolated, CLIENT_SIDE_NAME])
        with self.assertRaises(EtcdError):
            self.cluster.result(client.put(b"a", b"1"))
        self.assertNotEqual(isolated, self.cluster.leader)
        self.cluster.heal()
        self.cluster.result(client.put(b"a", b"2"))

    def test_client_fails_over_from_a_paused_member(self) -> None:
        watch = self.cluster.client().watch(b"a")
        self.cluster.result(watch.begun)
        busy = self.cluster.leader
        self.cluster.pause(busy)
        self.cluster.advance(20.0)
        self.assertNotEqual(busy, self.cluster.leader)
        self.cluster.result(self.cluster.client().put(b"a", b"1"))
        event = self.cluster.result(watch.next())
        assert event is not None
        self.assertEqual(b"1", event.kv.value)

    def test_idle_watch_keeps_its_connection(self) -> None:
        client = self.cluster.client()
        self.cluster.result(client.watch(b"a").begun)
        connections = list(self.cluster._client_network.ends)
        self.cluster.advance(300.0)
        self.assertEqual(connections, self.cluster._client_network.ends)

    def test_unknown_member_and_unfinished_operation_raise_clear_errors(self) -> None:
        self.assertRaisesRegex(ValueError, "m9", self.cluster.crash, "m9")
        with self.assertRaisesRegex(AssertionError, "the operation did not complete within 5 s"):
            self.cluster.result(Deferred(), 5.0)


@extended
class UserTests(SynchronousTestCase):
    """Members with flags, and users."""

    def test_client_authenticates_as_the_given_user(self) -> None:
        cluster = SimulatedCluster(flags=["--max-txn-ops=1"])
        self.addCleanup(cluster.close)
        call = cluster.client().channel.call
        for name, role in (("root", "root"), ("ann", "")):
            cluster.result(call("/etcdserverpb.Auth/UserAdd", AuthUserAddRequest(name=name, password="p")))
            if role:
                granting = AuthUserGrantRoleRequest(user=name, role=role)
                cluster.result(call("/etcdserverpb.Auth/UserGrantRole", granting))
        cluster.result(call("/etcdserverpb.Auth/AuthEnable", AuthEnableRequest()))
        cluster.result(cluster.client("root", "p").put(b"a", b"1"))
        with self.assertRaises(PermissionDeniedError):
            cluster.result(cluster.client("ann", "p").range(*prefix(b"a")))


@extended
class FixtureTests(SynchronousTestCase):
    """The ``etcd_cluster`` pytest fixture."""

    def test_etcd_cluster_fixture_is_available_once_installed(self) -> None:
        try:
            import pytest
        except ImportError:
            raise SkipTest("needs pytest") from None
        self.assertTrue(pytest)
        home = Path(self.mktemp())
        home.mkdir()
        (home / "test_mine.py").write_text(PYTEST)
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "test_mine.py"]
        done = subprocess.run(command, cwd=home, capture_output=True, text=True)
        self.assertIn("1 passed", done.stdout, done.stderr)
