"""Static members that were restored separately serve as one cluster only if their states are equal."""

import sys
from pathlib import Path

import grpc

from tests.interop.clusters import FAST_ELECTIONS, PUT, RANGE, ClusterCase
from tests.interop.releases import unpack_release
from tests.interop.servers import READY, our_server, reference_tool, run, script, wait_until
from tests.tiers import if_long
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest

REFUSAL = "the two members have different histories"


class NativeProtocolTests(ClusterCase):
    transport = "tcp"

    def save_snapshots(self, number):
        """Return snapshots in which the key ``k`` has been put once, twice, and so on."""
        source, paths = our_server(self.mktemp()), []
        self.addCleanup(source.clean_up)
        for value in range(number):
            source.start().call(PUT, PutRequest(key=b"k", value=b"%d" % value))
            source.stop()
            paths.append(str(source.directory / f"{value}.db"))
            run(script("twistedetcdutl"), "export", paths[-1], f"--data-dir={source.data}")
        self.create_cluster(flags=[*FAST_ELECTIONS, f"--peer-transport={self.transport}"], tls=False)
        return paths

    def restore(self, name, path, *tool, flags=()):
        members = self.members
        run(
            *(tool or [script("twistedetcdutl")]),
            *("snapshot", "restore", path, f"--name={name}", f"--data-dir={members[name].data}"),
            members.initial_cluster_flag,
            *flags,
            f"--initial-advertise-peer-urls={members.peer_url(name)}",
        )

    def wait_for_refusal(self, name):
        log = self.members[name].log
        wait_until(lambda: REFUSAL in log.read_text(), f"{name} to refuse a peer", log)

    @if_long
    def test_members_with_three_different_states_never_serve_and_say_why(self):
        for name, path in zip(("m1", "m2", "m3"), self.save_snapshots(3), strict=True):
            self.restore(name, path)
            self.members[name].run()
        for name in self.members.servers:
            self.wait_for_refusal(name)
        for server in self.members.servers.values():
            self.assertNotIn(READY, server.log.read_bytes())
        # Once two are equal, they elect a leader, and still leave the third out.
        self.members.kill("m2")
        self.members.wipe("m2")
        self.restore("m2", path)
        self.members.start("m2")
        self.members.wait_ready("m3")
        self.assertEqual(b"2", self.members["m2"].call(RANGE, RangeRequest(key=b"k")).kvs[0].value)
        self.assertNotIn(READY, self.members["m1"].log.read_bytes())
        self.assertRaises(grpc.RpcError, self.members["m1"].call, RANGE, RangeRequest(key=b"k"), 1)

    @if_long
    def test_empty_member_exits_beside_a_restored_one_and_copies_its_data_as_advised(self):
        [path] = self.save_snapshots(1)
        self.restore("m1", path)
        self.restore("m2", path)
        empty = self.members["m3"]
        self.members["m1"].run()
        wait_until(lambda: "no leader" in self.members["m1"].log.read_text(), "m1", self.members["m1"].log)
        self.assertEqual(1, empty.run().wait(60))
        self.assertIn("was restored or recovered, but this member's data", empty.log.read_text())
        empty.stop()
        self.members.start("m2")
        empty.start("--initial-cluster-state=existing")
        self.assertEqual(b"0", empty.call(RANGE, RangeRequest(key=b"k")).kvs[0].value)

    @if_long
    def test_member_that_etcdutl_restored_is_refused_after_a_default_bump(self):
        [path] = self.save_snapshots(1)
        self.restore("m1", path)
        self.restore("m2", path)
        self.restore("m3", path, reference_tool("etcdutl"))
        odd = self.members["m3"]
        odd.run()
        self.members.start("m1", "m2")
        wait_until(lambda: "mismatch" in odd.log.read_text(), "the refusal", odd.log)
        self.assertNotIn(READY, odd.log.read_bytes())

    @if_long
    def test_members_that_etcdutl_and_0_3_0_restored_are_not_refused_without_a_bump(self):
        [path] = self.save_snapshots(1)
        old = unpack_release(Path(self.mktemp()).absolute(), "0.3.0")
        program = (
            f"import sys; sys.path.insert(0, {str(old)!r}); import twistedetcd.cli.utl.main as m; m.main()"
        )
        self.restore("m1", path, flags=["--bump-revision=0"])
        self.restore("m2", path, reference_tool("etcdutl"))
        self.restore("m3", path, sys.executable, "-c", program)
        histories = [
            (server.data / "member" / "history").exists() for server in self.members.servers.values()
        ]
        self.assertEqual([True, False, False], histories)
        self.members.start()
        load = self.write()
        load.wait_for_more(5, *self.members.servers)
        self.stop_load_and_verify(load)
        for server in self.members.servers.values():
            self.assertNotIn(REFUSAL, server.log.read_text())


class RaftHTTPTests(NativeProtocolTests):
    transport = "rafthttp"
