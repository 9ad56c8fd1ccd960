"""The commands that ``backup restore`` prints for several members work for a host that comes late."""

import shlex
import subprocess
from pathlib import Path

from tests.interop.backing_up import wait_for_log
from tests.interop.clusters import FAST_ELECTIONS, PUT, RANGE, ClusterCase
from tests.interop.servers import our_server, script
from twistedetcd.pb.rpc_pb2 import PutRequest, RangeRequest
from twistedetcd.testing.simulation.auto.shell import find_commands


class LateRestoreTests(ClusterCase):
    def utl(self, *arguments):
        command = [script("twistedetcdutl"), *arguments]
        return subprocess.run(command, capture_output=True, text=True, timeout=120, cwd=self.target.parent)

    def member_flags(self, name):
        members = self.members
        url_flag = f"--initial-advertise-peer-urls={members.peer_url(name)}"
        return f"--name={name}", f"--data-dir={Path(members[name].data).absolute()}", url_flag

    def paste(self, command, *flags):
        done = self.utl(*shlex.split(command)[1:], *flags)
        self.assertEqual(0, done.returncode, done.stderr)

    def test_last_host_joins_after_the_others_have_uploaded(self):
        self.target = Path(self.mktemp()).absolute()
        self.target.mkdir(parents=True)
        source = our_server(self.mktemp())
        self.addCleanup(source.clean_up)
        source.start(f"--backup-to={self.target}")
        wait_for_log(source, "saved backup snapshot")
        source.call(PUT, PutRequest(key=b"old"))
        source.stop()

        members = self.create_cluster(flags=[*FAST_ELECTIONS, f"--backup-to={self.target}"], tls=False)
        refusal = self.utl(
            "backup", "restore", self.target, members.initial_cluster_flag, *self.member_flags("m1")
        )
        self.assertEqual(1, refusal.returncode)
        export, restore = find_commands(refusal.stderr)
        self.paste(export)
        self.paste(restore)
        self.paste(restore, *self.member_flags("m2"))
        for name in "m1", "m2":
            members[name].run()
        for name in "m1", "m2":
            wait_for_log(members[name], "saved backup snapshot")
        members["m1"].call(PUT, PutRequest(key=b"new"))

        self.paste(restore, *self.member_flags("m3"))
        members.start("m3")
        for key in b"old", b"new":
            self.assertEqual(1, members["m3"].call(RANGE, RangeRequest(key=key)).count)
