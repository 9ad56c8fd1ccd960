"""The fixture factories and `ServerMixin` work as docs/client.md describes."""

import re
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.interop.fork_server import ROOT
from tests.interop.servers import ENVIRONMENT
from twistedetcd import txn
from twistedetcd.testing.server import ServerMixin

TESTS = """
import pytest
from twistedetcd import sync, txn
from twistedetcd.pb import rpc_pb2 as rpc
from twistedetcd.testing.fixtures import server_fixture

own_etcd = server_fixture(name="own")
members = []

@pytest.mark.parametrize("turn", range(2))
def test_shared_member_is_emptied(etcd, turn):
    members.append(etcd)
    assert etcd.urls == members[0].urls
    with sync.connect(etcd.url) as client:
        assert not (client.range(b"\\0", b"\\0").kvs or client.users() or client.roles() or client.alarms())
        assert not client.call("/etcdserverpb.Lease/LeaseLeases", rpc.LeaseLeasesRequest()).leases
    client = etcd.client
    client.txn([], [txn.put(str(number), "v") for number in range(1000)])
    with client.lock("lock"):
        client.put("leased", "v", ttl_seconds=600)
    client.queue("jobs").put("job")
    client.add_user("root", "secret")
    client.add_role("root")
    client.grant_role("root", "root")
    client.enable_auth()
    alarm = rpc.AlarmRequest(action="ACTIVATE", alarm="NOSPACE", memberID=1)
    client.call("/etcdserverpb.Maintenance/Alarm", alarm)

@pytest.mark.parametrize("turn", range(2))
def test_default_scope_is_one_test(own_etcd, shared_etcd, turn):
    assert own_etcd.client.members()[0].name == "own"
    assert own_etcd.client.put("a", "1") == 2
    assert shared_etcd.client.get("leased")
"""

REWRITING_TEST = """
import pytest

def test_module_is_not_rewritten():
    pytest.register_assert_rewrite("twistedetcd.raft.quorum")
    from twistedetcd.raft import quorum
    assert "@pytest_ar" not in vars(quorum)
"""


class FactoryTests(SynchronousTestCase):
    def test_fixtures_take_options_and_a_scope_and_empty_the_store(self):
        directory = Path(self.mktemp())
        directory.mkdir()
        [conftest] = re.findall(
            r"(?s)`conftest.py`:\n\n```py\n(.*?)```", (ROOT / "docs/client.md").read_text()
        )
        (directory / "conftest.py").write_text(conftest)
        (directory / "test_application.py").write_text(TESTS)
        command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--assert=plain", "."]
        done = subprocess.run(
            command, cwd=directory, env=ENVIRONMENT, capture_output=True, text=True, timeout=120
        )
        self.assertIn("= 4 passed in", done.stdout, done.stdout + done.stderr)

    def test_pytest_does_not_compile_the_server_again(self):
        """It does so for the modules of an installed plugin, which an editable installation does not list."""
        directory = Path(self.mktemp())
        directory.mkdir()
        (directory / "test_application.py").write_text(REWRITING_TEST)
        command = [sys.executable, "-B", "-m", "pytest", "-p", "no:cacheprovider", "."]
        done = subprocess.run(
            command, cwd=directory, env=ENVIRONMENT, capture_output=True, text=True, timeout=120
        )
        self.assertIn("= 1 passed in", done.stdout, done.stdout + done.stderr)


class MixinTests(ServerMixin, SynchronousTestCase):
    etcd_options = {"max_txn_ops": 1000}  # noqa: RUF012

    def test_options_reach_the_member(self):
        puts = [txn.put(str(number), "v") for number in range(1000)]
        self.assertEqual(1000, len(self.etcd_server.client.txn([], puts).responses))
