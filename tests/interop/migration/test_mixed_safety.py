"""Nothing that a twistedetcd member proposes or sends makes a Go etcd member crash or diverge."""

import time
from pathlib import Path

import grpc
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.apply.test_etcd_entries import nested
from tests.apply.test_etcd_hazards import delete, put, read, txn
from tests.interop.clusters import FAST_ELECTIONS
from tests.interop.mixed_cluster import MixedMembers, eventually
from tests.interop.proxy import Proxy
from tests.interop.servers import (
    Server,
    reference_etcd,
    reference_series,
    reference_version,
    run,
    script,
    wait_until,
)
from tests.tiers import if_long
from twistedetcd.pb import rpc_pb2 as pb

CRASHES_ETCD = txn(delete(b"a"), put(b"k", ignore_value=True))


def etcd_is_recent():
    """Return whether the reference etcd is recent enough for ``check migration`` to accept it."""
    return reference_version() >= (3, 5, 26)


def require_recent_etcd():
    if not etcd_is_recent():
        raise SkipTest("needs etcd 3.5.26 or later: set ETCD to its path")


class MixedCase(SynchronousTestCase):
    def start(self, *names, flags=FAST_ELECTIONS, **options):
        self.members = members = MixedMembers(self.mktemp(), names, flags, **options)
        self.addCleanup(members.clean_up)
        members.start()
        members.wait_for_version()
        members.root(names[0], pb.PutRequest(key=b"k", value=b"first"))
        return members

    def assert_rejected(self, text, request):
        self.assertIn(text, self.assertRaises(grpc.RpcError, self.members.root, "m1", request).details())


class RequestTests(MixedCase):
    def test_edge_case_requests_leave_etcd_and_twistedetcd_members_with_identical_data(self):
        """This holds under a leader of either implementation."""
        members = self.start("m1", "go1")
        for leader in members.live:
            members.lead(leader)
            for check in (self.ranges, self.open_ended_deletes, self.large_role, self.encodings):
                check()
                members.assert_identical()
        status, output = members.preflight("go1")
        if etcd_is_recent():
            self.assertEqual(0, status, output)
        else:  # the packaged etcd is an early patch release
            self.assertRegex(output, r"Hash .*\n(WARNING.*\n)*FAIL.*upgrade it to 3.5.26.*\nNext step")
        for line in (r"go1 \(\w+\): etcd 3", r"m1 \(\w+\): twistedetcd 0", r"Hash .* on \w+, \w+"):
            self.assertRegex(output, line)

    def ranges(self):
        members = self.members
        revision = members.root("m1", pb.PutRequest(key=b"k", value=b"old")).header.revision
        members.root("go1", pb.CompactionRequest(revision=revision, physical=True))
        self.assert_rejected("future revision", txn(put(b"k"), read(b"k", revision + 9)))
        self.assert_rejected("compacted", txn(put(b"k"), read(b"k", revision - 1)))
        self.assert_rejected("compacted", txn(put(b"k"), read(b"k", -5)))
        response = members.root("m1", txn(put(b"k"), read(b"k", revision), failure=[read(b"k", 1)]))
        self.assertEqual(b"old", response.responses[1].response_range.kvs[0].value)

    def open_ended_deletes(self):
        for options in ({}, {"ignore_value": True}, {"ignore_lease": True}):
            self.assert_rejected("go1 runs Go etcd", txn(delete(b"a"), put(b"k", **options)))
        revision = self.members.root("m1", txn(put(b"x"), delete(b"l"), put(b"k"))).header.revision
        self.members.root("go1", pb.CompactionRequest(revision=revision, physical=True))
        self.members.root("m1", pb.PutRequest(key=b"k"))

    def large_role(self):
        name = self.members.leader()
        self.members.root("m1", pb.AuthRoleAddRequest(name=name))
        # The packaged etcd was built with an old Go, whose sort is not stable even for twelve elements.
        keys = 3 if etcd_is_recent() else 12
        permissions = [{"key": b"%d" % (number % keys), "range_end": b"z%d" % number} for number in range(13)]
        *grants, last = [pb.AuthRoleGrantPermissionRequest(name=name, perm=one) for one in permissions]
        for grant in grants:
            self.members.root("m1", grant)
        self.assert_rejected("more than 12 permissions", last)

    def encodings(self):
        def send(method, raw):
            return self.members["m1"].channel.unary_unary(f"/etcdserverpb.{method}")(raw, timeout=10)

        send("KV/Put", b"\n\x01k\x10\x01")  # the value has the wrong wire type
        send("KV/Txn", b"\x12\x0d\x12\x06\n\x01k\x12\x01v\x12\x03\n\x01j")  # one operation has two puts
        for method, raw in (("Auth/RoleAdd", b"\n\x01\xff"), ("KV/Txn", nested(60))):
            self.assertIn("at most 49 levels", self.assertRaises(grpc.RpcError, send, method, raw).details())


@if_long
class MembershipTests(MixedCase):
    def setUp(self):
        require_recent_etcd()

    def allow_etcd(self):
        if reference_series() == "3.5":
            self.members.root("m1", pb.DowngradeRequest(action="ENABLE", version="3.5"))
            for name in self.members.live:
                wait_until(
                    lambda name=name: '"etcdcluster":"3.5' in self.members.get(name, "/version"), "3.5"
                )

    def add_etcd(self):
        self.allow_etcd()
        server = self.members.add("go1", learner=True)
        self.members.root("m1", pb.DowngradeRequest(action="CANCEL"))
        return server

    def test_joining_etcd_member_gets_a_snapshot_instead_of_entries_that_would_crash_it(self):
        """The restrictions on requests end when it is removed."""
        members = self.start("m1", "m2", program=[script("twistedetcd"), "--max-learners=2"])
        server = self.add_etcd()
        self.assert_rejected("key not found", CRASHES_ETCD)
        server.start()
        self.assert_rejected("Go etcd", CRASHES_ETCD)
        second = pb.MemberAddRequest(peerURLs=[members.peer_url("m2")], isLearner=True)
        self.assert_rejected("too many learner", second)
        number = members.id("go1")
        self.assertIn(f"member promote {number:x}", members.preflight("m1", f"--to={reference_series()}")[1])
        eventually(lambda: members.root("m1", pb.MemberPromoteRequest(ID=number)), "the promotion")
        members.assert_identical()
        members.lead("m1")
        members.remove("go1")
        self.assert_rejected("key not found", CRASHES_ETCD)

    def test_member_restarted_as_etcd_is_not_sent_entries_that_would_crash_it(self):
        members = self.start("m1", "m2", "m3")
        self.allow_etcd()
        members.lead("m1")
        members.stop("m3")
        self.assert_rejected("key not found", CRASHES_ETCD)
        old = members["m3"]
        run(script("twistedetcdutl"), "convert", "--to=etcd", f"--data-dir={old.data}")
        members.servers["m3"] = Server(old.directory, [reference_etcd(), *old._command[1:]], old.port)
        members.start("m3")
        self.assert_rejected("m3 runs Go etcd", CRASHES_ETCD)
        members.assert_identical()

    def start_with_applier(self, *names):
        path = Path(__file__).parents[3] / "examples" / "parts"
        program = ["env", f"PYTHONPATH={path}", script("twistedetcd"), "--applier=value-limit:bytes=100"]
        return self.start(*names, program=program)

    def test_applier_plugin_is_not_activated_while_etcd_is_a_member(self):
        members = self.start_with_applier("m1", "go1")
        members.lead("m1")
        wait_until(lambda: "applier plugins remain" in members["m1"].log.read_text(), "the warning")
        members.root("m1", pb.PutRequest(key=b"k", value=bytes(200)))
        members.assert_identical()

    def test_cluster_with_an_applier_plugin_does_not_replicate_to_etcd(self):
        members = self.start_with_applier("m1")
        self.assertIn("FAIL: etcd cannot run the applier", members.preflight("m1", "--to=3.6")[1])
        server = self.add_etcd()
        server.run()
        wait_until(lambda: "not replicating to member" in members["m1"].log.read_text(), "the error")
        time.sleep(2)
        self.assertNotIn("sending database snapshot", members["m1"].log.read_text())
        self.assert_rejected("in sync with leader", pb.MemberPromoteRequest(ID=members.id("go1")))
        members.assert_running()

    def test_member_that_loses_its_connection_does_not_depose_an_etcd_leader(self):
        proxy = Proxy(lambda: {name: self.members[name].process.pid for name in self.members.live})
        self.addCleanup(proxy.close)
        members = self.start("m1", "go1", "go2", flags=(), proxied=proxy.before)
        members.lead("go1")
        term = members.status("go1").raftTerm
        proxy.isolate("m1", "go1")
        proxy.reset("m1")
        wait_until(lambda: not members.status("m1").leader, "m1 to forget its leader")
        time.sleep(3)
        proxy.heal()
        members.assert_identical()
        self.assertEqual({term}, {members.status(name).raftTerm for name in members.live})

    def test_migration_check_reports_what_blocks_taking_over_from_etcd(self):
        members = self.start("go1")
        status, output = members.preflight("go1")
        self.assertEqual(0, status, output)
        self.assertIn("member add", output)
        members.root("go1", pb.AuthRoleAddRequest(name="n" * 501))
        members.add("m1", learner=True)
        members.root("go1", pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE", memberID=1))
        status, output = members.preflight("go1")
        self.assertEqual(1, status, output)
        for text in ("is too long", "has not started", "NOSPACE"):
            self.assertIn(text, output)
        if reference_series() != "3.7":  # which rejects such names itself
            members["go1"].channel.unary_unary("/etcdserverpb.Auth/RoleAdd")(b"\n\x02a\xff", timeout=10)
            self.assertIn("valid UTF-8", members.preflight("go1")[1])
