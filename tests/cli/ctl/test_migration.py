"""The verdict and the advice of ``check migration``."""

import json

from tests.cli.ctl import CtlCase
from twistedetcd.cli.ctl import migration
from twistedetcd.cli.ctl.migration import ETCD, OURS, Survey, Surveyed, next_step
from twistedetcd.cluster.members import Member
from twistedetcd.pb.rpc_pb2 import HashKVResponse


class MigrationTests(CtlCase):
    def pretend_etcd(self, version):
        pages = {
            "/version": json.dumps({"etcdserver": version, "etcdcluster": version}),
            "/metrics": 'etcd_server_go_version{server_go_version="go1.24"} 1\n',
            "/v2/keys": '{"node":{"nodes":[{"key":"/a"}]}}',
        }
        self.patch(migration, "http_get", lambda ctl, url, path: pages[path])

    def test_versions(self):
        """An old patch release is a warning; an old series and v2 keys are failures. Nothing is written."""
        index = self.running.member.applied_index
        for version, status, text in (
            ("3.6.1", 0, "WARNING"),
            ("3.4.9", 1, "supported"),
            ("3.5.33", 1, "v2"),
        ):
            self.pretend_etcd(version)
            result = self.run_line("check migration")
            self.assertEqual((status, True), (result.status, text in result.output), result)
        self.assertEqual(index, self.running.member.applied_index)

    def test_hashes_differ(self):
        """Different hashes at one revision are a failure."""
        self.pretend_etcd("3.6.17")
        self.running.member.cluster.add(Member(99, ("http://b:2380",), False, "b", ("http://b:2379",)))
        original = migration.call_one

        async def call_one(ctl, endpoint, method, request):
            response = await original(ctl, endpoint, method, request)
            if isinstance(response, HashKVResponse) and endpoint == "http://b:2379":
                response.hash ^= 1
            return response

        self.patch(migration, "call_one", call_one)
        self.assertIn("FAIL: the hashes differ", self.run_line("check migration").output)

    def test_leader_last(self):
        """The advice migrates a follower first, even if the leader is listed before it."""
        self.pretend_etcd("3.6.17")
        self.running.member.cluster.add(Member(2**64 - 1, ("http://b:2380",), False, "b", ("http://b:2379",)))
        self.assertIn("Next step: restart b as", self.run_line("check migration").output)

    def test_next_step(self):
        """The advice follows the runbook, in both directions."""
        go, ours = Surveyed(1, "go", False, ETCD), Surveyed(2, "m", False, OURS)
        learner = Surveyed(3, "new", True, OURS)
        for survey, target, expected in (
            (Survey([go], "3.7"), OURS, "ctl downgrade enable 3.6"),
            (Survey([go], "3.7", "3.6"), OURS, "wait for"),
            (Survey([go], "3.6", "3.6"), OURS, "ctl member add"),
            (Survey([go, learner], "3.6"), OURS, "ctl member promote 3"),
            (Survey([go, learner], "3.6"), "3.6", "ctl member remove 3"),
            (Survey([go, ours], "3.6"), OURS, "ctl member remove 1"),
            (Survey([go, ours], "3.6", leader=1), OURS, "ctl member remove 1"),
            (Survey([ours], "3.6"), OURS, "none"),
            (Survey([ours], "3.6"), "3.5", "ctl downgrade enable 3.5"),
            (Survey([ours], "3.5", "3.5"), "3.5", "URL\n  ctl downgrade cancel"),
        ):
            self.assertIn(expected, next_step(survey, target, "ctl"))
