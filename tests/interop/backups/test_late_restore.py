"""``backup restore`` of several members tells its own uploads from those of an earlier restore."""

import subprocess
from pathlib import Path

from tests.interop.backing_up import wait_for_log
from tests.interop.clusters import FAST_ELECTIONS, PUT, RANGE, ClusterCase
from tests.interop.servers import our_server, script
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest

BILLION = 10**9
POINT = 2


class LateRestoreTests(ClusterCase):
    def restore(self, name, *flags, directory=""):
        members = self.members
        command = [script("twistedetcdutl"), "backup", "restore", str(self.target), *flags]
        command += [f"--name={name}", f"--data-dir={directory or members[name].data}"]
        command += [members.initial_cluster_flag, f"--initial-advertise-peer-urls={members.peer_url(name)}"]
        return subprocess.run(command, capture_output=True, text=True, timeout=120)

    def assert_restores(self, name, *flags, directory=""):
        done = self.restore(name, *flags, directory=directory)
        self.assertEqual(0, done.returncode, done.stderr)
        self.assertNotIn("reuse", done.stderr)
        return done.stderr

    def test_last_host_joins_after_the_others_have_uploaded_but_a_second_restore_is_refused(self):
        self.target = Path(self.mktemp()).absolute()
        self.target.mkdir(parents=True)
        source = our_server(self.mktemp())
        self.addCleanup(source.clean_up)
        source.start(f"--backup-to={self.target}")
        wait_for_log(source, "saved backup snapshot")
        source.call(PUT, PutRequest(key=b"old"))
        source.stop()
        [timeline] = [f"--timeline={one.parent.name}" for one in self.target.rglob("*.db")]

        members = self.create_cluster(flags=[*FAST_ELECTIONS, f"--backup-to={self.target}"], tls=False)
        for name in "m1", "m2":
            self.assert_restores(name)
            members[name].run()
        for name in "m1", "m2":
            wait_for_log(members[name], "saved backup snapshot")
        revision = members["m1"].call(PUT, PutRequest(key=b"new")).header.revision
        self.assertEqual(POINT + BILLION + 1, revision)

        for flags in [f"--to={POINT}"], [timeline]:
            notices = self.assert_restores("m3", *flags, directory=self.mktemp())
            self.assertIn(f"raised the revision to {POINT + BILLION} ", notices)
        self.assert_restores("m3")
        members.start("m3")
        self.assertEqual(revision, members["m3"].call(RANGE, RangeRequest(key=b"new")).kvs[0].mod_revision)

        wait_for_log(members["m3"], "saved backup snapshot")
        for name in members.servers:
            members[name].stop()
        for name in members.servers:
            done = self.restore(name, timeline, directory=self.mktemp())
            self.assertIn(
                f"every member with --bump-revision={2 * BILLION + 1} --mark-compacted", done.stderr
            )
            self.assertEqual(1, done.returncode)
        # The first source is another cluster, so only the operator can choose now.
        self.assertIn("Choose a --timeline", self.restore("m1", directory=self.mktemp()).stderr)
